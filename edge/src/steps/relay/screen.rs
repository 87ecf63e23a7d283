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
use std::time::Duration;

pub(crate) trait Screen: Send {
    /// Ends an attempt whose response has waited too long for the verdict on the input. Another follows that verdict.
    fn withdraw(&mut self, admitted: &Admitted) -> Stop;

    fn input_passed<'a>(&'a mut self, admitted: &'a Admitted) -> BoxFuture<'a, Result<(), Stop>>;

    /// If this is false, the response is relayed without the next three.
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

    /// The same for a response with images, or for whole events of one.
    fn check_images<'a>(
        &'a mut self,
        admitted: &'a Admitted,
        part: Bytes,
    ) -> BoxFuture<'a, Result<Bytes, Refusal>>;
}

/// `None` for a request without guards.
pub(crate) type MaybeScreen<'a> = Option<&'a mut (dyn Screen + 'static)>;

/// A response that is not streamed, with what is recorded for it.
pub(crate) struct WholeResponse {
    pub(crate) json: Bytes,
    pub(crate) delivered: Delivered,
    pub(crate) ended: Ended,
}

/// Makes the attempts while the input is checked. A response that begins before the verdict waits for it, briefly.
pub(super) fn beside<'a, T: Send, F: Future<Output = Result<T, Stop>> + Send + 'a>(
    screen: MaybeScreen<'a>,
    admitted: &'a Admitted,
    mut begin: Pin<Box<F>>,
) -> impl Future<Output = Result<T, Stop>> + Unpin + 'a {
    let Some(screen) = screen else { return Either::Left(begin) };
    Either::Right(Box::pin(async move {
        let begun = tokio::select! {
            biased;
            begun = &mut begin => begun?,
            passed = screen.input_passed(admitted) => {
                passed?;
                return begin.await;
            }
        };
        let passed = tokio::time::timeout(SLOT_HELD_MAX, screen.input_passed(admitted)).await;
        passed.unwrap_or_else(|_| Err(screen.withdraw(admitted)))?;
        Ok(begun)
    }))
}

/// With the default timeout, the second call of a guard whose first has hung comes within this.
const SLOT_HELD_MAX: Duration = Duration::from_millis(1500);
