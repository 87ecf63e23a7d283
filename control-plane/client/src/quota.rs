//! Asks for credit of limits: an edge asks a voter, and a voter asks the leader.
//!
//! Messages go both ways on one stream. The client sends ten a second even if it needs nothing, so that both sides
//! notice within a second or so that the other is gone.

use crate::addresses::{Tour, VoterAddress, random};
use crate::dial::Dialer;
use crate::voter_list::VoterList;
use crate::voters::watch_voters;
use ::quota::{Ask, Credit, Grant, LimitId, Share};
use proto::v1;
use proto::v1::quota_client::QuotaClient;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};
use types::Backoff;

/// The client of an allocator: an edge with its buckets, or a voter with its own allocator.
pub trait AllocatorClient: Sync {
    /// What to ask for and to return now.
    fn asks(&self) -> Vec<Ask>;
    /// What cannot wait for the next tenth of a second.
    fn urgent_asks(&self) -> Vec<Ask> {
        self.asks()
    }
    /// Returns when there are urgent asks.
    fn is_urgent(&self) -> impl Future<Output = ()> + Send;
    /// A message arrived, which may be without grants.
    fn granted(&self, grants: Vec<Grant>, share: Option<Share>);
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
    let asking = async {
        let mut tour = Tour::new(voters.clone());
        let mut short_stays = 0;
        while let Some(voter) = tour.voter() {
            let began = Instant::now();
            let nearest = voters.now().first().filter(|_| !tour.is_at_nearest()).cloned();
            let (voter, status) = tokio::select! {
                status = exchange(&dialer, &voter, &client) => (voter, status),
                (nearest, stream) = until_accepted(&dialer, nearest, RETURN.delay(short_stays)) => {
                    client.lost();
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
    let running = async { tokio::join!(asking, watching) };
    stop.run_until_cancelled(running).await;
}

/// Both directions of a stream that a voter has accepted.
type Stream = (mpsc::Sender<v1::QuotaAsks>, Streaming<v1::QuotaGrants>);

/// Returns once the nearest voter accepts this edge again. That must be soon: only a voter of the edge's own region
/// assigns it a share, and the way to the leader through a distant voter can take longer than a request may wait.
async fn until_accepted(
    dialer: &Dialer,
    voter: Option<VoterAddress>,
    pause: Duration,
) -> (VoterAddress, Stream) {
    let Some(voter) = voter else { return std::future::pending().await };
    loop {
        sleep(pause).await;
        if let Ok(stream) = open(dialer, &voter).await {
            return (voter, stream);
        }
    }
}

/// Exchanges messages with one voter until that ends, and returns why it did.
pub async fn exchange(dialer: &Dialer, voter: &VoterAddress, client: &impl AllocatorClient) -> Status {
    match open(dialer, voter).await {
        Ok(stream) => exchange_on(stream, client).await,
        Err(status) => status,
    }
}

async fn open(dialer: &Dialer, voter: &VoterAddress) -> Result<Stream, Status> {
    let (send, sent) = mpsc::channel(UNSENT_MAX);
    let mut service = QuotaClient::new(dialer.channel(voter)).max_decoding_message_size(MESSAGE_BYTES_MAX);
    // The first message goes out with the call.
    let first = v1::QuotaAsks { asks: Vec::new(), seen: 0, heard: 0 };
    let _ = send.try_send(first);
    let opened = timeout(OPENED_WITHIN, service.exchange(ReceiverStream::new(sent))).await;
    Ok((send, opened.map_err(|_| silent())??.into_inner()))
}

fn silent() -> Status {
    Status::deadline_exceeded("the voter does not respond")
}

async fn exchange_on((send, mut grants): Stream, client: &impl AllocatorClient) -> Status {
    let mut tick = interval(EACH);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut seen, mut heard) = (0, 0);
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
                // Credit of a grant that cannot be read is never spent.
                let known: Vec<Grant> = message.grants.iter().filter_map(grant_from_wire).collect();
                seen += message.grants.iter().filter(|grant| grant.call_ms.is_none()).count() as u64;
                let share = message.share_millionths;
                let share = share.map(|millionths| Share { millionths, voters: message.voters });
                client.granted(known, share);
                None
            }
            () = client.is_urgent() => None,
            _ = tick.tick() => Some(true),
            () = tokio::time::sleep_until(due.unwrap_or(asked)), if due.is_some() => Some(false),
        };
        let Some(is_tick) = is_tick else {
            due.get_or_insert(asked + PAUSE);
            continue;
        };
        (due, asked) = (None, tokio::time::Instant::now());
        // Asks that cannot be sent would be lost, and the credit that they return with them.
        if send.capacity() == 0 {
            continue;
        }
        let asks = if is_tick { client.asks() } else { client.urgent_asks() };
        if is_tick || !asks.is_empty() {
            let asks = asks.iter().map(ask_to_wire).collect();
            let _ = send.try_send(v1::QuotaAsks { asks, seen, heard });
        }
    }
}

/// `None` if the message is invalid.
pub fn ask_from_wire(wire: &v1::QuotaAsk) -> Option<Ask> {
    let credit =
        |amount: u64| Credit::try_from(amount).unwrap_or(::quota::CREDIT_MAX).min(::quota::CREDIT_MAX);
    Some(Ask {
        limit: LimitId::try_from(wire.limit.as_ref()?).ok()?,
        need: credit(wire.need),
        want: credit(wire.want),
        demand: credit(wire.demand),
        excess: credit(wire.excess),
        returned: credit(wire.returned),
        given: credit(wire.given),
    })
}

pub fn grant_to_wire(grant: &Grant) -> v1::QuotaGrant {
    let ms = |wait: Duration| u32::try_from(wait.as_millis()).unwrap_or(u32::MAX).max(1);
    v1::QuotaGrant {
        limit: Some((&grant.limit).into()),
        credit: unsigned(grant.credit),
        left: unsigned(grant.left),
        dry_ms: grant.retry_after.map(ms),
        call_ms: grant.recall.map(ms),
        call_all: grant.recalls_all,
    }
}

fn ask_to_wire(ask: &Ask) -> v1::QuotaAsk {
    v1::QuotaAsk {
        limit: Some((&ask.limit).into()),
        need: unsigned(ask.need),
        want: unsigned(ask.want),
        demand: unsigned(ask.demand),
        excess: unsigned(ask.excess),
        returned: unsigned(ask.returned),
        given: unsigned(ask.given),
    }
}

fn grant_from_wire(wire: &v1::QuotaGrant) -> Option<Grant> {
    let ms = |wait: u32| Duration::from_millis(wait.into());
    Some(Grant {
        limit: LimitId::try_from(wire.limit.as_ref()?).ok()?,
        credit: Credit::try_from(wire.credit).ok()?.min(::quota::CREDIT_MAX),
        left: Credit::try_from(wire.left).unwrap_or(::quota::CREDIT_MAX).min(::quota::CREDIT_MAX),
        retry_after: wire.dry_ms.map(ms),
        recall: wire.call_ms.map(ms),
        recalls_all: wire.call_all,
    })
}

fn unsigned(credit: Credit) -> u64 {
    credit.max(0).unsigned_abs()
}

/// How often the nearest voter is asked while another one answers.
const RETURN: Backoff = Backoff { first: Duration::from_secs(1), max: Duration::from_secs(30) };
const EACH: Duration = Duration::from_millis(100);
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
