//! What was found, and how it is explained to an engineer.

use crate::record::{Call, Change, Content, History, Key, Operation, Outcome, Selection, Update, Value};
use std::fmt;
use types::Monotonic;
use types::intent::{Expect, Revision};

/// A broken promise, and the fewest things that prove it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contradiction {
    pub broken: Broken,
    pub between: Vec<Part>,
}

/// One thing that was recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// By its index in the history.
    Operation(usize),
    Update {
        subscriber: usize,
        update: usize,
    },
}

/// The promise that was broken.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Broken {
    /// There is another incarnation.
    Refounded,
    SharedRevision {
        revision: Revision,
    },
    /// One write is seen at two revisions.
    AppliedTwice {
        key: Key,
        first: Revision,
        second: Revision,
    },
    RefusedButApplied {
        key: Key,
    },
    NeverWritten {
        key: Key,
        value: Value,
    },
    /// A write got a revision that had been seen before the write began.
    WentBack {
        known: Revision,
        revision: Revision,
    },
    Stale {
        known: Revision,
        revision: Revision,
    },
    OutOfTurn {
        revision: Revision,
        next: Revision,
    },
    /// A response or an update lacks a write that it must include.
    Missing {
        key: Key,
        expected: Option<Value>,
        seen: Option<Value>,
    },
    /// A response or an update includes a write that is newer than its revision.
    Early {
        key: Key,
    },
    Repeated {
        key: Key,
        before: Revision,
    },
    NotNewer {
        before: Revision,
        revision: Revision,
    },
    WronglyAccepted {
        fault: String,
    },
    WronglyRefused {
        fault: String,
    },
    VotersDiffer {
        key: Key,
        voters: [u64; 2],
        texts: [Option<String>; 2],
    },
}

impl Contradiction {
    pub(crate) fn new(broken: Broken, between: impl IntoIterator<Item = Part>) -> Self {
        let mut parts: Vec<Part> = Vec::new();
        for part in between {
            if !parts.contains(&part) {
                parts.push(part);
            }
        }
        Self { broken, between: parts }
    }

    /// Orders contradictions by how well they explain what went wrong.
    pub(crate) fn rank(&self, history: &History) -> (u8, usize, Monotonic, &Broken) {
        let consequence = match self.broken {
            // When the log is wrong, responses are wrong too.
            Broken::Refounded
            | Broken::SharedRevision { .. }
            | Broken::AppliedTwice { .. }
            | Broken::WentBack { .. } => 0,
            // Whether a precondition held depends on all writes before.
            Broken::WronglyAccepted { .. } | Broken::WronglyRefused { .. } => 2,
            _ => 1,
        };
        let last = self.between.iter().map(|part| part.time(history)).max();
        (consequence, self.between.len(), last.unwrap_or_default(), &self.broken)
    }

    /// One sentence, and then a line for each operation that proves it.
    pub fn explain(&self, history: &History) -> String {
        let parts = self.between.iter().map(|part| format!("\n  - {}", part.explain(history)));
        format!("{}:{}", self.broken, parts.collect::<String>())
    }
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refounded => {
                write!(
                    f,
                    "the voters founded the cluster again, so everything that was written before is lost"
                )
            }
            Self::SharedRevision { revision } => {
                write!(f, "two writes have revision {revision}, so one of them replaced the other in the log")
            }
            Self::AppliedTwice { key, first, second } => write!(
                f,
                "a write was applied twice: {key} has its value at revision {second}, but the write has revision {first}"
            ),
            Self::RefusedButApplied { key } => {
                write!(f, "a write was refused, but {key} has its value")
            }
            Self::NeverWritten { key, value } => write!(f, "{key} has value {value}, which no client wrote"),
            Self::WentBack { known, revision } => write!(
                f,
                "the log went back: revision {known} had been seen before a write began that got revision {revision}"
            ),
            Self::Stale { known, revision } => write!(
                f,
                "a read is stale: it answers from revision {revision}, although revision {known} had been seen before \
                 it began"
            ),
            Self::OutOfTurn { revision, next } => write!(
                f,
                "a write without an answer was applied at revision {revision}, after the next write of the same client \
                 had been applied at revision {next}"
            ),
            Self::Missing { key, expected, seen } => {
                write!(f, "a write is missing: {key} should {}, but {}", Should(*expected), Does(*seen))
            }
            Self::Early { key } => write!(f, "{key} has a value from a later revision"),
            Self::Repeated { key, before } => {
                write!(f, "a subscriber received {key} again, which had not changed since revision {before}")
            }
            Self::NotNewer { before, revision } => write!(
                f,
                "a subscriber went back: it had revision {before} and then received revision {revision}"
            ),
            Self::WronglyAccepted { fault } => {
                write!(f, "a write was accepted although it should have been refused: {fault}")
            }
            Self::WronglyRefused { fault } => {
                write!(f, "a write was refused for a reason that did not exist: {fault}")
            }
            Self::VotersDiffer { key, voters: [a, b], texts: [one, other] } => {
                let text = |text: &Option<String>| text.clone().unwrap_or_else(|| "nothing".to_owned());
                write!(
                    f,
                    "voters {a} and {b} differ at the same revision: {key} is {} on {a} and {} on {b}",
                    text(one),
                    text(other)
                )
            }
        }
    }
}

impl History {
    /// Everything that was recorded, in order, for a look at what happened around a contradiction.
    pub fn describe(&self) -> String {
        let operations = (0..self.operations.len()).map(Part::Operation);
        let updates = self.subscribers.iter().enumerate().flat_map(|(subscriber, all)| {
            (0..all.updates.len()).map(move |update| Part::Update { subscriber, update })
        });
        let mut parts: Vec<Part> = operations.chain(updates).collect();
        parts.sort_by_key(|part| part.time(self));
        parts.iter().map(|part| part.explain(self) + "\n").collect()
    }
}

struct Should(Option<Value>);

impl fmt::Display for Should {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(value) => write!(f, "be {value}"),
            None => f.write_str("not exist"),
        }
    }
}

struct Does(Option<Value>);

impl fmt::Display for Does {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(value) => write!(f, "is {value}"),
            None => f.write_str("does not exist"),
        }
    }
}

impl Part {
    fn time(self, history: &History) -> Monotonic {
        match self {
            Self::Operation(at) => history.operations[at].ended,
            Self::Update { subscriber, update } => history.subscribers[subscriber].updates[update].at,
        }
    }

    fn explain(self, history: &History) -> String {
        match self {
            Self::Operation(at) => operation(&history.operations[at]),
            Self::Update { subscriber, update: at } => {
                let Update { at, position, content } = &history.subscribers[subscriber].updates[at];
                let content = match content {
                    Content::Snapshot(resources) => format!("a snapshot of {} resources", resources.len()),
                    Content::Changes { put, deleted } => {
                        let put = put.iter().map(|seen| format!("{} = {}", seen.key, seen.value));
                        list(put.chain(deleted.iter().map(|key| format!("{key} deleted"))))
                    }
                };
                let at = seconds(*at);
                format!("subscriber {subscriber} received at {at}: {content}; revision {}", position.revision)
            }
        }
    }
}

fn operation(operation: &Operation) -> String {
    let Operation { client, began, ended, call } = operation;
    let (began, ended) = (seconds(*began), seconds(*ended));
    match call {
        Call::Write { changes, outcome } => {
            let outcome = match outcome {
                Outcome::Written(position) => format!("acknowledged with revision {}", position.revision),
                Outcome::Refused(_) => "refused".to_owned(),
                Outcome::Unknown => "no answer".to_owned(),
            };
            let changes = list(changes.iter().map(change));
            format!("client {client} wrote from {began} to {ended}: {changes}; {outcome}")
        }
        Call::Read { selection, position, resources } => {
            let what = match selection {
                Selection::Everything => "everything".to_owned(),
                Selection::These(keys) => {
                    list(keys.iter().map(|key| match resources.iter().find(|seen| seen.key == *key) {
                        Some(seen) => format!("{key} = {}", seen.value),
                        None => format!("{key} does not exist"),
                    }))
                }
            };
            format!("client {client} read from {began} to {ended}: {what}; revision {}", position.revision)
        }
    }
}

fn change(change: &Change) -> String {
    let expect = match change.expect {
        Expect::Anything => String::new(),
        Expect::Absent | Expect::AbsentOrRemoved => " if it does not exist".to_owned(),
        Expect::Revision(revision) => format!(" if it has revision {revision}"),
    };
    match change.put {
        Some(value) => format!("{} = {value}{expect}", change.key),
        None => format!("delete {}{expect}", change.key),
    }
}

/// As many parts as fit into a line.
fn list(parts: impl Iterator<Item = String>) -> String {
    let parts: Vec<String> = parts.collect();
    let shown = parts[..parts.len().min(SHOWN_MAX)].join(", ");
    match parts.len() {
        0 => "nothing".to_owned(),
        count if count > SHOWN_MAX => format!("{shown} and {} more", count - SHOWN_MAX),
        _ => shown,
    }
}

fn seconds(at: Monotonic) -> String {
    format!("{:.3} s", at.since(Monotonic::default()).as_secs_f64())
}

const SHOWN_MAX: usize = 6;
