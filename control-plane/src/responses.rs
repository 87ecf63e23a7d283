//! Holds the [responses](client::responses) that tenants keep, so that any edge can answer their next turn.

use crate::authorise::caller;
use crate::metrics::Metrics;
use client::addresses::random;
use client::responses::remote::Remote;
use client::responses::store::{Retention, RetentionRules, Store};
use client::responses::{MESSAGE_BYTES_MAX, SWEEP_EVERY, id_of, items_of, items_wire, owner_of};
use parking_lot::Mutex;
use proto::v1;
use proto::v1::responses_server::ResponsesServer;
use raft::Raft;
use state::State;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Request, Response, Status};
use types::access::Role;
use types::intent::{Kind, Region, Resource, ResourceId, StorageOrders};
use types::{ClusterVersion, Owner, RegionName};

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Responses {
    intent: Raft<State>,
    region: RegionName,
    opened: Instant,
    run: u64,
    store: Arc<Mutex<Store>>,
    metrics: Arc<Metrics>,
}

impl Responses {
    pub(crate) fn new(intent: Raft<State>, region: RegionName, metrics: Arc<Metrics>) -> Self {
        let run = u64::from(random()) << 32 | u64::from(random());
        Self { intent, region, opened: Instant::now(), run, store: Arc::default(), metrics }
    }

    pub(crate) fn service(&self) -> ResponsesServer<Self> {
        ResponsesServer::new(self.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Erases what may no longer be kept. Never returns.
    pub(crate) async fn keep_sweeping(self) {
        loop {
            tokio::time::sleep(SWEEP_EVERY).await;
            let mut store = self.store.lock();
            if store.bytes() > 0 {
                let (orders, grace) = self.orders_and_grace();
                let rules = RetentionRules { orders: &orders, grace, wall: raft::now() };
                let keep = |owner: &Owner| self.keep_for(owner, &self.region);
                store.sweep(|owner| Retention::new(owner, &self.region, keep(owner), &rules), self.now());
            }
            self.metrics.kept_response_bytes.set(store.bytes().try_into().unwrap_or(i64::MAX));
        }
    }

    /// Gives other voters back what they have lost. Never returns.
    pub(crate) async fn keep_refilling(self, others: Remote) {
        let held =
            |region: &RegionName| self.store.lock().all(|it| self.keep_for(it, region).is_some(), self.now());
        others.keep_refilling(|| self.store.lock().bytes() == 0, held).await;
    }

    /// Until orders can be written, any change is taken for one.
    fn orders_and_grace(&self) -> (StorageOrders, Duration) {
        let state = self.intent.state();
        let grace = match state.get(&ResourceId::Region(self.region.clone())).map(|it| &it.resource) {
            _ if state.version() < ClusterVersion::ORDERS_ERASURES => Duration::ZERO,
            Some(Resource::Region(region)) => region.grace(),
            _ => Region::GRACE,
        };
        (state.by_kind(Kind::Erasure).collect(), grace)
    }

    fn now(&self) -> Duration {
        self.opened.elapsed() + AGE_MAX
    }

    /// How long a voter in a region may keep the responses of an owner.
    fn keep_for(&self, owner: &Owner, region: &RegionName) -> Option<Duration> {
        let state = self.intent.state();
        let stored = state
            .get(&ResourceId::Tenant(owner.tenant.clone()))
            .filter(|stored| stored.created_unix_ms == owner.created)?;
        let Resource::Tenant(tenant) = &stored.resource else { return None };
        let Resource::Policy(policy) = &state.get(&ResourceId::Policy(tenant.policy.clone()?))?.resource
        else {
            return None;
        };
        policy.keeps_responses_in(region)
    }
}

#[tonic::async_trait]
impl v1::responses_server::Responses for Responses {
    async fn keep(&self, request: Request<v1::KeepRequest>) -> Result<Response<v1::KeepReply>, Status> {
        let v1::KeepRequest { owner, items, age_ms } = request.into_inner();
        let owner = owner_of(owner)?;
        self.keep_for(&owner, &self.region)
            .ok_or_else(|| Status::failed_precondition("the tenant keeps no responses in this region"))?;
        for items in items.into_iter().filter_map(items_of) {
            let evicted = self.store.lock().put(
                &owner,
                &items,
                self.now().saturating_sub(Duration::from_millis(age_ms)),
            );
            self.metrics.kept_responses_evicted.inc_by(evicted);
        }
        Ok(Response::new(v1::KeepReply {}))
    }

    async fn fetch(&self, request: Request<v1::FetchRequest>) -> Result<Response<v1::FetchReply>, Status> {
        let (is_edge, v1::FetchRequest { owner, ids }) =
            (caller(&request)?.role == Role::Edge, request.into_inner());
        if ids.is_empty() || !is_edge {
            return Ok(Response::new(v1::FetchReply { items: Vec::new(), run: self.run }));
        }
        let (owner, ids) = (owner_of(owner)?, ids.iter().filter_map(id_of).collect::<Vec<_>>());
        let keep = self.keep_for(&owner, &self.region).unwrap_or_default();
        let found = self.store.lock().get(&owner, &ids, keep, self.now());
        Ok(Response::new(v1::FetchReply {
            items: found.into_iter().map(items_wire).collect(),
            run: self.run,
        }))
    }
}

/// The clock of the store begins this long before the start, since copies may be older than this process.
const AGE_MAX: Duration = Duration::from_secs(400 * 86_400);
