//! The edges that hold a share, for as long as they promise to serve alone.
//!
//! [`Shares`] forgets an edge after minutes, and at a restart. That is enough for rates, whose excess ends with the cut.
//! But an [allowance](crate::allowance) is spent over days, so the leader must [reserve](crate::reserve) it for as long.
//!
//! A voter has two lists: the edges to which it has given a share, and all that have reported one. The second stands in
//! for a voter that is missing, was removed, or has lost its disk.

use crate::Shares;
use crate::allowance::ALONE_MAX;
use crate::contact::WITHHELD_AFTER;
use crate::reserve::Silence;
use std::collections::BTreeMap;
use std::time::Duration;
use types::UnixMs;

/// The voter keeps the [rows](Self::rows) on its disk.
#[derive(Debug, Default)]
pub struct Holders {
    edges: BTreeMap<String, Holder>,
    wall: UnixMs,
}

/// What the whole cluster knows of an edge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// Any voter hears it, and knows its debts.
    Heard,
    Silent,
    /// Its host was removed.
    Removed,
}

/// An edge, its share in millionths, and since when it is silent, if it is.
pub type HolderRow = (String, u32, Option<UnixMs>);

#[derive(Debug)]
struct Holder {
    millionths: u32,
    silent_since: Option<UnixMs>,
}

impl Holders {
    /// A voter that has just started hears nobody.
    pub fn from_rows(rows: Vec<HolderRow>, wall: UnixMs) -> Self {
        let holder = |(edge, millionths, since): HolderRow| {
            (edge, Holder { millionths, silent_since: Some(since.unwrap_or(wall)) })
        };
        Self { edges: rows.into_iter().map(holder).collect(), wall }
    }

    pub fn rows(&self) -> Vec<HolderRow> {
        self.edges.iter().map(|(edge, it)| (edge.clone(), it.millionths, it.silent_since)).collect()
    }

    pub fn note_shares(&mut self, shares: &Shares) {
        shares.relied_on().for_each(|(edge, millionths)| self.note_share(edge, millionths));
    }

    pub fn note_share(&mut self, edge: &str, millionths: u32) {
        if let Some(holder) = self.edges.get_mut(edge) {
            holder.millionths = millionths;
        } else if self.edges.len() < HOLDERS_MAX {
            self.edges.insert(edge.to_owned(), Holder { millionths, silent_since: None });
        }
    }

    pub fn note_presence(&mut self, presence: impl Fn(&str) -> Presence, wall: UnixMs) {
        self.wall = wall;
        self.edges.retain(|edge, holder| {
            holder.silent_since = match presence(edge) {
                Presence::Heard => None,
                Presence::Silent => Some(holder.silent_since.unwrap_or(wall).min(wall)),
                Presence::Removed => return false,
            };
            holder.silent_since.is_none_or(|since| wall < since + ALONE_MAX)
        });
    }

    /// All edges of this list or of `shares` that may be alone. `now` is the time of `shares`.
    pub fn silence(&self, shares: &Shares, now: Duration) -> Silence {
        let mut silence = Silence { millionths: shares.silent_millionths(now), longest: Duration::ZERO };
        let mut moved = 0_u32;
        for (edge, holder) in &self.edges {
            let longest =
                holder.silent_since.map(|since| Duration::from_millis(self.wall.0.saturating_sub(since.0)));
            match (longest, shares.silent_for(edge, now)) {
                (Some(longest), None) => {
                    silence = silence.and(Silence { millionths: holder.millionths, longest });
                }
                (Some(longest), Some(away)) if away > WITHHELD_AFTER => {
                    silence.longest = longest.max(silence.longest);
                }
                (None, Some(away)) if away > MOVED_AFTER => moved = moved.saturating_add(holder.millionths),
                (Some(_) | None, _) => {}
            }
        }
        Silence { millionths: silence.millionths.saturating_sub(moved), ..silence }
    }
}

/// An edge that is still heard this long after it has left asks another voter.
const MOVED_AFTER: Duration = Duration::from_secs(8);
/// Twice as many as can be connected to a voter.
const HOLDERS_MAX: usize = 16_384;

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    /// What the only voter reports after this many hours, if its only edge has not asked it since the start.
    fn reported(holders: &mut Holders, shares: &mut Shares, presence: Presence, hours: u32) -> Silence {
        let now = HOUR * hours + Duration::from_secs(10);
        shares.forget_gone(now);
        holders.note_shares(shares);
        holders.note_presence(|_| presence, UnixMs(0) + HOUR * hours);
        holders.silence(shares, now)
    }

    fn cut_off() -> (Holders, Shares) {
        let mut holders = Holders::default();
        let mut shares = Shares::for_voter(1);
        shares.received("edge", false, Duration::ZERO);
        shares.assign("edge");
        assert_eq!(reported(&mut holders, &mut shares, Presence::Silent, 0).millionths, 500_000);
        (holders, shares)
    }

    #[test]
    fn a_share_is_reserved_for_72_hours_also_over_a_restart() {
        let (mut holders, mut shares) = cut_off();
        let after = |hours| Silence { millionths: 500_000, longest: HOUR * hours };
        assert_eq!(reported(&mut holders, &mut shares, Presence::Silent, 1), after(1));

        let mut holders = Holders::from_rows(holders.rows(), UnixMs(0) + HOUR * 2);
        let mut shares = Shares::for_voter(3);
        assert_eq!(holders.silence(&shares, Duration::ZERO), after(2));
        assert_eq!(reported(&mut holders, &mut shares, Presence::Silent, 71), after(71));
        assert_eq!(reported(&mut holders, &mut shares, Presence::Silent, 72), Silence::default());
    }

    #[test]
    fn nothing_is_reserved_while_another_voter_hears_the_edge_or_once_it_is_removed() {
        let (mut holders, mut shares) = cut_off();
        let course =
            [(Presence::Heard, 0), (Presence::Heard, 1), (Presence::Silent, 100), (Presence::Removed, 101)];
        let reserved = course.map(|(it, hours)| reported(&mut holders, &mut shares, it, hours).millionths);
        assert_eq!(reserved, [0, 0, 500_000, 0]);
    }
}
