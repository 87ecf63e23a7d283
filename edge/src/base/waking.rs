//! Wakes a replica for requests that have none, and knows how long they would wait. [`routing::wake`] decides which.

use crate::base::network::upstream::Upstreams;
use futures_util::future::join_all;
use parking_lot::Mutex;
use routing::wake::Awaited;
use routing::{RoutingTable, ScaledReplica};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use types::fleet::Waking;
use types::{ModelName, NodeKey, NodeName, header};

#[derive(Default)]
pub(crate) struct Wakes {
    /// By model, and replica if that has an agent. One request at a time asks the agent, and the others use its
    /// response.
    starts: Mutex<HashMap<(ModelName, Option<NodeName>), Entry>>,
    /// The nodes that requests wait for, and until when that is known.
    awaited: Mutex<HashMap<NodeKey, Instant>>,
    /// Notified when a node is added to them.
    pub(crate) awaits_more: Notify,
}

struct Entry {
    start: Arc<tokio::sync::Mutex<Start>>,
    expires: Instant,
}

struct Start {
    began: Instant,
    is_quick: bool,
    waits_for_gpus: bool,
    asked_at: Option<Instant>,
}

impl Wakes {
    pub(crate) fn is_awaited(&self, node: &NodeKey) -> bool {
        self.awaited.lock().get(node).is_some_and(|until| Instant::now() < *until)
    }

    fn wait_for(&self, nodes: Vec<NodeKey>, now: Instant) {
        let mut awaited = self.awaited.lock();
        awaited.retain(|_, until| now < *until);
        let before = awaited.len();
        awaited.extend(nodes.into_iter().map(|node| (node, now + 2 * AGAIN_AFTER)));
        if awaited.len() > before {
            self.awaits_more.notify_waiters();
        }
    }

    /// It is remembered for as long as a start takes, so that a client that comes back is told the rest.
    fn start(
        &self,
        key: (ModelName, Option<NodeName>),
        usual: Duration,
        now: Instant,
    ) -> Arc<tokio::sync::Mutex<Start>> {
        let mut starts = self.starts.lock();
        starts.retain(|_, entry| now < entry.expires);
        let entry = starts.entry(key).or_insert_with(|| Entry {
            start: Arc::new(
                Start { began: now, is_quick: false, waits_for_gpus: false, asked_at: None }.into(),
            ),
            expires: now + usual,
        });
        entry.expires = entry.expires.max(now + 2 * AGAIN_AFTER);
        entry.start.clone()
    }

    /// Returns how long a replica will probably take, which is zero if that is not known, or `None` if none will come. To
    /// be repeated after [`AGAIN_AFTER`] for as long as a request waits.
    pub(crate) async fn wake(
        &self,
        model: &ModelName,
        Awaited { replica, nodes, start: usual }: Awaited,
        table: &RoutingTable,
        upstreams: &Upstreams,
    ) -> Option<Duration> {
        let now = Instant::now();
        let (replica, usual) =
            (replica.filter(|replica| !replica.agents.is_empty()), usual.unwrap_or_default());
        let is_only_one = nodes.len() == 1;
        self.wait_for(nodes, now);
        let start = self.start((model.clone(), replica.as_ref().map(|it| it.name.clone())), usual, now);
        let mut start = start.lock().await;
        if let Some(replica) = replica.filter(|_| start.asked_at.is_none_or(|at| at + AGAIN_AFTER <= now)) {
            if let Some(Waking { elapsed_ms, waits_for_gpus, is_quick }) =
                Self::ask_agents(upstreams, table, &replica).await
            {
                let began = Instant::now().checked_sub(Duration::from_millis(elapsed_ms));
                (start.began, start.is_quick) = (began.unwrap_or(start.began), is_quick);
                start.waits_for_gpus = waits_for_gpus;
            }
            start.asked_at = Some(Instant::now());
        }
        if is_only_one && start.waits_for_gpus && start.began.elapsed() > ROOM_FOUND_IN {
            return None;
        }
        Some(if start.is_quick { Duration::ZERO } else { usual.saturating_sub(start.began.elapsed()) })
    }

    /// Returns the response of the one that gets the requests.
    async fn ask_agents(
        upstreams: &Upstreams,
        table: &RoutingTable,
        replica: &ScaledReplica,
    ) -> Option<Waking> {
        let (path, headers) = (
            format!("{}{}", header::WAKE_PATH, replica.name),
            [(header::PROTOCOL, header::PROTOCOL_VERSION)],
        );
        let ask = async |agent: &NodeKey| {
            let sent = upstreams.send(table.nodes.get(agent)?, "POST", &path, &headers, &[], ASK_MAX);
            let mut response = sent.await.ok()?;
            let (status, body) =
                (response.status(), response.read_all(RESPONSE_BYTES_MAX, ASK_MAX).await.ok()??);
            response.release();
            serde_json::from_slice(&body).ok().filter(|_| status == 200)
        };
        let mut asks = Vec::new();
        for agent in &replica.agents {
            asks.push(ask(agent));
        }
        tokio::time::timeout(ASK_MAX, join_all(asks)).await.ok()?.into_iter().next()?
    }
}

/// The agent may have been restarted, or the planner may have chosen another replica.
pub(crate) const AGAIN_AFTER: Duration = Duration::from_millis(500);
/// By then the planner has chosen another node, or a replica that was ending has freed its GPUs.
const ROOM_FOUND_IN: Duration = Duration::from_secs(10);
/// A handshake across the world.
const ASK_MAX: Duration = Duration::from_secs(1);
const RESPONSE_BYTES_MAX: usize = 4 << 10;
