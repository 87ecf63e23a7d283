//! The limits of each subject of tokens. Every edge counts them alone and in memory, because small limits that are exact
//! would each need the leader.

use super::charge::{Charge, Needs, Used};
use super::headers::RateLimits;
use super::over_limit::OverLimit;
use crate::base::tenant_table::subject::{Debts, Subject};
use ::quota::token_bucket::{Fraction, TokenBucket, wait};
use ::quota::{Kind, Window};
use std::sync::Arc;
use std::time::Duration;
use types::UnixMs;

/// What one request has taken. Dropping it gives back what is not settled.
#[derive(Debug)]
pub(super) struct Taken {
    debts: Arc<Debts>,
    charges: Vec<Charge>,
}

impl Taken {
    pub(super) fn take(
        subject: &Subject,
        needs: &Needs,
        uptime: Duration,
        now: UnixMs,
    ) -> Result<Option<Box<Self>>, Box<OverLimit>> {
        let Some(debts) = &subject.used else { return Ok(None) };
        let mut charges = Vec::new();
        needs.add(&mut charges, &|| ::quota::Subject::Key(subject.key), &subject.limits, now);
        let mut all = debts.lock();
        for charge @ Charge { scope: (_, limit), spec, need, .. } in &charges {
            // A new day has another kind.
            all[*limit as usize].take_if(|(kind, _)| *kind != spec.kind);
            let (_, debt) = all[*limit as usize].get_or_insert((spec.kind, TokenBucket::default()));
            if spec.is_rate() {
                debt.refill(spec.per_minute, Fraction::ALL, 0, uptime);
            }
            let left = spec.capacity + debt.level;
            if *need > left {
                let wait = match spec.kind {
                    _ if *need > spec.capacity => None,
                    Kind::Rate => wait(need - left, spec.per_minute, Fraction::ALL),
                    Kind::Concurrency => Some(Duration::from_secs(1)),
                    Kind::Period { .. } => {
                        Some(Duration::from_millis(Window::day(now).ends.0.saturating_sub(now.0)))
                    }
                };
                let mut limits = RateLimits::default();
                limits.add(*limit, spec, left);
                return Err(Box::new(OverLimit { subject: None, ..OverLimit::new(charge, wait, limits) }));
            }
        }
        for charge in &charges {
            all[charge.scope.1 as usize].iter_mut().for_each(|(_, debt)| debt.level -= charge.need);
        }
        Ok(Some(Box::new(Self { debts: debts.clone(), charges })))
    }

    pub(super) fn add_left(&self, limits: &mut RateLimits) {
        let all = self.debts.lock();
        for Charge { scope: (_, limit), spec, .. } in &self.charges {
            all[*limit as usize]
                .iter()
                .for_each(|(_, debt)| limits.add(*limit, spec, spec.capacity + debt.level));
        }
    }

    pub(super) fn settle(&mut self, used: Used) {
        let mut all = self.debts.lock();
        for charge in self.charges.drain(..) {
            if let Some((_, debt)) =
                all[charge.scope.1 as usize].as_mut().filter(|(kind, _)| *kind == charge.spec.kind)
            {
                debt.level = (debt.level + charge.need)
                    .saturating_sub(charge.used(used))
                    .clamp(-::quota::CREDIT_MAX, 0);
            }
        }
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.settle(Used::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::quota::charge::ExpectedUse;
    use crate::base::quota::estimate::{Expected, Tokens};
    use serde_json::json;
    use types::intent::Limit;

    #[test]
    fn a_subject_waits_for_what_it_has_used_and_gets_back_the_rest() {
        let limits = json!({"tokens_per_minute": 600, "tokens_per_day": 1000, "concurrent_requests": 1});
        let (id, key) = (types::SubjectId([0; 16]), "a".repeat(16).parse().unwrap());
        let subject = Subject {
            id,
            key,
            limits: serde_json::from_value(limits).unwrap(),
            rule: None,
            used: Some(Arc::default()),
        };
        let take = |prompt, seconds: u64| {
            let tokens = Expected::exactly(Tokens { prompt, output: 0 });
            let expected = ExpectedUse { model: "m", requests: 1, tokens, price: None };
            let taken = Taken::take(
                &subject,
                &Needs::new(expected),
                Duration::from_secs(seconds),
                UnixMs(1000 * seconds),
            );
            taken.map(Option::unwrap).map_err(|over| (over.limit, over.wait.map(|wait| wait.as_secs())))
        };
        assert_eq!(take(601, 0).err(), Some((Limit::TokensPerMinute, None)));
        drop(take(600, 0).unwrap());
        let mut running = take(100, 0).unwrap();
        assert_eq!(take(100, 0).err(), Some((Limit::ConcurrentRequests, Some(1))));
        running.settle(Used { requests: 1, tokens: 700, ..Used::default() });
        assert_eq!(take(100, 0).err(), Some((Limit::TokensPerMinute, Some(20))));
        assert_eq!(take(400, 400).err(), Some((Limit::TokensPerDay, Some(86_000))));
        assert!(take(400, 86_400).is_ok());
    }
}
