//! One page of a list of files or batches.

use crate::messages;
use openai::BadRequest;
use serde_json::{Value, json};
use std::cmp::Ordering;
use types::StoredId;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    pub limit: usize,
    /// The page begins after this id, in its order.
    pub after: Option<StoredId>,
    pub is_ascending: bool,
    /// It is shown in the opposite of the order in which it is read.
    is_reversed: bool,
    /// The list ends before this id.
    until: Option<StoredId>,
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
            limit: limit.ok_or(bad(
                "limit",
                "at least 1, and at most 10,000 for /v1/files and 100 for other lists",
            ))?,
            after: after.transpose()?,
            is_reversed: false,
            until: None,
            is_ascending: match get("order").as_deref() {
                None | Some("desc") => false,
                Some("asc") => true,
                Some(_) => return Err(bad("order", "asc or desc")),
            },
        })
    }

    /// The same for the lists of vector stores, which also take `before`.
    pub fn parse_both_ways(get: impl Fn(&str) -> Option<String>, prefix: &str) -> Result<Self, BadRequest> {
        let page = Self::parse(&get, prefix, [20, 100])?;
        let Some(before) = get("before") else { return Ok(page) };
        let before = before.strip_prefix(prefix).and_then(|id| id.parse().ok());
        let before =
            Some(before.ok_or(BadRequest::OutOfRange { param: "before", expected: "an id of this list" })?);
        // SDKs keep `before` when they ask for the next page.
        if page.after.is_some() {
            return Ok(Self { until: before, ..page });
        }
        Ok(Self { after: before, is_ascending: !page.is_ascending, is_reversed: true, ..page })
    }

    /// The same for Anthropic's API, whose lists always show the newest first.
    pub fn parse_messages(get: impl Fn(&str) -> Option<String>) -> Result<Self, BadRequest> {
        let bad = |param, expected| BadRequest::OutOfRange { param, expected };
        let id = |param| {
            get(param).map(|id| messages::parse_id(&id).ok_or(bad(param, "an id of this list"))).transpose()
        };
        let limit = get("limit")
            .map_or(Some(20), |limit| limit.parse().ok().filter(|limit| (1..=1_000).contains(limit)));
        let limit = limit.ok_or(bad("limit", "from 1 to 1,000"))?;
        match (id("after_id")?, id("before_id")?) {
            (Some(_), Some(_)) => Err(bad("before_id", "absent if there is an after_id")),
            (after, None) => Ok(Self { limit, after, is_ascending: false, is_reversed: false, until: None }),
            (None, after) => Ok(Self { limit, after, is_ascending: true, is_reversed: true, until: None }),
        }
    }

    /// How two ids follow each other in it.
    pub fn compare(&self, one: &StoredId, other: &StoredId) -> Ordering {
        if self.is_ascending { one.cmp(other) } else { other.cmp(one) }
    }

    pub fn ends_before(&self, id: &StoredId) -> bool {
        self.until.as_ref().is_some_and(|until| self.compare(until, id).is_le())
    }

    /// `items` has one more than the limit, if there is one.
    pub fn for_client(&self, items: &[Value]) -> Value {
        let mut data = Vec::from_iter(items.iter().take(self.limit));
        if self.is_reversed {
            data.reverse();
        }
        let id = |item: Option<&&Value>| item.map(|item| item["id"].clone());
        json!({"object": "list", "data": data, "first_id": id(data.first()), "last_id": id(data.last()), "has_more": items.len() > data.len()})
    }
}
