//! Finds the files of a new version, and from where nodes get them.

use anyhow::{Context, bail};
use engine::manifest::Manifest;
use models::download::Download;
use models::{Found, Settings, Source, Wanted, directory};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use types::ModelVersion;
use types::intent::{ModelFile, VersionEngine, VersionSettings};
use weights::listing::{ListError, Listing};
use weights::origin::Origin;
use weights::{Digests, arguments, select};

/// What an operator names as the source.
#[derive(Debug, Clone)]
pub enum Place {
    /// A directory or a file.
    Local(PathBuf),
    Remote(Origin),
}

/// The fields of a version about its files.
#[derive(Debug, Default)]
pub struct Files {
    pub source: String,
    pub origin: Option<String>,
    pub files: BTreeMap<String, ModelFile>,
    /// The directory from which they must be uploaded.
    pub local: Option<PathBuf>,
}

impl Place {
    pub fn parse(path: &Path) -> anyhow::Result<Self> {
        match path.to_str() {
            Some(url) if url.contains("://") => Ok(Self::Remote(url.parse()?)),
            _ if path.is_file() && path.extension().is_some_and(|kind| kind == "gguf") => {
                Ok(Self::Local(path.into()))
            }
            _ => Ok(match Source::parse(path)? {
                Source::Directory(directory) => Self::Local(directory),
                Source::Hub(model) => Self::Remote(Origin::Hub(model)),
            }),
        }
    }

    pub async fn list(self, settings: &Settings) -> Result<Listing, ListError> {
        match self {
            Self::Local(path) => Listing::local(&path, settings.digests()),
            Self::Remote(origin) => Listing::remote(origin, settings).await,
        }
    }

    pub fn is_local(&self) -> bool {
        matches!(self, Self::Local(_))
    }

    pub fn is_bucket(&self) -> bool {
        matches!(self, Self::Remote(Origin::Bucket(_)))
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(path) => path.display().fmt(f),
            Self::Remote(origin) => origin.fmt(f),
        }
    }
}

/// Downloads nothing large from a hub, which knows the digests.
pub async fn stock_version(
    place: Place,
    engine: &VersionEngine,
    include: &[String],
    in_place: bool,
) -> anyhow::Result<Files> {
    let (settings, context) = (Settings::from_environment(), format!("cannot use the model {place}"));
    let found = async {
        let listing = place.list(&settings).await?;
        let names = select::choose(&listing.names, engine.kind, include)?;
        // Before gigabytes are read.
        let unread = ModelFile { bytes: 0, digest: ModelVersion::from_digest([0; 32]) };
        arguments::complete(
            engine.kind,
            &engine.args,
            &names.iter().map(|name| (name.clone(), unread)).collect(),
            "",
        )?;
        let files = describe(&listing, &names, None).await?;
        anyhow::Ok(match listing.directory() {
            Some(directory) if in_place => Files { source: url(directory)?, files, ..Files::default() },
            local => Files {
                source: String::new(),
                origin: Some(listing.origin.to_string()),
                files,
                local: local.map(Path::to_owned),
            },
        })
    };
    found.await.context(context)
}

/// A version of the built-in engine.
pub struct BuiltIn {
    pub manifest: Manifest,
    /// Without what changes nothing, so that one digest never has two sets of settings.
    pub settings: VersionSettings,
    pub files: Files,
    /// The version that earlier releases make of the same files, with the list of its files, if it differs.
    pub earlier: Option<(Manifest, BTreeMap<String, ModelFile>)>,
}

impl BuiltIn {
    fn new(
        directory: &Path,
        own: Manifest,
        mut settings: VersionSettings,
        mut files: Files,
    ) -> anyhow::Result<Self> {
        let list = |manifest: &Manifest| {
            directory::listed(directory, manifest).context("cannot list the model's files")
        };
        files.files = list(&own)?;
        let earlier = match directory::earlier(directory, &own) {
            Some(earlier) => Some((earlier.clone(), list(&earlier)?)),
            None => None,
        };
        settings.context_length =
            settings.context_length.filter(|tokens| *tokens as usize != own.context_length);
        Ok(Self { manifest: own.with_settings(directory, &settings)?, settings, files, earlier })
    }
}

/// The manifest follows from the content of the files, so they are downloaded.
pub async fn built_in_version(place: Place, settings: VersionSettings) -> anyhow::Result<BuiltIn> {
    let source = match &place {
        Place::Local(path) if path.is_file() => {
            bail!("the built-in engine cannot run GGUF; add `--engine llama.cpp`")
        }
        Place::Local(local_dir) => Source::Directory(local_dir.clone()),
        Place::Remote(Origin::Hub(model)) => Source::Hub(model.clone()),
        Place::Remote(origin) => {
            return in_bucket(origin.clone(), settings)
                .await
                .with_context(|| format!("cannot use the model {place}"));
        }
    };
    let Found { directory, manifest, pinned, .. } = crate::model::find(&source, Wanted::Current).await?;
    let (origin, local) = match pinned {
        Source::Hub(model) => (Origin::Hub(model), None),
        Source::Directory(local_dir) => (Origin::Upload, Some(local_dir)),
    };
    let files =
        Files { source: url(&directory)?, origin: Some(origin.to_string()), local, ..Files::default() };
    BuiltIn::new(&directory, manifest, settings, files)
}

async fn in_bucket(origin: Origin, of_version: VersionSettings) -> anyhow::Result<BuiltIn> {
    let settings = Settings::from_environment();
    let listing = Listing::remote(origin, &settings).await?;
    let names: Vec<String> =
        listing.names.iter().filter(|name| directory::may_belong(name)).cloned().collect();
    // The directory for temporary files is often in memory.
    let within = settings.own_cache.unwrap_or_else(std::env::temp_dir);
    let copy = std::fs::create_dir_all(&within).and_then(|()| tempfile::tempdir_in(&within));
    let copy = copy.with_context(|| format!("cannot create a directory in {}", within.display()))?;
    describe(&listing, &names, Some(copy.path())).await?;
    let manifest = directory::manifest(copy.path(), &Digests::below(None))?;
    let files = Files { origin: Some(listing.origin.to_string()), ..Files::default() };
    BuiltIn::new(copy.path(), manifest, of_version, files)
}

pub async fn describe(
    listing: &Listing,
    names: &[String],
    copy: Option<&Path>,
) -> anyhow::Result<BTreeMap<String, ModelFile>> {
    let shown = RefCell::new(Download::doing("reading"));
    let files = listing.describe(names, copy, &|done, total| shown.borrow_mut().bytes(done, total)).await;
    shown.into_inner().end();
    Ok(files?)
}

pub fn url(directory: &Path) -> anyhow::Result<String> {
    let path =
        directory.to_str().with_context(|| format!("the path {} is not UTF-8", directory.display()))?;
    Ok(format!("file://{path}"))
}
