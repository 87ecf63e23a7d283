//! Tells which call of a tool each piece in a stream continues. Servers omit, repeat and change `index`, and clients then go
//! by the id or by the place in the list. Rules must read the arguments as those clients put them together.

use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// For each choice.
#[derive(Debug, Default)]
pub(crate) struct CallNumbers(BTreeMap<u64, Calls>);

#[derive(Debug, Default)]
struct Calls {
    /// With the index that came with the id, since some servers give all calls the same id.
    by_id: BTreeMap<String, (Option<u64>, u64)>,
    by_index: BTreeMap<u64, u64>,
    latest: Option<u64>,
    /// If not, a new index may belong to that call.
    has_latest_an_index: bool,
    count: u64,
}

/// What a piece continues that has no id and no index, and is alone in its list. Clients differ.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LonePiece {
    FirstCall,
    LatestCall,
}

impl CallNumbers {
    /// Replaces each `index` with the number of its call. Only for a copy that is read, and not sent.
    pub(crate) fn renumber(&mut self, chunk: &mut Map<String, Value>, has_one_choice: bool, lone: LonePiece) {
        for choice in chunk.get_mut("choices").and_then(Value::as_array_mut).into_iter().flatten() {
            let index = if has_one_choice { 0 } else { choice["index"].as_u64().unwrap_or(0) };
            let Some(Value::Array(pieces)) = choice.pointer_mut("/delta/tool_calls") else { continue };
            let has_place = pieces.len() > 1 || lone == LonePiece::FirstCall;
            for (place, piece) in (0..).zip(pieces) {
                // Any other `index` is text, which rules must see.
                if piece.is_object() && matches!(piece["index"], Value::Null | Value::Number(_)) {
                    piece["index"] =
                        self.0.entry(index).or_default().number(piece, has_place.then_some(place)).into();
                }
            }
        }
    }
}

impl Calls {
    fn number(&mut self, piece: &Value, place: Option<u64>) -> u64 {
        let id = piece["id"].as_str().unwrap_or_default();
        let index = piece["index"].as_u64();
        let arguments = piece["function"]["arguments"].as_str().unwrap_or_default().trim_start();
        let is_named = piece["function"]["name"].as_str().is_some_and(|name| !name.is_empty());
        let may_begin = arguments.is_empty() || arguments.starts_with('{');
        let same_id =
            self.by_id.get(id).filter(|(first, _)| index.zip(*first).is_none_or(|(now, first)| now == first));
        let known = match (same_id, index.or(place).map(|index| self.by_index.get(&index))) {
            (Some((_, number)), _) => Some(*number),
            _ if is_named && !id.is_empty() && arguments.starts_with('{') => None,
            (None, Some(Some(number))) => Some(*number),
            (None, Some(None)) if is_named || may_begin || !id.is_empty() || self.has_latest_an_index => None,
            (None, None) if is_named && may_begin && !id.is_empty() => None,
            (None, Some(None) | None) => self.latest,
        };
        let number = known.unwrap_or(self.count);
        self.count = self.count.max(number + 1);
        self.has_latest_an_index = index.or(place).is_some() || known.is_some() && self.has_latest_an_index;
        self.latest = Some(number);
        if self.by_id.len() + self.by_index.len() < REMEMBERED_MAX {
            self.by_index.extend(index.or(place).map(|index| (index, number)));
            if (1..=ID_BYTES_MAX).contains(&id.len()) {
                self.by_id.insert(id.to_owned(), (index, number));
            }
        }
        number
    }
}

const REMEMBERED_MAX: usize = 4_096;
const ID_BYTES_MAX: usize = 256;
