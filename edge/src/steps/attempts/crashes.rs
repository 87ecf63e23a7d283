//! Finds out whether a request has crashed the engines that it has lost, before it gets another. `routing::fatal` has the
//! rule.
//!
//! Only an agent knows how an engine has ended. A server without one counts if it has said that it is dead, and has then
//! closed its port.

use super::Attempts;
use crate::Edge;
use crate::base::refusal::Refusal;
use crate::process::probe::server::ServerProbe;
use crate::steps::losses::{Crash, Loss, Sign};
use futures_util::future::join_all;
use routing::Adapter;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use telemetry::dependency::{Service, Tries};
use tokio::time::{sleep, timeout_at};
use types::fleet::ExitCause;

impl Attempts<'_> {
    /// Rejects a request that has crashed engines, now or in the last minutes.
    pub(super) async fn check_crashes(&self) -> Result<(), Refusal> {
        let (edge, now) = (self.edge, self.edge.clock.now());
        if let Some(adapter) = &self.admitted.adapter {
            Box::pin(self.check_adapter(adapter)).await?;
        }
        let losses = &self.admitted.losses;
        let line = self.admitted.origin.line().filter(|line| line.draft.is_none());
        let of_line = line.map_or(0, |line| line.earlier_crashes);
        if self.count == 0 && (of_line > 0 || !edge.quarantine.lock().is_empty(now)) {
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
        let is_fatal = losses.may_be_fatal() && Box::pin(self.has_crashed_engines()).await;
        if is_fatal { Err(Refusal::CrashesEngines) } else { Ok(()) }
    }

    /// Counts the crashes of this request against its adapter, and rejects it if that is suspended.
    async fn check_adapter(&self, adapter: &Adapter) -> Result<(), Refusal> {
        let Self { edge, admitted, .. } = self;
        // A stream that has begun shows that its adapter works, and its resume must not wait.
        if admitted.losses.all().iter().any(|loss| loss.had_begun) {
            return Ok(());
        }
        self.confirm_losses().await;
        let mut quarantine = edge.quarantine.lock();
        for loss in admitted.losses.all().iter() {
            if let Some(crash) = loss.crash {
                quarantine.adapters.note_crash(adapter, &loss.key, crash.was_last, edge.clock.at(loss.at));
            }
        }
        let Some(suspension) = quarantine.adapters.suspension(adapter, edge.clock.now()) else {
            return Ok(());
        };
        drop(quarantine);
        let refusal = Refusal::SuspendedAdapter(suspension);
        let tenant = std::slice::from_ref(&admitted.tenant);
        edge.telemetry.lock().dependencies.add(
            Service::AdapterLoads,
            adapter.name.as_str(),
            Tries::BAD,
            tenant,
            &refusal.to_string(),
        );
        Err(refusal)
    }

    /// Remembers a single crash of a request that fails, since its client will send it again. Of identical ones that
    /// were there together, only one was the last.
    pub(super) async fn remember_crash(&self) {
        if self.confirm_losses().await.iter().any(|crash| crash.was_last) {
            let hash = self.hash();
            self.edge.quarantine.lock().suspect(hash, self.edge.clock.now());
        }
    }

    async fn has_crashed_engines(&self) -> bool {
        let (edge, admitted) = (self.edge, self.admitted);
        let is_repeat = self.confirm_losses().await.is_empty();
        let is_fatal = admitted.losses.may_be_fatal();
        if is_fatal && !is_repeat {
            let (request, tenant) = (&admitted.id, &admitted.tenant);
            tracing::warn!(request, %tenant, "engines crashed while they had this request; rejecting it and its repeats");
            let hash = self.hash();
            edge.quarantine.lock().ban(hash, edge.clock.now());
        }
        is_fatal
    }

    /// Drops the losses that were no crashes, and returns the rest.
    async fn confirm_losses(&self) -> Vec<Crash> {
        let (edge, admitted) = (self.edge, self.admitted);
        let losses = std::mem::take(&mut *admitted.losses.all());
        let confirm = async |loss: Loss| {
            let crash = match loss.crash {
                Some(crash) => crash,
                None => crash_behind(edge, &loss, &admitted.id).await?,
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
                        .map(|(_, exit)| (exit.cause, exit.last_request))
                }
                None => probe.is_closed().await.then_some((ExitCause::Unknown, None)),
            };
            if cause.is_some() || is_last {
                return cause;
            }
            sleep(ASK_EVERY).await;
        }
    };
    let (cause, last_request) =
        timeout_at((ends_by.max(Instant::now()) + ASK_MAX).into(), cause).await.ok()??;
    let is_crash = cause == ExitCause::Crashed || cause == ExitCause::Unknown && loss.sign == Sign::Said;
    let was_last = last_request.as_deref() == Some(request);
    is_crash.then_some(Crash { was_bystander: loss.had_begun && !was_last, was_last })
}

/// vLLM looks at its engine every five seconds, and then stops its workers.
const SHUTDOWN_MAX: Duration = Duration::from_secs(10);
/// A process closes its sockets a moment before its parent learns of its end.
const EXIT_NOTICED_IN: Duration = Duration::from_millis(500);
const ASK_EVERY: Duration = Duration::from_millis(50);
/// The node may be lost, and the client is waiting.
const ASK_MAX: Duration = Duration::from_millis(500);
