//! Distributes the current load of all nodes: agents report to a voter, voters exchange what they received, and edges
//! get those that concern them each second.
//!
//! The work per second does not depend on how much changes. Reports older than a few seconds are left out.

mod briefings;
mod peers;
mod reports;

pub(crate) use peers::follow_peers;

use crate::access_control::AccessControl;
use crate::authorise::caller;
use crate::board::Boards;
use crate::grpc_errors::shutting_down;
use crate::metrics::Metrics;
use briefings::Bulletin;
use futures_util::stream::{self, BoxStream, StreamExt};
use planner::Briefings;
use proto::signal::NodeReport;
use proto::v1;
use reports::Reports;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Signal {
    shared: Arc<Shared>,
}

struct Shared {
    reports: Reports,
    /// Voters exchange these on the same streams.
    boards: Arc<Boards>,
    /// Reports that this voter received from agents, for the other voters.
    own: watch::Sender<Arc<v1::Picture>>,
    /// Reports of all nodes, for operators and older edges.
    all: watch::Sender<Arc<v1::Picture>>,
    bulletin: watch::Sender<Arc<Bulletin>>,
    access_control: AccessControl,
    metrics: Arc<Metrics>,
    stop: CancellationToken,
}

impl Signal {
    pub(crate) fn new(
        access_control: AccessControl,
        boards: Arc<Boards>,
        metrics: Arc<Metrics>,
        stop: CancellationToken,
    ) -> Self {
        let (reports, own, all, bulletin) = Default::default();
        Self {
            shared: Arc::new(Shared { reports, boards, own, all, bulletin, access_control, metrics, stop }),
        }
    }

    pub(crate) fn service(&self) -> v1::signal_server::SignalServer<Self> {
        v1::signal_server::SignalServer::new(self.clone()).max_decoding_message_size(REPORT_BYTES_MAX)
    }

    /// The newest report of each node.
    pub(crate) fn loads(&self) -> Vec<NodeReport> {
        self.shared.reports.all(Instant::now()).into_iter().filter_map(|it| it.try_into().ok()).collect()
    }

    /// Publishes the reports each second, until `stop`.
    pub(crate) async fn publish(self) {
        let Shared { reports, boards, own, all, bulletin, metrics, stop, .. } = &*self.shared;
        let (mut second, started) = (tokio::time::interval(SNAPSHOT_EVERY), Instant::now());
        second.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while stop.run_until_cancelled(second.tick()).await.is_some() {
            let now = Instant::now();
            reports.remove_old(now);
            metrics.nodes_heard.set(i64::try_from(reports.count()).unwrap_or(i64::MAX));
            if own.receiver_count() > 0 {
                let (inventories, demands) = (boards.inventories.own(now), boards.demands.own(now));
                let (reports, traffic) = (reports.own(now), boards.traffic.own(now));
                own.send_replace(Arc::new(v1::Picture {
                    reports,
                    inventories,
                    demands,
                    traffic,
                    ..Default::default()
                }));
            }
            if all.receiver_count() > 0 {
                all.send_replace(Arc::new(v1::Picture { reports: reports.all(now), ..Default::default() }));
            }
            if bulletin.receiver_count() > 0 {
                let briefings =
                    Briefings::new(boards.demands.with_ages(now)).with_speeds(boards.speeds.lock().clone());
                bulletin.send_replace(Arc::new(Bulletin::new(
                    reports.all(now),
                    briefings,
                    now > started + HEARD_ALL_IN,
                )));
            }
        }
    }

    /// Streams the newest reports each second; if the client is slow, it misses some.
    fn stream<T: Send + Sync + 'static>(
        &self,
        source: &watch::Sender<Arc<T>>,
        select: impl Fn(&T) -> v1::Picture + Send + 'static,
    ) -> BoxStream<'static, Result<v1::Picture, Status>> {
        let state = Some((source.subscribe(), self.shared.stop.clone(), select));
        stream::unfold(state, async |state| {
            let (mut snapshots, stop, select) = state?;
            let changed = tokio::select! {
                () = stop.cancelled() => false,
                changed = snapshots.changed() => changed.is_ok(),
            };
            if !changed {
                return Some((Err(shutting_down()), None));
            }
            let snapshot = snapshots.borrow_and_update().clone();
            Some((Ok(select(&snapshot)), Some((snapshots, stop, select))))
        })
        .boxed()
    }
}

#[tonic::async_trait]
impl v1::signal_server::Signal for Signal {
    type PicturesStream = BoxStream<'static, Result<v1::Picture, Status>>;
    type HeardStream = BoxStream<'static, Result<v1::Picture, Status>>;

    async fn report(
        &self,
        request: Request<Streaming<v1::NodeReport>>,
    ) -> Result<Response<v1::ReportReply>, Status> {
        let name = caller(&request)?;
        let node = name.host();
        let mut reports = request.into_inner();
        loop {
            let next = tokio::select! {
                () = self.shared.stop.cancelled() => return Err(shutting_down()),
                next = tokio::time::timeout(SILENCE_MAX, reports.message()) => next,
            };
            let Ok(next) = next else {
                let text = format!("no report for {} s", SILENCE_MAX.as_secs());
                return Err(Status::deadline_exceeded(text));
            };
            let Some(report) = next? else { return Ok(Response::new(v1::ReportReply::default())) };
            let report =
                NodeReport::try_from(report).map_err(|bad| Status::invalid_argument(bad.to_string()))?;
            if report.node != node {
                let text = format!("node: the agent of {node} may not report for {}", report.node);
                self.shared.access_control.refused(&name, &text);
                return Err(Status::permission_denied(text));
            }
            if !self.shared.reports.add(report, Instant::now()) {
                return Err(Status::resource_exhausted("too many nodes report"));
            }
            self.shared.metrics.reports.inc();
        }
    }

    async fn pictures(
        &self,
        request: Request<v1::PicturesRequest>,
    ) -> Result<Response<Self::PicturesStream>, Status> {
        if !request.get_ref().wants_briefing {
            return Ok(Response::new(self.stream(&self.shared.all, Clone::clone)));
        }
        let edge = caller(&request)?.host();
        Ok(Response::new(self.stream(&self.shared.bulletin, move |bulletin| bulletin.for_edge(&edge))))
    }

    async fn heard(
        &self,
        _request: Request<v1::PicturesRequest>,
    ) -> Result<Response<Self::HeardStream>, Status> {
        Ok(Response::new(self.stream(&self.shared.own, Clone::clone)))
    }
}

const SNAPSHOT_EVERY: Duration = Duration::from_secs(1);
/// A second for edges to report, and one for other voters to pass that on.
const HEARD_ALL_IN: Duration = Duration::from_secs(2);
/// Agents report each second. After this silence, the agent or its host is considered gone.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Enough for a node with the largest number of versions.
const REPORT_BYTES_MAX: usize = 1024 * 1024;
