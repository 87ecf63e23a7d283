//! The edge's parsers for request bodies.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|body: &[u8]| {
    let earlier = openai::responses::Earlier::default();
    let refusals = [
        openai::RequestView::parse(body).err(),
        openai::responses::ResponsesRequest::parse(body, "0f", Some(&earlier)).err(),
        openai::messages::translate(body, "0f", openai::messages::Purpose::Answer).err(),
    ];
    for bad in refusals.into_iter().flatten() {
        assert!(bad.to_error().to_json().len() < 1_000, "a refusal must not quote a body");
    }
});
