//! Asks for credit of limits: an edge asks a voter, and a voter asks the leader.
//!
//! Messages go both ways on one stream. The client sends several a second even if it needs nothing, so that both
//! sides notice within a second or so that the other is gone. While there is no credit, [`voters`] finds out whether a
//! leader is possible.

mod payments;
pub mod voters;
mod wire;

pub use wire::{amount_from_wire, ask_from_wire, drawn_to_wire, message_to_wire, report_from_wire};

use crate::voters::watch_voters;
use client::WarmChannel;
use client::addresses::{Tour, VoterAddress, random};
use client::dial::Dialer;
use client::voter_list::VoterList;
use parking_lot::Mutex;
use proto::v1;
use proto::v1::quota_client::QuotaClient;
use quota::drawn::{Drawn, DrawnPage};
use quota::reserve::SilenceReport;
use quota::{Ask, LimitId, Message, Report, Share};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status, Streaming};
use types::Backoff;
use wire::{ask_to_wire, drawn_from_wire, message_from_wire, report_to_wire, silence_to_wire, to_ms};

/// The client of an allocator: an edge with its buckets, or a voter with its own allocator.
pub trait AllocatorClient: Sync {
    /// What to ask for and to return now.
    fn asks(&self) -> Vec<Ask>;
    /// Whether no limit is in use, so that the next asks may wait a little longer.
    fn is_idle(&self) -> bool {
        false
    }
    /// What cannot wait for the next tenth of a second.
    fn urgent_asks(&self) -> Vec<Ask> {
        self.asks()
    }
    /// Returns when there are urgent asks.
    fn is_urgent(&self) -> impl Future<Output = ()> + Send;
    /// A message arrived, which may be without grants.
    fn granted(&self, message: Message, share: Option<Share>);
    /// A message had news of what was drawn from days and months. Only edges get those.
    fn drawn(&self, _page: DrawnPage) {}
    /// For an edge that a voter answers: debts to pay now.
    fn next_payment(&self) -> Vec<(LimitId, Drawn)> {
        Vec::new()
    }
    /// The ledger has them.
    fn paid(&self, _payment: &[(LimitId, Drawn)]) {}
    /// A voter has rejected them, and may always do so.
    fn payment_rejected(&self) {}
    /// For a voter: the edges that it does not hear.
    fn silence(&self) -> SilenceReport {
        SilenceReport::default()
    }
    /// The connection is lost.
    fn lost(&self);
    /// The number of voters, if none answers and their state is of interest; `None` otherwise or if it is unknown.
    fn voters_to_probe(&self) -> Option<u32> {
        None
    }
    /// It is certain that there is no leader until `until`.
    fn no_leader_until(&self, _until: Instant) {}
}

/// Keeps asking one of the voters, the nearest if possible, until cancelled.
pub async fn keep_asking(
    dialer: Dialer,
    voters: impl Into<VoterList>,
    client: impl AllocatorClient,
    stop: CancellationToken,
) {
    let voters = voters.into();
    let current = Mutex::new(None);
    let asking = async {
        let mut tour = Tour::new(voters.clone());
        let mut short_stays = 0;
        while let Some(voter) = tour.voter() {
            *current.lock() = Some(voter.clone());
            let began = Instant::now();
            let nearest = voters.now().first().filter(|_| !tour.is_at_nearest()).cloned();
            // The nearest voter may be listed with two addresses.
            let is_home = nearest.as_ref().is_none_or(|nearest| nearest.server_name == voter.server_name);
            let (voter, status) = tokio::select! {
                status = exchange(&dialer, &voter, is_home, &client) => (voter, status),
                (nearest, stream) = until_accepted(&dialer, nearest, RETURN.delay(short_stays)) => {
                    client.lost();
                    *current.lock() = Some(nearest.clone());
                    let returned = Instant::now();
                    let status = exchange_on(stream, &client).await;
                    // A voter that accepts edges and drops them must not keep them away from the others.
                    short_stays = if returned.elapsed() > RETURN.max { 0 } else { short_stays + 1 };
                    (nearest, status)
                }
            };
            tracing::debug!(voter = %voter.address, %status, "voter no longer grants credit; trying another");
            client.lost();
            sleep(tour.ended(began.elapsed(), random())).await;
        }
        std::future::pending::<()>().await;
    };
    let watching = async {
        let mut changes = voters.changes();
        loop {
            let now = changes.borrow_and_update().clone();
            tokio::select! {
                () = watch_voters(&dialer, &now, &client) => std::future::pending::<()>().await,
                // What is known of the former voters says nothing about these.
                _ = changes.changed() => {}
            }
        }
    };
    let running = async { tokio::join!(asking, watching, payments::keep_paying(&dialer, &current, &client)) };
    stop.run_until_cancelled(running).await;
}

/// Both directions of a stream that a voter has accepted.
type Stream = (mpsc::Sender<v1::QuotaAsks>, Streaming<v1::QuotaGrants>);

/// Returns once the nearest voter accepts this edge again. That must be soon: others do not assign it a share, and
/// the way to the leader through a distant voter can take longer than a request may wait.
async fn until_accepted(
    dialer: &Dialer,
    voter: Option<VoterAddress>,
    pause: Duration,
) -> (VoterAddress, Stream) {
    let Some(voter) = voter else { return std::future::pending().await };
    loop {
        sleep(pause).await;
        if let Ok(stream) = open(dialer, &voter, true).await {
            return (voter, stream);
        }
    }
}

/// Exchanges messages with one voter until that ends, and returns why it did. An edge's home is its nearest voter.
pub async fn exchange(
    dialer: &Dialer,
    voter: &VoterAddress,
    is_home: bool,
    client: &impl AllocatorClient,
) -> Status {
    match open(dialer, voter, is_home).await {
        Ok(stream) => exchange_on(stream, client).await,
        Err(status) => status,
    }
}

/// The same for a voter and its leader. Requests wait while the leader changes, so the connection is open already, and
/// the first message has `asks` and the voter's `report`.
pub async fn exchange_with_leader(
    leader: WarmChannel,
    (asks, report): (Vec<Ask>, Report),
    client: &impl AllocatorClient,
) -> Status {
    let (asks, report) = (asks.iter().map(ask_to_wire).collect(), Some(report_to_wire(&report)));
    let (send, sent) = first_message(v1::QuotaAsks { asks, report, ..silence_to_wire(client.silence()) });
    let mut service = QuotaClient::new(leader).max_decoding_message_size(MESSAGE_BYTES_MAX);
    match accepted(service.exchange(sent)).await {
        Ok(grants) => exchange_on((send, grants), client).await,
        Err(status) => status,
    }
}

async fn open(dialer: &Dialer, voter: &VoterAddress, is_home: bool) -> Result<Stream, Status> {
    let (send, sent) = first_message(v1::QuotaAsks { is_home, ..v1::QuotaAsks::default() });
    let mut service =
        QuotaClient::new(dialer.shared_channel(voter)).max_decoding_message_size(MESSAGE_BYTES_MAX);
    Ok((send, accepted(service.exchange(sent)).await?))
}

/// The stream of asks. Its first message goes out with the call.
fn first_message(first: v1::QuotaAsks) -> (mpsc::Sender<v1::QuotaAsks>, ReceiverStream<v1::QuotaAsks>) {
    let (send, sent) = mpsc::channel(UNSENT_MAX);
    let _ = send.try_send(v1::QuotaAsks { levels_seen: Some(0), ..first });
    (send, ReceiverStream::new(sent))
}

async fn accepted<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    Ok(timeout(OPENED_WITHIN, call).await.map_err(|_| silent())??.into_inner())
}

fn silent() -> Status {
    Status::deadline_exceeded("the voter does not respond")
}

async fn exchange_on((send, mut grants): Stream, client: &impl AllocatorClient) -> Status {
    let mut tick = std::pin::pin!(sleep(Duration::ZERO));
    let (mut seen, mut heard) = (0, 0);
    // Requests at the leader's own edges may wait until new levels are acknowledged.
    let (mut levels_seen, mut levels_acknowledged) = (0, 0);
    let mut received = tokio::time::Instant::now();
    // When to send urgent asks, and when the last asks were sent.
    let (mut due, mut asked) = (None, received);
    loop {
        let is_tick = tokio::select! {
            message = tokio::time::timeout_at(received + SILENCE_MAX, grants.message()) => {
                let message = match message {
                    Ok(Ok(Some(message))) => message,
                    Ok(Ok(None)) => return Status::unavailable("the voter ended the stream"),
                    Ok(Err(status)) => return status,
                    Err(_) => return silent(),
                };
                received = tokio::time::Instant::now();
                heard = message.number;
                seen += message.grants.iter().filter(|grant| grant.call_ms.is_none()).count() as u64;
                levels_seen = message.levels.as_ref().map_or(levels_seen, |levels| levels.number);
                if let Some(page) = &message.drawn {
                    client.drawn(drawn_from_wire(page));
                }
                let (message, share) = message_from_wire(&message);
                let has_news = !message.grants.is_empty() || levels_seen != levels_acknowledged;
                client.granted(message, share);
                if !has_news && client.is_idle() {
                    continue;
                }
                None
            }
            () = client.is_urgent() => None,
            () = &mut tick => Some(true),
            () = tokio::time::sleep_until(due.unwrap_or(asked)), if due.is_some() => Some(false),
        };
        let Some(is_tick) = is_tick else {
            due.get_or_insert(asked + PAUSE);
            continue;
        };
        (due, asked) = (None, tokio::time::Instant::now());
        let next = asked + if client.is_idle() { EACH_WHILE_IDLE } else { EACH };
        if is_tick || next < tick.deadline() {
            tick.as_mut().reset(next);
        }
        // Asks that cannot be sent would be lost, and the credit that they return with them.
        if send.capacity() == 0 {
            continue;
        }
        let asks = if is_tick { client.asks() } else { client.urgent_asks() };
        if is_tick || !asks.is_empty() || levels_seen != levels_acknowledged {
            levels_acknowledged = levels_seen;
            let asks = asks.iter().map(ask_to_wire).collect();
            let _ = send.try_send(v1::QuotaAsks {
                asks,
                seen,
                heard,
                heard_ms_ago: to_ms(received.elapsed()),
                levels_seen: Some(levels_seen),
                ..silence_to_wire(client.silence())
            });
        }
    }
}

/// How often the nearest voter is asked while another one answers.
const RETURN: Backoff = Backoff { first: Duration::from_secs(1), max: Duration::from_secs(30) };
const EACH: Duration = Duration::from_millis(100);
/// Still three messages before either side gives up.
const EACH_WHILE_IDLE: Duration = Duration::from_millis(300);
/// Two nearby processes would exchange thousands of messages a second while a bucket fills.
const PAUSE: Duration = Duration::from_millis(5);
/// Voters answer each message.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// A handshake across the world.
const OPENED_WITHIN: Duration = Duration::from_secs(2);
/// The messages of some tenths of a second. If more are unsent, the connection is stuck.
const UNSENT_MAX: usize = 4;
/// Tens of thousands of limits at once.
const MESSAGE_BYTES_MAX: usize = 16 << 20;
