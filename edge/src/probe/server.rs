//! Watches a server without an agent. Its list of models shows that it is up and what it serves. Of a known engine, the
//! metrics page shows load and progress, and a request for one token its configuration.

use super::{ANSWER_MAX, Frames, INTERVAL};
use crate::Edge;
use crate::network::upstream::UpstreamError;
use crate::request::receive;
use crate::servers::{Fault, Run, Server};
use bytes::Bytes;
use client::follow::chain;
use routing::{Node, NodeHealth, Observation};
use std::sync::Arc;
use std::time::Duration;
use stock::{Gauges, Listing, SelfTest};
use tokio::time::{Instant, sleep, sleep_until};
use types::{BaseUrl, Condition, LoadFrame, LoadState, NodeKey};

/// Asks one server about itself.
#[derive(Clone, Copy)]
pub(crate) struct ServerProbe<'a> {
    pub(crate) edge: &'a Edge,
    pub(crate) key: &'a NodeKey,
    pub(crate) node: &'a Node,
    pub(crate) server: &'a Server,
}

impl ServerProbe<'_> {
    /// Returns a frame for each model version that the server can serve.
    pub(super) async fn frames(self) -> Result<Frames, Fault> {
        let Self { edge, key, server, .. } = self;
        let run = self.run().await?;
        let table = edge.routing_table.load_full().unwrap_or_default();
        let slots = server.config.slots;
        let frame = LoadFrame { state: LoadState::Serving, replicas: 1, slots, ..LoadFrame::default() };
        let (mut frames, mut weights) = (Vec::new(), Vec::new());
        for (name, served) in server.config.models.iter().zip(server.served_names()) {
            let Some(model) = table.models.get(name).filter(|_| !run.listing.lacks(served)) else { continue };
            for version in [model.version].into_iter().chain(model.former) {
                frames.push((version, frame));
                weights.extend(run.listing.weights(served).map(|weights| (version, weights)));
            }
        }
        edge.health().server_listed(key, weights, edge.clock.now());
        Ok(frames)
    }

    /// Reads the list of models.
    pub(crate) async fn run(self) -> Result<Arc<Run>, Fault> {
        let listed = self.fetch("/v1/models", None, ANSWER_MAX).await;
        let (status, body) = listed.map_err(|error| self.fault_of(&error))?;
        let listing = match status {
            200..300 => receive::read(&body, Listing::parse).await.unwrap_or_default(),
            404 if let Some(url) = self.url_without_v1().await => {
                return Err(Fault {
                    condition: Condition::WrongUrl,
                    detail: format!("its API is at {url}/v1"),
                });
            }
            // Some servers have no list of models. An answer that says so is enough.
            404 | 405 => Listing::default(),
            401 | 403 if stock::condition::lacks_permission(&body) => Listing::default(),
            429 => self.server.run().map(|run| run.listing.clone()).unwrap_or_default(),
            _ => {
                let condition = stock::condition::of_error(status, &body).unwrap_or(Condition::Failing);
                return Err(Fault { condition, detail: format!("it answers probes with status {status}") });
            }
        };
        let mut facts = self.server.facts();
        // After a fault, another process may answer.
        if facts.probe_fault.take().is_some() || facts.run.as_ref().is_some_and(|run| run.listing != listing)
        {
            (facts.run, facts.request_fault) = (None, None);
        }
        Ok(facts.run.get_or_insert_with(|| Run::new(listing)).clone())
    }

    fn fault_of(self, error: &UpstreamError) -> Fault {
        let condition = match error {
            UpstreamError::Unavailable { condition, .. } => *condition,
            _ if error.is_missing_key() => Condition::WrongKey,
            _ if self.node.via.is_some() && !error.reached_the_node() => Condition::AgentDown,
            _ => Condition::Down,
        };
        Fault { condition, detail: chain(error) }
    }

    /// The server's base URL, if that lacks the `/v1` which the server needs.
    async fn url_without_v1(self) -> Option<BaseUrl> {
        let url = self.server.config.base_url().filter(|url| !url.path().ends_with("/v1"))?;
        // The first `/v1` of a path stands for the base URL.
        matches!(self.fetch("/v1/v1/models", None, ANSWER_MAX).await, Ok((200, _))).then(|| url.clone())
    }

    /// Tells routing each second how busy the server is, and whether it makes progress.
    pub(super) async fn keep_observing(self) {
        let Self { edge, key, server, .. } = self;
        let mut read_next = Instant::now();
        loop {
            let began = Instant::now();
            let gauges = if began >= read_next { self.gauges().await } else { None };
            if gauges.is_some_and(|gauges| gauges.running.is_none()) {
                read_next = began + USELESS_PAGE_PAUSE;
            }
            let gauges = gauges.unwrap_or_default();
            let seen = {
                let mut facts = server.facts();
                let before = std::mem::replace(&mut facts.gauges, gauges);
                if gauges.has_restarted_since(&before) {
                    facts.run = facts.run.take().map(|run| Run::new(run.listing.clone()));
                }
                Observation {
                    has_output: server.take_output(),
                    has_worked: gauges.has_worked_since(&before),
                    is_probe_late: facts.is_probe_late,
                    running: gauges.running,
                    waiting: gauges.waiting,
                    kv_free_tokens: gauges.kv_free_tokens(),
                }
            };
            let hung_before = self.hangs();
            edge.health().server_observed(key, &seen, edge.clock.now());
            if self.hangs() && !hung_before {
                tracing::warn!(node = %key, "server has requests but generates no tokens; avoiding it until it does");
            }
            sleep_until(began + INTERVAL).await;
        }
    }

    /// `None` if the server was not asked, or did not answer in time.
    async fn gauges(self) -> Option<Gauges> {
        let engine = self.answering_engine()?.listing.engine?;
        let (_, page) = self.fetch("/metrics", None, INTERVAL).await.ok()?;
        Some(receive::read(&page, move |page| Gauges::parse(engine, page)).await)
    }

    /// Asks a known engine for one token after each start, and while it hangs. Other servers may charge for that.
    pub(super) async fn keep_testing(self) {
        loop {
            if let Some(run) = self.answering_engine() {
                if run.self_test.get().is_none() {
                    // vLLM lists some LoRA adapters only after their first request.
                    let unlisted: Vec<_> =
                        self.server.served_names().filter(|name| run.listing.lacks(name)).collect();
                    for name in unlisted {
                        self.post(SelfTest::PATH, SelfTest::request(name)).await;
                    }
                    self.test(&run).await;
                } else if self.hangs() {
                    self.test(&run).await;
                }
            }
            sleep(INTERVAL).await;
        }
    }

    /// Asks for one token, and keeps what the first answer shows.
    pub(crate) async fn test(self, run: &Run) {
        let listed = self.server.served_names().find(|name| !run.listing.lacks(name));
        let name = listed.or_else(|| self.server.served_names().next()).unwrap_or_default();
        let asked = self.fetch(SelfTest::PATH, Some(SelfTest::request(name)), TEST_MAX);
        let Ok((status, answer)) = asked.await else { return };
        match status {
            200 => self.server.note_output(),
            // llama.cpp lists its models without a key.
            401..=403 => drop(self.server.note_error(status, &answer)),
            _ => {}
        }
        run.self_test.get_or_init(|| SelfTest::of_answer(status, &answer));
    }

    /// Returns the answer if its status is 200.
    pub(crate) async fn post(self, path: &'static str, body: String) -> Option<Vec<u8>> {
        let (status, answer) = self.fetch(path, Some(body), ANSWER_MAX).await.ok()?;
        (status == 200).then(|| answer.into())
    }

    /// Returns status and body. A body that is too long counts as empty.
    async fn fetch(
        self,
        path: &str,
        body: Option<String>,
        within: Duration,
    ) -> Result<(u16, Bytes), UpstreamError> {
        let (upstreams, method) = (&self.edge.upstreams, if body.is_some() { "POST" } else { "GET" });
        let mut answer =
            upstreams.send(self.node, method, path, &[], body.unwrap_or_default().into(), within).await?;
        let (status, body) = (answer.status(), answer.read_all(PAGE_BYTES_MAX, within).await?);
        if body.is_some() {
            upstreams.release(answer).await;
        }
        Ok((status, body.unwrap_or_default().into()))
    }

    fn answering_engine(self) -> Option<Arc<Run>> {
        let facts = self.server.facts();
        facts.run.clone().filter(|run| run.listing.engine.is_some() && facts.probe_fault.is_none())
    }

    fn hangs(self) -> bool {
        self.edge.health().node(self.key).is_some_and(NodeHealth::hangs)
    }
}

/// Enough for the model list of an aggregator with all prices, and the metrics of sixty ranks of vLLM.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// llama.cpp and SGLang have metrics only if a flag says so, and log each request for them.
const USELESS_PAGE_PAUSE: Duration = Duration::from_secs(10);
/// The test waits in the engine's queue like any request.
const TEST_MAX: Duration = Duration::from_secs(60);
