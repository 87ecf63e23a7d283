//! Finds out whether a request has crashed the engines that it has lost, before it gets another. `routing::fatal` has the
//! rule.
//!
//! Only an agent knows how an engine has ended. A server without one counts if it has said that it is dead, and has then
//! closed its port.

use super::Attempts;
use super::blame::Suspects;
use crate::Edge;
use crate::base::decision_log::Event;
use crate::base::losses::{Crash, Loss, Sign, suspect_id};
use crate::base::refusal::Refusal;
use crate::process::probe::server::ServerProbe;
use futures_util::future::join_all;
use routing::fatal::rivals::{self, Decision, Rival};
use routing::{NoRoute, Purpose, fatal};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout_at};
use types::ModelName;
use types::admin::adapters::AdapterState;
use types::crashes::{CrashWitness, SuspectRequest};
use types::fleet::ExitCause;

impl Attempts<'_> {
    /// Rejects a request that has crashed engines, now or in the last minutes.
    pub(super) async fn check_crashes(&mut self) -> Result<(), Refusal> {
        let (edge, now) = (self.edge, self.edge.clock.now());
        let losses = &self.admitted.losses;
        // A stream that has begun shows that it can work, and its resume must not wait.
        let has_begun =
            || losses.all().iter().any(|loss| loss.had_begun) || self.round.purpose() == Purpose::Resume;
        if self.has_untried_adapter() && !has_begun() {
            Box::pin(self.confirm_losses()).await;
        }
        let (knows_bodies, knows_crashes) = {
            let mut quarantine = edge.quarantine.lock();
            (!quarantine.is_empty(now), !quarantine.log.is_empty())
        };
        if knows_crashes && !has_begun() {
            self.check_suspension()?;
        }
        let line = self.admitted.origin.line().filter(|line| line.draft.is_none());
        let of_line = line.map_or(0, |line| line.earlier_crashes);
        if self.count == 0 && (of_line > 0 || knows_bodies) {
            // Outside of the lock, because a body may be large.
            let hash = self.hash();
            losses.earlier.get_or_init(|| edge.quarantine.lock().crashes(hash, now).max(of_line));
        }
        // The lines of a batch move in step, so all would be at the next crash too. Their batch sends them one at a time.
        if let Some(line) = line
            && !losses.all().is_empty()
            && let crashes @ 1.. = Box::pin(self.confirm_losses()).await.len()
        {
            line.crashes.store(crashes, Relaxed);
            if of_line == 0 {
                return Err(Refusal::CrashesEngines);
            }
        }
        // Boxed, because the future is large and rarely needed.
        if losses.need_judging() { Box::pin(self.judge_crashes()).await } else { Ok(()) }
    }

    /// Rejects a request whose adapter or tenant is blamed for crashes.
    pub(super) fn check_suspension(&self) -> Result<(), Refusal> {
        let is_untried = self.has_untried_adapter();
        let suspension = self.edge.quarantine.lock().log.suspension(&self.admitted.source(), is_untried);
        suspension.map_or(Ok(()), |kind| Err(Refusal::AfterCrashes(kind)))
    }

    /// Leaves a request to the other version of its model, if that serves and only its own is blamed for crashes.
    pub(super) fn check_version(&self) -> Result<(), Refusal> {
        let Self { edge, admitted, .. } = self;
        let Some(other) = admitted.plan.as_ref().and_then(|plan| plan.stand_in) else { return Ok(()) };
        let is_blamed = |version| edge.quarantine.lock().log.blames_version(version);
        if !is_blamed(admitted.version) || is_blamed(other) {
            return Ok(());
        }
        let residency = edge.tenants.residency(&admitted.tenant);
        let regions = admitted.regions(&*edge.routing_table()?, &residency);
        if !edge.health().is_served(other, regions.as_deref(), edge.clock.now()) {
            return Ok(());
        }
        self.decision
            .add(Event::Refused { why: "its version is suspended, because its engines crash".to_owned() });
        Err(NoRoute::NotReady.into())
    }

    fn has_untried_adapter(&self) -> bool {
        self.admitted.adapter.as_ref().is_some_and(|it| !self.edge.adapter_states.lock().has_served(&it.name))
    }

    /// For a request that must not wait: its stream ends, or another version takes it over.
    pub(crate) fn confirm_losses_later(&self) {
        let mut unconfirmed = self.edge.unconfirmed_losses.lock();
        let losses = self.admitted.losses.all();
        unconfirmed.extend(
            losses.iter().filter(|it| it.crash.is_none()).map(|it| (self.admitted.id.clone(), it.clone())),
        );
        unconfirmed.truncate(UNCONFIRMED_MAX);
    }

    /// Remembers a single crash of a request that fails, since its client will send it again. Of identical ones that
    /// were there together, only one was the last.
    pub(super) async fn remember_crash(&self) {
        if self.confirm_losses().await.iter().any(|crash| crash.was_last) {
            let hash = self.hash();
            self.edge.quarantine.lock().suspect(hash, self.admitted.source(), self.edge.clock.now());
        }
    }

    async fn judge_crashes(&mut self) -> Result<(), Refusal> {
        let Self { edge, admitted, .. } = *self;
        let crashes = self.confirm_losses().await;
        if !admitted.losses.need_judging() {
            return Ok(());
        }
        // Without a crash of its own, it is the repeat of a fatal request.
        let first = crashes.first().ok_or(Refusal::CrashesEngines)?;
        let was_bystander = || crashes.iter().map(|it| it.was_bystander).chain(admitted.losses.earlier());
        let request = SuspectRequest {
            id: suspect_id(&admitted.id),
            points: fatal::points(was_bystander()),
            was_last_at_first_crash: first.was_last,
            is_rejected: false,
        };
        self.note_suspect(request);
        if !fatal::is_fatal(was_bystander()) {
            admitted.losses.excuse();
            return Ok(());
        }
        let hash = self.hash();
        let began = Instant::now();
        let decision = self.wait_for_rivals(hash).await;
        edge.quarantine.lock().acquit(hash);
        // The errors of dying engines must not make it look invalid later.
        self.suspects = Suspects::default();
        match decision {
            Decision::Retry => {
                admitted.losses.excuse();
                self.round.excuse();
                self.round.postpone(began.elapsed());
                Ok(())
            }
            Decision::Wait | Decision::GiveUp => {
                admitted.losses.clear();
                edge.quarantine.lock().suspect(hash, admitted.source(), edge.clock.now());
                Err(Refusal::AttemptsFailed { attempts: self.count, retry_after: None, said: None })
            }
            Decision::Reject => {
                self.note_suspect(SuspectRequest { is_rejected: true, ..request });
                edge.quarantine.lock().ban(hash, admitted.source(), edge.clock.now());
                tracing::warn!(
                    request = admitted.id,
                    tenant = %admitted.tenant,
                    "engines crashed while they had this request; rejecting it and its repeats"
                );
                Err(Refusal::CrashesEngines)
            }
        }
    }

    /// Records this request at each of its crashes, where its rivals at all edges see it.
    fn note_suspect(&self, request: SuspectRequest) {
        let log = &mut self.edge.quarantine.lock().log;
        for loss in self.admitted.losses.all().iter() {
            if let Some(crash) = loss.crash {
                log.add(
                    CrashWitness { request: Some(request), ..loss.witness(crash) },
                    self.edge.clock.at(loss.at),
                );
            }
        }
    }

    /// Its client may leave meanwhile, and send it again. So its repeats are rejected while it has no rival.
    async fn wait_for_rivals(&self, hash: u64) -> Decision {
        let Self { edge, admitted, .. } = self;
        if edge.tenants.counts().tenants <= 1 {
            return Decision::Reject;
        }
        let began = Instant::now();
        loop {
            // Its rivals have lost the same engine, and are asking the same agent.
            sleep(2 * ASK_EVERY).await;
            let mut quarantine = edge.quarantine.lock();
            let with_rival = |loss: &Loss| {
                let crash = loss.crash?;
                Some((
                    crash.was_bystander,
                    quarantine.log.rival(&loss.witness(crash), edge.clock.at(loss.at)),
                ))
            };
            let mut crashes = Vec::from_iter(admitted.losses.all().iter().filter_map(with_rival));
            crashes.extend(admitted.losses.earlier().map(|was_bystander| (was_bystander, Rival::None)));
            match rivals::decide(&crashes, began.elapsed()) {
                Decision::Wait if crashes.iter().all(|(_, rival)| *rival == Rival::None) => {
                    quarantine.ban(hash, admitted.source(), edge.clock.now());
                }
                Decision::Wait => {
                    quarantine.acquit(hash);
                    quarantine.suspect(hash, admitted.source(), edge.clock.now());
                }
                decision => return decision,
            }
        }
    }

    /// Drops the losses that were no crashes, and returns the rest.
    async fn confirm_losses(&self) -> Vec<Crash> {
        let (edge, admitted) = (self.edge, self.admitted);
        let losses = std::mem::take(&mut *admitted.losses.all());
        let confirm = async |loss: Loss| {
            let crash = match loss.crash {
                Some(crash) => crash,
                None => confirm_loss(edge, &loss, &admitted.id).await?,
            };
            Some(Loss { crash: Some(crash), ..loss })
        };
        let confirmed = join_all(losses.into_iter().map(confirm)).await;
        let mut losses = admitted.losses.all();
        losses.extend(confirmed.into_iter().flatten());
        losses.iter().filter_map(|loss| loss.crash).collect()
    }

    /// The body names the model. The edge's own requests go to both versions of a rollout, of which one may survive them.
    fn hash(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.admitted.tenant.as_str().as_bytes()).update(b"\0").update(&self.body);
        if self.admitted.origin.is_edge() {
            hasher.update(self.admitted.version.to_string().as_bytes());
        }
        u64::from_le_bytes(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }
}

/// Finds out whether the engine has crashed, and if so, records that this request was there.
pub(crate) async fn confirm_loss(edge: &Edge, loss: &Loss, request: &str) -> Option<Crash> {
    let crash = crash_behind(edge, loss, request).await?;
    let has_served = match &loss.source.adapter {
        Some(name) => is_known_to_work(edge, name, crash.was_last),
        // A batch sends its suspects first, so nothing else is completed between their crashes.
        None => loss.is_line_of_batch,
    };
    edge.quarantine
        .lock()
        .log
        .add(CrashWitness { has_served, ..loss.witness(crash) }, edge.clock.at(loss.at));
    Some(crash)
}

/// Unless it `was_last`, an adapter gets the benefit of the doubt if it has passed its trial, or is older than this edge.
fn is_known_to_work(edge: &Edge, name: &ModelName, was_last: bool) -> bool {
    let is_old = edge.routing_table().is_ok_and(|table| {
        table.adapters.get(name).is_some_and(|it| it.age(edge.clock.wall()) > edge.clock.uptime())
    });
    let states = edge.adapter_states.lock();
    states.has_served(name)
        || !was_last && (is_old || states.status(name, edge.clock.now()).state == AdapterState::Ready)
}

async fn crash_behind(edge: &Edge, loss: &Loss, request: &str) -> Option<Crash> {
    let probe = ServerProbe { edge, key: &loss.key, node: &loss.node, server: &loss.server };
    let ends_by = loss.at + if loss.sign == Sign::Said { SHUTDOWN_MAX } else { EXIT_NOTICED_IN };
    let cause = async {
        loop {
            let is_last = Instant::now() >= ends_by;
            let cause = match loss.node.via {
                Some(_) => {
                    let exits = probe.exits().await?;
                    exits
                        .into_iter()
                        .find(|(at, _)| (loss.sent..=ends_by + ASK_MAX).contains(at))
                        .map(|(_, exit)| (exit.cause, exit.last_request, exit.number))
                }
                None => probe.is_closed().await.then_some((ExitCause::Unknown, None, None)),
            };
            if cause.is_some() || is_last {
                return cause;
            }
            sleep(ASK_EVERY).await;
        }
    };
    let (cause, last_request, exit) =
        timeout_at((ends_by.max(Instant::now()) + ASK_MAX).into(), cause).await.ok()??;
    let is_crash = cause == ExitCause::Crashed || cause == ExitCause::Unknown && loss.sign == Sign::Said;
    let was_last = last_request.as_deref() == Some(request);
    is_crash.then_some(Crash { exit, was_bystander: loss.had_begun && !was_last, was_last })
}

/// vLLM looks at its engine every five seconds, and then stops its workers.
const SHUTDOWN_MAX: Duration = Duration::from_secs(10);
/// A process closes its sockets a moment before its parent learns of its end.
const EXIT_NOTICED_IN: Duration = Duration::from_millis(500);
const ASK_EVERY: Duration = Duration::from_millis(50);
/// The node may be lost, and the client is waiting.
const ASK_MAX: Duration = Duration::from_millis(500);
/// Each costs some calls to an agent.
const UNCONFIRMED_MAX: usize = 256;
