//! What a relay lets the guards of a request do. It is a trait because guards send their own calls through a relay.

use super::delivery::Delivery;
use super::keep_alive::KeepAlive;
use crate::base::outcome::Ended;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::steps::admitted::Admitted;
use crate::steps::recipient::Recipient;
use crate::steps::record::Record;
use crate::steps::response::progress::Delivered;
use bytes::Bytes;
use futures_util::future::{BoxFuture, Either};
use std::pin::Pin;

pub(crate) trait Screen: Send {
    /// Whether no attempt may begin before the input has passed.
    fn holds_attempts(&self) -> bool;

    fn input_passed<'a>(&'a mut self, admitted: &'a Admitted) -> BoxFuture<'a, Result<(), Stop>>;

    /// If this is false, the response is relayed without the next two.
    fn is_about_output(&self) -> bool;

    /// Relays a stream whose head has been sent, to its end.
    fn relay_events<'a>(
        &'a mut self,
        admitted: &'a Admitted,
        delivery: Delivery<'_, 'a>,
        keep_alive: KeepAlive,
        recipient: &'a mut Recipient<'_>,
        record: &'a mut Record<'_>,
    ) -> BoxFuture<'a, Result<(), Stop>>;

    /// Returns what the client gets in place of a whole response.
    fn check_whole<'a>(
        &'a mut self,
        admitted: &'a Admitted,
        response: WholeResponse,
        record: &'a mut Record<'_>,
    ) -> BoxFuture<'a, Result<WholeResponse, Refusal>>;
}

/// `None` for a request without guards.
pub(crate) type MaybeScreen<'a> = Option<&'a mut (dyn Screen + 'static)>;

/// A response that is not streamed, with what is recorded for it.
pub(crate) struct WholeResponse {
    pub(crate) json: Bytes,
    pub(crate) delivered: Delivered,
    pub(crate) ended: Ended,
}

/// Makes the attempts while the input is checked. A response that begins before the verdict waits for it.
pub(super) fn beside<'a, T: Send, F: Future<Output = Result<T, Stop>> + Send + 'a>(
    screen: MaybeScreen<'a>,
    admitted: &'a Admitted,
    begin: Pin<Box<F>>,
) -> impl Future<Output = Result<T, Stop>> + Unpin + 'a {
    let Some(screen) = screen else { return Either::Left(begin) };
    Either::Right(Box::pin(async move {
        if screen.holds_attempts() {
            screen.input_passed(admitted).await?;
        }
        // The attempt is polled first, so that it does not wait while the calls of guards are prepared.
        tokio::try_join!(biased; begin, screen.input_passed(admitted)).map(|(begun, ())| begun)
    }))
}
