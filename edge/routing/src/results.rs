//! Counts how clients' requests go at one replica. The planner compares that with its peers.

use std::time::Duration;
use types::Monotonic;
use types::attainment::Attainment;
use types::intent::Targets;
use types::results::{ReplicaResults, WINDOW};

#[derive(Debug, Clone, Copy)]
pub enum RequestResult {
    Completed(Times),
    /// By the replica's fault.
    Failed,
    /// An internal error, which the request itself may have caused.
    Error,
}

/// `None` for what could not be measured.
#[derive(Debug, Clone, Copy, Default)]
pub struct Times {
    /// The requests that the replica had meanwhile, from all edges.
    pub running: f64,
    pub first_token: Option<Duration>,
    pub each_token: Option<Duration>,
}

#[derive(Debug, Default)]
pub(crate) struct RecentResults {
    /// The current window and the one before, each with its start.
    windows: [(Monotonic, ReplicaResults); 2],
    errors_in_a_row: u32,
    completed_at: Option<Monotonic>,
}

impl RecentResults {
    pub(crate) fn add(&mut self, result: RequestResult, now: Monotonic) {
        self.advance(now);
        let current = &mut self.windows[0].1;
        self.errors_in_a_row = self.errors_in_a_row.saturating_add(1);
        match result {
            RequestResult::Completed(Times { running, first_token, each_token }) => {
                self.errors_in_a_row = 0;
                self.completed_at = Some(now);
                current.completed += 1;
                for (samples, time) in
                    [(&mut current.first_token, first_token), (&mut current.each_token, each_token)]
                {
                    if let Some(time) = time {
                        samples.add(running.max(1.0), time);
                    }
                }
            }
            RequestResult::Failed => current.failed += 1,
            RequestResult::Error => {}
        }
    }

    /// That of the current window. Results against other targets are dropped.
    pub(crate) fn attainment(&mut self, targets: Targets, now: Monotonic) -> &mut Attainment {
        self.advance(now);
        let attainment = &mut self.windows[0].1.attainment;
        attainment.take_if(|it| it.targets != targets);
        attainment.get_or_insert_with(|| Attainment::new(targets).into())
    }

    fn advance(&mut self, now: Monotonic) {
        if now.since(self.windows[0].0) >= WINDOW {
            self.windows.swap(0, 1);
            self.windows[0] = (now, ReplicaResults::default());
        }
    }

    /// `None` if it has had no request lately.
    pub(crate) fn report(&self, now: Monotonic) -> Option<ReplicaResults> {
        let mut recent = self.windows.iter().filter(|(start, _)| now.since(*start) < 2 * WINDOW);
        let is_completing = self.completed_at.is_some_and(|at| now.since(at) < COMPLETING_FOR);
        let mut sum = ReplicaResults {
            errors_in_a_row: self.errors_in_a_row,
            is_completing,
            ..recent.next()?.1.clone()
        };
        if let Some((_, earlier)) = recent.next() {
            sum.add(earlier);
        }
        Some(sum)
    }
}

const COMPLETING_FOR: Duration = Duration::from_secs(10);
