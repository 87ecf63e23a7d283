//! Runs the tests of servers that operators ask for. They spend tokens, so only a voter can start one, after it has
//! checked the operator's level. The admin port has no way to.
//!
//! A test takes longer than a voter waits, so it runs by itself, and the operator asks for its result by its id.

use crate::Edge;
use crate::base::servers::Server;
use crate::process::admin::checkup::Examiner;
use crate::process::admin::route_page::{learned, pinned};
use crate::process::probe::server::ServerProbe;
use http::StatusCode;
use parking_lot::Mutex;
use proto::v1::{ProcessAnswer, TestServerRequest};
use serde::Serialize;
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use stock::checkup::{Finding, Software};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use types::admin::route::{Learned, Pinned};
use types::{ModelName, NodeKey};

pub(crate) struct ServerTests {
    edge: Arc<Edge>,
    /// The oldest first.
    tests: Mutex<VecDeque<Test>>,
}

struct Test {
    id: u64,
    node: NodeKey,
    model: ModelName,
    task: AbortOnDropHandle<()>,
    /// The report as JSON.
    result: Arc<OnceLock<Result<String, Untested>>>,
}

#[derive(Debug, Clone, thiserror::Error)]
enum Untested {
    #[error("it does not know this server and model yet; try again in a few seconds")]
    Unknown,
    #[error("it is still testing model {0} of this server; try again in a minute")]
    OtherModel(ModelName),
    #[error("it runs {RUNNING_MAX} tests already; try again in a minute")]
    TooMany,
    #[error("the test was lost; start it again")]
    Lost,
    #[error("the server is {0}")]
    Fault(String),
}

#[derive(Serialize)]
struct Report<'a> {
    node: &'a NodeKey,
    model: &'a ModelName,
    /// Null if it is none that Rhumb knows.
    engine: Option<&'static str>,
    duration_ms: u128,
    checks: Vec<Finding>,
    learned: Vec<Learned>,
    pinned: Vec<Pinned>,
}

impl ServerTests {
    pub(crate) fn new(edge: Arc<Edge>) -> Self {
        Self { edge, tests: Mutex::default() }
    }

    pub(crate) fn answer(&self, request: &TestServerRequest) -> ProcessAnswer {
        if request.forget {
            let server =
                request.node.parse().ok().and_then(|key: NodeKey| self.edge.servers.all().get(&key).cloned());
            let status = if server.is_some() { StatusCode::OK } else { StatusCode::GONE };
            server.and_then(|server| server.run()).iter().for_each(|run| run.lessons.forget());
            return ProcessAnswer { status: status.as_u16().into(), ..ProcessAnswer::default() };
        }
        let mut tests = self.tests.lock();
        let id = if request.id == 0 { self.start(&mut tests, request) } else { Ok(request.id) };
        let next = id.clone().unwrap_or_default();
        let (status, body) = match id.and_then(|id| result_of(&tests, id)) {
            Ok(Some(report)) => (StatusCode::OK, report),
            Ok(None) => (StatusCode::ACCEPTED, String::new()),
            Err(untested) => (StatusCode::CONFLICT, untested.to_string()),
        };
        ProcessAnswer { status: status.as_u16().into(), body: body.into(), next }
    }

    /// Returns the id of the test, which may be one that is already running.
    fn start(&self, tests: &mut VecDeque<Test>, request: &TestServerRequest) -> Result<u64, Untested> {
        let (key, model, node, server) = self.find(request).ok_or(Untested::Unknown)?;
        let running: Vec<_> = tests.iter().filter(|test| !test.task.is_finished()).collect();
        match running.iter().find(|test| test.node == key) {
            Some(test) if test.model == model => return Ok(test.id),
            Some(test) => return Err(Untested::OtherModel(test.model.clone())),
            None if running.len() >= RUNNING_MAX => return Err(Untested::TooMany),
            None => {}
        }
        let (id, result) = (tests.back().map_or(1, |last| last.id + 1), Arc::new(OnceLock::new()));
        if tests.len() >= KEPT_MAX {
            let oldest = tests.iter().position(|test| test.task.is_finished());
            oldest.and_then(|at| tests.remove(at));
        }
        let task = {
            let (edge, key, model, result) = (self.edge.clone(), key.clone(), model.clone(), result.clone());
            self.edge.workers.by_turn(0).spawn(async move {
                let report =
                    report(ServerProbe { edge: &edge, key: &key, node: &node, server: &server }, &model)
                        .await;
                result.get_or_init(|| report);
            })
        };
        tracing::info!(node = %key, %model, "testing server for an operator");
        tests.push_back(Test { id, node: key, model, task: AbortOnDropHandle::new(task), result });
        Ok(id)
    }

    fn find(&self, request: &TestServerRequest) -> Option<(NodeKey, ModelName, routing::Node, Arc<Server>)> {
        let (key, model) = (request.node.parse().ok()?, request.model.parse().ok()?);
        let node = self.edge.routing_table.load_full()?.nodes.get(&key)?.clone();
        let server =
            self.edge.servers.get(&key, &node.kind).filter(|server| server.config.models.contains(&model))?;
        Some((key, model, node, server))
    }
}

/// `None` while it runs.
fn result_of(tests: &VecDeque<Test>, id: u64) -> Result<Option<String>, Untested> {
    let test = tests.iter().find(|test| test.id == id).ok_or(Untested::Lost)?;
    if test.task.is_finished() {
        test.result.get().cloned().unwrap_or(Err(Untested::Lost)).map(Some)
    } else {
        Ok(None)
    }
}

async fn report(to: ServerProbe<'_>, model: &ModelName) -> Result<String, Untested> {
    let began = Instant::now();
    let run = to.identified().await.map_err(|fault| {
        let advice = fault.condition.advice().unwrap_or_default();
        Untested::Fault(format!("{} ({}); {advice}", fault.condition, fault.detail))
    })?;
    let checks = Box::pin(Examiner::new(to, &run, model, began + TEST_MAX).findings()).await;
    Ok(proto::json::text(&Report {
        node: to.key,
        model,
        engine: Software::from_listing(&run.listing).name(),
        duration_ms: began.elapsed().as_millis(),
        checks,
        learned: learned(to.edge, to.key, to.server, model).collect(),
        pinned: pinned(to.key, to.server).collect(),
    }))
}

/// With the way to the edge and back, the command takes less than a minute.
const TEST_MAX: Duration = Duration::from_secs(50);
const RUNNING_MAX: usize = 4;
/// Operators fetch a result within a second.
const KEPT_MAX: usize = 32;
