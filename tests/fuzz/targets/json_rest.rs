//! A schema and the beginning of a response, on two lines: the grammar for the rest must be JSON of a bounded size.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    let Some((schema, beginning)) = text.split_once('\n') else { return };
    let original = format!(r#"{{"type":"json_schema","json_schema":{{"schema":{schema}}}}}"#);
    if let Some(rest) = stock::json_rest::response_format(&original, beginning) {
        assert!(rest.len() < 16 << 20);
        serde_json::from_str::<serde::de::IgnoredAny>(&rest).unwrap();
    }
});
