//! Measures what it costs to take credit, with RHUMB_LONG.

use super::server::Server;
use super::{requests, tokens};
use crate::base::metrics::Metrics;
use crate::base::quota::Quotas;
use crate::base::quota::charge::Charge;
use crate::base::quota::redis::Redis;
use crate::base::quota::store::{Claim, Conditions, Embedded, QuotaStore, Store};
use crate::base::tenant_table::TenantEntry;
use ::quota::{Contact, Credit, Grant, LimitId, LimitSpec, Subject, UNIT, units};
use std::sync::Arc;
use std::time::{Duration, Instant};
use types::TenantName;
use types::intent::Limit;

/// Takes and settles credit as a request does. Returns the median in nanoseconds.
async fn median_ns(quotas: &Quotas, limits: &[(Limit, LimitSpec)], rounds: usize) -> u64 {
    let tenant: TenantName = "acme".parse().unwrap();
    let entry: Arc<TenantEntry> = Arc::default();
    let began = Instant::now();
    let (mut times, mut served) = (Vec::with_capacity(rounds), 0);
    for _ in 0..rounds {
        for (limit, spec) in limits {
            // Voters grant credit in the background.
            let mut buckets = entry.quota().buckets();
            if let Some(bucket) = buckets.get_mut(&(Subject::Tenant, *limit)) {
                let id = LimitId { tenant: tenant.clone(), subject: Subject::Tenant, limit: *limit };
                let grant = Grant::new(id, units(1_000));
                bucket.local.granted(&grant, spec, began.elapsed());
            }
        }
        let start = Instant::now();
        let charges = limits.iter().map(|(limit, spec)| {
            let need: Credit = if *limit == Limit::TokensPerMinute { units(700) } else { UNIT };
            Charge { scope: (Subject::Tenant, *limit), spec: *spec, need, least: need, is_waived: false }
        });
        quotas.begin_use(&tenant, &entry);
        let quota = entry.quota();
        let mut claim = Claim {
            tenant: &tenant,
            quota,
            charges: charges.collect(),
            fails_open: false,
            arrived: Duration::ZERO,
        };
        let mut contact: Contact = quotas.contact();
        contact.received(None, began.elapsed());
        let now = began.elapsed();
        let denied = quotas.store.take(&mut claim, Conditions { contact, now, left: Duration::MAX }).await;
        if denied.is_none() {
            served += 1;
            let mut buckets = entry.quota().buckets();
            for charge in claim.charges.iter().filter(|charge| charge.scope.1 == Limit::TokensPerMinute) {
                buckets.get_mut(&charge.scope).unwrap().local.settle(charge.need, units(300), &charge.spec);
            }
        }
        times.push(u64::try_from(start.elapsed().as_nanos()).unwrap());
    }
    // The first requests find empty buckets.
    assert!(served >= rounds - 2, "{served} of {rounds}");
    times.sort_unstable();
    times[rounds / 2]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cost_of_taking_credit() {
    let rounds = if super::is_long() { 100_000 } else { 100 };
    let both = [requests(600_000, 60), tokens(60_000_000, 60)];
    let directory = tempfile::tempdir().unwrap();
    let open = |store| Quotas::open(directory.path(), store);
    for limits in [&both[..1], &both[..]] {
        let took = median_ns(&open(Store::Embedded(Embedded)), limits, rounds).await;
        println!("embedded, {} limits: {took} ns", limits.len());
    }
    let server = Server::start(&[]);
    let client = server.config().client;
    let mut connection = client.get_multiplexed_async_connection().await.unwrap();
    let mut pings = Vec::new();
    for _ in 0..rounds / 5 {
        let start = Instant::now();
        redis::cmd("PING").query_async::<()>(&mut connection).await.unwrap();
        pings.push(start.elapsed());
    }
    pings.sort_unstable();
    println!("redis, PING: {} ns", pings[pings.len() / 2].as_nanos());
    for limits in [&both[..1], &both[..]] {
        let redis = Redis::new(server.config(), Arc::new(Metrics::new(&[])));
        assert!(redis.connect_if_lost().await);
        let took = median_ns(&open(Store::Redis(Arc::new(redis))), limits, rounds / 5).await;
        println!("redis, {} limits: {took} ns", limits.len());
    }
}
