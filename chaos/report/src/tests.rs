use crate::{html, junit};
use quick_xml::events::Event;
use scenario::drill::{Incident, Promise};
use scenario::observation::Outcome;
use scenario::report::{Check, CheckResult, Counts, FaultReport, Second, Stage};
use scenario::{Report, Verdict};

/// A report with every part, in which every text is `text`.
fn report(text: &str, seconds: usize, faults: u64) -> Report {
    let text = || text.to_owned();
    let requests = Counts { served: 900, limited: 4, tolerated: 3, edge_lost: 2, failed: 0 };
    let second = Second {
        requests,
        first_token_ms_median: Some(40),
        first_token_ms_max: Some(70),
        pause_ms_max: None,
        work: [("us-east".parse().unwrap(), 900)].into(),
    };
    let fault = |number: u64| FaultReport {
        fault: text(),
        victims: vec![text(); 7 + number as usize % 20],
        began_ms: number * 500,
        ended_ms: number * 500 + 2_000,
        outcome: Outcome { bite: Some(text()), violation: Some(text()), not_reverted: Some(text()) },
    };
    let results = [CheckResult::Passed, CheckResult::Failed, CheckResult::NotApplicable];
    Report {
        name: text(),
        title: text(),
        promise: Promise::NoStreamLost,
        hypothesis: text(),
        incident: Some(Incident { company: text(), date: text(), source: text(), mechanism: text() }),
        stage: Stage::Sandbox,
        date: Some(text()),
        seed: u64::MAX,
        verdict: Verdict::Failed,
        reason: Some(text()),
        starvation: Some(text()),
        checks: results.map(|result| Check { name: text(), result, detail: text() }).into(),
        faults: (0..faults).map(fault).collect(),
        requests,
        resumed: Some(12),
        causes: [(text(), 5)].into(),
        seconds: vec![second; seconds],
    }
}

/// Each element with the names of its attributes. The page is well-formed XML too.
fn elements(document: &str) -> Vec<String> {
    let mut reader = quick_xml::Reader::from_str(document);
    let mut found = Vec::new();
    loop {
        match reader.read_event().unwrap() {
            Event::Start(tag) | Event::Empty(tag) => {
                let names = [tag.name()].into_iter().chain(tag.attributes().map(|it| it.unwrap().key));
                found.push(Vec::from_iter(names.map(|it| it.0)).join(" "));
            }
            Event::Eof => return found,
            _ => {}
        }
    }
}

#[test]
fn texts_stay_texts() {
    let hostile = "javascript:\"'><script>&x;]]><!--{{7*7}}\0\x1b[31m\u{9b}\u{202e}\u{2066}\u{ffff}";
    for format in [html, junit] {
        for (drills, faults) in [(1, 2), (2, 30)] {
            let [plain, page] = ["a", hostile].map(|text| format(&vec![report(text, 5, faults); drills]));
            assert_eq!(elements(&page), elements(&plain));
            assert!(!page.contains(['\0', '\x1b', '\u{9b}', '\u{202e}', '\u{2066}', '\u{ffff}']));
            assert!(!page.contains("]]>") && !page.contains("&x;") && !page.contains("&amp;lt;"));
            assert!(page.contains(r"{{7*7}}\u{0}\u{1b}[31m"));
        }
    }
}

#[test]
fn only_https_is_linked() {
    for (source, is_linked) in [("https://a.example", true), ("http://a.example", false), ("data:,", false)] {
        assert_eq!(html(&[report(source, 0, 0)]).contains("href="), is_linked, "{source}");
    }
}

#[test]
fn junit_shows_every_verdict_without_checks() {
    let marks = ["system-out", "skipped", "error", "error", "failure", "error"];
    for (verdict, mark) in Verdict::ALL.into_iter().zip(marks) {
        let xml = junit(&[Report { verdict, checks: Vec::new(), ..report("why", 0, 0) }]);
        assert!(xml.contains(&format!(">{verdict}: why</{mark}>")), "{xml}");
    }
}

#[test]
fn an_invalid_check_shows_as_neither_passed_nor_failed() {
    let checks = vec![Check::new("failover", CheckResult::Invalid, "too late".to_owned())];
    let reports = [Report { verdict: Verdict::Invalid, checks, ..report("a", 0, 0) }];
    assert!(junit(&reports).contains(r#"tests="2" failures="0" errors="2" skipped="0""#));
    assert!(html(&reports).contains(r#"invalid</span></td><th scope="row">failover</th>"#));
}

#[test]
fn junit_counts_its_cases() {
    let xml = junit(&[report("a", 5, 1), Report { verdict: Verdict::Aborted, ..report("b", 5, 1) }]);
    assert!(xml.contains(r#"name="rhumb drill" tests="8" failures="3" errors="1" skipped="2">"#), "{xml}");
    assert!(xml.contains(r#"name="b" tests="4" failures="1" errors="1" skipped="1" time="5">"#), "{xml}");
}

#[test]
fn empty_reports_are_documents() {
    let idle = Report { seconds: vec![Second::default()], ..report("", 0, 0) };
    for reports in [vec![], vec![report("", 0, 0)], vec![report("", 0, 1)], vec![idle]] {
        for document in [html(&reports), junit(&reports)] {
            assert!(!elements(&document).is_empty() && !document.contains("NaN"));
        }
    }
}

#[test]
fn one_bad_second_in_four_hours_shows_on_a_small_page() {
    let mut long = report("a", 14_400, 100);
    long.seconds[7_777].requests.failed = 1;
    long.seconds[7_777].first_token_ms_max = Some(5_555);
    let page = html(&[long]);
    assert_eq!(page.matches(">▼<").count(), 1);
    assert!(page.contains(">6,000 ms<") && page.contains("<td>5555</td>"));
    assert!(page.len() < 300_000, "{}", page.len());
}
