//! Decides which resources and events one subscriber receives. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;
use types::access::Role;
use types::intent::{Event, Kind, Resource, ResourceId, Stored};
use types::{ClusterVersion, RegionName};

/// The kinds that a subscriber asked for. With a region, also only the zones, nodes, drains and pools of that region, and the
/// deployments and unended jobs in it. Regions, models, versions and everything else without a region go to all subscribers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interest {
    pub(crate) kinds: BTreeSet<Kind>,
    pub(crate) region: Option<RegionName>,
    /// Decides which secrets it receives.
    pub(crate) reader: Role,
    /// The newest version that it supports.
    pub(crate) newest_version: ClusterVersion,
}

impl Interest {
    /// Whether the subscriber receives this resource in its current form.
    pub(crate) fn includes(&self, resource: &Resource) -> bool {
        let is_placed = match (resource, &self.region) {
            // Edges that know no pools would reject their whole table, because it has no version.
            (Resource::Deployment(it), _) if it.version.is_none() && !self.kinds.contains(&Kind::Pool) => {
                false
            }
            // Older edges would reject their whole table, because the drain names no node.
            (Resource::Drain(drain), _) => !drain.pod || self.newest_version >= ClusterVersion::DRAINS_PODS,
            (Resource::Deployment(deployment), Some(region)) => {
                deployment.placements.iter().any(|placement| placement.region == *region)
            }
            (Resource::GpuJob(job), Some(region)) => job.region() == region && job.end.is_none(),
            _ => true,
        };
        is_placed && self.may_include(&resource.id())
    }

    /// The event as the subscriber receives it. A resource that it may no longer see is deleted for it. That may delete
    /// a resource that it never had, because earlier forms are not known here.
    pub(crate) fn filter(&self, event: &Event) -> Option<Event> {
        match event {
            Event::Put(stored) if self.includes(&stored.resource) => Some(Event::Put(self.shown(stored))),
            Event::Put(stored) => {
                let id = stored.resource.id();
                self.may_include(&id).then_some(Event::Delete(id))
            }
            Event::Delete(id) => self.may_include(id).then_some(Event::Delete(id.clone())),
        }
    }

    /// The resource as the subscriber receives it.
    pub(crate) fn shown(&self, stored: &Arc<Stored>) -> Arc<Stored> {
        stored.shown_to(self.reader)
    }

    /// Whether the subscriber could receive a resource with this id.
    fn may_include(&self, id: &ResourceId) -> bool {
        let is_here = id.confined_to().zip(self.region.as_ref()).is_none_or(|(region, here)| region == here);
        // Older edges would reject their whole table.
        let is_known = !matches!(id, ResourceId::Erasure(key) if key.scope.since() > self.newest_version);
        is_here && is_known && self.kinds.contains(&id.kind())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::intent::{
        Deployment, Drain, Model, Node, NodeKind, OpenAiServer, Placement, Region, Revision,
    };
    use types::{ServerKey, UnixMs};

    fn interest(kinds: &[Kind], region: Option<&str>) -> Interest {
        Interest {
            reader: Role::Operator,
            newest_version: ClusterVersion::NEWEST,
            kinds: kinds.iter().copied().collect(),
            region: region.map(|region| region.parse().unwrap()),
        }
    }

    fn put(resource: Resource) -> Event {
        Event::Put(Arc::new(Stored { resource, revision: Revision(7), created_unix_ms: UnixMs(0) }))
    }

    fn deployment(regions: &[&str]) -> Resource {
        let place = |region: &&str| Placement::per_node(region.parse().unwrap(), 1);
        Resource::Deployment(Box::new(Deployment::new(
            "m".parse().unwrap(),
            format!("sha256:{}", "0f".repeat(32)).parse().unwrap(),
            regions.iter().map(place).collect(),
        )))
    }

    #[test]
    fn only_edges_receive_the_keys_of_servers() {
        let node = |key| {
            let server = OpenAiServer {
                key: Some(key),
                ..OpenAiServer::new("https://a".parse().unwrap(), Vec::new())
            };
            let (key, zone) = ("us-east/vllm".parse().unwrap(), "a".parse().unwrap());
            put(Resource::Node(Box::new(Node { key, zone, kind: NodeKind::OpenAi(server) })))
        };
        let (event, agent) = (node("sk-1".parse().unwrap()), interest(&[Kind::Node], None));
        assert_eq!(agent.filter(&event), Some(node(ServerKey::Hidden)));
        assert_eq!(Interest { reader: Role::Edge, ..agent }.filter(&event), Some(event));
    }

    #[test]
    fn each_key_of_a_domain_goes_only_to_the_role_that_uses_it() {
        let parse =
            |json: &str| serde_json::from_str(&json.replace("KEY", r#""private_key": "stored""#)).unwrap();
        let acme = r#"{"acme": {"domain": "a.b", "settings": "", "directory": "", "failures": 0, "not_before_unix_ms": 0}}"#;
        let certificate = r#"{"certificate": {"name": "a.b", "names": [], "begins_unix_ms": 0, "ends_unix_ms": 0, "chain": "", KEY}}"#;
        for (json, user) in [
            (r#"{"dnskey": {"domain": "a.b", "tag": 1, "ds": "", KEY}}"#, Some(Role::Dns)),
            (certificate, Some(Role::Edge)),
            (acme, None),
        ] {
            let (mut resource, secret) = (parse(json), "hush".parse().unwrap());
            match &mut resource {
                Resource::DnsKey(key) => key.private_key = secret,
                Resource::Certificate(certificate) => certificate.private_key = secret,
                Resource::Acme(state) => state.account = Some(secret),
                other => panic!("{other:?}"),
            }
            let event = put(resource);
            let gets = |reader: &Role| {
                Interest { reader: *reader, ..interest(&Kind::ALL, None) }.filter(&event).unwrap() == event
            };
            assert_eq!(Vec::from_iter(Role::ALL.into_iter().filter(gets)), Vec::from_iter(user), "{json}");
        }
    }

    #[test]
    fn a_deployment_moved_to_another_region_is_deleted_for_the_first() {
        let here = interest(&[Kind::Deployment], Some("us-east"));
        let stays = put(deployment(&["eu-west", "us-east"]));
        assert_eq!(here.filter(&stays), Some(stays.clone()));
        let gone = Event::Delete("deployment/m".parse().unwrap());
        assert_eq!(here.filter(&put(deployment(&["eu-west"]))), Some(gone.clone()));
        assert_eq!(here.filter(&gone), Some(gone));
        let everywhere = interest(&[Kind::Deployment], None);
        assert_eq!(everywhere.filter(&put(deployment(&[]))), Some(put(deployment(&[]))));
    }

    #[test]
    fn resources_of_other_regions_are_not_sent() {
        let drain = |scope: &str| {
            let scope = scope.parse().unwrap();
            Resource::Drain(Drain { scope, reason: String::new(), until_unix_ms: None, pod: false })
        };
        let here = interest(&Kind::ALL, Some("us-east"));
        for (scope, is_visible) in
            [("us-east", true), ("us-east/n1", true), ("eu-west", false), ("eu-west/n1", false)]
        {
            let put = put(drain(scope));
            assert_eq!(here.filter(&put).is_some(), is_visible, "{scope}");
        }
        for (id, is_visible) in [
            ("zone/us-east/a", true),
            ("zone/eu-west/a", false),
            ("node/us-east/n1", true),
            ("node/eu-west/n1", false),
            ("drain/eu-west", false),
            ("region/eu-west", true),
            ("tenant/acme", true),
        ] {
            let event = Event::Delete(id.parse().unwrap());
            assert_eq!(here.filter(&event).is_some(), is_visible, "{id}");
        }
    }

    #[test]
    fn an_older_edge_gets_no_drain_of_a_pod() {
        let drain = put(Resource::Drain(serde_json::from_str(r#"{"scope": "a/pod", "pod": true}"#).unwrap()));
        let new = interest(&[Kind::Drain], None);
        assert_eq!(new.filter(&drain), Some(drain.clone()));
        let old = Interest { newest_version: ClusterVersion::from_subscriber(14), ..new };
        assert_eq!(old.filter(&drain), Some(Event::Delete("drain/a/pod".parse().unwrap())));
    }

    #[test]
    fn other_kinds_are_not_sent() {
        let models = interest(&[Kind::Model], None);
        assert!(models.includes(&Resource::Model(Model::named("m".parse().unwrap()).into())));
        let region = Region {
            name: "us-east".parse().unwrap(),
            latitude_e6: 0,
            longitude_e6: 0,
            guards: Default::default(),
            store: None,
            grace_seconds: None,
        };
        assert_eq!(models.filter(&put(Resource::Region(region))), None);
        assert_eq!(models.filter(&put(deployment(&["us-east"]))), None);
    }
}
