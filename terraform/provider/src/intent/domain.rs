//! `rhumb_domain`: the global name.

use super::{Kind, fields};
use crate::protocol::{Attribute, Result, Schema, Type, Value};
use crate::provider::Provider;
use async_trait::async_trait;
use operator::domain::{self, Described};
use operator::resources::all;
use operator::{Plan, Resources};
use serde_json::json;
use std::time::{Duration, Instant};
use types::intent::{self, Challenge, Domain, Frontend, Resource, ResourceId};

#[async_trait]
impl Kind for Domain {
    const KIND: intent::Kind = intent::Kind::Domain;
    const CONTEXT: &[intent::Kind] =
        &[intent::Kind::Frontend, intent::Kind::DnsKey, intent::Kind::Certificate];

    fn schema() -> Schema {
        let mut schema = fields::schema_for::<Self>().replaced_by(&["name"]).adopting(&["weights"]);
        schema.attribute("route53_zone").name = ZONE.to_owned();
        let texts = || Type::list(Type::String);
        schema.with([
            Attribute::computed("name_servers", Type::map(texts()), "The IP addresses of each name server."),
            Attribute::computed(
                "parent_records",
                texts(),
                "What the parent zone needs, as lines of a zone file.",
            ),
        ])
    }

    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        let mut wanted: Self =
            fields::parse(fields::without(value, &[ZONE, "name_servers", "parent_records"]))?;
        wanted.route53_zone = value[ZONE].as_str().map(|id| id.trim_start_matches("/hostedzone/").to_owned());
        // The cluster's own name servers cannot prove a name that others serve.
        let needs_edges = domain::is_published(&wanted) && value["acme"]["challenge"].is_null();
        if let Some(acme) = &mut wanted.acme {
            acme.directory = domain::directory_of(acme.directory.clone());
            acme.challenge = if needs_edges { Challenge::TlsAlpn } else { acme.challenge };
        }
        Ok(domain::plan_put(known, wanted))
    }

    fn attributes(resource: &Resource, known: &Resources) -> Value {
        let Resource::Domain(domain) = resource else { return Value::Null };
        let Described { name_servers, parent_records, .. } = Described::new(known, domain);
        let name_servers = name_servers.into_iter().map(|(name, addresses)| {
            (name.to_string(), addresses.iter().map(|address| address.ip().to_string()).collect())
        });
        let mut value = Value::from(json!(Self { route53_zone: None, ..*domain.clone() }));
        value.set(ZONE, domain.route53_zone.clone());
        value.set("name_servers", Value::Map(name_servers.collect()));
        value.set("parent_records", Value::from_iter(parent_records));
        value
    }

    /// The leader lists the addresses of hosts only once there is a domain. A cluster may have no host to list.
    async fn settle(provider: &Provider, value: &Value, known: &mut Resources) -> Result<()> {
        let deadline = Instant::now() + LISTED_WITHIN;
        let is_new = !value["name_servers"].is_known();
        while is_new && all::<Frontend>(known).next().is_none() && Instant::now() < deadline {
            // The domain exists, and an error would make Terraform replace it.
            let Ok(()) = provider.pause(LISTED_WITHIN / 20).await else { break };
            let Ok(listed) = super::store::read(provider.api()?, &[intent::Kind::Frontend]).await else {
                break;
            };
            known.extend(listed);
        }
        Ok(())
    }

    fn removal(id: &ResourceId, known: &Resources) -> Plan {
        let ResourceId::Domain(name) = id else { return Plan::default() };
        domain::plan_remove(known, name)
    }
}

/// The name that the AWS provider uses.
const ZONE: &str = "route53_zone_id";
const LISTED_WITHIN: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use types::UnixMs;
    use types::intent::Revision;

    #[test]
    fn short_forms_are_expanded_and_are_no_drift() {
        let acme = json!({"directory": "letsencrypt", "contact": "sre@example.com"});
        let value = json!({"name": "api.example.com", "acme": acme, ZONE: "/hostedzone/Z1"}).into();
        let changes = Domain::changes(&value, &Resources::new()).unwrap();
        let known = changes.applied_to(Resources::new(), Revision(1), UnixMs(1));
        let actual = Domain::attributes(&known.values().next().unwrap().resource, &known);
        assert_eq!(actual[ZONE], "Z1".into());
        assert_eq!(actual["acme"]["challenge"], "tls-alpn-01".into());
        assert!(actual["acme"]["directory"].as_str().unwrap().starts_with("https://acme-v02."));
        assert!(Domain::changes(&value, &known).unwrap().is_empty());
        assert!(Domain::changes(&actual, &known).unwrap().is_empty());
    }
}
