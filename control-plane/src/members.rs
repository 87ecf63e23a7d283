//! The members of the control plane: who they are, and how they change.
//!
//! Both Raft groups have the same members, in lists of their own. Operators change the list of the group for intent, if
//! [`check`] allows it. The leader of the other group follows that list. Each leader also completes what is half done:
//! it gives learners their votes once they have caught up, and ends a change that a former leader began.

mod check;

use crate::cluster::Cluster;
use check::{Refused, Request, Situation, check};
use client::{VoterAddress, VoterList};
use identity::{Name, Role};
use proto::v1;
use proto::v1::change_members_request::Change;
use proto::v1::cluster_client::ClusterClient;
use raft::{Joins, Member, MemberChange, NotChanged, Standing};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tonic::Status;
use tracing::{debug, warn};
use types::{ClusterVersion, HostPort};

pub(crate) use check::name;

impl Cluster {
    /// The members, as far as this voter knows.
    pub(crate) fn known_members(&self) -> v1::VotersReply {
        let (members, metering) = (self.raft.members(), self.metering.members());
        let member = |(id, member): (&u64, &Member)| {
            let votes = members.is_voter(*id) && metering.is_voter(*id);
            v1::ClusterMember {
                id: *id,
                region: member.region.to_string(),
                name: name(member).to_owned(),
                address: self.raft.address(*id).map(|address| address.to_string()).unwrap_or_default(),
                votes,
                stays_learner: member.joins == Joins::AsLearner,
                replaces: match member.joins {
                    Joins::InPlaceOf(replaced) if !votes => replaced,
                    _ => 0,
                },
                lag: self.lag(*id),
            }
        };
        let leader = |standing: watch::Receiver<Standing>| standing.borrow().leader.unwrap_or_default();
        v1::VotersReply {
            members: members.all.iter().map(member).collect(),
            id: self.id,
            leader: leader(self.raft.standing()),
            metering_leader: leader(self.metering.standing()),
            next_id: self.raft.next_id(),
        }
    }

    /// A change for the audit log, and for the operator who approves it.
    pub(crate) fn describe(&self, change: &Change) -> String {
        let members = self.raft.members();
        let named = |id: &u64| {
            format!("member {id} ({})", members.all.get(id).map(Member::full_name).unwrap_or_default())
        };
        match change {
            // Without its id, which is another one if the command is run again.
            Change::Add(v1::AddMember { region, name, address, stays_learner, replaces, id: _ }) => {
                let how = match (stays_learner, replaces) {
                    (true, _) => "as a learner".to_owned(),
                    (false, 0) => "as a voter".to_owned(),
                    (false, replaced) => format!("in place of {}", named(replaced)),
                };
                format!("add member {region}/{name} at {address} {how}")
            }
            Change::Remove(id) => format!("remove {}", named(id)),
            Change::Promote(id) => format!("give {} a vote", named(id)),
            Change::Lead(id) => format!("let {} lead", named(id)),
        }
    }

    /// Makes a change, or passes it to the leader. A change can be repeated.
    pub(crate) async fn pass_on_or_change(&self, request: v1::ChangeMembersRequest) -> Result<(), Status> {
        let v1::ChangeMembersRequest { change, is_forwarded } = request;
        let change = change.ok_or_else(|| Status::invalid_argument("change: is missing"))?;
        if let Change::Lead(to) = change {
            return self.lead(to, is_forwarded).await;
        }
        let leader = self.raft.standing().borrow().leader;
        match leader {
            Some(leader) if leader == self.id => self.change(change).await,
            Some(leader) if !is_forwarded => self.forward(leader, change).await,
            // The operator's command tries again, because an election may be going on.
            _ => Err(Status::unavailable(
                "no leader is known; members can only change while a majority of the voters runs",
            )),
        }
    }

    async fn change(&self, change: Change) -> Result<(), Status> {
        let (request, address) = self.parse(change)?;
        let members = self.raft.members();
        let situation = self.situation(&members, &request).await;
        let change = check(&situation, &request).map_err(|refused| refuse(&refused))?;
        let Some(change) = change else { return Ok(()) };
        if let (MemberChange::Add { id, .. }, Some(address)) = (&change, &address) {
            if !self.raft.is_new_id(*id) {
                return Err(refuse(&Refused::Busy));
            }
            // Without a response from the host, the member would never catch up.
            self.dialer.reach(address).await.map_err(|error| {
                Status::failed_precondition(format!(
                    "the leader does not reach {address} ({error}); start the host, and check its address, its name in DNS \
                     and firewalls"
                ))
            })?;
        }
        self.raft.change_members(&members, &change).await.map_err(|error| match error {
            NotChanged::Outdated => refuse(&Refused::Busy),
            NotChanged::HandsOver | NotChanged::NotLeader => Status::aborted(error.to_string()),
            NotChanged::Timeout => Status::deadline_exceeded(error.to_string()),
            NotChanged::Refused(_) => Status::failed_precondition(error.to_string()),
            NotChanged::Stopped => Status::unavailable(error.to_string()),
        })?;
        if let (MemberChange::Add { id, .. }, Some(address)) = (change, address) {
            self.raft.expect_at(id, address);
        }
        Ok(())
    }

    /// Also returns the address of a new member.
    fn parse(&self, change: Change) -> Result<(Request, Option<HostPort>), Status> {
        let bad =
            |field: &'static str| move |_| Status::invalid_argument(format!("add.{field}: is malformed"));
        let add = match change {
            Change::Add(add) => add,
            Change::Remove(id) => return Ok((Request::Remove(id), None)),
            Change::Promote(id) => return Ok((Request::Promote(id), None)),
            Change::Lead(_) => return Err(Status::internal("this is no change of members")),
        };
        let name = self.member_name(&add.region, &add.name)?;
        let address: HostPort = add.address.parse().map_err(bad("address"))?;
        if !address.is_dialable() {
            return Err(Status::invalid_argument("add.address: must name a host and a port"));
        }
        let joins = match (add.stays_learner, add.replaces) {
            (true, _) => Joins::AsLearner,
            (false, 0) => Joins::AsVoter,
            (false, replaced) => Joins::InPlaceOf(replaced),
        };
        let server_name = name.host_name();
        let member = Member { region: name.region, server_name, joins };
        Ok((Request::Add { id: add.id, member }, Some(address)))
    }

    /// The name of a member in its certificate.
    pub(crate) fn member_name(&self, region: &str, name: &str) -> Result<Name, Status> {
        let bad = |field: &'static str| Status::invalid_argument(format!("{field}: is malformed"));
        Ok(Name {
            cluster: self.cluster.clone(),
            region: region.parse().map_err(|_| bad("region"))?,
            role: Role::ControlPlane,
            name: name.parse().map_err(|_| bad("name"))?,
        })
    }

    async fn situation<'a>(&self, members: &'a raft::Members, request: &Request) -> Situation<'a> {
        let running = match request {
            Request::Remove(id) if members.is_voter(*id) => self.raft.working_voters().await,
            _ => BTreeSet::new(),
        };
        let version = self.raft.state().version();
        let caught_up = members.all.keys().copied().filter(|id| self.has_caught_up(*id)).collect();
        let is_complete = self.has_usage_followed(members);
        Situation { version, members, running, caught_up, is_complete }
    }

    /// Whether the group for usage has the same voters. Until then, voters of the former list may be all that it has, so
    /// that the loss of the next one could end it.
    fn has_usage_followed(&self, members: &raft::Members) -> bool {
        // An older list only shows a change as incomplete that is complete, because this group follows the other one.
        let metering = self.metering.members();
        !metering.is_changing() && metering.voters() == members.voters()
    }

    /// The entries that a member lacks, in the group in which it lacks more.
    fn lag(&self, id: u64) -> Option<u64> {
        Some(self.raft.lag(id)?.max(self.metering.lag(id)?))
    }

    fn has_caught_up(&self, id: u64) -> bool {
        self.lag(id).is_some_and(|lag| lag <= CAUGHT_UP)
    }

    /// Moves the leadership of both groups to one voter. Each leader hands over itself.
    async fn lead(&self, to: u64, is_forwarded: bool) -> Result<(), Status> {
        let members = self.raft.members();
        if !members.is_voter(to) {
            let text = "only a voter can lead; a learner must be promoted first";
            return Err(Status::failed_precondition(text));
        }
        if !self.has_caught_up(to) {
            let text = "the voter does not respond, or has not caught up; `rhumb cluster voter list` shows how much it lacks";
            return Err(Status::failed_precondition(text));
        }
        let leaders =
            [self.raft.standing(), self.metering.standing()].map(|standing| standing.borrow().leader);
        if to != self.id {
            if leaders[0] == Some(self.id) {
                self.raft.hand_over(Some(to)).await;
            }
            if leaders[1] == Some(self.id) {
                self.metering.hand_over(Some(to)).await;
            }
        }
        if is_forwarded {
            return Ok(());
        }
        let others: BTreeSet<u64> =
            leaders.into_iter().flatten().filter(|id| ![self.id, to].contains(id)).collect();
        for leader in others {
            self.forward(leader, Change::Lead(to)).await?;
        }
        for mut standing in [self.raft.standing(), self.metering.standing()] {
            let moved = standing.wait_for(|standing| standing.leader == Some(to));
            if !matches!(timeout(LEADS_WITHIN, moved).await, Ok(Ok(_))) {
                return Err(Status::aborted("the voters have elected another leader"));
            }
        }
        Ok(())
    }

    /// Passes a change to another voter.
    async fn forward(&self, to: u64, change: Change) -> Result<(), Status> {
        let request = v1::ChangeMembersRequest { change: Some(change), is_forwarded: true };
        let mut last = Status::unavailable("the address of the leader is not known yet");
        for voter in self.raft.places(to) {
            let mut client = ClusterClient::new(self.dialer.channel(&voter));
            match timeout(FORWARD_MAX, client.change_members(request.clone())).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(status)) => last = status,
                Err(_) => last = Status::deadline_exceeded("the leader did not respond in time"),
            }
        }
        Err(last)
    }

    /// Completes changes of members whenever this voter leads one of the groups.
    pub(crate) async fn complete_changes(self) {
        let mut second = interval(STEP_EVERY);
        second.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            second.tick().await;
            if self.raft.state().version() >= ClusterVersion::CHANGES_MEMBERS {
                self.step_of_intent().await;
                self.step_of_metering().await;
            }
        }
    }

    async fn step_of_intent(&self) {
        if !self.raft.standing().borrow().is_leader {
            return;
        }
        let members = self.raft.members();
        let may_change = |id| self.has_caught_up(id) && self.has_usage_followed(&members);
        let has_joined = |member: &Member| {
            member.full_name().parse().is_ok_and(|host| self.raft.state().access().host(&host).is_some())
        };
        let waiting = members.all.iter().filter(|(id, member)| !members.is_voter(**id) && has_joined(member));
        let waiting: Vec<u64> = waiting.map(|(id, _)| *id).filter(|id| may_change(*id)).collect();
        let step =
            members.next_step(may_change).or_else(|| check::next_vote(members.voters().len(), &waiting));
        if let Some(change) = step {
            report(&change, self.raft.change_members(&members, &change).await);
        }
    }

    async fn step_of_metering(&self) {
        if !self.metering.standing().borrow().is_leader {
            return;
        }
        // A voter that was removed cannot learn how the list went on.
        if *self.raft.has_left().borrow() {
            self.metering.hand_over(None).await;
            return;
        }
        let next = || {
            let members = self.metering.members();
            let has_caught_up = |id| self.metering.lag(id).is_some_and(|lag| lag <= CAUGHT_UP);
            let change = members.step_toward(&self.raft.members(), has_caught_up)?;
            Some((members, change))
        };
        // This voter's copy of the list may be old, and would take back what another leader has done.
        if next().is_none() || self.raft.catch_up().await.is_err() {
            return;
        }
        if let Some((members, change)) = next() {
            report(&change, self.metering.change_members(&members, &change).await);
        }
    }

    /// Keeps lists of where the other members are, and where all voters are with this one first.
    pub(crate) async fn list_members(self, others: VoterList, voters: VoterList) {
        let mut second = interval(STEP_EVERY);
        second.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            second.tick().await;
            others.set(self.others());
            let mut listed = self.raft.voters();
            listed.sort_by_key(|voter| voter.id != self.id);
            if !listed.is_empty() {
                voters.set(listed.iter().map(crate::config::address).collect());
            }
        }
    }

    fn others(&self) -> Vec<VoterAddress> {
        let members = self.raft.members();
        let mut others = Vec::new();
        for place in members.all.keys().filter(|id| **id != self.id).flat_map(|id| self.raft.places(*id)) {
            // A new member can be where the one is that it replaces.
            if !others.contains(&place) {
                others.push(place);
            }
        }
        others
    }
}

fn refuse(refused: &Refused) -> Status {
    Status::failed_precondition(refused.to_string())
}

fn report(change: &MemberChange, changed: Result<(), NotChanged>) {
    match changed {
        Ok(()) => {}
        Err(error @ (NotChanged::Refused(_) | NotChanged::Timeout)) => {
            warn!(%change, %error, "cannot complete a change of members; retrying");
        }
        Err(error) => debug!(%change, %error, "a change of members waits"),
    }
}

const STEP_EVERY: Duration = Duration::from_secs(1);
/// A member receives this many entries in a moment, also in a busy group.
const CAUGHT_UP: u64 = 1_000;
/// Another voter hands over, which takes up to 1.5 s for each group.
const FORWARD_MAX: Duration = Duration::from_secs(5);
const LEADS_WITHIN: Duration = Duration::from_secs(2);
