//! Requests that are safe with voters of an older release.
//!
//! A voter rejects a whole request that names an unknown kind, but skips an unknown field. So kinds that were added
//! after cluster version 1 travel in a field of their own, of which each voter serves those that it knows. That loses
//! nothing: no resource of a kind exists before all voters know it. A subscriber gets the first one as an ordinary
//! update, without having to notice that the version was raised.

use crate::operator::Channel;
use proto::v1;
use proto::v1::intent_client::IntentClient;
use tonic::{Code, Status, Streaming};
use types::ClusterVersion;
use types::intent::{Change, Kind};

/// Splits kinds or ids into those that every voter knows, and newer ones.
pub(crate) fn split(what: &[impl ToString]) -> (Vec<String>, Vec<String>) {
    split_by(what, Kind::since)
}

fn split_by(what: &[impl ToString], since: impl Fn(Kind) -> ClusterVersion) -> (Vec<String>, Vec<String>) {
    let is_first =
        |text: &String| Kind::at_start_of(text).is_none_or(|kind| since(kind) == ClusterVersion::FIRST);
    what.iter().map(ToString::to_string).partition(is_first)
}

pub(crate) async fn read(
    mut voter: IntentClient<Channel>,
    what: &[String],
) -> Result<Streaming<v1::ReadReply>, Status> {
    let (what, newer) = split(what);
    let is_all_newer = what.is_empty() && !newer.is_empty();
    match voter.read(v1::ReadRequest { what, newer }).await {
        // To a voter that lacks the field, the request is empty.
        Err(status) if is_all_newer && status.code() == Code::InvalidArgument => {
            Err(Status::unimplemented(status.message()))
        }
        replies => replies.map(tonic::Response::into_inner),
    }
}

/// The rejection that a voter would send if it knew all fields of these changes. It would drop the others instead, and
/// acknowledge the write.
pub(crate) async fn rejection(
    voter: &mut IntentClient<Channel>,
    changes: &[Change],
) -> Result<Option<v1::WriteReply>, Status> {
    let operations = || changes.iter().map(|change| &change.operation);
    if operations().all(|operation| operation.since().version == ClusterVersion::FIRST) {
        return Ok(None);
    }
    let status = voter.status(v1::StatusRequest {}).await?.into_inner();
    let supported = ClusterVersion::new(status.newest_version.max(1)).unwrap_or(ClusterVersion::NEWEST);
    let faults = operations().filter_map(|operation| operation.too_new_for(supported));
    let faults: Vec<_> = faults.map(|fault| (&fault).into()).collect();
    let v1::StatusReply { incarnation, revision, .. } = status;
    Ok((!faults.is_empty()).then_some(v1::WriteReply { incarnation, revision, faults }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_kind_is_not_named_where_older_voters_look() {
        let since = |kind| if kind == Kind::Drain { ClusterVersion::NEWEST } else { ClusterVersion::FIRST };
        let (first, newer) = split_by(&["node", "drain", "tenant/drain", "drain/us-east", "boss"], since);
        assert_eq!(first, ["node", "tenant/drain", "boss"], "a misspelt kind must still be rejected");
        assert_eq!(newer, ["drain", "drain/us-east"]);
    }
}
