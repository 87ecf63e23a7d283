//! The edges and agents of one region, as a voter and a real edge see them while they are idle. `tests/bench/crowd` runs it:
//!
//! `stand_ins DATA VOTER REGION EDGES AGENTS`
//!
//! It prints the address of each agent, and connects to the voter after a line on its input. Each stand-in has its own
//! certificate and connection, subscribes, acknowledges and reports. It keeps no table, and serves no request.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a measurement fails by panicking, and prints")]

use bytes::Bytes;
use client::addresses::{Tour, random};
use client::{Dialer, VoterAddress, VoterList, signal};
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use identity::server::{Bounds, Event, Peer, Server, Service};
use identity::{Authority, CERTIFICATE_LIFE, Identity, Live, Name, Role};
use proto::signal::NodeReport;
use proto::v1::subscriber_message::Message;
use proto::v1::update::Content;
use proto::v1::watch_client::WatchClient;
use proto::{json, v1};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use types::briefing::Shared;
use types::fleet::{Demand, Inventory};
use types::{ClusterVersion, LoadFrame, LoadState, ModelVersion};

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let [data, voter, region, edges, agents] = Vec::from_iter(std::env::args().skip(1)).try_into().unwrap();
    daemon::raise_open_files();
    let (data, dir) = (Path::new(&data), tempfile::tempdir().unwrap());
    let authority = Authority::load(&data.join("ca")).unwrap();
    let real = Identity::load(&data.join("regions/us-east/control-plane/identity")).unwrap().name().clone();
    let issue = |role, number: usize| {
        let (region, name) = (region.parse().unwrap(), format!("s{number}").parse().unwrap());
        let name = Name { region, role, name, ..real.clone() };
        authority.issue(&name, dir.path(), CERTIFICATE_LIFE, time::OffsetDateTime::now_utc()).unwrap();
        Live::new(Identity::load(dir.path()).unwrap())
    };
    let mut all = Vec::from_iter((0..edges.parse().unwrap()).map(|number| issue(Role::Edge, number)));
    for agent in (0..agents.parse().unwrap()).map(|number| issue(Role::RegionAgent, number)) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        println!("{}", listener.local_addr().unwrap());
        let server = Arc::new(Server::new(&agent, &[Role::Edge], BOUNDS));
        tokio::spawn(server.serve(listener, Arc::new(Probed), CancellationToken::new()));
        all.push(agent);
    }
    tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await.unwrap().unwrap();
    let voter = VoterAddress { address: voter.parse().unwrap(), server_name: real.host_name() };
    // Real processes do not report in the same millisecond either.
    let pause = Duration::from_secs(1) / all.len() as u32;
    for identity in all {
        start(&Dialer::new(identity), &vec![voter.clone()].into());
        tokio::time::sleep(pause).await;
    }
    std::future::pending::<()>().await;
}

fn start(dialer: &Dialer, voters: &VoterList) {
    let (name, never) = (dialer.identity().current().name().clone(), CancellationToken::new);
    let follow = |kinds, region| tokio::spawn(follow(dialer.clone(), voters.clone(), kinds, region));
    let report = if name.role == Role::Edge {
        follow("region zone node model version deployment drain pool split rollout", None);
        follow("policy tenant key model", None);
        tokio::spawn(signal::briefings(dialer.clone(), voters.clone(), |_, _| (), never()));
        json::text(&Demand { is_partial: true, shared: Some(Shared::default()), ..Demand::default() })
    } else {
        follow("node model version deployment pool split rollout", Some(name.region.to_string()));
        let load = move || NodeReport { node: name.host(), loads: vec![load()], age: Duration::ZERO };
        tokio::spawn(signal::report(dialer.clone(), voters.clone(), load, never()));
        json::text(&Inventory::default())
    };
    let report = move |_| Some(v1::FleetReport { json: report.clone().into(), ..Default::default() });
    tokio::spawn(signal::report_fleet(dialer.clone(), voters.clone(), report, never()));
}

async fn follow(dialer: Dialer, voters: VoterList, kinds: &'static str, region: Option<String>) {
    let mut subscribe = v1::Subscribe {
        cluster: dialer.identity().current().name().cluster.clone(),
        kinds: kinds.split(' ').map(ToOwned::to_owned).collect(),
        region,
        newest_version: ClusterVersion::NEWEST.number(),
        ..v1::Subscribe::default()
    };
    let (mut tour, message) = (Tour::new(voters), |it| v1::SubscriberMessage { message: Some(it) });
    while let Some(voter) = tour.voter() {
        let (began, (send, sent)) = (Instant::now(), tokio::sync::mpsc::channel(4));
        send.send(message(Message::Subscribe(subscribe.clone()))).await.unwrap();
        let mut client = WatchClient::new(dialer.shared_channel(&voter));
        if let Ok(mut updates) = client.subscribe(ReceiverStream::new(sent)).await {
            while let Ok(Some(v1::Update { incarnation, revision, content, .. })) =
                updates.get_mut().message().await
            {
                let is_part = matches!(content, Some(Content::Snapshot(part)) if part.total.is_none());
                let position = Some(v1::Position { incarnation, revision });
                if !is_part && std::mem::replace(&mut subscribe.resume, position) != position {
                    let _ = send.send(message(Message::Ack(revision))).await;
                }
            }
        }
        tokio::time::sleep(tour.ended(began.elapsed(), random())).await;
    }
}

/// A version that no model has, so that no request comes.
fn load() -> (ModelVersion, LoadFrame) {
    let frame = LoadFrame { state: LoadState::Serving, replicas: 1, slots: 8, ..LoadFrame::default() };
    (ModelVersion::from_digest([1; 32]), frame)
}

struct Probed;

impl Service for Probed {
    type Body = Full<Bytes>;

    async fn answer(self: Arc<Self>, _: Arc<Peer>, _: Request<Incoming>) -> Response<Self::Body> {
        let (version, frame) = load();
        Response::new(format!("{version} {frame}\n").into())
    }

    fn count(&self, _: Event) {}
}

const BOUNDS: Bounds = Bounds {
    connections: 64,
    handshakes: 64,
    handshakes_per_host: 64,
    header_list_bytes: 1 << 14,
    stream_window: 1 << 16,
    connection_window: 1 << 16,
};
