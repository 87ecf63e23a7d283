use super::*;
use crate::clock::at_ms;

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
    let verdict = |name| (log.suspension(&source(name), false), log.blames_others(&witness(name), at_ms(9)));
    assert_eq!(["a", "busy"].map(verdict), [(Some(SuspensionKind::Tenant), false), (None, true)]);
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
        log.note_survived(witness, at_ms(0));
    }
    assert_eq!(suspended(&log), "tenant a");
}
