//! One page of a list of files or batches.

use openai::BadRequest;
use serde_json::{Value, json};
use types::StoredId;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    pub limit: usize,
    after: Option<StoredId>,
    is_ascending: bool,
}

impl Page {
    /// `get` returns a parameter of the query. The ids of this list begin with `prefix`.
    pub fn parse(
        get: impl Fn(&str) -> Option<String>,
        prefix: &str,
        [usual, most]: [usize; 2],
    ) -> Result<Self, BadRequest> {
        let bad = |param, expected| BadRequest::OutOfRange { param, expected };
        let after = get("after").map(|id| {
            id.strip_prefix(prefix).and_then(|id| id.parse().ok()).ok_or(bad("after", "an id of this list"))
        });
        let limit = get("limit")
            .map_or(Some(usual), |limit| limit.parse().ok().filter(|limit| (1..=most).contains(limit)));
        Ok(Self {
            limit: limit.ok_or(bad("limit", "at least 1, and at most 10,000 files or 100 batches"))?,
            after: after.transpose()?,
            is_ascending: match get("order").as_deref() {
                None | Some("desc") => false,
                Some("asc") => true,
                Some(_) => return Err(bad("order", "asc or desc")),
            },
        })
    }

    /// The ids from its start on, in its order.
    pub fn candidates(&self, mut ids: Vec<StoredId>) -> Vec<StoredId> {
        ids.retain(|id| {
            self.after.as_ref().is_none_or(|after| id != after && (id > after) == self.is_ascending)
        });
        ids.sort();
        ids.dedup();
        if !self.is_ascending {
            ids.reverse();
        }
        ids
    }

    /// `items` has one more than the limit, if there is one.
    pub fn for_client(&self, items: &[Value]) -> Value {
        let data = &items[..items.len().min(self.limit)];
        let id = |item: Option<&Value>| item.map(|item| item["id"].clone());
        json!({"object": "list", "data": data, "first_id": id(data.first()), "last_id": id(data.last()), "has_more": items.len() > data.len()})
    }
}
