//! Random requests, and those of a recorded trace.

use crate::plan::{Arrivals, Plan};
use fastrand::Rng;
use scenario::drill::Entrance;
use std::collections::HashSet;
use std::rc::Rc;
use std::time::Duration;

/// One request of a client.
#[derive(Debug, Clone)]
pub(crate) struct Arrival {
    /// `None` through anycast.
    pub(crate) edge: Option<usize>,
    pub(crate) tenant: usize,
    pub(crate) prompt_tokens: u64,
    pub(crate) output_tokens: u64,
    pub(crate) blocks: Rc<[u64]>,
}

/// One line of a trace, in the format that Mooncake published.
#[derive(Debug, Clone, serde::Deserialize)]
pub struct Traced {
    pub timestamp: u64,
    pub input_length: u64,
    pub output_length: u64,
    /// One for every [`BLOCK_TOKENS`] of the prompt. Prompts with the same hashes up to some block have the same
    /// prefix up to there.
    pub hash_ids: Vec<u64>,
}

#[derive(Debug, thiserror::Error)]
#[error("line {line} of the trace is not a valid request: {source}")]
pub struct BadTrace {
    line: usize,
    source: serde_json::Error,
}

/// Reads a trace with one JSON object per line.
pub fn read_trace(text: &str) -> Result<Rc<[Traced]>, BadTrace> {
    let line = |(at, line)| serde_json::from_str(line).map_err(|source| BadTrace { line: at + 1, source });
    text.lines().enumerate().map(line).collect()
}

/// Random conversations of several turns behind a few system prompts. Each turn repeats the conversation so far.
pub fn invented_trace(seed: u64, conversations: usize) -> Rc<[Traced]> {
    let mut rng = Rng::with_seed(seed);
    let mut fresh = 1_000_000;
    let mut lines = Vec::new();
    for _ in 0..conversations {
        let system = rng.u64(0..5) * 10;
        let mut blocks: Vec<u64> = (system..system + 3).collect();
        let mut at_ms = rng.u64(0..600_000);
        for _turn in 0..rng.usize(1..8) {
            let grown = rng.u64(1..6);
            blocks.extend(fresh..fresh + grown);
            fresh += grown;
            lines.push(Traced {
                timestamp: at_ms,
                input_length: blocks.len() as u64 * BLOCK_TOKENS,
                output_length: rng.u64(20..400),
                hash_ids: blocks.clone(),
            });
            at_ms += rng.u64(5_000..60_000);
        }
    }
    lines.sort_by_key(|line| line.timestamp);
    lines.into()
}

/// The hit rate of a single cache of unlimited size.
pub fn ideal_hits(trace: &[Traced]) -> f64 {
    let mut known = HashSet::new();
    let (mut hits, mut all) = (0, 0);
    for line in trace {
        all += line.hash_ids.len();
        hits += line.hash_ids.iter().take_while(|block| known.contains(*block)).count();
        known.extend(line.hash_ids.iter().copied());
    }
    hits as f64 / all.max(1) as f64
}

/// The next request, and the time until it arrives.
pub(crate) fn next(plan: &Plan, count: usize, now: Duration, rng: &mut Rng) -> Option<(Duration, Arrival)> {
    Some(match &plan.arrivals {
        Arrivals::Poisson { percent, output_tokens_mean } => {
            let capacity = plan.capacity(0..plan.regions.len());
            let per_second = capacity * f64::from(*percent) / 100.0 / PROMPT_TOKENS_MEAN;
            let wait = wait(per_second, rng);
            let prompt_tokens = 50 + (exponential(rng) * (PROMPT_TOKENS_MEAN - 50.0)) as u64;
            let arrival = Arrival {
                edge: Some(rng.usize(0..plan.edges())),
                tenant: tenant(plan, rng),
                prompt_tokens: prompt_tokens.min(8_000),
                output_tokens: 1 + (exponential(rng) * f64::from(*output_tokens_mean)) as u64,
                blocks: [].into(),
            };
            (wait, arrival)
        }
        Arrivals::Trace(lines) => {
            let line = lines.get(count)?;
            // The first block is the shared system prompt.
            let conversation = line.hash_ids.get(1).or(line.hash_ids.first()).copied().unwrap_or(0);
            let arrival = Arrival {
                edge: Some(Rng::with_seed(conversation).usize(0..plan.edges())),
                tenant: 0,
                prompt_tokens: line.input_length.max(1),
                output_tokens: line.output_length.max(1),
                blocks: line.hash_ids.as_slice().into(),
            };
            (Duration::from_millis(line.timestamp).saturating_sub(now), arrival)
        }
        Arrivals::Chats { per_second, output_tokens, through } => {
            let edge = (*through == Entrance::EveryEdge).then(|| rng.usize(0..plan.edges()));
            (wait(f64::from(*per_second), rng), chat(edge, tenant(plan, rng), *output_tokens, rng))
        }
    })
}

pub(crate) fn chat(edge: Option<usize>, tenant: usize, output_tokens: u32, rng: &mut Rng) -> Arrival {
    let prompt_tokens = rng.u64(CHAT_PROMPT_TOKENS);
    Arrival { edge, tenant, prompt_tokens, output_tokens: output_tokens.into(), blocks: [].into() }
}

/// The time between two independent arrivals.
pub(crate) fn wait(per_second: f64, rng: &mut Rng) -> Duration {
    Duration::from_secs_f64(exponential(rng) / per_second)
}

fn tenant(plan: &Plan, rng: &mut Rng) -> usize {
    let weights = || plan.tenants.iter().map(|tenant| tenant.weight);
    let drawn = rng.u32(0..weights().sum());
    weights().scan(drawn, |left, weight| left.checked_sub(weight).inspect(|rest| *left = *rest)).count()
}

/// An exponentially distributed number with mean 1.
fn exponential(rng: &mut Rng) -> f64 {
    -(1.0 - rng.f64()).ln()
}

pub const BLOCK_TOKENS: u64 = 512;
const PROMPT_TOKENS_MEAN: f64 = 1_000.0;
const CHAT_PROMPT_TOKENS: std::ops::Range<u64> = 20..80;
