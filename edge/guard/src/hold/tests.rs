use super::*;
use proptest::prelude::*;

pub(crate) fn event(choice: Value) -> Vec<u8> {
    format!("data: {}\n\n", json!({"id": "c", "usage": null, "choices": [choice]})).into_bytes()
}

/// One of the ways in which a choice carries text.
pub(crate) fn carrying(way: usize, index: u64, text: &str) -> Vec<u8> {
    let call = json!([{"index": 1, "id": "call_1", "function": {"arguments": text}}]);
    event(match way {
        0 => json!({"index": index, "delta": {"role": "assistant", "content": text}}),
        1 => json!({"index": index, "delta": {"reasoning": text, "reasoning_content": text}}),
        2 => json!({"index": index, "delta": {"tool_calls": call}}),
        3 => json!({"index": index, "delta": {}, "logprobs": {"content": [{"token": text, "logprob": 0}]}}),
        4 => json!({"index": index, "delta": {"content": [{"type": "text", "text": text}]}}),
        _ => json!({"index": index, "text": text}),
    })
}

fn patterns() -> Patterns {
    compiled(r"\bACME-\d{6}\b")
}

fn compiled(pattern: &str) -> Patterns {
    crate::rules::from_json(json!([{"name": "r", "pattern": pattern}])).blocking.unwrap()
}

#[test]
fn no_part_of_a_match_is_released_wherever_it_is_split() {
    let patterns = patterns();
    for way in 0..6 {
        let secret = if way == 2 { r"\u0041CME-\u200b123456" } else { "\u{ff21}CME-\u{200b}123456" };
        for (at, _) in secret.char_indices() {
            let (mut hold, mut sent, mut is_blocked) = (Hold::new(true, 8, false), Vec::new(), false);
            // Another choice has a word between the two halves.
            for (index, text) in [(7, "so "), (7, &secret[..at]), (0, "and "), (7, &secret[at..]), (7, " on")]
            {
                hold.push(&carrying(way, index, text), ()).unwrap();
                is_blocked |= hold.search(&[&patterns]).is_some();
                sent.extend(if is_blocked { Vec::new() } else { hold.release().0 });
            }
            let before = [carrying(way, 7, "so "), carrying(way, 7, ""), carrying(way, 0, "and ")];
            assert!(is_blocked && sent == before[..if at == 0 { 3 } else { 1 }].concat(), "{way} {at}");
            assert_eq!(
                String::from_utf8(hold.filtered_chunks()).unwrap().matches("content_filter").count(),
                8
            );
        }
    }
}

#[test]
fn steps_double_and_thoughts_do_not_hold_up_what_follows_them() {
    let (mut hold, mut checks, patterns) = (Hold::new(true, 1, true), Vec::new(), patterns());
    for count in 1..=400 {
        hold.push(&carrying(0, 0, "four"), count).unwrap();
        if hold.is_due() {
            hold.passed();
        }
        checks.extend(hold.release().1.map(|count| 4 * count));
    }
    assert_eq!(checks, [64, 192, 448, 960, 1472]);
    let (mut hold, events) = (Hold::new(true, 1, false), [carrying(1, 0, "ACME-1"), carrying(0, 0, "Hello")]);
    let released = events.each_ref().map(|event| {
        hold.push(event, ()).unwrap();
        hold.search(&[&patterns]);
        hold.release().0
    });
    assert_eq!(released, [Vec::new(), events.concat()]);
}

#[test]
fn a_match_is_found_behind_an_escape_between_calls_and_beside_the_choices() {
    let calling =
        |arguments: Value| event(json!({"delta": {"tool_calls": [{"function": {"arguments": arguments}}]}}));
    for events in [
        vec![carrying(0, 0, r"ids:\nACME-123456 ")],
        vec![carrying(0, 0, "id\u{200b}ACME-123456 ")],
        vec![carrying(2, 0, "ACME-12"), calling(json!("{")), carrying(2, 0, "3456 ")],
        vec![carrying(4, 0, "ACME-12"), carrying(0, 0, "3456 ")],
        vec![carrying(1, 0, "ACME-12"), event(json!({"delta": {"thinking": "3456 "}}))],
        vec![carrying(2, 0, "ACME-12"), calling(json!("3456 "))],
        vec![calling(json!({"ACME-123456": 1}))],
        vec![calling(json!({"id": "ACME-123456"}))],
        vec![b"data: {\"citations\": [\"\\ud83d\", \"ACME-123456\"]}\n\n".to_vec()],
    ] {
        let (mut hold, patterns) = (Hold::new(true, 1, false), patterns());
        let is_blocked = events.iter().any(|event| {
            assert!(hold.release().0.is_empty());
            hold.push(event, ()).unwrap();
            hold.search(&[&patterns]).is_some()
        });
        assert!(is_blocked, "{}", String::from_utf8_lossy(&events[0]));
    }
}

#[test]
fn what_cannot_be_read_is_never_released() {
    for events in ["data: text\n\n", "data: {}\ndata: {}\n\n", "data: {\"choices\": \"a\"}\n\n", "data: {}"] {
        assert_eq!(
            Hold::new(true, 1, true).push(events.as_bytes(), ()),
            Err(Unreadable::NotJson),
            "{events}"
        );
    }
    assert_eq!(
        Hold::new(true, 1, true).push(&carrying(0, 0, &"a ".repeat(BYTES_MAX)), ()),
        Err(Unreadable::TooLong)
    );
}

proptest! {
    #[test]
    fn a_harmless_response_is_released_unchanged_and_only_when_checked(
        parts in prop::collection::vec((0..6usize, 0..2u64, r"(ACME-|1|\\|u200b|x){1,4}", any::<bool>()), 0..30),
    ) {
        let (mut hold, mut all, mut sent, mut checked) = (Hold::new(true, 2, true), Vec::new(), Vec::new(), 0);
        let patterns = compiled("ACME-2");
        for (way, index, text, is_checked) in parts {
            let event = carrying(way, index, &format!("x{text}"));
            hold.push(&event, ()).unwrap();
            all.extend(event);
            prop_assert_eq!(hold.search(&[&patterns]), None);
            if is_checked {
                hold.passed();
                checked = all.len();
            }
            sent.extend(hold.release().0);
            prop_assert!(sent.len() <= checked);
        }
        hold.close();
        hold.passed();
        sent.extend(hold.release().0);
        prop_assert_eq!(sent, all);
    }
}
