//! The lines of a batch: reads of any size give the same, and a line that is accepted says the same to serde_json.
//! The first byte is the size of a read.

#![no_main]

use batch::lines::{self, Line, Request, Splitter};
use libfuzzer_sys::fuzz_target;
use serde::de::IgnoredAny;
use serde_json::Value;

const ENDPOINT: &str = "/v1/chat/completions";

fn split(file: &[u8], read_bytes: usize) -> Vec<(u64, Vec<u8>)> {
    let mut splitter = Splitter::default();
    let mut found = Vec::new();
    let mut take_lines = |splitter: &mut Splitter| {
        while let Some(line) = splitter.next_line() {
            found.push((line.number, line.text.unwrap().to_vec()));
        }
    };
    for read in file.chunks(read_bytes) {
        splitter.push(read);
        take_lines(&mut splitter);
    }
    splitter.finish();
    take_lines(&mut splitter);
    found
}

fn check_request(request: &Request, text: &[u8]) {
    // It has limits for depth and numbers that a field which nobody reads need not keep.
    let Ok(line) = serde_json::from_slice::<Value>(text) else { return };
    assert_eq!(line["custom_id"], request.custom_id);
    assert_eq!(line["method"], "POST");
    assert_eq!(line["url"], ENDPOINT);
    assert_eq!(line["body"], serde_json::from_slice::<Value>(&request.body).unwrap());
    assert_eq!(line["body"]["model"], request.model);
    assert_ne!(line["body"]["stream"], true);
}

fuzz_target!(|input: &[u8]| {
    let Some((&first, file)) = input.split_first() else { return };
    let found = split(file, usize::MAX);
    assert_eq!(found, split(file, usize::from(first) + 1));
    for (number, text) in &found {
        let in_editor = file.split(|byte| *byte == b'\n').nth(*number as usize - 1).unwrap();
        assert!(in_editor.ends_with(text));
        match (Line { number: *number, text: Some(text) }).parse(ENDPOINT) {
            Ok(request) => check_request(&request, text),
            Err(fault) => assert!(fault.line == Some(*number) && fault.message.chars().count() <= 256),
        }
    }
    // Whatever a client calls its line and a server responds, the result is one line of JSON.
    let result = lines::response(&String::from_utf8_lossy(file), "id", 200, None, file);
    assert_eq!(memchr::memchr(b'\n', &result), Some(result.len() - 1));
    serde_json::from_str::<IgnoredAny>(str::from_utf8(&result).unwrap()).unwrap();
});
