//! The line of a job is sent until it has a result. This decides its sender, its pauses and its bill.

use crate::Edge;
use crate::base::origin::Origin;
use crate::base::origin::line::Line;
use crate::base::refusal::Refusal;
use crate::steps::authorize::{Credential, Proof};
use crate::steps::request::Kind;
use crate::steps::sender::Sender;
use batch::job::Order;
use routing::NoRoute;
use std::sync::Arc;
use std::time::Duration;
use types::crashes::SuspensionKind;
use types::intent::Limits;
use usage::Record;

/// The sender of one try, if it is let in now. So changes of the tenant apply to a job that runs, and the tries of one that
/// has to wait leave no records.
pub(super) fn sender(edge: &Edge, line: &Arc<Line>, kind: Kind) -> Result<Sender<'static>, Refusal> {
    let proof = proof(edge, &line.order);
    let origin = Origin::Job(line.clone());
    edge.check_again(&proof, origin.clone())?;
    Ok(Sender {
        credential: Credential::Proven(proof),
        origin,
        kind,
        session: None,
        user: None,
        hosted: None,
    })
}

/// What the request that created a job has proven.
pub(super) fn proof(edge: &Edge, order: &Order) -> Proof {
    let Order { key, subject, arrival, response, .. } = order;
    let subject = subject.map(|(id, tokens_per_day)| {
        let all = response.as_ref().and_then(|terms| terms.subject_limits);
        let rule = arrival.as_ref().and_then(|arrival| arrival.rule.clone());
        edge.issuers.limited(id, *key, all.unwrap_or(Limits { tokens_per_day, ..Limits::NONE }), rule)
    });
    Proof { key: *key, subject, hash: None }
}

/// The usage of a try so far.
pub(super) fn bill(edge: &Edge, line: &Line) -> Option<Record> {
    line.bill(&edge.usage_recorder.log)
}

/// While no node serves its version, a failure says nothing about a line.
pub(super) fn is_outage(edge: &Edge, bill: Option<&Record>) -> bool {
    let Some(bill) = bill else { return false };
    // An adapter is billed under a version of its own, and served by the nodes of its base.
    let table = edge.routing_table().ok();
    let base = table.as_ref().and_then(|table| table.models.get(&table.adapters.get(&bill.model)?.base));
    !edge.health().is_served(base.map_or(bill.version, |base| base.version), None, edge.clock.now())
}

/// `None` if this is the result of the line. What passes with time holds it up until the window ends.
/// That includes a missing model, if it `was_known` when the job was admitted.
pub(super) fn pause_after(
    refusal: &Refusal,
    failures: &mut u32,
    is_outage: bool,
    was_known: bool,
) -> Option<Duration> {
    let pause = match refusal {
        Refusal::AttemptsFailed { .. } | Refusal::GuardUnavailable => {
            *failures += u32::from(!is_outage);
            return pause_after_failures(*failures);
        }
        // Engines reject a load in the same way for bad files and for faults that pass. So it gets half of the tries.
        Refusal::UnusableAdapter => {
            *failures += 2;
            return pause_after_failures(*failures);
        }
        Refusal::Suspended | Refusal::KeySuspended | Refusal::SubjectSuspended => Duration::from_secs(1),
        // It would crash two more engines each time that its suspension ends.
        Refusal::AfterCrashes(SuspensionKind::Adapter) => return None,
        Refusal::AfterCrashes(_) => MODEL_CHECKED_EACH,
        // The job is about to be cancelled.
        Refusal::BadKey | Refusal::RevokedKey(..) | Refusal::NoMatchingRule => Duration::from_secs(1),
        Refusal::NoRoute(NoRoute::Residency)
        | Refusal::UnknownModel { .. }
        | Refusal::ModelNotAllowed { .. } => was_known.then_some(MODEL_CHECKED_EACH)?,
        _ => refusal.retry_after()?,
    };
    // An operator may raise the limit before it has room again.
    Some(pause.min(PAUSE_MAX))
}

pub(super) fn pause_after_failures(failures: u32) -> Option<Duration> {
    (failures < FAILURES_MAX).then(|| Duration::from_secs(1 << failures))
}

pub(super) const TOO_LARGE: (&str, &str) = ("response_too_large", "the response is larger than 64 MiB");
const FAILURES_MAX: u32 = 6;
const MODEL_CHECKED_EACH: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(10);
