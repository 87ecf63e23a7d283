//! Asks a tenant's embedder or reranker. These are ordinary requests of the tenant, under its limits, guards and prices.

use crate::Edge;
use crate::base::entrance::Entrance;
use crate::base::origin::Origin;
use crate::base::origin::line::Line;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::base::tenant_table::Caller;
use crate::steps::authorize::{Credential, Proof};
use crate::steps::recipient::{Collected, Destination};
use crate::steps::record;
use crate::steps::request::Kind;
use crate::steps::sender::Sender;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use types::{NodeKey, RequestId, UserId};
use usage::Record;
use vectors::models::Embedder;

pub(crate) struct ModelRequest {
    pub(crate) entrance: Entrance,
    pub(crate) proof: Proof,
    pub(crate) origin: Origin,
    pub(crate) user: Option<UserId>,
    pub(crate) path: &'static str,
    pub(crate) body: Vec<u8>,
}

pub(crate) struct ModelReply {
    /// `Ok(None)` if the model has rejected the request, as it does for a text that is too long.
    pub(crate) body: Result<Option<Bytes>, Refusal>,
    /// Set for a job, which has to bill it.
    pub(crate) bill: Option<Record>,
    pub(crate) id: RequestId,
    pub(crate) node: Option<NodeKey>,
}

impl ModelRequest {
    /// The future is boxed, because a request with tools can lead to this one.
    pub(crate) fn send(self, edge: &Arc<Edge>) -> BoxFuture<'_, ModelReply> {
        Box::pin(async move {
            let Self { entrance, proof, origin, user, path, body } = self;
            // A line has room for the usage of one request.
            let line = origin.line().map(|line| Arc::new(Line::new(&line.item, &line.order, line.is_demand)));
            let origin = line.clone().map_or(origin, Origin::Job);
            let mut record = record::Record::begin(edge, entrance, origin.address());
            let credential = Credential::Proven(proof);
            let sender = Sender {
                credential,
                origin,
                kind: Kind::PassThrough(path),
                session: None,
                user,
                hosted: None,
            };
            let mut response = Collected::default();
            let destination = Destination::Memory(&mut response);
            let body = match edge.answer_with_record(&mut record, sender, body.into(), destination).await {
                Ok(_) => Ok((response.status < 400).then(|| response.body.into())),
                Err(Stop::Engine { .. } | Stop::ClientGone) => Ok(None),
                Err(Stop::Refused(refusal)) => Err(refusal),
            };
            let (id, node) = (record.id, record.responding_node());
            // That gives the line its usage.
            drop(record);
            ModelReply { body, bill: line.and_then(|line| line.bill(&edge.usage_recorder.log)), id, node }
        })
    }
}

pub(crate) fn embedder(edge: &Edge, caller: &Caller) -> Result<Embedder, Refusal> {
    let model = caller.embedder().ok_or(Refusal::VectorStoresNotAllowed)?;
    let table = edge.routing_table()?;
    let prefixes = table.prefixes.get(caller.resolve(model.as_str(), &table));
    let [query_prefix, document_prefix] = prefixes.cloned().unwrap_or_default();
    Ok(Embedder { model: model.to_string(), query_prefix, document_prefix })
}
