//! Accepts subscriptions to the intent, from edges, agents and operators. [`subscriber`] then serves each one.

mod barred;
mod interest;
mod room;
mod subscriber;
mod updates;

use crate::authorise::caller;
use crate::edges::{self, Edges};
use crate::grpc_errors::quoted;
use crate::metrics::Metrics;
use identity::server::Peer;
use identity::{Name, Role};
use interest::Interest;
use proto::v1;
use proto::v1::subscriber_message::Message;
use raft::Raft;
use room::Rooms;
use state::State;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use subscriber::{Subscriber, Timeouts};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status, Streaming};
use types::ClusterVersion;
use types::intent::{Incarnation, Kind, Position, Revision};
use types::roll_up::EdgeId;

/// The gRPC service through which processes subscribe to the intent.
pub(crate) struct WatchService {
    raft: Raft<State>,
    cluster: String,
    edges: Edges,
    metrics: Arc<Metrics>,
    stop: CancellationToken,
    tasks: TaskTracker,
    rooms: Rooms,
}

/// A valid request to subscribe.
struct Subscription {
    interest: Interest,
    resume: Option<Position>,
}

impl WatchService {
    pub(crate) fn new(
        raft: Raft<State>,
        cluster: String,
        edges: Edges,
        metrics: Arc<Metrics>,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        Self { raft, cluster, edges, metrics, stop, tasks, rooms: Rooms::new() }
    }

    /// Keeps track of what an edge uses, beginning with what it has. `None` for other subscribers.
    fn edge(&self, name: &Name, subscription: &Subscription) -> Option<edges::Subscription> {
        if name.role != Role::Edge {
            return None;
        }
        let edge = EdgeId { region: name.region.clone(), name: name.name.clone() };
        let incarnation = self.raft.state().position().incarnation;
        let has = subscription.resume.filter(|position| position.incarnation == incarnation);
        let revision = has.map(|position| position.revision).unwrap_or_default();
        Some(self.edges.subscribed(
            edge,
            subscription.interest.kinds.clone(),
            revision,
            subscription.interest.newest_version,
        ))
    }

    pub(crate) fn service(self) -> v1::watch_server::WatchServer<Self> {
        v1::watch_server::WatchServer::new(self).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl v1::watch_server::Watch for WatchService {
    type SubscribeStream = ReceiverStream<Result<v1::Update, Status>>;

    async fn subscribe(
        &self,
        request: Request<Streaming<v1::SubscriberMessage>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let name = caller(&request)?;
        let peer = request.extensions().get::<Arc<Peer>>().cloned();
        let place = self.rooms.enter(name.role)?;
        let mut inbound = request.into_inner();
        let subscription = parse(&self.cluster, first_message(&mut inbound).await?)?;
        authorise(&name, &subscription.interest)?;
        let edge = self.edge(&name, &subscription);
        let Subscription { interest, resume } = subscription;
        let interest = Interest { reader: name.role, ..interest };
        // One update is being sent and one waits. A slow subscriber gets larger updates, not more of them.
        let (sender, updates) = mpsc::channel(1);
        let subscriber = Subscriber {
            name,
            edge,
            interest,
            raft: self.raft.clone(),
            metrics: self.metrics.clone(),
            snapshots: place.snapshots.clone(),
            timeouts: Timeouts::default(),
            stop: self.stop.clone(),
            peer,
            inbound,
            is_inbound_open: true,
            sender,
        };
        self.tasks.spawn(async move {
            subscriber.run(resume).await;
            drop(place);
        });
        Ok(Response::new(ReceiverStream::new(updates)))
    }
}

async fn first_message(inbound: &mut Streaming<v1::SubscriberMessage>) -> Result<v1::Subscribe, Status> {
    let message = tokio::time::timeout(SUBSCRIBE_MAX, inbound.message()).await.map_err(|_| {
        Status::deadline_exceeded(format!("no `subscribe` message within {} s", SUBSCRIBE_MAX.as_secs()))
    })??;
    match message.and_then(|message| message.message) {
        Some(Message::Subscribe(subscribe)) => Ok(subscribe),
        Some(Message::Ack(_) | Message::Nack(_)) | None => {
            Err(Status::invalid_argument("the first message must be `subscribe`"))
        }
    }
}

fn parse(cluster: &str, subscribe: v1::Subscribe) -> Result<Subscription, Status> {
    let v1::Subscribe { cluster: wanted, resume, kinds, region, newer_kinds, newest_version } = subscribe;
    if wanted != cluster {
        return Err(Status::failed_precondition(format!(
            "cluster: this is {cluster}, not {}",
            quoted(&wanted)
        )));
    }
    if kinds.is_empty() && newer_kinds.is_empty() {
        return Err(Status::invalid_argument("kinds: must not be empty"));
    }
    let known = |text: &String| Kind::ALL.into_iter().find(|kind| kind.as_str() == text);
    if let Some(unknown) = kinds.iter().find(|text| known(text).is_none()) {
        return Err(Status::invalid_argument(format!("kinds: unknown kind {}", quoted(unknown))));
    }
    let kinds: BTreeSet<Kind> = kinds.iter().chain(&newer_kinds).filter_map(known).collect();
    let region = region.map(|region| region.parse());
    let region = region.transpose().map_err(|error| Status::invalid_argument(format!("region: {error}")))?;
    let resume = resume.map(|position| Position {
        incarnation: Incarnation(position.incarnation),
        revision: Revision(position.revision),
    });
    let newest_version = ClusterVersion::from_subscriber(newest_version);
    Ok(Subscription { interest: Interest { kinds, region, reader: Role::Operator, newest_version }, resume })
}

/// Agents run on many hosts, so they may read only what their own region runs. Neither they nor name servers may read
/// keys or policies of tenants.
fn authorise(name: &Name, interest: &Interest) -> Result<(), Status> {
    let who = match name.role {
        Role::RegionAgent => "an agent",
        Role::Dns => "a name server",
        Role::ControlPlane | Role::Edge | Role::Operator => return Ok(()),
    };
    if name.role == Role::RegionAgent && interest.region.as_ref() != Some(&name.region) {
        let text = format!("region: an agent in {0} may only subscribe to {0}", name.region);
        return Err(Status::permission_denied(text));
    }
    match interest.kinds.iter().find(|kind| kind.rules().is_private) {
        Some(kind) => Err(Status::permission_denied(format!("kinds: {who} may not subscribe to {kind}"))),
        None => Ok(()),
    }
}

const SUBSCRIBE_MAX: Duration = Duration::from_secs(5);
/// Messages from subscribers are small.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    fn refused(cluster: &str, kinds: &[&str], region: Option<&str>) -> Option<(Code, String)> {
        let subscribe = v1::Subscribe {
            cluster: cluster.to_owned(),
            kinds: kinds.iter().map(ToString::to_string).collect(),
            region: region.map(ToOwned::to_owned),
            ..v1::Subscribe::default()
        };
        parse("c1", subscribe).err().map(|status| (status.code(), status.message().to_owned()))
    }

    #[test]
    fn an_agent_may_read_only_its_own_region_and_no_keys() {
        let refused = |name: &str, kinds: &[Kind], region: Option<&str>| {
            let region = region.map(|region| region.parse().unwrap());
            let interest = Interest {
                kinds: kinds.iter().copied().collect(),
                region,
                reader: Role::Operator,
                newest_version: ClusterVersion::NEWEST,
            };
            authorise(&name.parse().unwrap(), &interest).err().map(|status| status.code())
        };
        let agent = "spiffe://c1/us-east/region-agent/n1";
        let kinds = [Kind::Node, Kind::Model, Kind::Version, Kind::Deployment];
        assert_eq!(refused(agent, &kinds, Some("us-east")), None);
        assert_eq!(refused(agent, &kinds, Some("eu-west")), Some(Code::PermissionDenied));
        assert_eq!(refused(agent, &kinds, None), Some(Code::PermissionDenied));
        for kind in [Kind::Tenant, Kind::Key, Kind::Policy, Kind::Guard, Kind::Issuer] {
            assert_eq!(refused(agent, &[kind], Some("us-east")), Some(Code::PermissionDenied), "{kind}");
        }
        assert_eq!(refused("spiffe://c1/us-east/edge/e1", &Kind::ALL, None), None);
    }

    #[test]
    fn newer_kinds_are_served_if_known_and_skipped_otherwise() {
        let subscribe = v1::Subscribe {
            kinds: vec!["node".to_owned()],
            newer_kinds: vec!["boss".to_owned(), "drain".to_owned()],
            ..v1::Subscribe::default()
        };
        assert_eq!(parse("", subscribe).unwrap().interest.kinds, BTreeSet::from([Kind::Node, Kind::Drain]));
    }

    #[test]
    fn malformed_subscriptions_are_refused() {
        assert_eq!(refused("c1", &["tenant", "tenant", "key"], Some("us-east")), None);
        for (cluster, kinds, region, code, word) in [
            ("c2", &["tenant"][..], None, Code::FailedPrecondition, "cluster"),
            ("", &["tenant"], None, Code::FailedPrecondition, "cluster"),
            ("c1", &[], None, Code::InvalidArgument, "kinds"),
            ("c1", &["tenant", "boss"], None, Code::InvalidArgument, "boss"),
            ("c1", &["tenant"], Some("US EAST"), Code::InvalidArgument, "region"),
        ] {
            let (found, text) = refused(cluster, kinds, region).unwrap();
            assert_eq!(found, code, "{text}");
            assert!(text.contains(word), "{text}");
        }
    }
}
