//! Turns the stream of a background response into the [`Step`]s that its job stores, and those into a response again.

use super::progress::{Exactness, Origin, Progress};
use super::resume_buffer::ResumeState;
use super::stream::Batch;
use crate::base::outcome::NotResumable;
use crate::base::servers::Run;
use crate::features::batches::draft::{Checkpoint, Source, Step};
use openai::Endpoint;
use std::time::{Duration, Instant};
use stock::Transcript;
use types::{PrefixHash, StreamPosition};

impl Source {
    /// `origin` is `None` for an agent.
    pub(crate) fn from_origin(origin: Option<&Result<Origin, NotResumable>>) -> Self {
        match origin {
            None => Self::Agent,
            Some(Ok(Origin { weights, run, .. })) => {
                Self::Server { weights: *weights, fingerprint: run.fingerprint().map(Into::into) }
            }
            Some(Err(_)) => Self::Other,
        }
    }
}

impl Step {
    pub(crate) fn new(batch: &Batch, transcript: Option<Transcript>) -> Self {
        Self {
            events: String::from_utf8_lossy(&batch.events).into_owned(),
            position: (batch.position.position(), batch.position.hash().to_string()),
            token_ids: batch.token_ids.clone(),
            transcript,
            prompt: (batch.prompt_tokens, batch.cached_tokens),
            is_estimated: batch.is_estimated,
        }
    }
}

impl Checkpoint {
    /// The response as it was after these steps, with all of its events still to be written.
    pub(crate) fn restore(&self, kept: ResumeState) -> Option<Progress> {
        let (head, start) = (self.head.as_ref()?, StreamPosition::start(PrefixHash::from_prompt(&[])));
        let progress = Progress::streamed(Endpoint::Chat, true, start, head.prompt_tokens, Ok(kept))
            .finishing_alone(true);
        let mut progress = match &head.source {
            Source::Agent => progress,
            Source::Server { weights, fingerprint } => {
                // Its age is only the time that a replay may take.
                let began = Instant::now().checked_sub(ASSUMED_AGE).unwrap_or_else(Instant::now);
                progress.on_server(Some(Origin {
                    run: Run::with_fingerprint(fingerprint.clone()),
                    weights: *weights,
                    began,
                }))
            }
            Source::Other => return None,
        };
        for step in self.steps.iter().cloned() {
            let Step { events, position: (count, hash), token_ids, transcript, prompt, is_estimated } = step;
            if let Some((all, mut part)) = progress.transcript_mut().zip(transcript) {
                all.append(&mut part);
            }
            let (start, (prompt_tokens, cached_tokens)) =
                (Batch::at(StreamPosition::at(count, hash.parse().ok()?)), prompt);
            progress
                .take(Batch {
                    events: events.into(),
                    token_ids,
                    prompt_tokens,
                    cached_tokens,
                    is_estimated,
                    ..start
                })
                .ok()?;
        }
        if self.is_approximate {
            progress.joined(progress.position(), Exactness::Approximate, Duration::ZERO, Duration::ZERO);
        }
        progress.kept().is_ok().then_some(progress)
    }
}

const ASSUMED_AGE: Duration = Duration::from_mins(10);
