//! Searches a request for the matches of rules, and masks them.
//!
//! What was found in an [`item`] is remembered by its hash, so a turn pays only for its new text. That memory has rules and
//! offsets, and no text.

mod item;

pub use item::ItemMatches;

use crate::dialect::Side;
use crate::fold::{self, Reading};
use crate::parts::{self, FREE_FORM};
use crate::patterns::{MATCHES_MAX, Patterns, Rule};
use crate::placeholders::Placeholders;
use crate::source::{FIELD_BYTES_MAX, Format, Item, Place, Source};
use openai::BadRequest;
use openai::translate::names::FieldNames;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::intent::{TextRole, UnreadableKind};

/// The rules of some guards, for the requests of one tenant.
pub struct Search<'a> {
    pub patterns: Vec<&'a Patterns>,
    /// Otherwise a rule that masks is only a finding.
    pub masks: bool,
    /// Names the tenant and the revisions of those guards.
    pub scope: String,
    pub memory: &'a dyn Memory,
}

pub trait Memory {
    fn recall(&self, key: [u8; 16]) -> Option<Arc<ItemMatches>>;
    fn remember(&self, key: [u8; 16], matches: Arc<ItemMatches>);
}

#[derive(Default)]
pub struct Searched {
    /// The first match of each rule.
    pub findings: Vec<Finding>,
    /// Each with the first field that has it, or that asks for it.
    pub unreadable: Vec<(Side, UnreadableKind, String)>,
    /// The body, if anything was masked.
    pub masked: Option<Vec<u8>>,
    /// A field such as `user` has a mask, so it no longer tells requests apart.
    pub has_masked_setting: bool,
    /// For the response: the numbers that are taken. It has no values, so no client can test a guess against a mask.
    pub placeholders: Placeholders,
}

#[derive(Debug, Clone)]
pub struct Finding {
    pub rule: Arc<Rule>,
    pub role: Option<TextRole>,
    pub place: Option<Place>,
}

/// An item with values to mask, or with placeholders.
struct MaskedItem {
    start: usize,
    format: Format,
    /// Items are numbered in this order. What grows from turn to turn comes after what stays.
    rank: u8,
    /// It is a prompt of its own, whose result must not depend on the others in its list.
    stands_alone: bool,
    matches: Arc<ItemMatches>,
}

impl Search<'_> {
    pub fn run(&self, source: &Source) -> Result<Searched, BadRequest> {
        let mut searched = Searched::default();
        let mut masked = Vec::new();
        let mut part_count = 0;
        let mut value_count = 0;
        source.items(|item| {
            let matches = self.matches(item)?;
            parts::count(&mut part_count, matches.parts)?;
            value_count += matches.values.len();
            if value_count > MATCHES_MAX {
                return Err(item::too_many());
            }
            searched.add(&item, &matches);
            if !matches.values.is_empty() {
                masked.push(MaskedItem::new(&item, matches));
            }
            Ok(())
        })?;
        if let Source::Request { body, .. } = source {
            searched.masked = mask(body, masked, &mut searched.placeholders);
        }
        Ok(searched)
    }

    /// Moves findings in a chat to their places in the request that it was translated from. Where a message joins several
    /// of the client's, those are searched again.
    pub fn locate(&self, findings: &mut [Finding], names: &FieldNames, original: &Source) {
        if findings.is_empty() {
            return;
        }
        let Source::Request { body, .. } = original else { return };
        let mut items = Vec::new();
        // It has been translated, so it is valid.
        let _ = original.items(|item| {
            match item.place() {
                Some(
                    Place::Field(field @ ("system" | "instructions")) | Place::Item(field @ "system", _),
                ) => {
                    items.push((Place::Field(field), item.start..item.start + item.raw.len()));
                }
                Some(place @ (Place::Item("messages" | "input", _) | Place::Field("input"))) => {
                    items.push((place, item.start..item.start + item.raw.len()));
                }
                Some(_) | None => {}
            }
            Ok(())
        });
        items.sort_by_key(|(place, _)| !matches!(place, Place::Field("system" | "instructions")));
        let starts = BTreeSet::from_iter(names.origins());
        for Finding { rule, place, .. } in findings {
            let Some(place) = place else { continue };
            let first = names.origin_of(*place);
            let from_first = items.iter().skip_while(|(place, _)| *place != first);
            let mut joined = from_first.take_while(|(place, _)| *place == first || !starts.contains(place));
            *place = first;
            if joined.clone().any(|(place, _)| *place != first) {
                let has_match = |raw| {
                    let item = Item { field: "", index: None, start: 0, raw, format: Format::Json };
                    self.matches(item).is_ok_and(|matches| matches.rules.contains(rule))
                };
                *place = joined.find(|(_, range)| has_match(&body[range.clone()])).map_or(first, |it| it.0);
            }
        }
    }

    fn matches(&self, item: Item<'_>) -> Result<Arc<ItemMatches>, BadRequest> {
        let search = || ItemMatches::search(item, &self.patterns, self.masks).map(Arc::new);
        if item.raw.len() < REMEMBERED_BYTES_MIN || item.format != Format::Json {
            return search();
        }
        let about = format!("{} {} {:?}", self.scope, self.masks, item.field);
        let hash = blake3::keyed_hash(blake3::hash(about.as_bytes()).as_bytes(), item.raw);
        let key = *hash.as_bytes().first_chunk().expect("a hash has 32 bytes");
        match self.memory.recall(key) {
            Some(matches) => Ok(matches),
            None => search().inspect(|matches| self.memory.remember(key, matches.clone())),
        }
    }
}

impl Searched {
    fn add(&mut self, item: &Item<'_>, matches: &ItemMatches) {
        self.has_masked_setting |= !matches.values.is_empty() && !parts::is_for_models(item);
        for rule in &matches.rules {
            if self.findings.iter().all(|finding| finding.rule != *rule) {
                self.findings.push(Finding { rule: rule.clone(), role: matches.role, place: item.place() });
            }
        }
        for &(side, kind) in &matches.unreadable {
            if self.unreadable.iter().all(|known| (known.0, known.1) != (side, kind)) {
                let field = &item.field[..item.field.floor_char_boundary(FIELD_BYTES_MAX)];
                self.unreadable.push((side, kind, field.to_owned()));
            }
        }
    }
}

impl MaskedItem {
    fn new(item: &Item<'_>, matches: Arc<ItemMatches>) -> Self {
        let rank = match item.field {
            field if field == "query" || FREE_FORM.contains(&field) => 0,
            "documents" => 1,
            "messages" | "prompt" | "input" => 2,
            _ => 3,
        };
        let stands_alone = item.index.is_some() && matches!(item.field, "prompt" | "input" | "texts");
        Self { start: item.start, format: item.format, rank, stands_alone, matches }
    }
}

/// `None` if the body stays as it is. `taken` gets all placeholders that the body then has.
fn mask(body: &[u8], mut items: Vec<MaskedItem>, taken: &mut Placeholders) -> Option<Vec<u8>> {
    items.sort_by_key(|item| item.rank);
    let mut placeholders = Placeholders::default();
    let mut edits = Vec::new();
    for MaskedItem { start, format, stands_alone, matches, .. } in items {
        if stands_alone {
            placeholders = Placeholders::default();
        }
        for value in &matches.values {
            let mut text = String::new();
            for cut in &value.cuts {
                let raw = String::from_utf8_lossy(&body[start..][cut.raw.clone()]);
                let decoded =
                    if format == Format::Json { fold::whole(&raw, Reading::Escaped) } else { raw.into() };
                fold::append(&decoded, Reading::Json, &mut text);
            }
            if value.rule.is_placeholder() {
                placeholders.reserve(&text);
                taken.reserve(&text);
                continue;
            }
            let placeholder = placeholders.for_value(&value.rule.name, text);
            taken.reserve(&placeholder);
            for (at, cut) in value.cuts.iter().enumerate() {
                let shown = if at == 0 { &placeholder } else { "" };
                edits.push((
                    start + cut.raw.start..start + cut.raw.end,
                    [cut.quote, shown, cut.quote].concat(),
                ));
            }
        }
        edits.extend(
            matches.signatures.iter().map(|raw| (start + raw.start..start + raw.end, "null".to_owned())),
        );
    }
    edits.sort_by_key(|(range, _)| range.start);
    (!edits.is_empty()).then(|| crate::source::edited(body, &edits))
}

/// A shorter item is searched as quickly as it is looked up.
const REMEMBERED_BYTES_MIN: usize = 96;

#[cfg(test)]
pub(crate) mod tests;
