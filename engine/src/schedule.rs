//! Decides which tokens of which sequences are computed in the next step. Pure.
//!
//! ```text
//! waiting ──memory is free──> running ──end──> gone
//!    ^                           │
//!    └─────────preempted─────────┘
//! ```
//!
//! In each step, every running sequence decodes one token. Prompts are computed beside them in chunks, so that a long
//! one does not block the others; [`Pace`] sizes them. Sequences start in the order of arrival, after the tokens that
//! the cache has already. When the cache is full, the youngest sequence gives up its blocks and waits at the front.
//! Later its tokens are computed again, also the generated ones, with the same bits as before. The oldest sequence is
//! never preempted, so there is always progress.

use crate::kv::{BLOCK_TOKENS, BlockPool, BlockTable, Chain, blocks_for};
use crate::pace::{Budget, Pace};
use std::collections::VecDeque;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SequenceId(pub u64);

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Sequences that run at once.
    pub slots: usize,
    /// The most prompt tokens in one step.
    pub prefill_chunk: usize,
}

/// Tokens `from .. from + count` of a sequence are computed in this step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Work {
    pub id: SequenceId,
    pub from: usize,
    pub count: usize,
    /// Whether the last known token is among them, so that the next one can be sampled.
    pub draws: bool,
}

/// The work of one step.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Step {
    pub work: Vec<Work>,
    pub preempted: Vec<SequenceId>,
    /// The sequences that start, and how many of their tokens were in the cache.
    pub started: Vec<(SequenceId, usize)>,
}

/// Both lists are in the order of arrival, and all running sequences arrived before all waiting ones.
#[derive(Debug)]
pub struct Scheduler {
    limits: Limits,
    pool: BlockPool,
    waiting: VecDeque<Waiting>,
    running: Vec<Running>,
}

#[derive(Debug)]
struct Waiting {
    id: SequenceId,
    known: Chain,
}

#[derive(Debug)]
struct Running {
    id: SequenceId,
    /// Tokens of the prompt and generated ones.
    known: Chain,
    /// Tokens whose keys and values are in the cache.
    computed: usize,
    table: BlockTable,
}

/// What is left of a step for prompts.
#[derive(Debug)]
struct Room {
    tokens: usize,
    budget: Budget,
}

impl Scheduler {
    pub fn new(limits: Limits, pool: BlockPool) -> Self {
        assert!(limits.slots > 0 && limits.prefill_chunk > 0, "a step needs at least one slot and one token");
        Self { limits, pool, waiting: VecDeque::new(), running: Vec::new() }
    }

    /// Adds a sequence. Its prompt and its response together must fit into the whole cache.
    pub fn enqueue(&mut self, id: SequenceId, known: Chain) {
        let prompt_tokens = known.tokens();
        assert!(
            prompt_tokens > 0 && blocks_for(prompt_tokens) <= self.pool.total(),
            "{prompt_tokens} tokens"
        );
        self.waiting.push_back(Waiting { id, known });
    }

    /// Decides one step. Its work must be computed before the next call.
    pub fn next_step(&mut self, pace: &Pace) -> Step {
        let mut step = Step::default();
        let decoding = self.running.iter().filter(|running| running.left() == 1);
        let budget = pace.budget(decoding.map(|running| running.computed));
        let mut room = Room { tokens: self.limits.prefill_chunk, budget };
        self.continue_running(&mut step, &mut room);
        // Otherwise a preempted sequence would take its blocks back at once.
        if step.preempted.is_empty() {
            self.start_waiting(&mut step, &mut room);
        }
        for work in &step.work {
            let Running { known, computed, table, .. } = find(&mut self.running, work.id);
            *computed += work.count;
            self.pool.offer(table, known, *computed);
        }
        step
    }

    /// A token was sampled for a running sequence.
    pub fn drew(&mut self, id: SequenceId, token: u32) {
        let running = find(&mut self.running, id);
        assert!(running.left() == 0, "a token was sampled before the previous ones were computed");
        running.known.push(token);
    }

    /// Removes a sequence that waits or runs, and frees its blocks.
    pub fn remove(&mut self, id: SequenceId) {
        self.waiting.retain(|waiting| waiting.id != id);
        if let Some(at) = self.running.iter().position(|running| running.id == id) {
            self.pool.give_back(self.running.remove(at).table);
        }
    }

    /// The blocks of a running sequence.
    pub fn blocks(&self, id: SequenceId) -> &[u32] {
        self.running.iter().find(|running| running.id == id).map_or(&[], |running| running.table.numbers())
    }

    pub fn is_idle(&self) -> bool {
        self.running.is_empty() && self.waiting.is_empty()
    }

    pub fn running(&self) -> usize {
        self.running.len()
    }

    pub fn free_blocks(&self) -> usize {
        self.pool.free()
    }

    /// Prompt tokens that are not computed yet. The next token of a running sequence does not count.
    pub fn uncomputed(&self) -> usize {
        let running = self.running.iter().map(Running::left);
        running.filter(|left| *left > 1).sum::<usize>()
            + self.waiting.iter().map(|waiting| waiting.known.tokens()).sum::<usize>()
    }

    fn continue_running(&mut self, step: &mut Step, room: &mut Room) {
        let mut at = 0;
        while at < self.running.len() {
            let count = self.running[at].next_count(room);
            if count > 0 && !self.make_room(at, count, step) {
                // The sequence itself was the youngest, and was preempted.
                break;
            }
            step.work.extend(self.running[at].work(count));
            at += 1;
        }
    }

    /// Gets blocks for `count` more tokens, if necessary by preempting the youngest sequence. False if that is this
    /// one.
    fn make_room(&mut self, at: usize, count: usize, step: &mut Step) -> bool {
        loop {
            let running = &mut self.running[at];
            if self.pool.grow(&mut running.table, running.computed + count).is_ok() {
                return true;
            }
            let Some(Running { id, known, table, .. }) = self.running.pop() else { return false };
            self.pool.give_back(table);
            self.waiting.push_front(Waiting { id, known });
            step.preempted.push(id);
            if at == self.running.len() {
                assert!(at > 0, "one sequence alone outgrew the whole cache");
                return false;
            }
        }
    }

    fn start_waiting(&mut self, step: &mut Step, room: &mut Room) {
        while self.running.len() < self.limits.slots && room.tokens > 0 && !room.budget.is_spent() {
            // Each running sequence may soon need one more block. A sequence that took these blocks would soon be
            // preempted.
            let reserve = self.running.len();
            let fits =
                |waiting: &mut Waiting| blocks_for(waiting.known.tokens()) + reserve <= self.pool.free();
            let alone = self.running.is_empty();
            let Some(Waiting { id, known }) = self.waiting.pop_front_if(|waiting| alone || fits(waiting))
            else {
                return;
            };
            let mut table = self.pool.find(&known);
            let computed = table.numbers().len() * BLOCK_TOKENS;
            self.pool
                .grow(&mut table, known.tokens())
                .expect("it fits, or the whole pool is free and no prompt exceeds it");
            let running = Running { id, known, computed, table };
            step.work.extend(running.work(running.next_count(room)));
            step.started.push((id, computed));
            self.running.push(running);
        }
    }
}

fn find(running: &mut [Running], id: SequenceId) -> &mut Running {
    running.iter_mut().find(|running| running.id == id).expect("only running sequences get work")
}

impl Running {
    fn left(&self) -> usize {
        self.known.tokens() - self.computed
    }

    /// A decoded token is always computed, so that no stream stalls. Prompts share the rest of the step.
    fn next_count(&self, room: &mut Room) -> usize {
        if self.left() == 1 {
            return 1;
        }
        let count = room.budget.take(self.computed, self.left().min(room.tokens));
        room.tokens -= count;
        count
    }

    fn work(&self, count: usize) -> Option<Work> {
        (count > 0).then_some(Work { id: self.id, from: self.computed, count, draws: count == self.left() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Salt;
    use crate::pace::Cost;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    fn scheduler(slots: usize, prefill_chunk: usize, blocks: usize) -> Scheduler {
        Scheduler::new(Limits { slots, prefill_chunk }, BlockPool::new(blocks, 0))
    }

    /// For a model so small that time sets no limit.
    fn fast() -> Pace {
        Pace::new(Cost { per_token: 1, per_position: 0 })
    }

    fn prompt(tokens: usize) -> Chain {
        Chain::new(Salt::default(), &vec![tokens as u32; tokens])
    }

    fn work(id: u64, from: usize, count: usize, draws: bool) -> Work {
        Work { id: SequenceId(id), from, count, draws }
    }

    #[test]
    fn a_long_prompt_is_computed_beside_a_running_response() {
        let mut scheduler = scheduler(4, 100, 64);
        scheduler.enqueue(SequenceId(1), prompt(30));
        assert_eq!(scheduler.next_step(&fast()).work, [work(1, 0, 30, true)]);
        scheduler.drew(SequenceId(1), 0);
        scheduler.enqueue(SequenceId(2), prompt(250));
        assert_eq!(scheduler.next_step(&fast()).work, [work(1, 30, 1, true), work(2, 0, 100, false)]);
        scheduler.drew(SequenceId(1), 0);
        assert_eq!(scheduler.next_step(&fast()).work, [work(1, 31, 1, true), work(2, 100, 100, false)]);
        scheduler.drew(SequenceId(1), 0);
        assert_eq!(scheduler.uncomputed(), 50);
        assert_eq!(scheduler.next_step(&fast()).work, [work(1, 32, 1, true), work(2, 200, 50, true)]);
    }

    #[test]
    fn a_chunk_is_shorter_while_a_stream_waits_for_it() {
        // A token takes 5 ms.
        let pace = Pace::new(Cost { per_token: 20_000_000, per_position: 0 });
        let mut scheduler = scheduler(4, 256, 64);
        scheduler.enqueue(SequenceId(1), prompt(30));
        scheduler.enqueue(SequenceId(2), prompt(500));
        assert_eq!(scheduler.next_step(&pace).work, [work(1, 0, 30, true), work(2, 0, 170, false)]);
        scheduler.drew(SequenceId(1), 0);
        assert_eq!(scheduler.next_step(&pace).work, [work(1, 30, 1, true), work(2, 170, 23, false)]);
    }

    #[test]
    fn the_youngest_is_preempted_and_waits_at_the_front() {
        let mut scheduler = scheduler(4, 100, 4);
        scheduler.enqueue(SequenceId(1), prompt(16));
        scheduler.enqueue(SequenceId(2), prompt(16));
        scheduler.enqueue(SequenceId(3), prompt(40));
        scheduler.next_step(&fast());
        assert_eq!(scheduler.running(), 2);
        for _ in 0..16 {
            scheduler.drew(SequenceId(1), 0);
            scheduler.drew(SequenceId(2), 0);
            assert_eq!(scheduler.next_step(&fast()).work.len(), 2);
        }
        scheduler.drew(SequenceId(1), 0);
        scheduler.drew(SequenceId(2), 0);
        let step = scheduler.next_step(&fast());
        assert_eq!(
            step,
            Step { work: vec![work(1, 32, 1, true)], preempted: vec![SequenceId(2)], started: Vec::new() }
        );
        scheduler.remove(SequenceId(1));
        // Its 16 prompt tokens and the 17 generated ones, all at once.
        assert_eq!(scheduler.next_step(&fast()).work, [work(2, 0, 33, true)]);
    }

    #[derive(Debug, Clone)]
    struct Request {
        prompt: usize,
        output: usize,
        /// The client disconnects after this many steps.
        leaves_after: Option<usize>,
        comes_at: usize,
    }

    fn requests() -> impl Strategy<Value = Vec<Request>> {
        let one = (1..120usize, 1..60usize, prop::option::weighted(0.2, 0..40usize), 0..80usize).prop_map(
            |(prompt, output, leaves_after, comes_at)| Request { prompt, output, leaves_after, comes_at },
        );
        prop::collection::vec(one, 1..30)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(300))]
        #[test]
        fn every_response_ends_and_no_block_is_lost(
            mut requests in requests(), slots in 1..6usize, prefill_chunk in 1..64usize, spare in 0..20usize,
            idle_max in 0..20usize, per_token in 1..100_000_000u64,
        ) {
            requests.sort_by_key(|request| request.comes_at);
            let blocks = blocks_for(120 + 60) + spare;
            let mut scheduler = Scheduler::new(Limits { slots, prefill_chunk }, BlockPool::new(blocks, idle_max));
            let pace = Pace::new(Cost { per_token, per_position: per_token / 50 });
            let mut cached: BTreeMap<SequenceId, usize> = BTreeMap::new();
            let mut left: BTreeMap<SequenceId, (usize, usize)> = BTreeMap::new();
            let mut coming = requests.iter().enumerate().peekable();
            let mut starts = Vec::new();
            // Each token is computed once, and again at most once for each preemption of its sequence.
            let bound = 20_000;
            for now in 0.. {
                prop_assert!(now < bound, "the requests do not end");
                while let Some((at, request)) = coming.next_if(|(_, request)| request.comes_at <= now) {
                    scheduler.enqueue(SequenceId(at as u64), prompt(request.prompt));
                    left.insert(SequenceId(at as u64), (request.prompt, request.output));
                }
                left.retain(|id, _| {
                    let Request { leaves_after, comes_at, .. } = requests[id.0 as usize];
                    let leaves = leaves_after.is_some_and(|after| now >= comes_at + after);
                    if leaves { scheduler.remove(*id); }
                    !leaves
                });
                if left.is_empty() && coming.peek().is_none() { break; }
                let step = scheduler.next_step(&pace);
                prop_assert!(!step.work.is_empty() || left.is_empty(), "requests wait although none runs");
                prop_assert!(scheduler.running() <= slots);
                let prefill: usize = step.work.iter().filter(|work| work.count > 1).map(|work| work.count).sum();
                prop_assert!(prefill <= prefill_chunk);
                for id in &step.preempted {
                    cached.remove(id);
                }
                cached.extend(step.started.iter().copied());
                for (id, _) in &step.started {
                    if !starts.contains(id) { starts.push(*id); }
                }
                for work in &step.work {
                    // Tokens are computed in order, from the first that the cache lacks.
                    let done = cached.entry(work.id).or_default();
                    prop_assert_eq!(work.from, *done);
                    *done += work.count;
                    prop_assert!(scheduler.blocks(work.id).len() * BLOCK_TOKENS >= *done);
                    let (known, output) = left.get_mut(&work.id).unwrap();
                    prop_assert_eq!(work.draws, *done == *known);
                    if work.draws {
                        *output -= 1;
                        *known += 1;
                        if *output == 0 {
                            scheduler.remove(work.id);
                            left.remove(&work.id);
                        } else {
                            scheduler.drew(work.id, 0);
                        }
                    }
                }
                let held: BTreeSet<_> = scheduler.running.iter().flat_map(|running| running.table.numbers()).collect();
                prop_assert_eq!(held.len() + scheduler.free_blocks(), blocks);
            }
            prop_assert!(scheduler.is_idle());
            prop_assert_eq!(scheduler.free_blocks(), blocks);
            prop_assert!(starts.is_sorted(), "a request overtook another: {:?}", starts);
        }
    }
}
