//! Downloads a model from Hugging Face into the cache that its Python clients use too.
//!
//! In reading order: [`cache`] the files on disk; [`error`] what can fail; [`download`] one file.
//!
//! The revision is first resolved to a commit, and every file is requested from that commit. Commits that are in the
//! cache need no network.

mod cache;
mod download;
mod error;
#[cfg(test)]
mod tests;

pub use error::DownloadError;

use crate::Progress;
use crate::directory::{self, CONFIG, INDEX, TOKENIZER_CONFIG, WEIGHTS};
use cache::Cache;
use download::is_sha256;
use engine::manifest::Manifest;
use engine::model::config;
use engine::model::head::{Files, MODULES};
use engine::{TOKENIZER, WORD_PIECES};
use std::path::{Path, PathBuf};
use weights::Digests;
use weights::hub::{FileAt, HubError, HubModel, Repository, Settings, is_commit};

/// The download of one model at one commit.
struct Fetch<'a> {
    repository: Repository,
    cache: &'a Cache,
    digests: Digests,
    model: &'a HubModel,
    commit: String,
}

/// Returns the directory with the model's files, and the model pinned to its commit.
pub async fn fetch(
    model: &HubModel,
    settings: &Settings,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<(PathBuf, HubModel), DownloadError> {
    let cache = Cache::for_model(&settings.cache, model.name());
    let revision = model.revision().unwrap_or(MAIN);
    let kept = cache.commit(revision);
    // A branch that is given explicitly is resolved again; without a revision, the cached commit is used.
    let is_branch = model.revision().is_some_and(|revision| !is_commit(revision));
    let found = |commit: &str| (cache.snapshot(commit), model.at(commit));
    if let Some(commit) = kept.as_deref().filter(|commit| !is_branch && is_whole(&cache, commit)) {
        return Ok(found(commit));
    }
    let wanted = kept.as_deref().filter(|_| !is_branch).unwrap_or(revision);
    match download(model, wanted, &cache, settings, on_progress).await {
        Ok(commit) => Ok(found(&commit)),
        Err(DownloadError::Hub(error)) if error.is_unreachable() => match &kept {
            // Other clients may have left out files that they do not need.
            Some(commit) if directory::files(&cache.snapshot(commit)).is_ok() => Ok(found(commit)),
            _ => Err(error.into()),
        },
        // An earlier release has downloaded it. Its manifest says whether it may still run.
        Err(error @ DownloadError::Unsupported { .. }) => match kept.filter(|_| !is_branch) {
            Some(commit) if directory::files(&cache.snapshot(&commit)).is_ok() => Ok(found(&commit)),
            _ => Err(error),
        },
        Err(error) => Err(error),
    }
}

/// Compares the digests in the cache's file names with the content, which other clients do not do.
pub fn agree(directory: &Path, manifest: &Manifest) -> Result<(), DownloadError> {
    for (name, found) in &manifest.files {
        let Ok(content) = std::fs::read_link(directory.join(name)) else { continue };
        let announced = content.file_name().and_then(|name| name.to_str()).filter(|name| is_sha256(name));
        if announced.is_some_and(|announced| *found != format!("sha256:{announced}")) {
            return Err(DownloadError::Damaged { path: directory.join(content) });
        }
    }
    Ok(())
}

/// All files are there, and missing optional ones are known not to exist.
fn is_whole(cache: &Cache, commit: &str) -> bool {
    let is_settled = |name: &&str| cache.has(commit, name) || cache.is_absent(commit, name);
    let snapshot = cache.snapshot(commit);
    let optional = directory::architecture(&snapshot).map(|it| it.optional_files(cache.has(commit, MODULES)));
    directory::files(&snapshot).is_ok()
        && is_settled(&MODULES)
        && optional.is_some_and(|all| all.iter().all(is_settled))
}

/// Small files first, so that an unsupported model is rejected before gigabytes are downloaded.
async fn download(
    model: &HubModel,
    revision: &str,
    cache: &Cache,
    settings: &Settings,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<String, DownloadError> {
    let mut repository = Repository::open(model.clone(), settings)?;
    let commit = if is_commit(revision) {
        revision.to_owned()
    } else {
        repository.http.commit(model, revision, CONFIG).await?
    };
    cache.prepare(revision, &commit)?;
    repository.model = model.at(&commit);
    let fetch = Fetch { repository, cache, digests: settings.digests(), model, commit };
    if !fetch.small(CONFIG, on_progress).await? {
        return Err(fetch.missing(CONFIG));
    }
    let unsupported = |source| DownloadError::Unsupported { model: model.clone(), source };
    let architecture = config::parse(&fetch.read(CONFIG)?).map_err(unsupported)?.architecture();
    let has_tokenizer = fetch.small(TOKENIZER, on_progress).await?
        || architecture.has_word_pieces() && fetch.small(WORD_PIECES, on_progress).await?;
    if !has_tokenizer {
        return Err(DownloadError::NoTokenizer { model: model.clone() });
    }
    if !fetch.small(TOKENIZER_CONFIG, on_progress).await? {
        return Err(fetch.missing(TOKENIZER_CONFIG));
    }
    for name in architecture.optional_files(fetch.small(MODULES, on_progress).await?) {
        fetch.small(name, on_progress).await?;
    }
    let (directory, has) = (&cache.snapshot(&fetch.commit), &|name: &str| cache.has(&fetch.commit, name));
    directory::check(Files { directory, has }, architecture).map_err(unsupported)?;
    let weights = fetch.weights(on_progress).await?;
    cache.expect_room(&weights)?;
    fetch.all(&weights, on_progress).await?;
    Ok(fetch.commit)
}

impl Fetch<'_> {
    /// False if the model does not have the file.
    async fn small(&self, name: &str, on_progress: &mut dyn FnMut(Progress)) -> Result<bool, DownloadError> {
        if self.cache.has(&self.commit, name) {
            return Ok(true);
        }
        let Some(file) = self.look_up(name).await? else { return Ok(false) };
        download::file(&self.repository, self.cache, &self.digests, &file, &mut |event| {
            if event == Progress::Elsewhere {
                on_progress(event);
            }
        })
        .await?;
        Ok(true)
    }

    /// The hub's description of a file at this commit; none if it does not exist.
    async fn look_up(&self, name: &str) -> Result<Option<FileAt>, DownloadError> {
        if self.cache.is_absent(&self.commit, name) {
            return Ok(None);
        }
        let file = self.repository.http.look_up(self.model, &self.commit, name).await?;
        if file.is_none() {
            self.cache.mark_absent(&self.commit, name);
        }
        Ok(file)
    }

    /// Files with weights that are not in the cache yet.
    async fn weights(&self, on_progress: &mut dyn FnMut(Progress)) -> Result<Vec<FileAt>, DownloadError> {
        if self.cache.has(&self.commit, WEIGHTS) {
            return Ok(Vec::new());
        }
        if let Some(file) = self.look_up(WEIGHTS).await? {
            return Ok(vec![file]);
        }
        if !self.small(INDEX, on_progress).await? {
            return Err(self.missing(WEIGHTS));
        }
        let parts = directory::parts(&self.read(INDEX)?)
            .map_err(|problem| DownloadError::Index { model: self.model.clone(), problem })?;
        let mut files = Vec::new();
        for part in parts.iter().filter(|part| !self.cache.has(&self.commit, part)) {
            files.push(self.look_up(part).await?.ok_or_else(|| self.missing(part))?);
        }
        Ok(files)
    }

    async fn all(
        &self,
        files: &[FileAt],
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<(), DownloadError> {
        let total = files.iter().map(|file| file.size).sum();
        let mut before = 0;
        for file in files {
            download::file(&self.repository, self.cache, &self.digests, file, &mut |event| {
                on_progress(match event {
                    Progress::Bytes { done, .. } => Progress::Bytes { done: before + done, total },
                    Progress::Elsewhere => event,
                });
            })
            .await?;
            before += file.size;
        }
        Ok(())
    }

    fn read(&self, name: &str) -> Result<Vec<u8>, DownloadError> {
        let path = self.cache.snapshot(&self.commit).join(name);
        std::fs::read(&path).map_err(|source| DownloadError::Storage { path, source })
    }

    fn missing(&self, name: &str) -> DownloadError {
        HubError::NoFile { model: self.model.clone(), name: name.to_owned() }.into()
    }
}

const MAIN: &str = "main";
