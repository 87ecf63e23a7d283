//! When to order a certificate. Pure.
//!
//! Public CAs issue only a few equal certificates a week, and allow few failures an hour. So an order counts as failed
//! from its start, and a leader that dies in the middle of one does not make the next order sooner.

use std::time::Duration;
use types::UnixMs;
use types::access::Digest;
use types::intent::{Acme, AcmeState, Certificate, Domain};

pub(super) fn names(domain: &Domain) -> Vec<String> {
    domain.names().map(|(name, _)| name.into()).collect()
}

/// The state for the domain's present settings. An operator who has corrected them need not wait.
pub(super) fn current(domain: &Domain, acme: &Acme, stored: Option<AcmeState>) -> AcmeState {
    let settings = Digest::from_content(proto::json::text(&(names(domain), acme)).as_bytes()).short();
    match stored {
        Some(stored) if stored.settings == settings => stored,
        stored => AcmeState {
            domain: domain.name.clone(),
            settings,
            directory: acme.directory.clone(),
            account: stored.filter(|it| it.directory == acme.directory).and_then(|it| it.account),
            proofs: Vec::new(),
            failures: 0,
            not_before_unix_ms: UnixMs(0),
            problem: String::new(),
        },
    }
}

/// `advised` is the time of renewal that the CA has named, for example because it is going to revoke the certificate.
pub(super) fn due(
    domain: &Domain,
    state: &AcmeState,
    issued: Option<&Certificate>,
    advised: Option<UnixMs>,
) -> UnixMs {
    if issued.is_none() && state.failures == 0 {
        return UnixMs(0);
    }
    let fits = |it: &&Certificate| {
        it.directory.as_ref() == Some(&state.directory) && names(domain).iter().all(|name| it.covers(name))
    };
    let renewal = issued.filter(fits).map_or(UnixMs(0), |it| it.after_sixths(4));
    advised.unwrap_or(renewal).min(renewal).max(state.not_before_unix_ms)
}

pub(super) fn begun(state: &AcmeState, now: UnixMs) -> AcmeState {
    let failures = state.failures.saturating_add(1);
    AcmeState { failures, not_before_unix_ms: now + pause(FIRST_PAUSE, failures), ..state.clone() }
}

/// `has_cost` is false if the CA has not counted the order.
pub(super) fn failed(
    state: AcmeState,
    problem: &str,
    has_cost: bool,
    asked: Option<Duration>,
    now: UnixMs,
) -> AcmeState {
    let pause = pause(if has_cost { FIRST_PAUSE } else { FIRST_FREE_PAUSE }, state.failures);
    let problem = problem.chars().filter(|letter| !letter.is_control()).take(PROBLEM_CHARS_MAX).collect();
    AcmeState {
        proofs: Vec::new(),
        problem,
        not_before_unix_ms: now + pause.max(asked.unwrap_or_default()),
        ..state
    }
}

/// Whatever the CA advises and the clock says, the next order waits for a third of the certificate's life, or a day.
pub(super) fn succeeded(state: AcmeState, issued: &Certificate, now: UnixMs) -> AcmeState {
    let third = Duration::from_millis(issued.after_sixths(2).0 - issued.begins_unix_ms.0);
    let not_before_unix_ms = now + third.min(Duration::from_secs(86_400));
    AcmeState { proofs: Vec::new(), problem: String::new(), failures: 0, not_before_unix_ms, ..state }
}

fn pause(first: Duration, failures: u32) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1))).min(PAUSE_MAX)
}

/// Let's Encrypt allows five failed validations an hour.
const FIRST_PAUSE: Duration = Duration::from_secs(120);
const FIRST_FREE_PAUSE: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
const PROBLEM_CHARS_MAX: usize = 500;

#[cfg(test)]
mod tests {
    use super::*;
    use types::ServerKey;

    const DAY: u64 = 86_400_000;

    fn settings() -> (Domain, Acme) {
        let acme = serde_json::from_str(r#"{"directory": "https://ca.example/dir"}"#).unwrap();
        (Domain::named("api.example.com".parse().unwrap()), acme)
    }

    #[test]
    fn a_certificate_is_renewed_after_two_thirds_of_its_life_or_when_it_no_longer_fits() {
        let (mut domain, acme) = settings();
        let issued = Certificate {
            name: domain.name.clone(),
            names: names(&domain),
            begins_unix_ms: UnixMs(100 * DAY),
            ends_unix_ms: UnixMs(190 * DAY),
            directory: Some(acme.directory.clone()),
            chain: String::new(),
            private_key: ServerKey::Hidden,
        };
        let new = AcmeState { account: "secret".parse().ok(), ..current(&domain, &acme, None) };
        assert_eq!(due(&domain, &new, None, None), UnixMs(0));
        let state = succeeded(begun(&new, UnixMs(100 * DAY)), &issued, UnixMs(100 * DAY));
        let day = |domain: &Domain, acme: &Acme, advised: Option<u64>| {
            let state = current(domain, acme, Some(state.clone()));
            due(domain, &state, Some(&issued), advised.map(|day| UnixMs(day * DAY))).0 / DAY
        };
        assert_eq!(
            [None, Some(120), Some(180), Some(0)].map(|it| day(&domain, &acme, it)),
            [160, 120, 160, 101]
        );
        assert_eq!(due(&domain, &state, None, None), UnixMs(0), "an operator has removed it");
        assert_eq!(day(&domain, &Acme { contact: Some("a@b.c".to_owned()), ..acme.clone() }, None), 160);
        let other = Acme { directory: "https://other.example/dir".to_owned(), ..acme.clone() };
        assert_eq!(
            (day(&domain, &other, None), current(&domain, &other, Some(state.clone())).account),
            (0, None)
        );
        domain.residency.insert("eu".parse().unwrap(), Vec::new());
        assert_eq!(day(&domain, &acme, None), 0);
    }

    #[test]
    fn failures_and_dying_leaders_stay_within_the_limits_of_a_ca() {
        let (domain, acme) = settings();
        for leader_dies in [false, true] {
            let (mut state, mut orders) = (current(&domain, &acme, None), Vec::new());
            for _ in 0..100 {
                let now = due(&domain, &state, None, None);
                orders.push(now.0 / 60_000);
                state = begun(&state, now);
                state = if leader_dies { state } else { failed(state, "no TXT record", true, None, now) };
            }
            assert_eq!(orders[..8], [0, 2, 6, 14, 30, 62, 122, 182]);
        }
        let limited = failed(
            begun(&current(&domain, &acme, None), UnixMs(0)),
            "",
            false,
            Some(Duration::from_secs(86_400)),
            UnixMs(0),
        );
        assert_eq!(due(&domain, &limited, None, None), UnixMs(DAY));
    }
}
