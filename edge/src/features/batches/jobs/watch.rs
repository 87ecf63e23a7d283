//! Looks in one store for the jobs that have no living runner, as often as this edge's [`Duty`] says.

use super::{Jobs, SILENCE_MAX, may_read};
use crate::features::batches::retention;
use crate::features::batches::stores::store::{AT_ONCE, Store, Unavailable};
use batch::duty::{Duty, LOOK_EACH};
use batch::lease::{LeaseName, Leases};
use batch::names::{ACTIVE, Item};
use daemon::sabotage;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Its times are those of the edge's uptime.
pub(super) struct Watch {
    jobs: Arc<Jobs>,
    pub(super) store: Arc<Store>,
    /// With whether another edge has reported jobs in the store.
    duty: Mutex<(Duty, bool)>,
    assigned: Notify,
    announced: mpsc::Sender<Item>,
    /// The number of the latest entry of each job of other edges, and since when that has been so.
    seen: Mutex<BTreeMap<Item, (u64, Duration)>>,
    leases: Mutex<Leases>,
}

impl Watch {
    pub(super) fn start(jobs: Arc<Jobs>, store: Arc<Store>) -> (Arc<Self>, JoinHandle<()>) {
        let (announced, new_jobs) = mpsc::channel(ANNOUNCED_MAX);
        let watch = Arc::new(Self {
            jobs,
            store,
            duty: Mutex::default(),
            assigned: Notify::new(),
            announced,
            seen: Mutex::default(),
            leases: Mutex::default(),
        });
        (watch.clone(), tokio::spawn(watch.run(new_jobs)))
    }

    pub(super) fn assign(&self, duty: Duty, is_busy: bool) {
        *self.duty.lock() = (duty, is_busy);
        self.assigned.notify_one();
    }

    /// For a job that this edge has created or cancelled. A look finds those that do not fit.
    pub(super) fn announce(&self, job: Item) {
        let _ = self.announced.try_send(job);
    }

    async fn run(self: Arc<Self>, mut new_jobs: mpsc::Receiver<Item>) {
        let mut looking = pin!(self.keep_looking());
        let mut considered = FuturesUnordered::new();
        loop {
            tokio::select! {
                () = &mut looking => {}
                Some(()) = considered.next() => {}
                Some(job) = new_jobs.recv(), if considered.len() < AT_ONCE => considered.push(self.consider(job)),
            }
        }
    }

    /// Never returns.
    async fn keep_looking(&self) {
        let edge = &self.jobs.edge;
        let mut last = None::<(Duration, u64)>;
        let mut round = 0;
        loop {
            let (Duty { while_busy, while_idle, .. }, is_reported) = *self.duty.lock();
            let is_urgent = last.is_none_or(|(_, looks_due)| looks_due != edge.stores.looks_due());
            let pause =
                if is_urgent || is_reported || self.store.is_busy() { while_busy } else { while_idle };
            let pause = pause.filter(|_| edge.tenants.keeps_any_files() && self.store.exists());
            // No look will remove the jobs that were announced.
            if while_busy.is_none() {
                self.seen.lock().clear();
            }
            let left = pause
                .map(|pause| last.map_or(Duration::ZERO, |(at, _)| (at + pause).saturating_sub(self.now())));
            if left != Some(Duration::ZERO) {
                let _ = timeout(left.unwrap_or(Duration::MAX), self.assigned.notified()).await;
                continue;
            }
            last = Some((self.now(), edge.stores.looks_due()));
            round += 1;
            // After an outage, runners get their full time to write again.
            if self.look(round).await.is_err() {
                self.seen.lock().clear();
                *self.leases.lock() = Leases::default();
                // Without a list, it is not known that there are no jobs.
                if self.store.is_busy() {
                    self.store.note_busy();
                }
            }
        }
    }

    async fn look(&self, round: u64) -> Result<(), Unavailable> {
        let Self { jobs, store, .. } = self;
        let names = store.list(ACTIVE).await?;
        self.follow_leases(names.iter().filter_map(|(name, _)| LeaseName::parse(name)).collect()).await?;
        let mut active = Vec::from_iter(names.iter().filter_map(|(name, _)| Item::from_active(name)));
        // Those that are hidden stay for days, and need no edge.
        active.retain(|job| retention::keep(&jobs.edge, job).is_some());
        if !active.is_empty() {
            store.note_busy();
        }
        let ids = BTreeSet::from_iter(active.iter().map(|job| job.id.clone()));
        self.seen.lock().retain(|job, _| ids.contains(&job.id));
        active.retain(|job| !jobs.running.lock().contains_key(job) && !self.is_leased(job));
        // A job for which there is no room may only need to be ended.
        active.retain(|job| round.is_multiple_of(FULL_LOOK_EACH) || jobs.has_room(job, 0));
        stream::iter(in_turns(active)).for_each_concurrent(AT_ONCE, |job| self.consider(job)).await;
        Ok(())
    }

    async fn follow_leases(&self, mut listed: Vec<LeaseName>) -> Result<(), Unavailable> {
        listed.retain(|name| name.session != self.jobs.session);
        let changed = self.leases.lock().follow(&listed, self.now());
        let fetch = async |name: LeaseName| {
            // Its edge may have replaced it since the list.
            if let Ok(Some(json)) = self.store.get(&name.name()).await {
                self.leases.lock().fetched(name, serde_json::from_slice(&json).unwrap_or_default());
            }
        };
        stream::iter(changed).for_each_concurrent(AT_ONCE, fetch).await;
        let Some(long_ago) = self.now().checked_sub(LEASE_KEPT) else { return Ok(()) };
        listed.retain(|name| self.leases.lock().is_silent_since(*name, long_ago));
        for name in listed {
            self.store.delete(&name.name()).await?;
        }
        Ok(())
    }

    fn is_leased(&self, job: &Item) -> bool {
        let is_leased =
            self.leases.lock().runner(&job.id).is_some_and(|(_, since)| self.now() < since + LEASE_TRUSTED);
        if is_leased {
            self.seen.lock().remove(job);
        }
        is_leased
    }

    async fn consider(&self, item: Item) {
        let Self { jobs, store, .. } = self;
        let edge = &jobs.edge;
        let is_open =
            !jobs.running.lock().contains_key(&item) && !edge.leaving.is_cancelled() && may_read(edge, &item);
        let note_damage = |error: &Unavailable| {
            if error.is_damage {
                store.damaged_jobs.insert(item.clone(), ());
            }
        };
        let latest = if is_open { store.latest(&item).await.inspect_err(note_damage).ok() } else { None };
        let Some(state) = latest else {
            self.seen.lock().remove(&item);
            return;
        };
        let now = self.now();
        let lease = self.leases.lock().runner(&item.id).filter(|(author, _)| state.runner == Some(*author));
        let unchanged = {
            let mut seen = self.seen.lock();
            // The silence of a runner counts from its last lease.
            let (number, since) =
                seen.entry(item.clone()).or_insert((state.number, lease.map_or(now, |(_, since)| since)));
            if std::mem::replace(number, state.number) != state.number {
                *since = now;
            }
            now.saturating_sub(*since)
        };
        let silence = state.runner.map_or(Duration::ZERO, |_| SILENCE_MAX);
        let head_start = if store.region == edge.region { Duration::ZERO } else { LOOK_EACH };
        if unchanged < silence + head_start || state.runner.is_some() && sabotage::is_off("takeovers") {
            return;
        }
        match store.job(&item).await.inspect_err(note_damage) {
            Ok(Some((order, latest))) if latest.number == state.number => {
                store.damaged_jobs.invalidate(&item);
                if edge.stores.home_of(&item, store).await.is_ok_and(|home| Arc::ptr_eq(&home, store)) {
                    jobs.take(store.clone(), item, order, latest);
                }
            }
            // The edge that was creating it has died.
            Ok(None) if item.id.created() + CREATION_MAX < retention::clocks(edge).earlier => {
                drop(store.erase(&item).await);
            }
            Ok(_) | Err(_) => {}
        }
    }

    fn now(&self) -> Duration {
        self.jobs.edge.clock.uptime()
    }
}

/// The oldest job of each tenant, then the second of each, and so on.
fn in_turns(mut jobs: Vec<Item>) -> Vec<Item> {
    jobs.sort_by(|one, other| one.id.cmp(&other.id));
    let mut counts = BTreeMap::<_, usize>::new();
    let mut ranked = Vec::new();
    for job in jobs {
        let count = counts.entry(job.owner.clone()).or_default();
        *count += 1;
        ranked.push((*count, job));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, job)| job).collect()
}

/// In rounds.
const FULL_LOOK_EACH: u64 = 15;
/// A new lease is seen after at most four seconds. After this, the entries of its jobs are watched too.
const LEASE_TRUSTED: Duration = Duration::from_secs(5);
const LEASE_KEPT: Duration = Duration::from_secs(60);
const CREATION_MAX: Duration = Duration::from_secs(600);
const ANNOUNCED_MAX: usize = 1_024;
