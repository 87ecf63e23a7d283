//! Finds the files of a new version and their digests. Blocks while it reads, so it is only for commands.

use crate::bucket::Sizes;
use crate::digests::Digests;
use crate::hub::{HubError, Repository, Settings};
use crate::origin::Origin;
use crate::source::{PART_BYTES, Reader, STALL, Source, SourceError, parts};
use futures_util::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::ModelVersion;
use types::intent::{ModelFile, Version};

/// All files in one place.
pub struct Listing {
    /// A model on a hub is pinned to its commit.
    pub origin: Origin,
    pub names: Vec<String>,
    place: Place,
}

enum Place {
    Directory(PathBuf, Digests),
    Hub(Box<Repository>),
    Bucket(Arc<dyn Source>, Sizes),
}

#[derive(Debug, thiserror::Error)]
pub enum ListError {
    #[error(transparent)]
    Hub(#[from] HubError),
    #[error(transparent)]
    Bucket(#[from] SourceError),
    #[error("cannot read {name}")]
    Read { name: String, source: SourceError },
    #[error("cannot use {}", path.display())]
    Local { path: PathBuf, source: io::Error },
    #[error("{0:?} is not the path of a file inside a directory")]
    Name(String),
    #[error("uploaded files cannot be listed")]
    Upload,
}

impl Listing {
    /// Lists a directory, or one file. It follows links, of which the cache of Hugging Face consists.
    pub fn local(path: &Path, digests: Digests) -> Result<Self, ListError> {
        let path = std::path::absolute(path).map_err(unusable(path))?;
        let mut names = Vec::new();
        let directory = match path.parent().zip(path.file_name()).filter(|_| path.is_file()) {
            Some((directory, name)) => {
                names.push(name.to_string_lossy().into_owned());
                directory
            }
            None => walk(&path, "", &mut names).map(|()| path.as_path()).map_err(unusable(&path))?,
        };
        names.sort();
        let directory = directory.canonicalize().map_err(unusable(directory))?;
        Ok(Self { origin: Origin::Upload, names, place: Place::Directory(directory, digests) })
    }

    pub async fn remote(origin: Origin, settings: &Settings) -> Result<Self, ListError> {
        match origin {
            Origin::Hub(model) => {
                let mut hub = Box::new(Repository::open(model, settings)?);
                let names = hub.list().await?;
                Ok(Self { origin: Origin::Hub(hub.model.clone()), names, place: Place::Hub(hub) })
            }
            Origin::Bucket(mut bucket) => {
                let sizes = bucket.list().await?;
                let (names, place) = (sizes.keys().cloned().collect(), Place::Bucket(bucket.open()?, sizes));
                Ok(Self { origin: Origin::Bucket(bucket), names, place })
            }
            Origin::Upload => Err(ListError::Upload),
        }
    }

    /// The known files of a version in a bucket. That needs no right to list.
    pub fn known(origin: Origin, files: &BTreeMap<String, ModelFile>) -> Result<Self, ListError> {
        let Origin::Bucket(bucket) = &origin else { return Err(ListError::Upload) };
        let sizes = files.iter().map(|(name, file)| (name.clone(), file.bytes)).collect();
        Ok(Self {
            place: Place::Bucket(bucket.open()?, sizes),
            origin,
            names: files.keys().cloned().collect(),
        })
    }

    /// The directory, if the files are local.
    pub fn directory(&self) -> Option<&Path> {
        match &self.place {
            Place::Directory(directory, _) => Some(directory),
            Place::Hub(_) | Place::Bucket(..) => None,
        }
    }

    /// Reads the files whose digests are not known. With `copy`, it writes all remote ones there. `progress` gets
    /// the bytes that were read, and all that must be.
    pub async fn describe(
        &self,
        names: &[String],
        copy: Option<&Path>,
        progress: &dyn Fn(u64, u64),
    ) -> Result<BTreeMap<String, ModelFile>, ListError> {
        let known = stream::iter(names).map(|name| self.look_up(name)).buffered(AT_ONCE);
        let known: Vec<(u64, Option<ModelVersion>)> = known.try_collect().await?;
        let unknown = known.iter().filter(|(_, digest)| digest.is_none() || copy.is_some());
        let (total, done) = (unknown.map(|(bytes, _)| *bytes).fold(0, u64::saturating_add), Cell::new(0));
        let read = |bytes| {
            done.set(done.get() + bytes);
            progress(done.get(), total);
        };
        let describe = async |(name, (bytes, digest)): (&String, (u64, Option<ModelVersion>))| {
            let digest = match (digest, &self.place) {
                (Some(digest), _) if copy.is_none() => digest,
                (_, Place::Directory(directory, digests)) => {
                    let path = directory.join(name);
                    digests.with_progress(&path, &read).map_err(unusable(&path))?
                }
                (_, Place::Hub(hub)) => digest_of(hub.as_ref(), name, bytes, copy, &read).await?,
                (_, Place::Bucket(bucket, _)) => digest_of(bucket.as_ref(), name, bytes, copy, &read).await?,
            };
            Ok((name.clone(), ModelFile { bytes, digest }))
        };
        stream::iter(names.iter().zip(known)).map(describe).buffer_unordered(AT_ONCE).try_collect().await
    }

    /// The size of a file, and its digest if that is known without reading it.
    async fn look_up(&self, name: &str) -> Result<(u64, Option<ModelVersion>), ListError> {
        if !Version::is_file_name(name) {
            return Err(ListError::Name(name.to_owned()));
        }
        Ok(match &self.place {
            Place::Directory(directory, _) => {
                let path = directory.join(name);
                (path.metadata().map_err(unusable(&path))?.len(), None)
            }
            Place::Hub(hub) => hub.look_up(name).await.map(|file| (file.size, file.digest()))?,
            Place::Bucket(_, sizes) => {
                (*sizes.get(name).ok_or_else(|| ListError::Name(name.to_owned()))?, None)
            }
        })
    }
}

async fn digest_of(
    source: &dyn Source,
    name: &str,
    bytes: u64,
    copy: Option<&Path>,
    read: &dyn Fn(u64),
) -> Result<ModelVersion, ListError> {
    let create = |path: PathBuf| {
        let file = path.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| File::create(&path));
        file.map_err(unusable(&path)).map(|file| (file, path))
    };
    let mut copy = copy.map(|directory| create(directory.join(name))).transpose()?;
    // Origins do not look at the digest.
    let (file, mut hasher) = (ModelFile { bytes, digest: ModelVersion::from_digest([0; 32]) }, Sha256::new());
    let unreadable = |source| ListError::Read { name: name.to_owned(), source };
    for range in parts(0..bytes, PART_BYTES) {
        let mut reader = Reader::new(source, name, file, range, STALL);
        while let Some(chunk) = reader.next().await.map_err(unreadable)? {
            hasher.update(&chunk);
            if let Some((file, path)) = &mut copy {
                file.write_all(&chunk).map_err(unusable(path))?;
            }
            read(chunk.len() as u64);
        }
    }
    Ok(ModelVersion::from_digest(hasher.finalize().into()))
}

/// `within` is empty, or ends with a slash. Links in a circle end with an error of the kernel.
fn walk(root: &Path, within: &str, names: &mut Vec<String>) -> io::Result<()> {
    for entry in root.join(within).read_dir()? {
        let entry = entry?;
        let own = entry.file_name().to_string_lossy().into_owned();
        if own.starts_with('.') {
            continue;
        }
        let name = format!("{within}{own}");
        let found = entry.path().metadata().map_err(|error| io::Error::other(format!("{name}: {error}")))?;
        if found.is_dir() {
            walk(root, &format!("{name}/"), names)?;
        } else if found.is_file() {
            names.push(name);
        }
        if names.len() > LISTED_MAX {
            return Err(io::Error::other(format!("it has more than {LISTED_MAX} files")));
        }
    }
    Ok(())
}

fn unusable(path: &Path) -> impl FnOnce(io::Error) -> ListError + use<> {
    let path = path.to_owned();
    |source| ListError::Local { path, source }
}

/// More means that the path is wrong.
pub(crate) const LISTED_MAX: usize = 100_000;
const AT_ONCE: usize = 8;
