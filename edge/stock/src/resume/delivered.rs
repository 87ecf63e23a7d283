//! Finds what a client has of a chat in the text of its ids, which also has markers and what parsers have held back.

use crate::thought_markers::KNOWN;

/// The start of `text` that ends with the delivered `thoughts` and `content`.
///
/// The first place of each counts, because a model may repeat itself. The search begins after the markers of the
/// thoughts, since a short text can also be part of a marker, or of the white space that a parser drops before one.
/// `None` if there is no such place, or if two are possible.
pub(super) fn delivered_part<'t>(
    text: &'t str,
    thoughts: &str,
    content: &str,
    has_stops: bool,
) -> Option<&'t str> {
    let unsent = if thoughts.is_empty() {
        match after_empty_thoughts(text).and_then(|rest| after(rest, content)) {
            // vLLM holds back as much text as a stop string is long. So if no parser takes the thoughts out, the client
            // may have only their beginning.
            Some(_) if has_stops && text.starts_with(content) => return None,
            Some(unsent) => unsent,
            // Without a parser, the markers are content.
            None => after(text, content)?,
        }
    } else {
        let rest = after(without_opening(text), thoughts)?;
        if content.is_empty() { rest } else { after(without_closing(rest), content)? }
    };
    text.strip_suffix(unsent)
}

/// What follows the first place of `part`. Some tokenizers drop the space at the start of a text.
fn after<'t>(text: &'t str, part: &str) -> Option<&'t str> {
    if let Some(without_space) = part.strip_prefix(' ')
        && !without_space.is_empty()
        && let Some(rest) = text.strip_prefix(without_space)
    {
        return Some(rest);
    }
    Some(text.split_once(part)?.1)
}

/// The text without the marker that begins thoughts. Some templates put that into the prompt.
fn without_opening(text: &str) -> &str {
    KNOWN.iter().find_map(|markers| text.strip_prefix(markers.opening)).unwrap_or(text)
}

/// What follows thoughts that have only white space.
fn after_empty_thoughts(text: &str) -> Option<&str> {
    let rest = without_opening(text).trim_start();
    KNOWN.iter().find_map(|markers| rest.strip_prefix(markers.closing))
}

/// The text between thoughts and content, from the end of its marker on. Any marker counts there.
fn without_closing(after_thoughts: &str) -> &str {
    let rest = after_thoughts.trim_start();
    match rest.split_once(MARKER_ENDS) {
        Some((marker, content)) if marker.starts_with(MARKER_STARTS) => content,
        _ => rest,
    }
}

pub(super) const MARKER_STARTS: [char; 4] = ['<', '[', '{', '◁'];
pub(super) const MARKER_ENDS: [char; 3] = ['>', ']', '▷'];
