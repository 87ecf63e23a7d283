//! A simulated node: a queue, an accelerator that prefills one prompt at a time, and slots for running responses.

use crate::arrivals::BLOCK_TOKENS;
use crate::plan::{Life, NodePlan};
use scenario::fault::Misbehaviour;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;
use std::time::Duration;
use types::fleet::Occupancy;
use types::{LoadFrame, LoadState, NodeKey, Priority};

pub(crate) struct Node {
    pub(crate) key: NodeKey,
    pub(crate) region: usize,
    pub(crate) life: Life,
    /// Replicas that have started and do not drain.
    pub(crate) replicas: u32,
    /// When engines that have died serve again.
    pub(crate) ready_at: Duration,
    pub(crate) hangs: bool,
    pub(crate) speed_percent: u8,
    pub(crate) misbehaves: Option<(Misbehaviour, u8)>,
    /// Counts the starts of its agent.
    pub(crate) boot: u64,
    plan: NodePlan,
    sequence: u64,
    queue: BTreeMap<Position, Work>,
    arrived: u64,
    prefilling: Option<Work>,
    running: BTreeSet<usize>,
    cache: Cache,
    measured: f64,
}

/// Resumes go first within their class, because a client is already reading the response.
type Position = (Reverse<Priority>, bool, u64);

#[derive(Debug, Clone)]
pub(crate) struct Work {
    pub(crate) attempt: usize,
    pub(crate) class: Priority,
    pub(crate) is_resume: bool,
    pub(crate) prefill_tokens: u64,
    pub(crate) blocks: Rc<[u64]>,
}

/// A prompt that the node starts to prefill.
pub(crate) struct Prefill {
    pub(crate) attempt: usize,
    pub(crate) takes: Duration,
    pub(crate) blocks_hit: usize,
    pub(crate) blocks: Rc<[u64]>,
}

impl Node {
    pub(crate) fn new(key: NodeKey, region: usize, replicas: u32, plan: NodePlan) -> Self {
        Self {
            key,
            region,
            life: Life::Up,
            replicas,
            ready_at: Duration::ZERO,
            hangs: false,
            speed_percent: 100,
            misbehaves: None,
            boot: 1,
            plan,
            sequence: 0,
            queue: BTreeMap::new(),
            arrived: 0,
            prefilling: None,
            running: BTreeSet::new(),
            cache: Cache::new(plan.cache_blocks),
            measured: f64::from(plan.prefill_tokens_per_s),
        }
    }

    /// Adds work to the queue. If the queue is full, returns the attempt that is refused: this one, or one of a lower
    /// class.
    pub(crate) fn accept(&mut self, work: Work) -> Option<usize> {
        self.arrived += 1;
        let position = (Reverse(work.class), !work.is_resume, self.arrived);
        self.queue.insert(position, work);
        if self.queue.len() <= self.plan.queue_max {
            return None;
        }
        self.queue.pop_last().map(|(_, work)| work.attempt)
    }

    /// Starts the next prompt if there is one, and a free slot for its response.
    pub(crate) fn prefill(&mut self) -> Option<Prefill> {
        if self.prefilling.is_some() || self.running.len() >= self.slots() {
            return None;
        }
        let (_, work) = self.queue.pop_first()?;
        let blocks_hit = self.cache.hits(&work.blocks);
        let known = blocks_hit as u64 * BLOCK_TOKENS;
        let compute = work.prefill_tokens.saturating_sub(known).max(1) as f64;
        let rate = f64::from(self.plan.prefill_tokens_per_s) * f64::from(self.speed_percent) / 100.0;
        self.measured += (rate - self.measured) * 0.1;
        let started = Prefill {
            attempt: work.attempt,
            takes: Duration::from_secs_f64(compute / rate),
            blocks_hit,
            blocks: work.blocks.clone(),
        };
        self.prefilling = Some(work);
        Some(started)
    }

    /// Gives a prefilled prompt its slot. Returns false if the engine has lost it.
    pub(crate) fn prefilled(&mut self, attempt: usize) -> bool {
        let Some(work) = self.prefilling.take_if(|work| work.attempt == attempt) else { return false };
        self.cache.keep(&work.blocks);
        self.running.insert(attempt)
    }

    pub(crate) fn cached_blocks(&self, blocks: &[u64]) -> usize {
        self.cache.hits(blocks)
    }

    pub(crate) fn runs(&self, attempt: usize) -> bool {
        self.running.contains(&attempt)
    }

    /// Ends work. A prompt that is being prefilled is completed first.
    pub(crate) fn release(&mut self, attempt: usize) {
        if !self.running.remove(&attempt) {
            self.queue.retain(|_, work| work.attempt != attempt);
        }
    }

    /// The engines end. Returns the attempts that they lose.
    pub(crate) fn lose_work(&mut self) -> Vec<usize> {
        let waiting = std::mem::take(&mut self.queue).into_values().chain(self.prefilling.take());
        (self.hangs, self.cache) = (false, Cache::new(self.plan.cache_blocks));
        std::mem::take(&mut self.running).into_iter().chain(waiting.map(|work| work.attempt)).collect()
    }

    pub(crate) fn is_ready(&self, now: Duration) -> bool {
        self.replicas > 0 && now >= self.ready_at
    }

    pub(crate) fn load(&self) -> Occupancy {
        let running = self.running.len() + usize::from(self.prefilling.is_some());
        Occupancy { running: running as u32, queued: self.queue.len() as u32 }
    }

    pub(crate) fn step(&self) -> Duration {
        self.plan.step * 100 / u32::from(self.speed_percent)
    }

    /// A replica that drains still has its slots.
    fn slots(&self) -> usize {
        self.plan.slots * self.replicas.max(1) as usize
    }

    pub(crate) fn frame(&mut self, now: Duration) -> LoadFrame {
        self.sequence += 1;
        let (boot, sequence) = (self.boot, self.sequence);
        if !self.is_ready(now) {
            return LoadFrame { boot, sequence, ..LoadFrame::default() };
        }
        let waiting = self.queue.values().chain(&self.prefilling);
        let held: u64 = self.running.len() as u64 * 1_200;
        LoadFrame {
            boot,
            sequence,
            state: if self.life == Life::Draining { LoadState::Draining } else { LoadState::Serving },
            replicas: self.replicas,
            slots: self.slots() as u32,
            running: self.running.len() as u32,
            queued: self.queue.len() as u32,
            queued_prefill_tokens: waiting.map(|work| work.prefill_tokens).sum(),
            kv_free_tokens: (self.plan.cache_blocks as u64).saturating_mul(BLOCK_TOKENS).saturating_sub(held),
            gpu_free_mib: 0,
            step_us: self.step().as_micros() as u32,
            prefill_tokens_per_s: self.measured as u32,
            decode_tokens_per_s: (self.running.len() as f64 / self.step().as_secs_f64()) as u32,
        }
    }
}

/// A prefix cache, block by block. The least recently used block is evicted first.
struct Cache {
    capacity: usize,
    used: u64,
    by_block: HashMap<u64, u64>,
    by_use: BTreeMap<u64, u64>,
}

impl Cache {
    fn new(capacity: usize) -> Self {
        Self { capacity, used: 0, by_block: HashMap::new(), by_use: BTreeMap::new() }
    }

    fn hits(&self, blocks: &[u64]) -> usize {
        blocks.iter().take_while(|block| self.by_block.contains_key(*block)).count()
    }

    /// From the last block to the first, so that the start of a prefix is never evicted before its end.
    fn keep(&mut self, blocks: &[u64]) {
        for block in blocks.iter().rev() {
            self.used += 1;
            if let Some(before) = self.by_block.insert(*block, self.used) {
                self.by_use.remove(&before);
            }
            self.by_use.insert(self.used, *block);
        }
        while self.by_use.len() > self.capacity {
            if let Some((_, block)) = self.by_use.pop_first() {
                self.by_block.remove(&block);
            }
        }
    }
}
