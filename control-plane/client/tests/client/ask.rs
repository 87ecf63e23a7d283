//! Requests reach a voter that answers, and writes happen once.

use crate::voter::{Part, World, model};
use client::{Operator, OperatorError, signal};
use identity::CERTIFICATE_LIFE;
use proto::signal::NodeReport;
use proto::v1;
use proto::v1::cluster_server::Cluster;
use proto::v1::identity_server::Identity;
use proto::v1::intent_server::Intent;
use proto::v1::signal_server::Signal;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use time::OffsetDateTime;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use types::intent::{Change, Expect, Operation, ResourceId};

/// How a voter answers operators, and what it received.
#[derive(Clone, Default)]
pub struct Answers {
    pub has_no_leader: bool,
    /// Runs a release that does not know the service `Cluster`.
    pub is_older: bool,
    pub writes: Arc<Mutex<Vec<ClientAndSequence>>>,
    pub reports: Arc<Mutex<Vec<v1::NodeReport>>>,
}

type ClientAndSequence = (Vec<u8>, u64);

fn stream<T>(items: impl IntoIterator<Item = T>) -> Response<ReceiverStream<Result<T, Status>>> {
    let (send, sent) = mpsc::channel(100);
    for item in items {
        send.try_send(Ok(item)).unwrap();
    }
    Response::new(ReceiverStream::new(sent))
}

#[tonic::async_trait]
impl Intent for Part {
    type ReadStream = ReceiverStream<Result<v1::ReadReply, Status>>;

    async fn check(&self, _: Request<v1::WriteRequest>) -> Result<Response<v1::WriteReply>, Status> {
        Err(Status::unimplemented("not used here"))
    }

    async fn write(&self, request: Request<v1::WriteRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let write = request.into_inner();
        self.intent.writes.lock().unwrap().push((write.client.to_vec(), write.sequence));
        if self.intent.has_no_leader {
            return Err(Status::unavailable("no leader is known"));
        }
        let faults = write.changes.iter().filter_map(|change| match &change.what {
            Some(v1::change::What::Delete(id)) => Some(v1::Fault {
                subject: id.clone(),
                field: String::new(),
                reason: r#"{"code":"not-found"}"#.to_owned(),
            }),
            _ => None,
        });
        Ok(Response::new(v1::WriteReply { incarnation: 7, revision: 5, faults: faults.collect() }))
    }

    async fn read(&self, request: Request<v1::ReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        if self.intent.has_no_leader {
            return Err(Status::unavailable("no leader is known"));
        }
        if request.get_ref().what == ["nonsense"] {
            return Err(Status::invalid_argument("nonsense is no kind"));
        }
        let reply = |name| v1::ReadReply {
            incarnation: 7,
            revision: 5,
            resources: vec![(&model(name)).into()],
            removed: vec![],
        };
        Ok(stream([reply("a"), reply("b")]))
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> Result<Response<v1::StatusReply>, Status> {
        Ok(Response::new(v1::StatusReply { revision: 5, ..Default::default() }))
    }
}

#[tonic::async_trait]
impl Cluster for Part {
    type BackupStream = ReceiverStream<Result<v1::BackupPart, Status>>;

    async fn raise_version(
        &self,
        _: Request<v1::RaiseVersionRequest>,
    ) -> Result<Response<v1::RaiseVersionReply>, Status> {
        if self.intent.is_older {
            return Err(Status::unimplemented("unknown call"));
        }
        Ok(Response::new(v1::RaiseVersionReply { before: 1, now: 2, held_back_by: Vec::new() }))
    }

    async fn voters(&self, _: Request<v1::VotersRequest>) -> Result<Response<v1::VotersReply>, Status> {
        Err(Status::unimplemented("no test needs it"))
    }

    async fn change_members(
        &self,
        _: Request<v1::ChangeMembersRequest>,
    ) -> Result<Response<v1::ChangeMembersReply>, Status> {
        Err(Status::unimplemented("no test needs it"))
    }

    async fn issue(&self, _: Request<v1::IssueRequest>) -> Result<Response<v1::IssueReply>, Status> {
        Err(Status::unimplemented("no test needs it"))
    }

    async fn authority(
        &self,
        _: Request<v1::AuthorityRequest>,
    ) -> Result<Response<v1::AuthorityReply>, Status> {
        Err(Status::unimplemented("no test needs it"))
    }

    async fn edges(&self, _: Request<v1::EdgesRequest>) -> Result<Response<v1::EdgesReply>, Status> {
        Err(Status::unimplemented("no test needs it"))
    }

    async fn confirm_restore(
        &self,
        _: Request<v1::ConfirmRestoreRequest>,
    ) -> Result<Response<v1::ConfirmRestoreReply>, Status> {
        Err(Status::unimplemented("no test needs it"))
    }

    async fn backup(&self, _: Request<v1::BackupRequest>) -> Result<Response<Self::BackupStream>, Status> {
        Err(Status::unimplemented("no test needs it"))
    }
}

#[tonic::async_trait]
impl Identity for Part {
    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::RenewReply>, Status> {
        let now = OffsetDateTime::now_utc() + self.ahead;
        let certificate =
            self.authority.sign_request(&self.client, &request.get_ref().request, self.life, now).unwrap();
        Ok(Response::new(v1::RenewReply { certificate, authority: self.authority.certificate().to_owned() }))
    }
}

#[tonic::async_trait]
impl Signal for Part {
    type PicturesStream = ReceiverStream<Result<v1::Picture, Status>>;
    type HeardStream = Self::PicturesStream;

    async fn report(
        &self,
        request: Request<Streaming<v1::NodeReport>>,
    ) -> Result<Response<v1::ReportReply>, Status> {
        let mut reports = request.into_inner();
        while let Some(report) = reports.message().await? {
            self.intent.reports.lock().unwrap().push(report);
        }
        Ok(Response::new(v1::ReportReply {}))
    }

    async fn pictures(
        &self,
        _: Request<v1::PicturesRequest>,
    ) -> Result<Response<Self::PicturesStream>, Status> {
        let report = |region: &str| v1::NodeReport {
            region: region.to_owned(),
            node: "n1".to_owned(),
            loads: Vec::new(),
            age_ms: 40,
        };
        Ok(stream([v1::Picture { reports: vec![report("No Region"), report("us-east")] }]))
    }

    async fn heard(&self, _: Request<v1::PicturesRequest>) -> Result<Response<Self::HeardStream>, Status> {
        Err(Status::unimplemented("for voters"))
    }
}

#[tokio::test]
async fn a_retried_write_keeps_its_sequence_number() {
    let world = World::new(CERTIFICATE_LIFE);
    let lost = Answers { has_no_leader: true, ..Answers::default() };
    let (first, second) = (
        world.voter_with(1, lost.clone(), CERTIFICATE_LIFE).await,
        world
            .voter_with(2, Answers { writes: lost.writes.clone(), ..Answers::default() }, CERTIFICATE_LIFE)
            .await,
    );
    let operator = Operator::new(world.dialer(), vec![first.address.clone(), second.address.clone()]);
    let put = Change { expect: Expect::Anything, operation: Operation::Put(model("a").resource) };
    let delete: ResourceId = "model/a".parse().unwrap();
    let delete = Change { expect: Expect::Anything, operation: Operation::Delete(delete) };
    assert_eq!(operator.write(vec![put], false).await.unwrap(), crate::voter::position(5));
    let refused = operator.write(vec![delete], false).await.unwrap_err();
    assert!(matches!(refused, OperatorError::Refused(faults) if faults[0].subject == "model/a"));
    let writes = lost.writes.lock().unwrap().clone();
    let client = writes[0].0.clone();
    assert_eq!(client.len(), 16);
    assert_eq!(writes, [1, 1, 2, 2].map(|sequence| (client.clone(), sequence)));

    let (position, read) = operator.read(&["model"]).await.unwrap();
    assert_eq!((position, read), (crate::voter::position(5), vec![model("a"), model("b")]));
    let only = Operator::new(world.dialer(), vec![second.address.clone()]);
    assert!(matches!(only.read(&["nonsense"]).await, Err(OperatorError::Denied(_))));
    second.kill();
    while tokio::net::TcpStream::connect(second.address.address.to_string()).await.is_ok() {
        tokio::task::yield_now().await;
    }
    let status = operator.status().await;
    assert_eq!(status[0].as_ref().unwrap().revision, 5);
    assert!(status[1].is_err());
}

#[tokio::test]
async fn call_that_an_older_voter_does_not_know_goes_to_a_newer_one() {
    let world = World::new(CERTIFICATE_LIFE);
    let older = Answers { is_older: true, ..Answers::default() };
    let (older, newer) = (world.voter_with(1, older, CERTIFICATE_LIFE).await, world.voter(2).await);
    let both = Operator::new(world.dialer(), vec![older.address.clone(), newer.address.clone()]);
    assert_eq!(both.raise_version().await.unwrap().now, 2);
    let without_newer = Operator::new(world.dialer(), vec![older.address.clone()]);
    assert!(matches!(without_newer.raise_version().await, Err(OperatorError::Denied(_))));
}

#[tokio::test]
async fn load_reports_reach_the_first_voter_that_runs() {
    let world = World::new(CERTIFICATE_LIFE);
    let (dead, answers) = (world.voter(1).await, Answers::default());
    let voter = world.voter_with(2, answers.clone(), CERTIFICATE_LIFE).await;
    dead.kill();
    let voters = vec![dead.address.clone(), voter.address.clone()];
    let stop = CancellationToken::new();
    let node = "us-east/n1".parse().unwrap();
    let report = NodeReport { node, loads: Vec::new(), age: Duration::from_millis(40) };
    let make = {
        let report = report.clone();
        move || report.clone()
    };
    let reporting = tokio::spawn(signal::report(world.dialer(), voters.clone(), make, stop.clone()));
    let (send, mut taken) = mpsc::unbounded_channel();
    let take = move |reports| {
        let _ = send.send(reports);
    };
    let receiving = tokio::spawn(signal::reports(world.dialer(), voters, take, stop.clone()));
    assert_eq!(taken.recv().await.unwrap(), std::slice::from_ref(&report), "the invalid report is skipped");
    while answers.reports.lock().unwrap().len() < 2 {
        tokio::task::yield_now().await;
    }
    assert_eq!(answers.reports.lock().unwrap()[0], (&report).into());
    stop.cancel();
    reporting.await.unwrap();
    receiving.await.unwrap();
}
