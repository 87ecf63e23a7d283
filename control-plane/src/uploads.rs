//! The files that operators upload for a version, and that agents fetch. Each voter keeps its own, beside its log and not
//! in it. The cache leaves room on the disk for the log.

use crate::access_control::AccessControl;
use crate::authorise::caller;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use identity::refusal::Warnings;
use proto::v1::files_server::FilesServer;
use proto::v1::uploads_server::UploadsServer;
use proto::{BadMessage, v1};
use raft::Raft;
use state::State;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::task::spawn_blocking;
use tonic::{Request, Response, Status};
use tracing::warn;
use types::intent::{Kind, Resource, Version};
use types::{ClusterVersion, ModelName, ModelVersion};
use weights::cache::{Cache, CacheError, Entry};

#[derive(Clone)]
pub(crate) struct Uploads {
    cache: Cache,
    raft: Raft<State>,
    access_control: AccessControl,
    /// A model may have thousands of files, and must not flush the audit log.
    audited: Arc<Warnings>,
}

impl Uploads {
    pub(crate) fn new(data: &Path, raft: Raft<State>, access_control: AccessControl) -> Self {
        Self {
            cache: Cache::new(&data.join(raft::UPLOADS), None),
            raft,
            access_control,
            audited: Arc::default(),
        }
    }

    pub(crate) fn services(&self) -> (UploadsServer<Self>, FilesServer<Self>) {
        (UploadsServer::new(self.clone()), FilesServer::new(self.clone()))
    }

    /// Removes the files that no version and no rollout names.
    pub(crate) async fn keep_sweeping(self) {
        let mut before = (BTreeSet::new(), SystemTime::now());
        loop {
            let (cache, now) = (self.cache.clone(), SystemTime::now());
            let entries = spawn_blocking(move || cache.entries()).await.unwrap_or_default();
            // A voter that is behind may not know their version yet.
            if !entries.is_empty() && self.raft.catch_up().await.is_ok() {
                let (named, cache) = (self.named(), self.cache.clone());
                let unused: Vec<_> =
                    entries.into_iter().filter(|it| is_unused(it, &named, &before, now)).collect();
                let removed =
                    spawn_blocking(move || unused.into_iter().try_for_each(|entry| cache.remove(entry)));
                if let Ok(Err(error)) = removed.await {
                    warn!(%error, "cannot remove an uploaded file");
                }
                before = (named, now);
            }
            tokio::time::sleep(SWEEP_EVERY).await;
        }
    }

    fn named(&self) -> BTreeSet<ModelVersion> {
        let state = self.raft.state();
        let versions = state.by_kind(Kind::Version).filter_map(|stored| match &stored.resource {
            Resource::Version(version) if version.origin.as_deref() == Some(Version::UPLOAD) => Some(version),
            _ => None,
        });
        let files = versions.flat_map(|version| version.files.values().map(|file| file.digest));
        files.chain(evaluations(&state)).collect()
    }
}

/// The files that active rollouts still have to evaluate.
fn evaluations(state: &State) -> impl Iterator<Item = ModelVersion> {
    state.by_kind(Kind::Rollout).filter_map(|stored| match &stored.resource {
        Resource::Rollout(rollout) if rollout.is_active() => Some(rollout.evaluation.as_ref()?.file.digest),
        _ => None,
    })
}

/// An upload comes before its version, so a file that none has named yet gets time. `before` is what the last sweep saw,
/// and when: a file that was offered again since then is part of a new upload.
fn is_unused(
    entry: &Entry,
    named: &BTreeSet<ModelVersion>,
    (named_before, swept): &(BTreeSet<ModelVersion>, SystemTime),
    now: SystemTime,
) -> bool {
    let was_given_up = named_before.contains(&entry.digest) && entry.used < *swept;
    let is_old = now.duration_since(entry.used).is_ok_and(|age| age > UNNAMED_MAX);
    !named.contains(&entry.digest) && (was_given_up || is_old)
}

#[tonic::async_trait]
impl v1::uploads_server::Uploads for Uploads {
    async fn append(&self, request: Request<v1::UploadRequest>) -> Result<Response<v1::UploadReply>, Status> {
        self.access_control.require(ClusterVersion::ROLLS_OUT)?;
        let (caller, v1::UploadRequest { file, model, offset, data }) =
            (caller(&request)?, request.into_inner());
        let model: ModelName = model.parse().map_err(|bad| invalid(BadMessage::malformed("model", bad)))?;
        let (file, cache) = (proto::files::file(file).map_err(invalid)?, self.cache.clone());
        if offset == 0
            && !data.is_empty()
            && self.audited.is_due(&format!("{caller} {model}"), Instant::now())
        {
            self.access_control.record_done(&caller, format!("uploaded files of model/{model}")).await;
        }
        let appended = spawn_blocking(move || cache.append(file, offset, &data)).await;
        match appended.map_err(|error| Status::internal(error.to_string()))? {
            Ok(bytes) => Ok(Response::new(v1::UploadReply { bytes })),
            Err(error @ CacheError::Busy) => Err(Status::unavailable(error.to_string())),
            Err(error @ CacheError::Digest { .. }) => Err(Status::invalid_argument(error.to_string())),
            Err(error) => Err(Status::failed_precondition(error.to_string())),
        }
    }
}

#[tonic::async_trait]
impl v1::files_server::Files for Uploads {
    type ReadStream = BoxStream<'static, Result<v1::FileChunk, Status>>;

    async fn find(&self, _: Request<v1::FindFileRequest>) -> Result<Response<v1::FindFileReply>, Status> {
        Err(Status::unimplemented("only agents fetch files"))
    }

    async fn read(
        &self,
        request: Request<v1::ReadFileRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let is_edge = caller(&request)?.role == identity::Role::Edge;
        let (file, range) = request.into_inner().parsed().map_err(invalid)?;
        if is_edge && !evaluations(&self.raft.state()).any(|digest| digest == file.digest) {
            return Err(Status::permission_denied("edges may read only the cases of an evaluation"));
        }
        let chunks = self.cache.read(file.digest, range).await.map_err(|error| match error.kind() {
            ErrorKind::NotFound => Status::not_found("not found; `rhumb model add` uploads it again"),
            _ => error.into(),
        })?;
        Ok(Response::new(chunks.map_ok(|data| v1::FileChunk { data }).err_into().boxed()))
    }
}

fn invalid(bad: BadMessage) -> Status {
    Status::invalid_argument(bad.to_string())
}

const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// For the other files of a large model, and for an operator who continues an upload the next morning.
const UNNAMED_MAX: Duration = Duration::from_secs(24 * 3600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_stays_while_a_version_names_it_or_may_soon() {
        let (digest, now) = (ModelVersion::from_digest([1; 32]), SystemTime::now());
        let set = |is_named: bool| BTreeSet::from_iter(is_named.then_some(digest));
        for (is_named, was_named, age_seconds, expected) in [
            (true, true, 999_999, false),
            (false, false, 3600, false),
            (false, false, 999_999, true),
            (false, true, 60, true),
            (false, true, 1, false),
        ] {
            let entry = Entry { digest, bytes: 1, used: now - Duration::from_secs(age_seconds) };
            let unused = is_unused(&entry, &set(is_named), &(set(was_named), now - SWEEP_EVERY), now);
            assert_eq!(unused, expected, "{is_named} {was_named} {age_seconds}");
        }
    }
}
