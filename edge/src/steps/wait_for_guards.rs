//! Lets a request wait for the model of a guard before it takes a slot, and before the time for its first token begins.

use crate::Edge;
use crate::base::demand::Counted;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::guards::queues::DirectCall;
use crate::features::guards::screen::GuardedRequest;
use crate::steps::admitted::Admitted;
use crate::steps::authorize::Authorized;
use crate::steps::recipient::Recipient;
use crate::steps::record::Record;
use crate::steps::relay::keep_alive::KeepAlive;
use bytes::Bytes;
use guard::queue::{Call, Purpose, WAIT_MAX};
use std::pin::pin;

/// Waits for a verdict that will take long. A request for the model of a guard then waits for its own turn there.
pub(crate) async fn wait_for_guards(
    edge: &Edge,
    caller: &Authorized,
    (admitted, body): (&Admitted, &Bytes),
    guarded: Option<&mut GuardedRequest>,
    recipient: &mut Recipient<'_>,
    record: &mut Record<'_>,
) -> Result<Option<Box<DirectCall>>, Stop> {
    let waiting = pin!(async {
        if let Some(guarded) = guarded {
            // More replicas of its own model would not shorten this.
            let _paused = admitted.counted.as_ref().map(Counted::pause);
            guarded.before_attempts(admitted, body).await?;
        }
        Ok(join_queue(edge, caller, admitted, body.len()).await?)
    });
    let mut keep_alive = KeepAlive::for_response(edge, admitted, recipient, record.request_id());
    let waited = keep_alive.during(recipient, waiting).await;
    if recipient.has_begun() {
        record.kept_alive();
    }
    waited?
}

/// `None` unless the request is for the model of a guard.
async fn join_queue(
    edge: &Edge,
    caller: &Authorized,
    admitted: &Admitted,
    bytes: usize,
) -> Result<Option<Box<DirectCall>>, Refusal> {
    let Some(model) = caller.guard_model(&admitted.model) else { return Ok(None) };
    let queue = {
        let table = edge.routing_table()?;
        let regions = table.regions_for(admitted.model.as_str(), &caller.tenant, caller.regions());
        edge.guard_queues.get(&table, (&admitted.model, admitted.version), regions.as_deref(), edge.clock)
    };
    let bytes = if admitted.is_passed_through { bytes } else { bytes + GENERATION_BYTES };
    let until_heard = queue.announce(bytes);
    if model.may_pass && !until_heard.is_zero() && !edge.guard_queues.is_alone() {
        let _paused = admitted.counted.as_ref().map(Counted::pause);
        tokio::time::sleep(until_heard).await;
    }
    let tenant = caller.tenant.clone();
    let mut ticket = queue.join(Call {
        tenant,
        class: admitted.priority,
        purpose: Purpose::Direct,
        bytes,
        timeout: model.timeout,
        may_pass: false,
        model_timeout: None,
    });
    let _waiting = (admitted.counted.as_ref().map(Counted::waiting), edge.metrics.guard_queued_calls.guard());
    match tokio::time::timeout(WAIT_MAX, ticket.wait_for_turn()).await {
        Ok(true) => Ok(Some(Box::new(DirectCall::new(ticket)))),
        Ok(false) | Err(_) => Err(Refusal::GuardBusy),
    }
}

/// What a chat counts besides its prompt. It may keep a slot for long, so few of them run at once.
const GENERATION_BYTES: usize = 8 << 10;
