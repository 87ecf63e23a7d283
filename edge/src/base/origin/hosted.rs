//! What the rounds and calls of one response with hosted tools share.

use crate::base::decision_log::{Decision, Ending, Event};
use crate::base::outcome::{Cause, Ended};
use openai::service_tier::ServiceTier;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Instant;
use types::{ModelName, ModelVersion, RequestId, UserId};

/// Dropping it ends the response's entry in the decision log.
#[derive(Debug)]
pub(crate) struct HostedResponse {
    /// The digits of the response's id, which each usage record has.
    pub(crate) id: RequestId,
    /// The entry that lists its rounds and calls.
    pub(crate) decision: Arc<Decision>,
    pub(crate) user: Option<UserId>,
    /// A hash of the session that its client has named.
    pub(crate) session: Option<u64>,
    pub(crate) tier: Option<ServiceTier>,
    began: Instant,
    progress: Mutex<Progress>,
}

/// A version, with the model that its client knows it by.
pub(crate) type ChosenVersion = (ModelName, ModelVersion);

#[derive(Debug, Default)]
struct Progress {
    round: u32,
    /// That of the last round, which later ones keep.
    kept: Option<ChosenVersion>,
    /// That of the round that runs.
    tried: Option<ChosenVersion>,
    ending: Ending,
}

impl HostedResponse {
    pub(crate) fn new(
        id: RequestId,
        decision: Arc<Decision>,
        user: Option<UserId>,
        session: Option<u64>,
        tier: Option<ServiceTier>,
    ) -> Arc<Self> {
        let progress = Progress { round: 1, ..Progress::default() }.into();
        Arc::new(Self { id, decision, user, session, tier, began: Instant::now(), progress })
    }

    /// The version that the next round should have.
    pub(crate) fn kept_version(&self) -> Option<ChosenVersion> {
        self.progress.lock().kept.clone()
    }

    pub(crate) fn tried_version(&self) -> Option<ChosenVersion> {
        self.progress.lock().tried.clone()
    }

    pub(crate) fn note_version(&self, chosen: ChosenVersion) {
        self.progress.lock().tried = Some(chosen);
    }

    /// Notes that this round follows, and keeps the version of the one before.
    pub(crate) fn go_on(&self, round: u32, kept: Option<ChosenVersion>) {
        let mut progress = self.progress.lock();
        progress.round = round;
        progress.kept = kept;
    }

    pub(crate) fn note_request(&self, request: RequestId) {
        let number = self.progress.lock().round;
        self.decision.add(Event::Round { number, request: request.to_string() });
    }

    /// The response ends as its last round has, with the sums of all.
    pub(crate) fn note_ending(&self, round: &Ending) {
        let all = &mut self.progress.lock().ending;
        *all = Ending {
            attempts: all.attempts + round.attempts,
            prompt_tokens: all.prompt_tokens.saturating_add(round.prompt_tokens),
            completion_tokens: all.completion_tokens.saturating_add(round.completion_tokens),
            first_token_ms: all.first_token_ms.or(round.first_token_ms),
            is_slow: all.is_slow || round.is_slow,
            ..round.clone()
        };
    }

    /// Notes that its client has left, or has cancelled it, between two rounds.
    pub(crate) fn note_client_gone(&self) {
        let ending = &mut self.progress.lock().ending;
        ending.ended = Ended::ClientGone.as_str().into();
        ending.fault = Some(Cause::ClientGone.fault().as_str().into());
        ending.code = Some(Cause::ClientGone.as_str().into());
    }
}

impl Drop for HostedResponse {
    fn drop(&mut self) {
        let ending = std::mem::take(&mut self.progress.get_mut().ending);
        self.decision.ended(Ending { duration_ms: self.began.elapsed().as_millis() as u64, ..ending });
    }
}
