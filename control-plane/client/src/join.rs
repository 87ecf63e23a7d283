//! Asks a voter without a valid certificate: to join, to renew a certificate that has expired, or for the time.

use crate::dial::{Dialer, open};
use identity::refusal::Refusal;
use identity::tls::unix_ms;
use identity::{Identity, Name, bootstrap};
use std::io;
use std::net::IpAddr;
use std::time::Duration;
use time::OffsetDateTime;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use types::access::Digest;
use types::access::join::{Outcome, Question, Reply};
use types::{DialMap, HostPort};

/// A response, and what its connection has shown.
#[derive(Debug)]
pub struct Answered {
    pub outcome: Outcome,
    pub voter: Name,
    /// The address of this host that leads to the voter.
    pub own_address: IpAddr,
    /// How far this host's clock is ahead of the voter's.
    pub clock_ahead_ms: i64,
}

#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("cannot connect to {0}: {1}; give the address of a voter, and open its port in firewalls")]
    Unreachable(HostPort, io::Error),
    #[error("{0} is not a voter of the cluster that issued this token or certificate; check the address")]
    OtherCluster(HostPort),
    #[error("{0} does not respond like a voter of this release: {1}")]
    NoVoter(HostPort, io::Error),
    #[error("{0}")]
    Refused(String),
    #[error("the control plane cannot do this now: {0}; the same command can be run again")]
    Unavailable(String),
}

impl JoinError {
    /// Whether the same question may succeed later, for example because the voter has not booted yet.
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::Unreachable(..) | Self::NoVoter(..) | Self::Unavailable(_))
    }
}

pub async fn ask_once(voter: &HostPort, pin: Digest, question: &Question) -> Result<Answered, JoinError> {
    exchange(voter, open(voter, &DialMap::default()).await, vec![pin], None, question).await
}

/// Asks again while the control plane cannot answer, for example during an election.
pub async fn ask(voter: &HostPort, pin: Digest, question: &Question) -> Result<Answered, JoinError> {
    let deadline = Instant::now() + RETRY_FOR;
    loop {
        match ask_once(voter, pin, question).await {
            Err(JoinError::Unavailable(_)) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            answered => return answered,
        }
    }
}

/// Asks once, and shows the certificate of this process if `is_shown`.
pub async fn ask_as(
    dialer: &Dialer,
    voter: &HostPort,
    is_shown: bool,
    question: &Question,
) -> Result<Answered, JoinError> {
    let own = dialer.identity().current();
    exchange(voter, dialer.open(voter).await, own.trusted().pins(), is_shown.then_some(&*own), question).await
}

async fn exchange(
    address: &HostPort,
    tcp: io::Result<TcpStream>,
    pins: Vec<Digest>,
    own: Option<&Identity>,
    question: &Question,
) -> Result<Answered, JoinError> {
    let unreachable = |error| JoinError::Unreachable(address.clone(), error);
    let tcp = tcp.map_err(unreachable)?;
    let own_address = tcp.local_addr().map_err(unreachable)?.ip().to_canonical();
    let asked = timeout(RESPONSE_TIMEOUT, bootstrap::ask(tcp, pins, own, question)).await;
    let asked = asked.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let (voter, Reply { unix_ms: then, outcome }) =
        asked.map_err(|error| match Refusal::from_io_error(&error) {
            Some(Refusal::Theirs(_)) => JoinError::OtherCluster(address.clone()),
            Some(Refusal::Ours(hint)) => {
                JoinError::Refused(format!("{address} rejects this certificate: {hint}"))
            }
            None => JoinError::NoVoter(address.clone(), error),
        })?;
    let clock_ahead_ms = unix_ms(OffsetDateTime::now_utc()).0.checked_signed_diff(then.0).unwrap_or(i64::MAX);
    match outcome {
        Outcome::Refused(why) => Err(JoinError::Refused(why)),
        Outcome::Unavailable(why) => Err(JoinError::Unavailable(why)),
        outcome => Ok(Answered { outcome, voter, own_address, clock_ahead_ms }),
    }
}

/// The voter connects back, writes to the log and changes the members.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_FOR: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
