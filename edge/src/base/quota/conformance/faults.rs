//! A Redis server is killed, slow, stopped, demoted, replaced, flushed or has invalid data. No request waits for it, no
//! credit is spent twice, and it is used again within a second.

use super::server::{Server, hold_clock};
use super::world::{MS, SECOND, World};
use super::{Skew, load, one, requests};
use crate::base::metrics::Metrics;
use crate::base::quota::charge::Charge;
use crate::base::quota::redis::Redis;
use crate::base::quota::store::{Claim, Conditions, QuotaStore};
use crate::base::tenant_table::TenantEntry;
use crate::base::tenant_table::buckets::TenantQuota;
use ::quota::{Contact, Credit, Grant, LimitId, LimitSpec, Share, Shortage, Subject, UNIT, units};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use types::TenantName;
use types::intent::Limit;

/// A fault's name, the reason under which it is counted (empty if edges keep using the server), its begin and its end.
type Fault = (&'static str, &'static str, fn(&mut Server), fn(&mut Server));

const FAULTS: &[Fault] = &[
    ("killed", "connection", Server::kill, |server| server.restart(&[])),
    ("stopped", "timeout", |server| server.signal("-STOP"), |server| server.signal("-CONT")),
    (
        "paused",
        "timeout",
        |server| server.ask(&["CLIENT", "PAUSE", "60000", "ALL"]).unwrap(),
        |server| server.restart(&[]),
    ),
    (
        "a replica of nobody",
        "read-only",
        |server| server.ask(&["REPLICAOF", "127.0.0.1", "1"]).unwrap(),
        |server| server.ask(&["REPLICAOF", "NO", "ONE"]).unwrap(),
    ),
    (
        "full",
        "memory",
        |server| server.ask(&["CONFIG", "SET", "maxmemory", "1"]).unwrap(),
        |server| server.ask(&["CONFIG", "SET", "maxmemory", "0"]).unwrap(),
    ),
    (
        "asks for a password",
        "authentication",
        |server| {
            server.ask::<()>(&["CONFIG", "SET", "requirepass", "other"]).unwrap();
            server.kill_clients("other");
        },
        |server| server.restart(&[]),
    ),
    ("flushed", "", |server| server.ask(&["FLUSHALL"]).unwrap(), |_| {}),
    ("without its scripts", "", |server| server.ask(&["SCRIPT", "FLUSH"]).unwrap(), |_| {}),
];

/// Three edges of one region get twice the limit, on a paused clock.
async fn inject((name, reason, begin, end): &Fault) {
    let mut server = Server::start(&[]);
    let mut pace = Some(server.pace_clock());
    let (limit, spec) = requests(6_000, 2);
    let mut world = World::new(11, 1, 3, &[(limit, spec)], &|_| server.store());
    let stop = CancellationToken::new();
    let _stop = stop.clone().drop_guard();
    let began = Instant::now();
    world.paced = Some(began);
    let stores: Vec<Arc<Redis>> = world.redis().cloned().collect();
    for (edge, redis) in stores.iter().enumerate() {
        let (tenant, entry) = (world.tenant(), world.entry(edge));
        let tenants = move || (vec![(tenant.clone(), entry.clone())], began.elapsed());
        tokio::spawn(redis.clone().run(tenants, stop.clone()));
    }
    load(&mut world, 200, (MS * 200, SECOND * 5), (Skew::Even, 3), one);
    world.run(SECOND * 2).await;
    assert!(stores.iter().all(|redis| redis.is_up()), "{name}: not in use before");
    begin(&mut server);
    // The clock must not wait for a server that is silent.
    pace.take_if(|_| *reason == "timeout");
    world.run(SECOND * 2 + MS * 1_200).await;
    let is_lost = !reason.is_empty();
    assert_eq!(stores.iter().all(|redis| !redis.is_up()), is_lost, "{name}");
    let metrics = stores[0].metrics_text();
    assert_eq!(
        metrics.contains(&format!("failures_total{{reason=\"{reason}\"}}")),
        is_lost,
        "{name}: {metrics}"
    );
    assert!(
        metrics.contains(if is_lost { "store{state=\"local\"} 1" } else { "store{state=\"redis\"} 1" }),
        "{metrics}"
    );
    let served = world.ratio(0, SECOND * 2 + MS * 300, SECOND * 3 + MS * 200);
    end(&mut server);
    let _pace = pace.unwrap_or_else(|| server.pace_clock());
    let well = Instant::now();
    world.run(world.now + MS * 20).await;
    while !stores.iter().all(|redis| redis.is_up()) {
        world.run(world.now + MS * 20).await;
        assert!(well.elapsed() < SECOND * 5, "{name}: not in use again");
    }
    let back = well.elapsed();
    world.run(SECOND * 5).await;
    let (slowest, beyond) = (world.slowest, world.beyond(0, spec.capacity));
    assert!(slowest <= MS * 200, "{name}: a request waited {slowest:?}");
    assert!(served > 0.8, "{name}: {served} of the limit was served meanwhile");
    assert!(back <= SECOND, "{name}: in use again after {back:?}");
    assert!(beyond <= 0.0, "{name}: {beyond} beyond the limit");
}

/// Each fault runs on its own thread, since some of them block.
#[test]
fn no_request_waits_for_a_faulty_server() {
    std::thread::scope(|threads| {
        for fault in FAULTS {
            threads.spawn(|| {
                let mut runtime = tokio::runtime::Builder::new_current_thread();
                runtime.enable_all().start_paused(true).build().unwrap().block_on(inject(fault));
            });
        }
    });
}

/// One edge that makes one call at a time. Its test must pause the clock.
struct Edge {
    redis: Redis,
    entry: Arc<TenantEntry>,
    tenant: TenantName,
    limits: Vec<(Limit, LimitSpec)>,
    now: Duration,
    _held_clock: mpsc::Sender<()>,
}

impl Edge {
    async fn at(server: &Server, limits: &[(Limit, LimitSpec)]) -> Self {
        let held_clock = hold_clock();
        let redis = Redis::new(server.config(), Arc::new(Metrics::new(&[])));
        assert!(redis.connect_if_lost().await);
        let (entry, tenant) = (Arc::default(), "acme".parse().unwrap());
        Self { redis, entry, tenant, limits: limits.to_vec(), now: SECOND, _held_clock: held_clock }
    }

    async fn take(&mut self, needs: &[Credit]) -> Result<(), usize> {
        self.now += MS * 300;
        let charge = |((limit, spec), need): (&(Limit, LimitSpec), &Credit)| Charge {
            scope: (Subject::Tenant, *limit),
            spec: *spec,
            need: *need,
            least: *need,
            is_waived: false,
        };
        let charges = self.limits.iter().zip(needs).map(charge).collect();
        let mut claim = Claim {
            tenant: &self.tenant,
            quota: self.quota(),
            charges,
            fails_open: false,
            arrived: self.now,
        };
        // A voter answers, so no credit is issued here.
        let mut contact = Contact::new(Share::default());
        contact.received(None, self.now);
        match self.redis.take(&mut claim, Conditions { contact, now: self.now, left: MS * 300 }).await {
            None => Ok(()),
            Some((short, Shortage::Ask)) => Err(short),
            other => panic!("{other:?}"),
        }
    }

    /// A voter grants these credits, and they are transferred to Redis.
    async fn transfer(&mut self, credits: &[Credit]) {
        self.now += MS * 300;
        let waiting = ::quota::Request { arrived: Duration::ZERO, need: UNIT };
        for ((limit, spec), credit) in self.limits.iter().zip(credits) {
            let id = LimitId { tenant: self.tenant.clone(), subject: Subject::Tenant, limit: *limit };
            let grant = Grant::new(id, *credit);
            let mut buckets = self.quota().buckets();
            let bucket = buckets.get_mut(&(Subject::Tenant, *limit)).unwrap();
            bucket.local.granted(&grant, spec, self.now);
            // A request waits, so the credit is not returned to the allocator.
            bucket.local.add_waiting(waiting, spec);
        }
        self.redis.sync(vec![(self.tenant.clone(), self.entry.clone())], self.now).await;
        self.quota().buckets().values_mut().for_each(|bucket| bucket.local.remove_waiting(waiting));
    }

    fn quota(&self) -> &TenantQuota {
        self.entry.quota()
    }
}

#[tokio::test(start_paused = true)]
async fn credit_from_a_replica_or_a_disk_is_not_spent_again() {
    let mut server = Server::start(&[]);
    let limits = [requests(6_000, 60)];
    let (mut one, mut two) = (Edge::at(&server, &limits).await, Edge::at(&server, &limits).await);
    assert_eq!((one.take(&[UNIT]).await, two.take(&[UNIT]).await), (Err(0), Err(0)));
    one.transfer(&[units(50)]).await;
    // The disk has the fifty, and so does a replica that receives no more updates.
    server.ask::<String>(&["SAVE"]).unwrap();
    let mut replica = Server::start(&[]);
    replica.copy_of(&server);
    for _ in 0..25 {
        assert_eq!((one.take(&[UNIT]).await, two.take(&[UNIT]).await), (Ok(()), Ok(())));
    }
    assert_eq!(two.take(&[UNIT]).await, Err(0));
    server.restart(&["--dbfilename", "dump.rdb"]);
    assert_eq!(server.ask::<u64>(&["DBSIZE"]).unwrap(), 2, "a bucket and the probe came back from the disk");
    assert_eq!(one.take(&[UNIT]).await, Err(0), "without a server there is nothing");
    assert!(one.redis.connect_if_lost().await);
    assert_eq!(one.take(&[UNIT]).await, Err(0), "the disk's");
    replica.take_over(&mut server);
    assert_eq!(two.take(&[UNIT]).await, Err(0));
    assert!(two.redis.connect_if_lost().await);
    assert_eq!(two.take(&[UNIT]).await, Err(0), "the replica's");
    // Credit that is transferred from now on counts.
    two.transfer(&[units(2)]).await;
    assert_eq!((two.take(&[UNIT * 3]).await, two.take(&[UNIT * 2]).await), (Err(0), Ok(())));
}

#[tokio::test(start_paused = true)]
async fn a_debt_stays_with_its_edge_until_it_is_paid() {
    let server = Server::start(&[]);
    let limits = [requests(6_000, 60), super::tokens(600_000, 60)];
    let (mut one, mut two) = (Edge::at(&server, &limits).await, Edge::at(&server, &limits).await);
    assert_eq!((one.take(&[UNIT, UNIT]).await, two.take(&[UNIT, UNIT]).await), (Err(0), Err(0)));
    two.transfer(&[units(10), units(500)]).await;
    // The request reserved 500 and used 800.
    assert_eq!(one.take(&[UNIT, units(500)]).await, Ok(()));
    let scope = (Subject::Tenant, Limit::TokensPerMinute);
    one.quota().buckets().get_mut(&scope).unwrap().local.settle(units(500), units(800), &limits[1].1);
    server.ask::<()>(&["FLUSHALL"]).unwrap();
    two.transfer(&[units(10), units(200)]).await;
    // Two hundred of the three hundred are paid. A request that this debt refuses takes no credit of its other limits.
    assert_eq!(one.take(&[UNIT, UNIT]).await, Err(1));
    assert_eq!(one.quota().buckets()[&scope].local.level(), -units(100));
    two.transfer(&[0, units(101)]).await;
    assert_eq!(one.take(&[UNIT * 10, UNIT]).await, Ok(()));
    assert_eq!(one.take(&[0, UNIT]).await, Err(1));
}

#[tokio::test(start_paused = true)]
async fn invalid_data_in_redis_is_no_credit() {
    let server = Server::start(&[]);
    let limits = [requests(6_000, 60)];
    let mut edge = Edge::at(&server, &limits).await;
    assert_eq!(edge.take(&[UNIT]).await, Err(0));
    let keys: Vec<String> = server.ask(&["KEYS", "*acme*"]).unwrap();
    let [key] = keys.as_slice() else { panic!("{keys:?}") };
    assert!(
        key.starts_with("{rhumb:test:eu-west:acme}:") && key.ends_with(":tenant:requests-per-minute"),
        "{key}"
    );
    assert!((100_000..=120_000).contains(&server.ask::<u64>(&["PTTL", key]).unwrap()));
    for nonsense in ["-5", "1e400", "nan", "0x10", "many", "7.5", "9007199254740993", ""] {
        server.ask::<()>(&["HSET", key, "level", nonsense]).unwrap();
        assert_eq!(edge.take(&[UNIT]).await, Err(0), "{nonsense:?}");
    }
    server.ask::<()>(&["SET", key, "a string"]).unwrap();
    assert_eq!(edge.take(&[UNIT]).await, Err(0));
    assert!(edge.redis.is_up(), "one bad key is no reason to leave the server");
    assert!(
        edge.redis.metrics_text().contains("rhumb_edge_quota_store_failures_total{reason=\"garbage\"} 9")
    );
    // A level above the capacity counts as the capacity.
    server.ask::<()>(&["HSET", key, "level", "4000000000000000"]).unwrap();
    assert_eq!(edge.take(&[units(6_001).min(limits[0].1.capacity)]).await, Ok(()));
    assert_eq!(edge.take(&[UNIT]).await, Err(0));
}
