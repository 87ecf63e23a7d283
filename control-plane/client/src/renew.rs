//! Renews the certificate of this process before it expires.
//!
//! Open connections keep the certificate they began with; new ones use the new one. A process that cannot renew keeps
//! running until the certificate expires, and logs the problem with rising severity.

use crate::addresses::{VoterAddress, random};
use crate::dial::Dialer;
use crate::join::{self, JoinError};
use crate::voter_list::VoterList;
use identity::{Authority, Identity, Live, Renewal, RenewalError, SignError};
use proto::v1;
use proto::v1::identity_client::IdentityClient;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use types::Backoff;
use types::access::Trust;
use types::access::join::{Outcome, Question};
use types::error::chain;

/// Who signs the new certificate.
pub enum Signer {
    /// Any voter that answers, nearest first.
    Voters { dialer: Dialer, voters: VoterList },
    /// This process, which holds the authority. It may be replaced by another one, and be missing in between.
    Own { authority: watch::Receiver<Option<Arc<Authority>>>, life: time::Duration },
}

/// How close a certificate is to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// Due after this time.
    Young(Duration),
    Due,
    /// Renewal has been failing for days of a usual life.
    Late,
    /// The last seventh: soon every peer refuses this process.
    Last,
    /// Every peer refuses this process, and voters only renew the certificate after `rhumb host readmit`.
    Over,
}

#[derive(Debug, thiserror::Error)]
enum RenewError {
    #[error(transparent)]
    Renewal(#[from] RenewalError),
    #[error("cannot sign the certificate")]
    Sign(#[from] SignError),
    #[error("no voter signed the certificate")]
    NoVoter(#[source] tonic::Status),
    #[error(transparent)]
    Expired(#[from] JoinError),
    #[error("this voter does not have the new CA yet")]
    NoAuthority,
}

/// Renews the certificate of `live`, in memory and in `dir`. Also saves there what it learns to trust.
pub async fn keep_renewed(signer: Signer, live: Arc<Live>, dir: PathBuf, stop: CancellationToken) {
    if daemon::sabotage::is_off("renewal") {
        return stop.cancelled().await;
    }
    stop.run_until_cancelled(keep(&signer, &live, &dir)).await;
}

async fn keep(signer: &Signer, live: &Live, dir: &Path) {
    let mut failures = 0;
    let mut jitter = random();
    let mut reported = Stage::Due;
    let mut is_saved = true;
    let (mut changes, mut trusted) = (live.changes(), None);
    loop {
        let current = live.current();
        let is_new = trusted
            .replace(current.trusted().clone())
            .is_none_or(|saved| !Arc::ptr_eq(&saved, current.trusted()));
        if !is_saved || is_new && *current.trusted().trust() != Trust::default() {
            is_saved = save(&current, dir).await;
        }
        if current.is_revoked() && is_saved {
            tracing::error!(host = %current.name().host(), "the certificate was revoked; `rhumb host invite --host` gives new ones");
            return std::future::pending().await;
        }
        let stage = stage(&current, OffsetDateTime::now_utc(), jitter);
        if let (Stage::Young(left), false) = (stage, current.is_superseded()) {
            // The wall clock may jump and the host may sleep; one long wait would notice neither.
            let _ = tokio::time::timeout(left.min(CHECK_EVERY), changes.changed()).await;
            continue;
        }
        if stage > reported {
            reported = stage;
            report(stage, &current);
        }
        match renew(signer, &current).await {
            Ok(identity) => {
                tracing::info!(expires = %identity.not_after(), "certificate renewed");
                // The new certificate is used even if it cannot be saved: a restart would begin with the old one, which
                // is good for days, while waiting for the disk would use them up.
                live.replace(identity);
                is_saved = save(&live.current(), dir).await;
                (failures, reported, jitter) = (0, Stage::Due, random());
                // Prevents a tight loop if the clock or the new certificate is wrong.
                tokio::time::sleep(WAIT_MIN).await;
            }
            Err(error) => {
                let wait = wait(failures, life(&current), random());
                // An operator waits for the host, or for the change of the authority.
                let is_awaited = stage == Stage::Over || current.is_superseded() || is_early(&current);
                if !is_awaited || failures % AWAITED_LOGGED_EVERY == 0 {
                    tracing::info!(error = chain(&error), "certificate renewal failed; retrying");
                }
                let _ = tokio::time::timeout(
                    if is_awaited { wait.min(AWAITED_WAIT) } else { wait },
                    changes.changed(),
                )
                .await;
                failures += 1;
            }
        }
    }
}

async fn renew(signer: &Signer, current: &Identity) -> Result<Identity, RenewError> {
    let renewal = Renewal::begin()?;
    match signer {
        Signer::Voters { dialer, voters }
            if current.not_after() <= OffsetDateTime::now_utc() || is_early(current) =>
        {
            come_back(dialer, &voters.now(), &renewal, current).await
        }
        Signer::Voters { dialer, voters } => ask(dialer, &voters.now(), &renewal, current).await,
        Signer::Own { authority, life } => {
            let authority = authority.borrow().clone().ok_or(RenewError::NoAuthority)?;
            let now = OffsetDateTime::now_utc();
            let certificate = authority.sign_for(current.subject(), renewal.request(), *life, now)?;
            Ok(renewal.finish(current, &certificate, OffsetDateTime::now_utc())?)
        }
    }
}

/// Renews an operator's certificate if it is time. Returns the new one unless it would end sooner.
pub async fn renew_by_use(dialer: &Dialer, voters: &[VoterAddress]) -> Option<Identity> {
    let (current, now) = (dialer.identity().current(), OffsetDateTime::now_utc());
    let is_young = matches!(stage(&current, now, 0), Stage::Young(_))
        && now - current.not_before() < time::Duration::DAY;
    if is_early(&current) {
        return come_back(dialer, voters, &Renewal::begin().ok()?, &current).await.ok();
    }
    if !current.is_superseded() && (is_young || current.not_after() - now > identity::OPERATOR_LIFE) {
        return None;
    }
    let renewed = ask(dialer, voters, &Renewal::begin().ok()?, &current).await.ok()?;
    (current.is_superseded() || renewed.not_after() > current.not_after()).then_some(renewed)
}

/// Whether it was signed while a clock was ahead, or this host's is behind.
fn is_early(current: &Identity) -> bool {
    OffsetDateTime::now_utc() < current.not_before()
}

/// Renews a certificate that has expired, or is not valid yet.
async fn come_back(
    dialer: &Dialer,
    voters: &[VoterAddress],
    renewal: &Renewal,
    current: &Identity,
) -> Result<Identity, RenewError> {
    let question = Question::Return(renewal.request().to_owned());
    let mut last = RenewError::NoVoter(tonic::Status::unavailable("no voters are configured"));
    for voter in voters {
        match join::ask_as(dialer, &voter.address, true, &question).await.map(|answered| answered.outcome) {
            Ok(Outcome::Renewed(certificate)) => {
                return Ok(renewal.finish(current, &certificate, OffsetDateTime::now_utc())?);
            }
            Ok(_) => {}
            Err(error) => last = error.into(),
        }
    }
    Err(last)
}

/// The first usable certificate. An unusable one, as from a voter whose clock is ahead, does not end the search.
async fn ask(
    dialer: &Dialer,
    voters: &[VoterAddress],
    renewal: &Renewal,
    current: &Identity,
) -> Result<Identity, RenewError> {
    let mut last = RenewError::NoVoter(tonic::Status::unavailable("no voters are configured"));
    for voter in voters {
        let mut client = IdentityClient::new(dialer.channel(voter));
        let asked = client.renew(v1::RenewRequest { request: renewal.request().to_owned() });
        let too_late = |_| Err(tonic::Status::deadline_exceeded("the voter did not respond in time"));
        let certificate = match tokio::time::timeout(ASK_MAX, asked).await.unwrap_or_else(too_late) {
            Ok(reply) => reply.into_inner().certificate,
            Err(status) => {
                last = RenewError::NoVoter(status);
                continue;
            }
        };
        match renewal.finish(current, &certificate, OffsetDateTime::now_utc()) {
            Ok(identity) => return Ok(identity),
            Err(bad) => last = bad.into(),
        }
    }
    Err(last)
}

/// Returns whether the certificate is on disk.
async fn save(identity: &Arc<Identity>, dir: &Path) -> bool {
    let (identity, to) = (identity.clone(), dir.to_owned());
    let stored = tokio::task::spawn_blocking(move || identity.store(&to)).await;
    match stored.map_err(std::io::Error::other).and_then(|stored| stored) {
        Ok(()) => true,
        Err(error) => {
            tracing::warn!(
                dir = %dir.display(), %error,
                "cannot save the renewed certificate; it is in use, and saving is retried"
            );
            false
        }
    }
}

fn report(stage: Stage, current: &Identity) {
    let expires = current.not_after();
    match stage {
        Stage::Young(_) | Stage::Due => {}
        Stage::Late => tracing::warn!(%expires, "certificate renewal keeps failing"),
        Stage::Last => {
            tracing::error!(%expires, "certificate expires soon and renewal keeps failing; peers will reject this process");
        }
        Stage::Over => {
            let host = current.name().host();
            tracing::error!(%expires, %host, "certificate has expired; peers reject this process until an admin runs `rhumb host readmit` for its host");
        }
    }
}

fn stage(of: &Identity, now: OffsetDateTime, random: u32) -> Stage {
    Duration::try_from(now - of.not_before()).map_or(Stage::Due, |age| stage_at(age, life(of), random))
}

/// Renews on day 2 of 7, a tenth earlier or later, so that processes that were set up together do not renew together.
fn stage_at(age: Duration, life: Duration, random: u32) -> Stage {
    let renew = (life * 2 / 7).mul_f64(0.9 + 0.2 * f64::from(random) / f64::from(u32::MAX));
    match life.saturating_sub(age) {
        Duration::ZERO => Stage::Over,
        left if left <= life / 7 => Stage::Last,
        left if left <= life * 3 / 7 => Stage::Late,
        _ if age >= renew => Stage::Due,
        _ => Stage::Young(renew - age),
    }
}

fn life(of: &Identity) -> Duration {
    Duration::try_from(of.not_after() - of.not_before()).unwrap_or_default()
}

/// The wait after a failure. It grows, but dozens of attempts still fit into the rest of the certificate's life.
fn wait(failures: u32, life: Duration, random: u32) -> Duration {
    Backoff { first: WAIT_MIN, max: (life / 100).clamp(WAIT_MIN, WAIT_MAX) }.jittered(failures, random)
}

const ASK_MAX: Duration = Duration::from_secs(5);
const CHECK_EVERY: Duration = Duration::from_secs(60);
const WAIT_MIN: Duration = Duration::from_millis(200);
const AWAITED_WAIT: Duration = Duration::from_secs(5);
const AWAITED_LOGGED_EVERY: u32 = 60;
const WAIT_MAX: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    #[test]
    fn a_week_has_four_stages() {
        let stage = |age: f64, random| stage_at(DAY.mul_f64(age), DAY * 7, random);
        assert!(matches!(stage(1.79, 0), Stage::Young(_)));
        assert_eq!(stage(1.81, 0), Stage::Due);
        assert!(matches!(stage(2.19, u32::MAX), Stage::Young(_)));
        assert_eq!(stage(2.21, u32::MAX), Stage::Due);
        assert_eq!(stage(3.99, 0), Stage::Due);
        assert_eq!(stage(4.0, 0), Stage::Late);
        assert_eq!(stage(5.99, 0), Stage::Late);
        assert_eq!(stage(6.0, 0), Stage::Last);
        assert_eq!(stage(6.99, 0), Stage::Last);
        assert_eq!(stage(7.0, 0), Stage::Over);
    }

    #[test]
    fn retries_fit_into_any_life() {
        assert_eq!(wait(0, DAY * 7, u32::MAX), WAIT_MIN);
        assert_eq!(wait(9, DAY * 7, u32::MAX), WAIT_MIN * 512);
        assert_eq!(wait(99, DAY * 7, u32::MAX), WAIT_MAX);
        assert_eq!(wait(99, Duration::from_secs(3), u32::MAX), WAIT_MIN);
    }
}
