//! Converts domains, with their frontends and keys.

use super::{aliases, aliases_wire, each, optional, short, text, texts};
use crate::bad::{BadMessage, parse, parse_all};
use crate::v1;
use types::intent::scaler::Webhook;
use types::intent::{Acme, AcmeState, Certificate, DnsKey, DnsRecord, Domain, Frontend, Proof};
use types::{ServerKey, UnixMs};

impl From<&Domain> for v1::Domain {
    fn from(domain: &Domain) -> Self {
        let Domain {
            name,
            ttl_seconds,
            shift_seconds,
            residency,
            weights,
            networks,
            records,
            acme,
            route53_zone,
            webhook,
        } = domain;
        let record = |DnsRecord { name, kind, value, ttl_seconds }: &DnsRecord| v1::DnsRecord {
            name: name.clone(),
            kind: kind.to_string(),
            value: value.clone(),
            ttl_seconds: *ttl_seconds,
        };
        let acme = acme.clone().map(
            |Acme { directory, contact, challenge, directory_ca, eab_key_id, eab_secret }| {
                let (challenge, eab_secret) = (challenge.to_string(), text(&eab_secret));
                v1::Acme { directory, contact, challenge, directory_ca, eab_key_id, eab_secret }
            },
        );
        Self {
            name: name.to_string(),
            ttl_seconds: *ttl_seconds,
            shift_seconds: *shift_seconds,
            residency: residency
                .iter()
                .map(|(label, regions)| v1::Residency { label: label.to_string(), regions: texts(regions) })
                .collect(),
            weights: aliases_wire(weights),
            networks: aliases_wire(networks),
            records: records.iter().map(record).collect(),
            acme,
            route53_zone: route53_zone.clone(),
            webhook: webhook
                .clone()
                .map(|Webhook { url, secret }| v1::DomainWebhook { url, secret: secret.into() }),
        }
    }
}

impl TryFrom<v1::Domain> for Domain {
    type Error = BadMessage;

    fn try_from(wire: v1::Domain) -> Result<Self, BadMessage> {
        let residency =
            |v1::Residency { label, regions }| Ok((parse("label", &label)?, parse_all("regions", &regions)?));
        let record = |v1::DnsRecord { name, kind, value, ttl_seconds }| {
            Ok(DnsRecord { name, kind: parse("type", &kind)?, value, ttl_seconds })
        };
        let acme = |v1::Acme { directory, contact, challenge, directory_ca, eab_key_id, eab_secret }| {
            let (challenge, eab_secret) =
                (parse("challenge", &challenge)?, optional("eab_secret", eab_secret)?);
            Ok(Acme { directory, contact, challenge, directory_ca, eab_key_id, eab_secret })
        };
        let webhook =
            |v1::DomainWebhook { url, secret }| Ok(Webhook { url, secret: parse("secret", &secret)? });
        Ok(Self {
            name: parse("name", &wire.name)?,
            ttl_seconds: wire.ttl_seconds,
            shift_seconds: wire.shift_seconds,
            residency: each("residency", wire.residency, residency)?.into_iter().collect(),
            weights: aliases("weights", &wire.weights)?,
            networks: aliases("networks", &wire.networks)?,
            records: each("records", wire.records, record)?,
            acme: wire.acme.map(acme).transpose()?,
            route53_zone: wire.route53_zone,
            webhook: wire.webhook.map(webhook).transpose()?,
        })
    }
}

impl From<&Frontend> for v1::Frontend {
    fn from(Frontend { host, edge, tls, dns }: &Frontend) -> Self {
        Self { host: host.to_string(), edge: texts(edge), tls: *tls, dns: texts(dns) }
    }
}

impl TryFrom<v1::Frontend> for Frontend {
    type Error = BadMessage;

    fn try_from(v1::Frontend { host, edge, tls, dns }: v1::Frontend) -> Result<Self, BadMessage> {
        Ok(Self {
            host: parse("host", &host)?,
            edge: parse_all("edge", &edge)?,
            tls,
            dns: parse_all("dns", &dns)?,
        })
    }
}

impl From<&DnsKey> for v1::DnsKey {
    fn from(DnsKey { domain, tag, ds, private_key }: &DnsKey) -> Self {
        Self {
            domain: domain.to_string(),
            tag: (*tag).into(),
            ds: ds.clone(),
            private_key: key_wire(private_key),
        }
    }
}

impl TryFrom<v1::DnsKey> for DnsKey {
    type Error = BadMessage;

    fn try_from(v1::DnsKey { domain, tag, ds, private_key }: v1::DnsKey) -> Result<Self, BadMessage> {
        Ok(Self {
            domain: parse("domain", &domain)?,
            tag: short("tag", tag)?,
            ds,
            private_key: key(&private_key)?,
        })
    }
}

impl From<&Certificate> for v1::TlsCertificate {
    fn from(certificate: &Certificate) -> Self {
        let Certificate { name, names, begins_unix_ms, ends_unix_ms, directory, chain, private_key } =
            certificate.clone();
        Self {
            name: name.into(),
            names,
            begins_unix_ms: begins_unix_ms.0,
            ends_unix_ms: ends_unix_ms.0,
            directory,
            chain,
            private_key: key_wire(&private_key),
        }
    }
}

impl TryFrom<v1::TlsCertificate> for Certificate {
    type Error = BadMessage;

    fn try_from(wire: v1::TlsCertificate) -> Result<Self, BadMessage> {
        Ok(Self {
            name: parse("name", &wire.name)?,
            names: wire.names,
            begins_unix_ms: UnixMs(wire.begins_unix_ms),
            ends_unix_ms: UnixMs(wire.ends_unix_ms),
            directory: wire.directory,
            chain: wire.chain,
            private_key: key(&wire.private_key)?,
        })
    }
}

impl From<&AcmeState> for v1::AcmeState {
    fn from(state: &AcmeState) -> Self {
        let AcmeState { domain, settings, directory, account, proofs, failures, not_before_unix_ms, problem } =
            state.clone();
        let proof = |Proof { name, digest }| v1::Alias { from: name.into(), to: digest };
        Self {
            domain: domain.into(),
            settings,
            directory,
            account: account.as_ref().map(key_wire),
            proofs: proofs.into_iter().map(proof).collect(),
            failures,
            not_before_unix_ms: not_before_unix_ms.0,
            problem,
        }
    }
}

impl TryFrom<v1::AcmeState> for AcmeState {
    type Error = BadMessage;

    fn try_from(wire: v1::AcmeState) -> Result<Self, BadMessage> {
        let proof = |v1::Alias { from, to }| Ok(Proof { name: parse("name", &from)?, digest: to });
        Ok(Self {
            domain: parse("domain", &wire.domain)?,
            settings: wire.settings,
            directory: wire.directory,
            account: wire.account.as_deref().map(key).transpose()?,
            proofs: each("proofs", wire.proofs, proof)?,
            failures: wire.failures,
            not_before_unix_ms: UnixMs(wire.not_before_unix_ms),
            problem: wire.problem,
        })
    }
}

fn key_wire(key: &ServerKey) -> String {
    key.reveal().unwrap_or_default().to_owned()
}

fn key(wire: &str) -> Result<ServerKey, BadMessage> {
    if wire.is_empty() { Ok(ServerKey::Hidden) } else { parse("private_key", wire) }
}
