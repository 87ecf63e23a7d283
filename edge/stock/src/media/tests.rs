//! `tests/engines/test_media.py` has the codecs, with a real Whisper.

use super::*;
use openai::reply::UsageSearch;
use proptest::prelude::*;

const FORM: &str = "multipart/form-data; boundary=b";

fn form(parts: &[(&str, &[u8])]) -> Vec<u8> {
    let head = |name| format!("--b\r\ncontent-disposition: form-data; name=\"{name}\"\r\n\r\n").into_bytes();
    let parts = parts.iter().flat_map(|(name, value)| [&head(name), *value, b"\r\n"].concat());
    parts.chain(*b"--b--\r\n").collect()
}

/// Its header claims `size` bytes of samples.
fn wav(seconds: u32, rate: u32, size: u32) -> Vec<u8> {
    let format = [16, 1 | 1 << 16, rate, 1, 2 | 16 << 16].map(u32::to_le_bytes).concat();
    let (size, samples) = (size.to_le_bytes(), vec![0; (seconds * rate * 2) as usize]);
    [b"RIFF", &size[..], b"WAVEfmt ", &format, b"data", &size, &samples].concat()
}

fn billed(path: &str, content_type: &str, request: &[u8], response: &str) -> (u64, u64) {
    let mut search = UsageSearch::default();
    search.read(response.as_bytes());
    Work::read(path, content_type, request, 0).unwrap().unwrap().tokens(&search.measures)
}

#[test]
fn audio_is_billed_by_its_length_whatever_its_header_claims() {
    let webm = |milliseconds: f32, bytes| {
        [&b"\x1a\x45\xdf\xa3\x44\x89\x84"[..], &milliseconds.to_be_bytes(), &vec![0; bytes]].concat()
    };
    for (file, response, tokens) in [
        (wav(15, 8_000, 240_000), "{}", 750),
        (wav(15, 48_000, 2), "{}", 750),
        (wav(15, 8_000, u32::MAX), "{}", 750),
        ([&wav(15, 8_000, 240_000)[..], b"LIST\0\0\x01\0", &[0; 1 << 16]].concat(), "{}", 750),
        (
            [&b"RIFF\0\0\0\0WAVEJUNK\x18\0\0\0fmt "[..], &[0x7f; 20], &wav(15, 8_000, 240_000)[12..]]
                .concat(),
            "{}",
            750,
        ),
        (webm(15_020.0, 30_000), r#"{"usage":{"type":"duration","seconds":16}}"#, 751),
        (webm(1_000.0, 30_000), r#"{"usage":{"type":"duration","seconds":15}}"#, 750),
        (webm(9e9, 30_000), r#"{"duration":"15.0","text":"\"duration\":1"}"#, 750),
        (webm(1_000.0, 960_000), "a text", 750),
        (webm(f32::NAN, 240_000), "{}", 750),
    ] {
        assert_eq!(
            billed("/v1/audio/translations", FORM, &form(&[("file", &file)]), response),
            (tokens, 0),
            "{response}"
        );
    }
    assert!(
        Work::read("/v1/audio/transcriptions", FORM, &form(&[("file", b"a"), ("file", b"b")]), 0).is_err()
    );
}

#[test]
fn speech_is_billed_by_characters_and_images_by_pixels() {
    let (json, draw) = ("application/json", "/v1/images/generations");
    assert_eq!(billed("/v1/audio/speech", json, r#"{"input":"é\u00e9 a"}"#.as_bytes(), ""), (4, 0));
    for (request, response, tokens) in [
        (r#"{"n":3,"size":"512x512"}"#, "", 3 * 1024),
        (r#"{"n":3,"size":"auto"}"#, r#"{"data":[{"a":[{}]},{"b":"},{"}],"size":"1536x1024"}"#, 2 * 6144),
        (
            r#"{"size":"auto"}"#,
            "data: {\"type\":\"partial_image\"}\n\ndata: {\"type\":\"completed\"}\n\n",
            4096,
        ),
        (r#"{"n":1e30}"#, "", TOKENS_MAX),
    ] {
        assert_eq!(billed(draw, json, request.as_bytes(), response), (8, tokens), "{request}");
    }
    assert_eq!(billed(draw, json, b"{}", "data: {\"error\":{}}\n\n"), (0, 0));
    let video =
        form(&[("prompt", b"a boat"), ("seconds", b"2"), ("size", b"512x512"), ("input_reference", b"png")]);
    assert_eq!(billed("/v1/videos/sync", FORM, &video, ""), (8 + 2 + 1024, 48 * 1024));
}

proptest! {
    #[test]
    fn any_file_has_a_length(
        start in prop::sample::select(vec![&b"RIFF\0\0\0\0WAVEfmt "[..], b"OggS", b"fLaC", b"ID3", b"\0\0\0\x18ftyp", b"\xff\xfb", b"\x1a\x45\xdf\xa3\x44\x89"]),
        rest in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let seconds = audio::seconds(&[start, &rest].concat());
        prop_assert!((0.0..2_000.0).contains(&seconds), "{seconds}");
    }
}
