//! Files and jobs in a store. [`batch::names`] has their layout.

use super::store::{AT_ONCE, Store, Unavailable};
use crate::base::parse;
use batch::file::File;
use batch::job::{Order, State};
use batch::names::{ABOUT, ACTIVE, Item, Kind, ORDER, SHARED};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::{Duration, Instant};
use types::Owner;

impl Store {
    /// The jobs that have not ended, oldest first.
    pub(crate) async fn active(&self, owner: Option<&Owner>) -> Result<Vec<Item>, Unavailable> {
        let mut jobs: Vec<_> = self
            .list(&below(ACTIVE, owner))
            .await?
            .iter()
            .filter_map(|(name, _)| Item::from_active(name))
            .collect();
        jobs.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(jobs)
    }

    pub(crate) async fn file(&self, file: &Item) -> Result<Option<File>, Unavailable> {
        self.read(file, &file.name(ABOUT)).await
    }

    pub(crate) async fn job(&self, job: &Item) -> Result<Option<(Order, State)>, Unavailable> {
        let Some(mut order) = self.read::<Order>(job, &job.name(ORDER)).await? else { return Ok(None) };
        let state = match order.end.take() {
            Some(end) => end,
            None => self.latest(job).await?,
        };
        Ok(Some((order, state)))
    }

    /// Whether it exists, and an earlier release has stored it without saying who it belongs to.
    pub(crate) async fn has_unknown_owner(&self, item: &Item) -> Result<bool, Unavailable> {
        let job = match item.kind {
            Kind::File => match self.file(item).await? {
                Some(file) if file.key.is_none() => {
                    file.batch().map(|id| Item { kind: Kind::Job, id, ..item.clone() })
                }
                Some(_) | None => return Ok(false),
            },
            Kind::VectorStore | Kind::Indexing | Kind::Transcripts | Kind::Export | Kind::GpuJob => {
                return Ok(false);
            }
            Kind::Job | Kind::Response if self.checked_size(&item.head()).await?.is_none() => {
                return Ok(false);
            }
            Kind::Job | Kind::Response => Some(item.clone()),
        };
        match job {
            Some(job) => Ok(self.size(&job.name(SHARED)).await?.is_none()),
            None => Ok(true),
        }
    }

    /// False once the results of a job have been deleted.
    pub(crate) async fn has_results(&self, job: &Item) -> Result<bool, Unavailable> {
        if job.kind == Kind::Response {
            return Ok(self.size(&job.head()).await?.is_some());
        }
        let Some(order) = self.read::<Order>(job, &job.head()).await? else { return Ok(false) };
        let Some([id, _]) = order.end.and_then(|end| end.files) else { return Ok(true) };
        Ok(self.size(&Item { kind: Kind::File, id, ..job.clone() }.head()).await?.is_some())
    }

    pub(super) async fn count_entries(&self, job: &Item) -> Result<u64, Unavailable> {
        if job.kind == Kind::VectorStore {
            return self.vectors().last_entry(job, 0).await;
        }
        let number = self.last_entry(job, self.known_entries.get(job).unwrap_or(0)).await?;
        self.known_entries.insert(job.clone(), number);
        Ok(number)
    }

    /// Entries have no gaps, so a search from a known one finds the last in far fewer requests than a list would take.
    pub(super) async fn last_entry(&self, job: &Item, mut number: u64) -> Result<u64, Unavailable> {
        let mut step = 1;
        while self.size(&job.entry(number + step)).await?.is_some() {
            (number, step) = (number + step, step * 2);
        }
        while step > 1 {
            step /= 2;
            number += if self.size(&job.entry(number + step)).await?.is_some() { step } else { 0 };
        }
        Ok(number)
    }

    pub(crate) async fn latest(&self, job: &Item) -> Result<State, Unavailable> {
        match self.count_entries(job).await? {
            0 => Ok(State::default()),
            number => Ok(self.entry(job, number).await?.unwrap_or_default()),
        }
    }

    /// Reads an entry. If it is damaged, the nearest intact one before it [stands in](State::in_place_of).
    pub(crate) async fn entry(&self, job: &Item, number: u64) -> Result<Option<State>, Unavailable> {
        let damage = match self.read_entry(job, number).await {
            Err(damage @ Unavailable { is_damage: true, .. }) => damage,
            read => return read,
        };
        for earlier in (1..number).rev().take(DAMAGED_ENTRIES_MAX) {
            if let Some(state) = unless_damaged(self.read_entry(job, earlier).await)?.flatten() {
                return Ok(Some(state.in_place_of(number)));
            }
        }
        if number == 1 { Ok(Some(State::default().in_place_of(number))) } else { Err(damage) }
    }

    /// Reads an entry as it is stored. All of its fields have defaults, so only its number shows that it is one.
    pub(crate) async fn read_entry(&self, job: &Item, number: u64) -> Result<Option<State>, Unavailable> {
        let name = job.entry(number);
        match self.read::<State>(job, &name).await? {
            Some(other) if other.number != number => {
                Err(Unavailable::damaged(format!("{name} is damaged: it has another number")))
            }
            entry => Ok(entry),
        }
    }

    /// The entries of a background response, in order: from the first that has this event or a later one, up to `latest`.
    pub(crate) async fn entries_from<'a>(
        &'a self,
        job: &'a Item,
        event: u64,
        latest: &State,
    ) -> Result<impl Stream<Item = Result<State, Unavailable>> + use<'a>, Unavailable> {
        let read = move |number| async move {
            let name = job.entry(number);
            self.read_entry(job, number)
                .await?
                .ok_or_else(|| Unavailable::damaged(format!("{name} is missing")))
        };
        let (mut first, mut end) =
            (if latest.events > event { 1 } else { latest.number + 1 }, latest.number + 1);
        while first < end {
            let middle = first.midpoint(end);
            if read(middle).await?.events > event { end = middle } else { first = middle + 1 }
        }
        Ok(stream::iter(first..=latest.number).map(read).buffered(AT_ONCE))
    }

    /// Whether this edge runs the job, and has written no entry after this one. So its readers here need not ask the store.
    pub(crate) fn is_last_entry(&self, job: &Item, number: u64) -> bool {
        self.known_entries.get(job) == Some(number)
            && self.written.get(job).is_some_and(|at| at.elapsed() < RUNS_HERE_FOR)
    }

    /// Tries to write this entry, and returns the one that has its number. Calling it again after an error is safe.
    pub(crate) async fn append(&self, job: &Item, entry: &State) -> Result<State, Unavailable> {
        let name = job.entry(entry.number);
        let (json, entry) = to_json(job, entry.event_bytes(), entry.clone()).await;
        let number = entry.number;
        let written = if self.create(&name, json).await? {
            if entry.runner.is_some() && entry.runner == entry.author_of(number) {
                self.written.insert(job.clone(), Instant::now());
            }
            entry
        } else {
            let found = match unless_damaged(self.read_entry(job, number).await)? {
                Some(found) => found,
                // It may have been a cancellation or a takeover, so no runner may take it for its own.
                None => self.entry(job, number).await?.map(State::disowned),
            };
            found.ok_or_else(|| Unavailable::new(format!("{name} is still being written")))?
        };
        self.known_entries.insert(job.clone(), number);
        Ok(written)
    }

    pub(crate) async fn write_file(&self, item: &Item, file: File) -> Result<(), Unavailable> {
        self.put(&item.head(), to_json(item, 0, file).await.0).await
    }

    /// Returns the order, which may be too large to copy.
    pub(crate) async fn write_order(&self, job: &Item, order: Order) -> Result<Order, Unavailable> {
        let bytes = order.event_bytes(order.end.as_ref().unwrap_or(&State::default()));
        let (json, order) = to_json(job, bytes, order).await;
        self.put(&job.head(), json).await.map(|()| order)
    }

    /// Reads one of the objects of an item.
    pub(crate) async fn read<T: DeserializeOwned + Send + 'static>(
        &self,
        item: &Item,
        name: &str,
    ) -> Result<Option<T>, Unavailable> {
        let Some(json) = self.get(name).await? else { return Ok(None) };
        let parsed = parse::read(&item.owner.tenant, &json, |json| serde_json::from_slice(json)).await;
        // The parser's own words could quote a prompt.
        parsed
            .map(Some)
            .map_err(|error| Unavailable::damaged(format!("{name} is damaged at column {}", error.column())))
    }
}

/// A little longer than the pause between two heartbeats.
const RUNS_HERE_FOR: Duration = Duration::from_secs(4);

/// How far back an intact entry is looked for. Each takes a request.
const DAMAGED_ENTRIES_MAX: usize = 16;

/// `None` for a damaged object, which no further try can read.
pub(crate) fn unless_damaged<T>(read: Result<T, Unavailable>) -> Result<Option<T>, Unavailable> {
    match read {
        Err(Unavailable { is_damage: true, .. }) => Ok(None),
        read => read.map(Some),
    }
}

pub(super) fn below(directory: &str, owner: Option<&Owner>) -> String {
    owner.map_or_else(|| directory.to_owned(), |owner| format!("{directory}/{owner}"))
}

/// Also gives back the value, which is about this large.
pub(super) async fn to_json<T: Serialize + Send + 'static>(
    item: &Item,
    bytes: usize,
    value: T,
) -> (Bytes, T) {
    let write = move || (serde_json::to_vec(&value).expect("the keys of its maps are text").into(), value);
    parse::work(&item.owner.tenant, bytes, write).await
}
