//! Searches the patterns of rules, also in a text that still grows.
//!
//! One automaton reads the text for all patterns, without their assertions. A pattern itself runs only around what that
//! has found, because `\b` needs an engine that is a hundred times slower outside of ASCII.
//!
//! Where a match may have begun, a stream is held back until that is decided. So a client gets no part of a match.

use regex_automata::hybrid::LazyStateID;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::meta::Regex;
use regex_automata::nfa::thompson;
use regex_automata::{Anchored, Input, MatchKind, PatternID};
use regex_syntax::hir::{Class, Hir, HirKind, Repetition};
use regex_syntax::utf8::Utf8Sequences;
use std::cmp::Reverse;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use types::GuardName;
use types::intent::{Guard, RuleAction, TextRole};

/// One rule of a guard, as findings name it.
#[derive(Debug, PartialEq, Eq)]
pub struct Rule {
    pub guard: GuardName,
    pub name: String,
    pub action: RuleAction,
    pub(crate) roles: Vec<TextRole>,
}

/// Some rules with their patterns.
#[derive(Debug)]
pub struct Patterns {
    entries: Vec<Entry>,
    /// It stays alive for at least as long as a match is possible.
    loose: DFA,
    /// The states that it has met, once for each concurrent search. Any thread gets the one that was used last.
    caches: Mutex<Vec<Cache>>,
}

pub(crate) type Entry = (Arc<Rule>, Arc<Pattern>);

#[derive(Debug)]
pub(crate) struct Pattern {
    exact: Regex,
    loose: Hir,
    /// Finds where `exact` can begin, if that is slow.
    starts: Option<Regex>,
    /// The bytes that a match can have.
    alphabet: [bool; 256],
    /// The number of the group `value`.
    value: Option<usize>,
    check: Option<Check>,
}

/// Returns how many bytes of a candidate are a match.
pub(crate) type Check = fn(Candidate<'_>) -> Option<usize>;

/// A match of a pattern. In a stream, only 16 bytes before it and two after it are certain to be there.
#[derive(Clone, Copy)]
pub(crate) struct Candidate<'a> {
    pub(crate) before: &'a str,
    pub(crate) text: &'a str,
    pub(crate) after: &'a str,
}

#[derive(Debug)]
pub(crate) struct Match {
    pub(crate) rule: Arc<Rule>,
    pub(crate) whole: Range<usize>,
    /// The part that is masked.
    pub(crate) value: Range<usize>,
    is_checked: bool,
}

/// Which matches of a rule a search returns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    None,
    First,
    All,
}

/// What a search of a growing text has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Found {
    Match(Arc<Rule>),
    /// No match begins before this offset, whatever follows.
    NothingBefore(usize),
}

/// The matches of this rule are too many, or too long.
#[derive(Debug)]
pub(crate) struct Unmaskable(pub(crate) Arc<Rule>);

#[derive(Debug, thiserror::Error)]
#[error("its rules cannot be compiled")]
pub struct BadPatterns;

impl Rule {
    /// Names the rule that finds the placeholders which a text has already. No other rule has capital letters.
    pub(crate) const PLACEHOLDER: &str = "PLACEHOLDER";

    pub(crate) fn is_placeholder(&self) -> bool {
        self.name == Self::PLACEHOLDER
    }

    pub(crate) fn applies_to(&self, role: Option<TextRole>) -> bool {
        self.roles.is_empty() || role.is_none_or(|role| self.roles.contains(&role))
    }
}

impl Patterns {
    /// `None` without a rule.
    pub(crate) fn new(entries: Vec<Entry>) -> Result<Option<Self>, BadPatterns> {
        if entries.iter().all(|(rule, _)| rule.is_placeholder()) {
            return Ok(None);
        }
        let loose = Vec::from_iter(entries.iter().map(|(_, pattern)| &pattern.loose));
        let config =
            thompson::Config::new().nfa_size_limit(SIZE_LIMIT).which_captures(thompson::WhichCaptures::None);
        let loose = thompson::Compiler::new()
            .configure(config)
            .build_many_from_hir(&loose)
            .map_err(|_| BadPatterns)?;
        let config = DFA::config()
            .match_kind(MatchKind::All)
            .cache_capacity(STATES_BYTES_MAX)
            .skip_cache_capacity_check(true);
        let loose = DFA::builder().configure(config).build_from_nfa(loose).map_err(|_| BadPatterns)?;
        Ok(Some(Self { entries, loose, caches: Mutex::default() }))
    }

    /// The matches within a span. Those of one pattern do not overlap.
    pub(crate) fn find(
        &self,
        text: &str,
        span: Range<usize>,
        wanted: &dyn Fn(&Arc<Rule>) -> Wanted,
    ) -> Result<Vec<Match>, Unmaskable> {
        self.with_cache(|cache| self.find_with(cache, text, span, wanted))
    }

    fn find_with(
        &self,
        cache: &mut Cache,
        text: &str,
        span: Range<usize>,
        wanted: &dyn Fn(&Arc<Rule>) -> Wanted,
    ) -> Result<Vec<Match>, Unmaskable> {
        let mut state = self.start(cache, Anchored::No);
        let mut matches = Vec::new();
        // For each pattern, how far it has run.
        let mut searched = Vec::new();
        let bytes = &text.as_bytes()[..span.end];
        let mut next = span.start;
        while next <= span.end {
            let end = next + self.skip(cache, &mut state, &bytes[next..]);
            next = end + 1;
            // The automaton tells of a match one byte after its end.
            state = match bytes.get(end) {
                Some(byte) => self.loose.next_state(cache, state, *byte),
                None => self.loose.next_eoi_state(cache, state),
            }
            .expect(NEVER_GIVES_UP);
            if !state.is_match() {
                continue;
            }
            searched.resize(self.entries.len(), span.start);
            for number in 0..self.loose.match_len(cache, state) {
                let at = self.loose.match_pattern(cache, state, number).as_usize();
                if end > searched[at] {
                    let (rule, pattern) = &self.entries[at];
                    let around = pattern.around(bytes, searched[at], end);
                    let goes_on = pattern.find(rule, text, around.clone(), wanted(rule), &mut matches)?;
                    searched[at] = if goes_on { around.end } else { span.end };
                }
            }
        }
        Ok(matches)
    }

    /// Searches from an offset that an earlier search has returned. If the text `may_grow`, a match at its very end
    /// does not count yet, since `\b` and `$` depend on what follows.
    pub(crate) fn search(&self, text: &str, from: usize, may_grow: bool) -> Found {
        let first_matches =
            |end| self.find(text, from..end, &|_| Wanted::First).unwrap_or_default().into_iter();
        let held = from.max(text.floor_char_boundary(text.len().saturating_sub(HELD_BYTES_MAX)));
        // What is too long to be held must not match so far.
        if !may_grow || held > from {
            let is_final = |it: &Match| !may_grow || it.whole.start < held;
            if let Some(found) = first_matches(text.len()).find(is_final) {
                return Found::Match(found.rule);
            }
        }
        if !may_grow {
            return Found::NothingBefore(from);
        }
        let undecided = held + self.first_undecided(&text[held..]);
        let end = from.max(text.floor_char_boundary(text.len().saturating_sub(1)));
        // A check needs all of its candidate.
        let found = first_matches(end).find(|it| !it.is_checked || it.whole.start < undecided);
        found.map_or(Found::NothingBefore(undecided), |it| Found::Match(it.rule))
    }

    /// The first offset from which the rest of the text may be the start of a match.
    pub(crate) fn first_undecided(&self, text: &str) -> usize {
        self.with_cache(|cache| self.first_undecided_with(cache, text))
    }

    fn first_undecided_with(&self, cache: &mut Cache, text: &str) -> usize {
        // While text is held, it is usually that from its start.
        let start = self.start(cache, Anchored::Yes);
        if text.bytes().try_fold(start, |state, byte| self.next(cache, state, byte)).is_some() {
            return 0;
        }
        // All offsets are followed in one pass, and of those that reach the same state only the first.
        let start = self.start(cache, Anchored::Yes);
        let clears = cache.clear_count();
        let mut alive = Vec::new();
        let mut next = Vec::new();
        for (at, byte) in text.bytes().enumerate() {
            for (state, offset) in alive.drain(..).chain(text.is_char_boundary(at).then_some((start, at))) {
                next.extend(self.next(cache, state, byte).map(|state| (state, offset)));
                // The automaton has had to forget its states.
                if cache.clear_count() != clears {
                    return 0;
                }
            }
            next.sort_unstable();
            next.dedup_by_key(|(state, _)| *state);
            std::mem::swap(&mut alive, &mut next);
        }
        alive.into_iter().map(|(_, offset)| offset).min().unwrap_or(text.len())
    }

    /// Follows known transitions that find no match, and returns their number. Nearly all time is spent here.
    #[inline(never)]
    fn skip(&self, cache: &Cache, state: &mut LazyStateID, bytes: &[u8]) -> usize {
        let mut last = *state;
        if last.is_tagged() {
            return 0;
        }
        let stop = bytes.iter().position(|byte| {
            let next = self.loose.next_state_untagged(cache, last, *byte);
            if !next.is_tagged() {
                last = next;
            }
            next.is_tagged()
        });
        *state = last;
        stop.unwrap_or(bytes.len())
    }

    fn with_cache<T>(&self, search: impl FnOnce(&mut Cache) -> T) -> T {
        let caches = || self.caches.lock().unwrap_or_else(PoisonError::into_inner);
        let last = caches().pop();
        let mut cache = last.unwrap_or_else(|| self.loose.create_cache());
        let found = search(&mut cache);
        caches().push(cache);
        found
    }

    fn start(&self, cache: &mut Cache, anchored: Anchored) -> LazyStateID {
        self.loose.start_state_forward(cache, &Input::new("").anchored(anchored)).expect(NEVER_GIVES_UP)
    }

    /// `None` if no match is possible any more.
    fn next(&self, cache: &mut Cache, state: LazyStateID, byte: u8) -> Option<LazyStateID> {
        Some(self.loose.next_state(cache, state, byte).expect(NEVER_GIVES_UP)).filter(|next| !next.is_dead())
    }
}

impl Pattern {
    pub(crate) fn new(text: &str, check: Option<Check>) -> Result<Arc<Self>, BadPatterns> {
        let parsed = regex_syntax::parse(text).map_err(|_| BadPatterns)?;
        if parsed.properties().minimum_len() == Some(0) {
            return Err(BadPatterns);
        }
        let compile = |hir: &Hir| {
            let config = Regex::config().nfa_size_limit(SIZE_LIMIT);
            Regex::builder().configure(config).build_from_hir(hir).map_err(|_| BadPatterns)
        };
        let exact = compile(&parsed)?;
        let loose = without_assertions(&parsed);
        let is_slow = parsed.properties().look_set().contains_word_unicode();
        let starts = is_slow.then(|| compile(&loose)).transpose()?;
        let mut alphabet = [false; 256];
        add_bytes(&loose, &mut alphabet);
        let value = exact.group_info().to_index(PatternID::ZERO, "value");
        Ok(Arc::new(Self { exact, loose, starts, alphabet, value, check }))
    }

    /// The bytes around `end` that a match can have, back to `from` at most. No match crosses their border.
    fn around(&self, bytes: &[u8], from: usize, end: usize) -> Range<usize> {
        let is_own = |byte: &&u8| self.alphabet[usize::from(**byte)];
        end - bytes[from..end].iter().rev().take_while(is_own).count()
            ..end + bytes[end..].iter().take_while(is_own).count()
    }

    /// Adds the wanted matches within a span. Returns whether more are wanted.
    fn find(
        &self,
        rule: &Arc<Rule>,
        text: &str,
        mut span: Range<usize>,
        wanted: Wanted,
        matches: &mut Vec<Match>,
    ) -> Result<bool, Unmaskable> {
        if wanted == Wanted::None {
            return Ok(false);
        }
        while let Some(whole) = self.next_match(text, span.clone()) {
            span.start = whole.end;
            let value = self.value_in(text, whole.clone()).unwrap_or(whole.clone());
            matches.push(Match { rule: rule.clone(), whole, value, is_checked: self.check.is_some() });
            if wanted == Wanted::First {
                return Ok(false);
            }
            if matches.len() > MATCHES_MAX {
                return Err(Unmaskable(rule.clone()));
            }
        }
        Ok(true)
    }

    fn next_match(&self, text: &str, mut span: Range<usize>) -> Option<Range<usize>> {
        loop {
            if let Some(starts) = &self.starts {
                span.start = starts.search(&Input::new(text).span(span.clone()))?.start();
            }
            let found = self.exact.search(&Input::new(text).span(span.clone()))?.range();
            let Some(check) = self.check else { return Some(found) };
            let candidate = Candidate {
                before: &text[..found.start],
                text: &text[found.clone()],
                after: &text[found.end..],
            };
            if let Some(length) = check(candidate) {
                return Some(found.start..found.start + length);
            }
            // A match may begin with its next word. In a long candidate, trying each would take quadratic time.
            let word = candidate.text.bytes().take_while(u8::is_ascii_alphanumeric).count().max(1);
            span.start = if found.len() > RETRIED_BYTES_MAX { found.end } else { found.start + word };
        }
    }

    fn value_in(&self, text: &str, whole: Range<usize>) -> Option<Range<usize>> {
        let group = self.value?;
        let mut captures = self.exact.create_captures();
        self.exact.search_captures(&Input::new(text).span(whole).anchored(Anchored::Yes), &mut captures);
        Some(captures.get_group(group)?.range())
    }
}

impl Match {
    pub(crate) fn offsets(&mut self) -> [&mut usize; 4] {
        [&mut self.whole.start, &mut self.whole.end, &mut self.value.start, &mut self.value.end]
    }
}

/// The values of a text in order. Those that overlap become one, of the rule that begins first. A placeholder stays.
pub(crate) fn merged(text: &str, mut matches: Vec<Match>) -> Vec<Match> {
    matches.retain(|it| !it.value.is_empty());
    // The letter of `\n` belongs to its backslash, however often that is escaped.
    for Match { value, .. } in &mut matches {
        let is_escape =
            text[..value.start].ends_with('\\') && text[value.start..].starts_with(['n', 'r', 't']);
        value.start += usize::from(is_escape && value.start + 1 < value.end);
    }
    // Of two rules for one value, the one that needs no words around it knows more.
    matches
        .sort_by_key(|it| (it.value.start, Reverse(it.value.end), !it.rule.is_placeholder(), it.whole.len()));
    matches.dedup_by(|next, last| {
        if next.value.start >= last.value.end {
            return false;
        }
        if last.rule.is_placeholder() && next.value.end > last.value.end {
            last.rule = next.rule.clone();
        }
        last.value.end = last.value.end.max(next.value.end);
        true
    });
    matches
}

fn add_bytes(hir: &Hir, alphabet: &mut [bool; 256]) {
    let mut add = |first: u8, last: u8| alphabet[first.into()..=last.into()].fill(true);
    match hir.kind() {
        HirKind::Literal(literal) => literal.0.iter().for_each(|byte| add(*byte, *byte)),
        HirKind::Class(Class::Bytes(class)) => class.iter().for_each(|range| add(range.start(), range.end())),
        HirKind::Class(Class::Unicode(class)) => {
            for sequence in class.iter().flat_map(|range| Utf8Sequences::new(range.start(), range.end())) {
                sequence.as_slice().iter().for_each(|range| add(range.start, range.end));
            }
        }
        other => other.subs().iter().for_each(|sub| add_bytes(sub, alphabet)),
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
/// The most values that are masked in one request, or in one event. They take some 10 MB.
pub(crate) const MATCHES_MAX: usize = 50_000;
const RETRIED_BYTES_MAX: usize = 64;
const SIZE_LIMIT: Option<usize> = Some(4 * Guard::COMPILED_BYTES_MAX);
/// For the states of one cache. With all ready rules, each takes over a KiB.
const STATES_BYTES_MAX: usize = 8 << 20;
const NEVER_GIVES_UP: &str =
    "the automaton has no assertions, and no limit on how often it forgets its states";

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn compiled(patterns: &[&str]) -> Patterns {
        let rules = patterns.iter().map(|pattern| serde_json::json!({"name": "r", "pattern": pattern}));
        crate::rules::from_json(rules.collect()).all.unwrap()
    }

    proptest! {
        #[test]
        fn a_growing_text_has_the_matches_of_the_whole_and_no_part_of_one_is_cleared(
            pattern in prop::sample::select(vec![r"\bab\b", "a+é", r"\ba*b", r"\B(ab)*é\b", "^ba", "é$", r"(?i)A\s*B{2}", r"(?m)^a.*b$|éé"]),
            parts in prop::collection::vec("[abé \n]{1,3}", 0..8),
        ) {
            let patterns = compiled(&[pattern]);
            let (mut text, mut cleared, mut is_found) = (String::new(), 0, false);
            for part in parts.iter().map(Some).chain([None]) {
                text.extend(part.map(String::as_str));
                match patterns.search(&text, cleared, part.is_some()) {
                    Found::NothingBefore(offset) if !is_found => cleared = offset,
                    _ => is_found = true,
                }
            }
            let expected = Vec::from_iter(Regex::new(pattern).unwrap().find_iter(&text).map(|it| it.range()));
            let first = expected.first().map(|found| found.start);
            let found = patterns.find(&text, 0..text.len(), &|_| Wanted::All).unwrap();
            prop_assert_eq!(Vec::from_iter(found.into_iter().map(|it| it.whole)), expected);
            prop_assert_eq!(is_found, first.is_some());
            prop_assert!(first.is_none_or(|first| cleared <= first));
        }
    }

    #[test]
    fn only_what_may_become_a_match_is_held() {
        let patterns = compiled(&[r"\bACME-\d{6}\b", "(?s)<.*>"]);
        assert_eq!(patterns.search("All is ACME-12", 0, true), Found::NothingBefore(7));
        assert_eq!(patterns.search("All is ACME-1234567 ", 7, true), Found::NothingBefore(20));
        assert_eq!(
            patterns.search(&("<".repeat(5000)), 0, true),
            Found::NothingBefore(5000 - HELD_BYTES_MAX)
        );
    }
}
