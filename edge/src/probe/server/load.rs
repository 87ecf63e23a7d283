//! Tells routing each second how busy a server is, and whether it makes progress.

use super::{INTERVAL, RESPONSE_TIMEOUT, ServerProbe};
use crate::parse;
use crate::servers::Run;
use futures_util::future::try_join_all;
use routing::Observation;
use std::time::Duration;
use stock::Gauges;
use stock::sleep::Pace;
use tokio::time::{Instant, sleep_until};
use types::Engine;

impl ServerProbe<'_> {
    pub(in crate::probe) async fn keep_observing(self) {
        let Self { edge, key, server, .. } = self;
        let (mut read_next, mut pace, mut has_output) = (Instant::now(), Pace::default(), false);
        loop {
            let (began, run) = (Instant::now(), self.answering());
            let has_requests = edge.health().node(key).is_some_and(|node| node.in_flight > 0);
            let gauges = match &run {
                Some(run) if began >= read_next => {
                    self.gauges(run, &mut pace, has_requests || has_output).await
                }
                Some(_) => None,
                None => {
                    pace = Pace::default();
                    None
                }
            };
            if gauges.is_some_and(|gauges| gauges.running.is_none()) {
                read_next = began + USELESS_PAGE_PAUSE;
            }
            let gauges = gauges.unwrap_or_default();
            // A request wakes llama.cpp, and to load a model is work. vLLM sleeps until it is told to wake up.
            let loads = run.is_some_and(|run| {
                run.listing.is_loading() || gauges.is_asleep && run.listing.engine == Some(Engine::LlamaCpp)
            });
            has_output = server.take_output();
            let seen = {
                let mut facts = server.facts();
                let before = std::mem::replace(&mut facts.gauges, gauges);
                facts.takes_adapters = gauges.takes_adapters.or(facts.takes_adapters);
                if gauges.has_restarted_since(&before) {
                    facts.run = facts.run.take().map(|run| Run::new(run.listing.clone()));
                }
                Observation {
                    has_output,
                    has_worked: if loads { Some(true) } else { gauges.has_worked_since(&before) },
                    is_probe_late: facts.is_probe_late,
                    running: gauges.running,
                    waiting: gauges.waiting,
                    kv_free_tokens: gauges.kv_free_tokens(),
                }
            };
            let hung_before = self.hangs();
            let preempted = edge.health().server_observed(key, &seen, edge.clock.now());
            edge.held.preempt(preempted);
            if self.hangs() && !hung_before {
                tracing::warn!(node = %key, "server has requests but generates no tokens; avoiding it until it does");
            }
            sleep_until(began + INTERVAL).await;
        }
    }

    /// Whether a request would wake the engine, or wait until an operator does. The list of a router says so itself.
    pub(super) async fn is_asleep(self, run: &Run) -> bool {
        match run.listing.engine {
            _ if self.server.facts().gauges.is_asleep => true,
            Some(Engine::LlamaCpp) if !run.listing.is_router() => {
                self.llama_sleeps(RESPONSE_TIMEOUT).await != Some(false)
            }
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
        Some(parse::read(&page, move |page| Gauges::parse(engine, page)).await)
    }
}

const METRICS: &str = "/metrics";
/// llama.cpp and SGLang have metrics only if a flag says so, and log each request for them.
const USELESS_PAGE_PAUSE: Duration = Duration::from_secs(10);
