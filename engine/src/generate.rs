//! The step loop: one thread that owns the model, the cache and the scheduler, and turns sequences into events.
//!
//! The input of an embedder or a reranker is a prompt that ends where its first token would be drawn.

use crate::backend::cpu::KvCache;
use crate::kv::{BLOCK_TOKENS, BlockPool, Chain, blocks_for};
use crate::load::{Load, SchedulerState};
use crate::metrics::{Metrics, Outcome};
use crate::model::head::Head;
use crate::model::{Model, Part};
use crate::pace::{Cost, Pace};
use crate::queue::{Command, Event, Input, Output, Permit, Request};
use crate::schedule::{Limits, Scheduler, SequenceId, Step, Work};
use crate::sequence::{Progress, Sequence};
use crate::tokenizer::Tokenizer;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::mpsc::{Receiver, Sender};
use tokio::sync::oneshot;
use tracing::error;

#[derive(Debug)]
pub struct Generator {
    model: Model,
    head: Option<Head>,
    tokenizer: Arc<Tokenizer>,
    cache: KvCache,
    scheduler: Scheduler,
    pace: Pace,
    generations: BTreeMap<SequenceId, Generation>,
    inputs: BTreeMap<SequenceId, Pooled>,
    ids: u64,
    /// The minimum duration of a step.
    step_time: Duration,
    prefill_chunk: usize,
    load: Arc<Load>,
    metrics: Arc<Metrics>,
}

/// A sequence, and the channel to its reader.
#[derive(Debug)]
struct Generation {
    sequence: Sequence,
    events: Sender<Event>,
    arrived: Instant,
    /// The tokens that were in the cache when it first started.
    cached: Option<usize>,
    permit: Permit,
}

#[derive(Debug)]
struct Pooled {
    tokens: Vec<u32>,
    cached: Option<usize>,
    reply: oneshot::Sender<Output>,
}

impl Generator {
    pub fn new(
        (model, head): (Model, Option<Head>),
        tokenizer: Arc<Tokenizer>,
        limits: Limits,
        kv_tokens: usize,
        step_time: Duration,
        load: Arc<Load>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let blocks = blocks_for(kv_tokens);
        let cache = model.cache(blocks);
        // Blocks take memory from their first use on, so old prompts must not fill a cache that is sized for a peak.
        let idle_max = (blocks / 4).max(blocks_for(model.config().positions_max));
        let scheduler = Scheduler::new(limits, BlockPool::new(blocks, idle_max));
        let pace = Pace::new(Cost::from_config(model.config()));
        Self {
            model,
            head,
            tokenizer,
            cache,
            scheduler,
            pace,
            generations: BTreeMap::new(),
            inputs: BTreeMap::new(),
            ids: 0,
            step_time,
            prefill_chunk: limits.prefill_chunk,
            load,
            metrics,
        }
    }

    /// Runs until all senders of commands are dropped, or until [`Command::Halt`].
    pub fn run(mut self, mut commands: Receiver<Command>) {
        while self.receive_commands(&mut commands).is_some() {
            self.drop_abandoned();
            if !self.scheduler.is_idle() {
                self.step();
            }
            self.load.update(self.state());
        }
    }

    /// Handles all commands in the channel, and waits for one if nothing else is to do. `None` means that the loop
    /// must end.
    fn receive_commands(&mut self, commands: &mut Receiver<Command>) -> Option<()> {
        if self.scheduler.is_idle() {
            let command = commands.blocking_recv()?;
            self.handle(command)?;
        }
        loop {
            match commands.try_recv() {
                Ok(command) => self.handle(command)?,
                Err(TryRecvError::Empty) => return Some(()),
                Err(TryRecvError::Disconnected) => return (!self.scheduler.is_idle()).then_some(()),
            }
        }
    }

    fn handle(&mut self, command: Command) -> Option<()> {
        match command {
            Command::Halt => return None,
            Command::Generate(request) => {
                let Request { sequence, events, arrived, permit } = *request;
                // Tokens that were generated elsewhere are part of the prompt for the scheduler.
                let id = self.enqueue(Chain::new(sequence.salt(), sequence.tokens()));
                self.generations.insert(id, Generation { sequence, events, arrived, cached: None, permit });
            }
            Command::Pool(inputs) => {
                for Input { tokens, salt, reply } in inputs {
                    let tokens: Vec<_> = tokens.iter().map(|token| token.id).collect();
                    let id = self.enqueue(Chain::new(salt, &tokens));
                    self.inputs.insert(id, Pooled { tokens, cached: None, reply });
                }
            }
        }
        Some(())
    }

    fn enqueue(&mut self, chain: Chain) -> SequenceId {
        self.ids += 1;
        self.scheduler.enqueue(SequenceId(self.ids), chain);
        SequenceId(self.ids)
    }

    /// Ends the sequences of clients that have disconnected.
    fn drop_abandoned(&mut self) {
        let left =
            |(id, generation): (&SequenceId, &Generation)| generation.events.is_closed().then_some(*id);
        let abandoned: Vec<_> = self.generations.iter().filter_map(left).collect();
        for id in abandoned {
            self.end(id, Outcome::Cancelled);
        }
        for (id, _) in self.inputs.extract_if(.., |_, input| input.reply.is_closed()) {
            self.scheduler.remove(id);
        }
    }

    fn step(&mut self) {
        let began = Instant::now();
        self.load.progressed();
        let step = self.scheduler.next_step(&self.pace);
        for (id, cached) in &step.started {
            if let Some(generation) = self.generations.get_mut(id) {
                generation.cached.get_or_insert(*cached);
            } else if let Some(input) = self.inputs.get_mut(id) {
                input.cached.get_or_insert(*cached);
            }
        }
        self.load.update(self.state());
        let generates = step.work.iter().any(|work| self.generations.contains_key(&work.id));
        let (mut rows, width) = self.compute(&step);
        let mut drawn = 0;
        for (work, row) in step.work.iter().filter(|work| work.draws).zip(rows.chunks_exact_mut(width)) {
            match self.inputs.remove(&work.id) {
                Some(input) => self.reply(work.id, input, row),
                None => {
                    self.draw(work.id, row);
                    drawn += 1;
                }
            }
        }
        // The tokens were sent before, so the wait delays only the next step.
        let computing = began.elapsed();
        std::thread::sleep(self.step_time.saturating_sub(computing));
        let took = began.elapsed();
        let decoded = step.work.iter().filter(|work| work.count == 1).count();
        let computed: usize = step.work.iter().map(|work| work.count).sum();
        let prefilled = computed - decoded;
        // A whole chunk would have fitted into the minimum duration, so a shorter prompt is charged its share of that.
        let share = self.step_time.mul_f64(prefilled as f64 / self.prefill_chunk as f64);
        let is_full = step.work.iter().any(|work| !work.draws && work.count > 1);
        self.load.prefilled(computing.max(share), prefilled, is_full);
        if prefilled > 0 || drawn < step.work.len() {
            let work = step.work.iter().map(|work| self.pace.cost().work(work.from, work.count)).sum();
            self.pace.measured(work, computing);
        }
        if generates {
            self.load.stepped(took, decoded);
        } else {
            self.load.rested();
        }
        self.metrics.stepped(took.as_secs_f64(), drawn, step.preempted.len());
    }

    /// A row of logits or a vector for each work that draws, and the length of a row.
    fn compute(&mut self, step: &Step) -> (Vec<f32>, usize) {
        let tokens = |id| match self.inputs.get(&id) {
            Some(input) => input.tokens.as_slice(),
            None => self.generations[&id].sequence.tokens(),
        };
        let part = |work: &Work| Part {
            tokens: &tokens(work.id)[work.from..work.from + work.count],
            from: work.from,
            blocks: self.scheduler.blocks(work.id),
            logits: work.draws,
        };
        let parts: Vec<_> = step.work.iter().map(part).collect();
        let (cache, config, on_layer) = (&mut self.cache, self.model.config(), &|| self.load.progressed());
        match self.head {
            Some(Head::Embedding { .. }) => (self.model.last_states(cache, &parts, on_layer), config.hidden),
            _ => (self.model.forward(cache, &parts, on_layer), config.vocabulary),
        }
    }

    fn reply(&mut self, id: SequenceId, Pooled { cached, reply, .. }: Pooled, row: &[f32]) {
        self.scheduler.remove(id);
        let numbers = match self.head {
            Some(Head::Verdict { yes, no, .. }) => {
                vec![row[yes as usize] - no.map_or(0.0, |no| row[no as usize])]
            }
            _ => row.to_vec(),
        };
        // Its client may have left.
        let _ = reply.send(Output { numbers, cached_tokens: cached.unwrap_or(0) });
    }

    fn draw(&mut self, id: SequenceId, logits: &mut [f32]) {
        let Some(generation) = self.generations.get_mut(&id) else { return };
        let Generation { sequence, events, arrived, cached, .. } = generation;
        let progress = sequence.draw(logits, &self.model.config().end_tokens, &self.tokenizer);
        if sequence.drawn() == 1 {
            let cached = cached.unwrap_or(0);
            self.metrics.first_token(arrived.elapsed().as_secs_f64(), sequence.tokens().len() - 1, cached);
            if cached > 0 {
                send(events, Event::Cached(cached));
            }
        }
        match progress {
            Ok(Progress::Going(piece)) => {
                self.scheduler.drew(id, sequence.last_token());
                if !piece.is_empty() {
                    send(events, Event::Text(piece));
                }
            }
            Ok(Progress::Ended(last, reason)) => {
                self.end_with(id, Outcome::Finished(reason), Event::End(last, reason));
            }
            Err(reason) => {
                error!(%reason, "cannot continue a sequence; its request fails");
                self.end_with(id, Outcome::Failed, Event::Failed);
            }
        }
    }

    /// Ends the sequence before it sends the last event, so that its reader finds the slot free.
    fn end_with(&mut self, id: SequenceId, outcome: Outcome, event: Event) {
        if let Some(events) = self.end(id, outcome) {
            send(&events, event);
        }
    }

    fn end(&mut self, id: SequenceId, outcome: Outcome) -> Option<Sender<Event>> {
        self.scheduler.remove(id);
        let Generation { events, permit, .. } = self.generations.remove(&id)?;
        drop(permit);
        self.load.update(self.state());
        self.metrics.ended(outcome);
        Some(events)
    }

    fn state(&self) -> SchedulerState {
        SchedulerState {
            running: self.scheduler.running(),
            uncomputed_tokens: self.scheduler.uncomputed(),
            kv_free_tokens: self.scheduler.free_blocks() * BLOCK_TOKENS,
        }
    }
}

/// Never waits. If the reader has disconnected, the next step notices it.
fn send(events: &Sender<Event>, event: Event) {
    use tokio::sync::mpsc::error::TrySendError;
    if let Err(TrySendError::Full(_)) = events.try_send(event) {
        unreachable!("the channel has room for one event per token");
    }
}
