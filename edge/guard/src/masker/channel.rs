//! Masks one text of a response while it grows. The result does not depend on how the text was split.

use crate::fold::{self, Reading};
use crate::json_text::{JsonText, Replaceable};
use crate::patterns::{self, Match, Patterns, Rule, Unmaskable, Wanted};
use crate::placeholders::Placeholders;
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

pub(super) struct Channel {
    pub(super) text: String,
    /// All cuts before this offset are known.
    pub(super) cleared: usize,
    /// The events of its choice since it has last grown.
    pub(super) silent_for: usize,
    /// Where the next search begins. After the channel was closed, that is before `cleared`, in case it goes on.
    syntax: JsonText,
    views: [View; 2],
    cuts: VecDeque<Cut>,
}

/// How far the text has been searched in one reading.
struct View {
    reading: Reading,
    from: usize,
    /// The folded text just before that, which `\b` and the checks of rules look at.
    context: String,
}

struct Cut {
    part: Replaceable,
    rule: Arc<Rule>,
    /// Set for the first cut of a value, which gets the placeholder.
    value: Option<String>,
}

impl Channel {
    pub(super) fn new(reading: Reading) -> Self {
        let views =
            [reading, Reading::Apart].map(|reading| View { reading, from: 0, context: String::new() });
        Self {
            text: String::new(),
            cleared: 0,
            silent_for: 0,
            syntax: JsonText::default(),
            views,
            cuts: VecDeque::new(),
        }
    }

    /// Clears the text up to where a match may have begun that is not decided yet.
    pub(super) fn search(&mut self, all: &[&Patterns]) -> Result<(), Unmaskable> {
        let folded = self.views.each_ref().map(|view| view.fold(&self.text, true));
        let undecided = |(view, folded): (&View, &String)| view.first_undecided(&self.text, folded, all);
        let end = self.views.iter().zip(&folded).map(undecided).min().unwrap_or(0);
        if end <= self.syntax.at {
            return Ok(());
        }
        let mut matches = self.matches(&folded, all, true)?;
        let Some(end) = self.pause_before(end, &mut matches) else { return Ok(()) };
        matches.retain(|it| it.whole.start < end);
        self.syntax = self.cut(matches, end);
        for view in &mut self.views {
            view.skip_to(&self.text, end);
        }
        Ok(())
    }

    /// Clears all of the text, since nothing is expected to follow.
    pub(super) fn close(&mut self, all: &[&Patterns]) -> Result<(), Unmaskable> {
        if self.cleared < self.text.len() {
            let folded = self.views.each_ref().map(|view| view.fold(&self.text, false));
            self.cut(self.matches(&folded, all, false)?, self.text.len());
        }
        Ok(())
    }

    /// The bytes that each search reads again.
    pub(super) fn unsearched_bytes(&self) -> usize {
        self.text.len() - self.syntax.at
    }

    /// The next piece of the text, which must be cleared. `None` if it has no mask. `rules` gets those that mask it.
    pub(super) fn masked(
        &mut self,
        piece: Range<usize>,
        placeholders: &mut Placeholders,
        rules: &mut Vec<Arc<Rule>>,
    ) -> Option<String> {
        let mut masked: Option<String> = None;
        let mut at = piece.start;
        for Cut { part, rule, value } in
            self.cuts.iter_mut().take_while(|cut| cut.part.range.start < piece.end)
        {
            let value = value.take();
            if rule.is_placeholder() {
                placeholders.reserve(&value.unwrap_or_default());
                continue;
            }
            let masked = masked.get_or_insert_default();
            if part.range.start >= at {
                let shown = value.map(|value| placeholders.for_value(&rule.name, value)).unwrap_or_default();
                let quote = if part.is_word { "\"" } else { "" };
                masked.extend([&self.text[at..part.range.start], quote, &shown, quote]);
            }
            at = part.range.end.min(piece.end);
            if !rules.contains(rule) {
                rules.push(rule.clone());
            }
        }
        while self.cuts.pop_front_if(|cut| cut.part.range.end <= piece.end).is_some() {}
        masked.map(|masked| masked + &self.text[at..piece.end])
    }

    fn matches(
        &self,
        folded: &[String; 2],
        all: &[&Patterns],
        may_grow: bool,
    ) -> Result<Vec<Match>, Unmaskable> {
        let mut matches = Vec::new();
        for (view, folded) in self.views.iter().zip(folded) {
            let first = matches.len();
            for patterns in all {
                matches.extend(patterns.find(folded, view.context.len()..folded.len(), &|_| Wanted::All)?);
            }
            let is_endless = |it: &&Match| {
                folded.len() - it.whole.start > HELD_BYTES_MAX && folded.len() - it.whole.end < LINE_BYTES
            };
            if may_grow && let Some(endless) = matches[first..].iter().find(is_endless) {
                return Err(Unmaskable(endless.rule.clone()));
            }
            view.unfold(&self.text, matches[first..].iter_mut().flat_map(Match::offsets).collect());
        }
        Ok(matches)
    }

    /// An offset up to `end` that is inside no match, number or escape.
    fn pause_before(&self, mut end: usize, matches: &mut [Match]) -> Option<usize> {
        matches.sort_by_key(|it| Reverse(it.whole.start));
        // Stepping out of a number may lead into a match. If that goes on, more text will bring a pause.
        for _ in 0..3 {
            for Match { whole, .. } in &*matches {
                if whole.contains(&end) {
                    end = whole.start;
                }
            }
            let mut syntax = self.syntax;
            syntax.skip_to(&self.text, end);
            if syntax.at == end {
                return Some(end);
            }
            end = syntax.at;
        }
        None
    }

    /// Notes the cuts for all matches before `end`, and returns the syntax there.
    fn cut(&mut self, matches: Vec<Match>, end: usize) -> JsonText {
        let mut syntax = self.syntax;
        for Match { rule, value, .. } in patterns::merged(&self.text, matches) {
            let parts = if rule.is_placeholder() {
                vec![Replaceable { range: value, is_word: false }]
            } else {
                syntax.replaceable(&self.text, value)
            };
            let folded = parts.iter().map(|part| fold::whole(&self.text[part.range.clone()], Reading::Json));
            let mut value = Some(folded.collect());
            for mut part in parts.into_iter().filter(|part| part.range.end > self.cleared) {
                part.range.start = part.range.start.max(self.cleared);
                self.cuts.push_back(Cut { part, rule: rule.clone(), value: value.take() });
            }
        }
        self.cleared = self.cleared.max(end);
        syntax.skip_to(&self.text, end);
        syntax
    }
}

impl View {
    fn fold(&self, text: &str, may_grow: bool) -> String {
        let rest = &text[self.from..];
        let end = if may_grow { fold::boundary(rest, self.reading, rest.len()) } else { rest.len() };
        let mut folded = self.context.clone();
        fold::append(&rest[..end], self.reading, &mut folded);
        folded
    }

    fn unfold(&self, text: &str, offsets: Vec<&mut usize>) {
        fold::unfold(&text[self.from..], self.reading, (self.context.len(), self.from), offsets);
    }

    fn first_undecided(&self, text: &str, folded: &str, all: &[&Patterns]) -> usize {
        let undecided = |held: usize| {
            let from = folded.ceil_char_boundary(folded.len().saturating_sub(held)).max(self.context.len());
            all.iter().map(|it| from + it.first_undecided(&folded[from..])).min().unwrap_or(folded.len())
        };
        let mut first = undecided(2 * HELD_BYTES_MAX);
        // Half of it goes at once, so that a long word is not searched again for each event.
        if folded.len() - first > HELD_BYTES_MAX {
            first = undecided(HELD_BYTES_MAX / 2);
        }
        self.unfold(text, vec![&mut first]);
        first
    }

    fn skip_to(&mut self, text: &str, end: usize) {
        let rest = &text[self.from..];
        let skipped = fold::boundary(rest, self.reading, end - self.from);
        fold::append(&rest[..skipped], self.reading, &mut self.context);
        self.context = self
            .context
            .split_off(self.context.floor_char_boundary(self.context.len().saturating_sub(CONTEXT_BYTES)));
        self.from += skipped;
    }
}

/// The longest match in a stream. An RSA key of 8,192 bits has 6.4 KB.
pub(super) const HELD_BYTES_MAX: usize = 8 << 10;
/// A match that ends this near to the end of the text may go on with its next line.
const LINE_BYTES: usize = 64;
const CONTEXT_BYTES: usize = 16;
