//! Makes backups regularly, while this voter leads.
//!
//! What exists in the destination decides what is due, so a new leader continues where the last one stopped.

use super::seal::Seal;
use super::store::{Store, StoreError, UNFINISHED};
use super::{BackupPlan, Backups};
use crate::jobs::{Done, Job, JobError};
use crate::metrics::Metrics;
use std::sync::Arc;
use std::time::Duration;
use time::{Date, Month, OffsetDateTime, Time};
use tokio::runtime::Handle;
use tracing::{info, warn};
use types::UnixMs;

#[derive(Clone)]
pub(crate) struct Schedule {
    backups: Backups,
    plan: BackupPlan,
    metrics: Arc<Metrics>,
    /// When the newest known backup was taken, or else when this term began, so that an alert fires for that too.
    newest: Option<UnixMs>,
}

impl Job for Schedule {
    const NAME: &'static str = "backup";
    /// A clock that was set must not delay the next backup for long.
    const PERIOD: Duration = Duration::from_secs(3_600);
    /// A full disk or an unreachable store lasts for some time.
    const RETRY: Duration = Duration::from_secs(600);

    async fn run(&mut self) -> Result<Done, JobError> {
        let began = raft::now();
        let newest = self.clone().round().await;
        self.newest = newest.as_ref().ok().copied().or(self.newest).or(Some(began));
        self.metrics.set_newest_backup(self.newest);
        let newest = newest?;
        let due_in = left(Some(newest), raft::now(), self.plan.every);
        Ok(Done { summary: format!("newest: {}", name(&self.cluster(), newest)), due_in: Some(due_in) })
    }

    /// The next leader reports the age.
    fn resign(&self) {
        self.metrics.set_newest_backup(None);
    }
}

impl Schedule {
    pub(crate) fn new(backups: Backups, plan: BackupPlan, metrics: Arc<Metrics>) -> Self {
        Self { backups, plan, metrics, newest: None }
    }

    /// Takes a backup if one is due, and returns when the newest one was taken.
    async fn round(self) -> Result<UnixMs, JobError> {
        let (schedule, runtime) = (self.clone(), Handle::current());
        let opened = tokio::task::spawn_blocking(move || {
            let store = Store::create(&schedule.plan.to, runtime)?;
            let newest = schedule.made(&store)?.last().map(|(at, _)| *at);
            Ok::<_, StoreError>((store, newest))
        });
        let (store, newest) = opened.await??;
        let now = raft::now();
        match newest {
            Some(at) if !left(newest, now, self.plan.every).is_zero() => return Ok(at),
            Some(at) if left(newest, now, 2 * self.plan.every).is_zero() => {
                let hours = now.0.saturating_sub(at.0) / 3_600_000;
                warn!(to = %self.plan.to, newest_hours = hours, "backups are late; taking one now");
            }
            _ => {}
        }
        self.backups.catch_up().await?;
        tokio::task::spawn_blocking(move || self.make(&store, now)).await??;
        Ok(now)
    }

    fn make(&self, store: &Store, now: UnixMs) -> Result<(), JobError> {
        let cluster = self.cluster();
        let name = name(&cluster, now);
        store.save(&name, &Seal::for_keys(&self.plan.recipients)?, |to| self.backups.write(now, to))?;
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
