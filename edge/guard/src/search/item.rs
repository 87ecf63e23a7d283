//! Searches one item of a request, and finds the bytes that its masks replace.

use crate::dialect::Side;
use crate::fold::{self, Reading};
use crate::json_text::{JsonText, Replaceable};
use crate::parts::{self, Part, Parts};
use crate::patterns::{self, MATCHES_MAX, Match, Patterns, Rule, Wanted};
use crate::source::{Format, Item};
use openai::BadRequest;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use types::intent::{RuleAction, TextRole, UnreadableKind};

/// All that a search has found in an item. Offsets count from its start.
#[derive(Debug)]
pub struct ItemMatches {
    pub(super) role: Option<TextRole>,
    pub(super) rules: Vec<Arc<Rule>>,
    pub(super) values: Vec<MaskedValue>,
    /// The signatures of thoughts that are masked. A provider would reject them, or read the value in them.
    pub(super) signatures: Vec<Range<usize>>,
    pub(super) unreadable: Vec<(Side, UnreadableKind)>,
    pub(super) parts: usize,
}

#[derive(Debug)]
pub(super) struct MaskedValue {
    pub(super) rule: Arc<Rule>,
    /// The placeholder takes the place of the first.
    pub(super) cuts: Vec<Cut>,
}

#[derive(Debug)]
pub(super) struct Cut {
    pub(super) raw: Range<usize>,
    /// What turns a number into a string there.
    pub(super) quote: &'static str,
    part: usize,
}

/// Searches the readings of an item.
struct Searcher<'a> {
    parts: &'a Parts,
    patterns: &'a [&'a Patterns],
    masks: bool,
    is_for_models: bool,
    rules: Vec<Arc<Rule>>,
    /// In [`Parts::text`].
    to_mask: Vec<Match>,
}

impl ItemMatches {
    pub(super) fn search(item: Item<'_>, patterns: &[&Patterns], masks: bool) -> Result<Self, BadRequest> {
        let parts = Parts::read(item)?;
        let is_for_models = parts::is_for_models(&item);
        let mut searcher = Searcher {
            parts: &parts,
            patterns,
            masks,
            is_for_models,
            rules: Vec::new(),
            to_mask: Vec::new(),
        };
        if !patterns.is_empty() && !parts.list.is_empty() {
            searcher.search()?;
        }
        let Searcher { mut rules, to_mask, .. } = searcher;
        let values = values(item, &parts, patterns::merged(&parts.text, to_mask))?;
        let mut objects = BTreeSet::new();
        for value in values.iter().filter(|value| !value.rule.is_placeholder()) {
            objects.extend(value.cuts.iter().map(|cut| parts.list[cut.part].object));
            if !rules.contains(&value.rule) {
                rules.push(value.rule.clone());
            }
        }
        let signatures = parts.signatures.iter().filter(|(object, _)| objects.contains(object));
        Ok(Self {
            role: parts.role,
            rules,
            values,
            signatures: signatures.map(|(_, raw)| raw.clone()).collect(),
            parts: parts.list.len() + parts.signatures.len(),
            unreadable: parts.unreadable,
        })
    }

    /// About the memory that it takes.
    pub fn bytes(&self) -> usize {
        let cuts: usize = self.values.iter().map(|value| value.cuts.capacity()).sum();
        2 * size_of::<Self>()
            + size_of::<Cut>() * (cuts + self.values.len() + self.rules.len() + self.signatures.len())
    }
}

impl Searcher<'_> {
    fn search(&mut self) -> Result<(), BadRequest> {
        let (all, others) = self.parts.list.split_at(self.parts.text_count);
        let differing = self.search_joined(all, None, |part| part.separator)?;
        // Templates join the parts of a message with or without a line break.
        if all.iter().skip(1).any(|part| part.is_content) {
            let within_parts = self.to_mask.len();
            self.search_joined(all, None, |part| if part.is_content { "" } else { "\n" })?;
            self.drop_bridges(within_parts);
            if !differing.is_empty() {
                self.search_joined(all, Some(Reading::Apart), |part| part.separator)?;
            }
        }
        for at in differing {
            self.search_joined(&all[at..=at], Some(Reading::Apart), |_| "")?;
        }
        self.is_for_models = false;
        for part in others.chunks(1) {
            self.search_joined(part, None, |_| "")?;
        }
        Ok(())
    }

    /// Drops each match from number `from` on that earlier ones cover. It would only make one value of two.
    fn drop_bridges(&mut self, from: usize) {
        let mut later = self.to_mask.split_off(from);
        self.to_mask.sort_by_key(|it| it.value.start);
        later.retain(|Match { value, .. }| {
            let first = self.to_mask.partition_point(|it| it.value.start <= value.start).saturating_sub(1);
            let mut covered = value.start;
            for earlier in &self.to_mask[first..] {
                let gap = self.parts.text.get(covered..earlier.value.start).unwrap_or_default();
                if covered >= value.end || gap.bytes().any(|byte| byte != b'\n') {
                    break;
                }
                covered = covered.max(earlier.value.end);
            }
            covered < value.end
        });
        self.to_mask.append(&mut later);
    }

    /// Searches these parts as one text, with what is put `before` each. Without a `reading`, each has its own.
    /// Returns the numbers of those that may differ in [`Reading::Apart`].
    fn search_joined(
        &mut self,
        parts: &[Part],
        reading: Option<Reading>,
        before: fn(&Part) -> &'static str,
    ) -> Result<Vec<usize>, BadRequest> {
        let decoded = |part: &Part| &self.parts.text[part.range.clone()];
        let mut text = String::with_capacity(parts.iter().map(|part| part.range.len() + 1).sum());
        let mut spans = Vec::new();
        let mut foldings = Vec::new();
        for (at, part) in parts.iter().enumerate() {
            if at > 0 {
                text.push_str(before(part));
            }
            let start = text.len();
            foldings.push(fold::append(decoded(part), reading.unwrap_or(part.reading), &mut text));
            spans.push(start..text.len());
        }
        let mut matches = Vec::new();
        for patterns in self.patterns {
            let found = patterns.find(&text, 0..text.len(), &|rule| self.wanted(rule));
            matches.extend(found.map_err(|_| too_many())?);
        }
        matches.retain(|Match { rule, .. }| {
            let wanted = self.wanted(rule);
            if wanted == Wanted::First {
                self.rules.push(rule.clone());
            }
            wanted == Wanted::All
        });
        // A mask must not take the first word of a content that continues nothing.
        for Match { value, .. } in &mut matches {
            let first = spans.partition_point(|span| span.start <= value.start) - 1;
            let mut touched = (first + 1..parts.len()).take_while(|at| spans[*at].start < value.end);
            if let Some(other) = touched.find(|at| {
                let (head, tail) = text[value.clone()].split_at(spans[*at].start - value.start);
                parts[*at].is_content
                    && (!parts[first].is_content || before(&parts[*at]).is_empty() && is_new_word(head, tail))
            }) {
                value.end = spans[other].start;
            }
        }
        let mut offsets = Vec::from_iter(matches.iter_mut().flat_map(Match::offsets));
        offsets.sort_unstable();
        for ((part, Range { start, end }), folded) in parts.iter().zip(spans).zip(&foldings).rev() {
            let mut own = offsets.split_off(offsets.partition_point(|offset| **offset < start));
            // A match may begin or end within a separator.
            own.iter_mut().for_each(|offset| **offset = end.min(**offset));
            let decoded = &self.parts.text[part.range.clone()];
            folded.unfold(decoded, reading.unwrap_or(part.reading), (start, part.range.start), own);
        }
        self.to_mask.extend(matches);
        let differing = (0..parts.len()).filter(|at| foldings[*at].may_differ_apart).collect();
        // Each of three readings may find them all.
        if self.to_mask.len() > 3 * MATCHES_MAX { Err(too_many()) } else { Ok(differing) }
    }

    fn wanted(&self, rule: &Arc<Rule>) -> Wanted {
        let is_mask = rule.action == RuleAction::Mask;
        if !rule.applies_to(self.parts.role) || !self.is_for_models && !is_mask {
            Wanted::None
        } else if is_mask && self.masks {
            Wanted::All
        } else if rule.is_placeholder() || self.rules.contains(rule) {
            Wanted::None
        } else {
            Wanted::First
        }
    }
}

/// Whether the `tail` of a match is more likely a word of its own: it begins a sentence, or follows a complete address.
fn is_new_word(head: &str, tail: &str) -> bool {
    let begins_sentence = matches!(tail.as_bytes(), [b'A'..=b'Z', rest @ ..] if rest.len() > 1 && rest.iter().all(u8::is_ascii_lowercase));
    let ends_address = [".com", ".org", ".net", ".edu", ".gov"].iter().any(|ending| head.ends_with(ending));
    begins_sentence || ends_address && tail.bytes().all(|byte| byte.is_ascii_alphabetic())
}

/// `matches` are in order, and do not overlap.
fn values(item: Item<'_>, parts: &Parts, matches: Vec<Match>) -> Result<Vec<MaskedValue>, BadRequest> {
    let mut values = Vec::new();
    let mut cut_count = 0;
    let mut syntax = (0, JsonText::default());
    for Match { rule, value, .. } in matches {
        let first = parts.list.partition_point(|part| part.range.end <= value.start);
        let touched = parts.list[first..].iter().take_while(|part| part.range.start < value.end);
        let mut cuts = Vec::new();
        for (at, part) in (first..).zip(touched) {
            let text = &parts.text[part.range.clone()];
            let within =
                value.start.saturating_sub(part.range.start)..text.len().min(value.end - part.range.start);
            if syntax.0 != at {
                syntax = (at, JsonText::default());
            }
            if rule.is_placeholder() {
                cuts.push(Cut { raw: within, quote: "", part: at });
            } else if part.is_number {
                // It is replaced whole, and only once.
                if std::mem::replace(&mut syntax.1.at, text.len()) == 0 {
                    cuts.push(Cut { raw: 0..text.len(), quote: "\"", part: at });
                }
            } else {
                let quote = if item.format == Format::Json { "\\\"" } else { "\"" };
                let cut = |Replaceable { range, is_word }| Cut {
                    raw: range,
                    quote: if is_word { quote } else { "" },
                    part: at,
                };
                cuts.extend(syntax.1.replaceable(text, within).into_iter().map(cut));
            }
        }
        cut_count += cuts.len();
        if cut_count > 2 * MATCHES_MAX {
            return Err(too_many());
        }
        if !cuts.is_empty() {
            cuts.shrink_to_fit();
            values.push(MaskedValue { rule, cuts });
        }
    }
    move_into_item(item, parts, &mut values);
    Ok(values)
}

/// Turns offsets in decoded parts into those of the item's own bytes. The only part of a form's field is those bytes.
fn move_into_item(item: Item<'_>, parts: &Parts, values: &mut [MaskedValue]) {
    if item.format != Format::Json {
        return;
    }
    let mut cuts = Vec::from_iter(values.iter_mut().flat_map(|value| &mut value.cuts));
    for of_part in cuts.chunk_by_mut(|one, next| one.part == next.part) {
        let Part { raw, decoding, .. } = &parts.list[of_part[0].part];
        let text = simdutf8::basic::from_utf8(&item.raw[raw.clone()]).expect("its parts were read from it");
        let offsets = of_part.iter_mut().flat_map(|cut| [&mut cut.raw.start, &mut cut.raw.end]);
        decoding.unfold(text, Reading::Escaped, (0, raw.start), offsets.collect());
    }
}

pub(super) fn too_many() -> BadRequest {
    BadRequest::OutOfRange { param: "body", expected: "a text with at most 50,000 values that a guard masks" }
}
