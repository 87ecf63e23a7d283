//! Cuts a text into pieces that a model can read. They overlap, so that a sentence is whole in one of them.
//!
//! A guard that reads only the beginning of a text finds nothing behind a harmless page, so no part is left out.

/// Pieces of at most `most` bytes, which is at least 16.
pub fn split(text: &str, most: usize) -> impl Iterator<Item = &str> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest.take()?;
        if text.len() <= most {
            return Some(text);
        }
        let end = before_word(text, most, most / 8);
        rest = Some(&text[before_word(text, end - overlap(most), most / 8)..]);
        Some(&text[..end])
    })
}

/// What to check of a text that is new from `from` on. Earlier text comes with it, because short windows cause three
/// times as many false alarms.
pub fn with_context(text: &str, from: usize, most: usize) -> &str {
    let wanted = most.min(text.len() - from + CONTEXT_BYTES_MAX);
    &text
        [text.ceil_char_boundary(text.len().saturating_sub(wanted).min(from.saturating_sub(overlap(most))))..]
}

/// How many of the first pieces fit into one call of `most` bytes. The first always does.
pub fn fitting(pieces: &[&str], most: usize) -> usize {
    let mut bytes = 0;
    let fits = |piece: &&&str| {
        bytes += piece.len().max(most / TEXTS_MAX);
        bytes <= most
    };
    pieces.iter().take_while(fits).count().max(1)
}

/// The last offset up to `at` that follows a space, if one is at most `within` bytes away.
fn before_word(text: &str, at: usize, within: usize) -> usize {
    let space = text.as_bytes()[at - within..at].iter().rposition(u8::is_ascii_whitespace);
    space.map_or_else(|| text.floor_char_boundary(at), |space| at - within + space + 1)
}

fn overlap(most: usize) -> usize {
    (most / 4).min(512)
}

const CONTEXT_BYTES_MAX: usize = 4096;
/// In one call.
const TEXTS_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_short_stretch_is_whole_in_a_piece(text in "[a 🧭é]{0,400}", most in 32..200usize) {
            let span = |piece: &str| {
                let start = piece.as_ptr().addr() - text.as_ptr().addr();
                start..start + piece.len()
            };
            let spans: Vec<_> = split(&text, most).take(1000).map(span).collect();
            prop_assert!(spans[0].start == 0 && spans[spans.len() - 1].end == text.len());
            prop_assert!(spans.iter().all(|span| span.len() <= most));
            prop_assert!(spans.windows(2).all(|two| two[1].start + most / 4 <= two[0].end));
        }
    }

    #[test]
    fn new_text_comes_with_what_fits_of_the_earlier() {
        let text = "a".repeat(20_000);
        let length = |from, most| with_context(&text, from, most).len();
        assert_eq!([length(19_900, 1024), length(19_900, 8192), length(18_000, 1024)], [1024, 4196, 2256]);
    }
}
