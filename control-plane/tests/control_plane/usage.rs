//! Usage on its way from edges, through any voter, into the ledger.

use crate::world::{World, edge, name, operator, tenant};
use identity::{Name, Role};
use kit::eventually;
use metering::Question;
use metering::ledger::LINES_MAX;
use metering::usage::GROUPS_MAX;
use proto::v1;
use proto::v1::metering_client::MeteringClient;
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Code, Status};
use types::roll_up::{Dimension, EdgeId, LogId, Mode, RollUp, RollUpRefusal, RolledUp, Sums, UsageLine};
use types::{KeyId, ModelVersion};

/// One edge and its usage log. Record `n` is one request with `n` tokens.
pub struct Edge {
    name: Name,
    log: LogId,
    /// One client for each voter.
    voters: Vec<MeteringClient<Channel>>,
}

impl Edge {
    pub fn new(world: &World, number: u32) -> Self {
        let name = edge(number);
        let voters = (0..world.voters.len()).map(|at| MeteringClient::new(world.channel(at, &name)));
        Self { log: LogId([number as u8; 16]), voters: voters.collect(), name }
    }

    fn roll_up(&self, first: u64, last: u64) -> RollUp {
        let line = |tenant: u64| {
            let of = (first..=last).filter(|record| record % 2 == tenant);
            let (requests, completion_tokens) =
                of.fold((0, 0), |(count, sum), record| (count + 1, sum + record));
            UsageLine {
                mode: Mode::Online,
                user: None,
                tenant: format!("t{tenant}").parse().unwrap(),
                key: KeyId::from_random([tenant as u8; 10]),
                model: "m".parse().unwrap(),
                version: ModelVersion::from_digest([1; 32]),
                region: "us-east".parse().unwrap(),
                hour: now(),
                sums: Sums { requests, completion_tokens, ..Sums::default() },
            }
        };
        let edge = EdgeId { region: self.name.region.clone(), name: self.name.name.clone() };
        RollUp { log: self.log, edge, first, last, lines: vec![line(0), line(1)] }
    }

    /// Reports one request for each of this many tenants.
    pub async fn report_tenants(&self, count: u64) {
        for (sequence, first) in (1..).zip((0..count).step_by(LINES_MAX)) {
            let mut roll_up = self.roll_up(sequence, sequence);
            let used = roll_up.lines.remove(sequence as usize % 2);
            let line = |number| UsageLine { tenant: format!("t{number}").parse().unwrap(), ..used.clone() };
            roll_up.lines = (first..count).take(LINES_MAX).map(line).collect();
            self.send(0, &roll_up).await.unwrap();
        }
    }

    async fn send(&self, at: usize, roll_up: &RollUp) -> Result<RolledUp, Status> {
        let reply = self.voters[at].clone().roll_up(v1::RollUpRequest::from(roll_up)).await?;
        Ok(reply.into_inner().try_into().unwrap())
    }

    /// Sends all records as an edge does: to one voter after another, from the next expected record on.
    pub async fn send_all(&self, mut first: u64, last: u64, step: u64) {
        let mut at = first as usize;
        while first <= last {
            at += 1;
            let roll_up = self.roll_up(first, last.min(first + step - 1));
            let sent = self.send(at % self.voters.len(), &roll_up);
            match tokio::time::timeout(Duration::from_secs(1), sent).await {
                Ok(Ok(RolledUp::Applied { last } | RolledUp::Repeated { last })) => first = last + 1,
                Ok(Ok(RolledUp::Expected { next })) => first = next,
                Ok(Ok(RolledUp::Refused(refusal))) => panic!("{refusal}"),
                // A stopped voter refuses the connection at once.
                Ok(Err(_)) | Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }
}

fn now() -> u32 {
    u32::try_from(raft::now().0 / 3_600_000).unwrap()
}

pub async fn usage(
    world: &World,
    at: usize,
    tenant: Option<&str>,
    by: &[Dimension],
) -> Result<(Vec<v1::UsageGroup>, Sums), Status> {
    let request = v1::UsageRequest {
        tenant: tenant.map(ToOwned::to_owned),
        key: None,
        after_tenant: None,
        from_hour: 0,
        to_hour: u32::MAX,
        by: by.iter().map(|by| v1::UsageDimension::from(*by).into()).collect(),
    };
    let mut replies = MeteringClient::new(world.channel(at, &operator())).usage(request).await?.into_inner();
    let (mut groups, mut totals) = (Vec::new(), None);
    while let Some(reply) = replies.message().await? {
        totals = totals.or(reply.totals);
        groups.extend(reply.groups);
    }
    Ok((groups, totals.unwrap().into()))
}

/// The sums of records 1 to `last` of this many edges.
fn sums(edges: u64, last: u64) -> Sums {
    let completion_tokens = edges * (last * (last + 1) / 2);
    Sums { requests: edges * last, completion_tokens, ..Sums::default() }
}

async fn status(world: &World, at: usize) -> v1::StatusReply {
    world.operator(at).status(v1::StatusRequest {}).await.unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_record_counts_once_even_if_voters_are_killed() {
    // Snapshots this often make a restarted voter catch up by snapshot.
    let mut world = World::with_voters(3, |file| file.snapshot_every = 10).await;
    let wrote = world.put([tenant("acme", 1)]).await;
    eventually("metering has a leader", async || status(&world, 1).await.metering_leader != 0).await;
    let leader = status(&world, 1).await.metering_leader as usize - 1;
    let edges: Vec<Edge> = (1..=3).map(|number| Edge::new(&world, number)).collect();
    let rounds = 120;
    let send = async |first, last| {
        futures_util::future::join_all(edges.iter().map(|edge| edge.send_all(first, last, 4))).await;
    };
    send(1, 40).await;
    // The edges keep sending meanwhile.
    let killed = world.kill(leader);
    tokio::join!(send(41, rounds), killed);
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    for at in &others {
        assert_eq!(usage(&world, *at, None, &[]).await.unwrap().1, sums(3, rounds));
    }
    // The restarted voter catches up. Then everything is sent again in other portions.
    world.start_again(leader).await;
    for edge in &edges {
        for step in [1, 7, 50] {
            let roll_up = edge.roll_up(step, step + rounds / 2);
            let again = edge.send(leader, &roll_up).await.unwrap();
            assert_eq!(again, RolledUp::Repeated { last: rounds });
        }
        let overlap = edge.roll_up(rounds, rounds + 5);
        assert_eq!(edge.send(others[0], &overlap).await.unwrap(), RolledUp::Expected { next: rounds + 1 });
        let gap = edge.roll_up(rounds + 2, rounds + 5);
        assert_eq!(edge.send(others[1], &gap).await.unwrap(), RolledUp::Expected { next: rounds + 1 });
    }
    for at in 0..3 {
        let (groups, totals) = usage(&world, at, None, &[Dimension::Tenant]).await.unwrap();
        assert_eq!(totals, sums(3, rounds));
        assert_eq!(groups.iter().map(|group| group.sums.unwrap().requests).sum::<u64>(), totals.requests);
        assert_eq!(groups.len(), 2);
    }
    let purged = world.metric(others[0], "rhumb_control_plane_metering_log_index{of=\"purged\"}").await;
    assert!(purged > 0.0, "snapshots replaced the purged log");
    // The intent has not changed.
    let after = status(&world, others[0]).await;
    assert!(after.leader != 0 && after.revision == wrote.0);
    assert_eq!(world.metric(others[0], "rhumb_control_plane_metering_logs").await, 3.0);
    // Kills all voters at once, and sends everything once more.
    for at in 0..3 {
        world.kill(at).await;
    }
    for at in 0..3 {
        world.run(at);
    }
    for at in 0..3 {
        world.ready(at).await;
    }
    eventually("the ledger is complete", async || {
        usage(&world, 1, None, &[]).await.is_ok_and(|(_, totals)| totals == sums(3, rounds))
    })
    .await;
    for edge in &edges {
        let again = edge.send(0, &edge.roll_up(1, rounds)).await.unwrap();
        assert_eq!(again, RolledUp::Repeated { last: rounds });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edge_reports_only_its_own_usage_and_a_tenant_can_be_erased() {
    let world = World::start().await;
    let edge = Edge::new(&world, 1);
    eventually("metering has a leader", async || status(&world, 0).await.metering_leader == 1).await;
    assert_eq!(edge.send(0, &edge.roll_up(1, 10)).await.unwrap(), RolledUp::Applied { last: 10 });
    let foreign = RollUp { edge: "us-east/e2".parse().unwrap(), ..edge.roll_up(11, 12) };
    assert_eq!(edge.send(0, &foreign).await.unwrap_err().code(), Code::PermissionDenied);
    let other = Edge::new(&world, 2);
    let stolen = RollUp { log: edge.log, ..other.roll_up(11, 12) };
    let refused = RolledUp::Refused(RollUpRefusal::OtherEdge("us-east/e1".parse().unwrap()));
    assert_eq!(other.send(0, &stolen).await.unwrap(), refused);
    let mut nameless = v1::RollUpRequest::from(&edge.roll_up(11, 12));
    nameless.lines[1].tenant = "a b".to_owned();
    let reply = edge.voters[0].clone().roll_up(nameless).await.unwrap().into_inner();
    let Ok(RolledUp::Refused(RollUpRefusal::Malformed(what))) = reply.try_into() else {
        panic!("a malformed roll-up was accepted")
    };
    assert!(what.starts_with("lines[1].tenant"), "{what}");

    let (groups, _) = usage(&world, 0, Some("t1"), &[Dimension::Key, Dimension::Hour]).await.unwrap();
    assert_eq!(groups.len(), 1);
    assert_eq!((groups[0].sums.unwrap().requests, groups[0].tenant.as_ref()), (5, None));
    assert_eq!(groups[0].key, Some(KeyId::from_random([1; 10]).to_string()));
    let refused = usage(&world, 0, Some("a b"), &[]).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");

    let erase = |tenant: &str| v1::EraseRequest { tenant: tenant.to_owned() };
    let mut operator = MeteringClient::new(world.channel(0, &operator()));
    assert_eq!(operator.erase(erase("t1")).await.unwrap().into_inner().rows, 1);
    assert_eq!(operator.erase(erase("t1")).await.unwrap().into_inner().rows, 0);
    assert_eq!(operator.erase(erase("")).await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(usage(&world, 0, None, &[]).await.unwrap().1.requests, 5);
    let voter = name(Role::ControlPlane, "us-east", "cp9");
    let refused = MeteringClient::new(world.channel(0, &voter)).erase(erase("t0")).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    assert_eq!(world.metric(0, "rhumb_control_plane_metering_rows").await, 1.0);
    assert_eq!(world.metric(0, "rhumb_control_plane_metering_leader").await, 1.0);
    let line = "rhumb_control_plane_roll_ups_total{outcome=\"refused\"}";
    assert_eq!(world.metric(0, line).await, 2.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_of_more_tenants_than_fit_into_a_response_is_read_in_pages() {
    let world = World::start().await;
    let tenants = (GROUPS_MAX + 2 * LINES_MAX) as u64;
    Edge::new(&world, 1).report_tenants(tenants).await;
    let by = [Dimension::Tenant];
    assert_eq!(usage(&world, 0, None, &by).await.unwrap_err().code(), Code::OutOfRange, "without pages");
    let operator = client::Operator::new(world.dialer(&operator()), vec![world.address(0)]);
    let usage =
        operator.usage(&Question { hours: 0..u32::MAX, by: by.into(), ..Question::default() }).await.unwrap();
    assert_eq!((usage.groups.len() as u64, usage.totals.requests), (tenants, tenants));
}
