//! Decides what an action does to the table of access, or why it is denied.
//!
//! These rules and the texts for the audit log also judge old logs, so they only change with a version of the cluster.
//! Whether the caller may make the call at all is checked before, by the voter that receives it.

use super::{Access, Edit};
use std::sync::Arc;
use std::time::Duration;
use types::access::{
    Act, Action, ApiToken, ApprovalRequest, Digest, Enrolment, Grant, Holder, Host, Invitation, Level,
    Operator, Order, Record, Role, SignOuts, TokenName, Trust, Use,
};
use types::intent::Revision;
use types::{NodeKey, NodeName, UnixMs};

#[derive(Debug, Default)]
pub(crate) struct Decided {
    pub(crate) edits: Vec<Edit>,
    /// For the audit log.
    pub(crate) what: Vec<String>,
}

impl Decided {
    pub(crate) fn forget_oldest_revocations(&mut self, version: types::ClusterVersion) {
        for edit in &mut self.edits {
            if let Edit::Put(Record::Trust(trust)) = edit {
                Arc::make_mut(trust).forget_oldest(version);
            }
        }
    }
}

/// Why nothing changes, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    #[error(
        "the cluster does not know this token; it was withdrawn, also by a restore or a rotation of the CA, or expired more than a week ago; ask an admin for a new one"
    )]
    UnknownToken,
    #[error("the token expired {} ago; ask an admin for a new one", ago(*.0))]
    Expired(Duration),
    #[error("the token was used {} ago, from {from}; ask an admin for a new one", ago(*since))]
    Used { since: Duration, from: String },
    #[error("another host has just used this token, from {from}")]
    JustClaimed { from: String },
    #[error("the token's group is full, with {0} hosts; a place is free again once a host leaves or expires")]
    GroupFull(u32),
    #[error("the token is for {0}")]
    OtherGrant(Grant),
    #[error(
        "the cluster has a host {0} already; choose another name with --name, or let this host take its place with a \
         token from `rhumb host invite --host {0}`"
    )]
    NameTaken(NodeKey),
    #[error("host {0} has the roles {1}; to take one away, run `rhumb host remove {0}` first")]
    FewerRoles(NodeKey, String),
    #[error(
        "a token must be valid for 1 s to a year, and for hosts with at least one role or for one operator"
    )]
    BadInvitation,
    #[error("a token for several hosts cannot name a host or make voters")]
    NotForGroups,
    #[error("only the hosts of a token for several can expire")]
    OnlyGroupsExpire,
    #[error("no token has the id {0}; `rhumb access token list` shows all")]
    UnknownId(String),
    #[error("no operator {0} was invited; `rhumb access operator list` shows all")]
    UnknownOperator(NodeName),
    #[error("another admin must do this to you, so that one admin always remains")]
    Yourself,
    #[error("nobody could approve what you do; invite a second admin first")]
    OneAdmin,
    #[error("no request {0} waits for approval; `rhumb access approval list` shows all")]
    UnknownRequest(String),
    #[error("you cannot approve your own request")]
    OwnRequest,
    #[error("only an operator with level {0} can approve this")]
    LevelTooLow(Level),
    #[error("the cluster has too many {0}; remove some, or wait until they expire")]
    TooMany(&'static str),
    #[error("an API token must be valid for 1 s to five years")]
    ApiTokenLife,
    #[error("an API token can be limited to 1 to 100 tenants, and then needs the scope keys or tenants")]
    ApiTokenTenants,
    #[error("API token {0} already exists; choose another name, or revoke it first")]
    ApiTokenExists(TokenName),
    #[error("API token {0} does not exist; `rhumb access api-token list` shows all")]
    UnknownApiToken(TokenName),
    #[error("an operator and an API token would both act as operator/{0}; choose another name")]
    SharedName(NodeName),
    #[error("you cannot approve the request of an API token that you created")]
    OwnApiToken,
    #[error("a write with this idempotency key was already made")]
    Repeated,
}

impl Access {
    pub(crate) fn decide(
        &self,
        Act { by, action }: &Act,
        revision: Revision,
        at: UnixMs,
    ) -> Result<Decided, Denied> {
        let Some(action) = action else { return Ok(Decided::default()) };
        let (edits, what) = match action {
            Action::Order(order) => (self.obey(by, order, at)?, order.to_string()),
            Action::Enrol(enrolment) => {
                let what = format!("use token {} from {}", enrolment.invitation.short(), enrolment.from);
                (self.enrol(by, enrolment, at)?, what)
            }
            Action::RequestApproval { digest, what, level } => {
                let (by, what, expires_unix_ms) = (by.clone(), what.clone(), at + APPROVAL_LASTS);
                let request = ApprovalRequest {
                    digest: *digest,
                    by,
                    what,
                    level: *level,
                    expires_unix_ms,
                    approved_by: None,
                };
                (self.request(request, at)?, format!("request approval {}", digest.short()))
            }
            Action::Approve { id, level } => (self.approve(by, id, *level, at)?, format!("approve {id}")),
            Action::Trust(authorities) => {
                let trust = self.current_trust();
                // By the time too, so that it also grows after a restore from an older backup.
                let generation = at.0.max(trust.generation + 1);
                let trust = Trust { authorities: authorities.clone(), generation, ..trust };
                let what = format!("change the certificate authorities: {} trusted", authorities.len());
                (vec![Edit::Put(Record::Trust(Arc::new(trust)))], what)
            }
            Action::Move { host, address } => {
                let moved = self.host(host).map(|it| Host { address: address.to_string(), ..it.clone() });
                (
                    Vec::from_iter(moved.map(Record::Host).map(Edit::Put)),
                    format!("move host {host} to {address}"),
                )
            }
            Action::Endorse(endorsements) => {
                let trust = Trust { endorsements: endorsements.clone(), ..self.current_trust() };
                (vec![Edit::Put(Record::Trust(Arc::new(trust)))], "endorse the next CA".to_owned())
            }
            Action::Recall(known) => {
                (self.recall(known), "take over what hosts know to be revoked".to_owned())
            }
            Action::SignOut(session) => {
                (self.sign_out(by, *session, at)?, "sign out of the console".to_owned())
            }
            Action::Note(text) => (Vec::new(), text.clone()),
            Action::Once(of) => {
                return Ok(Decided { edits: self.issue_receipt(*of, revision, at)?, what: Vec::new() });
            }
        };
        // Ended records go with the next action, so that no timer is needed.
        let ended = self.records().filter(|record| is_over(record, at)).cloned().map(Edit::Delete);
        Ok(Decided { edits: ended.chain(edits).collect(), what: vec![what] })
    }

    /// The invitation of a token, if the caller with this claim may use it now.
    pub fn usable(&self, token: &Digest, claim: &Digest, now: UnixMs) -> Result<&Invitation, Denied> {
        let invitation = self.invitation(token).ok_or(Denied::UnknownToken)?;
        let since = |at: UnixMs| Duration::from_millis(now.0.saturating_sub(at.0));
        let is_taken = |at: UnixMs| {
            if invitation.is_reusable() {
                since(at) < STARTS_WITHIN
            } else {
                invitation.used >= invitation.uses
            }
        };
        match &invitation.last_use {
            Some(Use { unix_ms, from }) if is_taken(*unix_ms) && self.claimant(token, claim).is_none() => {
                if invitation.is_reusable() {
                    return Err(Denied::JustClaimed { from: from.clone() });
                }
                if invitation.standing.is_some() && now < invitation.expires_unix_ms {
                    return Err(Denied::GroupFull(invitation.uses));
                }
                Err(Denied::Used { since: since(*unix_ms), from: from.clone() })
            }
            _ if now >= invitation.expires_unix_ms => Err(Denied::Expired(since(invitation.expires_unix_ms))),
            _ => Ok(invitation),
        }
    }

    /// The host or operator that has used this token with this claim.
    pub fn claimant(&self, token: &Digest, claim: &Digest) -> Option<&Record> {
        let bound = bound(token, claim);
        self.records().find(|record| match record {
            Record::Host(Host { claim, .. }) | Record::Operator(Operator { claim, .. }) => *claim == bound,
            _ => false,
        })
    }

    fn obey(&self, by: &Holder, order: &Order, at: UnixMs) -> Result<Vec<Edit>, Denied> {
        Ok(match order {
            Order::Invite { digest, grant, seconds, uses, standing } => {
                self.may_invite(by, grant, *seconds, *uses, at)?;
                // Nothing else may expire: a voter must first leave the control plane.
                let is_group = *uses > 1;
                if standing.is_some_and(|it| it.silent_seconds.is_some()) && !is_group {
                    return Err(Denied::OnlyGroupsExpire);
                }
                let expires_unix_ms = at + Duration::from_secs(*seconds);
                let (digest, grant, uses, standing) = (*digest, grant.clone(), *uses, *standing);
                let new =
                    Invitation { digest, grant, expires_unix_ms, uses, used: 0, last_use: None, standing };
                vec![Edit::Put(Record::Invitation(self.invitation(&digest).cloned().unwrap_or(new)))]
            }
            Order::Withdraw(id) => {
                let is_meant =
                    |record: &&Record| matches!(record, Record::Invitation(it) if it.digest.short() == *id);
                let found = self.records().find(is_meant).ok_or_else(|| Denied::UnknownId(id.clone()))?;
                vec![Edit::Delete(found.clone())]
            }
            Order::RemoveHost(name) => {
                // Only if it has that role, so that old logs lead to the same state as before.
                let dns = self.host(name).and_then(|host| host.roles.get(&Role::Dns).copied());
                let roles = Role::USUAL.into_iter().chain(dns);
                let holders = Vec::from_iter(roles.map(|role| Holder::Process(role, name.clone())));
                let known = self.host(name).cloned().map(Record::Host).map(Edit::Delete);
                let group = self.host(name).and_then(|host| self.invitation(host.token.as_ref()?));
                let freed = group.filter(|it| !it.is_reusable()).map(|it| {
                    Edit::Put(Record::Invitation(Invitation {
                        used: it.used.saturating_sub(1),
                        ..it.clone()
                    }))
                });
                known.into_iter().chain(freed).chain(self.shut_out(&holders, at)).collect()
            }
            Order::Readmit(host) => {
                vec![Edit::Put(Record::Readmission {
                    host: host.clone(),
                    until_unix_ms: at + READMISSION_LASTS,
                })]
            }
            Order::Revoke(holder) if holder == by => return Err(Denied::Yourself),
            Order::Revoke(holder) => {
                let known = match holder {
                    Holder::Operator(name) => self.operator(name).cloned().map(Record::Operator),
                    Holder::Process(..) => None,
                };
                known
                    .map(Edit::Delete)
                    .into_iter()
                    .chain(self.shut_out(std::slice::from_ref(holder), at))
                    .collect()
            }
            Order::SetLevel(name, _) if *by == Holder::Operator(name.clone()) => {
                return Err(Denied::Yourself);
            }
            Order::SetLevel(name, level) => {
                let known = self.operator(name).ok_or_else(|| Denied::UnknownOperator(name.clone()))?;
                vec![Edit::Put(Record::Operator(Operator { level: *level, ..known.clone() }))]
            }
            Order::RequireApproval(None) => vec![Edit::Delete(Record::ApprovalPolicy([].into()))],
            Order::RequireApproval(Some(kinds)) => {
                let is_other_admin = |record: &Record| matches!(record, Record::Operator(it) if it.level == Level::Admin && *by != Holder::Operator(it.name.clone()));
                if !self.records().any(is_other_admin) {
                    return Err(Denied::OneAdmin);
                }
                vec![Edit::Put(Record::ApprovalPolicy(kinds.clone()))]
            }
            Order::CreateApiToken { name, digest, salt, permissions, seconds } => {
                let token = ApiToken {
                    name: name.clone(),
                    digest: *digest,
                    salt: *salt,
                    permissions: permissions.clone(),
                    expires_unix_ms: at + Duration::from_secs(*seconds),
                    created_by: by.clone(),
                };
                self.create_api_token(token, at)?
            }
            Order::RevokeApiToken(name) => {
                let known =
                    self.api_token(name.operator()).ok_or_else(|| Denied::UnknownApiToken(name.clone()))?;
                vec![Edit::Delete(Record::ApiToken(known.clone()))]
            }
        })
    }

    fn may_invite(
        &self,
        by: &Holder,
        grant: &Grant,
        seconds: u64,
        uses: u32,
        at: UnixMs,
    ) -> Result<(), Denied> {
        if !(1..=INVITATION_SECONDS_MAX).contains(&seconds) || uses == 0 {
            return Err(Denied::BadInvitation);
        }
        self.has_room("tokens", INVITATIONS_MAX, at, |record| matches!(record, Record::Invitation(_)))?;
        match grant {
            Grant::Operator { .. } if uses > 1 => Err(Denied::BadInvitation),
            Grant::Operator { name, .. } if self.api_token(name).is_some() => {
                Err(Denied::SharedName(name.clone()))
            }
            Grant::Operator { name, level, until_unix_ms } => {
                let is_less = *level < Level::Admin || until_unix_ms.is_some();
                if is_less && *by == Holder::Operator(name.clone()) { Err(Denied::Yourself) } else { Ok(()) }
            }
            Grant::Host { roles, .. } if roles.is_empty() || roles.contains(&Role::Operator) => {
                Err(Denied::BadInvitation)
            }
            Grant::Host { name, roles, .. }
                if uses > 1 && (name.is_some() || roles.contains(&Role::ControlPlane)) =>
            {
                Err(Denied::NotForGroups)
            }
            Grant::Host { region, name, roles, .. } => {
                let known =
                    name.clone().and_then(|node| self.host(&NodeKey { region: region.clone(), node }));
                match known.filter(|known| !known.roles.is_subset(roles)) {
                    Some(known) => Err(Denied::FewerRoles(known.name.clone(), Role::list(&known.roles))),
                    None => Ok(()),
                }
            }
        }
    }

    /// `by` is the operator, or a role of the host, that the caller wants to become.
    fn enrol(&self, by: &Holder, enrolment: &Enrolment, at: UnixMs) -> Result<Vec<Edit>, Denied> {
        let Enrolment { invitation: token, claim, address, from, public_address } = enrolment;
        let invitation = self.usable(token, claim, at)?;
        let (earlier, claim) = (self.claimant(token, claim), bound(token, claim));
        let (record, replaced) = match (&invitation.grant, by) {
            (Grant::Operator { name, level, until_unix_ms }, Holder::Operator(wanted)) if name == wanted => {
                let enrolled_unix_ms = self.after_all(std::slice::from_ref(by), at);
                let (name, level, until_unix_ms) = (name.clone(), *level, *until_unix_ms);
                (
                    Record::Operator(Operator { name, level, until_unix_ms, enrolled_unix_ms, claim }),
                    vec![by.clone()],
                )
            }
            (Grant::Host { region, name, roles, .. }, Holder::Process(_, host))
                if *region == host.region && name.as_ref().is_none_or(|name| *name == host.node) =>
            {
                if name.is_none() && self.host(host).is_some_and(|known| known.claim != claim) {
                    return Err(Denied::NameTaken(host.clone()));
                }
                self.has_room("hosts", HOSTS_MAX, at, |record| matches!(record, Record::Host(_)))?;
                let holders: Vec<Holder> =
                    roles.iter().map(|role| Holder::Process(*role, host.clone())).collect();
                let enrolled_unix_ms = self.after_all(&holders, at);
                let joined = Host {
                    name: host.clone(),
                    roles: roles.clone(),
                    address: address.clone(),
                    enrolled_unix_ms,
                    claim,
                    public_address: *public_address,
                    token: invitation.standing.map(|_| *token),
                    silent_seconds: invitation
                        .standing
                        .and_then(|it| it.silent_seconds)
                        .filter(|_| name.is_none()),
                };
                (Record::Host(joined), if name.is_some() { holders } else { Vec::new() })
            }
            (grant, _) => return Err(Denied::OtherGrant(grant.clone())),
        };
        let last_use = Some(Use { unix_ms: at, from: from.clone() });
        let used = match earlier {
            None if invitation.is_reusable() => 1,
            None => invitation.used + 1,
            Some(earlier) if earlier.key() == record.key() => invitation.used,
            Some(_) => return Err(Denied::Used { since: Duration::ZERO, from: from.clone() }),
        };
        let invitation = Record::Invitation(Invitation { used, last_use, ..invitation.clone() });
        let revoked = (!replaced.is_empty()).then(|| self.revoke(&replaced, at));
        Ok([Edit::Put(invitation), Edit::Put(record)].into_iter().chain(revoked).collect())
    }

    fn request(&self, request: ApprovalRequest, at: UnixMs) -> Result<Vec<Edit>, Denied> {
        let is_own = |record: &Record| matches!(record, Record::ApprovalRequest(it) if it.by == request.by);
        self.has_room("requests of yours", REQUESTS_MAX, at, is_own)?;
        let known = self.approval_request(&request.digest, at).cloned();
        Ok(vec![Edit::Put(Record::ApprovalRequest(known.unwrap_or(request)))])
    }

    fn approve(&self, by: &Holder, id: &str, level: Level, at: UnixMs) -> Result<Vec<Edit>, Denied> {
        let mut meant = self.records().filter_map(|record| match record {
            Record::ApprovalRequest(it) if it.digest.short() == id && at < it.expires_unix_ms => Some(it),
            _ => None,
        });
        // An id that two requests share was forged, to have the one approved that nobody has read.
        let (Some(request), None) = (meant.next(), meant.next()) else {
            return Err(Denied::UnknownRequest(id.to_owned()));
        };
        if request.by == *by {
            return Err(Denied::OwnRequest);
        }
        if self.acts_for(&request.by, by) {
            return Err(Denied::OwnApiToken);
        }
        if level < request.level {
            return Err(Denied::LevelTooLow(request.level));
        }
        let (approved_by, expires_unix_ms) = (Some(by.clone()), at + APPROVAL_LASTS);
        Ok(vec![Edit::Put(Record::ApprovalRequest(ApprovalRequest {
            approved_by,
            expires_unix_ms,
            ..request.clone()
        }))])
    }

    fn sign_out(&self, by: &Holder, session: UnixMs, at: UnixMs) -> Result<Vec<Edit>, Denied> {
        let Holder::Operator(name) = by else { return Ok(Vec::new()) };
        let is_of_another = |record: &Record| matches!(record, Record::SignOuts(it) if it.name != *name);
        self.has_room("sessions that were ended", SIGNED_OUT_MAX, at, is_of_another)?;
        let known = self.sign_outs(name).cloned().unwrap_or_else(|| SignOuts::new(name.clone()));
        Ok(vec![Edit::Put(Record::SignOuts(known.with(session)))])
    }

    /// Revokes certificates, and withdraws the tokens with which their holders would get new ones.
    fn shut_out(&self, holders: &[Holder], at: UnixMs) -> Vec<Edit> {
        let is_for = |grant: &Grant, holder: &Holder| match (grant, holder) {
            (Grant::Operator { name, .. }, Holder::Operator(holder)) => name == holder,
            (Grant::Host { region, name: Some(name), .. }, Holder::Process(_, host)) => {
                (region, name) == (&host.region, &host.node)
            }
            _ => false,
        };
        let tokens = self.records().filter(|record| {
            matches!(record, Record::Invitation(it) if holders.iter().any(|holder| is_for(&it.grant, holder)))
        });
        // Without its claim, a host cannot repeat its join.
        let hosts = holders.iter().filter(|_| holders.len() == 1).filter_map(|holder| match holder {
            Holder::Process(_, host) => self.host(host),
            Holder::Operator(_) => None,
        });
        let hosts =
            hosts.map(|host| Edit::Put(Record::Host(Host { claim: Digest::default(), ..host.clone() })));
        tokens.cloned().map(Edit::Delete).chain(hosts).chain([self.revoke(holders, at)]).collect()
    }

    /// An operator who was removed or invited again after the backup may have had another level since.
    fn recall(&self, known: &Trust) -> Vec<Edit> {
        let trust = known.merged(&self.current_trust());
        let is_revoked = |record: &&Record| matches!(record, Record::Operator(it) if trust.has_revoked(&Holder::Operator(it.name.clone()), it.enrolled_unix_ms));
        let removed = Vec::from_iter(self.records().filter(is_revoked).cloned().map(Edit::Delete));
        removed.into_iter().chain([Edit::Put(Record::Trust(Arc::new(trust)))]).collect()
    }

    pub fn current_trust(&self) -> Trust {
        self.trust().map_or_else(Trust::default, |trust| Trust::clone(trust))
    }

    fn revoke(&self, holders: &[Holder], at: UnixMs) -> Edit {
        let mut trust = self.current_trust();
        let before = self.after_all(holders, at);
        holders.iter().for_each(|holder| trust.revoke(holder.clone(), before));
        Edit::Put(Record::Trust(Arc::new(trust)))
    }

    /// A time after each enrolment and revocation of these holders, even if a clock was ahead then.
    fn after_all(&self, holders: &[Holder], at: UnixMs) -> UnixMs {
        let times = holders.iter().flat_map(|holder| {
            let enrolled = match holder {
                Holder::Process(_, host) => self.host(host).map(|host| host.enrolled_unix_ms),
                Holder::Operator(name) => self.operator(name).map(|operator| operator.enrolled_unix_ms),
            };
            enrolled.into_iter().chain(self.trust().and_then(|trust| trust.revoked.get(holder).copied()))
        });
        times.map(|time| time + Duration::from_millis(1)).fold(at, UnixMs::max)
    }

    pub(super) fn has_room(
        &self,
        what: &'static str,
        max: usize,
        at: UnixMs,
        is_one: impl Fn(&Record) -> bool,
    ) -> Result<(), Denied> {
        let count = self.records().filter(|record| is_one(record) && !is_over(record, at)).count();
        if count < max { Ok(()) } else { Err(Denied::TooMany(what)) }
    }
}

/// A claim counts for one token only.
fn bound(token: &Digest, claim: &Digest) -> Digest {
    Digest::from_content(&[token.0, claim.0].concat())
}

fn is_over(record: &Record, now: UnixMs) -> bool {
    match record {
        Record::Invitation(invitation) => invitation.expires_unix_ms + EXPIRED_KEPT <= now,
        Record::ApiToken(token) => token.expires_unix_ms + EXPIRED_KEPT <= now,
        Record::Readmission { until_unix_ms, .. } => *until_unix_ms <= now,
        Record::ApprovalRequest(request) => request.expires_unix_ms <= now,
        Record::SignOuts(ended) => ended.is_over(UnixMs(now.0.saturating_sub(CLOCKS_DIFFER_MS))),
        _ => false,
    }
}

fn ago(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} minutes", seconds / 60),
        seconds => format!("{} hours", seconds / 3_600),
    }
}

const INVITATION_SECONDS_MAX: u64 = 366 * 86_400;
/// A token stays this long after it has expired, so that its holder learns why it does not work.
const EXPIRED_KEPT: Duration = Duration::from_secs(7 * 86_400);
/// The time that a host has to start its roles, before another can take its place with the same token.
const STARTS_WITHIN: Duration = Duration::from_secs(30);
const INVITATIONS_MAX: usize = 10_000;
/// As many as nodes.
const HOSTS_MAX: usize = 50_000;
/// People who have signed out of the console within the life of a session.
const SIGNED_OUT_MAX: usize = 10_000;
/// A voter whose clock is behind accepts a session for longer, so its end is remembered for longer too.
const CLOCKS_DIFFER_MS: u64 = 3_600_000;
const REQUESTS_MAX: usize = 50;
const READMISSION_LASTS: Duration = Duration::from_secs(3_600);
/// Long enough for a rolling upgrade, which makes the same call for each host.
const APPROVAL_LASTS: Duration = Duration::from_secs(3_600);
