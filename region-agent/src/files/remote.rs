//! Another agent or a voter, as a source of files.

use client::{Dialer, VoterAddress};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt};
use proto::v1::files_client::FilesClient;
use proto::v1::{FindFileReply, FindFileRequest, ReadFileRequest};
use std::ops::Range;
use tonic::transport::Channel;
use tonic::{Code, Status};
use types::ModelVersion;
use types::intent::ModelFile;
use weights::{Chunks, Holding, Peer, Source, SourceError};

/// It connects on first use, and for as long as it is kept.
pub(super) struct Remote(FilesClient<Channel>);

impl Remote {
    pub(super) fn new(dialer: &Dialer, address: &VoterAddress) -> Self {
        Self(FilesClient::new(dialer.channel(address)))
    }
}

impl Source for Remote {
    fn read<'a>(
        &'a self,
        _: &'a str,
        file: ModelFile,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Chunks, SourceError>> {
        let request = ReadFileRequest { file: Some(file.into()), from: range.start, to: range.end };
        Box::pin(async move {
            let chunks = self.0.clone().read(request).await.map_err(failed)?.into_inner();
            Ok(chunks.map_ok(|chunk| chunk.data).map_err(failed).boxed())
        })
    }
}

impl Peer for Remote {
    fn find(
        &self,
        file: ModelFile,
        version: Option<ModelVersion>,
    ) -> BoxFuture<'_, Result<Holding, SourceError>> {
        let request = FindFileRequest { file: Some(file.into()), version: version.map(|it| it.to_string()) };
        Box::pin(async move {
            Ok(match self.0.clone().find(request).await.map_err(failed)?.into_inner() {
                FindFileReply { is_whole: true, .. } => Holding::Whole,
                FindFileReply { problem, .. } if !problem.is_empty() => {
                    Holding::Missing { why: shown(&problem) }
                }
                FindFileReply { bytes, activity, .. } => Holding::Coming { bytes, activity },
            })
        })
    }
}

fn failed(status: Status) -> SourceError {
    let why = shown(status.message());
    match status.code() {
        Code::NotFound | Code::InvalidArgument | Code::PermissionDenied | Code::Unimplemented => {
            SourceError::Lasting(why)
        }
        _ => SourceError::Passing(why),
    }
}

fn shown(text: &str) -> String {
    text.chars().take(SHOWN_MAX).collect()
}

const SHOWN_MAX: usize = 500;
