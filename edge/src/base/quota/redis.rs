//! The buckets that the edges of one region share, in a Redis server.
//!
//! Redis only holds credit. Edges transfer to it what voters grant them and what requests did not need. Requests take
//! credit from it, for all of their limits in one round trip. Credit that is on its way when a server fails is lost,
//! and none is ever taken twice. Without a server, an edge uses its own buckets, as if there had never been one.
//!
//! Redis does not compute credit from its own clock, as rate limiters in Lua usually do: a clock that jumps, a second
//! master, a late replica or an old disk would each be a second limit. It holds no debts either, because a flush would
//! forgive them. Keys contain the server's history of writes ([`connection`]), so that no credit is taken from a
//! replica that was promoted with old data.

mod connection;
mod preflight;

use super::store::{Claim, Conditions, Denied, QuotaStore};
use crate::base::metrics::Metrics;
use crate::base::tenant_table::buckets::{Bucket, Scope};
use crate::base::tenant_table::{TenantEntries, TenantEntry};
use ::quota::shared_bucket::SHARED_BUCKET_MAX;
use ::quota::{Credit, LimitSpec, LocalBucket, Shortage, Subject};
use ::redis::{Client, RedisResult};
use arc_swap::ArcSwapOption;
use connection::{Connection, Failure, Operation, Reason, Reply};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;
use types::TenantName;

/// Where the server is, and the keys of this region.
pub(crate) struct RedisConfig {
    pub(crate) client: Client,
    /// The beginning of all keys, which names the cluster and the region.
    pub(crate) prefix: String,
}

pub(crate) struct Redis {
    config: RedisConfig,
    /// `None` while no server can be used.
    connection: ArcSwapOption<Connection>,
    lost: Notify,
    logged: Mutex<Logged>,
    metrics: Arc<Metrics>,
}

/// The state of the server that was logged last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Logged {
    Nothing,
    Up,
    Down(Reason),
}

impl RedisConfig {
    pub(crate) fn new(address: &str, password: Option<String>, prefix: String) -> RedisResult<Self> {
        let client = Client::open(address)?;
        let Some(password) = password else { return Ok(Self { client, prefix }) };
        let info = client.get_connection_info();
        let settings = info.redis_settings().clone().set_password(password);
        Ok(Self { client: Client::open(info.clone().set_redis_settings(settings))?, prefix })
    }
}

impl QuotaStore for Redis {
    async fn take(&self, claim: &mut Claim<'_>, at: Conditions) -> Option<Denied> {
        let Some(connection) = self.connection.load_full() else { return take_without_redis(claim, at) };
        let operations = match self.begin(&connection, claim, at) {
            Ok(operations) => operations,
            Err(denied) => return Some(denied),
        };
        if operations.is_empty() {
            return None;
        }
        let Ok(reply) = self.call(&connection, &operations, at.left).await else {
            claim.give_back_unshared(claim.charges.len());
            return take_without_redis(claim, at);
        };
        let denied = self.end(claim, &operations, &reply, at)?;
        claim.give_back_unshared(claim.charges.len());
        if at.contact.is_connected(at.now) {
            return Some(denied);
        }
        // While no voter answers, this edge uses what it issues itself.
        claim.take_locally(LocalBucket::take, at)
    }
}

impl Redis {
    pub(crate) fn new(config: RedisConfig, metrics: Arc<Metrics>) -> Self {
        metrics.quota_store_is("local");
        for reason in Reason::ALL {
            metrics.quota_store_failures.with_label_values(&[reason.as_str()]);
        }
        let (lost, logged) = (Notify::new(), Mutex::new(Logged::Nothing));
        Self { config, connection: ArcSwapOption::empty(), lost, logged, metrics }
    }

    /// Keeps a connection to the server, and transfers credit to where all edges of the region can use it.
    pub(crate) async fn run(
        self: Arc<Self>,
        tenants: impl Fn() -> (TenantEntries, Duration),
        stop: CancellationToken,
    ) {
        let keeping = async {
            let mut tick = interval(ROUND_EACH);
            tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
            for round in 0_u64.. {
                if !self.connect_if_lost().await {
                    sleep(RECONNECT_EACH).await;
                    continue;
                }
                tokio::select! {
                    _ = tick.tick() => {
                        let (tenants, now) = tenants();
                        self.sync(tenants, now).await;
                    }
                    () = self.lost.notified() => {}
                }
                if round.is_multiple_of(CHECK_EACH) {
                    self.check().await;
                }
            }
        };
        stop.run_until_cancelled(keeping).await;
    }

    #[cfg(test)]
    pub(crate) fn is_up(&self) -> bool {
        self.connection.load().is_some()
    }

    #[cfg(test)]
    pub(crate) fn metrics_text(&self) -> String {
        self.metrics.to_text()
    }

    /// Tries once to connect if there is no connection. Returns whether there is one now.
    pub(crate) async fn connect_if_lost(&self) -> bool {
        if self.connection.load().is_some() {
            return true;
        }
        match Connection::open(&self.config).await {
            Ok(connection) => {
                self.connection.store(Some(Arc::new(connection)));
                self.log_change(Logged::Up, "");
                true
            }
            Err(failure) => {
                self.count_failure(&failure);
                false
            }
        }
    }

    /// Checks that the server is still the same.
    pub(crate) async fn check(&self) {
        if let Some(connection) = self.connection.load_full()
            && let Err(failure) = connection.check().await
        {
            self.fail(&connection, &failure);
        }
    }

    /// Transfers credit that lies here, gets back what the region does not need, and learns what other edges use.
    pub(crate) async fn sync(&self, tenants: TenantEntries, now: Duration) {
        let Some(connection) = self.connection.load_full() else { return };
        let connection = &connection;
        let transfers = tenants.into_iter().map(|(tenant, entry)| async move {
            self.sync_tenant(connection, &tenant, &entry, now).await;
        });
        let transfers = stream::iter(transfers);
        transfers.buffer_unordered(AT_ONCE_MAX).collect::<()>().await;
    }

    async fn sync_tenant(
        &self,
        connection: &Arc<Connection>,
        tenant: &TenantName,
        entry: &TenantEntry,
        now: Duration,
    ) {
        // Credit that is taken out for a server that was given up would be lost.
        if !self.connection.load().as_ref().is_some_and(|current| Arc::ptr_eq(current, connection)) {
            return;
        }
        let moves: Vec<(Scope, Operation)> = {
            let mut buckets = entry.quota().buckets();
            let shared = buckets.iter_mut().filter(|(_, bucket)| bucket.spec.can_be_shared());
            let operation = |(scope, bucket): (&Scope, &mut Box<Bucket>)| {
                let transfer = bucket.local.transfer_to_shared(&bucket.spec, now)?;
                Some((scope.clone(), self.operation(connection, tenant, scope, &bucket.spec, 0, transfer)))
            };
            shared.filter_map(operation).take(OPERATIONS_MAX).collect()
        };
        let (scopes, operations): (Vec<Scope>, Vec<Operation>) = moves.into_iter().unzip();
        if operations.is_empty() {
            return;
        }
        let Ok(reply) = self.call(connection, &operations, Duration::MAX).await else { return };
        let mut buckets = entry.quota().buckets();
        for ((scope, operation), (reading, unpaid)) in scopes.iter().zip(&operations).zip(reply.buckets) {
            if let Some(bucket) = buckets.get_mut(scope) {
                bucket.local.end_transfer(operation.transfer, unpaid, reading, now);
            }
        }
    }

    /// Takes credit of limits that are not shared from this edge's buckets. Returns what to request from the server.
    fn begin(
        &self,
        connection: &Connection,
        claim: &mut Claim<'_>,
        at: Conditions,
    ) -> Result<Vec<Operation>, Denied> {
        let fails_open = claim.fails_open && !at.contact.is_connected(at.now);
        let mut buckets = claim.quota.buckets();
        for number in 0..claim.charges.len() {
            let charge = &mut claim.charges[number];
            let bucket = buckets.entry(charge.scope.clone()).or_insert_with(|| charge.new_bucket());
            bucket.local.follow(&bucket.spec, &charge.spec);
            bucket.spec = charge.spec;
            charge.is_waived = false;
            let taken = if charge.spec.can_be_shared() {
                bucket.local.request_shared(charge.need, &charge.spec)
            } else {
                bucket.local.take(charge.request(claim.arrived), &charge.spec, &at.contact, at.now)
            };
            match taken {
                Ok(()) => {}
                Err(Shortage::RetryAfter(_)) if fails_open => charge.is_waived = true,
                Err(shortage) => {
                    drop(buckets);
                    claim.give_back_unshared(number);
                    return Err((number, shortage));
                }
            }
        }
        let mut operations = Vec::new();
        for charge in claim.charges.iter().filter(|charge| charge.spec.can_be_shared()) {
            let transfer = buckets.get_mut(&charge.scope).map_or(0, |bucket| bucket.local.begin_transfer());
            let (scope, spec) = (&charge.scope, &charge.spec);
            operations.push(self.operation(connection, claim.tenant, scope, spec, charge.need, transfer));
        }
        Ok(operations)
    }

    /// Applies the server's response. `None` means that the claim has all its credit.
    fn end(&self, claim: &Claim<'_>, sent: &[Operation], reply: &Reply, at: Conditions) -> Option<Denied> {
        let mut buckets = claim.quota.buckets();
        let shared = claim.charges.iter().enumerate().filter(|(_, charge)| charge.spec.can_be_shared());
        let mut denied = None;
        for (position, ((number, charge), operation)) in shared.zip(sent).enumerate() {
            let Some(bucket) = buckets.get_mut(&charge.scope) else { continue };
            if let Some((reading, unpaid)) = reply.buckets.get(position) {
                bucket.local.end_transfer(operation.transfer, *unpaid, *reading, at.now);
            }
            if reply.short == Some(position) {
                denied = Some((number, bucket.local.shortage(charge.need, &charge.spec, at.now)));
            }
        }
        // If the bucket was dropped meanwhile, ask again.
        denied.or_else(|| reply.short.map(|_| (0, Shortage::Ask)))
    }

    fn operation(
        &self,
        connection: &Connection,
        tenant: &TenantName,
        (subject, limit): &Scope,
        spec: &LimitSpec,
        need: Credit,
        transfer: Credit,
    ) -> Operation {
        let limit = limit.as_str();
        let bucket = match subject {
            Subject::Tenant => format!("tenant:{limit}"),
            Subject::Model(model) => format!("model={model}:{limit}"),
            Subject::Key(key) => format!("key={key}:{limit}"),
        };
        let key = connection.key(&self.config.prefix, tenant.as_str(), &bucket);
        Operation { key, need, transfer, capacity: spec.capacity.min(SHARED_BUCKET_MAX) }
    }

    async fn call(
        &self,
        connection: &Arc<Connection>,
        operations: &[Operation],
        left: Duration,
    ) -> Result<Reply, ()> {
        let began = Instant::now();
        let reply = connection.take(operations, left).await;
        self.metrics.quota_take_seconds.observe(began.elapsed().as_secs_f64());
        match reply {
            Ok(reply) => {
                if reply.broken > 0 {
                    let reason = Reason::Garbage.as_str();
                    self.metrics.quota_store_failures.with_label_values(&[reason]).inc_by(reply.broken);
                }
                Ok(reply)
            }
            Err(failure) => {
                self.fail(connection, &failure);
                Err(())
            }
        }
    }

    /// Gives up a connection. Another request may have done that already.
    fn fail(&self, connection: &Arc<Connection>, failure: &Failure) {
        let is_current =
            self.connection.load().as_ref().is_some_and(|current| Arc::ptr_eq(current, connection));
        if is_current {
            self.connection.store(None);
            self.lost.notify_one();
        }
        self.count_failure(failure);
    }

    fn count_failure(&self, failure: &Failure) {
        self.metrics.quota_store_failures.with_label_values(&[failure.reason.as_str()]).inc();
        if self.connection.load().is_none() {
            self.log_change(Logged::Down(failure.reason), failure);
        }
    }

    /// Logs a change of the server's state.
    fn log_change(&self, state: Logged, why: impl std::fmt::Display) {
        let before = std::mem::replace(&mut *self.logged.lock(), state);
        if before == state {
            return;
        }
        let store = if state == Logged::Up { "redis" } else { "local" };
        self.metrics.quota_store_is(store);
        if state == Logged::Up {
            tracing::info!("using redis; edges of this region share their quota credit");
        } else {
            tracing::warn!(error = %why, "redis unavailable; using this edge's own quota credit");
        }
    }
}

/// Takes credit from this edge's own buckets.
fn take_without_redis(claim: &mut Claim<'_>, at: Conditions) -> Option<Denied> {
    {
        let mut buckets = claim.quota.buckets();
        for charge in &claim.charges {
            if let Some(bucket) = buckets.get_mut(&charge.scope) {
                bucket.local.leave_shared();
            }
        }
    }
    claim.take_locally(LocalBucket::take, at)
}

/// As often as voters are asked.
const ROUND_EACH: Duration = Duration::from_millis(100);
/// A server that recovers is used again within a second.
const RECONNECT_EACH: Duration = Duration::from_millis(250);
/// Once a second.
const CHECK_EACH: u64 = 10;
/// TenantEntries whose buckets are transferred at the same time.
const AT_ONCE_MAX: usize = 64;
/// Buckets of one tenant in one call, so that no script blocks the server for long. The rest follow in the next round.
const OPERATIONS_MAX: usize = 64;
