//! Files and jobs in a store. [`batch::names`] has their layout.

use super::store::{Store, Unavailable};
use batch::file::File;
use batch::job::{Order, State};
use batch::names::{ABOUT, ACTIVE, INDEX, Item, Kind, Marker, ORDER, Owner};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::UnixMs;
use types::intent::Revision;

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
    pub(crate) async fn markers(&self, owner: Option<&Owner>) -> Result<Vec<Marker>, Unavailable> {
        Ok(self
            .list(&below(INDEX, owner))
            .await?
            .iter()
            .filter_map(|(name, _)| Marker::parse(name))
            .collect())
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
        self.read(&file.name(ABOUT)).await
    }

    pub(crate) async fn job(&self, job: &Item) -> Result<Option<(Order, State)>, Unavailable> {
        let Some(mut order) = self.read::<Order>(&job.name(ORDER)).await? else { return Ok(None) };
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
        Ok(self.read(&job.entry(number)).await?.unwrap_or_default())
    }

    /// Tries to write this entry, and returns the one that has its number. Calling it again after an error is safe.
    pub(crate) async fn append(&self, job: &Item, entry: &State) -> Result<State, Unavailable> {
        let name = job.entry(entry.number);
        let written = match self.create(&name, json(entry)).await? {
            true => entry.clone(),
            false => self
                .read(&name)
                .await?
                .ok_or_else(|| Unavailable(format!("{name} is still being written")))?,
        };
        self.known_entries.insert(job.clone(), entry.number);
        Ok(written)
    }

    /// Erases all but its markers. It is out of sight after the first steps.
    pub(crate) async fn erase(&self, item: &Item) -> Result<(), Unavailable> {
        self.delete(&item.name(if item.kind == Kind::File { ABOUT } else { ORDER })).await?;
        if item.kind == Kind::Job {
            self.delete(&item.active()).await?;
        }
        self.delete_all(&item.directory()).await
    }

    pub(crate) async fn write(&self, name: &str, value: &impl Serialize) -> Result<(), Unavailable> {
        self.put(name, json(value)).await
    }

    pub(crate) async fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Unavailable> {
        let parse = |json: Bytes| {
            serde_json::from_slice(&json).map_err(|error| Unavailable(format!("{name} is damaged: {error}")))
        };
        self.get(name).await?.map(parse).transpose()
    }
}

fn below(directory: &str, owner: Option<&Owner>) -> String {
    owner.map_or_else(|| directory.to_owned(), |owner| format!("{directory}/{owner}"))
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("the keys of its maps are text").into()
}
