//! The voters of the control plane, as this process knows them now. All tasks that connect to voters share one list.
//!
//! It begins with the configuration. After that, voters tell who they are and where, so that processes follow when
//! voters are replaced or move, without changed files. Edges and agents keep the list on disk.

use crate::addresses::{Tour, VoterAddress, random};
use crate::dial::Dialer;
use disk::{Readers, write_atomically};
use identity::{Name, Role};
use proto::v1;
use proto::v1::cluster_client::ClusterClient;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};
use types::backoff::jitter;

/// Cheap to clone. All clones see each change.
#[derive(Clone)]
pub struct VoterList(Arc<Shared>);

struct Shared {
    /// Nearest first.
    configured: Vec<VoterAddress>,
    current: watch::Sender<Arc<[VoterAddress]>>,
    /// Where the list is saved.
    file: Option<PathBuf>,
}

impl From<Vec<VoterAddress>> for VoterList {
    fn from(configured: Vec<VoterAddress>) -> Self {
        let current = watch::Sender::new(configured.as_slice().into());
        Self(Arc::new(Shared { configured, current, file: None }))
    }
}

impl VoterList {
    /// Begins with the list that an earlier run saved in `directory`, if there is one.
    pub fn open(configured: Vec<VoterAddress>, directory: &Path) -> Self {
        let file = directory.join(FILE);
        // Without a usable file, the configured voters tell who the others are.
        let saved = std::fs::read_to_string(&file).unwrap_or_default();
        let saved: Vec<VoterAddress> = saved.lines().filter_map(from_line).take(VOTERS_MAX).collect();
        let known = if saved.is_empty() { configured.clone() } else { merged(&configured, &saved) };
        let current = watch::Sender::new(known.into());
        Self(Arc::new(Shared { configured, current, file: Some(file) }))
    }

    /// The voters, nearest first. One that may be at two addresses is listed with both.
    pub fn now(&self) -> Arc<[VoterAddress]> {
        self.0.current.borrow().clone()
    }

    pub fn changes(&self) -> watch::Receiver<Arc<[VoterAddress]>> {
        self.0.current.subscribe()
    }

    /// Replaces the list. Returns whether it is a new one.
    pub fn set(&self, voters: Vec<VoterAddress>) -> bool {
        self.0.current.send_if_modified(|current| {
            let is_new = **current != *voters;
            if is_new {
                *current = voters.into();
            }
            is_new
        })
    }

    /// Asks a voter for the list every minute, until `stop`.
    pub async fn keep_current(self, dialer: Dialer, stop: CancellationToken) {
        let keeping = async {
            loop {
                self.refresh(&dialer).await;
                sleep(jitter(REFRESH_EVERY, random())).await;
            }
        };
        stop.run_until_cancelled(keeping).await;
    }

    /// Asks one voter after another until one answers. Does not return while none does.
    async fn refresh(&self, dialer: &Dialer) {
        let mut tour = Tour::new(self.known().into());
        while let Some(voter) = tour.voter() {
            match ask(dialer, &voter).await {
                Ok(reply) => return self.take_over(voters_of(&reply)).await,
                // The first release does not tell.
                Err(status) if status.code() == Code::Unimplemented => return,
                Err(status) => {
                    tracing::debug!(voter = %voter.address, %status, "voter does not name the others");
                    sleep(tour.ended(Duration::ZERO, random())).await;
                }
            }
        }
    }

    /// The current voters, and those of the configuration. If none of the current ones is left, an operator has changed
    /// the configuration.
    fn known(&self) -> Vec<VoterAddress> {
        let mut known = self.now().to_vec();
        known.extend(self.0.configured.iter().filter(|voter| !self.now().contains(voter)).cloned());
        known
    }

    /// Replaces the list by those that a voter has named. Returns whether it is a new one.
    pub(crate) fn learn(&self, named: &[VoterAddress]) -> bool {
        !named.is_empty() && self.set(merged(&self.0.configured, named))
    }

    /// The same, and saves a new list.
    async fn take_over(&self, named: Vec<VoterAddress>) {
        if !self.learn(&named) {
            return;
        }
        let text: String = named.iter().map(to_line).collect();
        tracing::info!(
            voters = text.trim_end().replace('\n', ", "),
            "the voters of the control plane changed"
        );
        let Some(file) = self.0.file.clone() else { return };
        let saved = move || write_atomically(&file, text, Readers::Owner);
        let saved = tokio::task::spawn_blocking(saved).await.map_err(std::io::Error::other);
        if let Err(error) = saved.and_then(|saved| saved) {
            tracing::warn!(%error, "cannot save the list of voters; a restart begins with the one before");
        }
    }
}

pub(crate) async fn ask(dialer: &Dialer, voter: &VoterAddress) -> Result<v1::VotersReply, Status> {
    let mut client = ClusterClient::new(dialer.channel(voter));
    let asked = timeout(ANSWERED_WITHIN, client.voters(v1::VotersRequest {})).await;
    let reply = asked.map_err(|_| Status::deadline_exceeded("the voter did not respond in time"))??;
    Ok(reply.into_inner())
}

/// The voters that one of them names. Learners are left out, because they grant no credit for limits.
pub(crate) fn voters_of(reply: &v1::VotersReply) -> Vec<VoterAddress> {
    let voters = reply.members.iter().filter(|member| member.votes);
    voters.filter_map(address).take(VOTERS_MAX).collect()
}

/// `None` if the address is not known, or if a name has the form of another release.
pub(crate) fn address(member: &v1::ClusterMember) -> Option<VoterAddress> {
    let (region, name) = (member.region.parse().ok()?, member.name.parse().ok()?);
    // The cluster's name is not part of the host name.
    let name = Name { cluster: String::new(), region, role: Role::ControlPlane, name };
    Some(VoterAddress { address: member.address.parse().ok()?, server_name: name.host_name() })
}

/// The named voters in the order of the configuration. A new one takes the place of those of its region.
///
/// A voter that was configured with another address is listed with both. The configured one comes first, because it may
/// be the only one that works behind NAT. A voter that has moved is reached at the second one.
fn merged(configured: &[VoterAddress], named: &[VoterAddress]) -> Vec<VoterAddress> {
    let place = |voter: &VoterAddress| {
        let is_same = |other: &VoterAddress| other.server_name == voter.server_name;
        let is_near = |other: &VoterAddress| region(other) == region(voter);
        let place = configured.iter().position(is_same).or_else(|| configured.iter().position(is_near));
        place.unwrap_or(configured.len())
    };
    let mut named = named.to_vec();
    named.sort_by_key(place);
    let mut voters = Vec::new();
    for voter in named {
        let is_elsewhere =
            |other: &&VoterAddress| other.server_name == voter.server_name && other.address != voter.address;
        voters.extend(configured.iter().find(is_elsewhere).cloned());
        voters.push(voter);
    }
    voters
}

/// The region in the host name of a voter.
fn region(voter: &VoterAddress) -> Option<&str> {
    voter.server_name.split('.').nth(2)
}

fn to_line(voter: &VoterAddress) -> String {
    format!("{} {}\n", voter.server_name, voter.address)
}

fn from_line(line: &str) -> Option<VoterAddress> {
    let (server_name, address) = line.split_once(' ')?;
    Some(VoterAddress { address: address.parse().ok()?, server_name: server_name.to_owned() })
}

/// In the data directory of an edge or an agent.
const FILE: &str = "voters";
/// More than a control plane has.
const VOTERS_MAX: usize = 16;
/// Each response takes a new connection, and there can be thousands of processes. One that loses a voter continues with
/// another one meanwhile.
const REFRESH_EVERY: Duration = Duration::from_secs(60);
const ANSWERED_WITHIN: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(name: &str, address: &str) -> VoterAddress {
        let (region, name) = name.split_once('/').unwrap();
        let server_name = format!("{name}.control-plane.{region}.rhumb.internal");
        VoterAddress { address: address.parse().unwrap(), server_name }
    }

    #[test]
    fn new_voters_take_the_places_of_their_region() {
        let configured =
            [voter("eu/c1", "10.1.0.1:1"), voter("us/c1", "c1.us:1"), voter("ap/c1", "10.3.0.1:1")];
        assert_eq!(merged(&configured, &configured), configured);
        let (new, other) = (voter("eu/c2", "10.1.0.2:1"), voter("sa/c1", "10.4.0.1:1"));
        let moved = voter("us/c1", "10.2.0.9:1");
        let named = [other.clone(), moved.clone(), new.clone()];
        assert_eq!(merged(&configured, &named), [new, configured[1].clone(), moved, other]);
    }

    #[tokio::test]
    async fn changed_list_outlives_the_process() {
        let dir = tempfile::tempdir().unwrap();
        let configured = vec![voter("eu/c1", "10.1.0.1:1")];
        let open = || VoterList::open(configured.clone(), dir.path());
        let list = open();
        assert_eq!(*list.now(), *configured);
        list.take_over(configured.clone()).await;
        assert!(dir.path().read_dir().unwrap().next().is_none(), "nothing to remember");
        let named = vec![voter("eu/c2", "c2.eu:1"), voter("eu/c3", "[fd00::3]:1")];
        list.take_over(named.clone()).await;
        assert_eq!(*open().now(), *named);
        assert_eq!(
            open().known(),
            [named, configured.clone()].concat(),
            "an operator may have changed the file"
        );
        list.take_over(Vec::new()).await;
        assert_eq!(list.now().len(), 2, "an empty list is no control plane");
        std::fs::write(dir.path().join(FILE), "damaged\n").unwrap();
        assert_eq!(*open().now(), *configured);
    }
}
