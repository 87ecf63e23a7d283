//! Opens a [`Destination`] as an object store.

use crate::Destination;
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use types::destination::StoreUrl;

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot create the directory {destination}")]
    Make { destination: Destination, source: io::Error },
    #[error("cannot use {destination}: this program was built without the feature `buckets`")]
    NotBuilt { destination: Destination },
    #[error("cannot use {destination}")]
    Open { destination: Destination, source: Box<object_store::Error> },
}

/// An object store, and the prefix of all names in it.
pub type Connected = (Arc<dyn ObjectStore>, Path);

/// Creates the directory if necessary, closed to other users of the host. An existing one keeps its mode. Does not
/// connect to a bucket yet.
pub fn create(destination: &Destination) -> Result<Connected, OpenError> {
    create_at(&StoreUrl { destination: destination.clone(), location: None })
}

pub fn create_at(url @ StoreUrl { destination, .. }: &StoreUrl) -> Result<Connected, OpenError> {
    if let Destination::Directory(directory) = destination {
        let failed = |source| OpenError::Make { destination: destination.clone(), source };
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
    }
    open_at(url)
}

pub fn open(destination: &Destination) -> Result<Connected, OpenError> {
    open_at(&StoreUrl { destination: destination.clone(), location: None })
}

fn open_at(url: &StoreUrl) -> Result<Connected, OpenError> {
    let destination = &url.destination;
    let failed = |source| OpenError::Open { destination: destination.clone(), source: Box::new(source) };
    match destination {
        Destination::Directory(directory) => {
            let directory = LocalFileSystem::new_with_prefix(directory).map_err(failed)?;
            // The usage log deletes records once they are exported, so files must survive a power failure.
            Ok((Arc::new(directory.with_fsync(true).with_automatic_cleanup(true)), Path::default()))
        }
        #[cfg(not(feature = "buckets"))]
        Destination::Bucket { .. } => Err(OpenError::NotBuilt { destination: destination.clone() }),
        #[cfg(feature = "buckets")]
        Destination::Bucket { cloud, name, prefix } => {
            let prefix = Path::parse(prefix).map_err(|error| failed(error.into()))?;
            Ok((crate::buckets::open_at(*cloud, name, url.location.as_deref()).map_err(failed)?, prefix))
        }
    }
}
