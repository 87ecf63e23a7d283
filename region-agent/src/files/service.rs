//! Serves the files in the cache to other agents.

use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use http::{Request, Response};
use hyper::body::Incoming;
use proto::BadMessage;
use proto::v1::files_server::{Files, FilesServer};
use proto::v1::{FileChunk, FindFileReply, FindFileRequest, ReadFileRequest};
use std::sync::Arc;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service as _;
use weights::{Holding, Store};

struct Service(Arc<Store>);

/// Answers any request of an agent. None reaches an engine.
pub(crate) async fn answer(store: Option<&Arc<Store>>, request: Request<Incoming>) -> Response<Body> {
    let Some(store) = store.filter(|_| request.uri().path().starts_with(PATH)) else {
        let mut refusal = Response::new(Body::empty());
        *refusal.status_mut() = http::StatusCode::FORBIDDEN;
        return refusal;
    };
    match FilesServer::new(Service(store.clone()))
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .call(request)
        .await
    {
        Ok(response) => response,
        Err(never) => match never {},
    }
}

#[tonic::async_trait]
impl Files for Service {
    type ReadStream = BoxStream<'static, Result<FileChunk, Status>>;

    async fn find(
        &self,
        request: tonic::Request<FindFileRequest>,
    ) -> Result<tonic::Response<FindFileReply>, Status> {
        let FindFileRequest { file, version } = request.into_inner();
        let version = version.map(|version| version.parse()).transpose();
        let version = version.map_err(|bad| invalid(BadMessage::malformed("version", bad)))?;
        let nothing = FindFileReply::default();
        Ok(tonic::Response::new(
            match self.0.find(proto::files::file(file).map_err(invalid)?, version).await {
                Holding::Whole => FindFileReply { is_whole: true, ..nothing },
                Holding::Coming { bytes, activity } => FindFileReply { bytes, activity, ..nothing },
                Holding::Missing { why } => FindFileReply { problem: why, ..nothing },
            },
        ))
    }

    async fn read(
        &self,
        request: tonic::Request<ReadFileRequest>,
    ) -> Result<tonic::Response<Self::ReadStream>, Status> {
        let (file, range) = request.into_inner().parsed().map_err(invalid)?;
        let chunks = self.0.cache.read(file.digest, range).await?;
        Ok(tonic::Response::new(chunks.map_ok(|data| FileChunk { data }).err_into().boxed()))
    }
}

fn invalid(bad: BadMessage) -> Status {
    Status::invalid_argument(bad.to_string())
}

const PATH: &str = "/rhumb.v1.Files/";
const REQUEST_BYTES_MAX: usize = 1024;
