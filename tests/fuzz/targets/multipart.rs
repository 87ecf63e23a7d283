//! Multipart forms: both readers find the same parts, and a new model changes no other. The first byte is the size of a read.

#![no_main]

use libfuzzer_sys::fuzz_target;
use openai::multipart::stream::{Piece, Reader};
use openai::multipart::{self, Form};

const TYPE: &str = "multipart/form-data; boundary=b";

type Parts = Vec<(String, Vec<u8>)>;

fn read_whole(body: &[u8]) -> Option<Parts> {
    let Form(parts) = Form::parse(TYPE, body).ok()?;
    Some(parts.into_iter().map(|(name, content)| (name.to_owned(), content.to_vec())).collect())
}

fn read_stream(body: &[u8], read_bytes: usize) -> Option<Parts> {
    let mut reader = Reader::new(TYPE).unwrap();
    let mut parts = Parts::new();
    for read in body.chunks(read_bytes) {
        reader.push(read);
        while let Some(piece) = reader.next_piece().ok()? {
            match piece {
                Piece::Part { name, .. } => parts.push((name, Vec::new())),
                Piece::Content(content) => parts.last_mut().unwrap().1.extend(content),
                Piece::End => return Some(parts),
            }
        }
    }
    None
}

fuzz_target!(|input: &[u8]| {
    let Some((&first, body)) = input.split_first() else { return };
    let streamed = read_stream(body, usize::MAX);
    assert_eq!(streamed, read_stream(body, usize::from(first) + 1));
    if let Ok(content_type) = str::from_utf8(body) {
        let _ = Reader::new(content_type);
    }
    let Some(mut parts) = read_whole(body) else { return };
    if let Some(streamed) = streamed {
        assert_eq!(streamed, parts);
    }
    if let Some(changed) = multipart::with_field(TYPE, body, "model", "other") {
        parts.iter_mut().find(|(name, _)| name == "model").unwrap().1 = b"other".to_vec();
        assert_eq!(read_whole(&changed), Some(parts));
    }
});
