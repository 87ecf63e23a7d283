//! What a cluster remembers of the restore that created it.

use super::revision::{Incarnation, Revision};

/// A restored cluster has a new incarnation. Edges and agents that have a state of an earlier one follow it only after
/// an operator has confirmed the restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restore {
    /// Incarnations that this one continues, oldest first.
    pub continues: Vec<Incarnation>,
    /// Everything up to this revision comes from before the restore. It is higher than every revision of the earlier
    /// incarnations, also of writes that were lost.
    pub revision: Revision,
    pub is_confirmed: bool,
}

impl Restore {
    /// A restore of a cluster that was of incarnation `before`, and may have been restored earlier.
    pub fn new(before: Incarnation, earlier: Option<Self>, revision: Revision) -> Self {
        let mut continues = earlier.map_or_else(Vec::new, |earlier| earlier.continues);
        continues.push(before);
        continues.drain(..continues.len().saturating_sub(CONTINUES_MAX));
        Self { continues, revision, is_confirmed: false }
    }

    /// Whether a subscriber at this revision has to wait for an operator.
    pub fn keeps_waiting(&self, revision: Revision) -> bool {
        !self.is_confirmed && revision < self.revision
    }

    /// Whether a subscriber at this revision follows. Its incarnation may be one that this cluster has never heard of:
    /// that of an earlier restore from the same backup.
    pub fn takes_over(&self, revision: Revision) -> bool {
        self.is_confirmed && revision < self.revision
    }
}

/// Enough history for operators.
const CONTINUES_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restored_cluster_continues_all_earlier_ones() {
        let first = Restore::new(Incarnation(1), None, Revision(100));
        assert!(first.keeps_waiting(Revision(99)) && !first.takes_over(Revision(99)));
        let second = Restore::new(Incarnation(2), Some(first), Revision(200));
        let confirmed = Restore { is_confirmed: true, ..second };
        for (revision, is_followed) in [(99, true), (150, true), (200, false)] {
            assert_eq!(confirmed.takes_over(Revision(revision)), is_followed, "{revision}");
            assert!(!confirmed.keeps_waiting(Revision(revision)));
        }
        let many = (0..100)
            .fold(None, |earlier, number| Some(Restore::new(Incarnation(number), earlier, Revision(number))));
        let continues = many.unwrap().continues;
        assert_eq!((continues.len(), continues.last()), (CONTINUES_MAX, Some(&Incarnation(99))));
    }
}
