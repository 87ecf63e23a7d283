//! How often requests have met the [`Targets`] of their deployment, by the load of their replica.
//!
//! Edges count, and the planner adds their counts up with weights. So counts are not whole numbers.

use crate::TenantName;
use crate::intent::Targets;
use crate::results::TimeSamples;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The results of some requests against the same targets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attainment {
    pub targets: Targets,
    /// Without the prompts that are too long.
    pub first_token: ByLoad,
    pub each_token: ByLoad,
    /// The longest prompt in `first_token`.
    pub prompt_tokens_most: u32,
    /// The first tokens of the prompts that are too long.
    pub long_prompts: Tally,
    /// The longest of those that has missed, and its tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub longest_miss: Option<(u32, TenantName)>,
    /// All first tokens, by the length of the prompt instead of the load.
    pub by_prompt: TimeSamples,
}

/// One time of requests, by the requests that their replica had.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ByLoad {
    pub tallies: BTreeMap<u32, Tally>,
    pub times: TimeSamples,
}

/// Requests, and how many of them have missed a target.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Tally(f64, f64);

/// JSON cannot give NaN.
impl Eq for Tally {}

/// One request that a replica has completed.
#[derive(Debug, Clone, Copy)]
pub struct TimedRequest<'a> {
    pub tenant: &'a TenantName,
    /// Without those that were cached.
    pub prompt_tokens: u32,
    /// The requests that the replica had meanwhile, from all edges.
    pub running: f64,
    pub first_token: Duration,
    /// `None` for a response that is too short to tell.
    pub each_token: Option<Duration>,
}

impl Attainment {
    pub fn new(targets: Targets) -> Self {
        Self { targets, ..Self::default() }
    }

    pub fn add(&mut self, request: TimedRequest<'_>, prompt_tokens_max: Option<u32>) {
        let TimedRequest { tenant, prompt_tokens, running, first_token, each_token } = request;
        if let Some(time) = each_token {
            self.each_token.add(running, time, self.targets.each_token_ms);
        }
        self.by_prompt.add(prompt_tokens.into(), first_token);
        if prompt_tokens_max.is_none_or(|most| prompt_tokens <= most) {
            self.first_token.add(running, first_token, self.targets.first_token_ms);
            self.prompt_tokens_most = self.prompt_tokens_most.max(prompt_tokens);
            return;
        }
        let is_missed = misses(first_token, self.targets.first_token_ms);
        self.long_prompts.merge(Tally::one(is_missed), 1.0);
        if is_missed && self.longest_miss.as_ref().is_none_or(|(longest, _)| prompt_tokens > *longest) {
            self.longest_miss = Some((prompt_tokens, tenant.clone()));
        }
    }

    /// Results against other targets are left out. A negative `weight` takes results out.
    pub fn merge(&mut self, other: &Self, weight: f64) {
        if self.targets != other.targets {
            return;
        }
        self.first_token.merge(&other.first_token, weight);
        self.each_token.merge(&other.each_token, weight);
        self.prompt_tokens_most = self.prompt_tokens_most.max(other.prompt_tokens_most);
        self.long_prompts.merge(other.long_prompts, weight);
        self.longest_miss = self.longest_miss.take().max(other.longest_miss.clone());
        self.by_prompt.merge(&other.by_prompt, weight);
    }
}

impl ByLoad {
    pub fn merge(&mut self, other: &Self, weight: f64) {
        for (load, tally) in &other.tallies {
            self.tallies.entry(rounded(*load)).or_default().merge(*tally, weight);
        }
        self.times.merge(&other.times, weight);
    }

    /// At all loads together.
    pub fn total(&self) -> Tally {
        let mut total = Tally::default();
        self.tallies.values().for_each(|tally| total.merge(*tally, 1.0));
        total
    }

    fn add(&mut self, running: f64, time: Duration, target_ms: Option<u32>) {
        let running = running.max(1.0);
        let tally = self.tallies.entry(rounded(running.round() as u32)).or_default();
        tally.merge(Tally::one(misses(time, target_ms)), 1.0);
        self.times.add(running, time);
    }
}

impl Tally {
    pub fn requests(self) -> f64 {
        self.0
    }

    pub fn missed(self) -> f64 {
        self.1
    }

    pub fn merge(&mut self, other: Self, weight: f64) {
        self.0 += weight * other.0;
        self.1 += weight * other.1;
    }

    fn one(is_missed: bool) -> Self {
        Self(1.0, u8::from(is_missed).into())
    }
}

fn misses(time: Duration, target_ms: Option<u32>) -> bool {
    target_ms.is_some_and(|ms| time > Duration::from_millis(ms.into()))
}

/// Loads up to 32 are exact, and higher ones within 3 %. That bounds a report to 16 tallies for each doubling.
fn rounded(load: u32) -> u32 {
    let load = load.clamp(1, LOAD_MAX);
    let step = 1 << load.ilog2().saturating_sub(4);
    (load + step / 2) / step * step
}

/// More than any engine runs.
const LOAD_MAX: u32 = 1 << 14;
