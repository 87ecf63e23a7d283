//! Asks the control plane's ledger what tenants want to know about their usage.
//!
//! Each question is remembered for some seconds, with its reply or its failure, and their number has a limit. So
//! however often tenants ask, voters get a bounded number of questions from each edge.

use crate::base::refusal::Refusal;
use client::Operator;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use types::Monotonic;
use types::error::chain;
use types::usage::{Question, Usage};

pub(crate) struct Ledger {
    voters: Arc<Operator>,
    calls: Arc<Semaphore>,
    recent: Mutex<Recent<Reply>>,
}

type Reply = Shared<BoxFuture<'static, Option<Arc<Usage>>>>;

/// Oldest first.
struct Recent<T>(VecDeque<(Monotonic, Question, T)>);

impl Ledger {
    pub(crate) fn new(voters: Operator) -> Self {
        Self {
            voters: voters.into(),
            calls: Semaphore::new(CALLS_MAX).into(),
            recent: Mutex::new(Recent(VecDeque::new())),
        }
    }

    pub(crate) async fn ask(&self, question: Question, now: Monotonic) -> Result<Arc<Usage>, Refusal> {
        let reply = self.recent.lock().get_or_ask(question, now, |question| self.call(question.clone()))?;
        reply.await.ok_or(Refusal::UsageUnreachable)
    }

    /// In a task of its own, because others may wait for the reply after the first client has left.
    fn call(&self, question: Question) -> Reply {
        let (voters, calls) = (self.voters.clone(), self.calls.clone());
        let call = async move {
            let _permit = calls.acquire().await;
            let usage = voters.usage(&question).await;
            usage.inspect_err(|error| tracing::debug!(error = chain(error), "cannot read usage")).ok()
        };
        tokio::spawn(timeout(REPLY_MAX, call)).map(|reply| reply.ok()?.ok()?.map(Arc::new)).boxed().shared()
    }
}

impl<T: Clone> Recent<T> {
    fn get_or_ask(
        &mut self,
        question: Question,
        now: Monotonic,
        ask: impl FnOnce(&Question) -> T,
    ) -> Result<T, Refusal> {
        self.0.retain(|(at, ..)| now.since(*at) < REMEMBERED);
        if let Some((.., reply)) = self.0.iter().find(|(_, known, _)| *known == question) {
            return Ok(reply.clone());
        }
        let of_tenant = self.0.iter().filter(|(_, known, _)| known.tenant == question.tenant).count();
        if of_tenant >= TENANT_QUESTIONS_MAX || self.0.len() >= QUESTIONS_MAX {
            return Err(Refusal::UsageReadTooOften { retry_after: REMEMBERED });
        }
        let reply = ask(&question);
        self.0.push_back((now, question, reply.clone()));
        Ok(reply)
    }
}

/// Edges report usage about as often.
const REMEMBERED: Duration = Duration::from_secs(10);
const QUESTIONS_MAX: usize = 256;
/// One for each of its keys that asks, and two for the whole tenant.
const TENANT_QUESTIONS_MAX: usize = 16;
/// Each has connections of its own.
const CALLS_MAX: usize = 4;
/// Long enough for an election.
const REPLY_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use types::KeyId;

    #[test]
    fn tenants_that_poll_cause_few_questions() {
        let (mut recent, start) = (Recent(VecDeque::new()), Monotonic::default());
        let mut poll = |tenants: std::ops::Range<u8>, keys: u8, now| {
            let mut asked = 0;
            for (tenant, key) in tenants.flat_map(|tenant| (0..keys).map(move |key| (tenant, key))) {
                let (tenant, key) = (format!("t{tenant}").parse().ok(), Some(KeyId::from_random([key; 10])));
                let _ =
                    recent.get_or_ask(Question { tenant, key, ..Question::default() }, now, |_| asked += 1);
            }
            asked
        };
        assert_eq!([poll(0..1, 1, start), poll(0..1, 1, start)], [1, 0]);
        assert_eq!(poll(0..1, 200, start), TENANT_QUESTIONS_MAX - 1);
        assert_eq!(poll(1..2, 1, start), 1, "another tenant is not affected");
        assert_eq!(poll(0..200, 200, start + REMEMBERED), QUESTIONS_MAX);
    }
}
