//! Opens a [`Destination`] as an object store.

use crate::Destination;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot create the directory {destination}")]
    Make { destination: Destination, source: io::Error },
    #[error("cannot use {destination}")]
    Open { destination: Destination, source: Box<object_store::Error> },
}

/// An object store, and the prefix of all names in it.
pub type Connected = (Arc<dyn ObjectStore>, Path);

/// Creates the directory if necessary, closed to other users of the host. An existing one keeps its mode. Does not
/// connect to S3 yet.
pub fn create(destination: &Destination) -> Result<Connected, OpenError> {
    if let Destination::Directory(directory) = destination {
        let failed = |source| OpenError::Make { destination: destination.clone(), source };
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
    }
    open(destination)
}

pub fn open(destination: &Destination) -> Result<Connected, OpenError> {
    let failed = |source| OpenError::Open { destination: destination.clone(), source: Box::new(source) };
    match destination {
        Destination::Directory(directory) => {
            let directory = LocalFileSystem::new_with_prefix(directory).map_err(failed)?;
            // The usage log deletes records once they are exported, so files must survive a power failure.
            Ok((Arc::new(directory.with_fsync(true)), Path::default()))
        }
        Destination::S3 { bucket, prefix } => {
            let s3 = crate::buckets::s3(bucket).and_then(|s3| s3.with_retry(RETRY).build());
            let prefix = Path::parse(prefix).map_err(|error| failed(error.into()))?;
            Ok((Arc::new(s3.map_err(failed)?), prefix))
        }
    }
}

/// Few retries, since callers try again themselves and log errors.
const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_secs(1),
        base: 2.0,
    },
    max_retries: 2,
    retry_timeout: Duration::from_secs(20),
};
