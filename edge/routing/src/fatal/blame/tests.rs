use super::*;
use crate::clock::at_ms;
use types::crashes::SuspectRequest;

/// From `TENANT` or `TENANT/ADAPTER`; Rhumb's own from the empty text.
pub(in crate::fatal) fn source(name: &str) -> RequestSource {
    let (tenant, adapter) = name.split_once('/').unwrap_or((name, ""));
    RequestSource {
        tenant: tenant.parse().ok(),
        model: "m".parse().unwrap(),
        version: ModelVersion::from_digest([1; 32]),
        adapter: adapter.parse().ok(),
    }
}

/// Each text has the witnesses of one crash, in their order of arrival. One with `+` has served.
fn log(crashes: &[&str]) -> CrashLog {
    let mut log = CrashLog::default();
    for (number, names) in crashes.iter().enumerate() {
        for (from_last, name) in names.rsplit(' ').enumerate() {
            let witness = CrashWitness {
                node: "us/n1".parse().unwrap(),
                exit: Some(number as u64),
                source: source(name.trim_end_matches('+')),
                was_last: from_last == 0,
                has_served: name.ends_with('+'),
                request: None,
            };
            log.add(witness, at_ms(0));
        }
    }
    log
}

fn suspended(log: &CrashLog) -> String {
    let text = |it: Suspension| format!("{} {}", it.kind, it.tenant.as_ref().map_or("m", TenantName::as_str));
    Vec::from_iter(log.suspensions(at_ms(0)).map(text)).join(", ")
}

#[test]
fn the_narrowest_thing_that_explains_the_crashes_is_suspended() {
    for (crashes, expected) in [
        (&["a/x"][..], ""),
        (&["a/x busy"; 2], "adapter a"),
        (&["a/x+"; 3], ""),
        (&["a/x+"; 4], "adapter a, untried-adapters a"),
        (&["a/w busy", "a/x busy", "a/y busy", "a/z busy"], "untried-adapters a"),
        (&["a/x", "b/y", "c/z"], ""),
        (&["a"; 3], ""),
        (&["busy+ a"; 8], "tenant a"),
        (&["a busy+"; 9], ""),
        (&["slow a+"; 9], ""),
        (&["a busy/x+"; 9], ""),
        (&["busy+ a", "busy+ b"].repeat(5), "tenant a, tenant b"),
        (&["busy+ a+", "busy+ b+"].repeat(9), ""),
        (&["a+"; 7], ""),
        (&["a+"; 8], "tenant a"),
        (&["a b"; 9], ""),
        (&["a", "a", "a", "a", "b", "c"], "tenant a, version m"),
        (&["a", "b", "c"].repeat(4), "version m"),
        (&["", ""], "version m"),
    ] {
        assert_eq!(suspended(&log(crashes)), expected, "{crashes:?}");
    }
}

#[test]
fn a_suspension_spares_others_and_ends() {
    let mut log = log(&["busy+ a"; 4]);
    let witness = |name| CrashWitness { source: source(name), ..log.own[0].1.clone() };
    let verdict = |name| (log.suspension(&source(name), false), log.rival(&witness(name), at_ms(9)));
    assert_eq!(
        ["a", "busy"].map(verdict),
        [(Some(SuspensionKind::Tenant), Rival::None), (None, Rival::Likelier)]
    );
    for (has_one_tenant, ms, expected) in [(true, 0, ""), (false, 599_999, "tenant a"), (false, 600_000, "")]
    {
        log.tend(has_one_tenant, at_ms(ms));
        assert_eq!(suspended(&log), expected);
    }
}

#[test]
fn a_lift_blames_no_bystander_and_outlasts_an_edge_that_has_missed_it() {
    let other = log(&["busy+ a"; 8]);
    let mut own = CrashLog::default();
    own.briefed(other.report(at_ms(90_000)), at_ms(0));
    own.briefed(Vec::new(), at_ms(0));
    assert_eq!(suspended(&own), "tenant a", "the other edge is lost for a while");
    for (tenant, expected) in [("busy", "tenant a"), ("a", "")] {
        own.lift(&SuspensionFilter { tenant: tenant.parse().ok(), model: None }, at_ms(0));
        own.briefed(other.report(at_ms(95_000)), at_ms(5_200));
        assert_eq!(suspended(&own), expected);
    }
}

#[test]
fn a_request_that_is_completed_after_all_leaves_the_blame_to_others() {
    let mut log = log(&["a busy+"; 4]);
    for (_, witness) in log.own.clone().iter().filter(|(_, it)| it.has_served) {
        log.note_survived(0, witness, at_ms(0));
    }
    assert_eq!(suspended(&log), "tenant a");
}

#[test]
fn the_likelier_culprit_waits_until_its_rival_is_completed_or_crashes_another_engine() {
    let mut log = log(&["a good"]);
    let suspect = |number: usize, points| {
        let witness = log.own[number].1.clone();
        let request = SuspectRequest {
            id: number as u64,
            points,
            was_last_at_first_crash: witness.was_last,
            is_rejected: false,
        };
        CrashWitness { request: Some(request), ..witness }
    };
    let [culprit, culprit_again, good] = [suspect(0, 4), suspect(0, 6), suspect(1, 4)];
    let rivals = |log: &CrashLog| [&culprit, &good].map(|it| log.rival(it, at_ms(0)));
    log.add(culprit.clone(), at_ms(0));
    log.add(good.clone(), at_ms(0));
    assert_eq!(rivals(&log), [Rival::Likelier, Rival::LessLikely]);
    log.add(culprit_again, at_ms(0));
    assert_eq!(rivals(&log), [Rival::LessLikely, Rival::Likelier]);
    log.note_survived(1, &good, at_ms(0));
    assert_eq!(rivals(&log)[0], Rival::None);
}

#[test]
fn only_crashes_that_can_suspend_new_adapters_hold_them() {
    let count = |crash| log(&[crash; 4]).adapter_crashes(&"a".parse().unwrap());
    assert_eq!(["busy+ a/x", "busy+ a/x+"].map(count), [4, 0]);
}

#[test]
fn many_requests_of_a_bystander_end_no_suspension() {
    let mut log = log(&["busy+ a"; 4]);
    let bystander = log.own[0].1.clone();
    for id in 0..2 * WITNESSES_MAX as u64 {
        let request = SuspectRequest { id, points: 2, was_last_at_first_crash: false, is_rejected: false };
        log.add(CrashWitness { request: Some(request), ..bystander.clone() }, at_ms(0));
    }
    assert_eq!((suspended(&log).as_str(), log.own.len()), ("tenant a", WITNESSES_MAX));
}

#[test]
fn an_adapter_that_has_served_stays_on_a_version_that_it_has_not_crashed() {
    let log = log(&["a/x+"; 4]);
    let elsewhere = RequestSource { version: ModelVersion::from_digest([2; 32]), ..source("a/x") };
    let new = RequestSource { version: elsewhere.version, ..source("a/y") };
    let asked = [(&source("a/x"), true), (&elsewhere, false), (&elsewhere, true), (&new, true)];
    assert_eq!(
        asked.map(|(source, is_untried)| log.suspension(source, is_untried).is_some()),
        [true, false, false, true]
    );
}
