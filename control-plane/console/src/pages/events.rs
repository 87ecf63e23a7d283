//! What has happened, as a page lists it: faults first, each with its effects, and routine changes folded.

use crate::latest::CachedValue;
use crate::plot::Axis;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::history::{Episode, Events, Mark, MarkKind};
use operator::scope::Scope;
use serde::Serialize;
use std::borrow::Cow;
use std::cmp::Reverse;
use types::UnixMs;

/// A finding or a mark, as plots and their list show it.
#[derive(Serialize, Default)]
struct Event<'a> {
    kind: &'a str,
    from: UnixMs,
    /// `None` for a mark, and for a finding that has not ended.
    until: Option<UnixMs>,
    text: &'a str,
    by: Option<&'a str>,
    effects: Vec<&'a str>,
    /// Where it begins and ends in a plot, in percent.
    x: [f64; 2],
    number: usize,
    /// False if its number would hide that of the one before.
    is_labelled: bool,
}

/// The events that concern all of these scopes. A change is routine unless a finding has begun with it.
pub(super) fn list(read: &CachedValue<Events>, scopes: &[Scope], axis: Option<&Axis>) -> Value {
    let doubt = Serde(&read.staleness);
    let Some(all) = read.value() else { return context! { doubt, events => Vec::<Value>::new() } };
    let own = scopes.iter().fold(Cow::Borrowed(all), |events, scope| Cow::Owned(events.within(scope)));
    let (routine, notable): (Vec<&Mark>, Vec<&Mark>) =
        own.marks.iter().partition(|mark| mark.kind == MarkKind::Change && !own.is_named(mark));
    let causes = own.findings.iter().filter(|it| {
        it.finding.caused_by.is_none() || !own.findings.iter().any(|other| it.is_effect_of(other))
    });
    let effects = Vec::from_iter(own.findings.iter().filter(|it| it.finding.caused_by.is_some()));
    let mut events = Vec::from_iter(causes.map(|cause| Event::from_episode(cause, &effects)));
    events.extend(notable.into_iter().map(Event::from_mark));
    if let Some(axis) = axis {
        events.retain_mut(|event| event.place(axis));
    }
    events.sort_by_key(Event::rank);
    let left_out = events.drain(events.len().min(EVENTS_MAX)..).count();
    number(&mut events);
    events.sort_by_key(Event::rank);
    context! {
        doubt, left_out, is_read => true, has_all_marks => own.has_all_marks, events => Serde(events),
        routine => Serde(&routine[..routine.len().min(EVENTS_MAX)]), routine_count => routine.len(),
    }
}

/// In the order of time.
fn number(events: &mut [Event<'_>]) {
    events.reverse();
    events.sort_by_key(|event| event.from);
    let mut free_from = 0.0;
    for (number, event) in (1..).zip(events) {
        event.number = number;
        event.is_labelled = event.x[0] >= free_from;
        if event.is_labelled {
            free_from = event.x[0] + LABEL_PERCENT;
        }
    }
}

impl<'a> Event<'a> {
    fn from_episode(episode: &'a Episode, effects: &[&'a Episode]) -> Self {
        Self {
            kind: if episode.finding.is_fault { "fault" } else { "warning" },
            from: episode.since(),
            until: episode.has_ended.then_some(episode.until_unix_ms),
            text: &episode.finding.problem,
            effects: effects
                .iter()
                .filter(|it| it.is_effect_of(episode))
                .map(|it| &*it.finding.problem)
                .collect(),
            ..Self::default()
        }
    }

    fn from_mark(mark: &'a Mark) -> Self {
        Self {
            kind: mark.kind.as_str(),
            from: mark.unix_ms,
            text: &mark.text,
            by: mark.by.as_deref(),
            ..Self::default()
        }
    }

    /// Returns whether it shows in the plot. A warning that spans all of it explains nothing there.
    fn place(&mut self, axis: &Axis) -> bool {
        let lasts = matches!(self.kind, "fault" | "warning");
        let end = if lasts { self.until.unwrap_or(UnixMs(u64::MAX)) } else { self.from };
        self.x = [axis.x(self.from), axis.x(end)];
        self.x[1] > 0.0 && (self.kind != "warning" || self.x != [0.0, 100.0])
    }

    fn rank(&self) -> (bool, Reverse<(UnixMs, usize)>) {
        (self.kind != "fault", Reverse((self.from, self.number)))
    }
}

const EVENTS_MAX: usize = 40;
/// The width of a number on a phone.
const LABEL_PERCENT: f64 = 5.0;
