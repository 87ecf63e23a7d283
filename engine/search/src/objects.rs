//! Reads the objects of one vector store. It never lists or writes, so its credentials need no other right.

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use types::error::chain;
use vectors::query::Reply;

pub(crate) struct Objects {
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) directory: Path,
}

#[derive(Debug, Clone)]
pub(crate) enum ReadError {
    /// The object is missing or damaged.
    Lacks(String),
    Store(String),
}

impl Objects {
    pub(crate) async fn get(&self, name: &str) -> Result<Bytes, ReadError> {
        let path = Path::from_iter(self.directory.parts().chain(Path::from(name).parts()));
        match tokio::time::timeout(READ_TIME_MAX, async { self.store.get(&path).await?.bytes().await }).await
        {
            Ok(Ok(bytes)) => Ok(bytes),
            // S3 tells only those who may list that an object is missing.
            Ok(Err(Error::NotFound { .. } | Error::PermissionDenied { .. })) => {
                Err(self.lacks(name, "it is missing, or this node may not read it"))
            }
            Ok(Err(error)) => Err(ReadError::Store(chain(&error))),
            Err(_) => Err(ReadError::Store(format!("no response within {} s", READ_TIME_MAX.as_secs()))),
        }
    }

    pub(crate) async fn json<T: DeserializeOwned>(&self, name: &str) -> Result<T, ReadError> {
        serde_json::from_slice(&self.get(name).await?).map_err(|_| self.lacks(name, "it is damaged"))
    }

    pub(crate) fn lacks(&self, name: &str, why: impl std::fmt::Display) -> ReadError {
        ReadError::Lacks(format!("{}/{name}: {why}", self.directory))
    }
}

impl From<ReadError> for Reply {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Lacks(what) => Self::Lacks(what),
            ReadError::Store(why) => Self::Unreadable(why),
        }
    }
}

const READ_TIME_MAX: Duration = Duration::from_secs(20);
