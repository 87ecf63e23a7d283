//! Decides whether a plan may change the voters. Terraform replaces instances in parallel, and knows of no majority.

use std::collections::{BTreeMap, BTreeSet};

/// What a plan does to voters, by `REGION/NAME`.
#[derive(Debug, Default)]
pub(super) struct Change {
    pub(super) replaced: BTreeSet<String>,
    pub(super) dropped: BTreeSet<String>,
}

/// Whether each member with a vote is healthy.
pub(super) type Health = BTreeMap<String, bool>;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Stopped {
    #[error(
        "{0} would be destroyed while it is a voter of the cluster; first run `rhumb host remove {0}`, then apply \
         this plan"
    )]
    StillVotes(String),
    #[error(
        "it would replace several running voters together: {0}; replace one in each apply, with -replace or -target \
         for its instance"
    )]
    Several(String),
    #[error(
        "it would replace the running voter {running} while another is down: {down}; first start or replace only \
         what is down, with -target for its instance"
    )]
    OtherIsDown { running: String, down: String },
    #[error("it would replace {0}, without which the other voters are no majority; first add a third voter")]
    TooFew(String),
    #[error(
        "it would replace {0}, but no majority of the voters runs, so one with an empty disk cannot join; start them \
         on their old disks, with -target for their instances, or restore a backup"
    )]
    NoMajority(String),
    #[error(
        "it would replace several voters together, and the cluster does not say whether they run: {0}; replace one \
         at a time and keep its disk, with -target for its instance"
    )]
    Blind(String),
}

/// `health` is `None` if the cluster cannot be asked.
pub(super) fn check(Change { replaced, dropped }: &Change, health: Option<&Health>) -> Result<(), Stopped> {
    let Some(health) = health else {
        return match dropped.first() {
            Some(voter) => Err(Stopped::StillVotes(voter.clone())),
            None if replaced.len() > 1 => Err(Stopped::Blind(list(replaced))),
            None => Ok(()),
        };
    };
    if let Some(voter) = dropped.iter().find(|voter| health.contains_key(*voter)) {
        return Err(Stopped::StillVotes(voter.clone()));
    }
    let down = BTreeSet::from_iter(health.iter().filter(|(_, runs)| !**runs).map(|(voter, _)| voter.clone()));
    let running = Vec::from_iter(replaced.iter().filter(|voter| health.get(*voter) == Some(&true)));
    match running[..] {
        [_, _, ..] => Err(Stopped::Several(list(running))),
        [one] if !down.is_empty() => Err(Stopped::OtherIsDown { running: one.clone(), down: list(&down) }),
        [one] if health.len() < 3 => Err(Stopped::TooFew(one.clone())),
        [] if replaced.len() > 1 && 2 * down.len() >= health.len() => {
            Err(Stopped::NoMajority(list(replaced)))
        }
        _ => Ok(()),
    }
}

fn list<'a>(voters: impl IntoIterator<Item = &'a String>) -> String {
    Vec::from_iter(voters.into_iter().map(String::as_str)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a voter. In `voters`, capitals are down.
    fn judge(voters: Option<&str>, replaced: &str, dropped: &str) -> Result<(), Stopped> {
        let names = |letters: &str| letters.chars().map(String::from).collect();
        let voter = |letter: char| (letter.to_lowercase().to_string(), letter.is_lowercase());
        let health = voters.map(|letters| letters.chars().map(voter).collect());
        check(&Change { replaced: names(replaced), dropped: names(dropped) }, health.as_ref())
    }

    #[test]
    fn one_running_voter_is_replaced_only_while_all_others_run() {
        assert_eq!(judge(Some("abc"), "a", ""), Ok(()));
        assert_eq!(judge(Some("abcde"), "ab", ""), Err(Stopped::Several("a, b".into())));
        let other_is_down = Err(Stopped::OtherIsDown { running: "a".into(), down: "c".into() });
        assert_eq!(judge(Some("abCde"), "a", ""), other_is_down);
        assert_eq!(judge(Some("abC"), "ac", ""), other_is_down);
        assert_eq!(judge(Some("ab"), "a", "c"), Err(Stopped::TooFew("a".into())));
    }

    #[test]
    fn voters_that_are_down_are_replaced_together_if_a_majority_stays() {
        assert_eq!(judge(Some("ABcde"), "ab", ""), Ok(()));
        assert_eq!(judge(Some("ABc"), "ab", ""), Err(Stopped::NoMajority("a, b".into())));
    }

    #[test]
    fn a_cluster_that_is_down_can_be_repaired_one_voter_at_a_time() {
        for voters in [None, Some("ABc")] {
            assert_eq!(judge(voters, "", ""), Ok(()));
            assert_eq!(judge(voters, "a", ""), Ok(()));
        }
        assert_eq!(judge(None, "ab", ""), Err(Stopped::Blind("a, b".into())));
    }

    #[test]
    fn a_voter_is_dropped_only_after_it_has_left() {
        for voters in [None, Some("abcde"), Some("abcDE")] {
            assert_eq!(judge(voters, "", "de"), Err(Stopped::StillVotes("d".into())));
        }
        assert_eq!(judge(Some("abc"), "", "de"), Ok(()));
    }
}
