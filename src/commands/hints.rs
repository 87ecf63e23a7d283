//! Adds to the errors of the library what to type next.

use crate::failure::Problems;
use identity::refusal;
use operator::error::{Changed, Unknown};
use operator::{Error, context};
use std::collections::BTreeSet;
use types::intent::{Fault, Reason};

/// Other errors stay as they are.
pub fn explain(error: anyhow::Error) -> anyhow::Error {
    let next = match (error.downcast_ref(), error.downcast_ref()) {
        (Some(error), _) => next_steps(error),
        (_, Some(error)) => Vec::from_iter(for_context(error)),
        (None, None) => Vec::new(),
    };
    let problems = match error.downcast_ref() {
        Some(Error::Rejected(faults)) => faults.iter().map(ToString::to_string).collect(),
        Some(Error::Unknown(Unknown::Resources(ids))) => {
            ids.iter().map(|id| format!("{id}: not found")).collect()
        }
        _ => vec![format!("{error:#}")],
    };
    if next.is_empty() { error } else { Problems { problems, next }.into() }
}

fn next_steps(error: &Error) -> Vec<String> {
    let step = match error {
        Error::Rejected(faults) => {
            return Vec::from_iter(faults.iter().map(next_step).collect::<BTreeSet<_>>());
        }
        Error::Unavailable { uncertain, .. } => {
            let check = uncertain.map(|changed| match changed {
                Changed::Resources => "rhumb get",
                Changed::Members => "rhumb member list",
                Changed::Access => "rhumb audit list",
            });
            let check = check
                .map(|it| format!("the change may have been made; check with `{it}` before you try again"));
            return [STATUS.to_owned()].into_iter().chain(check).collect();
        }
        Error::NotFound(id) => &format!("`rhumb get {}` lists what exists", id.kind()),
        Error::AwaitsApproval { id } => &format!("a second operator must run `rhumb approval give {id}`"),
        Error::Unknown(Unknown::Resources(_)) => "`rhumb get` lists everything that exists",
        _ => return Vec::new(),
    };
    vec![step.to_owned()]
}

fn for_context(error: &context::Error) -> Option<String> {
    Some(match error {
        context::Error::NotFound(_) => {
            "start a sandbox with `rhumb up`, get credentials for a cluster with `rhumb login`, or give a context file \
             with `--context`"
                .to_owned()
        }
        context::Error::Certificate { fault: refusal::Fault::NotYetValid(_), .. } => {
            "check the clock of this host".to_owned()
        }
        context::Error::Certificate { operator, .. } => format!(
            "ask an admin to run `rhumb operator invite {operator}`; on the host of a voter, `rhumb login` with sudo needs no token"
        ),
        _ => return None,
    })
}

/// What to do about a rejected change.
pub fn next_step(fault: &Fault) -> String {
    let subject = &fault.subject;
    match &fault.reason {
        Reason::Exists => format!("`rhumb get {subject}` shows it; change it with `rhumb apply`"),
        Reason::Removed { .. } => {
            "nothing was changed; `rhumb apply --restore` brings it back from a file that contains it"
                .to_owned()
        }
        Reason::Stale { .. } => {
            format!("it was changed in the meantime; check it with `rhumb get {subject}` and try again")
        }
        Reason::NotFound => {
            let kind = subject.split('/').next().unwrap_or_default();
            format!("`rhumb get {kind}` lists what exists")
        }
        Reason::Unknown { id } => {
            let kind = id.split('/').next().unwrap_or_default();
            format!("`rhumb get {kind}` lists what exists; if {id} is right, create it first")
        }
        Reason::InUse { by, .. } => format!("nothing was changed; change or remove {by} first"),
        Reason::TooMany { .. } if fault.field == "changes" => {
            "nothing was changed; `rhumb apply --in-parts` takes more".to_owned()
        }
        Reason::Immutable if subject.starts_with("version/") => {
            format!("nothing was changed; versions are immutable, see `rhumb get {subject}`")
        }
        Reason::Shrink { .. } => "nothing was changed; to remove this much, add `--expect-shrink`".to_owned(),
        Reason::Contradicts { .. } => "nothing was changed; correct one of the two and try again".to_owned(),
        Reason::Missing
        | Reason::Malformed { .. }
        | Reason::OutOfRange { .. }
        | Reason::Zero
        | Reason::Duplicate
        | Reason::Taken { .. }
        | Reason::Immutable
        | Reason::TooMany { .. }
        | Reason::Denied { .. }
        | Reason::OldSequence { .. } => "nothing was changed; correct it and try again".to_owned(),
    }
}

const STATUS: &str = "`rhumb status`, with the same `--context` or `--data`, shows which voters respond; requests are \
                    served without them";
