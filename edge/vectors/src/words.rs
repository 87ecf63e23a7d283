//! The words of a text, as hashes. Segments store them, so a change here needs a new form of segments.

use icu_normalizer::DecomposingNormalizerBorrowed;

/// In order, with repetitions. Case and accents do not count.
///
/// An identifier such as `max_tokens` or `ERR-42` counts as a whole, and with each of its parts. In scripts without
/// spaces, each character and each pair of them is a word.
pub fn hashes(text: &str) -> Vec<u32> {
    let plain =
        DecomposingNormalizerBorrowed::new_nfkd().normalize(text).to_lowercase().replace(is_accent, "");
    let mut hashes = Vec::new();
    let mut add = |word: &str| hashes.push(crc32fast::hash(word.as_bytes()));
    let is_in_identifier = |it: char| it.is_alphanumeric() && !has_no_spaces(it) || JOINERS.contains(&it);
    for identifier in plain.split(|it| !is_in_identifier(it)).map(|it| it.trim_matches(JOINERS)) {
        if identifier.contains(JOINERS) {
            add(identifier);
        }
        identifier.split(JOINERS).filter(|part| !part.is_empty()).for_each(&mut add);
    }
    for run in plain.split(|it| !has_no_spaces(it)) {
        let mut previous = None;
        for (at, character) in run.char_indices() {
            for start in previous.replace(at).into_iter().chain([at]) {
                add(&run[start..at + character.len_utf8()]);
            }
        }
    }
    hashes
}

fn is_accent(character: char) -> bool {
    matches!(character, '\u{300}'..='\u{36f}')
}

/// Thai, Lao, Japanese and Chinese.
fn has_no_spaces(character: char) -> bool {
    matches!(character, '\u{e00}'..='\u{eff}' | '\u{3040}'..='\u{30ff}' | '\u{3400}'..='\u{9fff}')
}

const JOINERS: [char; 3] = ['_', '-', '.'];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_found_in_any_spelling() {
        for (text, word) in [
            ("Set `max_tokens`.", "MAX_TOKENS"),
            ("Set max_tokens.", "tokens"),
            ("un Cafe\u{301} noir", "CAFÉ"),
            ("ＥＲＲ-42 occurred", "err-42"),
            ("東京タワーはRhumbです", "タワー rhumb"),
        ] {
            assert!(hashes(word).iter().all(|hash| hashes(text).contains(hash)), "{word} in {text}");
        }
        assert!(!hashes("tokens max").contains(&hashes("max_tokens")[0]));
    }

    #[test]
    fn hashes_stay_as_segments_have_them() {
        assert_eq!(hashes("The"), [0x3c45_6de6]);
    }
}
