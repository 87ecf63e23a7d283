use crate::job::{State, Status};
use crate::lines::{self, Splitter, Validation};
use crate::names::{Item, Kind, Marker, Size};
use crate::totals::Totals;
use proptest::prelude::*;
use serde_json::{Value, json};
use types::intent::Revision;
use types::{KeyId, Owner, Principal, StoredId, SubjectId, UnixMs};

const URL: &str = "/v1/embeddings";

fn line(id: &str) -> String {
    json!({"custom_id": id, "method": "POST", "url": URL, "body": {"model": "m"}}).to_string()
}

/// The number of lines, or each fault with its line.
fn validate(file: &[u8], at_once: usize) -> Result<u32, Vec<String>> {
    let (mut splitter, mut validation, mut goes_on) = (Splitter::default(), Validation::default(), true);
    for piece in file.chunks(at_once).map(Some).chain([None]) {
        match piece {
            Some(piece) => splitter.push(piece),
            None => splitter.finish(),
        }
        while let Some(line) = splitter.next_line() {
            goes_on = goes_on && validation.add(&line, URL);
        }
    }
    let shown = |fault: lines::Fault| format!("{} {}", fault.line.unwrap_or(0), fault.code);
    validation.finish().map(|valid| valid.lines).map_err(|faults| faults.into_iter().map(shown).collect())
}

#[test]
fn each_fault_names_its_line() {
    let (good, other) = (line("a"), |old, new| line("b").replace(old, new).into_bytes());
    for (second, fault) in [
        (good.clone().into_bytes(), "duplicate_custom_id"),
        (other(URL, "/v1/completions"), "mismatched_url"),
        (other("POST", "GET"), "invalid_method"),
        (other(r#""model":"m""#, r#""model":"m","stream":true"#), "invalid_value"),
        (other(r#""model":"m""#, ""), "missing_required_parameter"),
        (other(r#"{"model":"m"}"#, r#"["m",false]"#), "invalid_json_line"),
        (other(r#""b""#, "7"), "invalid_json_line"),
        ([&other("}}", r#","a":""#), &b"\xe4\"}}"[..]].concat(), "invalid_json_line"),
        (vec![b'a'; 33 << 20], "line_too_long"),
    ] {
        let file = [good.as_bytes(), b"\n\n", &second, b"\n", line("c").as_bytes()].concat();
        assert_eq!(validate(&file, 1 << 20), Err(vec![format!("3 {fault}")]));
    }
    assert_eq!(validate(b"\xef\xbb\xbf \r\n", 2), Err(vec!["0 empty_file".to_owned()]));
    assert_eq!(validate(&b"no\n".repeat(200), 9).unwrap_err().len(), 100);
    let many = |count| String::from_iter((0..count).map(|at: u32| line(&at.to_string()) + "\n"));
    assert_eq!(validate(many(50_001).as_bytes(), 1 << 20), Err(vec!["50001 too_many_lines".to_owned()]));
}

#[test]
fn a_result_is_one_line_whatever_a_server_sends() {
    for (body, read) in
        [(&b"{\r\n \"a\": \"b\\n\"\n}"[..], json!({"a": "b\n"})), (b"<h1>\n\xff", json!("<h1>\n\u{fffd}"))]
    {
        let line = lines::response("a\"\n", "7", 200, None, body);
        assert_eq!(line.iter().position(|byte| *byte == b'\n'), Some(line.len() - 1));
        assert_eq!(serde_json::from_slice::<Value>(&line).unwrap()["response"]["body"], read);
    }
}

#[test]
fn a_cancellation_holds_whatever_the_runner_was_about_to_write() {
    let mut written = State::default();
    written.advance(Status::InProgress, UnixMs(1));
    written.sign(7);
    let (mut theirs, mut ours) = (written.clone(), written);
    theirs.advance(Status::Cancelling, UnixMs(2));
    theirs.sign(8);
    ours.advance(Status::Finalizing, UnixMs(3));
    let mut too_late = ours.clone();
    ours.follow(&theirs);
    ours.advance(Status::Finalizing, UnixMs(4));
    ours.sign(7);
    assert_eq!(
        (ours.ending(), [0, 1, 2, 3].map(|at| ours.author_of(at))),
        (Status::Cancelled, [None, Some(7), Some(8), Some(7)])
    );
    too_late.advance(Status::Cancelling, UnixMs(5));
    assert_eq!(too_late.ending(), Status::Completed);
}

fn marker(kind: Kind, number: u8, subject: Option<Principal>) -> Marker {
    let id = StoredId::new("eu-1".parse().unwrap(), UnixMs(5), [number; 10]);
    let owner = Owner { tenant: "a.b".parse().unwrap(), created: UnixMs(1) };
    Marker {
        item: Item { owner, subject, kind, id },
        until: UnixMs(9_000),
        revision: Revision(20),
        used: None,
    }
}

#[test]
fn a_subject_stays_the_owner_of_an_item_that_is_found_by_its_name() {
    let ann = Principal { key: KeyId::from_random([1; 10]), subject: Some(SubjectId([2; 16])) };
    for subject in [None, Some(ann)] {
        let marker = marker(Kind::Response, 1, subject);
        assert_eq!(Item::from_active(&marker.item.active()).as_ref(), Some(&marker.item));
        assert_eq!(Marker::parse(&marker.name()), Some(marker));
    }
}

#[test]
fn a_tenant_has_its_files_and_the_latest_size_of_each_job_that_exists() {
    let [file, job, erased] =
        [(Kind::File, 1), (Kind::Job, 2), (Kind::Job, 3)].map(|(kind, id)| marker(kind, id, None));
    let size = |job: &Marker, number, bytes| (Size { number, bytes }.name(&job.item), 0);
    let sizes = [size(&job, 10, 30), size(&job, 9, 5_000), size(&erased, 0, 700)];
    let files = [(file.item.name("about"), 90), (file.item.name("data"), 4)];
    let (totals, left_over) = Totals::from_lists(&sizes, &[file.clone(), file, job], &files);
    assert_eq!(totals, Totals { bytes: 34, files: 1, items: 2, ..Totals::default() });
    assert_eq!(left_over, [erased.item.id].into());
}

#[test]
fn an_edge_of_an_earlier_release_takes_no_lease_for_a_job() {
    let lease = crate::lease::LeaseName { session: 7, beat: 2, generation: 1 };
    assert_eq!(crate::lease::LeaseName::parse(&lease.name()), Some(lease));
    assert_eq!(Item::from_active(&lease.name()), None);
}

#[test]
fn results_have_no_character_at_which_python_splits_lines() {
    let text = "a\u{85}b\u{2028}c\u{2029}d\u{2026}\u{a0}";
    for line in [
        crate::lines::response(text, "r", 200, None, format!("{{\r\n\"text\": \"{text}\"}}").as_bytes()),
        crate::lines::unrun(text, "r", crate::lines::EXPIRED),
    ] {
        for line in
            [crate::messages::result(&line).unwrap(), line].map(|line| String::from_utf8(line).unwrap())
        {
            assert!(!line.trim_end().contains(['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}']), "{line}");
            assert_eq!(serde_json::from_str::<serde_json::Value>(&line).unwrap()["custom_id"], text);
        }
    }
}

proptest! {
    #[test]
    fn line_ends_and_reads_change_nothing(gaps in prop::collection::vec("[ \r]{0,2}\n([ \t\r]?\n){0,2}\u{feff}?", 0..5), at_once in 1..200usize) {
        let rest = gaps.iter().enumerate().map(|(at, gap)| gap.clone() + &line(&at.to_string()));
        let file = format!("\u{feff}{}{}", line("first"), String::from_iter(rest));
        prop_assert_eq!(validate(file.as_bytes(), at_once), Ok(gaps.len() as u32 + 1));
    }

    #[test]
    fn results_may_come_in_any_order(order in Just(Vec::from_iter(0..12)).prop_shuffle()) {
        let mut state = State::default();
        for (at, line) in order.iter().enumerate() {
            state.add(*line, true, 1);
            prop_assert!((0..13).all(|line| state.is_done(line) == order[..=at].contains(&line)));
        }
        prop_assert_eq!(state.done, [[0, 12]]);
    }
}
