//! Watches a server without an agent. Its list of models shows that it is up and what it serves. For a known engine,
//! the metrics page shows [`load`] and progress, and a request for one token its configuration. No probe loads, unloads
//! or wakes a model.

mod adapters;
mod load;
pub(crate) mod proof;
mod stand_ins;
mod workload;

use super::{Frames, INTERVAL, MISS_TIMEOUT, RESPONSE_TIMEOUT};
use crate::Edge;
use crate::base::network::upstream::UpstreamError;
use crate::base::parse;
use crate::base::servers::{Fault, Run, Server};
use bytes::Bytes;
use routing::{Node, NodeHealth, RoutingTable};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use stock::hosted::Hosted;
use stock::sleep::NO_LOADING;
use stock::transfers::TransferCounters;
use stock::{Abilities, Gauges, Listing, SelfTest};
use tokio::time::sleep;
use types::error::chain;
use types::fleet::Exit;
use types::intent::Dialect;
use types::{BaseUrl, Condition, Engine, LoadFrame, LoadState, NodeKey, header};

/// Asks one server about itself.
#[derive(Clone, Copy)]
pub(crate) struct ServerProbe<'a> {
    pub(crate) edge: &'a Edge,
    pub(crate) key: &'a NodeKey,
    pub(crate) node: &'a Node,
    pub(crate) server: &'a Arc<Server>,
}

impl ServerProbe<'_> {
    /// Returns a frame for each model version that the server can serve.
    pub(super) async fn frames(self) -> Result<Frames, Fault> {
        Ok(self.frames_of(&*self.run().await?))
    }

    /// The same by the word of its agent; `None` if the edge has to ask itself.
    pub(super) fn hearsay(self, hosted: &Hosted) -> Option<Result<Frames, Fault>> {
        let condition = hosted.state.parse().ok()?;
        // The word may be older than the probe that has found it up. Then it would lose the test that it has passed.
        if condition != Condition::Serving && self.answering().is_some() {
            return None;
        }
        if condition != Condition::Serving {
            return Some(Err(Fault { condition, detail: hosted.detail.clone() }));
        }
        let is_same = hosted.listing.is_some() && hosted.listing == self.server.facts().listing_number;
        let is_in_time = u128::from(hosted.waiting_ms) < MISS_TIMEOUT.as_millis();
        self.answering().filter(|_| is_same && is_in_time).map(|run| Ok(self.frames_of(&run)))
    }

    fn frames_of(self, run: &Run) -> Frames {
        let Self { edge, key, server, .. } = self;
        let table = edge.routing_table.load_full().unwrap_or_default();
        let slots = server.config.slots;
        let frame = LoadFrame { state: LoadState::Serving, replicas: 1, slots, ..LoadFrame::default() };
        let (mut frames, mut weights) = (Vec::new(), Vec::new());
        for (name, served) in server.config.models.iter().zip(server.served_names()) {
            let is_offered = !run.listing.lacks(served) || server.may_find_adapters(run);
            for version in table.versions_at(&server.config, name).filter(|_| is_offered) {
                edge.health().await_test(key, version, edge.clock.now());
                frames.push((version, frame));
                weights.extend(run.listing.weights(served).map(|weights| (version, weights)));
            }
        }
        edge.health().server_listed(key, weights, edge.clock.now());
        frames
    }

    /// Reads the list of models.
    pub(crate) async fn run(self) -> Result<Arc<Run>, Fault> {
        let listed = self.fetch("/v1/models", None, RESPONSE_TIMEOUT).await;
        let (status, body) = listed.map_err(|error| self.fault_of(&error))?;
        let pinned = self.server.config.dialect;
        let listing = match status {
            200..300 => {
                let mut listing =
                    parse::read(&parse::NO_TENANT, &body, move |body| Listing::parse(body, pinned)).await;
                // The version of a replica names its weights, and their path may differ between hosts.
                if let Some(listing) = &mut listing
                    && !self.node.is_planned
                {
                    self.add_source(listing).await;
                }
                listing
            }
            404 if let Some(url) = self.url_without_v1().await => {
                return Err(Fault {
                    condition: Condition::WrongUrl,
                    detail: format!("its API is at {url}/v1"),
                });
            }
            // Some servers have no list of models. A response that says so is enough.
            404 | 405 => None,
            401 | 403 if stock::condition::lacks_permission(&body) => None,
            429 => self.server.run().map(|run| run.listing.clone()),
            _ => {
                let condition = stock::condition::from_error(status, &body).unwrap_or(Condition::Failing);
                return Err(Fault {
                    condition,
                    detail: format!("it responds to probes with status {status}"),
                });
            }
        };
        Ok(self.server.facts().listed(listing.unwrap_or_else(|| Listing::empty(pinned))))
    }

    /// Asks for the source of the weights, if the list does not name it. After an error, the last one holds.
    async fn add_source(self, listing: &mut Listing) {
        let paths = listing.engine.map_or(&[][..], |engine| engine.demands().weights_paths);
        if paths.is_empty() {
            return;
        }
        for path in paths {
            match Box::pin(self.fetch(path, None, RESPONSE_TIMEOUT)).await {
                Ok((200, page)) => self.server.facts().source = Listing::source_in(&page),
                Ok((404, _)) => continue,
                Ok(_) | Err(_) => {}
            }
            break;
        }
        if let Some(source) = &self.server.facts().source {
            listing.add_source(source);
        }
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
        matches!(self.fetch("/v1/v1/models", None, RESPONSE_TIMEOUT).await, Ok((200, _))).then(|| url.clone())
    }

    /// Asks a known engine for one token after each start, and while it hangs. Other servers may charge for that.
    pub(super) async fn keep_testing(self) {
        loop {
            if let Some(run) = self.answering().filter(|run| run.listing.engine.is_some())
                && (run.self_test.get().is_none() || self.hangs())
                && !self.is_asleep(&run).await
            {
                tokio::select! {
                    biased;
                    // A test that hangs would hold the drain up.
                    () = self.until_leaving() => {}
                    () = self.test(&run) => {}
                }
            }
            sleep(INTERVAL).await;
        }
    }

    /// Asks a known engine how it can continue chats, once after each start. A prefill server never continues one.
    pub(super) async fn keep_probing_abilities(self) {
        let mut failed = 0;
        while !self.server.config.is_prefill() {
            if let Some(run) = self.answering()
                && run.abilities.get().is_none()
                && run.self_test.get().is_some()
                && let Some(engine) = run.engine()
                && let Some(model) = run.listing.model_to_test(self.server.served_names())
                && !self.is_asleep(&run).await
            {
                let post = |path, body| async move { self.fetch(path, Some(body), TEST_MAX).await.ok() };
                let probed = tokio::select! {
                    biased;
                    () = self.until_leaving() => None,
                    probed = Abilities::probe(engine, model, failed >= ABILITIES_RETRIES, post) => probed,
                };
                failed = if probed.is_some() { 0 } else { failed + 1 };
                match probed {
                    Some(abilities) => _ = run.abilities.set(abilities),
                    None => sleep(ABILITIES_PAUSE).await,
                }
            }
            sleep(INTERVAL).await;
        }
    }

    /// Asks a server that is no known engine whether it is Ollama, once after each start.
    pub(super) async fn keep_identifying(self) {
        loop {
            if let Some(run) = self.answering()
                && !self.identify(&run).await
            {
                sleep(IDENTIFY_PAUSE).await;
            }
            sleep(INTERVAL).await;
        }
    }

    /// Like [`Self::run`], without waiting for [`Self::keep_identifying`].
    pub(crate) async fn identified(self) -> Result<Arc<Run>, Fault> {
        let run = self.run().await?;
        self.identify(&run).await;
        Ok(self.server.facts().listed(run.listing.clone()))
    }

    /// Returns false if the server was asked and gave no clear response.
    async fn identify(self, run: &Run) -> bool {
        let is_unknown = self.server.config.dialect == Dialect::Auto && run.listing.may_be_ollama();
        if is_unknown && self.server.facts().is_ollama.is_none() {
            match self.fetch("/api/version", None, RESPONSE_TIMEOUT).await {
                Ok((429 | 500.., _)) | Err(_) => return false,
                Ok((_, page)) => self.server.facts().is_ollama = Some(Listing::is_ollama_version(&page)),
            }
        }
        true
    }

    /// Asks for one token, and keeps what the first response shows. Does nothing if that would load a model.
    pub(crate) async fn test(self, run: &Run) {
        let request = run.listing.model_to_test(self.server.served_names()).map(SelfTest::request);
        let (path, body) = match request {
            // A router may have no model loaded, and names its version here too.
            _ if run.listing.is_router() && run.self_test.get().is_none() => ("/props".to_owned(), None),
            None => return,
            Some(_) if run.listing.is_router() => (format!("{}?{NO_LOADING}", SelfTest::PATH), request),
            Some(_) => (SelfTest::PATH.to_owned(), request),
        };
        let asked = self.fetch(&path, body, TEST_MAX);
        let Ok((status, response)) = asked.await else { return };
        match status {
            200 => self.server.note_output(),
            // llama.cpp lists its models without a key.
            401..=403 => drop(self.server.note_error(status, &response)),
            _ => {}
        }
        run.self_test.get_or_init(|| SelfTest::from_response(status, &response));
    }

    /// What it has got from prefill servers, if it counts that.
    pub(crate) async fn transfers(self) -> Option<TransferCounters> {
        let (_, page) = self.fetch("/metrics", None, RESPONSE_TIMEOUT).await.ok()?;
        parse::read(&parse::NO_TENANT, &page, |page| Gauges::parse(Engine::Vllm, page).transfers).await
    }

    /// When and why its engine has ended lately, the earliest first; `None` if its agent does not tell.
    pub(crate) async fn exits(self) -> Option<Vec<(Instant, Exit)>> {
        let (_, body) = self.fetch(header::EXITS_PATH, None, RESPONSE_TIMEOUT).await.ok()?;
        let (exits, now) = (serde_json::from_slice::<Vec<Exit>>(&body).ok()?, Instant::now());
        let dated = |exit: Exit| Some((now.checked_sub(Duration::from_millis(exit.age_ms))?, exit));
        Some(exits.into_iter().filter_map(dated).collect())
    }

    /// Whether it takes no more connections.
    pub(crate) async fn is_closed(self) -> bool {
        matches!(self.fetch("/v1/models", None, RESPONSE_TIMEOUT).await, Err(UpstreamError::Connect(_)))
    }

    /// Returns status and body. A body that is too long counts as empty.
    async fn fetch(
        self,
        path: &str,
        body: Option<String>,
        within: Duration,
    ) -> Result<(u16, Bytes), UpstreamError> {
        let method = if body.is_some() { "POST" } else { "GET" };
        self.exchange(method, path, &[], body.unwrap_or_default().into(), within).await
    }

    async fn exchange(
        self,
        method: &'static str,
        path: &str,
        headers: &[(&'static str, &str)],
        body: Bytes,
        within: Duration,
    ) -> Result<(u16, Bytes), UpstreamError> {
        let is_half = path.ends_with("/completions") && self.server.is_dependent();
        let body = if is_half { Server::without_partner(&body) } else { body };
        self.exchange_unchanged(method, path, headers, body, within).await
    }

    async fn exchange_unchanged(
        self,
        method: &'static str,
        path: &str,
        headers: &[(&'static str, &str)],
        body: Bytes,
        within: Duration,
    ) -> Result<(u16, Bytes), UpstreamError> {
        let mut response =
            self.edge.upstreams.send(self.node, method, path, headers, &[body], within).await?;
        let (status, body) = (response.status(), response.read_all(PAGE_BYTES_MAX, within).await?);
        if body.is_some() {
            response.release();
        }
        Ok((status, body.unwrap_or_default().into()))
    }

    fn answering(self) -> Option<Arc<Run>> {
        let facts = self.server.facts();
        facts.run.clone().filter(|_| facts.probe_fault.is_none())
    }

    /// A replica that this one is to replace, and that responds.
    fn predecessor<'a>(
        self,
        table: &'a RoutingTable,
        servers: &'a BTreeMap<NodeKey, Arc<Server>>,
    ) -> Option<ServerProbe<'a>>
    where
        Self: 'a,
    {
        let probes = table.predecessors.get(self.key)?.iter().filter_map(|key| {
            Some(ServerProbe { edge: self.edge, key, node: table.nodes.get(key)?, server: servers.get(key)? })
        });
        // A new edge may not have heard from any of them yet.
        let probes = probes.filter(|it| it.server.facts().probe_fault.is_none());
        probes.min_by_key(|it| it.answering().is_none())
    }

    fn hangs(self) -> bool {
        self.edge.health().node(self.key).is_some_and(NodeHealth::hangs)
    }
}

/// Enough for the model list of an aggregator with all prices, and the metrics of sixty ranks of vLLM.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// A provider may count each request, and fail all that it does not know.
const IDENTIFY_PAUSE: Duration = Duration::from_secs(600);
/// After a probe that the server was too busy for.
const ABILITIES_PAUSE: Duration = Duration::from_secs(5);
/// After these, an internal error counts as the lack of an ability.
const ABILITIES_RETRIES: u64 = 3;
/// The test waits in the engine's queue like any request.
const TEST_MAX: Duration = Duration::from_secs(60);
