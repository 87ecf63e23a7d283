//! The edge's parsers for request bodies, and its scanner against serde_json.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|body: &[u8]| {
    let is_json = serde_json::from_slice::<serde::de::IgnoredAny>(body).is_ok();
    let scanned = openai::scan::check(body);
    assert!(scanned.is_ok() == is_json || scanned == Err(openai::scan::Flaw::TooDeep));
    if let (Ok(json), Ok(expected)) =
        (str::from_utf8(body), serde_json::from_slice::<serde_json::Value>(body))
    {
        assert_eq!(openai::scan::from_checked(json).ok(), Some(expected));
    }
    let earlier = openai::responses::Earlier::default();
    let refusals = [
        openai::RequestView::parse(body).err(),
        openai::responses::ResponsesRequest::parse(body, "0f", Some(&earlier)).err(),
        openai::messages::translate(body, "0f", openai::messages::Purpose::Respond).err(),
    ];
    for bad in refusals.into_iter().flatten() {
        assert!(bad.to_error().to_json().len() < 1_000, "a refusal must not quote a body");
    }
});
