//! Requests of an operator, for faults, which block.

use client::Operator;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

pub(crate) struct Operating {
    runtime: Runtime,
    operator: Operator,
}

impl Operating {
    pub(super) fn new(runtime: Runtime, operator: Operator) -> Self {
        Self { runtime, operator }
    }

    pub(crate) fn once<T>(&self, ask: impl AsyncFn(&Operator) -> anyhow::Result<T>) -> anyhow::Result<T> {
        self.runtime.block_on(ask(&self.operator))
    }

    /// Asks until it succeeds. Returns the last error if it does not.
    pub(crate) fn eventually<T>(
        &self,
        patience: Duration,
        ask: impl AsyncFn(&Operator) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let began = Instant::now();
        loop {
            let answer = self.once(&ask);
            if answer.is_ok() || began.elapsed() >= patience {
                return answer;
            }
            std::thread::sleep(BETWEEN_REQUESTS);
        }
    }
}

const BETWEEN_REQUESTS: Duration = Duration::from_millis(200);
