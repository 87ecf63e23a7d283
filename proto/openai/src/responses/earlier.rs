//! What a request takes from earlier responses: a whole conversation by `previous_response_id`, and single items by
//! their ids. The caller finds the [`References`], fetches them, and hands them in as [`Earlier`].

use crate::error::{BadRequest, parse, parse_within};
use crate::scan::RawJson;
use crate::translate::lists::TextOr;
use crate::translate::names::Origin;
use serde::Deserialize;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The responses that a request needs, by the ids of their requests.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct References {
    /// Its input is needed too.
    pub previous: Option<String>,
    pub outputs: BTreeSet<String>,
    /// The request has `background: true`. That is read in this pass, because it decides the id of its response.
    pub is_background: bool,
}

/// Lists of items as JSON, by the ids of their requests.
#[derive(Debug, Default)]
pub struct Earlier {
    pub inputs: BTreeMap<String, Vec<u8>>,
    pub outputs: BTreeMap<String, Vec<u8>>,
}

impl Earlier {
    pub fn bytes(&self) -> usize {
        self.inputs.values().chain(self.outputs.values()).map(Vec::len).sum()
    }
}

impl References {
    pub fn parse(body: &[u8]) -> Result<Self, BadRequest> {
        #[derive(Deserialize)]
        #[serde(expecting = "an object")]
        struct Wire<'a> {
            #[serde(borrow)]
            input: Option<TextOr<'a, RawJson<'a>>>,
            previous_response_id: Option<Cow<'a, str>>,
            background: Option<bool>,
        }
        let wire: Wire<'_> = parse(body)?;
        let previous = wire.previous_response_id.and_then(|id| Some(id.strip_prefix(RESPONSE)?.to_owned()));
        let mut outputs: BTreeSet<String> = previous.iter().cloned().collect();
        if let Some(TextOr::List(items)) = wire.input {
            for (at, item) in items.into_iter().enumerate() {
                let id = reference(item, Origin::Item("input", at))?;
                outputs.extend(id.and_then(|id| Some(place_of(&id)?.0.to_owned())));
            }
        }
        Ok(Self { previous, outputs, is_background: wire.background == Some(true) })
    }
}

/// All items of a conversation, without references. `earlier` is `None` if the tenant keeps no responses.
pub(super) fn resolve<'a>(
    previous: Option<&str>,
    input: &[RawJson<'a>],
    earlier: Option<&'a Earlier>,
) -> Result<Vec<(Origin, RawJson<'a>)>, BadRequest> {
    let list = |json: &'a Vec<u8>| serde_json::from_slice::<Vec<RawJson<'_>>>(json).ok();
    let kept = earlier.iter().flat_map(|earlier| &earlier.outputs);
    let outputs: BTreeMap<&str, _> = kept.filter_map(|(id, json)| Some((id.as_str(), list(json)?))).collect();
    let mut items = Vec::new();
    if let Some(id) = previous {
        let earlier = earlier.ok_or_else(|| BadRequest::not_offered("previous_response_id", NOT_KEPT))?;
        let both = |id| Some([list(earlier.inputs.get(id)?)?, outputs.get(id)?.clone()].concat());
        let both = id
            .strip_prefix(RESPONSE)
            .and_then(both)
            .ok_or_else(|| BadRequest::ResponseNotKept { id: shown(id) })?;
        items.extend(both.into_iter().map(|item| (Origin::Field("previous_response_id"), item)));
    }
    for (at, item) in input.iter().enumerate() {
        let origin = Origin::Item("input", at);
        let item = match reference(*item, origin)? {
            None => item,
            Some(_) if earlier.is_none() => {
                return Err(BadRequest::not_offered(origin.field("type"), NOT_KEPT));
            }
            Some(id) => place_of(&id)
                .and_then(|(response, number)| outputs.get(response)?.get(number))
                .ok_or_else(|| BadRequest::ItemNotKept { param: origin.field("id"), id: shown(&id) })?,
        };
        items.push((origin, *item));
    }
    // A short request could name one long item many times.
    if items.iter().map(|(_, item)| item.get().len()).sum::<usize>() > BYTES_MAX {
        return Err(BadRequest::OutOfRange {
            param: "input",
            expected: "at most 32 MiB, with all that it refers to",
        });
    }
    Ok(items)
}

/// The id that an item refers to, if it is a reference.
fn reference(item: RawJson<'_>, origin: Origin) -> Result<Option<String>, BadRequest> {
    #[derive(Deserialize)]
    #[serde(expecting = "an object")]
    struct Head {
        #[serde(rename = "type")]
        kind: Option<String>,
        role: Option<String>,
        id: Option<String>,
    }
    // Codex begins each item with its type, and only `item_reference` is of interest. That saves a pass.
    if item.get().strip_prefix(r#"{"type":""#).is_some_and(|kind| !kind.starts_with(['i', '\\'])) {
        return Ok(None);
    }
    let Head { kind, role, id } = parse_within(item, &origin.field(""))?;
    match kind.as_deref() {
        Some("item_reference") => id.map(Some).ok_or_else(|| BadRequest::missing(origin.field("id"))),
        None if role.is_none() => Ok(id),
        _ => Ok(None),
    }
}

/// The id of the item with this number in the response to a request.
pub(super) fn item_id(prefix: &str, request: &str, number: usize) -> String {
    format!("{prefix}_{request}_{number}")
}

fn place_of(item_id: &str) -> Option<(&str, usize)> {
    let (request, number) = item_id.split_once('_')?.1.split_once('_')?;
    Some((request, number.parse().ok()?))
}

fn shown(id: &str) -> String {
    id.chars().take(80).collect()
}

pub(super) const RESPONSE: &str = "resp_";
pub(super) const NOT_KEPT: &str = "responses of this tenant are not stored; send `store: false` and the whole conversation \
    (AI SDK: providerOptions.openai.store), or ask your operator for `rhumb tenant set NAME --keep-responses 1h`";
/// As much as a body may have.
const BYTES_MAX: usize = 32 << 20;
