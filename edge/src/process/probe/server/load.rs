//! Tells routing each second how busy a server is, and whether it makes progress.

use super::{INTERVAL, RESPONSE_TIMEOUT, ServerProbe};
use crate::base::parse;
use crate::base::servers::Run;
use crate::process::probe::host::{self, Host, Word};
use futures_util::future::try_join_all;
use routing::Observation;
use std::time::Duration;
use stock::Gauges;
use stock::readings::{Readings, Relayed, Source, Stake};
use stock::sleep::Pace;
use tokio::time::Instant;
use types::Engine;

/// What one turn leaves to the next.
#[derive(Default)]
struct Observer {
    readings: Readings,
    pace: Pace,
    read_next: Option<Instant>,
    had_output: bool,
    used_at: Option<Instant>,
    /// This edge's requests there in the last turns, the latest first.
    in_flight: [u32; 3],
}

impl ServerProbe<'_> {
    pub(in crate::process::probe) async fn keep_observing(self, mut host: Option<Host>) {
        let mut observer = Observer::default();
        loop {
            let began = Instant::now();
            self.observe(&mut observer, host.as_ref(), began).await;
            host::next_turn(host.as_mut(), began).await;
        }
    }

    /// The reading of its agent or else of another edge, and the requests of others there.
    fn relayed(self, word: Option<&Word>, in_flight: [u32; 3]) -> Option<(Relayed, u32)> {
        let dated = |reading, arrived: Instant| Relayed::new(reading, self.edge.clock.at(arrived.into_std()));
        if let Some(word) = word
            && let Some(mut relayed) = word.hosted.reading.as_ref().and_then(|it| dated(it, word.at))
        {
            // A queue that has been worked off since must not make requests move.
            let (all, Gauges { running, waiting, .. }) = (word.hosted.outstanding, &mut relayed.gauges);
            *waiting = waiting.map(|waiting| waiting.min(all.saturating_sub(running.unwrap_or(0))));
            return Some((relayed, all.saturating_sub(in_flight[0])));
        }
        let (reading, arrived) = self.server.facts().relayed.clone()?;
        let relayed = dated(&reading, arrived.into())?;
        let all = relayed.gauges.running.unwrap_or(0) + relayed.gauges.waiting.unwrap_or(0);
        Some((relayed, all.saturating_sub(in_flight.into_iter().fold(0, u32::max))))
    }

    async fn observe(self, observer: &mut Observer, host: Option<&Host>, began: Instant) {
        let (Self { edge, key, server, .. }, run) = (self, self.answering());
        // The page of llama.cpp is small, and each edge knows best when it may wake the engine with it.
        let is_shared = run.as_ref().is_some_and(|run| run.listing.engine != Some(Engine::LlamaCpp));
        let (in_flight, is_on_duty) = edge
            .health()
            .node(key)
            .map_or((0, false), |node| (node.in_flight, node.is_read_on_duty(is_shared)));
        observer.in_flight = [in_flight, observer.in_flight[0], observer.in_flight[1]];
        let word = host.and_then(Host::word);
        let relayed = self.relayed(word.as_ref(), observer.in_flight).filter(|_| run.is_some());
        let has_agent = word.is_some_and(|word| word.hosted.reading.is_some());
        observer.used_at = (in_flight > 0 || server.has_output()).then_some(began).or(observer.used_at);
        let stake = match in_flight {
            _ if !has_agent && is_on_duty => Stake::Duty,
            0 if observer.used_at.is_none_or(|at| began - at > IN_USE_FOR) => Stake::Nothing,
            0 => Stake::Output,
            _ if server.has_output() => Stake::Output,
            _ => Stake::Silence,
        };
        // Its readers get no response either, so what they have passed on is from before.
        let relayed = relayed.filter(|_| stake != Stake::Silence || !server.facts().is_probe_late);
        let now = edge.clock.at(began.into_std());
        let earlier = relayed.map(|(relayed, _)| relayed);
        let source = observer.readings.source(earlier, stake, now);
        let (reading, relayed) = match (source, &run) {
            (Source::Wait, _) => return,
            (Source::Relayed, _) => relayed.map(|(it, others)| (it, (now.since(it.at), others))).unzip(),
            (Source::Own, Some(run)) if observer.read_next.is_none_or(|next| began >= next) => {
                let gauges = self.gauges(run, &mut observer.pace, in_flight > 0 || observer.had_output).await;
                (gauges.map(|gauges| Relayed { gauges, at: now }), None)
            }
            (_, Some(_)) => (None, None),
            (_, None) => {
                observer.pace = Pace::default();
                (None, None)
            }
        };
        observer.readings.record(reading);
        if reading.is_some_and(|it| it.gauges.running.is_none()) {
            observer.read_next = Some(began + USELESS_PAGE_PAUSE);
        }
        let gauges = reading.map(|it| it.gauges).unwrap_or_default();
        // A request wakes llama.cpp, and to load a model is work. vLLM sleeps until it is told to wake up.
        let loads = run.is_some_and(|run| {
            run.listing.is_loading() || gauges.is_asleep && run.listing.engine == Some(Engine::LlamaCpp)
        });
        let has_output = server.take_output(&gauges);
        observer.had_output = has_output;
        let seen = {
            let mut facts = server.facts();
            let before = std::mem::replace(&mut facts.gauges, gauges);
            facts.read_at = (source == Source::Own && is_shared && !has_agent).then(|| began.into_std());
            facts.takes_adapters = gauges.takes_adapters.or(facts.takes_adapters);
            if let Some(Relayed { gauges, at }) = reading {
                facts.transfers.note_reading(gauges.transfers, at);
            }
            let last_read = facts.last_read;
            facts.last_read = gauges.running.map_or(last_read, |_| gauges);
            if gauges.has_restarted_since(&last_read) {
                facts.run = facts.run.take().map(|run| Run::new(run.listing.clone()));
            }
            Observation {
                has_output,
                has_worked: if loads { Some(true) } else { gauges.has_worked_since(&before) },
                is_probe_late: facts.is_probe_late,
                running: gauges.running,
                waiting: gauges.waiting,
                kv_free_tokens: gauges.kv_free_tokens(),
                relayed,
                still_for: earlier
                    .filter(|_| source == Source::Own && !loads)
                    .map_or(Duration::ZERO, |it| it.still_for(&gauges, now)),
            }
        };
        let hung_before = self.hangs();
        let preempted = edge.health().server_observed(key, &seen, edge.clock.now());
        edge.held.preempt(preempted);
        if self.hangs() && !hung_before {
            tracing::warn!(node = %key, "server has requests but generates no tokens; avoiding it until it does");
        }
    }

    /// Whether a request would wake the engine, or wait until an operator does. The list of a router says so itself.
    pub(super) async fn is_asleep(self, run: &Run) -> bool {
        match run.listing.engine {
            _ if self.server.facts().gauges.is_asleep => true,
            Some(Engine::LlamaCpp) if !run.listing.is_router() => {
                self.llama_sleeps(RESPONSE_TIMEOUT).await != Some(false)
            }
            Some(Engine::Vllm) if self.server.facts().gauges.running.is_some() => false,
            Some(Engine::Vllm) => {
                self.read(Engine::Vllm, &[METRICS]).await.is_some_and(|gauges| gauges.is_asleep)
            }
            _ => false,
        }
    }

    /// `None` if the server was not asked, or did not answer in time.
    async fn gauges(self, run: &Run, pace: &mut Pace, is_in_use: bool) -> Option<Gauges> {
        match run.listing.engine? {
            Engine::LlamaCpp if run.listing.is_router() => {
                let pages = run.listing.router_pages(self.server.served_names());
                self.read(Engine::LlamaCpp, Some(&pages).filter(|pages| !pages.is_empty())?).await
            }
            Engine::LlamaCpp => {
                let is_asleep = self.llama_sleeps(INTERVAL).await?;
                if pace.is_due(is_asleep, is_in_use) {
                    pace.record(self.read(Engine::LlamaCpp, &[METRICS]).await?);
                }
                Some(if is_asleep { Gauges::asleep() } else { pace.last })
            }
            engine => self.read(engine, &[METRICS]).await,
        }
    }

    /// `None` if it did not answer. Versions without this page do not sleep.
    async fn llama_sleeps(self, within: Duration) -> Option<bool> {
        let (_, props) = self.fetch("/props", None, within).await.ok()?;
        Some(stock::sleep::is_asleep(&props))
    }

    /// The sum of these metrics pages.
    async fn read(self, engine: Engine, paths: &[impl AsRef<str>]) -> Option<Gauges> {
        let pages =
            try_join_all(paths.iter().map(|path| self.fetch(path.as_ref(), None, INTERVAL))).await.ok()?;
        let page = pages.iter().map(|(_, page)| &page[..]).collect::<Vec<_>>().join(&b'\n').into();
        Some(parse::read(&parse::NO_TENANT, &page, move |page| Gauges::parse(engine, page)).await)
    }
}

/// The next request should know of a queue.
const IN_USE_FOR: Duration = Duration::from_secs(60);
const METRICS: &str = "/metrics";
/// llama.cpp and SGLang have metrics only if a flag says so, and log each request for them.
const USELESS_PAGE_PAUSE: Duration = Duration::from_secs(10);
