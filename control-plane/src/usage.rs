//! Receives usage from edges and answers queries of operators and tenants. Any voter answers.

use crate::access_control::AccessControl;
use crate::authorise::caller;
use crate::grpc_errors::unavailable;
use crate::metrics::{Metrics, RollUpOutcome};
use client::operator::metering::KEYS_MAX;
use futures_util::stream::{self, BoxStream, StreamExt};
use identity::Role;
use metering::{Command, Group, Ledger, Question, Reply};
use proto::{BadMessage, v1};
use raft::{Raft, Unavailable};
use state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::{Request, Response, Status};
use types::intent::{Operation, Resource, ResourceId};
use types::roll_up::{Dimension, RollUp, RollUpRefusal, RolledUp, Sums};
use types::{KeyId, TenantName};

pub(crate) struct UsageService {
    intent: Raft<State>,
    raft: Raft<Ledger>,
    access_control: AccessControl,
    metrics: Arc<Metrics>,
    queries: Arc<Semaphore>,
    /// For the queries that edges make for tenants, which must not keep operators waiting.
    queries_of_tenants: Arc<Semaphore>,
}

impl UsageService {
    pub(crate) fn new(
        intent: Raft<State>,
        raft: Raft<Ledger>,
        access_control: AccessControl,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            intent,
            raft,
            access_control,
            metrics,
            queries: Semaphore::new(QUERIES_MAX).into(),
            queries_of_tenants: Semaphore::new(TENANT_QUERIES_MAX).into(),
        }
    }

    pub(crate) fn service(self) -> v1::metering_server::MeteringServer<Self> {
        v1::metering_server::MeteringServer::new(self).max_decoding_message_size(ROLL_UP_BYTES_MAX)
    }

    async fn last_hours(&self, keys: &[KeyId]) -> Result<BTreeMap<KeyId, u32>, Status> {
        let permit = turn(&self.queries).await?;
        let mut by_tenant: BTreeMap<TenantName, BTreeSet<KeyId>> = BTreeMap::new();
        for key in keys {
            if let Some(Resource::Key(key)) =
                self.intent.state().get(&ResourceId::Key(*key)).map(|it| &it.resource)
            {
                by_tenant.entry(key.tenant.clone()).or_default().insert(key.id);
            }
        }
        let snapshot = |(tenant, keys)| (self.raft.state().snapshot(Some(&tenant)), keys);
        let snapshots = Vec::from_iter(by_tenant.into_iter().map(snapshot));
        let search = move || {
            let _permit = permit;
            snapshots.iter().flat_map(|(snapshot, keys)| snapshot.last_hours(keys)).collect()
        };
        tokio::task::spawn_blocking(search).await.map_err(|error| Status::internal(error.to_string()))
    }

    async fn count(&self, roll_up: RollUp) -> Result<RolledUp, Unavailable> {
        match self.raft.write(Command::RollUp(roll_up)).await? {
            Reply::RolledUp(rolled_up) => Ok(rolled_up),
            _ => Err(unexpected_reply()),
        }
    }
}

#[tonic::async_trait]
impl v1::metering_server::Metering for UsageService {
    type UsageStream = BoxStream<'static, Result<v1::UsageReply, Status>>;
    type SpendingStream = BoxStream<'static, Result<v1::SpendingReply, Status>>;

    async fn roll_up(
        &self,
        request: Request<v1::RollUpRequest>,
    ) -> Result<Response<v1::RollUpReply>, Status> {
        let (began, name) = (Instant::now(), caller(&request)?);
        let roll_up = match RollUp::try_from(request.into_inner()) {
            Ok(roll_up) => roll_up,
            Err(bad) => {
                self.metrics.count_roll_up(RollUpOutcome::Refused, 0, began.elapsed());
                let refused = RolledUp::Refused(RollUpRefusal::Malformed(bad.to_string()));
                return Ok(Response::new((&refused).into()));
            }
        };
        if roll_up.edge.region != name.region || roll_up.edge.name != name.name {
            let text = format!("edge: {} may not report usage of {}", name, roll_up.edge);
            return Err(Status::permission_denied(text));
        }
        let lines = roll_up.lines.len() as u64;
        let counted = self.count(roll_up).await;
        let (outcome, lines) = match &counted {
            Ok(RolledUp::Applied { .. }) => (RollUpOutcome::Applied, lines),
            Ok(RolledUp::Repeated { .. }) => (RollUpOutcome::Repeated, 0),
            Ok(RolledUp::Expected { .. }) => (RollUpOutcome::OutOfOrder, 0),
            Ok(RolledUp::Refused(_)) => (RollUpOutcome::Refused, 0),
            Err(_) => (RollUpOutcome::Unavailable, 0),
        };
        self.metrics.count_roll_up(outcome, lines, began.elapsed());
        Ok(Response::new((&counted.map_err(|error| unavailable(&error))?).into()))
    }

    async fn usage(&self, request: Request<v1::UsageRequest>) -> Result<Response<Self::UsageStream>, Status> {
        let is_for_tenant = caller(&request)?.role == Role::Edge;
        let request = request.into_inner();
        let query = query(&request).map_err(|bad| Status::invalid_argument(bad.to_string()))?;
        let after = request.after_tenant.as_deref().filter(|after| !after.is_empty()).map(str::parse);
        let after: Option<TenantName> =
            after.transpose().map_err(|error| Status::invalid_argument(format!("after_tenant: {error}")))?;
        if is_for_tenant && query.tenant.is_none() {
            return Err(Status::permission_denied("tenant: an edge must name one"));
        }
        self.raft.catch_up().await.map_err(|error| unavailable(&error))?;
        let permit = turn(if is_for_tenant { &self.queries_of_tenants } else { &self.queries }).await?;
        let snapshot = self.raft.state().snapshot(query.tenant.as_ref());
        // Takes a second if the ledger is large.
        let usage = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            match request.after_tenant {
                Some(_) => snapshot.page(&query, after.as_ref()),
                None => snapshot.usage(&query).map(|usage| (usage, None)),
            }
        })
        .await;
        let usage = usage.map_err(|error| Status::internal(error.to_string()))?;
        let (usage, last) = usage.map_err(|error| Status::out_of_range(error.to_string()))?;
        let first = v1::UsageReply {
            revision: usage.revision,
            totals: Some((&usage.totals).into()),
            hourly_from: usage.hourly_from,
            daily_from: usage.daily_from,
            kept_from: usage.kept_from,
            groups: Vec::new(),
            continues_after: last.map(Into::into),
            reservations: if usage.reservations.is_empty() {
                Default::default()
            } else {
                proto::json::text(&usage.reservations).into()
            },
        };
        Ok(Response::new(stream::iter(parts(first, usage.groups).map(Ok)).boxed()))
    }

    async fn spending(
        &self,
        request: Request<v1::SpendingRequest>,
    ) -> Result<Response<Self::SpendingStream>, Status> {
        let v1::SpendingRequest { from_day, to_day } = request.into_inner();
        self.raft.catch_up().await.map_err(|error| unavailable(&error))?;
        let lines = stream::iter(self.raft.state().spent().lines(from_day..to_day));
        let reply = |lines: Vec<_>| Ok(v1::SpendingReply { lines: proto::json::text(&lines).into() });
        Ok(Response::new(lines.chunks(PART_GROUPS_MAX).map(reply).boxed()))
    }

    async fn keys(&self, request: Request<v1::KeysRequest>) -> Result<Response<v1::KeysReply>, Status> {
        let keys = request.into_inner().keys;
        if keys.len() > KEYS_MAX {
            return Err(Status::invalid_argument(format!("keys: must have at most {KEYS_MAX} entries")));
        }
        let keys: Result<Vec<KeyId>, _> = keys.iter().map(|key| key.parse()).collect();
        let keys = keys.map_err(|error| Status::invalid_argument(format!("keys: {error}")))?;
        // Without a leader, what this voter knows is better than nothing.
        let _ = timeout(WAIT_MAX, async { tokio::join!(self.intent.catch_up(), self.raft.catch_up()) }).await;
        let hours = self.last_hours(&keys).await?;
        let state = self.intent.state();
        let history = |key: &KeyId| v1::KeyHistory {
            created_by: state.access().key_origin(*key).map(|origin| origin.created_by.to_string()),
            last_used_hour: hours.get(key).copied(),
        };
        Ok(Response::new(v1::KeysReply { keys: keys.iter().map(history).collect() }))
    }

    async fn erase(&self, request: Request<v1::EraseRequest>) -> Result<Response<v1::EraseReply>, Status> {
        let caller = caller(&request)?;
        let tenant = request.into_inner().tenant.parse();
        let tenant: TenantName =
            tenant.map_err(|error| Status::invalid_argument(format!("tenant: {error}")))?;
        let removal = Operation::Delete(ResourceId::Tenant(tenant.clone()));
        let required = self.intent.state().version().require(removal.since().version);
        required.map_err(|needs| Status::invalid_argument(format!("tenant: {needs}")))?;
        let what = format!("erase the usage of tenant/{tenant}");
        self.access_control.approve_admin(&caller, &what).await?;
        self.access_control.record(&caller, what).await?;
        let erased = self.raft.write(Command::Erase { tenant }).await;
        match erased.map_err(|error| unavailable(&error))? {
            Reply::Erased { rows } => Ok(Response::new(v1::EraseReply { rows })),
            _ => Err(unavailable(&unexpected_reply())),
        }
    }
}

/// The permit goes with the work, which continues if the caller leaves.
async fn turn(queries: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Status> {
    let permit = timeout(WAIT_MAX, queries.clone().acquire_owned()).await.ok().and_then(Result::ok);
    permit.ok_or_else(|| Status::resource_exhausted("too many concurrent usage queries; retry in a moment"))
}

fn unexpected_reply() -> Unavailable {
    Unavailable::Leader(Status::internal("the leader sent a reply of the wrong kind"))
}

fn query(wire: &v1::UsageRequest) -> Result<Question, BadMessage> {
    let tenant = wire.tenant.as_deref().map(str::parse).transpose();
    let tenant = tenant.map_err(|error| BadMessage::malformed("tenant", error))?;
    let dimension = |by: &i32| {
        let known = v1::UsageDimension::try_from(*by).map_err(|error| BadMessage::malformed("by", error));
        Dimension::try_from(known?)
    };
    let by = wire.by.iter().map(dimension).collect::<Result<_, _>>()?;
    let key = wire.key.as_deref().map(str::parse).transpose();
    let key = key.map_err(|error| BadMessage::malformed("key", error))?;
    Ok(Question { tenant, key, hours: wire.from_hour..wire.to_hour, by })
}

/// Splits a response into messages; there is always at least one.
fn parts(
    first: v1::UsageReply,
    groups: Vec<(Group, Sums)>,
) -> impl Iterator<Item = v1::UsageReply> + Send + 'static {
    let mut groups = groups.into_iter();
    let mut next = Some(first);
    std::iter::from_fn(move || {
        let mut reply = next.take()?;
        reply.groups = groups.by_ref().take(PART_GROUPS_MAX).map(group).collect();
        next = (groups.len() > 0).then(v1::UsageReply::default);
        Some(reply)
    })
}

fn group((group, sums): (Group, Sums)) -> v1::UsageGroup {
    v1::UsageGroup {
        tenant: group.tenant.map(Into::into),
        key: group.key.map(Into::into),
        model: group.model.map(Into::into),
        version: group.version.map(Into::into),
        region: group.region.map(Into::into),
        mode: group.mode.map(|mode| mode.to_string()),
        user: group.user.map(Into::into),
        day: group.day,
        hour: group.hour,
        sums: Some((&sums).into()),
    }
}

/// Each query may take a core for some tenths of a second.
const QUERIES_MAX: usize = 4;
/// So all tenants together take at most one core.
const TENANT_QUERIES_MAX: usize = 1;
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Enough for a thousand lines with the longest names.
const ROLL_UP_BYTES_MAX: usize = 1 << 20;
/// One message has some tens of kilobytes.
const PART_GROUPS_MAX: usize = 500;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_response_is_split_and_the_first_part_has_the_totals() {
        for (count, sizes) in [(0, vec![0]), (3, vec![3]), (500, vec![500]), (1_001, vec![500, 500, 1])] {
            let groups =
                (0..count).map(|hour| (Group { hour: Some(hour), ..Group::default() }, Sums::default()));
            let first = v1::UsageReply { revision: 7, ..v1::UsageReply::default() };
            let parts: Vec<_> = parts(first, groups.collect()).collect();
            assert_eq!(parts.iter().map(|part| part.groups.len()).collect::<Vec<_>>(), sizes);
            assert_eq!(parts[0].revision, 7);
            let hours = parts.iter().flat_map(|part| &part.groups).map(|group| group.hour.unwrap());
            assert!(hours.eq(0..count), "in their order");
        }
    }

    #[test]
    fn malformed_queries_are_refused() {
        let refused = |wire: v1::UsageRequest| query(&wire).unwrap_err().field;
        let ask = v1::UsageRequest { from_hour: 1, to_hour: 2, ..v1::UsageRequest::default() };
        assert_eq!(refused(v1::UsageRequest { tenant: Some("a b".to_owned()), ..ask.clone() }), "tenant");
        assert_eq!(refused(v1::UsageRequest { key: Some("k".to_owned()), ..ask.clone() }), "key");
        for by in [0, 99] {
            assert_eq!(refused(v1::UsageRequest { by: vec![by], ..ask.clone() }), "by", "{by}");
        }
        let query = query(&v1::UsageRequest { by: vec![1, 7], ..ask }).unwrap();
        assert_eq!((query.tenant, query.hours), (None, 1..2));
        assert_eq!(query.by.into_iter().collect::<Vec<_>>(), [Dimension::Tenant, Dimension::Hour]);
    }
}
