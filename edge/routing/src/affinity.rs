//! Keeps each conversation on the node that has it cached, and spreads new conversations evenly.
//!
//! Each turn repeats the turns before it, so the edge remembers which node got which start of a prompt. A start that
//! only one request has extended belongs to a conversation. One that many have extended is a shared system prompt, and
//! following it would send them all to one node. A session id says the same more directly, unless it turns out to be
//! shared too.
//!
//! A conversation that this edge does not know is placed by a hash of its id or first turn, so that edges agree without
//! communication. Hashes alone are uneven: of 64 conversations, one of four nodes can get 25. So each node has a token
//! bucket for each shared start, which is filled by the conversations that go to other nodes.
//!
//! All conversations with one adapter have the same hash and no bucket, so that few nodes have to load it.

use crate::hash::mix;
use crate::prefix::{Cut, Prefix};
use crate::recent::Recent;
use crate::request::{Cost, Purpose, RouteRequest};
use crate::retention::Recalled;
use types::Monotonic;

#[derive(Debug, Default)]
pub(crate) struct Affinity {
    /// 1.5 MiB, enough for the conversations of a few minutes.
    cuts: Recent<LastUse, 65_536>,
    sessions: Recent<LastUse, 16_384>,
    /// For each group, the number of its conversations. For each node of a group, the number at which its bucket is full
    /// again. Both count in [`TICK`]s.
    shares: Recent<u64, 16_384>,
}

/// Where and when a start of a prompt, or a session, was last sent.
#[derive(Debug, Clone, Copy, Default)]
struct LastUse {
    /// The node that got it last.
    slot: u32,
    /// For a cut, the requests for which no longer cut was known. For a session, the requests that continued no turn.
    branches: u16,
    /// A part of the key of the session that sent it.
    session: u16,
    at_seconds: u32,
}

/// What the edge remembers of one prompt.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Recall {
    pub(crate) holder: Option<Holder>,
    /// What to hash with the names of nodes; `None` if any node is as good as another.
    pub(crate) seed: Option<u64>,
    pub(crate) has_history: bool,
    /// The index of the longest cut that is known.
    known: Option<usize>,
    /// It is the next turn of a conversation, and not a new one.
    is_next_turn: bool,
    /// Conversations that are spread together; `None` if they stay together.
    group: Option<u64>,
    /// The node that has had the longest start, whether or not it still has that.
    pub(crate) last: Option<(u32, Recalled)>,
}

/// The node that probably has the start of a prompt cached.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Holder {
    pub(crate) slot: u32,
    pub(crate) tokens: u64,
    /// `None` if the conversation is at home there. Otherwise the number of others that have the same start.
    pub(crate) shared_by: Option<u64>,
}

/// The buckets of one group in one region.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shares<'a> {
    affinity: &'a Affinity,
    group: Option<u64>,
    nodes: u64,
    count: u64,
}

impl Affinity {
    pub(crate) fn recall(&self, request: &RouteRequest<'_>, now: Monotonic) -> Recall {
        let Prefix { session, opening, has_history, ref cuts, adapter } = *request.prefix;
        if session.is_none() && cuts.is_empty() {
            return Recall { seed: adapter, has_history: adapter.is_some(), ..Recall::default() };
        }
        let get = |key| self.cuts.get(key_for_version(key, request));
        let longest =
            cuts.iter().enumerate().rev().find_map(|(index, cut)| Some((index, cut, get(cut.key)?)));
        let named = session.and_then(|key| self.sessions.get(key_for_version(key, request)));
        let is_shared = named.is_some_and(|named| named.branches >= SESSION_BRANCHES_MAX);
        let (id, named) = if is_shared { (None, None) } else { (session, named) };
        // Without a response in between, what ends like a turn may be a system prompt.
        let is_turn = |cut: &Cut| cut.ends_turn && has_history;
        let own = longest.filter(|(_, cut, seen)| {
            seen.branches < CUT_BRANCHES_MAX
                && (id.is_none() || is_turn(cut))
                && (named.is_none() || seen.session == tag(session))
        });
        let holder = |slot, shared_by| {
            let held = longest.filter(|(.., seen)| seen.slot == slot).map_or(0, |(_, cut, _)| cut.permille);
            Holder { slot, tokens: request.prompt_tokens.saturating_mul(held) / 1000, shared_by }
        };
        let holder = match (own.map(|(.., seen)| seen).or(named), longest) {
            (Some(home), _) => Some(holder(home.slot, None)),
            (None, Some((.., seen))) if id.is_none() => Some(holder(seen.slot, Some(seen.branches.into()))),
            (None, _) => None,
        };
        // Conversations with a known start are one group, whether or not they have an id.
        let first_block =
            cuts.first().filter(|cut| (session.is_none() || longest.is_some()) && !cut.ends_turn);
        Recall {
            holder,
            seed: adapter.or(id).or((!cuts.is_empty()).then_some(opening)),
            has_history: has_history || adapter.is_some(),
            known: longest.map(|(index, ..)| index),
            is_next_turn: own.is_some_and(|(_, cut, _)| is_turn(cut)),
            group: adapter.is_none().then(|| key_for_version(first_block.map_or(0, |cut| cut.key), request)),
            last: longest.map(|(_, cut, seen)| {
                let age_seconds = seconds(now).saturating_sub(seen.at_seconds);
                (seen.slot, Recalled { permille: cut.permille, age_seconds })
            }),
        }
    }

    /// `nodes` is the number of healthy nodes that this edge uses in the region.
    pub(crate) fn shares(&self, recall: &Recall, region: usize, nodes: u64) -> Shares<'_> {
        let group = recall.group.map(|group| mix(group, region as u64));
        Shares { affinity: self, group, nodes, count: group.and_then(|it| self.shares.get(it)).unwrap_or(0) }
    }

    /// Records that a request goes to the node `slot`, one of `nodes` in its region.
    pub(crate) fn remember(
        &mut self,
        request: &RouteRequest<'_>,
        recall: &Recall,
        slot: u32,
        (region, nodes): (usize, u64),
        now: Monotonic,
    ) {
        let Prefix { session, ref cuts, .. } = *request.prefix;
        let is_first = request.purpose == Purpose::First;
        let is_new = is_first && !recall.is_next_turn;
        let note = |seen: &mut LastUse, is_branch| {
            let branches = seen.branches.saturating_add(u16::from(is_branch));
            *seen = LastUse { slot, branches, session: tag(session), at_seconds: seconds(now) };
        };
        for (index, cut) in cuts.iter().enumerate().skip(recall.known.unwrap_or(0)) {
            note(self.cuts.entry(key_for_version(cut.key, request)), is_first && recall.known == Some(index));
        }
        if let Some(session) = session {
            note(self.sessions.entry(key_for_version(session, request)), is_new);
        }
        if is_new
            && recall.seed.is_some()
            && let Shares { group: Some(group), count, .. } = self.shares(recall, region, nodes)
        {
            *self.shares.entry(group) = count + TICK;
            let full_at = self.shares.entry(mix(group, u64::from(slot) + 1));
            *full_at = (*full_at).clamp(count, count + DEBT_MAX * nodes * PRICE) + nodes * PRICE;
        }
    }
}

impl Recall {
    /// The node has evicted the prompt, so it is no better than another.
    pub(crate) fn forget(&mut self, slot: u32) {
        // An adapter stays loaded for longer than a prompt stays cached.
        self.has_history &= self.group.is_none();
        self.holder.take_if(|holder| holder.slot == slot);
    }

    pub(crate) fn cost_at(&self, slot: u32, request: &RouteRequest<'_>) -> Cost {
        Cost {
            cached_tokens: self.holder.filter(|holder| holder.slot == slot).map_or(0, |holder| holder.tokens),
            recalled: self.last.filter(|(last, _)| *last == slot).map(|(_, recalled)| recalled),
            ..Cost::uncached(request.version, request.priority, request.prompt_tokens)
        }
    }
}

impl Shares<'_> {
    /// Whether a node may get one more new conversation.
    pub(crate) fn has_room(&self, slot: u32) -> bool {
        let full_at = self.group.and_then(|it| self.affinity.shares.get(mix(it, u64::from(slot) + 1)));
        let full_at = full_at.unwrap_or(0);
        full_at <= self.count + (BURST - 1) * self.nodes * PRICE
    }

    /// Whether a new conversation follows others with the same start. A document with a few questions is not worth a
    /// prefill on each node. A start that is common will soon be cached everywhere, and then agreeing with other edges
    /// matters more.
    pub(crate) fn may_join(&self, slot: u32, others: u64) -> bool {
        others < BURST * self.nodes && self.has_room(slot)
    }
}

/// Each model version and each adapter has caches of its own.
fn key_for_version(key: u64, request: &RouteRequest<'_>) -> u64 {
    let version = request.version.digest().first_chunk().map_or(0, |first| u64::from_le_bytes(*first));
    mix(key, version ^ request.prefix.adapter.unwrap_or(0))
}

fn seconds(now: Monotonic) -> u32 {
    now.since(Monotonic::default()).as_secs() as u32
}

fn tag(session: Option<u64>) -> u16 {
    session.unwrap_or(0) as u16
}

/// The next turn, and one repetition of it.
const CUT_BRANCHES_MAX: u16 = 2;
/// After this many requests that continue no turn, an id names an application or a user, and is ignored.
const SESSION_BRANCHES_MAX: u16 = 16;
/// A node gets at most 8/7 of its share of the new conversations, plus a burst. With less room, edges would often
/// disagree.
const TICK: u64 = 8;
const PRICE: u64 = 7;
const BURST: u64 = 4;
/// Requests that a node got beyond its share, for example under a shared id, are made up for to this extent.
const DEBT_MAX: u64 = SESSION_BRANCHES_MAX as u64;
