//! The DNSSEC keys of a domain.
//!
//! During a rollover the zone is signed with both keys, so it validates whichever DS record a resolver has. The only
//! dangerous step is the removal of a key, which is why that asks the parent zone first.

use super::is_published;
use crate::error::{Conflict, Failure, KeyInUse};
use crate::resources::{Resources, all};
use crate::{Plan, Result};
use delegation::{NewKey, ParentDs};
use std::time::Duration;
use types::intent::{DnsKey, Domain, Resource, Stored};
use types::{DomainName, ServerKey, UnixMs};

/// Oldest first.
pub fn keys<'a>(known: &'a Resources, domain: &DomainName) -> Vec<(&'a DnsKey, &'a Stored)> {
    let mut keys = Vec::from_iter(all::<DnsKey>(known).filter(|(key, _)| key.domain == *domain));
    keys.sort_by_key(|(_, stored)| stored.revision);
    keys
}

/// The DS record that the parent should have now. A second key must first reach all resolvers.
pub fn for_parent(known: &Resources, domain: &DomainName, now: UnixMs) -> Option<String> {
    let keys = keys(known, domain);
    let has_spread = |(_, stored): &&(_, &Stored)| now >= spread_at(stored);
    keys.iter().rev().find(has_spread).or(keys.first()).map(|(key, _)| key.ds.clone())
}

/// Until then, resolvers may have records without a signature by that key.
pub fn spread_at(key: &Stored) -> UnixMs {
    key.created_unix_ms + Duration::from_secs(DnsKey::TTL_SECONDS.into())
}

/// Adds a key unless the domain has `most`: 1 to sign it, 2 to begin a rollover.
pub fn plan_add(known: &Resources, domain: &Domain, most: usize) -> Result<Plan> {
    let (is_published, domain) = (is_published(domain), &domain.name);
    let present = keys(known, domain);
    if present.len() >= most {
        return Ok(Plan::default());
    }
    if is_published && present.is_empty() {
        return Err(Conflict::Published(domain.clone()).into());
    }
    loop {
        let key =
            generate(domain).map_err(|error| Failure::Other(format!("cannot generate a key: {error}")))?;
        if present.iter().all(|(other, _)| other.tag != key.tag) {
            return Ok(Plan::put(known, [Resource::DnsKey(key.into())]));
        }
    }
}

/// Removes all but the newest `kept` keys: 1 to finish a rollover, 0 to stop signing.
pub fn plan_remove(known: &Resources, domain: &DomainName, kept: usize) -> Plan {
    Plan::remove(keys(known, domain).into_iter().rev().skip(kept).map(|(_, stored)| stored))
}

/// Fails if validating resolvers may reject the zone after [`plan_remove`].
pub fn check_removal(
    known: &Resources,
    domain: &Domain,
    kept: usize,
    parent: Option<&ParentDs>,
    now: UnixMs,
) -> Result<()> {
    let keys = keys(known, &domain.name);
    let (removed, kept) = keys.split_at(keys.len().saturating_sub(kept));
    let in_use = || {
        let Some(ParentDs { records, ttl_seconds }) = parent else { return Some(KeyInUse::Unknown) };
        if let Some((key, _)) = removed.iter().find(|(key, _)| records.contains(&key.ds)) {
            return Some(KeyInUse::AtParent(key.ds.clone()));
        }
        // The DS record may change once all resolvers have the new key, and then it has its own TTL.
        let longest =
            domain.records.iter().map(|it| it.ttl_seconds).fold(DnsKey::TTL_SECONDS + ttl_seconds, u32::max);
        let until = kept.first()?.1.created_unix_ms + Duration::from_secs(longest.into());
        (now < until).then_some(KeyInUse::Cached(until))
    };
    in_use().map_or(Ok(()), |why| Err(Conflict::KeyInUse(why).into()))
}

fn generate(domain: &DomainName) -> Result<DnsKey, Box<dyn std::error::Error>> {
    let NewKey { document, tag, ds } = NewKey::generate(domain.as_str())?;
    let private_key = ServerKey::from_bytes(&document)?;
    Ok(DnsKey { domain: domain.clone(), tag, ds, private_key })
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::intent::Revision;

    #[test]
    fn a_key_stays_while_resolvers_may_need_it() {
        let domain = Domain::named("api.example.com".parse().unwrap());
        let mut known = Resources::new();
        for (revision, most) in [(1, 1), (2, 1), (3, 2), (4, 2)] {
            known = plan_add(&known, &domain, most).unwrap().applied_to(known, Revision(revision), UnixMs(0));
        }
        let [(old, _), (new, _)] = keys(&known, &domain.name)[..] else { panic!("{known:?}") };
        assert_eq!(
            [0, 3_600_000].map(|ms| for_parent(&known, &domain.name, UnixMs(ms)).unwrap()),
            [&*old.ds, &new.ds]
        );
        let check = |kept, at_parent: &[&DnsKey], hours: u64| {
            let parent = ParentDs {
                records: at_parent.iter().map(|key| key.ds.clone()).collect(),
                ttl_seconds: 7_200,
            };
            check_removal(&known, &domain, kept, Some(&parent), UnixMs(hours * 3_600_000)).is_ok()
        };
        assert_eq!(
            [check(1, &[old], 9), check(1, &[old, new], 9), check(1, &[new], 2), check(1, &[new], 3)],
            [false, false, false, true]
        );
        assert_eq!([check(0, &[new], 9), check(0, &[], 0)], [false, true]);
        assert!(check_removal(&known, &domain, 1, None, UnixMs(u64::MAX)).is_err());
        assert_eq!(
            plan_remove(&known, &domain.name, 1).to_string(),
            format!("- dnskey/api.example.com/{}", old.tag)
        );
    }
}
