//! Decides how one request is sent again after its server has rejected it.
//!
//! A change is made if the edge's own probe shows that the server needs it, or else if the rejection names it. Nothing
//! is guessed, so a server that rejects at random costs no request its meaning.

use super::Dialect;
use super::change::Change;
use super::lessons::{Lesson, Prober, Reply, Verdict};
use super::probe::Probe;
use crate::terms::Terms;
use openai::reply::{Cause, ServerError};

#[derive(Debug, Default)]
pub struct Negotiation {
    /// The dialect without lessons.
    known: Dialect,
    dialect: Dialect,
    /// The lessons with which the request was first sent.
    taught: Vec<Change>,
    steps: Vec<Change>,
    has_started_over: bool,
    /// The error for the client, if nothing helps, and whether later ones may be the fault of a change.
    reason: Option<(Box<ServerError>, bool)>,
}

/// What may be done about one rejection.
#[derive(Debug, Default)]
pub struct Options {
    /// Each with the fields of the probe that tests it.
    changes: Vec<(Change, Option<String>)>,
    is_named: bool,
    may_start_over: bool,
}

impl Options {
    pub fn may_probe(&self) -> bool {
        !self.changes.is_empty()
    }
}

impl Negotiation {
    pub fn new(known: Dialect) -> Self {
        Self { known, dialect: known, ..Self::default() }
    }

    /// Applies the lessons whose probes had the same fields and values as this request.
    #[must_use]
    pub fn taught(mut self, lessons: &[Lesson], terms: &Terms, body: &[u8]) -> Self {
        let Ok(body) = terms.read(body) else { return self };
        let is_alike = |it: &&Lesson| it.change.sample(&body, terms).as_deref() == Some(&it.sample);
        self.taught = lessons.iter().filter(is_alike).map(|lesson| lesson.change).collect();
        self.dialect = self.taught.iter().fold(self.known, |dialect, change| change.applied_to(dialect));
        self
    }

    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// The lessons that have caused a rejection, once the server has accepted the request.
    pub fn disproved(&self) -> impl Iterator<Item = Change> {
        self.taught.iter().copied().filter(|change| self.has_started_over && !self.steps.contains(change))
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
            let is_new =
                |it: &Change| !self.steps.contains(it) && written(&it.applied_to(self.dialect)) != sent;
            let changes = changes.into_iter().filter(|it| self.steps.len() < STEPS_MAX && is_new(it));
            changes.map(|change| (change, change.sample(&original, terms))).collect()
        };
        let is_lasting = error.cause != Cause::Unclear || is_repeated;
        let is_open = is_lasting && !is_clear(error);
        let may_start_over = is_open && !self.has_started_over && self.taught_changes(&written);
        match useful(Change::named_in(error, terms.shape.limit, &self.dialect)) {
            named if named.is_empty() && is_open => {
                Options { changes: useful(Change::guessed(terms)), is_named: false, may_start_over }
            }
            changes => Options { changes, is_named: is_lasting, may_start_over },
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
        let (mut confirmed, mut unknown) = (None, 0);
        for (change, sample) in &options.changes {
            match prober.verdict(*change, sample.as_deref(), self.dialect).await {
                Verdict::Needed(_) => confirmed = Some(*change),
                Verdict::Unknown => unknown += 1,
                Verdict::Needless => {}
            }
            if confirmed.is_some() || unknown == UNKNOWN_MAX {
                break;
            }
        }
        let named = options.changes.first().filter(|_| options.is_named).map(|(change, _)| *change);
        let name = match confirmed.or(named) {
            Some(change) => {
                self.dialect = change.applied_to(self.dialect);
                self.steps.push(change);
                change.name()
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

    fn taught_changes<T: PartialEq>(&self, written: &impl Fn(&Dialect) -> T) -> bool {
        let taught = self.taught.iter().fold(self.known, |dialect, change| change.applied_to(dialect));
        !self.taught.is_empty() && written(&taught) != written(&self.known)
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
