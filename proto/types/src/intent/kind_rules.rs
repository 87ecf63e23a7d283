//! One row for each kind of resource, with every rule that depends on the kind alone.
//!
//! No column has a default, so a new kind does not compile until each is decided. Never add `..` or `_ =>`.
//!
//! **Never change `since`, `remembered_since` or `count_max` of a released kind.** Voters replay old logs with them.

#![deny(clippy::wildcard_enum_match_arm)]

use super::older_edges::{EdgePrecaution, IGNORE};
use super::resource_id::Kind;
use crate::ClusterVersion;
use crate::access::{Level, Role};

/// The row of one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KindRules {
    /// The oldest cluster version that can hold the kind.
    pub since: ClusterVersion,
    /// `Some` if the kind decides what clients may do. Edges never go back to an older state of a right, and voters
    /// remember its removal.
    pub right: Option<RightRules>,
    pub written_by: KindWriter,
    /// The lowest level that may add or change a resource. Any operator may remove one.
    pub put_by: Level,
    /// The subscriptions that ask for the kind.
    pub followed_by: &'static [IntentFollower],
    /// Whether voters keep the kind from agents and name servers, which run on many hosts.
    pub is_private: bool,
    pub secret: KindSecret,
    /// Adding or changing a resource needs a second operator if the approval policy names one of these kinds.
    pub approved_as: &'static [Kind],
    /// The same for removing a resource.
    pub removal_approved_as: &'static [Kind],
    /// How many resources may exist. A voter holds them in a few gigabytes, and no known fleet comes close.
    pub count_max: usize,
    /// What is done about edges from before `since`.
    pub older_edges: &'static [EdgePrecaution],
}

/// What holds after a right was removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RightRules {
    /// The cluster version from which voters remember removals.
    pub remembered_since: ClusterVersion,
    pub comeback: Comeback,
}

/// What brings a removed right back, besides `--restore` and a file that is newer than the removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comeback {
    /// Nothing, because it may have leaked.
    OnlyByRestore,
    /// A command or a Terraform plan that names it.
    WhenNamed,
    /// A command, a Terraform plan, or a file without a revision. Only for rights that let no client in on their own.
    AlsoFromUndatedFile,
}

/// Who writes the resources of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KindWriter {
    /// Operators, who may keep them in files.
    Operators,
    /// Commands and jobs of the leader. `rhumb get` leaves them out: they change automatically, or hold private keys.
    CommandsAndLeader,
    /// Only the planner. Voters reject the writes of operators.
    Planner,
}

/// A subscription to the intent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IntentFollower {
    /// An edge, for its routing table and its certificates.
    EdgeRouting,
    /// An edge, for its tenant table.
    EdgeTenants,
    Agent,
    NameServer,
}

/// Who receives the secret that resources of a kind may hold. All others get [`Stored::redacted`](super::Stored).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KindSecret {
    /// The kind holds no secret.
    None,
    SentTo(Role),
    StaysWithVoters,
}

impl Kind {
    pub const fn rules(self) -> KindRules {
        use IntentFollower::{Agent, EdgeRouting, EdgeTenants, NameServer};
        match self {
            Self::Region => KindRules {
                since: ClusterVersion::FIRST,
                right: None,
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                followed_by: &[EdgeRouting, EdgeTenants, NameServer],
                is_private: false,
                secret: KindSecret::None,
                approved_as: &[Self::Region],
                removal_approved_as: &[Self::Region],
                count_max: 256,
                older_edges: IGNORE,
            },
            Self::Zone => KindRules {
                since: ClusterVersion::FIRST,
                right: None,
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                followed_by: &[EdgeRouting],
                is_private: false,
                secret: KindSecret::None,
                approved_as: &[Self::Zone],
                removal_approved_as: &[Self::Zone],
                count_max: 4_096,
                older_edges: IGNORE,
            },
            Self::Node => KindRules {
                since: ClusterVersion::FIRST,
                right: None,
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                followed_by: &[EdgeRouting, Agent],
                is_private: false,
                secret: KindSecret::SentTo(Role::Edge),
                approved_as: &[Self::Node],
                removal_approved_as: &[Self::Node],
                count_max: 50_000,
                older_edges: IGNORE,
            },
            Self::Policy => KindRules {
                since: ClusterVersion::FIRST,
                right: Some(RightRules {
                    remembered_since: ClusterVersion::REMEMBERS_REMOVALS,
                    comeback: Comeback::AlsoFromUndatedFile,
                }),
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                followed_by: &[EdgeTenants],
                is_private: true,
                secret: KindSecret::None,
                approved_as: &[Self::Policy],
                removal_approved_as: &[Self::Policy],
                // One for each tenant, and some that tenants share. `state::check` has the limit before version 14.
                count_max: 1_100_000,
                older_edges: IGNORE,
            },
            Self::Tenant => KindRules {
                since: ClusterVersion::FIRST,
                right: Some(RightRules {
                    remembered_since: ClusterVersion::REMEMBERS_REMOVALS,
                    comeback: Comeback::AlsoFromUndatedFile,
                }),
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                followed_by: &[EdgeTenants],
                is_private: true,
                secret: KindSecret::None,
                approved_as: &[Self::Tenant],
                removal_approved_as: &[Self::Tenant],
                count_max: 1_000_000,
                older_edges: IGNORE,
            },
            Self::Key => KindRules {
                since: ClusterVersion::FIRST,
                right: Some(RightRules {
                    remembered_since: ClusterVersion::REMEMBERS_REMOVALS,
                    comeback: Comeback::OnlyByRestore,
                }),
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                followed_by: &[EdgeTenants],
                is_private: true,
                secret: KindSecret::None,
                approved_as: &[Self::Key],
                // A revocation must not wait for a second operator.
                removal_approved_as: &[],
                count_max: 10_000_000,
                older_edges: IGNORE,
            },
            Self::Model => KindRules {
                since: ClusterVersion::FIRST,
                right: None,
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                followed_by: &[EdgeRouting, EdgeTenants, Agent],
                is_private: false,
                secret: KindSecret::None,
                approved_as: &[Self::Model],
                removal_approved_as: &[Self::Model],
                count_max: 10_000,
                older_edges: IGNORE,
            },
            Self::Version => KindRules {
                since: ClusterVersion::FIRST,
                right: None,
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                followed_by: &[EdgeRouting, Agent],
                is_private: false,
                secret: KindSecret::None,
                approved_as: &[Self::Version],
                removal_approved_as: &[Self::Version],
                count_max: 100_000,
                older_edges: IGNORE,
            },
            Self::Deployment => KindRules {
                since: ClusterVersion::FIRST,
                right: None,
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                followed_by: &[EdgeRouting, Agent],
                is_private: false,
                secret: KindSecret::None,
                approved_as: &[Self::Deployment],
                removal_approved_as: &[Self::Deployment],
                count_max: 10_000,
                older_edges: IGNORE,
            },
            Self::Drain => KindRules {
                since: ClusterVersion::FIRST,
                right: None,
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                // Not by agents: the replicas of a drained node stay, and get no new requests.
                followed_by: &[EdgeRouting, NameServer],
                is_private: false,
                secret: KindSecret::None,
                approved_as: &[Self::Drain],
                removal_approved_as: &[Self::Drain],
                count_max: 50_256,
                older_edges: IGNORE,
            },
            Self::Pool => KindRules {
                since: ClusterVersion::SCALES,
                right: None,
                written_by: KindWriter::Planner,
                put_by: Level::Operator,
                followed_by: &[EdgeRouting, Agent],
                is_private: false,
                secret: KindSecret::None,
                approved_as: &[Self::Pool],
                removal_approved_as: &[Self::Pool],
                count_max: 100_000,
                older_edges: IGNORE,
            },
            Self::Split => KindRules {
                since: ClusterVersion::ROLLS_OUT,
                right: None,
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                followed_by: &[EdgeRouting, Agent],
                is_private: false,
                secret: KindSecret::None,
                // A split deploys a version too.
                approved_as: &[Self::Split, Self::Deployment],
                removal_approved_as: &[Self::Split, Self::Deployment],
                count_max: 10_000,
                older_edges: IGNORE,
            },
            Self::Rollout => KindRules {
                since: ClusterVersion::ROLLS_OUT,
                right: None,
                written_by: KindWriter::CommandsAndLeader,
                put_by: Level::Operator,
                followed_by: &[EdgeRouting, Agent],
                is_private: false,
                secret: KindSecret::None,
                approved_as: &[Self::Rollout, Self::Deployment],
                removal_approved_as: &[Self::Rollout, Self::Deployment],
                count_max: 10_000,
                older_edges: IGNORE,
            },
            Self::Freeze => KindRules {
                since: ClusterVersion::ROLLS_OUT,
                right: None,
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                followed_by: &[],
                is_private: false,
                secret: KindSecret::None,
                approved_as: &[Self::Freeze],
                removal_approved_as: &[Self::Freeze],
                count_max: 1,
                older_edges: IGNORE,
            },
            Self::Domain => KindRules {
                since: ClusterVersion::SERVES_DNS,
                right: None,
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                followed_by: &[NameServer],
                is_private: false,
                secret: KindSecret::None,
                approved_as: &[Self::Domain],
                removal_approved_as: &[Self::Domain],
                count_max: 16,
                older_edges: IGNORE,
            },
            Self::Frontend => KindRules {
                since: ClusterVersion::SERVES_DNS,
                right: None,
                written_by: KindWriter::CommandsAndLeader,
                put_by: Level::Operator,
                followed_by: &[NameServer],
                is_private: false,
                secret: KindSecret::None,
                approved_as: &[Self::Domain],
                removal_approved_as: &[Self::Domain],
                count_max: 4_096,
                older_edges: IGNORE,
            },
            Self::DnsKey => KindRules {
                since: ClusterVersion::SERVES_DNS,
                right: None,
                written_by: KindWriter::CommandsAndLeader,
                put_by: Level::Operator,
                followed_by: &[NameServer],
                is_private: false,
                secret: KindSecret::SentTo(Role::Dns),
                approved_as: &[Self::Domain],
                removal_approved_as: &[Self::Domain],
                count_max: 32,
                older_edges: IGNORE,
            },
            Self::Certificate => KindRules {
                since: ClusterVersion::SERVES_DNS,
                right: None,
                written_by: KindWriter::CommandsAndLeader,
                put_by: Level::Operator,
                followed_by: &[EdgeRouting],
                is_private: false,
                secret: KindSecret::SentTo(Role::Edge),
                approved_as: &[Self::Domain],
                removal_approved_as: &[Self::Domain],
                count_max: 256,
                older_edges: IGNORE,
            },
            Self::Acme => KindRules {
                since: ClusterVersion::SERVES_DNS,
                right: None,
                written_by: KindWriter::CommandsAndLeader,
                put_by: Level::Operator,
                followed_by: &[EdgeRouting, NameServer],
                is_private: false,
                secret: KindSecret::StaysWithVoters,
                approved_as: &[Self::Domain],
                removal_approved_as: &[Self::Domain],
                count_max: 16,
                older_edges: IGNORE,
            },
            Self::Guard => KindRules {
                since: ClusterVersion::GUARDS,
                right: Some(RightRules {
                    remembered_since: ClusterVersion::REMEMBERS_ALL_RIGHTS,
                    comeback: Comeback::AlsoFromUndatedFile,
                }),
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                followed_by: &[EdgeTenants],
                is_private: true,
                secret: KindSecret::None,
                approved_as: &[Self::Guard, Self::Policy],
                removal_approved_as: &[Self::Guard, Self::Policy],
                count_max: 1_000,
                older_edges: &[EdgePrecaution::Warn],
            },
            Self::Issuer => KindRules {
                since: ClusterVersion::ACCEPTS_TOKENS,
                right: Some(RightRules {
                    remembered_since: ClusterVersion::REMEMBERS_ALL_RIGHTS,
                    comeback: Comeback::WhenNamed,
                }),
                written_by: KindWriter::Operators,
                put_by: Level::Operator,
                followed_by: &[EdgeTenants],
                is_private: true,
                secret: KindSecret::None,
                // Its rules hand keys out.
                approved_as: &[Self::Issuer, Self::Key],
                removal_approved_as: &[Self::Issuer],
                count_max: 1_000,
                older_edges: IGNORE,
            },
            Self::Tool => KindRules {
                since: ClusterVersion::HOSTS_TOOLS,
                right: Some(RightRules {
                    remembered_since: ClusterVersion::HOSTS_TOOLS,
                    comeback: Comeback::WhenNamed,
                }),
                written_by: KindWriter::Operators,
                // Edges send tenants' text and their own secrets to its address.
                put_by: Level::Admin,
                followed_by: &[EdgeTenants],
                is_private: true,
                secret: KindSecret::None,
                approved_as: &[Self::Tool],
                // A tool that does harm must not wait for a second operator.
                removal_approved_as: &[],
                count_max: 1_000,
                older_edges: IGNORE,
            },
            Self::FormerStore => KindRules {
                since: ClusterVersion::ORDERS_ERASURES,
                right: None,
                written_by: KindWriter::CommandsAndLeader,
                put_by: Level::Operator,
                followed_by: &[EdgeTenants],
                is_private: true,
                secret: KindSecret::None,
                approved_as: &[Self::Region],
                removal_approved_as: &[Self::Region],
                count_max: 4_096,
                older_edges: IGNORE,
            },
            Self::Erasure => KindRules {
                since: ClusterVersion::ORDERS_ERASURES,
                right: None,
                written_by: KindWriter::CommandsAndLeader,
                put_by: Level::Operator,
                followed_by: &[EdgeTenants],
                is_private: true,
                secret: KindSecret::None,
                approved_as: &[Self::Tenant],
                removal_approved_as: &[Self::Tenant],
                count_max: 2_000_000,
                // They erase whatever the intent does not allow, which includes this.
                older_edges: IGNORE,
            },
            Self::Adoption => KindRules {
                since: ClusterVersion::ORDERS_ERASURES,
                right: None,
                written_by: KindWriter::CommandsAndLeader,
                put_by: Level::Operator,
                followed_by: &[EdgeTenants],
                is_private: true,
                secret: KindSecret::None,
                approved_as: &[Self::Tenant],
                removal_approved_as: &[Self::Tenant],
                count_max: 1_000_000,
                older_edges: IGNORE,
            },
            Self::GpuJob => KindRules {
                since: ClusterVersion::RUNS_JOBS,
                right: None,
                written_by: KindWriter::CommandsAndLeader,
                // It runs as the agent's user, who can read the agent's key.
                put_by: Level::Admin,
                followed_by: &[Agent],
                is_private: false,
                secret: KindSecret::None,
                // Like a deployment, it runs code on GPU hosts.
                approved_as: &[Self::GpuJob, Self::Deployment],
                removal_approved_as: &[],
                count_max: 10_000,
                older_edges: IGNORE,
            },
        }
    }

    pub fn since(self) -> ClusterVersion {
        self.rules().since
    }

    pub fn is_right(self) -> bool {
        self.rules().right.is_some()
    }

    /// The cluster version from which removals of this kind are remembered. `None` if they never are.
    pub fn remembered_since(self) -> Option<ClusterVersion> {
        self.rules().right.map(|right| right.remembered_since)
    }

    /// `None` unless the kind is a right.
    pub fn comeback(self) -> Option<Comeback> {
        self.rules().right.map(|right| right.comeback)
    }

    pub fn is_followed_by(self, follower: IntentFollower) -> bool {
        self.rules().followed_by.contains(&follower)
    }

    /// The kinds that belong into the files of operators.
    pub fn managed_by_operators() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(|kind| kind.rules().written_by == KindWriter::Operators)
    }
}

impl IntentFollower {
    /// The kinds that it subscribes to.
    pub fn kinds(self) -> Vec<Kind> {
        Kind::ALL.into_iter().filter(|kind| kind.is_followed_by(self)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rights_are_private_and_come_with_the_tenant_table() {
        for kind in Kind::ALL.into_iter().filter(|kind| kind.is_right()) {
            assert!(kind.rules().is_private, "{kind}");
            assert_eq!(kind.rules().followed_by, [IntentFollower::EdgeTenants], "{kind}");
        }
    }

    /// Voters bar the keys of a tenant, policy or region. So the precaution belongs to their field that names the kind.
    #[test]
    fn no_kind_bars_keys_by_itself() {
        for kind in Kind::ALL {
            assert!(!kind.rules().older_edges.contains(&EdgePrecaution::BarKeys), "{kind}");
        }
    }

    #[test]
    fn agents_and_name_servers_ask_for_nothing_private() {
        for kind in [IntentFollower::Agent.kinds(), IntentFollower::NameServer.kinds()].concat() {
            assert!(!kind.rules().is_private, "{kind}");
        }
    }

    #[test]
    fn an_approval_policy_can_hold_up_the_addition_of_every_kind() {
        let choices = Vec::from_iter(Kind::managed_by_operators());
        for kind in Kind::ALL.into_iter().filter(|kind| kind.rules().written_by != KindWriter::Planner) {
            let approved_as = kind.rules().approved_as;
            assert!(approved_as.iter().any(|it| choices.contains(it)), "{kind}");
            assert!(approved_as.contains(&kind) || !choices.contains(&kind), "{kind}");
        }
    }

    /// Releases up to cluster version 5 load a saved snapshot only if it has exactly their kinds, in these lists.
    #[test]
    fn followers_keep_the_kinds_of_the_first_release() {
        let first = |follower: IntentFollower| {
            let kinds = follower.kinds().into_iter().filter(|kind| kind.since() == ClusterVersion::FIRST);
            Vec::from_iter(kinds.map(Kind::as_str)).join(" ")
        };
        assert_eq!(first(IntentFollower::EdgeRouting), "region zone node model version deployment drain");
        assert_eq!(first(IntentFollower::Agent), "node model version deployment");
    }
}
