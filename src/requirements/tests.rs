//! A feature arrives as a kind, a field or a setting. Each of these fails here until someone has decided what it needs.

use super::*;
use clap::ValueEnum;
use configuration::settings::Setting;
use serde_json::json;
use types::ClusterVersion;
use types::intent::Kind;

#[test]
fn every_kind_belongs_to_a_feature_with_rows() {
    for kind in Kind::ALL {
        let feature = match kind {
            Kind::Region | Kind::Zone | Kind::Drain | Kind::Freeze => Feature::Cluster,
            Kind::Policy | Kind::Tenant | Kind::Key | Kind::Guard => Feature::Cluster,
            Kind::Model | Kind::Deployment | Kind::Split | Kind::Rollout => Feature::Cluster,
            Kind::Node => Feature::Servers,
            Kind::Version => Feature::ModelFiles,
            Kind::Pool => Feature::Scalers,
            Kind::Domain | Kind::Frontend | Kind::DnsKey | Kind::Certificate | Kind::Acme => {
                Feature::GlobalName
            }
            Kind::Issuer => Feature::Issuers,
            Kind::GpuJob => Feature::Jobs,
            Kind::Tool => Feature::Tools,
            Kind::FormerStore | Kind::Erasure | Kind::Adoption => Feature::Stores,
        };
        assert!(!feature.requirements().is_empty(), "{kind:?}");
    }
}

/// Every new field of the intent needs a cluster version.
#[test]
fn the_rows_cover_the_newest_cluster_version() {
    assert_eq!(ClusterVersion::NEWEST.number(), 35, "{DECIDE}");
}

#[test]
fn the_rows_cover_every_setting() {
    fn count(settings: &[Setting]) -> usize {
        settings.iter().map(|it| 1 + count(&it.inside)).sum()
    }
    for role in Role::ALL {
        let (settings, covered) = match role {
            Role::ControlPlane => (configuration::control_plane::settings(), 37),
            Role::Edge => (configuration::edge::settings(), 45),
            Role::RegionAgent => (configuration::region_agent::settings(), 25),
            Role::Dns => (configuration::dns::settings(), 13),
            Role::Operator => continue,
        };
        assert_eq!(count(&settings), covered, "{role} has other settings: {DECIDE}");
    }
}

#[test]
fn a_feature_has_rows_and_one_name() {
    for feature in Feature::ALL {
        assert!(!feature.requirements().is_empty(), "{feature}");
        assert_eq!(json!(feature), feature.as_str());
        assert_eq!(Feature::from_str(feature.as_str(), false), Ok(feature));
    }
}

#[test]
fn a_role_also_gets_the_ports_that_it_connects_to() {
    let feature = vec![Feature::DialOut, Feature::Cache];
    let rows = Requirements { feature, role: Some(Role::RegionAgent), output: Output { json: true } }.rows();
    let expected = json!([{
        "feature": "dial-out", "role": "edge", "kind": "inbound",
        "protocol": "tcp", "first_port": 8443, "last_port": 8443, "from": ["region-agent"],
    }]);
    assert_eq!(json!(rows), expected);
    assert_eq!(rows[0].requirement.to_string(), "TCP 8443 from region-agent");
}

const DECIDE: &str = "add any new port, right, package or size to features.rs, then change this number";
