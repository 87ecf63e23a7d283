//! Identifies the caller of each call between voters: the headers that it sends, and the checks that admit it.

use crate::members::Members;
use crate::process::{Boot, Boots, Contacts, Failure, LastContact, superseded};
use crate::replicated::Replicated;
use crate::starts::Starts;
use identity::{Name, Role};
use parking_lot::Mutex;
use state::State;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::service::Interceptor;
use tonic::{Request, Status};
use tracing::{info, warn};

/// This process as a voter of one group.
pub(crate) struct LocalVoter {
    pub group: &'static str,
    pub cluster: String,
    pub id: u64,
    /// The newest list of members that this voter knows, from its log or from another member.
    pub members: watch::Sender<Arc<Members>>,
    /// The same for the group of intent. Ids of members come from its log.
    pub first_group: FirstGroup,
    /// Whether this voter was added to an existing group, and therefore must not found one.
    pub is_joining: bool,
    pub boot: Boot,
    pub starts: Starts,
    /// The newest starts of voters that run the first release, which does not use [`Starts`].
    pub boots: Boots,
    /// Whether enough voters have accepted the data directory of this one.
    pub has_met: AtomicBool,
    /// Whether others say that this voter was removed from the group.
    pub has_left: watch::Sender<bool>,
    pub failure: Failure,
    pub leader_contact: LastContact,
    pub contacts: Contacts,
    pub refusals: Refusals,
}

/// The last refusals by other voters that were logged. Some calls are repeated many times a second.
#[derive(Default)]
pub(crate) struct Refusals(Mutex<BTreeMap<u64, (String, Instant)>>);

impl Refusals {
    /// Whether to log a refusal: if its reason is new, or was logged a while ago.
    fn is_due(&self, from: u64, reason: &str, now: Instant) -> bool {
        let mut logged = self.0.lock();
        logged.retain(|_, (_, at)| now.saturating_duration_since(*at) < LOG_AGAIN_AFTER);
        if logged.get(&from).is_some_and(|(known, _)| known == reason) {
            return false;
        }
        logged.insert(from, (reason.to_owned(), now));
        true
    }
}

/// The members of the group of intent, for all groups of this process.
pub(crate) type FirstGroup = Arc<watch::Sender<Arc<Members>>>;

impl LocalVoter {
    pub(crate) fn members(&self) -> Arc<Members> {
        self.members.borrow().clone()
    }

    /// Takes over a list of members if it is newer.
    pub(crate) fn learn(&self, members: Members) {
        self.members.send_if_modified(|known| {
            let is_newer = members.index > known.index;
            if is_newer {
                *known = Arc::new(members);
            }
            is_newer
        });
        if self.group == State::GROUP {
            self.first_group.send_replace(self.members());
        }
    }

    /// Whether this group and that of intent have removed a member.
    fn has_removed(&self, id: u64) -> bool {
        !self.members.borrow().all.contains_key(&id) && self.first_group.borrow().has_left(id)
    }

    /// Whether a member of the same name takes the place of this one. It may be at the same address already.
    fn has_namesake(&self, id: u64) -> bool {
        let members = self.members();
        let Some(member) = members.all.get(&id) else { return false };
        members.all.iter().any(|(other, same)| *other != id && same.server_name == member.server_name)
    }

    /// Whether a call comes from a process of this cluster's control plane.
    pub(crate) fn is_of_control_plane<T>(&self, request: &Request<T>) -> bool {
        let name = request.extensions().get::<Name>();
        name.is_some_and(|name| name.cluster == self.cluster && name.role == Role::ControlPlane)
    }

    pub(crate) fn has_met(&self) -> bool {
        self.has_met.load(Ordering::Acquire)
    }

    pub(crate) fn take_part(&self) {
        self.has_met.store(true, Ordering::Release);
    }

    /// The newest known start of another voter.
    fn newest(&self, voter: u64) -> Option<Boot> {
        self.starts.newest(voter).map(|start| start.boot).max(self.boots.newest(voter))
    }

    /// Admits a call if caller and voter may take part in the group. Returns the caller's id.
    pub(crate) fn admit<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        let caller = self.identify(request)?;
        let metadata = request.metadata();
        let boot = text(metadata, BOOT)?.parse::<Boot>();
        let boot = boot.map_err(|()| Status::invalid_argument(format!("{BOOT} is malformed")))?;
        if metadata.get(MEETS).is_some() {
            match self.starts.newest(caller).map(|start| start.boot) {
                Some(newest) if newest > boot => return Err(superseded_status(caller)),
                Some(newest) if newest == boot => {}
                Some(_) | None => return Err(Status::unavailable("this voter has not met the caller yet")),
            }
        } else if !self.boots.record(caller, boot) {
            return Err(superseded_status(caller));
        }
        // The caller knows of a newer process that runs as this voter.
        let known: Option<Boot> = metadata.get(TO_BOOT).and_then(|known| known.to_str().ok()?.parse().ok());
        if known.is_some_and(|known| known > self.boot) {
            self.failure.set(superseded(self.id));
            return Err(Status::unavailable("a newer process runs as this voter"));
        }
        if !self.has_met() {
            return Err(Status::unavailable("this voter has not met the others yet"));
        }
        Ok(caller)
    }

    /// Checks that a call comes from another voter and is meant for this one. Returns the caller's id.
    pub(crate) fn identify<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        let metadata = request.metadata();
        let cluster = text(metadata, CLUSTER)?;
        if cluster != self.cluster {
            let text = format!("this voter belongs to cluster {}, not {cluster}", self.cluster);
            return Err(Status::failed_precondition(text));
        }
        let to: u64 = number(metadata, TO)?;
        if to != self.id {
            return Err(Status::failed_precondition(format!("this is voter {}, not {to}", self.id)));
        }
        let caller: u64 = number(metadata, VOTER)?;
        let members = self.members();
        let Some(member) = members.all.get(&caller).filter(|_| caller != self.id) else {
            let status = Status::permission_denied(format!("the group has no other member {caller}"));
            return Err(if self.has_removed(caller) { refusal(status, LEFT) } else { status });
        };
        let name = request.extensions().get::<Name>().filter(|_| self.is_of_control_plane(request));
        if name.is_none_or(|name| name.host_name() != member.server_name) {
            return Err(Status::permission_denied(format!("the certificate is not that of voter {caller}")));
        }
        Ok(caller)
    }

    /// Logs that another voter refused a call. If the reason is a newer process that runs as this voter, this one must
    /// stop.
    pub(crate) fn handle_refusal(&self, from: u64, status: &Status) {
        let reason = status.metadata().get(REFUSED);
        if reason.is_some_and(|reason| reason == SUPERSEDED) {
            self.failure.set(superseded(self.id));
        } else if reason.is_some_and(|reason| reason == LEFT) {
            if !self.has_left.send_replace(true) {
                info!(group = self.group, id = self.id, "this voter was removed from the group");
            }
        } else if !self.has_namesake(from)
            && matches!(
                status.code(),
                tonic::Code::FailedPrecondition
                    | tonic::Code::PermissionDenied
                    | tonic::Code::InvalidArgument
            )
            && self.refusals.is_due(from, status.message(), Instant::now())
        {
            warn!(voter = from, error = status.message(), "another voter rejected a call");
        }
    }
}

/// Adds headers to each call that name its caller and the voter that it is meant for.
#[derive(Clone)]
pub(crate) struct CallHeaders {
    pub local: Arc<LocalVoter>,
    pub to: u64,
}

impl Interceptor for CallHeaders {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let Self { local, to } = self;
        let metadata = request.metadata_mut();
        let mut put = |key: &'static str, value: String| {
            let value = AsciiMetadataValue::try_from(value);
            let value = value.map_err(|_| Status::internal("the cluster name is not valid in a header"))?;
            metadata.insert(key, value);
            Ok::<_, Status>(())
        };
        put(GROUP, local.group.to_owned())?;
        put(CLUSTER, local.cluster.clone())?;
        put(VOTER, local.id.to_string())?;
        put(TO, to.to_string())?;
        put(BOOT, local.boot.to_string())?;
        put(MEETS, "1".to_owned())?;
        if let Some(known) = local.newest(*to) {
            put(TO_BOOT, known.to_string())?;
        }
        Ok(request)
    }
}

fn superseded_status(voter: u64) -> Status {
    refusal(Status::failed_precondition(format!("a newer process runs as voter {voter}")), SUPERSEDED)
}

/// Adds the reason in a form that the caller can read.
fn refusal(mut status: Status, reason: &'static str) -> Status {
    status.metadata_mut().insert(REFUSED, AsciiMetadataValue::from_static(reason));
    status
}

fn text<'a>(metadata: &'a MetadataMap, key: &str) -> Result<&'a str, Status> {
    let value = metadata.get(key).and_then(|value| value.to_str().ok());
    value.ok_or_else(|| Status::invalid_argument(format!("{key} is missing")))
}

fn number(metadata: &MetadataMap, key: &str) -> Result<u64, Status> {
    text(metadata, key)?.parse().map_err(|_| Status::invalid_argument(format!("{key} is not a number")))
}

/// The group that a call is for. Releases that had only the group of intent do not name it.
pub(crate) fn group(metadata: &MetadataMap) -> Result<&str, Status> {
    match metadata.get(GROUP) {
        None => Ok(State::GROUP),
        Some(_) => text(metadata, GROUP),
    }
}

const GROUP: &str = "rhumb-group";
const CLUSTER: &str = "rhumb-cluster";
const VOTER: &str = "rhumb-member";
const TO: &str = "rhumb-to";
const BOOT: &str = "rhumb-boot";
/// Sent by voters that introduce themselves with Meet.
const MEETS: &str = "rhumb-meets";
/// The newest start of the called voter that the caller knows of, if any.
const TO_BOOT: &str = "rhumb-to-boot";
const REFUSED: &str = "rhumb-refused";
const SUPERSEDED: &str = "superseded";
/// The caller was removed from the group.
const LEFT: &str = "left";
const LOG_AGAIN_AFTER: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::VoterConfig;
    use tonic::Code;

    #[test]
    fn repeated_refusal_is_logged_once_a_minute() {
        let (refusals, now) = (Refusals::default(), Instant::now());
        assert!(refusals.is_due(1, "unknown", now) && refusals.is_due(2, "unknown", now));
        assert!(!refusals.is_due(1, "unknown", now) && !refusals.is_due(2, "unknown", now));
        assert!(refusals.is_due(1, "other", now));
        assert!(refusals.is_due(2, "unknown", now + LOG_AGAIN_AFTER));
    }

    fn voter(id: u64) -> VoterConfig {
        let server_name = format!("m{id}.control-plane.us-east.rhumb.internal");
        let address = "127.0.0.1:1".parse().unwrap();
        VoterConfig { id, region: "us-east".parse().unwrap(), address, server_name }
    }

    fn local(id: u64, unix_ms: u64) -> Arc<LocalVoter> {
        let boot = Boot { unix_ms, random: 0 };
        Arc::new(LocalVoter {
            group: State::GROUP,
            cluster: "c1".to_owned(),
            id,
            members: watch::Sender::new(Arc::new(members(None))),
            first_group: Arc::default(),
            is_joining: false,
            boot,
            // It needs the directory only for the moment in which it opens.
            starts: Starts::open(tempfile::tempdir().unwrap().path(), None, boot).unwrap(),
            boots: Boots::default(),
            has_met: AtomicBool::new(true),
            has_left: watch::Sender::new(false),
            failure: Failure::new(),
            leader_contact: LastContact::default(),
            contacts: Contacts::default(),
            refusals: Refusals::default(),
        })
    }

    /// Voters 1 to 3, as the log lists them at `index`.
    fn members(index: Option<u64>) -> Members {
        let voters: Vec<VoterConfig> = (1..=3).map(voter).collect();
        Members { index, ..Members::configured(&voters, None) }
    }

    /// A call from `from`, which runs the first release, to voter `to`, with the certificate that has this URI.
    fn call(from: &Arc<LocalVoter>, to: u64, uri: &str) -> Request<()> {
        let mut request = CallHeaders { local: from.clone(), to }.call(Request::new(())).unwrap();
        request.metadata_mut().remove(MEETS);
        request.extensions_mut().insert(uri.parse::<Name>().unwrap());
        request
    }

    const M1: &str = "spiffe://c1/us-east/control-plane/m1";

    #[test]
    fn only_other_voters_are_admitted() {
        let (us, them) = (local(2, 10), local(1, 10));
        assert_eq!(us.admit(&call(&them, 2, M1)).unwrap(), 1);
        let refused = |request: Request<()>| us.admit(&request).unwrap_err().code();
        for other in [
            "spiffe://c1/us-east/control-plane/m3",
            "spiffe://c1/us-east/edge/m1",
            "spiffe://c2/us-east/control-plane/m1",
        ] {
            assert_eq!(refused(call(&them, 2, other)), Code::PermissionDenied, "{other}");
        }
        let mut nameless = call(&them, 2, M1);
        nameless.extensions_mut().remove::<Name>();
        assert_eq!(refused(nameless), Code::PermissionDenied);
        assert_eq!(refused(call(&them, 3, M1)), Code::FailedPrecondition, "it is for voter 3");
        let outsider = local(4, 10);
        assert_eq!(refused(call(&outsider, 2, M1)), Code::PermissionDenied);
        assert_eq!(refused(call(&local(2, 10), 2, M1)), Code::PermissionDenied, "its own id");
        let mut elsewhere = call(&them, 2, M1);
        elsewhere.metadata_mut().insert(CLUSTER, AsciiMetadataValue::from_static("c2"));
        assert_eq!(refused(elsewhere), Code::FailedPrecondition);
        for key in [CLUSTER, VOTER, TO, BOOT] {
            let mut without = call(&them, 2, M1);
            without.metadata_mut().remove(key);
            assert_eq!(refused(without), Code::InvalidArgument, "{key}");
        }
    }

    #[test]
    fn removed_member_learns_that_it_has_left() {
        let (us, removed) = (local(2, 10), local(4, 10));
        let call = || call(&removed, 2, "spiffe://c1/us-east/control-plane/m4");
        removed.handle_refusal(2, &us.admit(&call()).unwrap_err());
        assert!(!*removed.has_left.borrow(), "the configuration may be older than the member");
        us.learn(members(Some(3)));
        removed.handle_refusal(2, &us.admit(&call()).unwrap_err());
        assert!(!*removed.has_left.borrow(), "a newer list may add it");
        us.learn(members(Some(9)));
        us.learn(Members { all: Default::default(), ..members(Some(8)) });
        removed.handle_refusal(2, &us.admit(&call()).unwrap_err());
        assert!(*removed.has_left.borrow());
        assert_eq!(us.members().all.len(), 3, "an older list changes nothing");
    }

    #[tokio::test]
    async fn older_process_stops_when_a_call_is_refused() {
        let (us, old, new) = (local(2, 10), local(1, 10), local(1, 11));
        us.admit(&call(&old, 2, M1)).unwrap();
        us.admit(&call(&new, 2, M1)).unwrap();
        let refusal = us.admit(&call(&old, 2, M1)).unwrap_err();
        assert_eq!(
            (refusal.code(), refusal.message()),
            (Code::FailedPrecondition, "a newer process runs as voter 1")
        );
        old.handle_refusal(2, &refusal);
        assert!(old.failure.wait().await.contains("a newer process runs as voter 1"));
        us.admit(&call(&new, 2, M1)).unwrap();
    }

    #[tokio::test]
    async fn older_process_stops_when_a_caller_knows_a_newer_one() {
        let (us, old, new) = (local(2, 10), local(1, 10), local(1, 11));
        us.admit(&call(&new, 2, M1)).unwrap();
        let request = call(&us, 1, "spiffe://c1/us-east/control-plane/m2");
        assert_eq!(new.admit(&request).unwrap(), 2);
        assert_eq!(old.admit(&request).unwrap_err().code(), Code::Unavailable);
        assert!(old.failure.wait().await.contains("a newer process runs as voter 1"));
    }

    #[test]
    fn voter_must_meet_before_it_calls() {
        let dir = tempfile::tempdir().unwrap();
        let starts = |id: u64| Starts::open(dir.path(), None, Boot { unix_ms: id, random: 0 }).unwrap();
        let us = LocalVoter { starts: starts(1), ..Arc::into_inner(local(2, 10)).unwrap() };
        let them = local(1, 10);
        let code = |caller: &Arc<LocalVoter>| {
            let mut request = call(caller, 2, M1);
            request.metadata_mut().insert(MEETS, AsciiMetadataValue::from_static("1"));
            us.admit(&request).map_err(|status| (status.code(), status.metadata().get(REFUSED).is_some()))
        };
        assert_eq!(code(&them), Err((Code::Unavailable, false)));
        assert_eq!(us.starts.meet(1, &them.starts.own()).unwrap(), None);
        assert_eq!(code(&them), Ok(1));
        assert_eq!(code(&local(1, 9)), Err((Code::FailedPrecondition, true)), "an older process");
        assert_eq!(
            code(&local(1, 11)),
            Err((Code::Unavailable, false)),
            "a newer one that has not met this voter"
        );
        us.has_met.store(false, Ordering::Release);
        assert_eq!(code(&them), Err((Code::Unavailable, false)), "this voter does not take part yet");
    }
}
