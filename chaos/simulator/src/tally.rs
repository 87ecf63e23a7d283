//! The results of a simulation.

use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub struct Tally {
    pub seconds: Vec<Second>,
    /// The number of failures by cause.
    pub causes: BTreeMap<&'static str, u64>,
    pub attempts: u64,
    pub retries: u64,
    /// Responses that continued on another node.
    pub resumes: u64,
    pub blocks: u64,
    pub blocks_hit: u64,
    /// The same if each prompt had gone to the node that had most of it, however busy that was.
    pub blocks_anywhere: u64,
    pub work: Work,
    regions: usize,
}

/// What Rhumb's processes have done beside relaying tokens.
#[derive(Debug, Clone, Default)]
pub struct Work {
    /// By edge.
    pub probes: std::collections::BTreeMap<usize, u64>,
    /// One for each node or pool in what an edge gets from its voter.
    pub reports_delivered: u64,
    pub quota_messages: u64,
    /// How long each of these took on this host. Only with [`crate::Plan::sample`].
    pub routes: Vec<Duration>,
    pub tables_followed: Vec<Duration>,
    pub planner_rounds: Vec<Duration>,
}

/// Counts are by class, in the order of [`types::Priority`]: batch, standard, interactive.
#[derive(Debug, Clone, Default)]
pub struct Second {
    pub arrived: [u32; 3],
    /// Told at once that there is no room. Requests are counted in the second in which they arrived.
    pub shed: [u32; 3],
    pub failed: [u32; 3],
    /// Prompt tokens of requests whose first token came in this second.
    pub goodput_tokens: u64,
    /// Attempts by region.
    pub sent: Vec<u32>,
    /// The longest queue of any node, by region.
    pub queued_max: Vec<u32>,
}

impl Tally {
    pub fn new(regions: usize) -> Self {
        Self { regions, ..Self::default() }
    }

    pub fn second(&mut self, at: Duration) -> &mut Second {
        let (at, zeros) = (at.as_secs() as usize, || vec![0; self.regions]);
        while self.seconds.len() <= at {
            self.seconds.push(Second { sent: zeros(), queued_max: zeros(), ..Second::default() });
        }
        &mut self.seconds[at]
    }

    pub fn sum(&self, count: impl Fn(&Second) -> [u32; 3]) -> [u64; 3] {
        let mut sums = [0; 3];
        for second in &self.seconds {
            for (sum, count) in sums.iter_mut().zip(count(second)) {
                *sum += u64::from(count);
            }
        }
        sums
    }

    pub fn arrived(&self) -> u64 {
        self.sum(|second| second.arrived).iter().sum()
    }

    pub fn shed(&self) -> [u64; 3] {
        self.sum(|second| second.shed)
    }

    pub fn failed(&self) -> u64 {
        self.causes.values().sum()
    }

    /// Prompt tokens per second.
    pub fn goodput(&self, seconds: std::ops::Range<usize>) -> f64 {
        let tokens: u64 = self.seconds[seconds.clone()].iter().map(|second| second.goodput_tokens).sum();
        tokens as f64 / seconds.len() as f64
    }

    pub fn hit_rate(&self) -> f64 {
        self.blocks_hit as f64 / self.blocks.max(1) as f64
    }

    /// A region's share of all attempts in some seconds.
    pub fn share(&self, region: usize, seconds: std::ops::Range<usize>) -> f64 {
        let seconds = &self.seconds[seconds];
        let all: u32 = seconds.iter().flat_map(|second| &second.sent).sum();
        let its: u32 = seconds.iter().map(|second| second.sent[region]).sum();
        f64::from(its) / f64::from(all.max(1))
    }

    /// How often a region's share changed between growing and shrinking, by more than random variation.
    pub fn turns(&self, region: usize, seconds: std::ops::Range<usize>) -> usize {
        let starts = (seconds.start..seconds.end.saturating_sub(TURN_S - 1)).step_by(TURN_S);
        let shares: Vec<f64> = starts.map(|start| self.share(region, start..start + TURN_S)).collect();
        let Some(mut extreme) = shares.first().copied() else { return 0 };
        let (mut direction, mut turns) = (0.0, 0);
        for share in shares {
            let moved = share - extreme;
            if moved * direction > 0.0 {
                extreme = share;
            } else if moved.abs() >= TURN_SHARE_MIN {
                turns += usize::from(direction != 0.0);
                (direction, extreme) = (moved.signum(), share);
            }
        }
        turns
    }

    pub fn queued_max(&self, region: usize, seconds: std::ops::Range<usize>) -> u32 {
        self.seconds[seconds].iter().map(|second| second.queued_max[region]).max().unwrap_or(0)
    }
}

const TURN_S: usize = 20;
/// With 900 requests in twenty seconds, the standard deviation of a share is less than 2 %. Over ten seconds, shares
/// sometimes move by 8 % without any fault.
const TURN_SHARE_MIN: f64 = 0.08;
