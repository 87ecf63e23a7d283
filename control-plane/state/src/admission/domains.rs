//! Checks domains and their keys, so that no name server gets a zone with errors.

use super::After;
use crate::check::Faults;
use std::collections::BTreeSet;
use types::intent::{Acme, Certificate, Domain, Kind, Reason, RecordKind, Resource, ResourceId};
use types::{DomainName, ServerKey};

/// The faults of one resource.
struct Check<'a> {
    faults: &'a mut Faults,
    subject: String,
}

pub(super) fn check(faults: &mut Faults, after: &After<'_>, id: &ResourceId) {
    let mut check = Check { faults, subject: id.to_string() };
    match after.get(id) {
        Some(Resource::Domain(domain)) => check.domain(domain, after),
        Some(Resource::DnsKey(key)) => check.private_key(&key.private_key, "rhumb domain dnssec"),
        Some(Resource::Certificate(certificate)) => check.certificate(certificate),
        // An operator may remove them: a frontend of a host that is gone, or an account to make a new one.
        Some(Resource::Frontend(_) | Resource::Acme(_)) => {
            check.reject(true, "", "only the leader writes this");
        }
        _ => {}
    }
}

impl Check<'_> {
    fn reject(&mut self, is_wrong: bool, field: &str, text: &str) {
        if is_wrong {
            self.faults.add(&self.subject, field, Reason::Malformed { text: text.to_owned() });
        }
    }

    fn range(&mut self, field: &str, value: impl TryInto<u64>, least: u64, most: u64) {
        self.faults.range(&self.subject, field, value.try_into().unwrap_or(u64::MAX), least, most);
    }

    fn count(&mut self, field: &str, count: usize, most: u64) {
        if count as u64 > most {
            self.faults.add(&self.subject, field, Reason::TooMany { most });
        }
    }

    fn domain(&mut self, domain: &Domain, after: &After<'_>) {
        let Domain { name, ttl_seconds, shift_seconds, residency, weights, networks, .. } = domain;
        self.faults.text(&self.subject, "name", name.as_str(), Domain::NAME_BYTES_MAX);
        self.reject(name.as_str().contains('_'), "name", "is not a host name, because it has an underscore");
        let stored = after.state.by_kind(Kind::Domain).map(|stored| stored.resource.id());
        for id in stored.chain(after.written.keys().cloned()).collect::<BTreeSet<_>>() {
            if let Some(Resource::Domain(other)) = after.get(&id).filter(|_| id.to_string() != self.subject) {
                let text = format!("overlaps with {id}; for a name below a domain, use its `residency`");
                self.reject(name.is_in(&other.name) || other.name.is_in(name), "name", &text);
            }
        }
        self.range("ttl_seconds", *ttl_seconds, 1, 3_600);
        self.range("shift_seconds", *shift_seconds, 0, 3_600);
        self.count("residency", residency.len(), RESIDENCY_MAX);
        for (label, regions) in residency {
            let field = format!("residency.{label}");
            self.reject(regions.is_empty(), &field, "must name a region");
            self.reject(name.below(label.as_str()).is_err(), &field, "must not end with a hyphen");
            self.reject(
                [Domain::NAME_SERVERS, Domain::REGIONS].contains(&label.as_str()),
                &field,
                "is reserved",
            );
        }
        self.count("weights", weights.len(), WEIGHTS_MAX);
        weights.iter().for_each(|(scope, weight)| self.range(&format!("weights.{scope}"), *weight, 0, 100));
        self.count("networks", networks.len(), NETWORKS_MAX);
        for network in networks.keys().filter(|network| network.range().prefix_len() > 64) {
            self.reject(true, &format!("networks.{network}"), "must be a /64 or larger");
        }
        self.regions(domain, after);
        self.records(domain);
        domain.acme.iter().for_each(|acme| self.acme(acme));
        if let Some(zone) = &domain.route53_zone {
            let is_id =
                (1..=32).contains(&zone.len()) && zone.bytes().all(|byte| byte.is_ascii_alphanumeric());
            self.reject(!is_id, "route53_zone", "must be the id of a hosted zone, such as Z0123456789ABC");
        }
        if let Some(webhook) = &domain.webhook {
            self.url("webhook.url", &webhook.url, &["https://", "http://"]);
        }
    }

    /// They are no references, so that they do not keep a region from being removed. Only new ones must exist.
    fn regions(&mut self, domain: &Domain, after: &After<'_>) {
        let named = |domain: &Domain| {
            let weights = domain.weights.keys().map(|scope| ("weights", scope.region().clone()));
            BTreeSet::from_iter(weights.chain(domain.networks.values().map(|it| ("networks", it.clone()))))
        };
        let before = match after.state.get(&ResourceId::Domain(domain.name.clone())).map(|it| &it.resource) {
            Some(Resource::Domain(before)) => named(before),
            _ => BTreeSet::new(),
        };
        for (field, region) in named(domain).difference(&before) {
            let id = ResourceId::Region(region.clone());
            self.reject(after.get(&id).is_none(), field, &format!("names {id}, which does not exist"));
        }
    }

    fn records(&mut self, domain: &Domain) {
        self.count("records", domain.records.len(), RECORDS_MAX);
        let steered: Vec<DomainName> = domain.names().map(|(name, _)| name).collect();
        let servers = domain.name.below(Domain::NAME_SERVERS);
        for (at, record) in domain.records.iter().enumerate() {
            let field = |name: &str| format!("records[{at}].{name}");
            self.range(&field("ttl_seconds"), record.ttl_seconds, 1, 7 * 86_400);
            self.faults.text(&self.subject, &field("value"), &record.value, VALUE_BYTES_MAX);
            if let Err(bad) = record.parse_value() {
                self.reject(true, &field("value"), &bad.to_string());
            }
            let is_absolute = record.name.parse::<DomainName>().is_ok_and(|name| name.is_in(&domain.name));
            let Some(name) = domain.name.below(&record.name).ok().filter(|_| !is_absolute) else {
                self.reject(
                    true,
                    &field("name"),
                    "must be @, or relative to the domain and without wildcards",
                );
                continue;
            };
            let is_address = matches!(record.kind, RecordKind::A | RecordKind::Aaaa);
            let is_generated = steered.contains(&name) || servers.as_ref().is_ok_and(|it| name.is_in(it));
            self.reject(
                is_address && is_generated,
                &field("name"),
                "gets its addresses from the cluster's hosts",
            );
        }
    }

    fn acme(&mut self, Acme { directory, contact, directory_ca, eab_key_id, eab_secret, .. }: &Acme) {
        self.url("acme.directory", directory, &["https://"]);
        let is_address =
            |text: &str| text.len() <= 254 && text.contains('@') && !text.contains([' ', ',', ':']);
        self.reject(!contact.as_deref().is_none_or(is_address), "acme.contact", "must be one e-mail address");
        self.reject(
            !directory_ca.as_deref().is_none_or(are_certificates),
            "acme.directory_ca",
            NOT_CERTIFICATES,
        );
        self.faults.text(&self.subject, "acme.eab_key_id", eab_key_id.as_deref().unwrap_or_default(), 256);
        self.reject(eab_key_id.is_some() != eab_secret.is_some(), "acme.eab_key_id", "goes with eab_secret");
    }

    fn url(&mut self, field: &str, url: &str, schemes: &[&str]) {
        self.faults.text(&self.subject, field, url, 1_024);
        let has_host = |scheme: &&str| url.strip_prefix(*scheme).is_some_and(|rest| !rest.is_empty());
        let is_url = schemes.iter().any(has_host) && !url.contains(' ');
        self.reject(!is_url, field, &format!("must be a URL that begins with {}", schemes.join(" or ")));
    }

    fn certificate(&mut self, certificate: &Certificate) {
        self.private_key(&certificate.private_key, "rhumb domain tls add");
        self.count("names", certificate.names.len(), 256);
        self.range("chain", certificate.chain.len(), 1, CHAIN_BYTES_MAX as u64);
    }

    fn private_key(&mut self, key: &ServerKey, command: &str) {
        self.reject(
            key.reveal().is_none(),
            "private_key",
            &format!("cannot come from a file; use `{command}`"),
        );
    }
}

pub(super) fn are_certificates(pem: &str) -> bool {
    pem.contains("-----BEGIN CERTIFICATE-----")
        && !pem.contains("PRIVATE KEY")
        && pem.len() <= CHAIN_BYTES_MAX
}

pub(super) const NOT_CERTIFICATES: &str = "must be a few certificates in PEM, without a key";
/// With the domain's own, fewer than the hundred names that a certificate of Let's Encrypt can have.
const RESIDENCY_MAX: u64 = 32;
const WEIGHTS_MAX: u64 = 1_024;
/// More belong into an mmdb file.
const NETWORKS_MAX: u64 = 4_096;
/// Together with `VALUE_BYTES_MAX`, so that each set of records fits into one response over TCP.
const RECORDS_MAX: u64 = 50;
const VALUE_BYTES_MAX: usize = 1_024;
const CHAIN_BYTES_MAX: usize = 32 << 10;
