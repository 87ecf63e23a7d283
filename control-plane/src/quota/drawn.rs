//! Keeps the list of what was drawn from days and months, by reading this voter's copy of the ledger over and over.

use super::Quota;
use ::quota::drawn::Drawn;
use ::quota::{CREDIT_MAX, Credit, Window};
use std::time::Duration;

impl Quota {
    /// Never returns.
    pub(super) async fn list_drawn(&self) {
        // The list of a new voter would lack budgets that edges know to be spent.
        while self.0.metering.catch_up().await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
        let mut after = None;
        let mut day = Window::day(raft::now());
        loop {
            let now = raft::now();
            let stocks = self.0.metering.state().drawn(after.as_ref(), READ_AT_ONCE);
            let specs = self.specs(stocks.iter().map(|((limit, _), _)| limit), now);
            after = stocks.get(READ_AT_ONCE - 1).map(|(last, _)| last.clone());
            {
                let mut list = self.0.drawn.lock();
                for (((limit, window), amount), spec) in stocks.into_iter().zip(specs) {
                    let Some(spec) = spec else { continue };
                    let amount = Credit::try_from(amount).unwrap_or(CREDIT_MAX).min(CREDIT_MAX);
                    list.note(limit, &spec, Drawn { window, amount });
                }
                if after.is_none() {
                    list.complete();
                }
                if day != Window::day(now) {
                    day = Window::day(now);
                    list.retain(|limit, window| {
                        Window::for_limit(limit.limit, now).is_some_and(|it| it.number == window)
                    });
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// They take a few milliseconds. A round over a million stocks takes a minute.
const READ_AT_ONCE: usize = 4_096;
const PAUSE: Duration = Duration::from_millis(250);
