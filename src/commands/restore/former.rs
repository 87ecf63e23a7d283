//! What is left of the control plane that a restore is to replace.

use crate::commands::context;
use crate::host::layout::Layout;
use client::join::ask_as;
use client::{Dialer, Operator, VoterAddress, VoterList};
use futures_util::future::join_all;
use identity::{Identity, Role};
use std::collections::BTreeSet;
use std::path::Path;
use types::access::Trust;
use types::access::join::Question;
use types::{HostPort, NodeKey};

/// A voter that responds.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Alive {
    pub(super) host: NodeKey,
    /// It is part of a majority.
    pub(super) has_leader: bool,
}

/// Asks at each address of a voter that this host or its operator knows.
pub(super) async fn alive(dialer: &Dialer, layout: &Layout, context_file: Option<&Path>) -> BTreeSet<Alive> {
    let mut addresses = BTreeSet::from_iter(control_plane::known_addresses(&layout.data(Role::ControlPlane)));
    for role in layout.roles().into_iter().filter_map(|role| layout.configured(role).ok()) {
        addresses
            .extend(VoterList::open(role.voters, &role.data).now().iter().map(|voter| voter.address.clone()));
    }
    let saved = context::named_for_saving(context_file.map(Path::to_owned))
        .ok()
        .and_then(|path| context::read(&path).ok());
    addresses.extend(saved.into_iter().flat_map(|file| file.control_plane).map(|voter| voter.address));
    let ask = async |address: HostPort| {
        let name = ask_as(dialer, &address, false, &Question::Time).await.ok()?.voter;
        let voter = VoterAddress { address, server_name: name.host_name() };
        let status = Operator::new(dialer.clone(), vec![voter]).status().await.pop().and_then(Result::ok);
        // A leader that was cut off names itself for a moment, and its followers name it until their election.
        let has_leader = status.is_some_and(|status| {
            let voters = Vec::from_iter(status.members.iter().filter(|member| member.voter));
            let heard =
                voters.iter().filter(|it| it.id == status.id || it.silent_ms.is_some_and(|ms| ms < HEARD_MS));
            2 * heard.count() > voters.len()
        });
        Some(Alive { host: name.host(), has_leader })
    };
    join_all(addresses.into_iter().map(ask)).await.into_iter().flatten().collect()
}

/// What the roles of this host know to be revoked, and which CA they trust.
pub(super) fn trust(layout: &Layout, cluster: &str) -> Trust {
    let identities =
        Role::OF_HOSTS.into_iter().filter_map(|role| Identity::load(&layout.identity(role)).ok());
    identities
        .filter(|it| it.name().cluster == cluster)
        .fold(Trust::default(), |all, it| all.merged(it.trusted().trust()))
}

/// Voters meet every second.
const HEARD_MS: u64 = 3_000;
