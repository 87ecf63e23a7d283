//! How an edge shows that it lives, for all its jobs in a store at once.
//!
//! Every few seconds it writes `active/edges/SESSION.GENERATION.BEAT`, and deletes the one before. So the list in which
//! edges look for jobs also says whose runners live, whatever those are writing or waiting for. A lease only says when to
//! try a takeover: the entries of a job decide it.

use crate::job::Author;
use std::collections::BTreeMap;
use std::time::Duration;
use types::StoredId;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseName {
    /// Random for each process.
    pub session: u64,
    pub beat: u64,
    /// It changes with the content, so that readers fetch that only then.
    pub generation: u64,
}

/// The content of a lease: its jobs, and the author of their entries.
pub type LeasedJobs = BTreeMap<StoredId, Author>;

/// The leases of other edges, as one edge has seen them. Times are since any start.
#[derive(Debug, Default)]
pub struct Leases(BTreeMap<u64, Seen>);

#[derive(Debug)]
struct Seen {
    name: LeaseName,
    since: Duration,
    /// The generation that has been fetched.
    content: Option<(u64, LeasedJobs)>,
}

impl LeaseName {
    pub fn name(self) -> String {
        format!("{DIRECTORY}{:016x}.{}.{}", self.session, self.generation, self.beat)
    }

    pub fn parse(name: &str) -> Option<Self> {
        let [session, generation, beat] = Vec::from_iter(name.strip_prefix(DIRECTORY)?.split('.'))[..] else {
            return None;
        };
        let session = u64::from_str_radix(session, 16).ok()?;
        Some(Self { session, beat: beat.parse().ok()?, generation: generation.parse().ok()? })
    }
}

impl Leases {
    /// Takes the leases of one list. Returns those whose content has to be fetched.
    pub fn follow(&mut self, listed: &[LeaseName], now: Duration) -> Vec<LeaseName> {
        self.0.retain(|session, _| listed.iter().any(|name| name.session == *session));
        for name in listed {
            let seen = self.0.entry(name.session).or_insert(Seen { name: *name, since: now, content: None });
            if seen.name < *name {
                seen.name = *name;
                seen.since = now;
            }
        }
        let is_outdated =
            |seen: &&Seen| seen.content.as_ref().is_none_or(|(it, _)| *it != seen.name.generation);
        self.0.values().filter(is_outdated).map(|seen| seen.name).collect()
    }

    pub fn fetched(&mut self, name: LeaseName, jobs: LeasedJobs) {
        if let Some(seen) = self.0.get_mut(&name.session) {
            seen.content = Some((name.generation, jobs));
        }
    }

    /// The runner of a job by the newest lease that has it, and when that last changed.
    pub fn runner(&self, job: &StoredId) -> Option<(Author, Duration)> {
        let of = |seen: &Seen| Some((*seen.content.as_ref()?.1.get(job)?, seen.since));
        self.0.values().filter_map(of).max_by_key(|(_, since)| *since)
    }

    /// Whether the edge of this lease has written no other since then.
    pub fn is_silent_since(&self, name: LeaseName, then: Duration) -> bool {
        self.0.get(&name.session).is_some_and(|seen| seen.since <= then)
    }
}

/// Edges of earlier releases cannot parse this as a job.
const DIRECTORY: &str = "active/edges/";
