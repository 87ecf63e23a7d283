//! Where a store has what. `OWNER` is `<tenant>.<when it was created>`, so that a later tenant of the same name finds nothing.
//!
//! `SHELF` is `OWNER` for what belongs to the whole tenant, and `OWNER/KEY-SUBJECT` for what belongs to one subject. Edges
//! that know no subjects cannot parse the second, so they neither show nor run such items.
//!
//! | Name | Content |
//! |---|---|
//! | `index/SHELF/KIND.ID.UNTIL.REVISION` | nothing. It is written before all else of an item, and deleted last. That of a vector store ends with `.USED` |
//! | `files/SHELF/ID/data`, `about` | a file. It exists once it has the second |
//! | `jobs/SHELF/ID/order` | what its client has asked for, and how it has ended |
//! | `jobs/OWNER/ID/shared` | nothing. It is known to belong to the whole tenant, also after an older edge has rewritten its order |
//! | `jobs/SHELF/ID/log/N` | its entries, which are only ever created |
//! | `jobs/SHELF/ID/work/…` | a copy of its input, and the results of each entry, until it has ended |
//! | `responses/SHELF/ID/…` | a background response, like a job. `data` has its input for later requests |
//! | `files/SHELF/ID/in/STORE` | the directory of a vector store to which the file has been attached |
//! | `vector_stores/SHELF/ID/…` | a [vector store](vectors::names) |
//! | `indexings/SHELF/ID/…` | the job that indexes files for one, like a batch |
//! | `transcripts/OWNER/ID/data` | many [transcripts](crate::transcript) |
//! | `exports/OWNER/ID/…` | an export of transcripts, in the part of the store that agents read. It exists once it has `about` |
//! | `gpu_jobs/OWNER/ID/…` | a job on idle GPUs, in the same part. Agents write its checkpoints, logs and result, as long as it has `about` |
//! | `active/SHELF/ID`, `…/responses.ID`, `…/indexings.ID` | nothing. Edges look here for jobs to run |
//! | `active/edges/…` | the [lease](crate::lease) of each edge that runs jobs |
//! | `grace/OWNER` | the [grace period](crate::retention::Grace) of what a change has hidden |
//! | `sizes/OWNER/ID/N.BYTES` | nothing. The size of a job or vector store at its entry `N`, since it has too many objects to list them |

use crate::job::{self, Author};
use crate::{file, response};
use serde::{Deserialize, Serialize};
use std::hash::{Hash, Hasher};
use std::time::Duration;
use types::intent::{ErasureScope, Revision};
use types::{Owner, Principal, StoredId, UnixMs};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    File,
    Job,
    Response,
    VectorStore,
    /// A job that indexes one file, or a file batch.
    Indexing,
    /// One object with many.
    Transcripts,
    Export,
    GpuJob,
}

/// A file, a batch, a background response, a vector store or the job that fills one. Its stored form is its directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Item {
    pub owner: Owner,
    /// `None` if it belongs to the whole tenant.
    pub subject: Option<Principal>,
    pub kind: Kind,
    pub id: StoredId,
}

/// An item in the index. It may have several; the first that is due erases it, unless another has a later use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Marker {
    pub item: Item,
    pub until: UnixMs,
    /// The intent by which it was allowed.
    pub revision: Revision,
    /// For a vector store, the use from which its lifetime counts.
    pub used: Option<UnixMs>,
}

/// What a job takes in its store. The one with the highest number counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size {
    pub number: u64,
    pub bytes: u64,
}

types::text_enum! { Kind {
    File: "files",
    Job: "jobs",
    Response: "responses",
    VectorStore: "vector_stores",
    Indexing: "indexings",
    Transcripts: "transcripts",
    Export: "exports",
    GpuJob: "gpu_jobs",
} }

impl Kind {
    /// What clients call it.
    pub fn noun(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Job => "batch",
            Self::Response => "response",
            Self::VectorStore => "vector store",
            Self::Indexing => "file batch",
            Self::Transcripts => "transcripts",
            Self::Export => "export",
            Self::GpuJob => "job",
        }
    }

    pub fn prefix(self) -> &'static str {
        match self {
            Self::File => file::PREFIX,
            Self::Job => job::PREFIX,
            Self::Response => response::PREFIX,
            Self::VectorStore => vectors::call::PREFIX,
            Self::Indexing => vectors::call::BATCH_PREFIX,
            // No client sees their ids.
            Self::Transcripts | Self::Export | Self::GpuJob => "",
        }
    }

    /// The orders that erase it, besides those for all that its tenant has.
    pub fn scope(self) -> ErasureScope {
        match self {
            Self::File | Self::Job | Self::Response | Self::VectorStore | Self::Indexing => {
                ErasureScope::Files
            }
            Self::Transcripts | Self::Export => ErasureScope::Transcripts,
            Self::GpuJob => ErasureScope::Jobs,
        }
    }

    /// Whether all but its markers and sizes is below [`JOBS_PREFIX`](types::manifest::JOBS_PREFIX).
    pub fn is_for_agents(self) -> bool {
        matches!(self, Self::Export | Self::GpuJob)
    }

    fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == text)
    }
}

impl From<Item> for String {
    fn from(item: Item) -> Self {
        item.directory()
    }
}

impl TryFrom<String> for Item {
    type Error = &'static str;

    fn try_from(directory: String) -> Result<Self, Self::Error> {
        let parse = || {
            let kind = Kind::parse(directory.split('/').next()?)?;
            let (owner, subject, id) = on_shelf(&directory, kind.as_str())?;
            Some(Self { owner, subject, kind, id: id.parse().ok()? })
        };
        parse().ok_or("it is not the directory of an item")
    }
}

impl Hash for Item {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.id.hash(state);
    }
}

impl Item {
    pub fn directory(&self) -> String {
        format!("{}/{}/{}", self.kind, self.shelf(), self.id)
    }

    fn shelf(&self) -> String {
        shelf(&self.owner, self.subject)
    }

    /// Its id, as clients have it.
    pub fn public_id(&self) -> String {
        format!("{}{}", self.kind.prefix(), self.id)
    }

    /// The object that makes it exist.
    pub fn head(&self) -> String {
        self.name(match self.kind {
            Kind::File | Kind::VectorStore | Kind::Export | Kind::GpuJob => ABOUT,
            Kind::Transcripts => DATA,
            Kind::Job | Kind::Response | Kind::Indexing => ORDER,
        })
    }

    /// The directory of its [`Size`]s.
    pub fn sizes(&self) -> String {
        format!("{SIZES}/{}/{}", self.owner, self.id)
    }

    pub fn name(&self, name: &str) -> String {
        format!("{}/{name}", self.directory())
    }

    pub fn entry(&self, number: u64) -> String {
        self.name(&vectors::names::entry(number))
    }

    /// The results of an entry. They count only if this author has written it.
    pub fn part(&self, number: u64, author: Author, results: &str) -> String {
        self.name(&format!("{WORK}/{number:08}-{author:016x}.{results}"))
    }

    pub fn active(&self) -> String {
        match self.kind {
            Kind::Job => format!("{ACTIVE}/{}/{}", self.shelf(), self.id),
            kind => format!("{ACTIVE}/{}/{kind}.{}", self.shelf(), self.id),
        }
    }

    pub fn from_active(name: &str) -> Option<Self> {
        let (owner, subject, id) = on_shelf(name, ACTIVE)?;
        let (kind, id) = match id.split_once('.') {
            Some((kind, id)) => (Kind::parse(kind)?, id),
            None => (Kind::Job, id),
        };
        Some(Self { owner, subject, kind, id: id.parse().ok()? })
    }

    /// When it is gone at the latest, if its tenant keeps files for this long.
    pub fn end(&self, keep: Duration) -> UnixMs {
        match self.kind {
            Kind::File | Kind::Transcripts | Kind::Export => self.id.created() + keep,
            // A job outlives its window, in which it may still be running.
            Kind::Job | Kind::Response | Kind::Indexing => self.id.created() + keep + job::WINDOW,
            // Each use moves its end.
            Kind::VectorStore => UnixMs(u64::MAX),
            // It stays until an operator removes it.
            Kind::GpuJob => UnixMs(u64::MAX),
        }
    }
}

impl Marker {
    pub fn new(item: Item, until: UnixMs, revision: Revision) -> Self {
        let used = (item.kind == Kind::VectorStore).then(|| item.id.created());
        Self { item, until, revision, used }
    }

    pub fn name(&self) -> String {
        let Self { item: item @ Item { kind, id, .. }, until, revision, used } = self;
        let used = used.map(|used| format!(".{}", used.0)).unwrap_or_default();
        format!("{INDEX}/{}/{kind}.{id}.{}.{}{used}", item.shelf(), until.0, revision.0)
    }

    pub fn parse(name: &str) -> Option<Self> {
        let (owner, subject, rest) = on_shelf(name, INDEX)?;
        let [kind, id, until, revision, ref used @ ..] = Vec::from_iter(rest.split('.'))[..] else {
            return None;
        };
        let item = Item { owner, subject, kind: Kind::parse(kind)?, id: id.parse().ok()? };
        let used = match used {
            [] => None,
            [used] => Some(UnixMs(used.parse().ok()?)),
            _ => return None,
        };
        Some(Self {
            item,
            until: UnixMs(until.parse().ok()?),
            revision: Revision(revision.parse().ok()?),
            used,
        })
    }

    /// When its item is gone at the latest, if its tenant keeps files for this long.
    pub fn end(&self, keep: Duration) -> UnixMs {
        self.used.map_or_else(|| self.item.end(keep), |used| used + keep)
    }
}

impl Size {
    pub fn name(self, job: &Item) -> String {
        format!("{}/{}.{}", job.sizes(), self.number, self.bytes)
    }

    pub fn parse(name: &str) -> Option<(StoredId, Self)> {
        let mut parts = name.rsplit('/');
        let (number, bytes) = parts.next()?.split_once('.')?;
        Some((parts.next()?.parse().ok()?, Self { number: number.parse().ok()?, bytes: bytes.parse().ok()? }))
    }
}

pub fn shelf(owner: &Owner, subject: Option<Principal>) -> String {
    match subject {
        Some(subject) => format!("{owner}/{subject}"),
        None => owner.to_string(),
    }
}

/// Splits `DIRECTORY/SHELF/REST`.
fn on_shelf<'a>(name: &'a str, directory: &str) -> Option<(Owner, Option<Principal>, &'a str)> {
    let (owner, rest) = name.strip_prefix(directory)?.strip_prefix('/')?.split_once('/')?;
    let owner = Owner::parse(owner)?;
    match rest.split_once('/') {
        Some((subject, rest)) => Some((owner, Some(subject.parse().ok()?), rest)),
        None => Some((owner, None, rest)),
    }
}

/// The item that an object belongs to, for any name outside of the index.
pub fn id_in(name: &str) -> Option<StoredId> {
    name.split('/').skip(2).find_map(|part| part.rsplit('.').next()?.parse().ok())
}

/// Whose object or directory this is.
pub fn owner_in(name: &str) -> Option<Owner> {
    name.split('/').nth(1)?.parse().ok()
}

/// The number of the entry that a part claims to belong to.
pub fn number_of_part(name: &str) -> Option<u64> {
    name.rsplit_once('/')?.1.split_once('-')?.0.parse().ok()
}

/// The two kinds of results, in the order of [`State::files`](crate::job::State::files).
pub const RESULTS: [&str; 2] = ["output", "error"];
pub const FILES: &str = "files";
pub const INDEX: &str = "index";
pub const ACTIVE: &str = "active";
pub const GRACE: &str = "grace";
pub const SIZES: &str = "sizes";
pub const DATA: &str = "data";
pub const ABOUT: &str = "about";
pub const ORDER: &str = "order";
pub const SHARED: &str = "shared";
pub const WORK: &str = "work";
pub const INPUT: &str = "work/input";
pub const IN_VECTOR_STORES: &str = "in";
/// The subjects and users whose chats an export has. A job on an export has a copy.
pub const PERSONS: &str = "persons";
