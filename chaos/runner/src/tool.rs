//! The hosted tool of one drill, which counts how often it gets each call. It runs in the runner, and ends with that.

use crate::order::Order;
use parking_lot::Mutex;
use sandbox::tool_server;
use scenario::drill::Command;
use scenario::observation::Outcome;
use scenario::report::Check;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

pub struct Tool {
    address: SocketAddr,
    state: Arc<State>,
    _server: AbortOnDropHandle<std::io::Result<()>>,
}

#[derive(Default)]
struct State {
    is_hanging: watch::Sender<bool>,
    /// How often each id has arrived.
    calls: Mutex<BTreeMap<String, u32>>,
    unanswered: Mutex<u64>,
}

impl Tool {
    pub const NAME: &str = "drill";

    pub async fn start() -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, state) = (listener.local_addr()?, Arc::<State>::default());
        let shared = state.clone();
        let routes = tool_server::routes(Box::new(move |id| Box::pin(shared.clone().hold(id.to_owned()))));
        let server = tokio::spawn(axum::serve(listener, routes).into_future());
        Ok(Self { address, state, _server: AbortOnDropHandle::new(server) })
    }

    /// The command that adds it to the cluster.
    pub fn creation(&self) -> Command {
        let url = tool_server::url(self.address);
        Command(format!("tool create {} --url {url} --calls {}", Self::NAME, tool_server::COUNT))
    }

    /// Makes its fault, which has no effect unless it has calls meanwhile.
    pub async fn hang(&self, order: &Order, abort: &CancellationToken) -> Outcome {
        let before = *self.state.unanswered.lock();
        self.state.is_hanging.send_replace(true);
        abort.run_until_cancelled(sleep(order.lasts.0)).await;
        self.state.is_hanging.send_replace(false);
        let calls = *self.state.unanswered.lock() - before;
        Outcome { bite: (calls > 0).then(|| format!("{calls} calls got no response")), ..Outcome::default() }
    }

    pub fn check(&self) -> Check {
        let calls = self.state.calls.lock();
        let repeated = calls.values().filter(|count| **count > 1).count();
        let detail = format!("{repeated} of {} calls were repeated", calls.len());
        Check::new("no call ran twice", repeated == 0 && !calls.is_empty(), detail)
    }
}

impl State {
    async fn hold(self: Arc<Self>, id: String) {
        *self.calls.lock().entry(id).or_default() += 1;
        let mut is_hanging = self.is_hanging.subscribe();
        if timeout(CALL_TAKES, is_hanging.wait_for(|is_hanging| *is_hanging)).await.is_ok() {
            *self.unanswered.lock() += 1;
            std::future::pending::<()>().await;
        }
    }
}

/// Long enough for a fault to begin in the middle of a call.
const CALL_TAKES: Duration = Duration::from_secs(5);
