//! The sandbox's global name.

use super::{Batch, DOMAIN, delete, replace};
use crate::layout::Layout;
use operator::Resources;
use operator::resources::{all, find};
use types::intent::{Domain, Frontend, Resource, ResourceId};
use types::{DomainName, Network};

/// Creates it in a new cluster. Later, only its loopback networks follow the layout: each region's addresses are near
/// that region, and all others are near the first.
pub fn plan(layout: &Layout, current: &Resources) -> Batch {
    let name: DomainName = DOMAIN.parse().expect("it is a name");
    let new = current.is_empty().then(|| Domain { shift_seconds: 0, ..Domain::named(name.clone()) });
    // The leader cannot tell that the regions which this start leaves out are gone.
    let has_left = |(frontend, _): &(&Frontend, _)| layout.host(&frontend.host.region).is_none();
    let mut batch = Batch::from_iter(all(current).filter(has_left).map(|(_, stored)| delete(stored)));
    if let Some(mut domain) = find(current, &ResourceId::Domain(name)).cloned().or(new) {
        let loopback: Network = "127.0.0.0/8".parse().expect("it is a network");
        domain.networks.retain(|network, _| !network.range().addr().is_loopback());
        domain.networks.extend(layout.hosts().take(1).map(|first| (loopback, first.region)));
        domain
            .networks
            .extend(layout.hosts().map(|host| (Network::around(host.edge_tls().ip()), host.region)));
        replace(current, &mut batch, Resource::Domain(domain.into()));
    }
    batch
}
