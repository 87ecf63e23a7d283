//! Files and jobs in a store. [`batch::names`] has their layout.

use super::store::{AT_ONCE, Store, Unavailable};
use crate::base::parse;
use batch::file::File;
use batch::job::{Order, State};
use batch::names::{ABOUT, ACTIVE, INDEX, Item, Kind, Marker, ORDER};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use types::intent::Revision;
use types::{Owner, UnixMs};

impl Store {
    /// Comes before anything else of an item, so that what a crash leaves behind is erased in time.
    pub(crate) async fn mark(
        &self,
        item: &Item,
        until: UnixMs,
        revision: Revision,
    ) -> Result<(), Unavailable> {
        self.put(&Marker { item: item.clone(), until, revision }.name(), Bytes::new()).await
    }

    /// `None` lists all owners.
    pub(crate) async fn markers(
        &self,
        owner: Option<&Owner>,
        is_wanted: impl Fn(&Marker) -> bool,
    ) -> Result<Vec<Marker>, Unavailable> {
        let names = self
            .list_if(&below(INDEX, owner), |name| Marker::parse(name).is_some_and(|it| is_wanted(&it)))
            .await?;
        Ok(names.iter().filter_map(|(name, _)| Marker::parse(name)).collect())
    }

    /// Counts one more item of a tenant, and returns how many it had. Those of other edges count a minute later.
    pub(crate) async fn count_item(&self, owner: &Owner) -> Result<u64, Unavailable> {
        let directory = below(INDEX, Some(owner));
        if let Some(count) = self.item_counts.get(&directory) {
            return Ok(count.fetch_add(1, Relaxed));
        }
        let count = self.list(&directory).await?.len() as u64;
        self.item_counts.insert(directory, Arc::new((count + 1).into()));
        Ok(count)
    }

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

    /// Entries have no gaps, so a search finds the last one in far fewer requests than a list would take.
    pub(crate) async fn latest(&self, job: &Item) -> Result<State, Unavailable> {
        let (mut number, mut step) = (self.known_entries.get(job).unwrap_or(0), 1);
        while self.size(&job.entry(number + step)).await?.is_some() {
            (number, step) = (number + step, step * 2);
        }
        while step > 1 {
            step /= 2;
            number += if self.size(&job.entry(number + step)).await?.is_some() { step } else { 0 };
        }
        self.known_entries.insert(job.clone(), number);
        Ok(self.read(job, &job.entry(number)).await?.unwrap_or_default())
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
            self.read::<State>(job, &name).await?.ok_or_else(|| Unavailable(format!("{name} is missing")))
        };
        let (mut first, mut end) =
            (if latest.events > event { 1 } else { latest.number + 1 }, latest.number + 1);
        while first < end {
            let middle = first.midpoint(end);
            if read(middle).await?.events > event { end = middle } else { first = middle + 1 }
        }
        Ok(stream::iter(first..=latest.number).map(read).buffered(AT_ONCE))
    }

    /// Tries to write this entry, and returns the one that has its number. Calling it again after an error is safe.
    pub(crate) async fn append(&self, job: &Item, entry: &State) -> Result<State, Unavailable> {
        let name = job.entry(entry.number);
        let written = if self.create(&name, json(entry)).await? {
            entry.clone()
        } else {
            self.read(job, &name)
                .await?
                .ok_or_else(|| Unavailable(format!("{name} is still being written")))?
        };
        self.known_entries.insert(job.clone(), entry.number);
        Ok(written)
    }

    /// Erases all but its markers. It is out of sight after the first steps.
    pub(crate) async fn erase(&self, item: &Item) -> Result<(), Unavailable> {
        self.delete(&item.name(if item.kind == Kind::File { ABOUT } else { ORDER })).await?;
        if item.kind != Kind::File {
            self.delete(&item.active()).await?;
        }
        self.delete_all(&item.directory()).await
    }

    pub(crate) async fn write(&self, name: &str, value: &impl Serialize) -> Result<(), Unavailable> {
        self.put(name, json(value)).await
    }

    /// Reads one of the objects of an item.
    pub(crate) async fn read<T: DeserializeOwned + Send + 'static>(
        &self,
        item: &Item,
        name: &str,
    ) -> Result<Option<T>, Unavailable> {
        let Some(json) = self.get(name).await? else { return Ok(None) };
        let parsed = parse::read(&item.owner.tenant, &json, |json| serde_json::from_slice(json)).await;
        parsed.map(Some).map_err(|error| Unavailable(format!("{name} is damaged: {error}")))
    }
}

fn below(directory: &str, owner: Option<&Owner>) -> String {
    owner.map_or_else(|| directory.to_owned(), |owner| format!("{directory}/{owner}"))
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("the keys of its maps are text").into()
}
