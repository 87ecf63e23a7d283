//! Counts what each tenant has in a store, before it is written.
//!
//! Counting takes three lists of all that the tenant has. So an edge adds its own writes to its last count. It counts again
//! beside a call: after a minute for each page that the last count took, or after it has added much. A call waits for that
//! only if it would be rejected otherwise.

use super::store::{PAGE, Store, Unavailable, Writing};
use crate::base::parse;
use crate::base::refusal::Refusal;
use batch::names::{FILES, Item, Kind, SIZES, Size};
use batch::totals::{RUNNING_BYTES_MAX, Totals};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use types::Owner;

/// What one tenant has in one store, as far as this edge knows.
#[derive(Default)]
pub(super) struct Account {
    /// Locked while the store is listed.
    counting: tokio::sync::Mutex<()>,
    state: Mutex<AccountState>,
}

#[derive(Default)]
struct AccountState {
    counted: Totals,
    /// When that count ended, and how long it took.
    counted_at: Option<(Instant, Duration)>,
    /// This edge has erased something since that count began.
    is_too_high: bool,
    /// What this edge has written since.
    added: Totals,
    /// The part of that which a running count will include.
    added_before_count: Totals,
    /// What it has admitted, and is still writing.
    promised: Totals,
}

/// Room for one new item. It counts from before the item is written, and is given back unless it is [used](Self::used).
pub(crate) struct Room {
    store: Arc<Store>,
    owner: Owner,
    account: Arc<Account>,
    kind: Kind,
    promised: Totals,
}

impl AccountState {
    fn totals(&self) -> Totals {
        self.counted + self.added + self.promised
    }

    fn is_outdated(&self) -> bool {
        let pages = u32::try_from((self.counted.items + self.counted.transcripts) / PAGE as u64 + 1)
            .unwrap_or(u32::MAX);
        self.added.is_much() || self.counted_at.is_none_or(|(at, _)| at.elapsed() > COUNTED_EACH * pages)
    }

    /// A tenant that keeps sending to a full store must not keep that busy with lists.
    fn may_be_counted_again(&self) -> bool {
        self.is_too_high || self.counted_at.is_none_or(|(at, took)| at.elapsed() > took * 10)
    }
}

impl Store {
    pub(crate) async fn make_room(self: &Arc<Self>, item: &Item, bytes: u64) -> Result<Room, Refusal> {
        let mut room = Room {
            store: self.clone(),
            owner: item.owner.clone(),
            account: self.account(&item.owner),
            kind: item.kind,
            promised: Totals::default(),
        };
        room.add(Totals::one(item.kind) + Totals::from_bytes(bytes)).await?;
        Ok(room)
    }

    /// Writes the size of a job, for the counts of all edges. `added_bytes` is what no [`Room`] has covered.
    pub(crate) async fn note_size(
        &self,
        job: &Item,
        size: Size,
        added_bytes: u64,
    ) -> Result<(), Unavailable> {
        self.put(&size.name(job), Bytes::new()).await?;
        self.note_added(&job.owner, Totals::from_bytes(added_bytes));
        Ok(())
    }

    /// The same for a job that has ended. Its earlier sizes would only make each count longer.
    pub(crate) async fn note_last_size(&self, job: &Item, size: Size) -> Result<(), Unavailable> {
        self.note_size(job, size, size.bytes).await?;
        for (name, _) in self.list_if(&job.sizes(), |name| name != size.name(job)).await? {
            self.delete(&name).await?;
        }
        Ok(())
    }

    /// The same for a vector store. Several edges write its sizes, so each deletes only those before its own.
    pub(crate) async fn replace_size(
        &self,
        item: &Item,
        size: Size,
        added_bytes: u64,
    ) -> Result<(), Unavailable> {
        self.note_size(item, size, added_bytes).await?;
        let is_earlier = |name: &str| Size::parse(name).is_some_and(|(_, other)| other < size);
        for (name, _) in self.list_if(&item.sizes(), is_earlier).await? {
            self.delete(&name).await?;
        }
        Ok(())
    }

    /// Counts what a job has written.
    pub(crate) fn note_added(&self, owner: &Owner, added: Totals) {
        let account = self.account(owner);
        let mut state = account.state.lock();
        state.added = state.added + added;
    }

    pub(crate) fn note_erased(&self, owner: &Owner) {
        if let Some(account) = self.accounts.get(&owner.to_string()) {
            account.state.lock().is_too_high = true;
        }
    }

    /// Whether the tenant has so much that its batches must stop.
    pub(crate) async fn is_overfull(&self, owner: &Owner) -> Result<bool, Unavailable> {
        let account = self.account(owner);
        let is_overfull = |state: &AccountState| state.totals().bytes > RUNNING_BYTES_MAX;
        self.count_if(owner, &account, |state| state.is_outdated() || is_overfull(state)).await?;
        Ok(is_overfull(&account.state.lock()))
    }

    fn account(&self, owner: &Owner) -> Arc<Account> {
        self.accounts.get_with(owner.to_string(), Arc::default)
    }

    /// Starts a count if one is due. The first count of a small account ends before this returns.
    async fn count_beside(self: &Arc<Self>, owner: &Owner, account: &Arc<Account>) {
        if !account.state.lock().is_outdated() || account.counting.try_lock().is_err() {
            return;
        }
        let is_first = account.state.lock().counted_at.is_none();
        let store = self.clone();
        let owner = owner.clone();
        let account = account.clone();
        let count =
            tokio::spawn(async move { store.count_if(&owner, &account, AccountState::is_outdated).await });
        if is_first {
            let _ = tokio::time::timeout(FIRST_COUNT_WAIT, count).await;
        }
    }

    async fn count_if(
        &self,
        owner: &Owner,
        account: &Account,
        is_due: impl Fn(&AccountState) -> bool,
    ) -> Result<(), Unavailable> {
        if !is_due(&account.state.lock()) {
            return Ok(());
        }
        let _counting = account.counting.lock().await;
        // Another call may have counted meanwhile.
        if !is_due(&account.state.lock()) {
            return Ok(());
        }
        let added_before = {
            let mut state = account.state.lock();
            state.is_too_high = false;
            state.added_before_count = state.added;
            state.added
        };
        let began = Instant::now();
        let counted = self.count(owner).await?;
        let mut state = account.state.lock();
        state.counted = counted;
        state.counted_at = Some((Instant::now(), began.elapsed()));
        state.added = state.added - added_before;
        state.added_before_count = Totals::default();
        Ok(())
    }

    async fn count(&self, owner: &Owner) -> Result<Totals, Unavailable> {
        let sizes = self.list(&format!("{SIZES}/{owner}")).await?;
        let markers = self.markers(owner).await?;
        let mut files = self.list(&format!("{FILES}/{owner}")).await?;
        if markers.iter().any(|marker| marker.item.kind == Kind::Transcripts) {
            files.extend(self.list(&format!("{}/{owner}", Kind::Transcripts)).await?);
        }
        let bytes = (sizes.len() + markers.len() + files.len()) * size_of::<Totals>();
        let sum = move || Totals::from_lists(&sizes, &markers, &files);
        let (totals, erased) = parse::in_turn(&owner.tenant, bytes, sum).await;
        for id in erased.into_iter().take(TIDIED_MAX) {
            self.delete_all(&Item { owner: owner.clone(), subject: None, kind: Kind::Job, id }.sizes())
                .await?;
        }
        Ok(totals)
    }
}

impl Room {
    pub(crate) fn bytes(&self) -> u64 {
        self.promised.bytes
    }

    pub(crate) async fn add(&mut self, more: Totals) -> Result<(), Refusal> {
        let Self { store, owner, account, kind, promised } = self;
        let exceeded = |state: &AccountState| (state.totals() + more).exceeded(*kind);
        store.count_beside(owner, account).await;
        // What it has added since a count that is still running must not grow without a bound.
        let is_due = |state: &AccountState| {
            (state.added - state.added_before_count).is_much()
                || exceeded(state).is_some() && state.may_be_counted_again()
        };
        store.count_if(owner, account, is_due).await?;
        {
            let mut state = account.state.lock();
            if let Some(bound) = exceeded(&state) {
                return Err(Refusal::StorageFull(bound));
            }
            state.promised = state.promised + more;
        }
        *promised = *promised + more;
        let of_others = store.promised_bytes.fetch_add(more.bytes, Relaxed);
        Ok(store.check_disk(of_others + more.bytes, Writing::New).await?)
    }

    /// The item has been written, with this size.
    pub(crate) fn used(self, bytes: u64) {
        self.store.note_added(&self.owner, Totals { bytes, ..self.promised });
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        let mut state = self.account.state.lock();
        state.promised = state.promised - self.promised;
        self.store.promised_bytes.fetch_sub(self.promised.bytes, Relaxed);
    }
}

const COUNTED_EACH: Duration = Duration::from_secs(60);
const FIRST_COUNT_WAIT: Duration = Duration::from_millis(500);
/// A client may wait for a count, so each deletes only a few of the sizes that are left over.
const TIDIED_MAX: usize = 16;
