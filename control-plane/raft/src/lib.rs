//! The replicated logs of the control plane: openraft with its storage on disk and its network.
//!
//! Each process of the control plane runs a voter in two groups, one for intent and one for usage. Every group has its
//! own log, leader and state; they share connections. No type of openraft leaves this package. In reading order:
//!
//! - the state of a group: [`replicated`], its [`commands`] and [`tables`], the states [`intent`] and [`ledger`]
//! - a running voter: [`start`], [`leadership`], [`forward`] for writes and reads, [`commit`] for batches, [`recent`]
//!   for subscribers
//! - [`members`] of a group, their [`change`], their [`addresses`] and their [`health`]
//! - the disk: [`log`], its [`format`], its [`purge`], and [`damage`] to it; [`machine`], [`image`] and [`snapshot`];
//!   [`voter_file`]
//! - after a disaster: [`backup`], [`survivor`] and [`mod@restore`]
//! - the network: [`wire`] for conversions, [`caller`] and [`process`] for checks, [`network`] to call other voters,
//!   [`service`] to be called
//! - what protects the data from mistakes with disks: [`peer_exchange`], with [`starts`] and [`checksum`]

use crate::caller::LocalVoter;
use crate::commands::Commands;
use crate::commit::Commits;
use crate::log::Log;
use crate::machine::{Machine, OpenRaft};
use crate::network::Network;
use client::VoterAddress;
use futures_util::future::BoxFuture;
use metering::Ledger;
use parking_lot::RwLockReadGuard;
use state::State;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use types::{ClusterVersion, HostPort, RegionName};

mod addresses;
mod backup;
mod caller;
mod change;
mod checksum;
mod commands;
mod commit;
mod damage;
mod format;
mod forward;
mod health;
mod image;
mod intent;
mod leadership;
mod ledger;
mod log;
mod machine;
mod members;
mod network;
mod peer_exchange;
mod process;
mod purge;
mod recent;
mod replicated;
mod restore;
#[cfg(test)]
mod sample;
mod service;
mod snapshot;
mod start;
mod starts;
#[cfg(test)]
mod storage_tests;
mod survivor;
mod tables;
mod voter_file;
mod wire;

pub use addresses::known_addresses;
pub use backup::{AuthorityPem, Backup, BackupHead, BadBackup, write_backup};
pub use change::NotChanged;
pub use damage::Damage;
pub use forward::{Unavailable, now};
pub use health::MemberHealth;
pub use members::{Joins, Member, MemberChange, Members};
pub use network::Channels;
pub use recent::Recent;
pub use replicated::Replicated;
pub use restore::{NewVoter, RestoreError, restore};
pub use service::{Group, Service};
pub use start::StartError;
pub use survivor::{Survivor, SurvivorError, UPLOADS};

/// A voter and where it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterConfig {
    /// Counts from 1. The id of a voter that was removed must never be used again.
    pub id: u64,
    pub region: RegionName,
    pub address: HostPort,
    /// The host name in its certificate.
    pub server_name: String,
}

/// Settings with which a process starts its voters, one for each group.
#[derive(Clone)]
pub struct Options {
    pub cluster: String,
    pub id: u64,
    /// The voters that found the group. For others, those to ask first, and this voter itself.
    pub voters: Vec<VoterConfig>,
    /// The data directory, made by [`create`].
    pub data: PathBuf,
    /// Number of entries after which the voter takes a snapshot and purges the log.
    pub snapshot_every: u64,
    pub dialer: client::Dialer,
}

/// A running voter of one group. Cheap to clone.
pub struct Raft<S: Replicated>(Arc<Inner<S>>);

struct Inner<S: Replicated> {
    local: Arc<LocalVoter>,
    raft: OpenRaft<S>,
    log: Log,
    machine: Machine<S>,
    network: Network,
    commits: Commits,
    standing: watch::Receiver<Standing>,
    /// Set to true to end the tasks of this voter.
    stopping: watch::Sender<bool>,
    /// Keeps other processes out of the data directory.
    _lock: std::fs::File,
}

/// What this voter knows about the leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Standing {
    pub term: u64,
    /// The leader that this voter follows, which may be itself. `None` if it knows of none.
    pub leader: Option<u64>,
    pub is_leader: bool,
}

/// Confirmation that this voter leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leading {
    pub term: u64,
    /// Time since this voter sent the newest message that a majority has answered. Another leader can only have been
    /// elected after that.
    pub confirmed: Duration,
}

/// Indexes in a voter's log. 0 means none yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// The newest entry, committed or not.
    pub logged: u64,
    pub applied: u64,
    /// The newest entry that a snapshot covers.
    pub snapshot: u64,
    /// The newest entry that was purged from the log.
    pub purged: u64,
}

/// Makes the data directory of a new voter. A voter that has lost its directory must not start with an empty one under
/// the same id: it would have forgotten its votes, and writes that it has acknowledged.
pub fn create(data: &Path, cluster: &str, id: u64) -> Result<(), StartError> {
    voter_file::create(data, cluster, id, &[Ledger::DIRECTORY])
}

/// Makes the data directory of a voter that joins an existing group.
pub fn create_joining(data: &Path, cluster: &str, id: u64) -> Result<(), StartError> {
    voter_file::create_joining(data, cluster, id, &[Ledger::DIRECTORY])
}

/// Whether [`create_joining`] has made a data directory. False if it cannot be read.
pub fn is_joining(data: &Path) -> bool {
    voter_file::is_joining(data)
}

/// The cluster and the id of the voter that a data directory belongs to. `None` if it belongs to none.
pub fn owner(data: &Path) -> Result<Option<(String, u64)>, StartError> {
    voter_file::owner(data)
}

impl<S: Replicated> Clone for Raft<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// Functions that run openraft's code. They are written out for each state because generic and `async` functions are
/// compiled where they are called: every calling crate would compile openraft again.
macro_rules! voters_of {
    ($($state:ty),*) => {$(
        impl Raft<$state> {
            /// Starts this process's voter in the group.
            pub fn start<'a>(
                options: &'a Options,
                channels: &'a Channels,
            ) -> BoxFuture<'a, Result<Self, StartError>> {
                Box::pin(start::start(options, channels))
            }

            /// The calls of other voters to this group, for [`Service::server`]. The listener must add the name in the
            /// caller's certificate, an [`identity::Name`], to the extensions of each request. Requests without it are
            /// refused.
            pub fn group(&self) -> Group {
                Group::new(self.clone())
            }

            /// Sends a write to the leader, which may be this voter, and returns the reply.
            pub fn write(
                &self,
                write: <$state as Commands>::Write,
            ) -> BoxFuture<'_, Result<<$state as Commands>::Reply, Unavailable>> {
                Box::pin(forward::write(self, write))
            }

            /// Makes the cluster use a newer version. The caller must know that all voters support it.
            pub fn raise_version(&self, to: ClusterVersion) -> BoxFuture<'_, Result<(), Unavailable>> {
                Box::pin(forward::raise_version(self, to))
            }

            /// Changes the members, unless they have changed since `members`. Only the leader can do this.
            pub fn change_members<'a>(
                &'a self,
                members: &'a Members,
                change: &'a MemberChange,
            ) -> BoxFuture<'a, Result<(), NotChanged>> {
                Box::pin(change::change_members(self, members, change))
            }

            /// If this voter leads: the voters that answer it, and soon have stored all that it has applied.
            pub fn working_voters(&self) -> BoxFuture<'_, BTreeSet<u64>> {
                Box::pin(change::working_voters(self))
            }

            /// If this voter leads, hands leadership to this voter, or to any other one. Returns whether another voter
            /// leads then.
            pub fn hand_over(&self, to: Option<u64>) -> BoxFuture<'_, bool> {
                Box::pin(change::hand_over(self, to))
            }

            /// Waits until the local state contains every write that was acknowledged before the call.
            pub fn catch_up(&self) -> BoxFuture<'_, Result<(), Unavailable>> {
                Box::pin(forward::catch_up(self))
            }

            /// Keeps this voter from starting an election when its leader is silent, so that only a handover can make
            /// it lead. Tests use this to tell the two apart without a clock.
            pub fn disable_election_timeout(&self) {
                self.0.raft.runtime_config().elect(false);
            }

            /// Stops this voter. If it leads, it first hands leadership to another one.
            pub fn stop(&self) -> BoxFuture<'_, ()> {
                Box::pin(start::stop(self))
            }
        }
    )*};
}

voters_of!(State, Ledger);

impl<S: Replicated> Raft<S> {
    /// The state as far as this voter has applied the log. Hold the guard only briefly, because it blocks new entries.
    pub fn state(&self) -> RwLockReadGuard<'_, S> {
        self.0.machine.state()
    }

    pub fn standing(&self) -> watch::Receiver<Standing> {
        self.0.standing.clone()
    }

    /// The id of this voter.
    pub fn id(&self) -> u64 {
        self.0.local.id
    }

    /// The members, as far as this voter knows.
    pub fn members(&self) -> Arc<Members> {
        self.0.members()
    }

    /// The voters whose address is known.
    pub fn voters(&self) -> Vec<VoterConfig> {
        let members = self.members();
        let voters = members.all.iter().filter(|(id, _)| members.is_voter(**id));
        let voter = |(id, member): (&u64, &Member)| {
            let (region, server_name) = (member.region.clone(), member.server_name.clone());
            Some(VoterConfig { id: *id, region, address: self.address(*id)?, server_name })
        };
        voters.filter_map(voter).collect()
    }

    /// The newest known address of a member. `None` if no member has told it yet.
    pub fn address(&self, id: u64) -> Option<HostPort> {
        self.0.network.addresses().places(id).into_iter().next()
    }

    /// All addresses at which a member may be reached, the most likely one first.
    pub fn places(&self, id: u64) -> Vec<VoterAddress> {
        let members = self.members();
        let Some(Member { server_name, .. }) = members.all.get(&id) else { return Vec::new() };
        let place = |address| VoterAddress { address, server_name: server_name.clone() };
        self.0.network.addresses().places(id).into_iter().map(place).collect()
    }

    /// Records where an operator says that a new member will be, until that announces itself.
    pub fn expect_at(&self, id: u64, address: HostPort) {
        self.0.network.addresses().learn([(id, addresses::Announced { since_unix_ms: 0, address })]);
    }

    /// The id for the next new member, which never belonged to another one.
    pub fn next_id(&self) -> u64 {
        let first = self.members().next_id();
        (first..).find(|id| self.is_new_id(*id)).unwrap_or(first)
    }

    /// Whether no member has this id, and none had it as far as this voter knows.
    pub fn is_new_id(&self, id: u64) -> bool {
        let members = self.members();
        let is_known = members.all.contains_key(&id) || members.has_left(id);
        id > 0 && !is_known && self.0.local.starts.newest(id).is_none()
    }

    /// How many entries a member had not applied in the last second that this voter had. `None` if it does not answer.
    pub fn lag(&self, id: u64) -> Option<u64> {
        if id == self.0.local.id { Some(0) } else { self.0.local.contacts.lag(id) }
    }

    /// Becomes true when other members say that this voter was removed from the group.
    pub fn has_left(&self) -> watch::Receiver<bool> {
        self.0.local.has_left.subscribe()
    }

    /// Waits until this voter fails for good, and returns the reason. The process must then end.
    pub async fn failed(&self) -> String {
        self.0.local.failure.wait().await
    }
}

impl<S: Replicated> Inner<S> {
    /// Records that a member has spoken with this voter, and how far its state is.
    fn heard(&self, member: u64, state: Option<&proto::v1::Checksum>) {
        let applied = state.map_or(0, |state| state.index);
        self.local.contacts.record(member, self.machine.checksum().index, applied);
    }

    /// The newest known members: those of the local log, or those that another member has told.
    fn members(&self) -> Arc<Members> {
        let listed = self.machine.membership();
        if listed.log_id().as_ref().map(|id| id.index) > self.local.members.borrow().index {
            self.local.learn(Members::from_stored(&listed));
        }
        self.local.members()
    }
}

impl Raft<State> {
    /// Recent changes of intent, for subscribers.
    pub fn recent(&self) -> &Recent {
        self.0.machine.recent()
    }

    /// Lets subscribers with a state from before a restore follow this cluster.
    pub fn confirm_restore(&self) -> BoxFuture<'_, Result<(), Unavailable>> {
        Box::pin(forward::confirm_restore(self))
    }
}

/// The size of both logs together at which they are purged.
pub const LOGS_BYTES_MAX: u64 = <State as Replicated>::LOG_BYTES_MAX + <Ledger as Replicated>::LOG_BYTES_MAX;
