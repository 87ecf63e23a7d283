//! A body after an edit. An edit changes a few small fields of a request, so the large ones are not copied.

use bytes::Bytes;
use std::ops::Range;

#[derive(Debug, Default)]
pub struct Edited {
    written: Vec<u8>,
    /// Ranges of the original, each with the place in `written` where it belongs.
    kept: Vec<(usize, Range<usize>)>,
}

impl Edited {
    /// Joins the pieces. Those that are long and lie in `original` stay there.
    pub(crate) fn from_pieces(original: &[u8], pieces: impl FnOnce(&mut dyn FnMut(&[u8]))) -> Self {
        let mut edited = Self {
            written: Vec::with_capacity(original.len().min(KEPT_BYTES_MIN) + ADDED_BYTES_USUAL),
            ..Self::default()
        };
        pieces(&mut |piece| {
            let begin = piece.as_ptr().addr().wrapping_sub(original.as_ptr().addr());
            if piece.len() >= KEPT_BYTES_MIN && begin < original.len() {
                edited.kept.push((edited.written.len(), begin..begin + piece.len()));
            } else {
                edited.written.extend_from_slice(piece);
            }
        });
        edited
    }

    /// What to send, in this order. `original` must be the body that was edited, and `share` takes the new bytes.
    pub fn slices_with<E>(
        self,
        original: &Bytes,
        share: impl FnOnce(Vec<u8>) -> Result<Bytes, E>,
    ) -> Result<Vec<Bytes>, E> {
        let mut written = share(self.written)?;
        let mut taken = 0;
        let mut slices = Vec::new();
        for (place, range) in self.kept {
            slices.extend([written.split_to(place - taken), original.slice(range)]);
            taken = place;
        }
        slices.push(written);
        Ok(slices)
    }

    #[cfg(test)]
    pub(crate) fn slices(self, original: &Bytes) -> Vec<Bytes> {
        self.slices_with(original, |written| Ok::<_, ()>(written.into())).unwrap()
    }
}

/// To copy less is cheaper than another slice.
const KEPT_BYTES_MIN: usize = 4 << 10;
const ADDED_BYTES_USUAL: usize = 256;

#[cfg(test)]
mod tests {
    use crate::dialect::tests::{dialect_of, terms};
    use bytes::Bytes;
    use serde_json::{Value, json};

    #[test]
    fn long_values_are_sent_from_the_original() {
        let long = "é\n".repeat(5_000);
        let mut body =
            json!({ "messages": [{ "content": long }], "model": "m", "stream": true, "tools": [long] });
        let original = Bytes::from(format!("{body:#}"));
        let terms = terms(str::from_utf8(&original).unwrap());
        body["stream_options"] = json!({ "include_usage": true });
        for (owner, kept) in [("other", 1), ("vllm", 2)] {
            let slices =
                terms.call(&original, &dialect_of(owner), None).unwrap().body.unwrap().slices(&original);
            assert_eq!(
                slices
                    .iter()
                    .filter(|it| original.as_ptr_range().contains(&it.as_ptr()) && !it.is_empty())
                    .count(),
                kept
            );
            assert_eq!(serde_json::from_slice::<Value>(&slices.concat()).unwrap(), body, "{owner}");
            body["return_token_ids"] = true.into();
        }
    }
}
