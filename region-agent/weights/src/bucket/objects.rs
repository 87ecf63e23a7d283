//! Reads a bucket with `object_store`.

use super::{Bucket, Sizes};
use crate::listing::LISTED_MAX;
use crate::source::{Chunks, STALL, Source, SourceError};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore, ObjectStoreExt};
use outbound::buckets;
use std::ops::Range;
use std::sync::Arc;
use tokio::time::timeout;
use types::admin::preflight::Check;
use types::intent::ModelFile;

pub(super) struct Objects {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
}

impl Objects {
    pub(super) fn open(bucket: &Bucket) -> Result<Self, SourceError> {
        let unusable = |error: Error| SourceError::Lasting(error.to_string());
        let prefix = Path::parse(&bucket.prefix).map_err(|error| unusable(error.into()))?;
        Ok(Self {
            store: buckets::open(bucket.cloud, &bucket.name, bucket.location.as_deref()).map_err(unusable)?,
            prefix,
        })
    }

    pub(super) async fn list(&self) -> Result<Sizes, SourceError> {
        let (mut listed, mut sizes) = (self.store.list(Some(&self.prefix)), Sizes::new());
        while let Some(object) = in_time(listed.try_next()).await? {
            let parts = object.location.prefix_match(&self.prefix).into_iter().flatten();
            sizes.insert(
                parts.map(|part| part.as_ref().to_owned()).collect::<Vec<_>>().join("/"),
                object.size,
            );
            if sizes.len() > LISTED_MAX {
                return Err(SourceError::Lasting(format!("it has more than {LISTED_MAX} files")));
            }
        }
        // Consoles create an empty object for each directory.
        let names: Vec<String> = sizes.keys().cloned().collect();
        for name in &names {
            for (end, _) in name.match_indices('/') {
                sizes.remove(&name[..end]);
            }
        }
        sizes.remove("");
        Ok(sizes)
    }

    pub(super) async fn size_of_prefix(&self) -> Result<u64, SourceError> {
        Ok(in_time(self.store.head(&self.prefix)).await?.size)
    }

    /// `url` is that of the directory.
    pub(super) async fn try_read(&self, url: &str, name: &str) -> Check {
        match Path::parse(format!("{}/{name}", self.prefix)) {
            Ok(path) => outbound::preflight::read(&*self.store, url, &path).await,
            Err(error) => Check::left_out(url, error),
        }
    }

    async fn get(&self, name: &str, file: ModelFile, range: Range<u64>) -> Result<Chunks, SourceError> {
        let path = Path::parse(format!("{}/{name}", self.prefix)).map_err(|error| failed(error.into()))?;
        let options = GetOptions { range: Some(range.into()), ..GetOptions::default() };
        let object = self.store.get_opts(&path, options).await.map_err(failed)?;
        if object.meta.size != file.bytes {
            return Err(SourceError::changed(object.meta.size, file));
        }
        Ok(object.into_stream().map_err(failed).boxed())
    }
}

impl Source for Objects {
    fn read<'a>(
        &'a self,
        name: &'a str,
        file: ModelFile,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Chunks, SourceError>> {
        Box::pin(self.get(name, file, range))
    }
}

async fn in_time<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, SourceError> {
    let stalled = |_| SourceError::Passing(format!("no response within {} s", STALL.as_secs()));
    timeout(STALL, request).await.map_err(stalled)?.map_err(failed)
}

fn failed(error: Error) -> SourceError {
    // It may quote a whole response, and goes into each report of a node.
    let text = || error.to_string().chars().filter(|letter| !letter.is_control()).take(SHOWN_MAX).collect();
    match error {
        Error::NotFound { .. } => SourceError::Lasting("not found".to_owned()),
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
            SourceError::Lasting("access denied; check the credentials in the environment".to_owned())
        }
        _ => SourceError::Passing(text()),
    }
}

const SHOWN_MAX: usize = 400;
