//! Where a store has what. `OWNER` is `<tenant>.<when it was created>`, so that a later tenant of the same name finds nothing.
//!
//! `SHELF` is `OWNER` for what belongs to the whole tenant, and `OWNER/KEY-SUBJECT` for what belongs to one subject. Edges
//! that know no subjects cannot parse the second, so they neither show nor run such items.
//!
//! | Name | Content |
//! |---|---|
//! | `index/SHELF/KIND.ID.UNTIL.REVISION` | nothing. It is written before all else of a file or job, and deleted last |
//! | `files/SHELF/ID/data`, `about` | a file. It exists once it has the second |
//! | `jobs/SHELF/ID/order` | what its client has asked for, and how it has ended |
//! | `jobs/OWNER/ID/shared` | nothing. It is known to belong to the whole tenant, also after an older edge has rewritten its order |
//! | `jobs/SHELF/ID/log/N` | its entries, which are only ever created |
//! | `jobs/SHELF/ID/work/…` | a copy of its input, and the results of each entry, until it has ended |
//! | `responses/SHELF/ID/…` | a background response, like a job. `data` has its input for later requests |
//! | `active/SHELF/ID`, `…/responses.ID` | nothing. Edges look here for jobs to run |
//! | `active/edges/…` | the [lease](crate::lease) of each edge that runs jobs |
//! | `grace/OWNER` | the [grace period](crate::retention::Grace) of what a change has hidden |
//! | `sizes/OWNER/ID/N.BYTES` | nothing. The size of a job at its entry `N`, since it has too many objects to list them |

use crate::job::{self, Author};
use crate::{file, response};
use std::hash::{Hash, Hasher};
use std::time::Duration;
use types::intent::Revision;
use types::{Owner, Principal, StoredId, UnixMs};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    File,
    Job,
    Response,
}

/// A file, a batch or a background response.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item {
    pub owner: Owner,
    /// `None` if it belongs to the whole tenant.
    pub subject: Option<Principal>,
    pub kind: Kind,
    pub id: StoredId,
}

/// An item in the index. It may have several; the first that is due erases it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Marker {
    pub item: Item,
    pub until: UnixMs,
    /// The intent by which it was allowed.
    pub revision: Revision,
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
} }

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
        let prefix = match self.kind {
            Kind::File => file::PREFIX,
            Kind::Job => job::PREFIX,
            Kind::Response => response::PREFIX,
        };
        format!("{prefix}{}", self.id)
    }

    /// The object that makes it exist.
    pub fn head(&self) -> String {
        self.name(if self.kind == Kind::File { ABOUT } else { ORDER })
    }

    /// The directory of its [`Size`]s.
    pub fn sizes(&self) -> String {
        format!("{SIZES}/{}/{}", self.owner, self.id)
    }

    pub fn name(&self, name: &str) -> String {
        format!("{}/{name}", self.directory())
    }

    pub fn entry(&self, number: u64) -> String {
        self.name(&format!("log/{number:08}"))
    }

    /// The results of an entry. They count only if this author has written it.
    pub fn part(&self, number: u64, author: Author, results: &str) -> String {
        self.name(&format!("{WORK}/{number:08}-{author:016x}.{results}"))
    }

    pub fn active(&self) -> String {
        format!(
            "{ACTIVE}/{}/{}{}",
            self.shelf(),
            if self.kind == Kind::Response { RESPONSE } else { "" },
            self.id
        )
    }

    pub fn from_active(name: &str) -> Option<Self> {
        let (owner, subject, id) = on_shelf(name, ACTIVE)?;
        let (kind, id) = id.strip_prefix(RESPONSE).map_or((Kind::Job, id), |id| (Kind::Response, id));
        Some(Self { owner, subject, kind, id: id.parse().ok()? })
    }

    /// When it is gone at the latest, if its tenant keeps files for this long.
    pub fn end(&self, keep: Duration) -> UnixMs {
        // A job outlives its window, in which it may still be running.
        self.id.created() + keep + if self.kind == Kind::File { Duration::ZERO } else { job::WINDOW }
    }
}

impl Marker {
    pub fn name(&self) -> String {
        let Self { item: item @ Item { kind, id, .. }, until, revision } = self;
        format!("{INDEX}/{}/{kind}.{id}.{}.{}", item.shelf(), until.0, revision.0)
    }

    pub fn parse(name: &str) -> Option<Self> {
        let (owner, subject, rest) = on_shelf(name, INDEX)?;
        let [kind, id, until, revision] = Vec::from_iter(rest.split('.'))[..] else { return None };
        let kind = Kind::ALL.into_iter().find(|it| it.as_str() == kind)?;
        let item = Item { owner, subject, kind, id: id.parse().ok()? };
        Some(Self { item, until: UnixMs(until.parse().ok()?), revision: Revision(revision.parse().ok()?) })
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
    name.split('/').skip(2).find_map(|part| part.strip_prefix(RESPONSE).unwrap_or(part).parse().ok())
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
const RESPONSE: &str = "responses.";
