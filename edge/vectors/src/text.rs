//! Reads the text of a file, in the encodings that people save.

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, ISO_2022_JP, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};
use std::collections::BTreeSet;

/// Returns the text with `\n` as its line ending. `None` for another format, such as PDF.
pub fn decode(file: &[u8]) -> Option<String> {
    if OTHER_FORMATS.iter().any(|magic| file.trim_ascii_start().starts_with(magic)) {
        return None;
    }
    let text = match file {
        [0xff, 0xfe, 0, 0, rest @ ..] => from_utf32(rest, u32::from_le_bytes),
        [0, 0, 0xfe, 0xff, rest @ ..] => from_utf32(rest, u32::from_be_bytes),
        // A byte order mark overrides the guess.
        _ => guess(file).decode(file).0.into_owned(),
    };
    let is_noise = |it: &char| it.is_control() && !it.is_whitespace() && *it != '\x1b';
    if text.chars().filter(is_noise).count() > 1 + text.len() / NOISE_ONE_IN {
        return None;
    }
    // Files that were joined have a mark in each part.
    Some(text.replace("\r\n", "\n").replace('\r', "\n").replace(['\u{feff}', '\0', '\x1a'], ""))
}

/// A file of another format, as a converter gets it. Only these few types come from its name, which is its client's text.
pub fn data_uri(filename: &str, file: &[u8]) -> String {
    let media_type = match filename.rsplit('.').next().unwrap_or_default().to_lowercase().as_str() {
        _ if file.trim_ascii_start().starts_with(b"%PDF-") => "application/pdf",
        "docx" => "application/vnd.openxmlformats-officedocument.wordprocessingml.document",
        "pptx" => "application/vnd.openxmlformats-officedocument.presentationml.presentation",
        "xlsx" => "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
        "epub" => "application/epub+zip",
        _ => "application/octet-stream",
    };
    format!("data:{media_type};base64,{}", data_encoding::BASE64.encode(file))
}

fn guess(file: &[u8]) -> &'static Encoding {
    let (units, _) = file[..file.len().min(SAMPLE_BYTES)].as_chunks::<2>();
    let zeros = |at: usize| units.iter().filter(|unit| unit[at] == 0 && unit[1 - at] != 0).count();
    // In any script, spaces and line endings have a zero byte in UTF-16.
    for (at, encoding) in [(1, UTF_16LE), (0, UTF_16BE)] {
        if zeros(at) > 4 * zeros(1 - at) + units.len() / 16 {
            return encoding;
        }
    }
    if file.is_ascii() && file.windows(3).take(SAMPLE_BYTES).any(|it| it == b"\x1b$B") {
        return ISO_2022_JP;
    }
    if is_utf8(file) {
        return UTF_8;
    }
    let first = file.iter().position(|byte| !byte.is_ascii()).unwrap_or(0);
    let sample = &file[first.saturating_sub(CONTEXT_BYTES)..file.len().min(first + SAMPLE_BYTES)];
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(sample, false);
    let guessed = detector.guess(None, Utf8Detection::Deny);
    if guessed.is_single_byte() && is_nearly_western(guessed, sample) { WINDOWS_1252 } else { guessed }
}

/// The detector takes the pound signs of an English text for Polish letters. A real text in another script has more
/// kinds of them.
fn is_nearly_western(guessed: &'static Encoding, sample: &[u8]) -> bool {
    let differs = |byte: &&u8| guessed.decode(&[**byte]).0 != WINDOWS_1252.decode(&[**byte]).0;
    BTreeSet::from_iter(sample.iter().filter(|byte| !byte.is_ascii())).into_iter().filter(differs).count() < 3
}

/// A few broken characters, as at the end of a file that was cut, must not garble all the others.
fn is_utf8(file: &[u8]) -> bool {
    let mut valid = 0;
    let mut broken = 0;
    for chunk in file.utf8_chunks() {
        valid += chunk.valid().bytes().filter(|byte| *byte >= 0xc0).count();
        broken += usize::from(!chunk.invalid().is_empty());
    }
    valid >= broken
}

fn from_utf32(bytes: &[u8], unit: fn([u8; 4]) -> u32) -> String {
    let (units, _) = bytes.as_chunks();
    units.iter().map(|it| char::from_u32(unit(*it)).unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
}

/// The first bytes of PDF, RTF, and the two forms of Office. The first two can be all ASCII.
const OTHER_FORMATS: [&[u8]; 4] = [b"%PDF-", b"{\\rtf", b"PK\x03\x04", b"\xd0\xcf\x11\xe0"];
/// In compressed data, one byte in ten is a control character.
const NOISE_ONE_IN: usize = 100;
const SAMPLE_BYTES: usize = 256 << 10;
const CONTEXT_BYTES: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use encoding_rs::{GBK, SHIFT_JIS, WINDOWS_1250, WINDOWS_1251};

    #[test]
    fn each_encoding_gives_the_same_text() {
        for (text, legacy) in [
            ("Größe: 5 €\nDas Café öffnet früh.\n", WINDOWS_1252),
            ("The naïve price is £5.\nIt was £4.\n", WINDOWS_1252),
            ("Zażółć gęślą jaźń.\nTo jest polski tekst.\n", WINDOWS_1250),
            ("これは 日本語の 文書です。\n", ISO_2022_JP),
            ("Привет, мир.\nЭто проверка кодировки файла.\n", WINDOWS_1251),
            ("これは 日本語の 文書です。\n検索できます。\n", SHIFT_JIS),
            ("这是 一个 中文文档。\n可以搜索里面的内容。\n", GBK),
        ] {
            let windows = text.replace('\n', "\r\n");
            let marked = format!("\u{feff}{windows}");
            let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
            let files: [Vec<u8>; 8] = [
                text.into(),
                text.replace('\n', "\r").into(),
                marked.clone().into(),
                legacy.encode(&windows).0.into(),
                utf16(&marked, u16::to_be_bytes),
                utf16(&windows, u16::to_le_bytes),
                utf16(&windows, u16::to_be_bytes),
                marked.chars().flat_map(|it| u32::from(it).to_le_bytes()).collect(),
            ];
            for (at, file) in files.iter().enumerate() {
                assert_eq!(decode(file).as_deref(), Some(text), "file {at}");
            }
        }
    }

    #[test]
    fn a_file_that_is_cut_inside_a_character_stays_utf8() {
        let text = "Größe, Maß, früh, öffnet €".as_bytes();
        assert_eq!(decode(&text[..text.len() - 1]).unwrap(), "Größe, Maß, früh, öffnet \u{fffd}");
        assert_eq!(decode(b"M\xc3\xbcller \xa9 2027").unwrap(), "Müller \u{fffd} 2027");
    }

    #[test]
    fn other_formats_are_no_text() {
        let mut random = fastrand::Rng::with_seed(1);
        let compressed = Vec::from_iter((0..4_000).map(|_| random.u8(..)));
        for file in [&b"\n%PDF-1.4\n1 0 obj"[..], b"{\\rtf1 a}", &compressed, &[0; 100]] {
            assert_eq!(decode(file), None);
        }
    }
}
