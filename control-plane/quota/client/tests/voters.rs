//! Which responses count as a missing voter.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use client::{Dialer, VoterAddress};
use identity::{CERTIFICATE_LIFE, Live};
use kit::ca::{Ca, name};
use kit::eventually;
use quota::{Ask, Message, Share};
use quota_client::AllocatorClient;
use quota_client::voters::watch_voters;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// A client without credit, in a cluster of three voters.
#[derive(Default)]
struct Unled {
    told: Mutex<Vec<(Instant, Instant)>>,
}

impl AllocatorClient for Unled {
    fn asks(&self) -> Vec<Ask> {
        Vec::new()
    }

    async fn is_urgent(&self) {
        std::future::pending::<()>().await;
    }

    fn granted(&self, _: Message, _: Option<Share>) {}

    fn lost(&self) {}

    fn voters_to_probe(&self) -> Option<u32> {
        Some(3)
    }

    fn no_leader_until(&self, until: Instant) {
        self.told.lock().unwrap().push((Instant::now(), until));
    }
}

/// The address of a listener that accepts connections and passes them to `treat`.
async fn taken(name: &str, treat: fn(TcpStream)) -> VoterAddress {
    let listener = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            treat(stream);
        }
    });
    VoterAddress { address: address.into(), server_name: name.to_owned() }
}

#[tokio::test]
async fn no_leader_is_possible_only_if_most_voters_refuse_connections() {
    let dialer = Dialer::new(Live::new(Ca::default().issue_for(&name("us-east/edge/e1"), CERTIFICATE_LIFE)));
    // Bound but not listening, so that the system refuses connections.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let refused = VoterAddress { address: closed.local_addr().unwrap().into(), server_name: "a".to_owned() };
    // A proxy in between accepted the connection before the voter did, and resets it.
    let reset = taken("b", |stream| stream.set_zero_linger().unwrap()).await;
    // A voter with too many connections closes new ones.
    let sent_away = taken("b", drop).await;
    let silent = taken("c", |stream| drop(tokio::spawn(async move { stream.readable().await }))).await;

    let (gone, there) = (Unled::default(), Unled::default());
    let (most_gone, most_there) = ([refused.clone(), reset, silent.clone()], [refused, sent_away, silent]);
    tokio::select! {
        () = watch_voters(&dialer, &most_gone, &gone) => {}
        () = watch_voters(&dialer, &most_there, &there) => {}
        () = eventually("it is told often", async || gone.told.lock().unwrap().len() >= 5) => {}
    }
    assert!(there.told.lock().unwrap().is_empty(), "only one voter of three is missing");
    let lasts = gone.told.lock().unwrap().iter().map(|(at, until)| *until - *at).max().unwrap();
    assert!(lasts <= Duration::from_secs(1), "{lasts:?}");
}
