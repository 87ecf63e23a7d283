//! The step loop of encoders. An input is computed whole in one step, with as many of the next ones as fit.

use crate::load::{Load, SchedulerState};
use crate::metrics::Metrics;
use crate::model::encoder::Encoder;
use crate::queue::{Command, Input, Output};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::Receiver;

#[derive(Debug)]
pub struct EncoderLoop {
    pub model: Encoder,
    pub slots: usize,
    /// The most tokens in a step with several inputs.
    pub prefill_chunk: usize,
    /// The minimum duration of a step.
    pub step_time: Duration,
    pub load: Arc<Load>,
    pub metrics: Arc<Metrics>,
}

impl EncoderLoop {
    /// Runs until all senders of commands are dropped, or until [`Command::Halt`].
    pub fn run(self, mut commands: Receiver<Command>) {
        let mut waiting = VecDeque::new();
        loop {
            self.report(&waiting);
            let awaited = waiting.is_empty().then(|| commands.blocking_recv().unwrap_or(Command::Halt));
            for command in awaited.into_iter().chain(std::iter::from_fn(|| commands.try_recv().ok())) {
                let Command::Pool(inputs) = command else { return };
                waiting.extend(inputs);
            }
            waiting.retain(|input| !input.reply.is_closed());
            self.report(&waiting);
            let count = fitting(waiting.iter().map(|input| input.tokens.len()), self.prefill_chunk);
            if count > 0 {
                self.step(waiting.drain(..count).collect());
            }
        }
    }

    fn step(&self, inputs: Vec<Input>) {
        let began = Instant::now();
        self.load.progressed();
        let texts: Vec<_> = inputs.iter().map(|input| input.tokens.as_slice()).collect();
        let tokens: usize = texts.iter().map(|text| text.len()).sum();
        let results = self.model.encode(&texts, &|| self.load.progressed());
        for (input, numbers) in inputs.into_iter().zip(results) {
            // Its client may have left.
            let _ = input.reply.send(Output { numbers, cached_tokens: 0 });
        }
        let computing = began.elapsed();
        std::thread::sleep(self.step_time.saturating_sub(computing));
        let share = self.step_time.mul_f64(tokens as f64 / self.prefill_chunk as f64);
        self.load.prefilled(computing.max(share), tokens, false);
        self.load.rested();
        self.metrics.stepped(began.elapsed().as_secs_f64(), 0, 0);
    }

    fn report(&self, waiting: &VecDeque<Input>) {
        self.load.update(SchedulerState {
            running: waiting.len().min(self.slots),
            uncomputed_tokens: waiting.iter().map(|input| input.tokens.len()).sum(),
            kv_free_tokens: 0,
        });
    }
}

/// How many of the first lengths fit into `most`. The first always does.
pub fn fitting(lengths: impl Iterator<Item = usize>, most: usize) -> usize {
    let sums = lengths.scan(0, |sum, length| {
        *sum += length;
        Some(*sum)
    });
    sums.enumerate().take_while(|(at, sum)| *at == 0 || *sum <= most).count()
}
