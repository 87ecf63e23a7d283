//! Waits until the files of one version are verified: in its `source` if they are there, or else in the cache.

use super::{Store, report, total};
use crate::blocking;
use crate::digests::Digests;
use crate::jobs::FileState;
use crate::progress::{Meter, Speed, share, size};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use types::fleet::FetchState;
use types::intent::Version;

pub(super) struct Wait<'a> {
    store: &'a Arc<Store>,
    version: Arc<Version>,
    checking: Arc<Semaphore>,
    /// It stays until the fetch gets further than before, so that the planner cannot miss it between two attempts.
    problem: Option<String>,
    furthest: u64,
}

impl<'a> Wait<'a> {
    pub(super) fn new(store: &'a Arc<Store>, version: Arc<Version>, checking: Arc<Semaphore>) -> Self {
        Self { store, version, checking, problem: None, furthest: 0 }
    }

    pub(super) async fn until_provided(mut self) -> PathBuf {
        loop {
            match self.attempt().await {
                Ok(directory) => return directory,
                Err(why) if self.problem.as_ref() == Some(&why) => {}
                Err(why) => {
                    warn!(model = %self.version.model, version = %self.version.version, why, "files of a version are unusable");
                    self.problem = Some(why);
                }
            }
            self.tell(0, String::new());
            sleep(RETRY_EVERY).await;
        }
    }

    async fn attempt(&mut self) -> Result<PathBuf, String> {
        self.refresh();
        if let Some(name) = self.version.files.keys().find(|name| !Version::is_file_name(name)) {
            return Err(format!("{name:?} is not the path of a file inside a directory"));
        }
        let in_place = match self.version.source.strip_prefix("file://") {
            Some(directory) => self.check(directory.into()).await,
            None => Err("the version has neither a source nor an origin".to_owned()),
        };
        if in_place.is_ok() || self.version.origin.is_none() {
            return in_place;
        }
        // Again after a wait, during which the first files may have been damaged.
        while self.fetch().await? {}
        let (cache, version) = (self.store.cache.clone(), self.version.clone());
        blocking(move || cache.link(&version)).await.map_err(|error| error.to_string())
    }

    async fn check(&self, directory: PathBuf) -> Result<PathBuf, String> {
        let _turn = self.checking.acquire().await;
        let (digests, version, meter) =
            (self.store.cache.digests.clone(), self.version.clone(), Arc::new(Meter::default()));
        let read = meter.clone();
        let mut checked =
            pin!(blocking(move || compare(&directory, &version, &digests, &read).map(|()| directory)));
        loop {
            if let Ok(checked) = timeout(TELL_EVERY, &mut checked).await {
                return checked;
            }
            self.tell(meter.bytes(), format!("checking: {}", share(meter.bytes(), total(&self.version))));
        }
    }

    /// Returns when it has seen each file in the cache, and whether it had to wait for any.
    async fn fetch(&mut self) -> Result<bool, String> {
        let (files, total) = (self.version.clone(), total(&self.version));
        let mut missing = VecDeque::from_iter(&files.files);
        let (mut whole, mut speed) = (0_u64, None);
        loop {
            let ended = self.store.jobs.ended.notified();
            let (mut at, mut coming, mut awaited, mut failure) = (0, 0, None, None);
            while let Some(&(name, file)) = missing.get(at).filter(|_| at < FILES_AT_ONCE) {
                match self.store.want(&self.version, name, *file, false).await {
                    FileState::Whole => {
                        whole = whole.saturating_add(file.bytes);
                        missing.remove(at);
                        continue;
                    }
                    FileState::Coming(meter) => {
                        coming += meter.bytes();
                        let peer = meter.awaited.lock().clone();
                        awaited = awaited.or(peer
                            .map(|(peer, has)| format!("{peer} has {} of {name}", share(has, file.bytes))));
                    }
                    FileState::Failed(failed) => {
                        failure = failure.or(failed.is_serious.then_some(failed.why));
                    }
                }
                at += 1;
            }
            if missing.is_empty() {
                return Ok(speed.is_some());
            }
            let done = whole.saturating_add(coming);
            if speed.is_none() {
                self.expect_room(total).await?;
                info!(model = %files.model, version = %files.version, bytes = total, "waiting for the files of a version");
            }
            if failure.is_some() || done > self.furthest {
                (self.problem, self.furthest) = (failure, done.max(self.furthest));
            }
            let pace = match (speed.get_or_insert_with(|| Speed::new(done)).at(done), awaited) {
                (0, Some(awaited)) => format!("; {awaited}"),
                (0, None) => String::new(),
                (speed, _) => format!(", {}/s", size(speed)),
            };
            self.tell(done, format!("fetching: {}{pace}", share(done, total)));
            let _ = timeout(TELL_EVERY, ended).await;
            self.refresh();
        }
    }

    async fn expect_room(&self, total: u64) -> Result<(), String> {
        let cache = self.store.cache.clone();
        match blocking(move || cache.limit()).await {
            Ok(limit) if limit < total => Err(format!(
                "its files have {}, and the cache may hold {}; see `weights_gib`",
                size(total),
                size(limit)
            )),
            _ => Ok(()),
        }
    }

    /// An operator may have given it another origin.
    fn refresh(&mut self) {
        let known = self.store.cluster.catalog().versions.get(&self.version.version).cloned();
        if let Some(known) = known.filter(|known| !Arc::ptr_eq(known, &self.version)) {
            if known.origin != self.version.origin {
                (self.problem, self.furthest) = (None, 0);
            }
            self.version = known;
        }
    }

    fn tell(&self, done: u64, progress: String) {
        let (state, detail) = match self.problem.clone() {
            Some(problem) => (FetchState::Failed, problem),
            None => (FetchState::Fetching, progress),
        };
        if let Some(uses) = self.store.uses.lock().get_mut(&self.version.version) {
            uses.report = Some(report(&self.version, state, done, detail));
        }
    }
}

/// Sizes first, so that a directory with half of the files is not read.
fn compare(directory: &Path, version: &Version, digests: &Digests, meter: &Meter) -> Result<(), String> {
    let unreadable = |path: &Path, error| format!("cannot read {}: {error}", path.display());
    let files = || version.files.iter().map(|(name, file)| (directory.join(name), file));
    for (path, file) in files() {
        let found = path.metadata().map_err(|error| unreadable(&path, error))?;
        if !found.is_file() || found.len() != file.bytes {
            return Err(format!(
                "{} has {} bytes, not the version's {}",
                path.display(),
                found.len(),
                file.bytes
            ));
        }
    }
    for (path, file) in files() {
        let found =
            digests.with_progress(&path, &|bytes| meter.add(bytes)).map_err(|it| unreadable(&path, it))?;
        if found != file.digest {
            return Err(format!(
                "{} has the digest {found}, not the version's {}",
                path.display(),
                file.digest
            ));
        }
    }
    Ok(())
}

/// All agents take the files in the same order, so this also bounds what a region reads from the origin at once.
const FILES_AT_ONCE: usize = 4;
const TELL_EVERY: Duration = Duration::from_millis(250);
const RETRY_EVERY: Duration = Duration::from_secs(2);
