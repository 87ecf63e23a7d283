//! Makes backups regularly, while this voter leads.
//!
//! What exists in the destination decides what is due, so a new leader continues where the last one stopped.

use super::Backups;
use super::seal::Seal;
use super::store::{Store, StoreError, UNFINISHED};
use crate::config::BackupPlan;
use crate::metrics::Metrics;
use raft::Unavailable;
use std::sync::Arc;
use std::time::Duration;
use time::{Date, Month, OffsetDateTime, Time};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use types::UnixMs;

#[derive(Debug, thiserror::Error)]
enum Failed {
    #[error("this voter cannot reach the others")]
    Unavailable(#[from] Unavailable),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the task that takes backups ended unexpectedly")]
    Panicked(#[from] tokio::task::JoinError),
}

/// Runs until `stop`.
pub(crate) async fn run(backups: Backups, plan: BackupPlan, metrics: Arc<Metrics>, stop: CancellationToken) {
    let seal = match Seal::for_keys(&plan.recipients) {
        Ok(seal) => seal,
        // The configuration has checked them.
        Err(error) => return warn!(%error, "no backups are taken"),
    };
    let schedule = Arc::new(Schedule { backups, plan, seal });
    let mut standing = schedule.backups.raft.standing();
    let leading = async {
        while standing.wait_for(|standing| standing.is_leader).await.is_ok() {
            tokio::select! {
                () = schedule.clone().lead(&metrics) => {}
                _ = standing.wait_for(|standing| !standing.is_leader) => {}
            }
            // The next leader reports it.
            metrics.set_newest_backup(None);
        }
    };
    stop.run_until_cancelled(leading).await;
}

struct Schedule {
    backups: Backups,
    plan: BackupPlan,
    seal: Seal,
}

impl Schedule {
    async fn lead(self: Arc<Self>, metrics: &Metrics) {
        let began = raft::now();
        let mut newest = None;
        loop {
            let wait = match self.clone().round().await {
                Ok(found) => {
                    newest = found;
                    left(newest, raft::now(), self.plan.every)
                }
                Err(error) => {
                    let (to, error) = (&self.plan.to, &error as &dyn std::error::Error);
                    warn!(%to, error, retry_seconds = RETRY.as_secs(), "backup failed");
                    RETRY
                }
            };
            // If there is none, its age counts from now, so that an alert comes for that too.
            metrics.set_newest_backup(Some(newest.unwrap_or(began)));
            // A clock that was set must not delay the next backup for long.
            tokio::time::sleep(wait.clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
    }

    /// Makes a backup if one is due, and returns when the newest one was made.
    async fn round(self: Arc<Self>) -> Result<Option<UnixMs>, Failed> {
        let (schedule, runtime) = (self.clone(), Handle::current());
        let opened = tokio::task::spawn_blocking(move || {
            let store = Store::create(&schedule.plan.to, runtime)?;
            let newest = schedule.made(&store)?.last().map(|(at, _)| *at);
            Ok::<_, StoreError>((store, newest))
        });
        let (store, newest) = opened.await??;
        let now = raft::now();
        if left(newest, now, self.plan.every) > Duration::ZERO {
            return Ok(newest);
        }
        if let Some(newest) = newest.filter(|newest| left(Some(*newest), now, 2 * self.plan.every).is_zero())
        {
            let hours = now.0.saturating_sub(newest.0) / 3_600_000;
            warn!(to = %self.plan.to, newest_hours = hours, "backups are late; taking one now");
        }
        self.backups.catch_up().await?;
        tokio::task::spawn_blocking(move || self.make(&store, now)).await??;
        Ok(Some(now))
    }

    fn make(&self, store: &Store, now: UnixMs) -> Result<(), StoreError> {
        let cluster = self.cluster();
        let name = name(&cluster, now);
        store.save(&name, &self.seal, |to| self.backups.write(now, to))?;
        info!(to = %self.plan.to, name, "backup taken");
        let made = self.made(store)?;
        let surplus = made.len().saturating_sub(self.plan.keep);
        for (_, name) in &made[..surplus] {
            store.delete(name)?;
        }
        // A voter that was killed may have left these.
        for name in store.names()? {
            let unfinished = name.strip_suffix(UNFINISHED).and_then(|name| taken(&cluster, name));
            if unfinished.is_some_and(|at| left(Some(at), now, LEFT_OVER).is_zero()) {
                store.delete(&name)?;
            }
        }
        Ok(())
    }

    /// All backups of this cluster that exist, oldest first.
    fn made(&self, store: &Store) -> Result<Vec<(UnixMs, String)>, StoreError> {
        let cluster = self.cluster();
        let names = store.names()?.into_iter();
        let mut made: Vec<_> = names.filter_map(|name| Some((taken(&cluster, &name)?, name))).collect();
        made.sort();
        Ok(made)
    }

    fn cluster(&self) -> String {
        self.backups.raft.state().cluster().unwrap_or_default().to_owned()
    }
}

/// How long until the next backup is due.
fn left(newest: Option<UnixMs>, now: UnixMs, every: Duration) -> Duration {
    let Some(newest) = newest else { return Duration::ZERO };
    every.saturating_sub(Duration::from_millis(now.0.saturating_sub(newest.0)))
}

/// `CLUSTER-20261224T163000Z.age`.
fn name(cluster: &str, at: UnixMs) -> String {
    let seconds = i64::try_from(at.0 / 1_000).unwrap_or_default();
    let at = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (date, time) = (at.date(), at.time());
    let (month, day) = (u8::from(date.month()), date.day());
    let (hour, minute, second) = time.as_hms();
    format!("{cluster}-{:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z{EXTENSION}", date.year())
}

/// When a backup of this cluster was made, by its name.
fn taken(cluster: &str, name: &str) -> Option<UnixMs> {
    let text = name.strip_prefix(cluster)?.strip_prefix('-')?.strip_suffix(EXTENSION)?.strip_suffix('Z')?;
    let (date, time) = text.split_once('T')?;
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if (date.len(), time.len()) != (8, 6) || !digits(date) || !digits(time) {
        return None;
    }
    let part = |text: &str| text.parse::<u8>().ok();
    let month = Month::try_from(part(&date[4..6])?).ok()?;
    let date = Date::from_calendar_date(date[..4].parse().ok()?, month, part(&date[6..])?).ok()?;
    let time = Time::from_hms(part(&time[..2])?, part(&time[2..4])?, part(&time[4..])?).ok()?;
    let seconds = date.with_time(time).assume_utc().unix_timestamp();
    u64::try_from(seconds).ok().map(|seconds| UnixMs(seconds * 1_000))
}

const EXTENSION: &str = ".age";
/// A full disk or a store that is away lasts for some time.
const RETRY: Duration = Duration::from_secs(600);
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// No backup takes this long.
const LEFT_OVER: Duration = Duration::from_secs(24 * 3_600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_tells_when_a_backup_was_made() {
        let at = UnixMs(1_798_129_800_000);
        assert_eq!(name("c1", at), "c1-20261224T163000Z.age");
        assert_eq!(taken("c1", &name("c1", at)), Some(at));
        for other in [
            "c2-20261224T163000Z.age",
            "c1-20261224T163000Z.age.unfinished",
            "c1-20261324T163000Z.age",
            "c1-2026é224T163000Z.age",
            "c1-+0261224T163000Z.age",
            "c1-.age",
        ] {
            assert_eq!(taken("c1", other), None, "{other}");
        }
    }

    #[test]
    fn backup_is_due_when_the_newest_is_old_enough() {
        let (now, every) = (UnixMs(10_000_000), Duration::from_secs(3_600));
        assert_eq!(left(None, now, every), Duration::ZERO);
        assert_eq!(left(Some(UnixMs(9_000_000)), now, every), Duration::from_secs(2_600));
        assert_eq!(left(Some(UnixMs(1_000_000)), now, every), Duration::ZERO);
        assert_eq!(left(Some(UnixMs(20_000_000)), now, every), every, "the last leader's clock was ahead");
    }
}
