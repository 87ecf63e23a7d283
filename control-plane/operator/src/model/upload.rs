//! Sends files from this machine to the voters, from which agents fetch them.

use crate::error::Failure;
use crate::{Cluster, Error, Result};
use client::operator::uploads::Upload;
use proto::v1::UploadRequest;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use types::ModelName;
use types::intent::ModelFile;

/// Files of a model in a local directory.
pub struct Local<'a> {
    pub model: &'a ModelName,
    pub directory: &'a Path,
    pub files: &'a BTreeMap<String, ModelFile>,
}

impl Local<'_> {
    /// Sends them to two voters, and only what those lack. `progress` gets the bytes that voters have, and all that they
    /// should. If only one of several voters takes them, it returns why another did not.
    pub async fn upload(&self, cluster: &Cluster, progress: &dyn Fn(u64, u64)) -> Result<Option<Error>> {
        let uploads = cluster.operator().uploads().await;
        let voters = BTreeSet::from_iter(uploads.iter().map(|upload| &upload.voter.server_name));
        let (copies, bytes) =
            (voters.len().clamp(1, COPIES), self.files.values().map(|file| file.bytes).sum::<u64>());
        let (mut holders, mut failure) = (BTreeSet::new(), None);
        for mut upload in uploads {
            if holders.len() == copies || holders.contains(&upload.voter.server_name) {
                continue;
            }
            let before = holders.len() as u64 * bytes;
            match self.send(&mut upload, &|done| progress(before + done, copies as u64 * bytes)).await {
                Ok(()) => drop(holders.insert(upload.voter.server_name)),
                Err(error @ (Error::PermissionDenied(_) | Error::Invalid(_))) => return Err(error),
                Err(error) => failure = Some(error),
            }
        }
        match holders.len() {
            0 => Err(failure.unwrap_or_else(|| Error::unavailable("no voters are configured"))),
            count => Ok(failure.filter(|_| count < copies)),
        }
    }

    async fn send(&self, upload: &mut Upload<'_>, progress: &dyn Fn(u64)) -> Result<()> {
        let mut before = 0;
        for (name, file) in self.files {
            let path = self.directory.join(name);
            let unreadable = |error| Failure::Other(format!("cannot read {}: {error}", path.display()));
            let content = File::open(&path).map_err(unreadable)?;
            // The first request is empty, and asks where to go on.
            let (mut offset, mut data, mut in_vain) = (0, Vec::new(), 0);
            loop {
                let (id, model) = (Some((*file).into()), self.model.to_string());
                let sent = upload.append(UploadRequest { file: id, model, offset, data: data.into() }).await;
                let has = sent.map_err(|error| changed(error.into(), &path))?.min(file.bytes);
                (in_vain, offset) = (in_vain + u32::from(has <= offset), has);
                progress(before + has);
                if has == file.bytes {
                    break;
                }
                if in_vain > IN_VAIN_MAX {
                    return Err(
                        Failure::Other(format!("{} does not keep {name}", upload.voter.address)).into()
                    );
                }
                data = vec![0; (file.bytes - has).min(CHUNK_BYTES) as usize];
                content.read_exact_at(&mut data, has).map_err(unreadable)?;
            }
            before += file.bytes;
        }
        Ok(())
    }
}

/// A voter rejects a request only if the whole file has another digest.
fn changed(error: Error, path: &Path) -> Error {
    let Error::Invalid(why) = error else { return error };
    let text = format!("{} changed during the upload ({why}); run the command again", path.display());
    crate::error::Invalid::Request(text).into()
}

/// The files outlive the loss of a voter, like the cluster.
const COPIES: usize = 2;
/// Below the 4 MB that a voter accepts.
const CHUNK_BYTES: u64 = 3 << 20;
/// Requests for one file that bring it no further.
const IN_VAIN_MAX: u32 = 8;
