//! Indexes one file: reads its text, has that [embedded](super::embed), and writes its text and its segment.

use super::embed;
use crate::Edge;
use crate::base::decision_log::Decision;
use crate::base::memory::CountedBytes;
use crate::base::origin::Origin;
use crate::base::origin::line::Line;
use crate::base::parse;
use crate::features::batches::jobs::journal::retry_until_available;
use crate::features::batches::jobs::{Job, Jobs, TenantTurns, tries};
use crate::features::batches::retention;
use crate::features::batches::stores::store::{Store, Unavailable};
use crate::features::batches::stores::vector_store::VectorStore;
use crate::features::guards::screen::results::ResultGuard;
use crate::features::tools::convert::{self, Unconverted};
use batch::names::{DATA, Item};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::SemaphorePermit;
use tokio::time::sleep;
use types::StoredId;
use usage::Record;
use vectors::catalog::{AttachmentId, Catalog, Failure, Indexed, Status};
use vectors::segment::Segment;

pub(super) struct Indexer<'a> {
    pub(super) edge: &'a Arc<Edge>,
    pub(super) job: &'a Job,
    pub(super) target: &'a VectorStore,
    pub(super) turns: Arc<TenantTurns>,
    /// How many of its files have a turn.
    working: AtomicUsize,
}

pub(super) struct EndedFile {
    pub(super) id: StoredId,
    pub(super) status: Status,
    pub(super) bills: Vec<Record>,
}

/// The work on one file. Its errors are the status with which it ends early.
pub(super) struct FileWork<'a> {
    pub(super) indexer: &'a Indexer<'a>,
    pub(super) id: AttachmentId,
    pub(super) bills: Vec<Record>,
    pub(super) counted: CountedBytes,
    turn: Option<Turn<'a>>,
}

/// Counts a file as working until this is dropped.
struct Turn<'a> {
    _permit: Option<SemaphorePermit<'a>>,
    working: &'a AtomicUsize,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.working.fetch_sub(1, Relaxed);
    }
}

impl<'a> Indexer<'a> {
    pub(super) fn new(jobs: &'a Jobs, job: &'a Job, target: &'a VectorStore) -> Self {
        let turns = jobs.turns_of(&job.item.owner.tenant);
        Self { edge: &jobs.edge, job, target, turns, working: AtomicUsize::new(0) }
    }

    pub(super) fn is_working(&self) -> bool {
        self.working.load(Relaxed) > 0
    }

    pub(super) async fn index(&self, file: &Item) -> EndedFile {
        let mut work = FileWork {
            turn: Some(self.take_turn().await),
            indexer: self,
            id: AttachmentId { file: file.id.clone(), job: self.job.item.id.clone() },
            bills: Vec::new(),
            counted: CountedBytes::none(self.edge.tenants.entry(&self.job.item.owner.tenant)),
        };
        let status = work.run(file).await.map_or_else(|status| status, Status::Completed);
        EndedFile { id: work.id.file, status, bills: work.bills }
    }

    async fn take_turn(&self) -> Turn<'_> {
        let permit = self.turns.files.acquire().await.ok();
        self.working.fetch_add(1, Relaxed);
        Turn { _permit: permit, working: &self.working }
    }

    pub(super) fn origin(&self, is_demand: bool) -> Origin {
        Origin::Job(Arc::new(Line::new(&self.job.item, &self.job.order, is_demand)))
    }
}

impl FileWork<'_> {
    async fn run(&mut self, file: &Item) -> Result<Indexed, Status> {
        let Indexer { job, target, .. } = *self.indexer;
        let tenant = &job.item.owner.tenant;
        let chunking = self.catalog().await?.files[&file.id].chunking;
        if retry_until_available(|| target.store.is_overfull(&target.item.owner)).await {
            return Err(Status::Failed(Failure::StorageFull));
        }
        let text = self.read_text(file).await?;
        let text = self.apply_rules(text).await?;
        let bytes = text.len();
        let cut = move || {
            (Vec::from_iter(chunking.cut(&text).take(Segment::CHUNKS_MAX + 1)), Arc::<str>::from(text))
        };
        let (chunks, text) = parse::work(tenant, bytes, cut).await;
        let failure = match chunks.len() {
            0 => Some(Failure::Empty),
            count if count > Segment::CHUNKS_MAX => Some(Failure::TooLarge),
            count => (!self.catalog().await?.has_room_for(count as u64)).then_some(Failure::TooManyChunks),
        };
        if let Some(failure) = failure {
            return Err(Status::Failed(failure));
        }
        let segment = embed::all(self, &text, chunks).await?;
        let chunks = segment.chunk_count() as u64;
        let segment = Bytes::from(parse::work(tenant, segment.bytes(), || segment.into_bytes()).await);
        let text = Bytes::from_owner(Arc::<[u8]>::from(text));
        let checksum = parse::read(tenant, &text, crc32fast::hash).await;
        let write = async |store: &Store, name: String, bytes: &Bytes| {
            let name = target.item.name(&name);
            retry_until_available(|| store.put(&name, bytes.clone())).await;
        };
        tokio::join!(
            write(&target.store, self.id.text(job.author), &text),
            write(target.vectors(), self.id.segment(job.author), &segment)
        );
        Ok(Indexed { author: job.author, chunks, bytes: (text.len() + segment.len()) as u64, checksum })
    }

    /// Fails if the file is no longer wanted. Its status then has no effect.
    pub(super) async fn catalog(&self) -> Result<Arc<Catalog>, Status> {
        let catalog = retry_until_available(|| self.indexer.target.catalog()).await;
        catalog.filter(|catalog| catalog.is_indexing(&self.id)).ok_or(Status::Cancelled)
    }

    async fn read_text(&mut self, file: &Item) -> Result<String, Status> {
        const GONE: Status = Status::Failed(Failure::Gone);
        let name = file.name(DATA);
        let (store, size) = retry_until_available(|| self.find(file)).await.ok_or(GONE)?;
        if size > FILE_BYTES_MAX {
            return Err(Status::Failed(Failure::TooLarge));
        }
        while !self.counted.grow_if_spare(WORKING_SIZE * size as usize) {
            sleep(MEMORY_CHECKED_EACH).await;
        }
        if size == 0 {
            return Ok(String::new());
        }
        let content = retry_until_available(|| store.get_range(&name, 0..size)).await.ok_or(GONE)?;
        match parse::read_at_cost(&file.owner.tenant, DECODING_COST, &content, vectors::text::decode).await {
            Some(text) => Ok(text),
            None => self.convert(&store, file, content).await,
        }
    }

    /// The rules of guards read the whole text, since a secret can lie across two chunks.
    async fn apply_rules(&mut self, mut text: String) -> Result<String, Status> {
        let Indexer { edge, job, .. } = *self.indexer;
        let mut failures = 0;
        loop {
            let decision = Decision::unlisted(job.item.owner.tenant.clone()).into();
            let masked = match edge.authorize_again(
                &tries::proof(edge, &job.order),
                self.indexer.origin(false),
                decision,
            ) {
                Ok(caller) if !caller.is_guarded(&edge.region) => return Ok(text),
                Ok(caller) => {
                    let copy;
                    (copy, text) = parse::work(&caller.tenant, text.len(), || (text.clone(), text)).await;
                    ResultGuard::default().apply_only_rules(edge, &caller, copy).await
                }
                Err(refusal) => Err(refusal),
            };
            match masked {
                Ok(text) => return Ok(text),
                Err(refusal) => {
                    let pause = tries::pause_after(&refusal, &mut failures, false, true);
                    self.wait(pause.ok_or(Status::Failed(Failure::Blocked))?).await;
                    self.catalog().await?;
                }
            }
        }
    }

    /// Leaves its turn to other files, whose keys may not be at their limits.
    pub(super) async fn wait(&mut self, pause: Duration) {
        self.turn = None;
        sleep(pause).await;
        self.turn = Some(self.indexer.take_turn().await);
    }

    /// The store that has the file, and its size.
    async fn find(&self, file: &Item) -> Result<Option<(Arc<Store>, u64)>, Unavailable> {
        let edge = self.indexer.edge;
        let mut found = Ok(None);
        for store in retention::keep(edge, file).iter().flat_map(|_| edge.stores.of_region(&file.id.region)) {
            match store.checked_size(&file.name(DATA)).await {
                Ok(Some(size)) => return Ok(Some((store, size))),
                Ok(None) => {}
                Err(unavailable) => found = Err(unavailable),
            }
        }
        found
    }

    async fn convert(&mut self, store: &Store, file: &Item, content: Bytes) -> Result<String, Status> {
        let Indexer { edge, job, .. } = *self.indexer;
        let filename = store.file(file).await.ok().flatten().map(|file| file.filename).unwrap_or_default();
        let mut failures = 0;
        loop {
            let proof = tries::proof(edge, &job.order);
            let (text, bill) =
                convert::to_text(edge, &proof, self.indexer.origin(false), &filename, &content).await;
            self.bills.extend(bill);
            let (pause, failure) = match text {
                Ok(text) => return Ok(text),
                Err(Unconverted::NoConverter) => (None, Failure::NotText),
                Err(Unconverted::Rejected) => (None, Failure::NotConverted),
                Err(Unconverted::Refused(it)) => {
                    (tries::pause_after(&it, &mut failures, false, true), Failure::OverLimit)
                }
                Err(Unconverted::Unreachable) => {
                    failures += 1;
                    (tries::pause_after_failures(failures), Failure::NotConverted)
                }
            };
            self.wait(pause.ok_or(Status::Failed(failure))?).await;
            self.catalog().await?;
        }
    }
}

/// About OpenAI's five million tokens.
const FILE_BYTES_MAX: u64 = 20 << 20;
/// How many times its size a file takes while it is indexed, with a usual embedder. The largest fits into a tenant's share.
const WORKING_SIZE: usize = 5;
/// Guessing an encoding takes this many times as long as parsing JSON.
const DECODING_COST: usize = 16;
const MEMORY_CHECKED_EACH: Duration = Duration::from_millis(250);
