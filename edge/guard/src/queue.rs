//! Orders the calls of one guard model at an edge: by class, and within a class fairly among tenants, by bytes.
//!
//! A [`window`] bounds what the model has at once, so a flood waits here, where others can pass it. The queue also tells a
//! model that has failed from one that is busy, since only a failure may open a guard.

mod window;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;
use types::{Monotonic, Priority, TenantName};
use window::Window;

#[derive(Debug, Default)]
pub struct Queue {
    window: Window,
    checks: Lane,
    /// A direct call cannot be split, so these have a lane of their own, and half of the window at most.
    direct: Lane,
    /// For each class, the tag of the call that was sent last.
    clocks: BTreeMap<Priority, u64>,
    waiting: BTreeMap<CallId, Call>,
    running: BTreeMap<CallId, Running>,
    last_id: u64,
    answers: u64,
    answered_at: Monotonic,
    /// When the latest abandoned call was sent, and until when such calls may keep the model busy.
    abandoned: Option<(Monotonic, Monotonic)>,
    /// How long the latest check has taken.
    latest: Duration,
    /// Up to two tenants whose calls were late since the model has last responded.
    late: BTreeSet<TenantName>,
    /// Until when the model may be working on checks that were given up after a single timeout.
    crowded_until: Monotonic,
    /// Until when the model counts as hung, because it has answered nothing for the whole time of a check. That
    /// must be one whose text may pass, since for others nobody rules out load.
    hung_until: Monotonic,
    /// Since when other queues are told of direct calls here, and until when at least.
    announced: Range<Monotonic>,
}

#[derive(Debug, Clone)]
pub struct Call {
    pub tenant: TenantName,
    pub class: Priority,
    pub purpose: Purpose,
    pub bytes: usize,
    /// That of its guard.
    pub timeout: Duration,
    /// Its guard lets the text pass if the model fails.
    pub may_pass: bool,
    /// The longest timeout of all guards with its model, if one of them lets texts pass.
    pub model_timeout: Option<Duration>,
}

/// Among the calls of one tenant, an earlier variant goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    Output,
    Input,
    /// A client's own request for the model.
    Direct,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallEnd {
    Answered,
    /// By a second server. The calls behind it at the first have come no nearer.
    AnsweredElsewhere,
    /// Its [deadline](Queue::deadline) has passed.
    Late,
    Failed,
    /// Nobody waits for it any more, and the model may still be working on it.
    Abandoned,
    /// The model has not got it.
    Withdrawn,
}

#[derive(Debug, Default)]
struct Lane {
    backlogs: BTreeMap<(Priority, TenantName), Backlog>,
    order: BTreeSet<Turn>,
    running_bytes: usize,
}

/// A class, a tag and a tenant. The tag is the clock of the class when the tenant's next call would be done, if all
/// tenants were served byte by byte.
type Turn = (Reverse<Priority>, u64, TenantName);

#[derive(Debug)]
struct Backlog {
    tag: u64,
    calls: BTreeSet<(Purpose, CallId)>,
}

#[derive(Debug)]
struct Running {
    call: Call,
    sent: Monotonic,
    /// When it was sent, or when the model has last answered a call that was in its way.
    since: Monotonic,
    /// The model has had other calls at the same time.
    is_crowded: bool,
    /// How many calls the model had answered when this one was sent.
    answers: u64,
}

impl Queue {
    pub fn join(&mut self, mut call: Call) -> CallId {
        self.last_id += 1;
        let id = CallId(self.last_id);
        call.bytes = call.bytes.max(CALL_BYTES_MIN);
        let tag = self.clocks.get(&call.class).unwrap_or(&0) + call.bytes as u64;
        let Lane { backlogs, order, .. } = self.lane(call.purpose);
        let backlog = backlogs.entry((call.class, call.tenant.clone())).or_insert_with(|| {
            order.insert((Reverse(call.class), tag, call.tenant.clone()));
            Backlog { tag, calls: BTreeSet::new() }
        });
        backlog.calls.insert((call.purpose, id));
        self.waiting.insert(id, call);
        id
    }

    /// The next call that may be sent now.
    pub fn start_next(&mut self, now: Monotonic) -> Option<CallId> {
        let half = self.window.bytes() / 2;
        let bytes = |id: &CallId| self.waiting[id].bytes;
        let check = self.checks.first();
        let direct = self.direct.first().filter(|(turn, id)| {
            self.direct.has_room(bytes(id), half) && check.is_none_or(|(first, _)| *turn < first)
        });
        let room = self.window.bytes() - self.direct.running_bytes.min(half);
        let (&(_, tag, _), id) = direct.or(check.filter(|(_, id)| self.checks.has_room(bytes(id), room)))?;
        let clock = self.clocks.entry(self.waiting[&id].class).or_default();
        *clock = tag.max(*clock);
        let call = self.leave(id, true)?;
        self.lane(call.purpose).running_bytes += call.bytes;
        // Only the first can have been alone.
        let is_crowded = self.running.values_mut().next().map(|first| first.is_crowded = true).is_some()
            || now < self.crowded_until;
        self.running.insert(id, Running { call, sent: now, since: now, is_crowded, answers: self.answers });
        Some(id)
    }

    /// Ends a call that runs or waits. Returns the waiting checks that fail with it: otherwise a model that hangs would fail
    /// them one after another.
    pub fn end(&mut self, id: CallId, end: CallEnd, now: Monotonic) -> Vec<CallId> {
        self.leave(id, false);
        let Some(Running { call, sent, answers, .. }) = self.running.remove(&id) else { return Vec::new() };
        let is_direct = call.purpose == Purpose::Direct;
        let took = matches!(end, CallEnd::Answered | CallEnd::AnsweredElsewhere).then(|| now.since(sent));
        let in_flight = self.checks.running_bytes + 2 * self.direct.running_bytes;
        self.lane(call.purpose).running_bytes -= call.bytes;
        let is_check = !is_direct && end != CallEnd::Withdrawn;
        // A direct call may be slow for its size alone.
        if is_check || took.is_some_and(|took| took < call.timeout / 2) {
            self.window.adapt(call.bytes, in_flight, took, call.timeout);
        }
        // The client's next call need not wait again.
        if is_direct && took.is_some() {
            self.announced.end = self.announced.end.max(now + HEARD_AFTER);
        }
        if is_check {
            self.latest = now.since(sent);
        }
        if took.is_some() {
            self.note_answer(now);
        } else if end == CallEnd::Late && call.may_pass && answers == self.answers {
            self.hung_until = now + HUNG_FOR;
        }
        match end {
            CallEnd::Answered => {
                self.late.clear();
                self.abandoned.take_if(|(earlier, _)| *earlier < sent);
                for later in self.running.values_mut().filter(|it| is_direct || sent <= it.sent) {
                    later.since = now;
                }
            }
            CallEnd::Late => {
                if !call.may_pass {
                    self.crowded_until = self.crowded_until.max(sent + call.timeout * CROWDED_TIMEOUTS);
                }
                return self.fail_with(&call);
            }
            CallEnd::Abandoned => {
                let before = self.abandoned.map_or(sent, |(_, until)| until.max(sent));
                // The window has bounded the checks, so their times do not add up.
                let until = if is_direct { before + call.time_max() } else { before.max(now + call.timeout) };
                self.abandoned = Some((sent, until.min(now + WAIT_MAX)));
                if is_direct {
                    self.announced.end = self.announced.end.max(until.min(now + WAIT_MAX));
                }
            }
            CallEnd::AnsweredElsewhere | CallEnd::Failed | CallEnd::Withdrawn => {}
        }
        Vec::new()
    }

    /// Records that the model works. [`Self::end`] does that itself, except for the loser of a second call.
    pub fn note_answer(&mut self, now: Monotonic) {
        self.answers += 1;
        self.answered_at = now;
        self.hung_until = Monotonic::default();
    }

    /// When a check that runs is late. Its time begins once the model is done with the calls in its way.
    ///
    /// A model may work on all its calls at once, and answer none for a while. So a check whose text may pass
    /// gets more time, unless it was alone.
    ///
    /// A slow text looks like a hang, and a server works on after its caller has left. So if a hang would let texts pass,
    /// checks are not given up before the slowest text would be done, unless the model is known to hang. That time
    /// counts from its last answer to any call, since servers need not answer in order.
    pub fn deadline(&self, id: CallId) -> Option<Monotonic> {
        let Running { call, is_crowded, sent, .. } = self.running.get(&id)?;
        let timeouts = if call.may_pass && *is_crowded { CROWDED_TIMEOUTS } else { 1 };
        let begins = self.begins(id)?;
        let mut deadline = begins + call.timeout * timeouts;
        if let Some(timeout) = call.model_timeout
            && *sent >= self.hung_until
        {
            let silent_since = begins.max(self.answered_at.min(*sent + WAIT_MAX));
            deadline = deadline.max(silent_since + SLOW_TEXT_MAX.min(timeout * SLOW_TEXT_TIMEOUTS));
        }
        Some(deadline)
    }

    /// When a check that runs is sent to a second server too. Any earlier, that would double the work of a busy model.
    pub fn second_call_at(&self, id: CallId) -> Option<Monotonic> {
        Some(self.begins(id)? + self.running.get(&id)?.call.timeout * 3 / 5)
    }

    fn begins(&self, id: CallId) -> Option<Monotonic> {
        let direct = self.running.values().filter(|it| it.call.purpose == Purpose::Direct);
        let busy_until = direct.map(|it| it.sent + it.call.time_max()).chain(self.abandoned.map(|it| it.1));
        Some(busy_until.fold(self.running.get(&id)?.since, Monotonic::max))
    }

    /// Whether the model has had other calls while this one ran.
    pub fn is_crowded(&self, id: CallId) -> bool {
        self.running.get(&id).is_some_and(|it| it.is_crowded)
    }

    /// Whether load explains that a check which runs is about to end in this way.
    ///
    /// A direct or an abandoned call can explain any failure. Responses to other calls explain only a delay.
    pub fn is_from_load(&self, id: CallId, end: CallEnd, now: Monotonic) -> bool {
        let is_overtaken = self.running.get(&id).is_some_and(|it| self.answers > it.answers);
        self.direct.running_bytes > 0
            || self.abandoned.is_some_and(|(_, until)| now < until)
            || end == CallEnd::Late && is_overtaken
    }

    /// Notes a direct call that is about to join, and returns how long it must wait before that.
    ///
    /// One that exceeds its part of the window can make checks of other edges late, so they must hear of it first.
    pub fn announce(&mut self, bytes: usize, now: Monotonic) -> Duration {
        if !self.has_direct_calls(now) {
            self.announced = now..now;
        }
        if bytes <= self.window.bytes() / 2 {
            return Duration::ZERO;
        }
        let joins = now.max(self.announced.start + HEARD_AFTER);
        self.announced.end = self.announced.end.max(joins + JOINS_WITHIN);
        joins.since(now)
    }

    /// Whether other queues, here and at other edges, must expect that the model works on a direct call of this one.
    pub fn has_direct_calls(&self, now: Monotonic) -> bool {
        self.direct.running_bytes > 0 || !self.direct.order.is_empty() || now < self.announced.end
    }

    /// How many calls the model has answered.
    pub fn answers(&self) -> u64 {
        self.answers
    }

    /// Whether the model answers so quickly that an engine may begin while it checks the prompt.
    pub fn is_quick(&self) -> bool {
        self.latest <= QUICK_MAX
    }

    /// One tenant's text may be slow by itself, so others fail only after a second tenant was late. A text passes only
    /// with one that may pass too, since for others nobody has ruled out load.
    fn fail_with(&mut self, late: &Call) -> Vec<CallId> {
        if self.late.len() < 2 {
            self.late.insert(late.tenant.clone());
        }
        let fails = |call: &Call| {
            call.purpose != Purpose::Direct
                && (late.may_pass || !call.may_pass)
                && call.timeout <= late.timeout
                && (call.tenant == late.tenant || self.late.len() > 1)
        };
        let failed = Vec::from_iter(self.waiting.iter().filter(|(_, call)| fails(call)).map(|(id, _)| *id));
        for id in &failed {
            self.leave(*id, false);
        }
        failed
    }

    /// Takes out a call that waits. If it `is_sent`, its tenant gets its next turn.
    fn leave(&mut self, id: CallId, is_sent: bool) -> Option<Call> {
        let call = self.waiting.remove(&id)?;
        let lane = if call.purpose == Purpose::Direct { &mut self.direct } else { &mut self.checks };
        let key = (call.class, call.tenant.clone());
        let mut backlog = lane.backlogs.remove(&key)?;
        backlog.calls.remove(&(call.purpose, id));
        lane.order.remove(&(Reverse(call.class), backlog.tag, call.tenant.clone()));
        if let Some((_, next)) = backlog.calls.first() {
            if is_sent {
                backlog.tag = self.clocks[&call.class] + self.waiting[next].bytes as u64;
            }
            lane.order.insert((Reverse(call.class), backlog.tag, call.tenant.clone()));
            lane.backlogs.insert(key, backlog);
        }
        Some(call)
    }

    fn lane(&mut self, purpose: Purpose) -> &mut Lane {
        if purpose == Purpose::Direct { &mut self.direct } else { &mut self.checks }
    }
}

impl Call {
    /// How long a model that works may need for it: a timeout for each KiB.
    fn time_max(&self) -> Duration {
        self.timeout
            .saturating_mul(u32::try_from(self.bytes.div_ceil(1024)).unwrap_or(u32::MAX))
            .min(WAIT_MAX)
    }
}

impl Lane {
    fn first(&self) -> Option<(&Turn, CallId)> {
        let turn @ (Reverse(class), _, tenant) = self.order.first()?;
        Some((turn, self.backlogs.get(&(*class, tenant.clone()))?.calls.first()?.1))
    }

    fn has_room(&self, bytes: usize, room: usize) -> bool {
        self.running_bytes == 0 || self.running_bytes + bytes <= room
    }
}

/// The longest wait for a verdict. Verdicts are remembered, so a client that tries again continues where this has ended.
pub const WAIT_MAX: Duration = Duration::from_secs(120);
/// What a call costs besides its text.
const CALL_BYTES_MIN: usize = 128;
/// The window keeps calls within half of their timeout, and dense text has up to four times the tokens of prose.
const CROWDED_TIMEOUTS: u32 = 3;
/// The time of the slowest text. Prose takes half of a timeout, and four times its tokens take up to 16 times as long.
const SLOW_TEXT_TIMEOUTS: u32 = 8;
/// The limit of that time, so that a hang lets a text pass well within [`WAIT_MAX`].
const SLOW_TEXT_MAX: Duration = Duration::from_secs(30);
/// How long a hang is remembered without another late check. The canary of a guard that is in use comes sooner.
const HUNG_FOR: Duration = Duration::from_secs(60);
/// An edge reports to its voter, that tells the other voters, and they brief their edges, each once a second.
const HEARD_AFTER: Duration = Duration::from_secs(3);
/// How late a timer may be.
const JOINS_WITHIN: Duration = Duration::from_millis(500);
const QUICK_MAX: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests;
