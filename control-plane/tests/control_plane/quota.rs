//! Which edges get credit from a voter.

use crate::world::{World, edge, name, tenant};
use identity::{Name, Role};
use kit::eventually;
use quota::{Ask, LimitId, Message, Share, Subject, units};
use quota_client::{AllocatorClient, exchange, keep_asking};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use types::intent::Limit;

/// An edge that wants nothing.
#[derive(Default)]
struct Idle {
    is_served: AtomicBool,
}

impl AllocatorClient for Idle {
    fn asks(&self) -> Vec<Ask> {
        Vec::new()
    }

    async fn is_urgent(&self) {
        std::future::pending::<()>().await;
    }

    fn granted(&self, _: Message, _: Option<Share>) {
        self.is_served.store(true, SeqCst);
    }

    fn lost(&self) {}
}

#[tokio::test]
async fn a_voter_without_a_leader_sends_its_edges_away() {
    let mut world = World::with_voters(3, |_| {}).await;
    let (dialer, voter, idle) = (world.dialer(&edge(1)), world.address(2), Arc::new(Idle::default()));
    let asking = tokio::spawn({
        let idle = idle.clone();
        async move {
            loop {
                let ended = exchange(&dialer, &voter, true, &*idle).await;
                if idle.is_served.load(SeqCst) {
                    return ended;
                }
            }
        }
    });
    eventually("the edge is served", async || idle.is_served.load(SeqCst)).await;
    let mut silent = Vec::new();
    for at in 0..2 {
        world.kill(at).await;
        // Connections are neither refused nor answered, as those to a lost data centre.
        silent.push(TcpListener::bind(world.address(at).address.to_string()).unwrap());
    }
    eventually("the edge is sent away", async || asking.is_finished()).await;
    assert_eq!(asking.await.unwrap().message(), "the voter ended the stream");
}

/// An edge that publishes whether its voter assigns it a share, which only its nearest one does.
struct AtHome(watch::Sender<Option<bool>>);

impl AllocatorClient for AtHome {
    fn asks(&self) -> Vec<Ask> {
        Vec::new()
    }

    async fn is_urgent(&self) {
        std::future::pending::<()>().await;
    }

    fn granted(&self, _: Message, share: Option<Share>) {
        self.0.send_replace(Some(share.is_some()));
    }

    fn lost(&self) {}
}

#[tokio::test]
async fn an_edge_returns_to_its_own_voter_as_soon_as_that_accepts_it() {
    returns_home(&edge(1)).await;
}

#[tokio::test]
async fn an_edge_in_a_region_without_a_voter_gets_its_share_from_the_nearest() {
    returns_home(&name(Role::Edge, "sa-east", "e1")).await;
}

async fn returns_home(edge: &Name) {
    let mut world = World::with_voters(3, |_| {}).await;
    world.kill(0).await;
    let ((publish, at_home), voters) = (watch::channel(None), vec![world.address(0), world.address(1)]);
    tokio::spawn(keep_asking(world.dialer(edge), voters, AtHome(publish), CancellationToken::new()));
    eventually("another voter serves the edge", async || *at_home.borrow() == Some(false)).await;
    world.start_again(0).await;
    let returned = eventually("the edge has returned", async || *at_home.borrow() == Some(true));
    tokio::time::timeout(Duration::from_secs(20), returned).await.expect("it stays with the other voter");
}

/// A voter whose edges want more of many limits at once than there is.
#[derive(Default)]
struct Crowd {
    has_asked: AtomicBool,
    called: AtomicUsize,
}

const LIMITS: usize = 1_000;

impl AllocatorClient for Crowd {
    fn asks(&self) -> Vec<Ask> {
        if self.has_asked.swap(true, SeqCst) {
            return Vec::new();
        }
        let ask = |at: usize| {
            let tenant = format!("t{at}").parse().unwrap();
            let limit = LimitId { tenant, subject: Subject::Tenant, limit: Limit::RequestsPerMinute };
            Ask { need: units(6_000), want: units(6_000), demand: units(100), ..Ask::new(limit) }
        };
        (0..LIMITS).map(ask).collect()
    }

    async fn is_urgent(&self) {
        std::future::pending::<()>().await;
    }

    fn granted(&self, Message { grants, .. }: Message, _: Option<Share>) {
        self.called.fetch_add(grants.iter().filter(|grant| grant.recall.is_some()).count(), SeqCst);
    }

    fn lost(&self) {}
}

#[tokio::test]
async fn who_is_short_of_many_limits_is_told_so_and_stays() {
    let world = World::start().await;
    world.put((0..LIMITS).map(|at| tenant(&format!("t{at}"), 6_000))).await;
    let voter = name(Role::ControlPlane, "eu-west", "m9");
    let (dialer, address, crowd) = (world.dialer(&voter), world.address(0), Crowd::default());
    tokio::select! {
        ended = exchange(&dialer, &address, false, &crowd) => panic!("{ended}"),
        () = eventually("all are called for", async || crowd.called.load(SeqCst) >= LIMITS) => {}
    }
}
