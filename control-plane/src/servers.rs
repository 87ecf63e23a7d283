//! Keeps what edges report about servers without an agent, for `rhumb status`. Voters do not exchange these reports, so
//! operators ask each of them.

use crate::authorise::caller;
use identity::refusal::Warnings;
use parking_lot::{Mutex, MutexGuard};
use proto::servers::{MESSAGE_BYTES_MAX, report_interval};
use proto::v1;
use proto::v1::servers_server::ServersServer;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;
use tonic::{Request, Response, Status};
use types::{Condition, RegionName, ServerStatus};

#[derive(Default)]
pub(crate) struct Servers {
    by_edge: Mutex<BTreeMap<String, Report>>,
    warnings: Warnings,
}

struct Report {
    servers: Vec<ServerStatus>,
    expires: Instant,
}

impl Servers {
    pub(crate) fn service(self) -> ServersServer<Self> {
        ServersServer::new(self).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    fn current(&self) -> MutexGuard<'_, BTreeMap<String, Report>> {
        let (mut reports, now) = (self.by_edge.lock(), Instant::now());
        reports.retain(|_, report| now < report.expires);
        reports
    }
}

#[tonic::async_trait]
impl v1::servers_server::Servers for Servers {
    async fn report(
        &self,
        request: Request<v1::ServerStatuses>,
    ) -> Result<Response<v1::ReportReply>, Status> {
        let name = caller(&request)?;
        let edge = format!("{}/{}", name.region, name.name);
        let is_short = request.get_ref().is_short;
        let mut servers: Vec<ServerStatus> = request.into_inner().into();
        servers.iter_mut().for_each(|server| server.edge.clone_from(&edge));
        let mut reports = self.current();
        let before = reports.remove(&edge).filter(|_| is_short);
        let takes_short = !is_short || before.is_some();
        if let Some(before) = before {
            keep_left_out(&mut servers, before.servers, &name.region);
        }
        if reports.values().map(|report| report.servers.len()).sum::<usize>() + servers.len() > STATUSES_MAX {
            if self.warnings.is_due("", Instant::now()) {
                tracing::warn!(
                    most = STATUSES_MAX,
                    "edges report too many servers; further reports are rejected"
                );
            }
            return Err(Status::resource_exhausted("edges report too many servers to this voter"));
        }
        let expires = Instant::now() + MISSED_MAX * report_interval(servers.len());
        reports.insert(edge, Report { servers, expires });
        Ok(Response::new(v1::ReportReply { takes_short }))
    }

    async fn list(&self, _: Request<v1::ListServersRequest>) -> Result<Response<v1::ServerStatuses>, Status> {
        let servers = ServerStatus::merge(self.current().values().flat_map(|report| &report.servers));
        Ok(Response::new(servers.into()))
    }
}

/// Completes a short report from an edge in the region `home`.
fn keep_left_out(servers: &mut Vec<ServerStatus>, mut before: Vec<ServerStatus>, home: &RegionName) {
    let told = BTreeSet::from_iter(servers.iter().map(|it| &it.node));
    before.retain(|it| it.node.region != *home && it.state == Condition::Serving && !told.contains(&it.node));
    servers.append(&mut before);
}

/// Some 50 MB: a thousand servers as two hundred edges see them.
const STATUSES_MAX: usize = 200_000;
/// After this many intervals without a report, the edge is gone or reports to another voter.
const MISSED_MAX: u32 = 5;

#[cfg(test)]
mod tests {
    use super::*;
    use Condition::{Down, Serving};

    #[test]
    fn a_short_report_keeps_only_the_far_servers_that_served() {
        let status =
            |(node, state): (&str, _)| ServerStatus { state, ..ServerStatus::unknown(node.parse().unwrap()) };
        let before =
            [("eu/idle", Serving), ("eu/dies", Serving), ("eu/was-down", Down), ("us/near", Serving)];
        let mut servers = vec![status(("eu/dies", Down))];
        keep_left_out(&mut servers, before.map(status).into(), &"us".parse().unwrap());
        assert_eq!(servers, [("eu/dies", Down), ("eu/idle", Serving)].map(status));
    }
}
