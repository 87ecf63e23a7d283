//! Sends a request of the edge itself, which has chosen its version: a shadow copy, the call of a guard, or a question
//! of a rollout. It needs no admission, since no limit counts it and nobody is billed.

use super::protocol::Protocol;
use crate::Edge;
use crate::base::decision_log::Decision;
use crate::base::entrance::Entrance;
use crate::base::outcome::Ended;
use crate::base::refusal::stop::Stop;
use crate::steps::admitted::Admitted;
use crate::steps::attempts::Attempts;
use crate::steps::attempts::attempt::pass_through::{JSON, PassThroughRequest};
use crate::steps::recipient::{Destination, Recipient};
use crate::steps::record::Record;
use bytes::Bytes;

pub(crate) struct OwnRequest<'a> {
    pub(crate) entrance: Entrance,
    pub(crate) admitted: &'a Admitted,
    /// It tells which nodes were asked.
    pub(crate) decision: &'a Decision,
    /// Set if it is passed through. Otherwise it is a chat.
    pub(crate) path: Option<&'static str>,
    pub(crate) body: Bytes,
}

impl OwnRequest<'_> {
    /// Dropping the future cancels the request, like a client that leaves.
    pub(crate) async fn send(self, edge: &Edge, destination: Destination<'_>) -> Result<Ended, Stop> {
        let Self { entrance, admitted, decision, path, body } = self;
        let mut protocol = match path {
            Some(path) => Protocol::PassThrough(Box::new(PassThroughRequest {
                is_transcription: false,
                path,
                content_type: JSON.to_owned(),
                model: admitted.model.to_string(),
                work: None,
            })),
            None => Protocol::Chat,
        };
        let mut record = Record::begin(edge, entrance, None);
        let mut attempts = Attempts::new(edge, admitted, decision, body);
        protocol.relay(&mut Recipient::new(destination), &mut attempts, None, &mut record).await?;
        Ok(record.ended())
    }
}
