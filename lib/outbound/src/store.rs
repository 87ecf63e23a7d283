//! Opens a [`Destination`] as an object store.

use crate::Destination;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, WriteMultipart};
use std::fs::{DirBuilder, File};
use std::io::{self, Read};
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

/// `None` unless it is a bucket that may take many deletions in one request.
pub fn open_for_bulk_deletes(url: &StoreUrl) -> Option<Connected> {
    match &url.destination {
        #[cfg(feature = "buckets")]
        Destination::Bucket { cloud, name, prefix } => {
            let store =
                crate::buckets::open_for_bulk_deletes(*cloud, name, url.location.as_deref()).ok()??;
            Some((store, Path::parse(prefix).ok()?))
        }
        _ => None,
    }
}

/// Copies a file into a store, in parts. It blocks while it reads, so it is only for commands.
pub async fn upload((store, prefix): &Connected, name: &str, file: &std::path::Path) -> io::Result<()> {
    let (mut file, mut part) = (File::open(file)?, vec![0; PART_BYTES]);
    let mut upload = WriteMultipart::new(store.put_multipart(&prefix.clone().join(name)).await?);
    while let length @ 1.. = file.read(&mut part)? {
        upload.wait_for_capacity(PARTS_AT_ONCE).await?;
        upload.write(&part[..length]);
    }
    Ok(upload.finish().await.map(drop)?)
}

/// Succeeds if there is no such object.
pub async fn delete((store, prefix): &Connected, name: &str) -> io::Result<()> {
    match store.delete(&prefix.clone().join(name)).await {
        Err(object_store::Error::NotFound { .. }) => Ok(()),
        other => Ok(other?),
    }
}

pub fn open_at(url: &StoreUrl) -> Result<Connected, OpenError> {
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
            Ok((crate::buckets::open(*cloud, name, url.location.as_deref()).map_err(failed)?, prefix))
        }
    }
}

const PART_BYTES: usize = 1 << 20;
const PARTS_AT_ONCE: usize = 4;
