//! Remembers which limits have just rejected requests, so that operators can see what holds a tenant back.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use types::admin::limits::LimitMet;
use types::intent::Limit;
use types::{LimitId, Monotonic, Subject, TenantName};

/// The limits of each tenant with their last rejections, the latest at the end.
#[derive(Default)]
pub(crate) struct LimitsMet(Mutex<BTreeMap<TenantName, Vec<Rejection>>>);

type Rejection = (Subject, Limit, Monotonic);

impl LimitsMet {
    pub(crate) fn note(&self, LimitId { tenant, subject, limit }: LimitId, now: Monotonic) {
        let mut tenants = self.0.lock();
        if tenants.len() >= TENANTS_MAX && !tenants.contains_key(&tenant) {
            let quietest = tenants.iter().min_by_key(|(_, met)| met.last().map(|(.., at)| *at));
            let quietest = quietest.map(|(name, _)| name.clone());
            quietest.and_then(|name| tenants.remove(&name));
        }
        let met = tenants.entry(tenant).or_default();
        met.retain(|known| (&known.0, known.1) != (&subject, limit));
        met.drain(..met.len().saturating_sub(LIMITS_MAX - 1));
        met.push((subject, limit, now));
    }

    pub(crate) fn list(&self, now: Monotonic) -> Vec<LimitMet> {
        let row = |tenant: &TenantName, (subject, limit, at): &Rejection| {
            let (model, key) = match subject {
                Subject::Tenant => (None, None),
                Subject::Model(model) => (Some(model.clone()), None),
                Subject::Key(key) => (None, Some(*key)),
            };
            let (limit, ago) = (limit.field().into(), now.since(*at));
            (ago < SHOWN).then(|| LimitMet {
                tenant: tenant.clone(),
                model,
                key,
                limit,
                ago_seconds: ago.as_secs(),
            })
        };
        let tenants = self.0.lock();
        tenants.iter().flat_map(|(tenant, met)| met.iter().filter_map(|it| row(tenant, it))).collect()
    }
}

/// Clients wait for up to two minutes before they try again.
const SHOWN: Duration = Duration::from_secs(300);
/// With the next, this keeps the page below a megabyte.
const TENANTS_MAX: usize = 500;
const LIMITS_MAX: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;
    use types::KeyId;

    #[test]
    fn a_tenant_with_many_keys_hides_no_other() {
        let (met, now) = (LimitsMet::default(), Monotonic::default());
        let limit = |tenant: &str, subject| LimitId {
            tenant: tenant.parse().unwrap(),
            subject,
            limit: Limit::BudgetPerMonth,
        };
        met.note(limit("quiet", Subject::Tenant), now);
        (0..=255).for_each(|key| met.note(limit("noisy", Subject::Key(KeyId::from_random([key; 10]))), now));
        assert_eq!(met.list(now).len(), LIMITS_MAX + 1);
        (0..2 * TENANTS_MAX)
            .for_each(|number| met.note(limit(&format!("t{number}"), Subject::Tenant), now + SHOWN));
        assert_eq!([now + SHOWN, now + 2 * SHOWN].map(|at| met.list(at).len()), [TENANTS_MAX, 0]);
    }
}
