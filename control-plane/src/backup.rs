//! Backups of both groups and of the certificate authority.
//!
//! Voters stream them to operators. With the feature `backup`, [`seal`] encrypts them, [`store`] keeps them in a directory
//! or an S3 bucket, and [`schedule`] makes them regularly.

#[cfg(feature = "backup")]
pub(crate) mod schedule;
#[cfg(feature = "backup")]
pub mod seal;
#[cfg(feature = "backup")]
pub mod store;

use crate::grpc_errors::unavailable;
use crate::renew::Renew;
use futures_util::future::try_join;
use identity::Name;
use metering::Ledger;
use outbound::Destination;
use proto::v1;
use raft::{AuthorityPem, Raft, Unavailable, write_backup};
use state::State;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tracing::{info, warn};
use types::UnixMs;

/// When and where to make backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupPlan {
    pub to: Destination,
    pub every: std::time::Duration,
    pub keep: usize,
    pub recipients: Vec<String>,
}

pub(crate) type BackupStream = ReceiverStream<Result<v1::BackupPart, Status>>;

/// Makes backups of what this voter has.
#[derive(Clone)]
pub(crate) struct Backups {
    raft: Raft<State>,
    metering: Raft<Ledger>,
    /// Has the certificate authority, unless only other voters do.
    renew: Renew,
    running: Arc<Semaphore>,
}

impl Backups {
    pub(crate) fn new(raft: Raft<State>, metering: Raft<Ledger>, renew: Renew) -> Self {
        Self { raft, metering, renew, running: Arc::new(Semaphore::new(RUNNING_MAX)) }
    }

    /// Streams a backup that includes all writes that were acknowledged before the call.
    pub(crate) async fn stream(&self, caller: &Name) -> Result<BackupStream, Status> {
        if self.renew.authority().is_none() {
            return Err(Status::failed_precondition(NO_AUTHORITY));
        }
        let running = self.running.clone().try_acquire_owned();
        let running = running
            .map_err(|_| Status::resource_exhausted("this voter is taking another backup; retry later"))?;
        self.catch_up().await.map_err(|error| unavailable(&error))?;
        let (sender, parts) = mpsc::channel(PARTS_AHEAD);
        let (backups, caller, runtime) = (self.clone(), caller.clone(), Handle::current());
        tokio::task::spawn_blocking(move || {
            let _running = running;
            let mut parts = Parts { sender, runtime, bytes: Vec::new() };
            match backups.write(raft::now(), &mut parts) {
                Ok(()) => info!(%caller, "sent a backup, with the CA key"),
                Err(error) => {
                    warn!(%caller, %error, "backup not sent completely");
                    // Without this, the stream would seem to end regularly.
                    let _ = parts.sender.try_send(Err(Status::aborted(error.to_string())));
                }
            }
        });
        Ok(ReceiverStream::new(parts))
    }

    /// Waits until this voter has all writes that were acknowledged before the call.
    async fn catch_up(&self) -> Result<(), Unavailable> {
        try_join(self.raft.catch_up(), self.metering.catch_up()).await.map(drop)
    }

    /// Blocks as long as `to` does.
    fn write(&self, now: UnixMs, to: &mut dyn Write) -> io::Result<()> {
        let authority = self.renew.authority().ok_or_else(|| io::Error::other(NO_AUTHORITY))?;
        let authority =
            AuthorityPem { certificate: authority.certificate().to_owned(), key: authority.key() };
        write_backup(&self.raft, &self.metering, authority, now, to)
    }
}

/// Sends what is written to it. Must be used outside of the async threads.
struct Parts {
    sender: mpsc::Sender<Result<v1::BackupPart, Status>>,
    runtime: Handle,
    bytes: Vec<u8>,
}

impl Write for Parts {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PART_BYTES - self.bytes.len());
        self.bytes.extend_from_slice(&bytes[..taken]);
        if self.bytes.len() == PART_BYTES {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.bytes.is_empty() {
            return Ok(());
        }
        let part = v1::BackupPart { bytes: std::mem::take(&mut self.bytes).into() };
        match self.runtime.block_on(timeout(SEND_MAX, self.sender.send(Ok(part)))) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(io::Error::other("the caller has disconnected")),
            Err(_) => Err(io::Error::other("the caller does not read")),
        }
    }
}

const NO_AUTHORITY: &str = "this voter does not have the CA, which a backup must contain; ask another voter";
/// While a backup is being written, what changes in the state takes memory twice.
const RUNNING_MAX: usize = 1;
const PART_BYTES: usize = 1 << 20;
const PARTS_AHEAD: usize = 2;
/// One part over a slow link, to a caller that writes to a slow disk.
const SEND_MAX: Duration = Duration::from_secs(60);
