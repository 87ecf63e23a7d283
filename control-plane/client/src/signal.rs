//! Load reports: region agents send them to a voter, voters send them to edges. For servers without an agent, edges
//! report to a voter what operators need to know. Both also tell a voter what the planner decides from.
//!
//! Nothing is stored or retried: a lost report is replaced by the next one a second later.

use crate::addresses::{Tour, VoterAddress, random};
use crate::dial::Dialer;
use crate::voter_list::VoterList;
use proto::servers::report_interval;
use proto::signal::NodeReport;
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto::v1::servers_client::ServersClient;
use proto::v1::signal_client::SignalClient;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use types::ServerStatus;
use types::briefing::{Briefing, Roster};

/// Sends a report each second to the first voter that accepts it.
pub async fn report(
    dialer: Dialer,
    voters: impl Into<VoterList>,
    mut make: impl Fn() -> NodeReport + Send,
    stop: CancellationToken,
) {
    let voters = voters.into();
    let reporting = async {
        let mut tour = Tour::new(voters);
        let mut link = Link::default();
        while let Some(voter) = tour.voter() {
            let began = Instant::now();
            let ended = report_to(&dialer, &voter, &mut make, &mut link).await;
            link.down("send", &voter, &ended);
            sleep(tour.ended(began.elapsed(), random())).await;
        }
        std::future::pending::<()>().await;
    };
    stop.run_until_cancelled(reporting).await;
}

/// Receives the reports of all nodes each second.
pub async fn reports(
    dialer: Dialer,
    voters: impl Into<VoterList>,
    mut take: impl FnMut(Vec<NodeReport>) + Send,
    stop: CancellationToken,
) {
    pictures(dialer, voters.into(), false, |reports, _| take(reports), stop).await;
}

/// Receives what an edge needs of them, and its briefing.
pub async fn briefings(
    dialer: Dialer,
    voters: VoterList,
    take: impl FnMut(Vec<NodeReport>, Briefing) + Send,
    stop: CancellationToken,
) {
    pictures(dialer, voters, true, take, stop).await;
}

async fn pictures(
    dialer: Dialer,
    voters: VoterList,
    wants_briefing: bool,
    mut take: impl FnMut(Vec<NodeReport>, Briefing) + Send,
    stop: CancellationToken,
) {
    let receiving = async {
        let mut tour = Tour::new(voters);
        let mut link = Link::default();
        while let Some(voter) = tour.voter() {
            let began = Instant::now();
            let mut has_reports = false;
            let mut receive = |reports, briefing| {
                has_reports = true;
                link.up("receive", &voter);
                take(reports, briefing);
            };
            let ended = match reports_from(&dialer, &voter, wants_briefing, &mut receive).await {
                Ok(()) => Status::unavailable("the voter closed the stream"),
                Err(status) => status,
            };
            link.down("receive", &voter, &ended);
            let lasted = if has_reports { began.elapsed() } else { Duration::ZERO };
            sleep(tour.ended(lasted, random())).await;
        }
        std::future::pending::<()>().await;
    };
    stop.run_until_cancelled(receiving).await;
}

/// Tells a voter regularly how the servers without an agent are. Sends nothing while there are none. If the report may be short,
/// `make` gets the time of the one before.
pub async fn report_servers(
    dialer: Dialer,
    voters: VoterList,
    make: impl Fn(Option<Instant>) -> Vec<ServerStatus> + Send,
    stop: CancellationToken,
) {
    let reporting = async move {
        let mut tour = Tour::new(voters);
        while let Some(voter) = tour.voter() {
            let (began, mut client) = (Instant::now(), ServersClient::new(dialer.shared_channel(&voter)));
            let (mut short_until, mut made) = (began, began);
            loop {
                let before = std::mem::replace(&mut made, Instant::now());
                let is_short = made < short_until;
                let servers = make(is_short.then_some(before));
                let pause = report_interval(servers.len());
                let has_any = !servers.is_empty();
                let sent =
                    timeout(SILENCE_MAX, client.report(v1::ServerStatuses { is_short, ..servers.into() }));
                if has_any {
                    let Ok(Ok(reply)) = sent.await else { break };
                    short_until = match reply.get_ref().takes_short {
                        true if is_short => short_until,
                        true => Instant::now() + WHOLE_EVERY,
                        false => began,
                    };
                }
                sleep(pause).await;
            }
            sleep(tour.ended(began.elapsed(), random())).await;
        }
    };
    stop.run_until_cancelled(reporting).await;
}

/// Sends an agent's inventory or an edge's demand to a voter each second, unless there is none yet. `make` gets the
/// reply to its last report, if that has arrived.
pub async fn report_fleet(
    dialer: Dialer,
    voters: VoterList,
    make: impl Fn(Option<v1::ReportReply>) -> Option<v1::FleetReport> + Send,
    stop: CancellationToken,
) {
    let reporting = async move {
        let mut tour = Tour::new(voters);
        while let Some(voter) = tour.voter() {
            let (began, mut client) = (Instant::now(), FleetClient::new(dialer.shared_channel(&voter)));
            let mut second = interval(REPORT_EVERY);
            second.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut reply = None;
            loop {
                second.tick().await;
                let Some(report) = make(reply) else { continue };
                let Ok(Ok(arrived)) = timeout(FLEET_TIMEOUT, client.report(report)).await else { break };
                reply = Some(arrived.into_inner());
            }
            sleep(tour.ended(began.elapsed(), random())).await;
        }
    };
    stop.run_until_cancelled(reporting).await;
}

async fn report_to(
    dialer: &Dialer,
    voter: &VoterAddress,
    make: &mut (impl Fn() -> NodeReport + Send),
    link: &mut Link,
) -> Status {
    let (send, sent) = mpsc::channel(1);
    let mut client = SignalClient::new(dialer.shared_channel(voter));
    let mut call = std::pin::pin!(client.report(ReceiverStream::new(sent)));
    let mut second = interval(REPORT_EVERY);
    second.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut sent_any, mut stuck) = (false, 0);
    loop {
        tokio::select! {
            ended = &mut call => return match ended {
                Ok(_) => Status::unavailable("the voter closed the stream"),
                Err(status) => status,
            },
            _ = second.tick() => {}
        }
        // The channel has room again once the connection took the previous report. A dead connection takes none.
        match send.try_send((&make()).into()) {
            Ok(()) if sent_any => {
                stuck = 0;
                link.up("send", voter);
            }
            Ok(()) => sent_any = true,
            Err(_) => stuck += 1,
        }
        if stuck >= STUCK_MAX {
            return Status::deadline_exceeded("the voter does not read reports");
        }
    }
}

async fn reports_from(
    dialer: &Dialer,
    voter: &VoterAddress,
    wants_briefing: bool,
    take: &mut (impl FnMut(Vec<NodeReport>, Briefing) + Send),
) -> Result<(), Status> {
    let silent = |_| Status::deadline_exceeded("the voter sent nothing in time");
    let mut client =
        SignalClient::new(dialer.shared_channel(voter)).max_decoding_message_size(SNAPSHOT_BYTES_MAX);
    let response = timeout(SILENCE_MAX, client.pictures(v1::PicturesRequest { wants_briefing }));
    let mut snapshots = response.await.map_err(silent)??.into_inner();
    while let Some(snapshot) = timeout(SILENCE_MAX, snapshots.message()).await.map_err(silent)?? {
        // One invalid report must not hide all others.
        let reports = snapshot.reports.into_iter().filter_map(|report| NodeReport::try_from(report).ok());
        // An older voter shares out no work, so each edge has to do all of it.
        let alone = || Briefing { roster: Some(Roster::default()), ..Briefing::default() };
        take(
            reports.collect(),
            proto::json::parse("briefing", &snapshot.briefing).unwrap_or_else(|_| alone()),
        );
    }
    Ok(())
}

/// Whether reports get through, so that only changes are logged.
#[derive(Default)]
struct Link(bool);

impl Link {
    fn up(&mut self, direction: &'static str, voter: &VoterAddress) {
        if !std::mem::replace(&mut self.0, true) {
            tracing::info!(direction, voter = %voter.address, "load reports connected");
        }
    }

    fn down(&mut self, direction: &'static str, voter: &VoterAddress, reason: &Status) {
        if std::mem::replace(&mut self.0, false) {
            tracing::info!(direction, voter = %voter.address, %reason, "load reports interrupted");
        } else {
            tracing::debug!(direction, voter = %voter.address, %reason, "no load reports with this voter");
        }
    }
}

const REPORT_EVERY: Duration = Duration::from_secs(1);
/// A voter forgets a server that was removed with the next whole report.
const WHOLE_EVERY: Duration = Duration::from_secs(15);
/// Edges ignore a report after 5 s, so another voter must receive one before that.
const STUCK_MAX: u32 = 3;
/// A handshake across the world, and time for another voter before the last report expires.
const FLEET_TIMEOUT: Duration = Duration::from_secs(2);
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// Operators get all nodes, with several versions each.
const SNAPSHOT_BYTES_MAX: usize = 64 << 20;
