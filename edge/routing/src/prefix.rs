//! Describes a prompt by the keys of its starts, by which [`crate::affinity`] finds the node that has one cached.

/// What is known of a prompt without reading it. All keys are salted by tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Prefix {
    /// The key of the session that the client has named.
    pub session: Option<u64>,
    /// The key of the first turn, which all later turns repeat.
    pub opening: u64,
    /// Whether the prompt has earlier turns.
    pub has_history: bool,
    /// The shortest first. Empty if the prompt is too short to be worth a detour.
    pub cuts: Vec<Cut>,
    /// The key of its adapter.
    pub adapter: Option<u64>,
}

/// A start of a prompt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cut {
    pub key: u64,
    /// The part of the whole prompt that a node saves if it has this start cached.
    pub permille: u64,
    /// A request may have ended here. Other cuts lie at the end of a block.
    pub ends_turn: bool,
}

impl Prefix {
    pub const NONE: &'static Self =
        &Self { session: None, opening: 0, has_history: false, cuts: Vec::new(), adapter: None };

    /// The numbers of blocks after which a text of `blocks` is cut, in ascending order: the first, and one for each power
    /// of two. They are dense near the end, and the same text with a few more blocks has most of them too.
    pub fn blocks_to_cut(blocks: usize) -> Vec<usize> {
        let steps = (0..usize::BITS).map(|bit| 1 << bit).take_while(|step| *step <= blocks);
        // The last odd multiple of each step.
        let mut cuts: Vec<usize> = steps.map(|step| ((blocks / step - 1) | 1) * step).collect();
        cuts.extend((blocks > 2).then_some(1));
        cuts.sort_unstable();
        cuts
    }
}
