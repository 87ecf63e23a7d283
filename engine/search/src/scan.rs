//! Answers a query, from the vector stores that it has in memory or loads for it.

use crate::loaded::Loaded;
use crate::objects::{Objects, ReadError};
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use object_store::path::Path;
use outbound::store::Connected;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use types::destination::StoreUrl;
use types::error::chain;
use vectors::catalog::AttachmentId;
use vectors::query::{Hit, Query, Reply, Searched};
use vectors::rank::{self, Ranked};
use vectors::segment::Segment;

pub(crate) struct Scanner {
    /// By their URLs.
    stores: Cache<String, Connected>,
    /// By URL and directory.
    vector_stores: Cache<(String, String), LoadedWithKib>,
}

type LoadedWithKib = (Arc<Mutex<Loaded>>, u32);

impl Scanner {
    pub(crate) fn new() -> Self {
        let vector_stores = Cache::builder()
            .max_capacity(MEMORY_BYTES_MAX >> 10)
            .weigher(|_, (_, kib): &(_, u32)| *kib)
            .eviction_policy(EvictionPolicy::lru())
            .time_to_idle(KEPT_FOR);
        Self { stores: Cache::new(STORES_MAX), vector_stores: vector_stores.build() }
    }

    /// Frees the vectors of what has been deleted, also on a replica that gets no more searches.
    pub(crate) fn forget_unused(&self) {
        self.vector_stores.run_pending_tasks();
    }

    pub(crate) async fn answer(&self, query: Query) -> Reply {
        self.hits(query).await.map_or_else(Reply::from, Reply::Hits)
    }

    async fn hits(&self, query: Query) -> Result<Vec<Hit>, ReadError> {
        let mut files = Vec::new();
        for (at, searched) in query.vector_stores.iter().enumerate() {
            files.extend(
                self.segments(&query, searched).await?.into_iter().map(|(id, segment)| (at, id, segment)),
            );
        }
        let fits = |segment: &Segment| {
            query.questions.iter().all(|it| it.vector.dimensions() == segment.dimensions())
        };
        if let Some((_, id, _)) = files.iter().find(|(.., segment)| !fits(segment)) {
            return Err(ReadError::Lacks(format!("{}: its vectors have another size", id.directory())));
        }
        let scan = move || {
            let segments = Vec::from_iter(files.iter().map(|(.., segment)| &**segment));
            let hit = |Ranked { segment, span, cosine }| {
                let (vector_store, id, _) = &files[segment];
                Hit { vector_store: *vector_store, attachment: id.clone(), span, cosine }
            };
            rank::best(&segments, &query.questions, query.weights).into_iter().map(hit).collect()
        };
        spawn_blocking(scan).await.map_err(|error| ReadError::Store(error.to_string()))
    }

    /// Searches of one vector store wait for each other only while it is read, so that it is read once.
    async fn segments(
        &self,
        query: &Query,
        Searched { directory, position }: &Searched,
    ) -> Result<Vec<(AttachmentId, Arc<Segment>)>, ReadError> {
        let (store, prefix) = self.connect(&query.store).await?;
        let directory_in_store =
            Path::from_iter(prefix.parts().chain(Path::from(directory.as_str()).parts()));
        let objects = Objects { store, directory: directory_in_store };
        let key = (query.store.clone(), directory.clone());
        let (shared, kib) = self.vector_stores.get_with(key.clone(), || (Arc::default(), 1));
        let mut loaded = shared.lock().await;
        let segments = loaded.segments(&objects, *position, query.filter.as_ref()).await;
        let kib_now = u32::try_from(loaded.bytes().div_ceil(1 << 10)).unwrap_or(u32::MAX);
        if kib_now != kib {
            self.vector_stores.insert(key, (shared.clone(), kib_now));
        }
        segments
    }

    async fn connect(&self, url: &str) -> Result<Connected, ReadError> {
        if let Some(connected) = self.stores.get(url) {
            return Ok(connected);
        }
        let failed = |error: &dyn std::error::Error| ReadError::Store(chain(error));
        let parsed: StoreUrl = url.parse().map_err(|error| failed(&error))?;
        let opened = spawn_blocking(move || outbound::store::open_at(&parsed)).await;
        let connected = opened.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
        self.stores.insert(url.to_owned(), connected.clone());
        Ok(connected)
    }
}

/// For the vector stores that a replica keeps between searches. The largest one has about 1 GiB at 3,072 dimensions.
pub const MEMORY_BYTES_MAX: u64 = 2 << 30;
const KEPT_FOR: Duration = Duration::from_mins(10);
/// A region has one, and a few former ones.
const STORES_MAX: u64 = 32;
