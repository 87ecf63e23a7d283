//! Decides how one request is sent again after its server has rejected it.
//!
//! A change is made if the edge's own probe shows that the server needs it, or else if the rejection names it. Nothing
//! is guessed, so a server that rejects at random costs no request its meaning.

use super::Dialect;
use super::change::{Change, Trial};
use super::lessons::{Prober, Reply, Verdict};
use super::probe::Probe;
use crate::terms::Terms;
use openai::reply::{Cause, ServerError};

#[derive(Debug, Default)]
pub struct Negotiation {
    /// The dialect without lessons.
    known: Dialect,
    dialect: Dialect,
    /// The lessons with which the request was first sent.
    taught: Vec<Trial>,
    first: Dialect,
    pub(super) steps: Vec<Trial>,
    pub(super) has_started_over: bool,
    /// The error for the client, if nothing helps, and whether later ones may be the fault of a change.
    reason: Option<(Box<ServerError>, bool)>,
}

/// What may be done about one rejection.
#[derive(Debug, Default)]
pub struct Options {
    trials: Vec<Trial>,
    /// The first of them is made even if no probe confirms it.
    is_named: bool,
    may_start_over: bool,
}

impl Options {
    /// Whether only probes can help the request.
    pub fn needs_probes(&self) -> bool {
        !self.trials.is_empty() && !self.is_named
    }
}

impl Negotiation {
    pub fn new(known: Dialect) -> Self {
        Self { known, first: known, dialect: known, ..Self::default() }
    }

    /// Applies those lessons that still hold.
    pub async fn teach<Sent: Future<Output = Reply>>(
        &mut self,
        lessons: Vec<Trial>,
        prober: &Prober<'_, impl Fn(Probe) -> Sent>,
    ) {
        for lesson in lessons {
            if let Some(Verdict::Needed(change)) = prober.known(&lesson).await {
                self.dialect = change.applied_to(self.dialect);
                self.taught.push(lesson);
            }
        }
        self.first = self.dialect;
    }

    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// Whether the lesson has caused a rejection, once the server has accepted the request.
    pub(super) fn has_disproved(&self, lesson: &Trial) -> bool {
        self.has_started_over && self.taught.contains(lesson) && !self.steps.contains(lesson)
    }

    /// `is_repeated` says that an earlier attempt of the request has met the same error, so that it is no accident.
    pub fn options(&self, error: &ServerError, is_repeated: bool, terms: &Terms, body: &[u8]) -> Options {
        let (true, Ok(original)) = (error.is_rejection() && !self.known.is_fixed, terms.read(body)) else {
            return Options::default();
        };
        let written = |dialect: &Dialect| {
            let asks_for_ids = terms.stream && dialect.engine_with_ids().is_some();
            terms.edit(body, dialect).ok().map(|(edited, _)| (edited, asks_for_ids))
        };
        let sent = written(&self.dialect);
        let useful = |changes: Vec<Change>| -> Vec<_> {
            let is_new = |it: &Change| {
                self.steps.iter().all(|step| step.change != *it)
                    && written(&it.applied_to(self.dialect)) != sent
            };
            let changes = changes.into_iter().filter(|it| self.steps.len() < STEPS_MAX && is_new(it));
            changes
                .map(|change| Trial { change, sample: change.sample(&original, terms, &self.known) })
                .collect()
        };
        let is_lasting = error.cause != Cause::Unclear || is_repeated;
        let is_open = is_lasting && !is_clear(error);
        let may_start_over = is_open
            && !self.has_started_over
            && !self.taught.is_empty()
            && written(&self.first) != written(&self.known);
        match useful(Change::named_in(error, terms.shape.limit, &self.dialect)) {
            named if named.is_empty() && is_open => {
                Options { trials: useful(Change::guessed(terms)), is_named: false, may_start_over }
            }
            trials => Options { trials, is_named: is_lasting, may_start_over },
        }
    }

    /// Changes the dialect and returns what has changed, or returns the error that stands.
    pub async fn rejected<Sent: Future<Output = Reply>>(
        &mut self,
        error: Box<ServerError>,
        options: Options,
        prober: &Prober<'_, impl Fn(Probe) -> Sent>,
    ) -> Result<String, Box<ServerError>> {
        let reason = match self.reason.take() {
            Some((earlier, true)) if error.is_rejection() && !error.error.is_context_exceeded() => earlier,
            _ => error,
        };
        let confirmed = self.confirmed(&options, prober).await;
        let name = match confirmed.or(options.trials.first().filter(|_| options.is_named)) {
            Some(trial) => {
                self.dialect = trial.change.applied_to(self.dialect);
                self.steps.push(trial.clone());
                trial.change.name()
            }
            None if options.may_start_over => {
                (self.dialect, self.steps, self.has_started_over) = (self.known, Vec::new(), true);
                "as-written".to_owned()
            }
            None => return Err(reason),
        };
        self.reason = Some((reason, confirmed.is_none() || self.has_started_over));
        Ok(name)
    }

    /// The first option that a probe confirms.
    async fn confirmed<'a, Sent: Future<Output = Reply>>(
        &self,
        options: &'a Options,
        prober: &Prober<'_, impl Fn(Probe) -> Sent>,
    ) -> Option<&'a Trial> {
        let (mut untested, mut unknown) = (Vec::new(), 0);
        for trial in options.trials.iter().filter(|_| !options.is_named) {
            match prober.known(trial).await {
                Some(Verdict::Needed(_)) => return Some(trial),
                Some(_) => {}
                None => untested.push(trial),
            }
        }
        prober.rule_out(&untested, self.dialect).await;
        for trial in &options.trials {
            match prober.verdict(trial, self.dialect).await {
                Verdict::Needed(_) => return Some(trial),
                Verdict::Unknown if unknown + 1 == UNKNOWN_MAX => break,
                Verdict::Unknown => unknown += 1,
                Verdict::Needless => {}
            }
        }
        None
    }
}

/// Whether the error names something that no quirk changes.
fn is_clear(error: &ServerError) -> bool {
    let is_changed = |param: &str| ["messages", "tools", "body"].iter().any(|field| param.starts_with(field));
    let words = error.words();
    error.error.is_context_exceeded()
        || error.error.param.as_deref().is_some_and(|param| !is_changed(param))
        || CLEAR.iter().any(|word| words.contains(word))
}

/// Enough for a server that names one unknown field at a time.
const STEPS_MAX: usize = 8;
/// A server whose probes show nothing is broken or busy, and the client is waiting.
const UNKNOWN_MAX: u32 = 2;
const CLEAR: [&str; 7] =
    ["image", "audio", "too long", "too large", "support tools", "tool choice", "tool_choice"];
