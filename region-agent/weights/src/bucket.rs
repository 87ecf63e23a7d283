//! A directory in S3, Google Cloud Storage or Azure Blob Storage. Credentials come from the environment.

#[cfg(feature = "buckets")]
mod objects;

use crate::origin::BadOrigin;
use crate::source::{Source, SourceError};
use outbound::Cloud;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use types::admin::preflight::Check;
use types::destination::{Destination, StoreUrl};
use types::intent::Version;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bucket {
    cloud: Cloud,
    name: String,
    /// Without slashes at its ends.
    prefix: String,
    /// As in the URL of a region's store.
    location: Option<String>,
}

/// The sizes of files, by their names.
pub(crate) type Sizes = BTreeMap<String, u64>;

impl Bucket {
    pub(crate) fn parse(scheme: &str, rest: &str) -> Result<Self, BadOrigin> {
        let cloud = Cloud::from_scheme(scheme).ok_or(BadOrigin::Scheme)?;
        let location = format!("{scheme}://{rest}").parse().ok().and_then(|url: StoreUrl| url.location);
        let rest = rest.split_once('?').filter(|_| location.is_some()).map_or(rest, |(rest, _)| rest);
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let prefix = prefix.trim_end_matches('/');
        let is_name = name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if !is_name || !(prefix.is_empty() || prefix.split('/').all(Version::is_file_name)) {
            return Err(BadOrigin::Bucket(cloud.scheme()));
        }
        Ok(Self { cloud, name: name.to_owned(), prefix: prefix.to_owned(), location })
    }
}

#[cfg(feature = "buckets")]
impl Bucket {
    pub(crate) fn open(&self) -> Result<Arc<dyn Source>, SourceError> {
        Ok(Arc::new(objects::Objects::open(self)?))
    }

    pub(crate) async fn try_read(&self, name: &str) -> Check {
        match objects::Objects::open(self) {
            Ok(objects) => objects.try_read(&self.to_string(), name).await,
            Err(error) => Check::permission("read", self).fails(error, "correct the agent's environment"),
        }
    }

    /// If it names one file, it becomes the directory of that.
    pub(crate) async fn list(&mut self) -> Result<Sizes, SourceError> {
        let objects = objects::Objects::open(self)?;
        let sizes = objects.list().await?;
        if !sizes.is_empty() || self.prefix.is_empty() {
            return Ok(sizes);
        }
        let (directory, name) = self.prefix.rsplit_once('/').unwrap_or(("", &self.prefix));
        let sizes = Sizes::from([(name.to_owned(), objects.size_of_prefix().await?)]);
        self.prefix = directory.to_owned();
        Ok(sizes)
    }
}

#[cfg(not(feature = "buckets"))]
impl Bucket {
    pub(crate) fn open(&self) -> Result<Arc<dyn Source>, SourceError> {
        Err(SourceError::Lasting(
            "this build cannot read buckets; build it with the feature `buckets`".to_owned(),
        ))
    }

    pub(crate) async fn try_read(&self, _: &str) -> Check {
        Check::permission("read", self).fails("this build cannot read buckets", "use the feature `buckets`")
    }

    pub(crate) async fn list(&mut self) -> Result<Sizes, SourceError> {
        self.open().map(|_| Sizes::new())
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cloud, name, prefix, location } = self.clone();
        StoreUrl { destination: Destination::Bucket { cloud, name, prefix }, location }.fmt(f)
    }
}
