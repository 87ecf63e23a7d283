//! Decides whether the members of the control plane may change as an operator asks.

use raft::{Joins, Member, MemberChange, Members};
use std::collections::BTreeSet;
use std::fmt;
use types::ClusterVersion;

/// What an operator asks the leader for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Request {
    Add { id: u64, member: Member },
    Remove(u64),
    Promote(u64),
}

/// What the leader knows.
#[derive(Debug)]
pub(crate) struct Situation<'a> {
    pub(crate) version: ClusterVersion,
    pub(crate) members: &'a Members,
    /// The voters that answer and store entries. Only known when a voter is to be removed, since it can take seconds to
    /// find them.
    pub(crate) running: BTreeSet<u64>,
    pub(crate) caught_up: BTreeSet<u64>,
    /// Both groups have the same voters.
    pub(crate) is_complete: bool,
}

/// Why nothing changes, and what to do about it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refused {
    #[error(
        "the cluster uses version {0}, in which members cannot change; run `rhumb cluster raise-version` first, once all \
         voters run this release"
    )]
    Version(ClusterVersion),
    #[error(
        "the members are being changed by another operator; look at `rhumb cluster voter list`, and try again"
    )]
    Busy,
    #[error(
        "the last change of the voters is not complete; look at `rhumb cluster voter list`, and try again"
    )]
    Incomplete,
    #[error("{0} is a member already; `rhumb cluster voter replace {0}` gives its place to a new host")]
    Exists(Shown),
    #[error("{0} is being replaced already; to replace it with another host, remove the new member first")]
    IsReplaced(Shown),
    #[error("{0} has no vote that another member could take over; remove it, and add the other one")]
    NotVoter(Shown),
    #[error("there is no member with id {0}; `rhumb cluster voter list` shows all")]
    Unknown(u64),
    #[error("a control plane has at most {MEMBERS_MAX} members; remove one first")]
    TooMany,
    #[error("{0} is the last voter; add another one first, and wait until it votes")]
    LastVoter(Shown),
    #[error(
        "without {removed}, only {running} of {voters} voters would run, which is no majority; start {missing} first, \
         check its disk, or replace it"
    )]
    NoMajority { removed: Shown, running: usize, voters: usize, missing: String },
    #[error("{0} has not caught up yet; `rhumb cluster voter list` shows how much it lacks")]
    Behind(Shown),
}

/// `region/name`
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Shown(String);

impl From<&Member> for Shown {
    fn from(member: &Member) -> Self {
        Self(member.full_name())
    }
}

impl fmt::Display for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The name of a member, which is the first label of the host name in its certificate.
pub(crate) fn name(member: &Member) -> &str {
    member.server_name.split('.').next().unwrap_or_default()
}

/// The change to make. `None` if it was made before: the request is repeated if its response was lost.
pub(crate) fn check(situation: &Situation<'_>, request: &Request) -> Result<Option<MemberChange>, Refused> {
    let Situation { version, members, running, caught_up, is_complete } = situation;
    if *version < ClusterVersion::CHANGES_MEMBERS {
        return Err(Refused::Version(*version));
    }
    if members.is_changing() {
        return Err(Refused::Busy);
    }
    match request {
        Request::Add { id, member } => match members.all.get(id) {
            Some(added) if added.server_name == member.server_name => Ok(None),
            // Another operator has got the same id, and was faster.
            Some(_) => Err(Refused::Busy),
            None => {
                may_join(members, member)?;
                Ok(Some(MemberChange::Add { id: *id, member: member.clone() }))
            }
        },
        Request::Remove(id) => {
            let Some(member) = members.all.get(id) else {
                return if members.has_left(*id) { Ok(None) } else { Err(Refused::Unknown(*id)) };
            };
            if members.is_voter(*id) {
                if !is_complete {
                    return Err(Refused::Incomplete);
                }
                may_leave(members, running, *id, member)?;
            }
            Ok(Some(MemberChange::Remove(*id)))
        }
        Request::Promote(id) => {
            let member = members.all.get(id).ok_or(Refused::Unknown(*id))?;
            if members.is_voter(*id) {
                return Ok(None);
            }
            if !caught_up.contains(id) {
                return Err(Refused::Behind(member.into()));
            }
            if !is_complete {
                return Err(Refused::Incomplete);
            }
            let instead_of = match member.joins {
                Joins::InPlaceOf(replaced) => Some(replaced).filter(|replaced| members.is_voter(*replaced)),
                Joins::AsVoter | Joins::AsLearner => None,
            };
            Ok(Some(MemberChange::Promote { id: *id, instead_of }))
        }
    }
}

/// Gives a vote to one of the learners that have joined with a token and caught up. Two voters survive no loss and need
/// both hosts, so a learner waits for a second one, unless the number of voters is even.
pub(crate) fn next_vote(voters: usize, waiting: &[u64]) -> Option<MemberChange> {
    let ends_odd = voters.is_multiple_of(2) || (waiting.len() >= 2 && voters < VOTERS_WANTED_MAX);
    waiting.first().filter(|_| ends_odd).map(|id| MemberChange::Promote { id: *id, instead_of: None })
}

fn may_join(members: &Members, member: &Member) -> Result<(), Refused> {
    let replaced = match member.joins {
        Joins::InPlaceOf(replaced) => Some(replaced),
        Joins::AsVoter | Joins::AsLearner => None,
    };
    if let Some(id) = replaced {
        let former = members.all.get(&id).ok_or(Refused::Unknown(id))?;
        if !members.is_voter(id) {
            return Err(Refused::NotVoter(former.into()));
        }
        let is_joining = |(other, member): (&u64, &Member)| {
            member.joins == Joins::InPlaceOf(id) && !members.is_voter(*other)
        };
        if members.all.iter().any(is_joining) {
            return Err(Refused::IsReplaced(former.into()));
        }
    }
    // Only a member that leaves may have the same name.
    let mut others = members.all.iter().filter(|(id, _)| Some(**id) != replaced);
    if let Some((_, same)) = others.find(|(_, other)| other.server_name == member.server_name) {
        return Err(Refused::Exists(same.into()));
    }
    if members.all.len() >= MEMBERS_MAX {
        return Err(Refused::TooMany);
    }
    Ok(())
}

/// The voters that are left must be able to change something, also to add a voter again.
fn may_leave(members: &Members, running: &BTreeSet<u64>, id: u64, member: &Member) -> Result<(), Refused> {
    let mut left = members.voters();
    left.remove(&id);
    if left.is_empty() {
        return Err(Refused::LastVoter(member.into()));
    }
    let run = left.intersection(running).count();
    if 2 * run > left.len() {
        return Ok(());
    }
    let missing = left.difference(running).filter_map(|id| members.all.get(id));
    let missing = missing.map(|member| Shown::from(member).to_string()).collect::<Vec<_>>();
    let (removed, missing) = (member.into(), missing.join(" or "));
    Err(Refused::NoMajority { removed, running: run, voters: left.len(), missing })
}

/// Three to five voters, as many that replace them, and some learners. Clients know no more than this.
const MEMBERS_MAX: usize = 16;
/// More make every write slow.
const VOTERS_WANTED_MAX: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, joins: Joins) -> Member {
        let server_name = format!("{name}.control-plane.us-east.rhumb.internal");
        Member { region: "us-east".parse().unwrap(), server_name, joins }
    }

    /// Voters `c1` to `c3`, and learner `c9` with id 9.
    fn members(joins: Joins) -> Members {
        let all = (1..=3).map(|id| (id, member(&format!("c{id}"), Joins::AsVoter)));
        let all = all.chain([(9, member("c9", joins))]).collect();
        Members { index: Some(20), all, sets: vec![BTreeSet::from([1, 2, 3])] }
    }

    fn checked(
        members: &Members,
        running: &[u64],
        request: Request,
    ) -> Result<Option<MemberChange>, Refused> {
        let running: BTreeSet<u64> = running.iter().copied().collect();
        let version = ClusterVersion::CHANGES_MEMBERS;
        let caught_up = running.clone();
        check(&Situation { version, members, caught_up, running, is_complete: true }, &request)
    }

    fn add(id: u64, name: &str, joins: Joins) -> Request {
        Request::Add { id, member: member(name, joins) }
    }

    #[test]
    fn hosts_that_join_get_their_votes_in_pairs() {
        let is_promoted = |voters, waiting: &[u64]| next_vote(voters, waiting).is_some();
        assert!(!is_promoted(1, &[7]) && is_promoted(1, &[7, 9]) && is_promoted(2, &[9]));
        assert!(!is_promoted(3, &[11]) && !is_promoted(2, &[]) && !is_promoted(5, &[11, 12]));
    }

    #[test]
    fn names_are_unique_but_for_a_member_that_leaves() {
        let list = members(Joins::AsLearner);
        let adds = |request| checked(&list, &[1, 2, 3], request);
        let added = |result: Result<Option<MemberChange>, Refused>| {
            matches!(result, Ok(Some(MemberChange::Add { id: 21, .. })))
        };
        assert!(added(adds(add(21, "c4", Joins::AsVoter))));
        assert!(added(adds(add(21, "c1", Joins::InPlaceOf(1)))));
        let shown = |name: &str| Shown(format!("us-east/{name}"));
        assert_eq!(adds(add(21, "c1", Joins::AsVoter)), Err(Refused::Exists(shown("c1"))));
        assert_eq!(adds(add(21, "c2", Joins::InPlaceOf(1))), Err(Refused::Exists(shown("c2"))));
        assert_eq!(adds(add(21, "c4", Joins::InPlaceOf(9))), Err(Refused::NotVoter(shown("c9"))));
        assert_eq!(adds(add(21, "c4", Joins::InPlaceOf(8))), Err(Refused::Unknown(8)));
        assert_eq!(adds(add(9, "c9", Joins::AsVoter)), Ok(None), "the answer was lost");
        assert_eq!(adds(add(9, "c4", Joins::AsVoter)), Err(Refused::Busy), "another operator was faster");
        let replacing = members(Joins::InPlaceOf(1));
        let second = checked(&replacing, &[1, 2, 3], add(21, "c4", Joins::InPlaceOf(1)));
        assert_eq!(second, Err(Refused::IsReplaced(shown("c1"))));
    }

    #[test]
    fn voter_leaves_only_if_a_majority_of_the_others_runs() {
        let list = members(Joins::AsVoter);
        let remove = |running: &[u64], id| checked(&list, running, Request::Remove(id));
        assert_eq!(remove(&[1, 2], 3), Ok(Some(MemberChange::Remove(3))), "it is lost");
        assert_eq!(remove(&[1, 2, 3], 3), Ok(Some(MemberChange::Remove(3))));
        let Err(refused) = remove(&[1, 2], 2) else { panic!("one of two is no majority") };
        assert!(refused.to_string().contains("only 1 of 2 voters would run"), "{refused}");
        assert!(refused.to_string().contains("start us-east/c3 first"), "{refused}");
        assert_eq!(remove(&[1, 2], 9), Ok(Some(MemberChange::Remove(9))), "a learner decides nothing");
        assert_eq!(remove(&[1, 2], 8), Ok(None), "it was removed before");
        assert_eq!(remove(&[1, 2], 21), Err(Refused::Unknown(21)));
        let last = Members { sets: vec![BTreeSet::from([1])], ..list.clone() };
        assert!(matches!(checked(&last, &[1, 9], Request::Remove(1)), Err(Refused::LastVoter(_))));
    }

    #[test]
    fn learner_gets_a_vote_once_it_has_caught_up() {
        let promote = |joins, running: &[u64]| checked(&members(joins), running, Request::Promote(9));
        assert!(matches!(promote(Joins::AsLearner, &[1, 2, 3]), Err(Refused::Behind(_))));
        let promoted = |instead_of| Ok(Some(MemberChange::Promote { id: 9, instead_of }));
        assert_eq!(promote(Joins::AsLearner, &[1, 2, 3, 9]), promoted(None));
        assert_eq!(promote(Joins::InPlaceOf(3), &[1, 2, 9]), promoted(Some(3)));
        let list = members(Joins::AsVoter);
        assert_eq!(checked(&list, &[1, 2], Request::Promote(2)), Ok(None));
    }

    #[test]
    fn nothing_changes_in_the_first_version_or_during_another_change() {
        fn situation(version: ClusterVersion, members: &Members) -> Situation<'_> {
            let (running, caught_up) = (BTreeSet::from([1, 2, 3]), BTreeSet::new());
            Situation { version, members, running, caught_up, is_complete: true }
        }
        let mut list = members(Joins::AsVoter);
        let first = check(&situation(ClusterVersion::FIRST, &list), &Request::Remove(3));
        assert!(first.unwrap_err().to_string().contains("rhumb cluster raise-version"));
        let following = Situation { is_complete: false, ..situation(ClusterVersion::NEWEST, &list) };
        assert_eq!(check(&following, &Request::Remove(3)), Err(Refused::Incomplete));
        list.sets.push(BTreeSet::from([1, 2, 9]));
        let changing = check(&situation(ClusterVersion::NEWEST, &list), &Request::Remove(3));
        assert_eq!(changing, Err(Refused::Busy));
    }
}
