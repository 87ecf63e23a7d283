//! Writes one file into the cache: appends to what an earlier attempt or another client has left, hashes on the way,
//! and publishes the file only when it is complete. [`weights::Reader`] makes the requests, and repeats them.

use super::DownloadError;
use super::cache::Cache;
use crate::Progress;
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use std::fs::File;
use std::io::{self, Read, Write};
use weights::hub::{FileAt, HubError, Repository};
use weights::{Digests, SourceError};

/// Adds the file to the snapshot, and downloads it if needed.
pub async fn file(
    repository: &Repository,
    cache: &Cache,
    digests: &Digests,
    file: &FileAt,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<(), DownloadError> {
    let blob = cache.blob(&file.etag);
    if !blob.exists() {
        let _lock = cache.lock(&file.etag, || on_progress(Progress::Elsewhere));
        // Another process may have downloaded it while this one waited for the lock.
        if !blob.exists() {
            fetch(repository, cache, file, on_progress).await?;
            if let Some(digest) = file.digest() {
                digests.remember(&blob, digest);
            }
        }
    }
    cache.link(file)
}

async fn fetch(
    repository: &Repository,
    cache: &Cache,
    file: &FileAt,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<(), DownloadError> {
    let (path, name, size) = (cache.part(&file.etag), file.name.clone(), file.size);
    let storage = |error| cache.storage(path.clone(), error);
    let mut part = File::options().read(true).append(true).create(true).open(&path).map_err(storage)?;
    let (mut done, mut digest) = hash(&mut part, file).map_err(storage)?;
    let mut restarts = 0;
    loop {
        let (is_fresh, mut reader) = (done == 0, repository.reader(file, done));
        let ended = loop {
            on_progress(Progress::Bytes { done, total: size });
            match reader.next().await {
                Ok(Some(bytes)) => {
                    part.write_all(&bytes).map_err(storage)?;
                    digest.update(&bytes);
                    done += bytes.len() as u64;
                }
                ended => break ended,
            }
        };
        match ended.map(|_| wrong_digest(file, digest)) {
            Ok(None) => break,
            Ok(Some(found)) if is_fresh => {
                let _ = std::fs::remove_file(&path);
                return Err(DownloadError::Digest { name, expected: file.etag.clone(), found });
            }
            // The rest of an earlier attempt may be damaged, so try once more from the start.
            Ok(Some(_)) => {}
            Err(SourceError::IgnoresRanges) if restarts < RESTARTS_MAX => restarts += 1,
            Err(SourceError::Lasting(problem) | SourceError::Changed(problem)) => {
                return Err(HubError::Changed { name, problem }.into());
            }
            Err(cause) => return Err(DownloadError::BrokeOff { name, done, size, cause: cause.to_string() }),
        }
        part.set_len(0).map_err(storage)?;
        (done, digest) = (0, begun(file));
    }
    // Synced first, so that a file that exists is complete even after a power cut.
    part.sync_all().and_then(|()| std::fs::rename(&path, cache.blob(&file.etag))).map_err(storage)
}

/// The length and the digest of what is already there. A part that is longer than the whole file is emptied.
fn hash(part: &mut File, file: &FileAt) -> io::Result<(u64, Context)> {
    if part.metadata()?.len() > file.size {
        part.set_len(0)?;
    }
    let (mut done, mut digest, mut buffer) = (0, begun(file), vec![0; READ_BYTES]);
    while let count @ 1.. = part.read(&mut buffer)? {
        digest.update(&buffer[..count]);
        done += count as u64;
    }
    Ok((done, digest))
}

/// `None` if the digest is right, or the hub names the file by something else.
fn wrong_digest(file: &FileAt, digest: Context) -> Option<String> {
    let found: String = digest.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    ((is_sha256(&file.etag) || is_git_id(&file.etag)) && found != file.etag).then_some(found)
}

fn begun(file: &FileAt) -> Context {
    if !is_git_id(&file.etag) {
        return Context::new(&SHA256);
    }
    let mut digest = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    digest.update(format!("blob {}\0", file.size).as_bytes());
    digest
}

pub fn is_sha256(etag: &str) -> bool {
    is_hex(etag, 64)
}

fn is_git_id(etag: &str) -> bool {
    is_hex(etag, 40)
}

fn is_hex(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

const READ_BYTES: usize = 1 << 20;
/// A server that ignores ranges sends the file from its start after each interruption.
const RESTARTS_MAX: u32 = 4;
