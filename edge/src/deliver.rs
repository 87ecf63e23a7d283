//! Gets the response of an admitted request to its recipient: from the chosen version, or else from the next
//! alternative of its plan.

use crate::Edge;
use crate::admit::plan;
use crate::admitted::Admitted;
use crate::attempts::Attempts;
use crate::authorize::Authorized;
use crate::cached::Miss;
use crate::inference::Inference;
use crate::recipient::Recipient;
use crate::refusal::stop::Stop;
use crate::relay::screen::Screen;
use crate::request_record::Record;
use crate::screen::GuardedRequest;
use crate::screen::watch::OutputFilter;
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
        // Otherwise the attempts free it as soon as no resume needs it.
        let body =
            if admitted.has_alternatives() { inference.body.clone() } else { take(&mut inference.body) };
        let relayed = {
            let mut attempts = Attempts::new(edge, admitted, &caller.decision, body);
            let screen = guarded.as_deref_mut().map(|guarded| guarded as &mut dyn Screen);
            inference.protocol.relay(recipient, &mut attempts, screen, record).await
        };
        let Err(stop) = relayed else { return Ok(()) };
        miss.attempts_failed(inference, recipient);
        // A server's error names an input by its place, so it must be about the request that the client has sent.
        if take(&mut admitted.is_partly_cached) && matches!(stop, Stop::Engine { .. }) {
            continue;
        }
        let Err(stop) = Box::pin(plan::change(edge, caller, admitted, stop, record)).await else { continue };
        return Err(match &mut guarded {
            Some(guarded) => Box::pin(OutputFilter::check_stop(guarded, admitted, stop)).await,
            None => stop,
        });
    }
}
