//! Files that must be rejected, and with which words.

use crate::world::file;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use scenario::{BUILT_IN, Drill};

const KILL: &str = "kind='kill', targets=['edge/us-east'], at='3s', for='5s'";

#[track_caller]
fn assert_rejected(text: &str, words: &str) {
    let error = Drill::parse(text).expect_err(text).to_string();
    assert!(error.contains(words), "{text}\n{error}");
}

#[test]
fn a_bad_fault_says_what_is_wrong() {
    for (from, to, words) in [
        ("'kill'", "'explode'", "unknown variant `explode`"),
        ("targets", "tragets", "unknown field `tragets`"),
        ("'kill'", "'pause', engines=1", "unknown field `engines`"),
        ("'kill'", "'kill', engines=1", "kill takes engine/REGION"),
        ("'kill'", "'delay'", "missing field `by`"),
        ("'kill'", "'partition'", "partition takes links"),
        ("'kill'", "'drain'", "drain takes region-agent/REGION, not `edge/us-east`"),
        ("'kill'", "'redis-outage'", "takes no targets"),
        ("'kill', targets=['edge/us-east']", "'issuer-outage'", "needs a tenant with `jwt = true`"),
        ("'kill', targets=['edge/us-east']", "'file-store-outage'", "needs a tenant with `batch_lines`"),
        ("'kill'", "'cpu-limit', percent=100", "percent must be 1 to 99, not 100"),
        ("'kill'", "'flood', of='requests', rate=5, tenant='x'", "`tenant` must name one"),
        ("'edge/us-east'", "", "kill needs `targets`"),
        ("edge/", "egde/", "the role of a target is"),
        ("edge/", "", "a target is ROLE/REGION"),
        ("us-east", "mars", "mars is not among the `regions`"),
        ("'kill', targets=['edge/", "'reset', targets=['us-east <-> ", "matches nothing"),
        ("'3s'", "'0'", "it needs an `at` of at least 1s"),
        ("'3s'", "'3'", "whole number with ms, s"),
        ("'5s'", "'2h'", "for must be 1ms to 1h, not 2h"),
        ("'5s'", "'99999999999999999999999s'", "at most 100 years"),
        ("'5s'", "'5s', repeat={every='5s', times=2}", "repeated before it has ended"),
        ("'5s'", "'5s', repeat={every='36500d', times=4294967295}", "repeat.times must be 1 to 100"),
        ("'5s'", "'5s', repeat={every='1h', times=5}", "the end of its last repetition"),
    ] {
        assert_rejected(&file(&[&KILL.replace(from, to)], ""), words);
    }
}

#[test]
fn a_bad_setting_says_what_is_wrong() {
    for (rest, words) in [
        ("load.rat=5", "unknown field `rat`"),
        ("load.rate=4294967295", "load: rate must be 1 to 1000"),
        ("load.rate=-1", "expected u32"),
        ("regions=['us-east', 'us-east']", "us-east is given twice"),
        ("tenant=[{name='a', weight=0}]", "a weight above 0"),
        ("tenant=[{name='a', batch_lines=0}]", "batch_lines must be 1 to 50000"),
        ("tenant=[{name='<b>'}]", "lower-case letters"),
        ("tenant=[{name='a', regions=['mars']}]", "tenant 1: mars is not among"),
        ("expect=[{run='status', shows='', from='9s', until='8s'}]", "`from` is after `until`"),
        ("incident={company='', date='', source='javascript:', mechanism=''}", "https://"),
        ("incident={company='', date='2025-02-30', source='https://a', mechanism=''}", "YYYY-MM-DD"),
        ("regions=['us-east', 'leader']", "`leader` has another meaning"),
        ("tenant=[{name='model'}]", "{model} has another meaning"),
        ("setup=['logs edge us-east --follow']", "never end"),
        ("setup=['tenant show {nobody}']", "{nobody} is none of us-east"),
        ("setup=['restore']", "can only run these commands"),
        ("setup=['domain  tls add key.pem']", "cannot run `domain tls`"),
        ("setup=['model adapter list']", "cannot run `model adapter`"),
        ("setup=['model adapters']", "cannot run `model adapters`"),
        ("setup=['status --watch']", "never end"),
        ("setup=['']", "can only run these commands"),
        ("setup=['status --context production']", "cannot choose the cluster"),
        ("setup=['status --data=other']", "cannot choose the cluster"),
        ("regions=['us-east', 'data']\nsetup=['status --{data}=other']", "cannot choose the cluster"),
        ("expect=[{run='cluster backup', shows='', from='1s', until='8s'}]", "`rhumb cluster backup`"),
    ] {
        assert_rejected(&file(&[KILL], rest), words);
    }
    let undo = "kind='command', run='status', undo='cluster restore', at='1s', for='1s'";
    assert_rejected(&file(&[undo], ""), "`rhumb cluster restore`");
    assert_rejected(&file(&[], ""), "fault: their number must be 1 to 100");
}

#[test]
fn faults_that_would_end_each_other_cannot_overlap() {
    for (kinds, targets, at, is_rejected) in [
        (["kill", "pause"], ["edge/us-east", "*/us-east"], "7s", true),
        (["kill", "pause"], ["edge/us-east", "*/us-east"], "8s", false),
        (["kill", "pause"], ["edge/us-east", "*/us-east"], "24s", true),
        (["kill", "pause"], ["edge/us-east", "edge/eu-west"], "7s", false),
        (["kill", "pause"], ["edge/eu-west", "edge/leader"], "7s", true),
        (["kill", "pause"], ["edge/us-east/a", "edge/us-east"], "7s", true),
        (["kill", "pause"], ["edge/us-east/a", "edge/us-east/b"], "7s", false),
        (["kill", "disk-full"], ["edge/us-east", "edge/us-east"], "7s", false),
        (["reset", "partition"], ["leader -> any", "us-east <-> eu-west"], "7s", true),
        (["reset", "partition"], ["us-east -> *", "* -> us-east"], "7s", false),
        (["reset", "partition"], ["us-east <-> eu-west", "eu-west -> us-east"], "7s", true),
        (["reset", "partition"], ["us-east -> eu-west", "eu-west -> us-east"], "7s", false),
    ] {
        let times = ["at='3s', repeat={every='20s', times=2}".to_owned(), format!("at='{at}'")];
        let [a, b] = [0, 1]
            .map(|n| format!("kind='{}', targets=['{}'], for='5s', {}", kinds[n], targets[n], times[n]));
        let error = Drill::parse(&file(&[&a, &b], "")).err().map(|it| it.to_string());
        let expected =
            is_rejected.then_some("fault 2: it can hit the same target as fault 1 at the same time");
        assert_eq!(error.as_deref(), expected, "{a}\n{b}");
    }
}

/// A built-in drill in which some values, and perhaps a few letters, are replaced.
fn mutated() -> impl Strategy<Value = String> {
    let value = prop_oneof![
        "[0-9]{1,3}|4294967295|true|\\[\\]",
        "'([0-9]{1,3}|36500)(ms|s|m|h|d)'",
        "\\['(edge/|\\*/|any -> |us-east <-> )(\\*|leader|us-east)(/a)?'\\]",
        "'\\PC{0,8}'",
    ];
    let values = prop::collection::vec((any::<Index>(), value), 0..3);
    let typo = prop::option::weighted(0.3, (any::<Index>(), 0..4_usize, ".{0,3}"));
    (select(BUILT_IN), values, typo).prop_map(|((_, text), values, typo)| {
        let mut lines = Vec::from_iter(text.lines().map(str::to_owned));
        for (index, value) in values {
            let line = index.get_mut(&mut lines);
            if let Some((key, _)) = line.split_once('=') {
                *line = format!("{key}= {value}");
            }
        }
        let mut letters = Vec::from_iter(lines.join("\n").chars());
        if let Some((index, count, new)) = typo {
            let at = index.index(letters.len());
            letters.splice(at..letters.len().min(at + count), new.chars());
        }
        String::from_iter(letters)
    })
}

proptest! {
    #[test]
    fn any_text_is_rejected_or_round_trips(text in prop_oneof![1 => any::<String>(), 9 => mutated()]) {
        if let Ok(drill) = Drill::parse(&text) {
            prop_assert_eq!(Drill::parse(&toml::to_string(&drill).unwrap()).unwrap(), drill);
        }
    }
}
