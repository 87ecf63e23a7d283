//! Goes on reading a stream while a guard checks it, so that its server is free as soon as that has finished.

use crate::base::memory::CountedBytes;
use crate::steps::relay::delivery::{Delivery, Lost};
use crate::steps::response::progress::Delivered;
use futures_util::StreamExt;
use futures_util::stream::{BoxStream, unfold};
use std::collections::VecDeque;
use std::pin::pin;

pub(super) struct ReadAhead<'a> {
    /// It keeps a read that has begun. That must not be cancelled, since it may be resuming the response.
    upstream: BoxStream<'a, Result<Arrived, Lost>>,
    waiting: VecDeque<Result<Arrived, Lost>>,
    /// The size of what waits.
    counted: CountedBytes,
}

/// Some events, and how far the response has come with them.
pub(super) struct Arrived {
    pub(super) events: Vec<u8>,
    pub(super) delivered: Delivered,
    pub(super) is_complete: bool,
}

impl<'a> ReadAhead<'a> {
    pub(super) fn new(delivery: &'a mut Delivery<'_, '_>, counted: CountedBytes) -> Self {
        let upstream = unfold(Some((delivery, true)), |state| async move {
            let (delivery, is_first) = state?;
            if !is_first && let Err(lost) = delivery.advance().await {
                return Some((Err(lost), None));
            }
            let progress = delivery.progress();
            let is_complete = progress.is_complete();
            let arrived =
                Arrived { events: progress.take_events(), delivered: progress.delivered(), is_complete };
            if is_complete {
                delivery.free_slot();
            }
            Some((Ok(arrived), (!is_complete).then_some((delivery, false))))
        });
        Self {
            upstream: upstream.chain(futures_util::stream::pending()).boxed(),
            waiting: VecDeque::new(),
            counted,
        }
    }

    /// Never returns after the last events, or after a loss.
    pub(super) async fn next(&mut self) -> Result<Arrived, Lost> {
        if self.waiting.is_empty() {
            return self.read().await;
        }
        // Much may have piled up.
        tokio::task::coop::consume_budget().await;
        let first = self.waiting.pop_front().expect("it is not empty");
        self.counted.set(self.counted.bytes() - bytes(&first));
        first
    }

    /// Reads until the check is done, as far as the tenant has room.
    pub(super) async fn during<T>(&mut self, check: impl Future<Output = T>) -> T {
        let mut check = pin!(check);
        while self.counted.bytes() < BYTES_MAX && self.counted.can_spare(0) {
            let arrived = tokio::select! {
                biased;
                done = &mut check => return done,
                arrived = self.read() => arrived,
            };
            self.counted.set(self.counted.bytes() + bytes(&arrived));
            self.waiting.push_back(arrived);
        }
        check.await
    }

    async fn read(&mut self) -> Result<Arrived, Lost> {
        self.upstream.next().await.expect("it never ends")
    }
}

fn bytes(arrived: &Result<Arrived, Lost>) -> usize {
    size_of_val(arrived) + arrived.as_ref().map_or(0, |arrived| arrived.events.capacity())
}

/// The events of some 30,000 tokens.
const BYTES_MAX: usize = 16 << 20;
