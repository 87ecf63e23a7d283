//! What servers send: each line is a chunk, and all of it a whole response, an error and a pass-through response.

#![no_main]

use libfuzzer_sys::fuzz_target;
use openai::reply::{Expected, Meter, Reader, ServerError, UsageSearch};

fuzz_target!(|input: &[u8]| {
    let mut reader = Reader::new(Expected::default(), Meter::new(1, 0));
    for chunk in input.split(|byte| *byte == b'\n') {
        let _ = reader.chunk(chunk);
    }
    let _ = (reader.end(true), reader.whole(input));
    let billed = reader.meter.billed();
    assert!(billed.cached <= billed.prompt && billed.reasoning <= billed.completion);
    let error = ServerError::new(500, input.to_vec());
    assert!(error.is_like(&error));
    UsageSearch::default().read(input);
    let _ = stock::response_id::find(input);
});
