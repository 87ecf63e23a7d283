//! Serves the web console from `rhumb up`, so that it outlives every voter. It is on loopback, and has no login.

use crate::control::{self, Question, Reply};
use crate::firsthand;
use crate::layout::{Host, Layout, Role};
use crate::paths::Paths;
use crate::report::Invocation;
use anyhow::{Context, bail};
use async_trait::async_trait;
use console::{Drills, Endpoint, Person, Site};
use futures_util::future::join_all;
use operator::Cluster;
use operator::explain::Response;
use operator::hosts::Hosts;
use operator::status::Firsthand;
use outbound::probe::Probe;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;
use types::{ApiKey, NodeKey};

struct Sandbox {
    layout: Layout,
    paths: Paths,
    key: ApiKey,
    options: String,
    /// For moments in which the context file cannot be read.
    first: Cluster,
}

/// Returns its URL. It has a thread of its own, so that rendering a page does not delay the emulated links.
pub fn start(
    layout: &Layout,
    paths: &Paths,
    key: &ApiKey,
    rhumb: &Invocation,
    drills: Drills,
) -> anyhow::Result<String> {
    // Another program on that port is no reason not to start.
    let listener =
        TcpListener::bind(layout.console()).or_else(|_| TcpListener::bind((layout.console().ip(), 0)))?;
    listener.set_nonblocking(true)?;
    let url = format!("http://{}{}", listener.local_addr()?, console::HOME);
    let (layout, paths, key) = (layout.clone(), paths.clone(), key.clone());
    let first = operator::context::open(&paths.context())?;
    let routes = console::routes(
        Arc::new(Sandbox { layout, paths, key, options: rhumb.options(), first }),
        None,
        drills,
    );
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let serve = async { axum::serve(tokio::net::TcpListener::from_std(listener)?, routes).await };
    std::thread::Builder::new().name("console".to_owned()).spawn(move || runtime.block_on(serve))?;
    Ok(url)
}

/// The console's URL for the sandbox that runs in this directory.
pub fn url(paths: &Paths) -> anyhow::Result<String> {
    match control::ask(paths, &Question::Console)? {
        Reply::Console { url } => url.context("this sandbox has no console"),
        _ => bail!("this sandbox was started by a release without a console; restart it"),
    }
}

#[async_trait]
impl Site for Sandbox {
    /// The file is read again, because its voters and its CA can change.
    fn cluster(&self, _: Option<&Person>) -> Cluster {
        operator::context::open(&self.paths.context()).unwrap_or_else(|_| self.first.clone())
    }

    async fn ask_edges(&self, path: &str) -> Vec<(NodeKey, Response)> {
        let ask = async |host: Host| {
            let page = Probe { timeout: PAGE_MAX, ..Probe::new(path) }.send(host.edge_admin()).await;
            let page = page.map(|page| (page.status().as_u16().into(), page.into_body().into()));
            (
                NodeKey { node: host.process(Role::Edge), region: host.region },
                page.map_err(|error| error.to_string()),
            )
        };
        join_all(self.layout.hosts().map(ask)).await
    }

    fn endpoint(&self, _: &Hosts) -> Option<Endpoint> {
        let url = format!("http://{}/v1", self.layout.anycast()[0]);
        Some(Endpoint { url, key: Some(self.key.reveal()), authority: None })
    }

    async fn firsthand(&self) -> Firsthand {
        firsthand::ask(&self.layout, &self.paths).await
    }

    fn options(&self) -> String {
        self.options.clone()
    }
}

/// Less than a page waits, so that one edge that hangs does not hide the traffic of the others.
const PAGE_MAX: Duration = Duration::from_millis(700);
