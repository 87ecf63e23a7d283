//! Replacing and stopping edges under load, without errors for clients.

#[cfg(feature = "export")]
use crate::export::{exported, exporting};
use crate::node::Act;
use crate::raw::{Connection, request};
use crate::world::{Running, SOON, Scene, World, got, run};
use bytes::Bytes;
use edge::{File, StartError};
use kit::{eventually, eventually_within};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// The results of the clients' requests.
#[derive(Debug, Default)]
struct Seen {
    served: AtomicUsize,
    refused: AtomicUsize,
    lost: AtomicUsize,
}

impl Seen {
    fn count(&self, of: &AtomicUsize) {
        of.fetch_add(1, Relaxed);
    }

    fn answered(&self, response: io::Result<u16>) {
        match response {
            Ok(200) => self.count(&self.served),
            other => {
                eprintln!("{other:?}");
                self.count(&self.lost);
            }
        }
    }

    fn trouble(&self) -> (usize, usize) {
        (self.refused.load(Relaxed), self.lost.load(Relaxed))
    }
}

/// Clients that send requests without a pause: each on a new connection, all on one connection, or over h2.
struct Load {
    seen: Arc<Seen>,
    over: Arc<AtomicBool>,
    clients: JoinSet<()>,
}

impl Load {
    fn start(edge: SocketAddr) -> Self {
        let (seen, over) = (Arc::<Seen>::default(), Arc::<AtomicBool>::default());
        let mut clients = JoinSet::new();
        for number in 0..16 {
            let (seen, over) = (seen.clone(), over.clone());
            match number % 4 {
                0 | 1 => clients.spawn(async move { by_http1(edge, &seen, &over, number % 2 == 0).await }),
                2 => clients.spawn(async move { by_http1(edge, &seen, &over, true).await }),
                _ => clients.spawn(async move { by_http2(edge, &seen, &over).await }),
            };
        }
        Self { seen, over, clients }
    }

    async fn end(self) -> Arc<Seen> {
        self.over.store(true, Relaxed);
        self.clients.join_all().await;
        self.seen
    }

    async fn served(&self, more: usize) {
        let enough = self.seen.served.load(Relaxed) + more;
        eventually("more is served", async || self.seen.served.load(Relaxed) >= enough).await;
    }
}

async fn by_http1(edge: SocketAddr, seen: &Seen, over: &AtomicBool, keeps: bool) {
    let request = request("");
    let mut kept = None;
    while !over.load(Relaxed) {
        let mut connection = match kept.take() {
            Some(connection) => connection,
            None => match Connection::open(edge).await {
                Ok(connection) => connection,
                Err(_) => {
                    seen.count(&seen.refused);
                    continue;
                }
            },
        };
        let response = connection.ask(&request).await;
        if keeps && response.as_ref().is_ok_and(|response| !response.closes()) {
            kept = Some(connection);
        }
        seen.answered(response.map(|response| response.status));
    }
}

async fn by_http2(edge: SocketAddr, seen: &Seen, over: &AtomicBool) {
    while !over.load(Relaxed) {
        let Ok(stream) = TcpStream::connect(edge).await else {
            seen.count(&seen.refused);
            continue;
        };
        let (mut sender, connection) = match h2::client::handshake(stream).await {
            Ok(connected) => connected,
            Err(error) => {
                seen.answered(Err(io::Error::other(error)));
                continue;
            }
        };
        tokio::spawn(connection);
        while !over.load(Relaxed) {
            // The edge takes no more requests on this connection. None is lost, so the client opens a new one.
            let Ok(ready) = sender.ready().await else { break };
            sender = ready;
            match ask_by_http2(&mut sender).await {
                Err(error) if error.is_go_away() && error.is_remote() => break,
                response => seen.answered(response.map_err(io::Error::other)),
            }
        }
    }
}

async fn ask_by_http2(sender: &mut h2::client::SendRequest<Bytes>) -> Result<u16, h2::Error> {
    let request = http::Request::post("http://test/v1/chat/completions")
        .header("authorization", format!("Bearer {}", crate::intent::key("anyone").reveal()))
        .body(())
        .unwrap();
    let (response, mut body) = sender.send_request(request, false)?;
    body.send_data(crate::world::body("").into(), true)?;
    let mut response = response.await?;
    while let Some(data) = response.body_mut().data().await {
        let length = data?.len();
        let _ = response.body_mut().flow_control().release_capacity(length);
    }
    Ok(response.status().as_u16())
}

async fn start() -> World {
    let scene = Scene::stored().await;
    let handover = Some(scene.dir.path().join("handover"));
    let file = File { handover, drain_seconds: 20, ..scene.file(None) };
    scene.start_as(file).await
}

/// The inode of the handover socket, which changes when an edge has taken over.
fn offered(world: &World) -> u64 {
    std::fs::metadata(world.dir.path().join("handover")).unwrap().ino()
}

async fn ends(Running { run, shutdown }: Running) {
    tokio::time::timeout(2 * SOON, run).await.expect("the edge does not finish draining").unwrap().unwrap();
    drop(shutdown);
}

#[tokio::test(flavor = "multi_thread")]
async fn edges_replace_each_other_under_load_and_no_client_notices() {
    let mut world = start().await;
    // The first edge gets this request, and answers it after the others have started.
    world.near.will([Act::WaitAfter(1)]);
    let early = world.begin("anyone", r#", "stream":true"#).await;
    let load = Load::start(world.edge);
    let mut before = Vec::new();
    for _ in 0..6 {
        load.served(500).await;
        let name = offered(&world);
        before.push(world.replace());
        eventually("the new edge offers its sockets", async || offered(&world) != name).await;
        let last = before.len() - 1;
        if last > 0 {
            ends(before.remove(last)).await;
        }
    }
    load.served(200).await;
    world.near.go_on();
    let early = got(early, || {}).await;
    assert!(early.whole && early.body.ends_with("data: [DONE]\n\n"), "{}", early.body);
    for running in before {
        ends(running).await;
    }
    load.served(200).await;
    let seen = load.end().await;
    eprintln!("{seen:?}");
    assert_eq!(seen.trouble(), (0, 0), "{seen:?}");
}

#[cfg(feature = "export")]
#[tokio::test(flavor = "multi_thread")]
async fn each_request_is_counted_once_whichever_edge_answered() {
    let scene = Scene::set().await;
    let voter = scene.voter(scene.resources()).await;
    let handover = Some(scene.dir.path().join("handover"));
    let usage = exporting(scene.dir.path());
    let file = File { handover, usage, drain_seconds: 20, ..scene.file(Some(&voter)) };
    let mut world = scene.start_as(file).await;
    world.until_ready().await;
    let load = Load::start(world.edge);
    let mut before = Vec::new();
    for round in 0..4 {
        load.served(300).await;
        // Usage that one edge could not send is sent by the next.
        voter.accept_usage(round != 1);
        let name = offered(&world);
        before.push(world.replace());
        eventually("the new edge offers its sockets", async || offered(&world) != name).await;
    }
    load.served(200).await;
    let seen = load.end().await;
    assert_eq!(seen.trouble(), (0, 0), "{seen:?}");
    for running in before {
        ends(running).await;
    }
    let served = seen.served.load(Relaxed) as u64;
    let counted = voter.until_counted(served).await;
    let logs = counted.logs.len();
    // A log is removed once the store has its records too.
    let spool = world.dir.path().join("data/usage");
    let is_adopted = async || std::fs::read_dir(&spool).unwrap().count() <= 2;
    eventually_within("only the last edge's log and the lock are left", 6 * SOON, is_adopted).await;
    let scene = world.stop().await;
    assert_eq!(exported(scene.dir.path()).await.len() as u64, served);
    let totals = voter.counted().totals();
    assert_eq!((totals.requests, totals.completion_tokens), (served, 3 * served), "{logs} logs");
    assert!(logs > 1, "each edge has its own log");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_that_cannot_serve_changes_nothing() {
    let world = start().await;
    let load = Load::start(world.edge);
    load.served(100).await;
    // It has no snapshots, and no control plane to get them from.
    let Running { run: failing, shutdown } =
        run(File { data: world.dir.path().join("none"), ..world.file() });
    load.served(200).await;
    assert!(!failing.is_finished(), "it waits for its snapshots");
    drop(shutdown);
    let ended = failing.await.unwrap();
    assert!(matches!(ended, Err(StartError::Handover { .. })), "{ended:?}");
    load.served(200).await;
    assert_eq!(load.end().await.trouble(), (0, 0));
    assert_eq!(world.admin("/readyz").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_edge_is_unready_before_it_refuses_connections() {
    let mut world = World::start_as(|file| File { notice_seconds: 2, drain_seconds: 20, ..file }).await;
    let mut idle = Connection::open(world.edge).await.unwrap();
    assert!(!idle.ask(&request("")).await.unwrap().closes());
    let began = Instant::now();
    let mut stopping = world.tell_to_stop();
    let is_unready = async || world.admin("/readyz").await.status == 503;
    eventually_within("it is not ready", Duration::from_millis(500), is_unready).await;
    // Balancers continue to send requests until their next check.
    let mut connection = Connection::open(world.edge).await.unwrap();
    let response = connection.ask(&request("")).await.unwrap();
    assert!(response.status == 200 && !response.closes(), "{response:?}");
    eventually("its port closes", async || TcpStream::connect(world.edge).await.is_err()).await;
    let noticed = began.elapsed();
    assert!(noticed >= Duration::from_secs(2), "{noticed:?}");
    // Open connections still get a response to their next request, for as long as the SDKs keep them.
    assert!(tokio::time::timeout(Duration::from_secs(2), &mut stopping).await.is_err());
    for kept in [&mut connection, &mut idle] {
        let response = kept.ask(&request("")).await.unwrap();
        assert!(response.status == 200 && response.closes(), "{response:?}");
    }
    tokio::time::timeout(SOON, stopping).await.expect("the edge does not stop").unwrap().unwrap();
}
