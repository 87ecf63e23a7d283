//! Downloads one file: continues an earlier attempt, hashes on the way, and publishes the file only when it is
//! complete.

use super::DownloadError;
use super::cache::Cache;
use crate::Progress;
use http::header::CONTENT_RANGE;
use reqwest::{Response, StatusCode};
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::PathBuf;
use weights::Digests;
use weights::hub::{FileAt, Http, HubError, root};

/// A partly downloaded file.
struct Part<'a> {
    of: &'a FileAt,
    cache: &'a Cache,
    path: PathBuf,
    file: File,
    done: u64,
    digest: Context,
}

/// Why an attempt ended early.
enum AttemptError {
    /// The next attempt continues from here.
    Cut(String),
    ForGood(DownloadError),
}

/// Adds the file to the snapshot, and downloads it if needed.
pub async fn file(
    http: &Http,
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
            fetch(http, cache, file, on_progress).await?;
            if let Some(digest) = file.digest() {
                digests.remember(&blob, digest);
            }
        }
    }
    cache.link(file)
}

async fn fetch(
    http: &Http,
    cache: &Cache,
    file: &FileAt,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<(), DownloadError> {
    let mut part = Part::open(cache, file)?;
    let mut is_fresh = part.done == 0;
    loop {
        part.fill(http, on_progress).await?;
        let found = part.found();
        if found.as_ref().is_none_or(|found| *found == file.etag) {
            return part.finish();
        }
        // The rest of an earlier attempt may be damaged, so try once more from the start.
        part.restart()?;
        if is_fresh {
            let _ = std::fs::remove_file(&part.path);
            let (name, expected) = (file.name.clone(), file.etag.clone());
            return Err(DownloadError::Digest { name, expected, found: found.unwrap_or_default() });
        }
        is_fresh = true;
    }
}

impl<'a> Part<'a> {
    /// Hashes what is already there.
    fn open(cache: &'a Cache, of: &'a FileAt) -> Result<Self, DownloadError> {
        let path = cache.part(&of.etag);
        let opened = File::options().read(true).write(true).create(true).truncate(false).open(&path);
        let file = opened.map_err(|error| cache.storage(path.clone(), error))?;
        let mut part = Self { of, cache, path, file, done: 0, digest: begun(of) };
        let mut buffer = vec![0; READ_BYTES];
        while part.done <= of.size {
            match part.file.read(&mut buffer).map_err(|error| cache.storage(part.path.clone(), error))? {
                0 => return Ok(part),
                count => {
                    part.digest.update(&buffer[..count]);
                    part.done += count as u64;
                }
            }
        }
        // It is longer than the whole file.
        part.restart()?;
        Ok(part)
    }

    fn restart(&mut self) -> Result<(), DownloadError> {
        let emptied = self.file.set_len(0).and_then(|()| self.file.rewind());
        emptied.map_err(|error| self.cache.storage(self.path.clone(), error))?;
        (self.done, self.digest) = (0, begun(self.of));
        Ok(())
    }

    /// Downloads until all bytes are there. Attempts without progress are limited; progress resets the limit.
    async fn fill(
        &mut self,
        http: &Http,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<(), DownloadError> {
        let mut in_vain = 0;
        while self.done < self.of.size {
            let before = self.done;
            let cause = match self.go_on(http, on_progress).await {
                Ok(()) => "the response ended early".to_owned(),
                Err(AttemptError::Cut(cause)) => cause,
                Err(AttemptError::ForGood(error)) => return Err(error),
            };
            if self.done == self.of.size {
                return Ok(());
            }
            in_vain = if self.done > before { 0 } else { in_vain + 1 };
            if in_vain == IN_VAIN_MAX {
                let FileAt { name, size, .. } = self.of;
                return Err(DownloadError::BrokeOff {
                    name: name.clone(),
                    done: self.done,
                    size: *size,
                    cause,
                });
            }
            tokio::time::sleep(http.pause).await;
        }
        Ok(())
    }

    async fn go_on(
        &mut self,
        http: &Http,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<(), AttemptError> {
        let answer = http.get(&self.of.url, self.done, None).await;
        let mut answer = answer.map_err(|error| match error {
            HubError::Unreachable { cause, .. } => AttemptError::Cut(cause),
            other => AttemptError::ForGood(other.into()),
        })?;
        self.agree(&answer)?;
        let total = self.of.size;
        on_progress(Progress::Bytes { done: self.done, total });
        loop {
            let bytes = match tokio::time::timeout(http.silence_max, answer.chunk()).await {
                Err(_) => {
                    return Err(AttemptError::Cut(format!("no data for {} s", http.silence_max.as_secs())));
                }
                Ok(chunk) => chunk.map_err(|error| AttemptError::Cut(root(&error)))?,
            };
            let Some(bytes) = bytes else { return Ok(()) };
            if bytes.len() as u64 > total - self.done {
                return Err(AttemptError::ForGood(self.changed("it is longer than announced".to_owned())));
            }
            let written = self.file.write_all(&bytes);
            written.map_err(|error| AttemptError::ForGood(self.cache.storage(self.path.clone(), error)))?;
            self.digest.update(&bytes);
            self.done += bytes.len() as u64;
            on_progress(Progress::Bytes { done: self.done, total });
        }
    }

    /// Checks that the answer continues at the right place.
    fn agree(&mut self, answer: &Response) -> Result<(), AttemptError> {
        match answer.status() {
            StatusCode::PARTIAL_CONTENT => {
                let range = answer.headers().get(CONTENT_RANGE).and_then(|range| range.to_str().ok());
                let expected = format!("bytes {}-{}/{}", self.done, self.of.size - 1, self.of.size);
                match range {
                    Some(range) if range != expected => {
                        let problem = format!("asked for {expected}, got {range}");
                        Err(AttemptError::ForGood(self.changed(problem)))
                    }
                    _ => Ok(()),
                }
            }
            // The server ignores ranges and sends everything again.
            StatusCode::OK => self.restart().map_err(AttemptError::ForGood),
            // Signed URLs expire and servers can be busy; the hub may redirect elsewhere next time.
            status => Err(AttemptError::Cut(format!("the status is {status}"))),
        }
    }

    /// The digest of the content; none if the hub names the file by something else.
    fn found(&self) -> Option<String> {
        let has_digest = is_sha256(&self.of.etag) || is_git_id(&self.of.etag);
        let digest = self.digest.clone().finish();
        has_digest.then(|| digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect())
    }

    /// Synced first, so that a file that exists is complete even after a power cut.
    fn finish(self) -> Result<(), DownloadError> {
        let kept =
            self.file.sync_all().and_then(|()| std::fs::rename(&self.path, self.cache.blob(&self.of.etag)));
        kept.map_err(|error| self.cache.storage(self.path.clone(), error))
    }

    fn changed(&self, problem: String) -> DownloadError {
        HubError::Changed { name: self.of.name.clone(), problem }.into()
    }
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
const IN_VAIN_MAX: u32 = 5;
