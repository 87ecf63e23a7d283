//! Writes an export of one tenant's transcripts to one of its stores. That may take minutes, so it runs by itself, and the
//! operator asks how far it is.

use super::stock;
use crate::Edge;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::features::batches::retention;
use crate::features::batches::stores::account::Room;
use crate::features::batches::stores::store::{Store, Unavailable, Upload};
use batch::export::{CARD, CARD_FILE, Exported, FILE};
use batch::names::{Item, Kind, Marker, PERSONS, Size};
use batch::totals::Totals;
use parking_lot::Mutex;
use ring::digest::{Context, SHA256};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use types::access::Digest;
use types::admin::transcripts::{Export, ExportState, LeftOut, NewExport};
use types::intent::{ExportName, ModelFile};
use types::manifest::{INPUT_DIRECTORY, INPUT_MANIFEST, ListedFile, Manifest};
use types::{ModelVersion, Owner, RegionName, StoredId};

/// The latest exports of this edge, the oldest first.
#[derive(Default)]
pub(crate) struct Exports(Mutex<VecDeque<(ExportName, ExportState)>>);

/// Why there is no export, for its operator.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExportError {
    #[error("the tenant keeps no transcripts in {0}")]
    NotKept(RegionName),
    #[error("the cluster has no region {0}")]
    NoRegion(RegionName),
    #[error("this edge runs {RUNNING_MAX} exports already; try again when one has ended")]
    Busy,
    #[error(
        "no complete chat matches; {} were cut off by max_tokens, {} are incomplete and {} unreadable",
        .0.truncated, .0.incomplete, .0.unreadable
    )]
    Empty(LeftOut),
    #[error("transcripts of the tenant were erased or hidden while it ran; start it again")]
    Erased,
    #[error("the tenant has no room for it in its store; remove other exports, or choose a shorter time")]
    Full,
    #[error(transparent)]
    Store(#[from] Unavailable),
}

struct Running {
    edge: Arc<Edge>,
    wanted: Arc<NewExport>,
    store: Arc<Store>,
    marker: Marker,
}

/// What has been written so far.
struct Progress {
    exported: Exported,
    of_all: blake3::Hasher,
    of_cases: Context,
}

impl From<Refusal> for ExportError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::StorageFull(_) => Self::Full,
            other => Unavailable::new(other.to_string()).into(),
        }
    }
}

impl Exports {
    pub(crate) fn begin(
        self: &Arc<Self>,
        edge: &Arc<Edge>,
        wanted: NewExport,
    ) -> Result<ExportName, ExportError> {
        // In this order, so that an erasure either covers the export or is known while it is made.
        let revision = edge.stores.revision();
        let not_kept = |region: &RegionName| ExportError::NotKept(region.clone());
        let owner = edge.tenants.owner_named(&wanted.tenant).ok_or_else(|| not_kept(&edge.region))?;
        let region = wanted.region.as_ref().unwrap_or(&edge.region);
        let store = edge.stores.current(region)?.ok_or_else(|| ExportError::NoRegion(region.clone()))?;
        // The chats pass through this edge's memory.
        let keep = |region| retention::standing(edge, &owner, region).rule?.keep_transcripts;
        keep(&edge.region).ok_or_else(|| not_kept(&edge.region))?;
        let keep = keep(region).ok_or_else(|| not_kept(region))?;
        let name = ExportName { owner: owner.clone(), id: retention::new_id(edge, region) };
        let item = Item { owner, subject: None, kind: Kind::Export, id: name.id.clone() };
        let marker = Marker::new(item.clone(), item.end(keep), revision);
        self.add(name.clone())?;
        let running = Running { edge: edge.clone(), wanted: wanted.into(), store, marker };
        let exports = self.clone();
        tokio::spawn(async move {
            let state = match running.run().await {
                Ok(export) => ExportState::Done(export.into()),
                Err(error) => ExportState::Failed(error.to_string()),
            };
            if let Some((_, known)) = exports.0.lock().iter_mut().find(|(name, _)| name.id == item.id) {
                *known = state;
            }
        });
        Ok(name)
    }

    pub(crate) fn state(&self, name: &ExportName) -> Option<ExportState> {
        self.0.lock().iter().find(|(known, _)| known == name).map(|(_, state)| state.clone())
    }

    fn add(&self, name: ExportName) -> Result<(), ExportError> {
        let mut all = self.0.lock();
        if all.iter().filter(|(_, state)| *state == ExportState::Running).count() >= RUNNING_MAX {
            return Err(ExportError::Busy);
        }
        if all.len() >= KEPT_MAX
            && let Some(ended) = all.iter().position(|(_, state)| *state != ExportState::Running)
        {
            all.remove(ended);
        }
        all.push_back((name, ExportState::Running));
        Ok(())
    }
}

impl Running {
    async fn run(&self) -> Result<Export, ExportError> {
        let Self { store, marker: marker @ Marker { item, .. }, .. } = self;
        let mut room = store.make_room(item, 0).await?;
        store.mark(item, marker.until, marker.revision).await?;
        let written = self.write(&mut room).await;
        match &written {
            Ok(export) => room.used(export.bytes),
            // A write without a response may still arrive, so its marker stays to have it erased in time.
            Err(ExportError::Store(_)) => drop(store.erase(item).await),
            Err(_) => {
                store.erase(item).await?;
                store.delete(&marker.name()).await?;
            }
        }
        written
    }

    async fn write(&self, room: &mut Room) -> Result<Export, ExportError> {
        let Self { edge, wanted, store, marker: marker @ Marker { item, .. } } = self;
        let home = store.for_kind(item.kind);
        let mut upload = home.upload(&stock::data_of(item)).await?;
        let copied = self.copy(&mut upload, room).await;
        let Progress { exported, of_all, of_cases } = upload.end(copied).await?;
        let Exported { chats, bytes, left_out, persons, cases, cases_bytes } = exported;
        let file = ListedFile { bytes, blake3: Digest(of_all.finalize().into()) };
        let card =
            ListedFile { bytes: CARD.len() as u64, blake3: Digest(blake3::hash(CARD.as_bytes()).into()) };
        let files = [(FILE.to_owned(), file), (CARD_FILE.to_owned(), card)].into();
        let manifest = Manifest { directory: INPUT_DIRECTORY.to_owned(), files };
        let digest =
            ModelVersion::from_digest(of_cases.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"));
        let export = Export {
            name: ExportName { owner: item.owner.clone(), id: item.id.clone() },
            model: wanted.model.clone(),
            chats,
            bytes,
            left_out,
            unread_regions: unread_regions(edge, &item.owner),
            cases,
            cases_file: ModelFile { bytes: cases_bytes, digest },
            expires_unix_ms: marker.until,
            location: store.url_of(item),
        };
        store.note_size(item, Size { number: 0, bytes }, 0).await?;
        home.put(&item.name(PERSONS), proto::json::text(&persons)).await?;
        home.put(&item.name(&format!("{INPUT_DIRECTORY}/{CARD_FILE}")), CARD).await?;
        home.put(&item.name(INPUT_MANIFEST), proto::json::text(&manifest)).await?;
        home.put(&item.head(), proto::json::text(&export)).await?;
        let erased = edge.stores.orders().persons_erased_after(&item.owner, marker.revision);
        if erased.iter().any(|person| persons.contains(person)) {
            return Err(ExportError::Erased);
        }
        self.check_allowed().map(|()| export)
    }

    async fn copy(&self, upload: &mut Upload<'_>, room: &mut Room) -> Result<Progress, ExportError> {
        let mut progress = Progress {
            exported: Exported::default(),
            of_all: blake3::Hasher::new(),
            of_cases: Context::new(&SHA256),
        };
        for (store, Marker { item, revision, .. }) in self.sources().await?.into_values() {
            self.check_allowed()?;
            let Some(object) = store.get(&item.head()).await? else { continue };
            let erased = self.edge.stores.orders().persons_erased_after(&item.owner, revision);
            let wanted = self.wanted.clone();
            let bytes = object.len();
            let convert = move || {
                let cases_before = progress.exported.cases_bytes;
                let lines = progress.exported.add(&object, &wanted, |person| erased.contains(&person));
                progress.of_all.update(&lines);
                progress.of_cases.update(&lines[..(progress.exported.cases_bytes - cases_before) as usize]);
                (progress, lines)
            };
            let lines;
            (progress, lines) = parse::aside(&item.owner.tenant, bytes, convert).await;
            room.add(Totals::from_bytes(lines.len() as u64)).await?;
            upload.write(&lines).await?;
        }
        if progress.exported.chats == 0 {
            Err(ExportError::Empty(progress.exported.left_out))
        } else {
            Ok(progress)
        }
    }

    /// The objects that may have wanted chats, by age. One that an operator has copied to another store counts once.
    async fn sources(&self) -> Result<BTreeMap<StoredId, (Arc<Store>, Marker)>, Unavailable> {
        let Self { edge, wanted, marker: Marker { item, .. }, .. } = self;
        let mut sources = BTreeMap::new();
        for store in
            edge.stores.in_use().into_iter().filter(|store| is_kept_in(edge, &item.owner, &store.region))
        {
            let markers = stock::allowed(edge, &store, &item.owner, Kind::Transcripts).await?;
            // An object is younger than its chats.
            for marker in markers.into_iter().filter(|it| Some(it.item.id.created()) >= wanted.from_unix_ms) {
                sources.entry(marker.item.id.clone()).or_insert((store.clone(), marker));
            }
        }
        Ok(sources)
    }

    fn check_allowed(&self) -> Result<(), ExportError> {
        let Self { edge, store, marker, .. } = self;
        let owner = &marker.item.owner;
        let is_allowed = retention::standing(edge, owner, &store.region).allows(marker, edge.clock.wall());
        if is_allowed && is_kept_in(edge, owner, &edge.region) { Ok(()) } else { Err(ExportError::Erased) }
    }
}

fn is_kept_in(edge: &Edge, owner: &Owner, region: &RegionName) -> bool {
    retention::standing(edge, owner, region).rule.is_some_and(|rule| rule.keep_transcripts.is_some())
}

fn unread_regions(edge: &Edge, owner: &Owner) -> Vec<RegionName> {
    let mut regions = edge.stores.regions();
    regions.retain(|region| is_kept_in(edge, owner, region) && edge.stores.current(region).is_err());
    regions
}

/// Each holds up to three parts of its upload, and one object.
const RUNNING_MAX: usize = 2;
/// Operators fetch a result within a second.
const KEPT_MAX: usize = 32;
