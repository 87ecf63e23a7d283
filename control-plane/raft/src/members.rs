//! The members of a group, as its log lists them, and the next step of a change. Pure, so that every leader decides
//! alike and completes what a former one began.
//!
//! A new member joins as a learner: it receives the log but has no vote. It gets one after it has caught up, so that a
//! group never waits for a voter without data. A member that replaces another one gets its vote in the same step in
//! which the other one loses it.

use crate::VoterConfig;
use crate::wire::{Peer, StoredMembership};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use types::RegionName;

/// All members of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// The entry of the log that lists them. `None` if the log does not say yet: they are those of the configuration.
    pub index: Option<u64>,
    pub all: BTreeMap<u64, Member>,
    /// The voters. While they are being changed, there is an old and a new set, and both have to agree.
    pub sets: Vec<BTreeSet<u64>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub region: RegionName,
    /// The host name in its certificate.
    pub server_name: String,
    pub joins: Joins,
}

impl Member {
    /// `region/name`, for people. The name alone can be the same in several regions.
    pub fn full_name(&self) -> String {
        identity::region_and_name(&self.server_name)
    }
}

/// How a learner continues. Voters have been through it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Joins {
    /// It gets a vote once it has caught up.
    #[default]
    AsVoter,
    /// The same, and this voter leaves.
    InPlaceOf(u64),
    /// It stays a learner until an operator promotes it.
    AsLearner,
}

/// One step, which the log holds as one entry, or as two if it changes voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberChange {
    Add {
        id: u64,
        member: Member,
    },
    /// Gives a learner a vote. The voter that it replaces leaves the group.
    Promote {
        id: u64,
        instead_of: Option<u64>,
    },
    Remove(u64),
    /// Completes a change of voters that a former leader began.
    Finish,
}

impl Members {
    /// The members in the configuration, which a voter knows before its log lists any. A voter that joins an existing
    /// group has no vote there.
    pub(crate) fn configured(voters: &[VoterConfig], joining: Option<u64>) -> Self {
        let member = |voter: &VoterConfig| Member {
            region: voter.region.clone(),
            server_name: voter.server_name.clone(),
            joins: Joins::default(),
        };
        let all: BTreeMap<u64, Member> = voters.iter().map(|voter| (voter.id, member(voter))).collect();
        let voters = all.keys().copied().filter(|id| Some(*id) != joining).collect();
        Self { index: None, all, sets: vec![voters] }
    }

    pub(crate) fn from_stored(stored: &StoredMembership) -> Self {
        let membership = stored.membership();
        let member = |(id, peer): (&u64, &Peer)| {
            let joins = match (peer.stays_learner, peer.replaces) {
                (true, _) => Joins::AsLearner,
                (false, 0) => Joins::AsVoter,
                (false, replaced) => Joins::InPlaceOf(replaced),
            };
            // A region is checked before it enters the log.
            let region = peer.region.parse().ok()?;
            Some((*id, Member { region, server_name: peer.server_name.clone(), joins }))
        };
        Self {
            index: stored.log_id().as_ref().map(|id| id.index),
            all: membership.nodes().filter_map(member).collect(),
            sets: membership.get_joint_config().clone(),
        }
    }

    /// The members as the log stores them.
    pub(crate) fn peers(&self) -> BTreeMap<u64, Peer> {
        self.all.iter().map(|(id, member)| (*id, Peer::from(member))).collect()
    }

    pub fn is_voter(&self, id: u64) -> bool {
        self.sets.iter().any(|set| set.contains(&id))
    }

    /// The voters, and during a change those that leave.
    pub fn voters(&self) -> BTreeSet<u64> {
        self.sets.iter().flatten().copied().collect()
    }

    /// Whether a change of voters has begun and is not complete.
    pub fn is_changing(&self) -> bool {
        self.sets.len() > 1
    }

    /// The id for the next new member. An id must never be used again: a member with an empty log reads the log from
    /// its beginning, and would take its former owner's votes in old lists for its own.
    ///
    /// So it is larger than the index of the newest list. The entry that adds the member is the next list, and has this
    /// index or a later one, so the id after it is larger again. The first ids were chosen by operators, and may be
    /// larger than the log is long: [`Raft::next_id`](crate::Raft::next_id) also passes over those that have run.
    pub(crate) fn next_id(&self) -> u64 {
        let largest = self.all.keys().next_back().copied().unwrap_or_default();
        self.index.unwrap_or_default().max(largest) + 1
    }

    /// Whether this id belonged to a member that was removed. If this list is older than the member, it may also be
    /// added by a newer one.
    pub fn has_left(&self, id: u64) -> bool {
        !self.all.contains_key(&id) && self.index.is_some_and(|index| index >= id)
    }

    /// The next step that the leader of the first group takes by itself.
    pub fn next_step(&self, has_caught_up: impl Fn(u64) -> bool) -> Option<MemberChange> {
        if self.is_changing() {
            return Some(MemberChange::Finish);
        }
        let learners = self.all.iter().filter(|(id, _)| !self.is_voter(**id));
        let mut joining = learners.filter(|(_, member)| member.joins != Joins::AsLearner);
        let (id, member) =
            joining.find(|(id, _)| has_caught_up(**id) && !daemon::sabotage::is_off("promotion"))?;
        let instead_of = match member.joins {
            Joins::InPlaceOf(replaced) => Some(replaced).filter(|replaced| self.is_voter(*replaced)),
            Joins::AsVoter | Joins::AsLearner => None,
        };
        Some(MemberChange::Promote { id: *id, instead_of })
    }

    /// The next step toward the members of the first group, for the leader of another group.
    pub fn step_toward(&self, first: &Self, has_caught_up: impl Fn(u64) -> bool) -> Option<MemberChange> {
        if self.is_changing() {
            return Some(MemberChange::Finish);
        }
        if first.index.is_none() || first.is_changing() {
            return None;
        }
        if let Some((id, member)) = first.all.iter().find(|(id, _)| !self.all.contains_key(id)) {
            return Some(MemberChange::Add { id: *id, member: member.clone() });
        }
        let (voters, wanted) = (self.voters(), first.voters());
        let mut new = wanted.difference(&voters);
        if let Some(id) = new.clone().find(|id| has_caught_up(**id)) {
            let instead_of = voters.difference(&wanted).next().copied();
            return Some(MemberChange::Promote { id: *id, instead_of });
        }
        // Nobody leaves before the new voters have their votes.
        let left = self.all.keys().find(|id| !first.all.contains_key(id));
        left.filter(|_| new.next().is_none()).map(|id| MemberChange::Remove(*id))
    }
}

impl MemberChange {
    pub(crate) fn removes(&self, id: u64) -> bool {
        match self {
            Self::Promote { instead_of, .. } => *instead_of == Some(id),
            Self::Remove(removed) => *removed == id,
            Self::Add { .. } | Self::Finish => false,
        }
    }
}

impl fmt::Display for MemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add { id, .. } => write!(f, "member {id} joins as a learner"),
            Self::Promote { id, instead_of: None } => write!(f, "member {id} gets a vote"),
            Self::Promote { id, instead_of: Some(replaced) } => {
                write!(f, "member {id} gets the vote of member {replaced}, which leaves")
            }
            Self::Remove(id) => write!(f, "member {id} leaves"),
            Self::Finish => write!(f, "a change of voters is completed"),
        }
    }
}

impl From<&Member> for Peer {
    fn from(member: &Member) -> Self {
        let replaces = match member.joins {
            Joins::InPlaceOf(replaced) => replaced,
            Joins::AsVoter | Joins::AsLearner => 0,
        };
        Self {
            address: String::new(),
            server_name: member.server_name.clone(),
            region: member.region.to_string(),
            stays_learner: member.joins == Joins::AsLearner,
            replaces,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(joins: Joins) -> Member {
        Member { region: "us-east".parse().unwrap(), server_name: String::new(), joins }
    }

    /// Voters, and learners that join in some way.
    fn members(index: u64, voters: &[&[u64]], learners: &[(u64, Joins)]) -> Members {
        let sets: Vec<BTreeSet<u64>> = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let all = sets.iter().flatten().map(|id| (*id, member(Joins::AsVoter)));
        let all = all.chain(learners.iter().map(|(id, joins)| (*id, member(*joins)))).collect();
        Members { index: Some(index), all, sets }
    }

    fn promote(id: u64, instead_of: Option<u64>) -> Option<MemberChange> {
        Some(MemberChange::Promote { id, instead_of })
    }

    #[test]
    fn learners_get_votes_once_they_have_caught_up() {
        let next = |learners: &[(u64, Joins)]| members(9, &[&[1, 2, 3]], learners).next_step(|id| id != 8);
        assert_eq!(next(&[]), None);
        assert_eq!(next(&[(8, Joins::AsVoter)]), None, "it has not caught up");
        assert_eq!(next(&[(7, Joins::AsLearner)]), None);
        assert_eq!(
            next(&[(7, Joins::AsLearner), (8, Joins::AsVoter), (9, Joins::AsVoter)]),
            promote(9, None)
        );
        assert_eq!(next(&[(9, Joins::InPlaceOf(3))]), promote(9, Some(3)));
        assert_eq!(next(&[(9, Joins::InPlaceOf(4))]), promote(9, None), "it was removed meanwhile");
        let begun = members(9, &[&[1, 2, 3], &[1, 2, 9]], &[]);
        assert_eq!(begun.next_step(|_| true), Some(MemberChange::Finish));
    }

    /// Applies a step as the log does.
    fn apply(members: &mut Members, change: &MemberChange) {
        let leaves = match change {
            MemberChange::Add { id, member } => {
                members.all.insert(*id, member.clone());
                None
            }
            MemberChange::Promote { id, instead_of } => {
                members.sets[0].insert(*id);
                *instead_of
            }
            MemberChange::Remove(id) => Some(*id),
            MemberChange::Finish => panic!("nothing has begun"),
        };
        if let Some(id) = leaves {
            members.sets[0].remove(&id);
            members.all.remove(&id);
        }
    }

    #[test]
    fn other_group_follows_and_never_has_fewer_voters_than_before() {
        let learner = |id| (id, Joins::AsLearner);
        for first in [
            members(20, &[&[1, 2, 9]], &[]),
            members(20, &[&[1, 2, 3, 8, 9]], &[learner(10)]),
            members(20, &[&[7, 8, 9]], &[]),
            members(20, &[&[1]], &[]),
        ] {
            let mut other = members(5, &[&[1, 2, 3]], &[]);
            let wanted = first.voters().len().min(3);
            while let Some(change) = other.step_toward(&first, |_| true) {
                apply(&mut other, &change);
                assert!(other.voters().len() >= wanted, "{change}");
            }
            assert_eq!((&other.all, other.voters()), (&first.all, first.voters()));
        }
    }

    #[test]
    fn nobody_leaves_while_a_new_voter_lacks_data() {
        let first = members(20, &[&[1, 2, 9]], &[]);
        let other = members(5, &[&[1, 2, 3]], &[(9, Joins::AsVoter)]);
        assert_eq!(other.step_toward(&first, |_| false), None);
        assert_eq!(other.step_toward(&first, |_| true), promote(9, Some(3)));
        let unknown = Members { index: None, ..first.clone() };
        assert_eq!(other.step_toward(&unknown, |_| true), None, "a configuration changes nothing");
        let changing = members(20, &[&[1, 2, 3], &[1, 2, 9]], &[]);
        assert_eq!(other.step_toward(&changing, |_| true), None);
        assert_eq!(changing.step_toward(&first, |_| true), Some(MemberChange::Finish));
    }

    #[test]
    fn ids_are_never_used_again() {
        // The log begins with the list.
        let mut list = members(0, &[&[1, 2, 3]], &[]);
        let mut given = BTreeSet::from([1, 2, 3]);
        for entries_between in [0, 5, 0, 0, 1] {
            let id = list.next_id();
            assert!(!list.has_left(id) && given.insert(id), "{id} was used before");
            list.index = Some(list.index.unwrap().max(id - 1) + 1 + entries_between);
            list.all.insert(id, member(Joins::AsVoter));
            assert!(!list.has_left(id));
            // The newest member leaves at once.
            list.all.remove(&id);
            list.index = list.index.map(|index| index + 1);
            assert!(list.has_left(id));
        }
        assert!(
            !members(0, &[&[1, 2, 3]], &[]).has_left(4),
            "it may be added by a list that is not known yet"
        );
    }
}
