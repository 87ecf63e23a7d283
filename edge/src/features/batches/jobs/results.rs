//! Ends a batch: joins the results of its entries into a file of outputs and a file of errors.

use super::journal::{Journal, retry_until_available};
use super::{Job, Left};
use crate::Edge;
use crate::base::memory::CountedBytes;
use crate::base::parse;
use crate::features::batches::retention;
use crate::features::batches::stores::store::{Unavailable, Upload, Writing, chunks};
use batch::file::{self, File};
use batch::intact::IntactLines;
use batch::job::{Loss, State, Status};
use batch::lines::Fault;
use batch::names::{DATA, Item, Kind, RESULTS, WORK, number_of_part};
use batch::totals::Totals;
use types::UnixMs;

/// The stored results of one of the two files.
struct Parts<'a> {
    edge: &'a Edge,
    job: &'a Job,
    state: &'a State,
    /// One of [`RESULTS`].
    kind: &'static str,
}

#[derive(Default)]
struct Joined {
    lines: u32,
    bytes: u64,
}

#[derive(Debug, thiserror::Error)]
enum Unjoined {
    #[error("it has {0} lines")]
    Short(u32),
    #[error(transparent)]
    Store(#[from] Unavailable),
}

pub(super) async fn finalize(journal: &mut Journal<'_>) -> Result<(), Left> {
    let Journal { edge, job, .. } = *journal;
    let state = &journal.state.clone();
    let [outputs, errors] = RESULTS.map(|kind| Parts { edge, job, state, kind });
    // The lost entry may have had results, which are billed.
    if state.has_lost(Loss::Progress) {
        let completed = journal.beside(retry_until_available(|| outputs.join(None))).await?;
        let failed = journal.beside(retry_until_available(|| errors.join(None))).await?;
        journal.state.completed = state.completed.max(completed.lines);
        journal.state.failed = state.failed.max(failed.lines);
    }
    let new_id = |_| retention::new_id(edge, &job.store.region);
    let ids = journal.state.files.get_or_insert_with(|| RESULTS.map(new_id)).clone();
    journal.state.advance(Status::Finalizing, edge.clock.wall());
    journal.commit(Vec::new()).await?;
    let keep = retention::keep(edge, &job.item).ok_or(Left)?;
    let counts = [journal.state.completed, journal.state.failed];
    for ((id, parts), mut lines) in ids.into_iter().zip([outputs, errors]).zip(counts) {
        if lines == 0 {
            continue;
        }
        let file = Item { kind: Kind::File, id, ..Item::clone(&job.item) };
        let expires = file.end(job.order.output_lifetime.map_or(keep, |lifetime| lifetime.min(keep)));
        loop {
            let write = || parts.write_file(&file, expires, lines);
            let Some(found) = journal.beside(retry_until_available(write)).await? else { break };
            let message =
                format!("the store has lost {} lines of the {} file", lines.abs_diff(found), parts.kind);
            journal.state.faults.push(Fault { message, ..Loss::Results.fault() });
            // An edge that was frozen finds the parts deleted. This commit fails then, so it cannot replace the whole file.
            journal.commit(Vec::new()).await?;
            tracing::error!(batch = %job.item.id, found, lines, "results of a batch are missing from its store");
            lines = found;
        }
    }
    journal.state.advance(journal.state.ending(), edge.clock.wall());
    journal.state.runner = None;
    journal.commit(Vec::new()).await
}

impl Parts<'_> {
    /// Writes the file if the parts have this many lines. Otherwise returns how many they have.
    async fn write_file(&self, file: &Item, expires: UnixMs, lines: u32) -> Result<Option<u32>, Unavailable> {
        let Job { store, item, order, .. } = self.job;
        store.mark(file, expires, order.revision).await?;
        let mut upload = store.upload(&file.name(DATA)).await?;
        let joined = match self.join(Some(&mut upload)).await {
            Ok(joined) if joined.lines == lines => Ok(joined.bytes),
            Ok(joined) => Err(Unjoined::Short(joined.lines)),
            Err(unavailable) => Err(unavailable.into()),
        };
        let bytes = match upload.end(joined).await {
            Ok(bytes) => bytes,
            Err(Unjoined::Short(found)) => return Ok(Some(found)),
            Err(Unjoined::Store(unavailable)) => return Err(unavailable),
        };
        let about = File {
            id: file.id.clone(),
            filename: file::name_of_results(&item.id, self.kind),
            purpose: file::RESULTS_PURPOSE.to_owned(),
            bytes,
            expires,
            // The results of a batch from an earlier release have no known owner either.
            key: order.arrival.as_ref().map(|_| order.key),
            marked: Some((expires, order.revision)),
        };
        store.write_file(file, about).await?;
        store.note_added(&file.owner, Totals { bytes, ..Totals::one(Kind::File) });
        Ok(None)
    }

    /// Reads the intact lines. Without an upload, it only counts them.
    async fn join(&self, mut upload: Option<&mut Upload<'_>>) -> Result<Joined, Unavailable> {
        let Job { store, item, .. } = self.job;
        let tenant = &item.owner.tenant;
        let parts = store.list_if(&item.name(WORK), |name| self.is_committed(name)).await?;
        store.check_disk(parts.iter().map(|(_, size)| size).sum(), Writing::Admitted).await?;
        let mut counted = CountedBytes::none(self.edge.tenants.entry(tenant));
        let mut joined = Joined::default();
        for (name, size) in parts {
            let mut lines = IntactLines::default();
            for range in chunks(size) {
                let chunk = store.get_range(&name, range).await?.unwrap_or_default();
                let bytes = lines.bytes() + chunk.len();
                counted.set(2 * bytes);
                let (intact, rest) = parse::work(tenant, bytes, move || (lines.push(&chunk), lines)).await;
                lines = rest;
                joined.bytes += intact.len() as u64;
                if let Some(upload) = &mut upload {
                    for piece in intact.chunks(WRITTEN_AT_ONCE) {
                        upload.write(piece).await?;
                        parse::yield_unless_quick(piece.len()).await;
                    }
                }
            }
            joined.lines += lines.count;
        }
        Ok(joined)
    }

    /// Whether an object is a part whose author has also written its entry.
    fn is_committed(&self, name: &str) -> bool {
        let Some(number) = number_of_part(name).filter(|number| *number <= self.state.number) else {
            return false;
        };
        self.state
            .author_of(number)
            .is_some_and(|author| self.job.item.part(number, author, self.kind) == name)
    }
}

/// The bytes that are copied between two turns of other requests.
const WRITTEN_AT_ONCE: usize = 1 << 20;
