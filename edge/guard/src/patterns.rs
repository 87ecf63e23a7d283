//! Searches a guard's patterns, also in a text that still grows.
//!
//! Where a match may have begun, the text is held back until that is decided. So a client gets no part of a match,
//! however the stream is split.

use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::meta::Regex;
use regex_automata::nfa::thompson;
use regex_automata::util::pool::Pool;
use regex_automata::{Anchored, Input, MatchKind};
use regex_syntax::hir::{Hir, HirKind, Repetition};
use std::collections::BTreeMap;
use types::intent::Guard;

#[derive(Debug)]
pub struct Patterns {
    exact: Regex,
    /// The patterns without their assertions, such as `\b`, which an automaton cannot decide for all of Unicode. It
    /// stays alive for at least as long as a match is possible.
    loose: DFA,
    caches: Pool<Option<Cache>>,
}

/// What a search of a growing text has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    Match,
    /// No match begins before this offset, whatever follows.
    NothingBefore(usize),
}

#[derive(Debug, thiserror::Error)]
#[error("its patterns cannot be compiled")]
pub struct BadPatterns;

impl Patterns {
    pub fn new(patterns: &[String]) -> Result<Self, BadPatterns> {
        let parsed = patterns.iter().map(|pattern| regex_syntax::parse(pattern).map_err(|_| BadPatterns));
        let parsed: Vec<Hir> = parsed.collect::<Result<_, _>>()?;
        let limit = Some(4 * Guard::COMPILED_BYTES_MAX);
        let exact =
            Regex::builder().configure(Regex::config().nfa_size_limit(limit)).build_many_from_hir(&parsed);
        let config =
            thompson::Config::new().nfa_size_limit(limit).which_captures(thompson::WhichCaptures::None);
        let loose = Hir::alternation(parsed.iter().map(without_assertions).collect());
        let loose =
            thompson::Compiler::new().configure(config).build_from_hir(&loose).map_err(|_| BadPatterns)?;
        let config = DFA::config().match_kind(MatchKind::All).skip_cache_capacity_check(true);
        let loose = DFA::builder().configure(config).build_from_nfa(loose).map_err(|_| BadPatterns)?;
        Ok(Self { exact: exact.map_err(|_| BadPatterns)?, loose, caches: Pool::new(|| None) })
    }

    pub fn is_match(&self, text: &str) -> bool {
        self.exact.is_match(text)
    }

    /// Searches from an offset that an earlier search has returned. If the text `may_grow`, a match at its very end
    /// does not count yet, since `\b` and `$` depend on what follows.
    pub fn search(&self, text: &str, from: usize, may_grow: bool) -> Found {
        let end = if may_grow { text.floor_char_boundary(text.len().saturating_sub(1)) } else { text.len() };
        if from < end && self.exact.is_match(Input::new(text).span(from..end)) {
            return Found::Match;
        }
        if !may_grow {
            return Found::NothingBefore(from);
        }
        let first = from.max(text.floor_char_boundary(text.len().saturating_sub(HELD_BYTES_MAX)));
        // What is too long to be held must not match so far.
        if first > from && self.exact.is_match(Input::new(text).span(from..text.len())) {
            return Found::Match;
        }
        let mut cache = self.caches.get();
        let cache = cache.get_or_insert_with(|| self.loose.create_cache());
        Found::NothingBefore(first + self.first_undecided(cache, &text[first..]).unwrap_or(0))
    }

    /// The first offset from which the rest of the text may be the start of a match. All offsets are followed in one
    /// pass, and of those that reach the same state only the first. `None` if the automaton has had to forget its states.
    fn first_undecided(&self, cache: &mut Cache, text: &str) -> Option<usize> {
        let (clears, anchored) = (cache.clear_count(), Input::new("").anchored(Anchored::Yes));
        let start = self.loose.start_state_forward(cache, &anchored).ok()?;
        let mut alive = BTreeMap::new();
        for (at, byte) in text.bytes().enumerate() {
            let begun = text.is_char_boundary(at).then_some((start, at));
            for (state, offset) in std::mem::take(&mut alive).into_iter().chain(begun) {
                let next = self
                    .loose
                    .next_state(cache, state, byte)
                    .ok()
                    .filter(|_| cache.clear_count() == clears)?;
                if !next.is_dead() {
                    alive
                        .entry(next)
                        .and_modify(|first: &mut usize| *first = offset.min(*first))
                        .or_insert(offset);
                }
            }
        }
        Some(alive.into_values().min().unwrap_or(text.len()))
    }
}

fn without_assertions(hir: &Hir) -> Hir {
    match hir.kind() {
        HirKind::Look(_) => Hir::empty(),
        HirKind::Capture(capture) => without_assertions(&capture.sub),
        HirKind::Repetition(it) => {
            Hir::repetition(Repetition { sub: without_assertions(&it.sub).into(), ..*it })
        }
        HirKind::Concat(all) => Hir::concat(all.iter().map(without_assertions).collect()),
        HirKind::Alternation(all) => Hir::alternation(all.iter().map(without_assertions).collect()),
        HirKind::Empty | HirKind::Literal(_) | HirKind::Class(_) => hir.clone(),
    }
}

/// A pattern such as `(?s)a.*z` would otherwise hold a whole response. A longer match is not found in a stream.
const HELD_BYTES_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_growing_text_has_the_matches_of_the_whole_and_no_part_of_one_is_cleared(
            pattern in prop::sample::select(vec![r"\bab\b", "a+é", "^ba", "é$", r"(?i)A\s*B{2}", r"(?m)^a.*b$|éé"]),
            parts in prop::collection::vec("[abé \n]{1,3}", 0..8),
        ) {
            let patterns = Patterns::new(&[pattern.to_owned()]).unwrap();
            let (mut text, mut cleared, mut is_found) = (String::new(), 0, false);
            for part in parts.iter().map(Some).chain([None]) {
                text.extend(part.map(String::as_str));
                match patterns.search(&text, cleared, part.is_some()) {
                    Found::NothingBefore(offset) if !is_found => cleared = offset,
                    _ => is_found = true,
                }
            }
            let first = patterns.exact.find(&text).map(|found| found.start());
            prop_assert_eq!(is_found, first.is_some());
            prop_assert!(first.is_none_or(|first| cleared <= first));
        }
    }

    #[test]
    fn only_what_may_become_a_match_is_held() {
        let patterns = Patterns::new(&[r"\bACME-\d{6}\b".to_owned(), "(?s)<.*>".to_owned()]).unwrap();
        assert_eq!(patterns.search("All is ACME-12", 0, true), Found::NothingBefore(7));
        assert_eq!(patterns.search("All is ACME-1234567 ", 7, true), Found::NothingBefore(20));
        assert_eq!(
            patterns.search(&("<".repeat(5000)), 0, true),
            Found::NothingBefore(5000 - HELD_BYTES_MAX)
        );
    }
}
