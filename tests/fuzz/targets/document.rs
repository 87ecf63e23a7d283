//! A file for a vector store: its chunks have all of its text, and a segment of them can be read and searched. As a
//! search request or a segment, the same bytes must only not panic.

#![no_main]

use libfuzzer_sys::fuzz_target;
use vectors::chunks::Chunking;
use vectors::rank::{self, Question, Weights};
use vectors::request::{NewFile, Search};
use vectors::segment::Segment;
use vectors::vector::UnitVector;

fuzz_target!(|file: &[u8]| {
    let _ = (Search::parse(file), NewFile::parse_all(file), Segment::parse(file));
    let Some(text) = vectors::text::decode(file).filter(|text| !text.trim().is_empty()) else { return };
    let vector = UnitVector::new(vec![1.0]).unwrap();
    let mut segment = Segment::default();
    let mut end = 0;
    for chunk in Chunking::AUTO.cut(&text) {
        assert!(text[end..chunk.start].trim().is_empty());
        end = chunk.end;
        segment.add(&text, chunk, &vector.to_stored());
    }
    assert!(text[end..].trim().is_empty());
    let segment = Segment::parse(&segment.into_bytes()).unwrap();
    assert!(!rank::best(&[&segment], &[Question::new(&text, &vector)], Weights::default()).is_empty());
});
