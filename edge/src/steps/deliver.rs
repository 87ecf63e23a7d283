//! Gets the response of an admitted request to its recipient: from the chosen version, or else from the next
//! alternative of its plan.

use crate::Edge;
use crate::base::refusal::stop::Stop;
use crate::features::cache::lookup::Miss;
use crate::features::guards::screen::GuardedRequest;
use crate::features::guards::screen::watch::OutputFilter;
use crate::steps::admit::{self, plan};
use crate::steps::admitted::Admitted;
use crate::steps::attempts::Attempts;
use crate::steps::authorize::Authorized;
use crate::steps::inference::Inference;
use crate::steps::recipient::Recipient;
use crate::steps::record::Record;
use crate::steps::relay::screen::Screen;
use crate::steps::wait_for_guards::wait_for_guards;
use guard::queue::CallEnd;
use std::mem::take;

pub(crate) async fn deliver(
    edge: &Edge,
    caller: &Authorized,
    (admitted, inference): (&mut Admitted, &mut Inference<'_>),
    mut guarded: Option<Box<GuardedRequest>>,
    miss: &mut Miss<'_>,
    recipient: &mut Recipient<'_>,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    if admitted.stream
        && let Some(client) = recipient.client()
    {
        client.forget_headers();
    }
    loop {
        let mut direct_call = None;
        if guarded.is_some() || caller.guard_model(&admitted.model).is_some() {
            let request = (&*admitted, &inference.body);
            direct_call =
                Box::pin(wait_for_guards(edge, caller, request, guarded.as_deref_mut(), recipient, record))
                    .await?;
        }
        // Otherwise the attempts free it as soon as no resume needs it.
        let body =
            if admitted.has_alternatives() { inference.body.clone() } else { take(&mut inference.body) };
        let relayed = {
            let mut attempts = Attempts::new(edge, admitted, &caller.decision, body);
            let screen = guarded.as_deref_mut().map(|guarded| guarded as &mut dyn Screen);
            inference.protocol.relay(recipient, &mut attempts, screen, record).await
        };
        if let Some(call) = direct_call {
            match relayed {
                Ok(()) => call.end(CallEnd::Answered),
                Err(Stop::Refused(_) | Stop::Engine { .. }) => call.end(CallEnd::Failed),
                Err(Stop::ClientGone) => drop(call),
            }
        }
        let Err(stop) = relayed else { return Ok(()) };
        if let Some(body) = guarded.as_mut().and_then(|guarded| guarded.take_withdrawn()) {
            inference.body = body;
            continue;
        }
        let unreserved = miss.attempts_failed(inference, recipient);
        // A server's error names an input by its place, so it must be about the request that the client has sent.
        let again = if take(&mut admitted.is_partly_cached) && matches!(stop, Stop::Engine { .. }) {
            Ok(())
        } else {
            Box::pin(plan::change(edge, caller, admitted, stop, record)).await
        };
        let Err(stop) = again else {
            if let Some(size) = unreserved {
                Box::pin(admit::reserve_whole(edge, caller, admitted, size, record)).await?;
            }
            continue;
        };
        return Err(match &mut guarded {
            // An error can quote the text that a model has generated.
            Some(guarded) if !admitted.is_passed_through => {
                Box::pin(OutputFilter::check_stop(guarded, admitted, stop)).await
            }
            Some(_) | None => stop,
        });
    }
}
