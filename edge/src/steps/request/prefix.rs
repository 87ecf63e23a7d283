//! Computes the keys by which a request finds the node that has its prompt cached.
//!
//! Each turn of a conversation repeats the bytes of all turns before it. So the prompt is cut where turns have ended, and
//! its first turn also after some blocks, as its bytes stand in the body. The key of a cut covers all bytes before it.
//! Other fields, such as `model` and `temperature`, do not change the keys. Keys are salted by tenant: otherwise a tenant
//! could find out by response times what another one had sent.

use crate::base::network::client::Client;
use openai::Outline;
use routing::{Cut, Prefix};
use siphasher::sip::SipHasher13;
use std::ops::Range;
use types::TenantName;

/// A hash of the id that the client gives its session in headers.
pub(crate) fn session(client: &Client) -> Option<u64> {
    let named = client.headers().filter(|(name, value)| SESSION_HEADERS.contains(name) && !value.is_empty());
    // Subagents add an id of their own to that of the session.
    named.map(|(_, value)| hash_of_id(value)).reduce(u64::wrapping_add)
}

pub(crate) fn keys(tenant: &TenantName, session: Option<u64>, outline: &Outline, body: &[u8]) -> Prefix {
    let session = session.or_else(|| session_in(body, outline.session.clone()));
    let prompt = body.get(outline.prompt.clone()).filter(|_| body.len() >= BLOCK_BYTES).unwrap_or_default();
    if session.is_none() && prompt.is_empty() {
        return Prefix::default();
    }
    let salt = salt_of(tenant);
    let within = |end: &usize| end.saturating_sub(outline.prompt.start).min(prompt.len());
    let opening = outline.turn_ends.first().map_or(prompt.len(), within);
    let turns = outline.turn_ends.iter().chain(&outline.latest_ends).map(within).chain([prompt.len()]);
    let blocks = Prefix::blocks_to_cut(opening.saturating_sub(1) / BLOCK_BYTES);
    let blocks = blocks.into_iter().map(|blocks| (blocks * BLOCK_BYTES, false));
    let mut ends: Vec<_> = turns.filter(|end| *end > 0).map(|end| (end, outline.is_chat)).collect();
    ends.extend(blocks);
    ends.sort_by_key(|(end, _)| *end);
    ends.dedup_by_key(|(end, _)| *end);
    let mut checksum = Checksum::default();
    let cuts = ends.iter().map(|&(end, ends_turn)| Cut {
        key: salt.hash(&checksum.up_to(&prompt[..end]).to_le_bytes()),
        // Tools lie outside of the prompt, but templates put them first.
        permille: 1000 - (prompt.len() - end) as u64 * 1000 / body.len() as u64,
        ends_turn,
    });
    let cuts: Vec<Cut> = cuts.collect();
    Prefix {
        session: session.map(|session| salt.hash(&session.to_le_bytes())),
        opening: cuts.iter().zip(ends).find(|(_, (end, _))| *end == opening).map_or(0, |(cut, _)| cut.key),
        has_history: !outline.turn_ends.is_empty(),
        cuts,
        adapter: None,
    }
}

/// The start of the prompt that all turns of its conversation have in common.
pub(crate) fn first_turn<'a>(outline: &Outline, body: &'a [u8]) -> &'a [u8] {
    body.get(outline.prompt.start..outline.turn_ends.first().copied().unwrap_or(outline.prompt.end))
        .unwrap_or_default()
}

/// The key by which a conversation stays on one version. Unlike those of a [`Prefix`], short prompts have it too.
pub(crate) fn conversation(tenant: &TenantName, prefix: &Prefix, first_turn: &[u8]) -> u64 {
    match (prefix.session, first_turn) {
        (Some(session), _) => session,
        (None, []) => fastrand::u64(..),
        (None, turn) => salt_of(tenant).hash(&Checksum::default().up_to(turn).to_le_bytes()),
    }
}

fn salt_of(tenant: &TenantName) -> SipHasher13 {
    let salt = blake3::hash(tenant.as_str().as_bytes());
    SipHasher13::new_with_key(salt.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// Checksums of growing starts of one prompt. A CRC is ten times as fast as a hash. It is enough, because the salt is
/// added later: a tenant can only make its own prompts collide.
#[derive(Default)]
struct Checksum {
    crc: crc32fast::Hasher,
    read_bytes: usize,
}

impl Checksum {
    fn up_to(&mut self, start: &[u8]) -> u64 {
        let end = start.len().clamp(self.read_bytes, READ_BYTES_MAX);
        self.crc.update(start.get(self.read_bytes..end).unwrap_or_default());
        self.read_bytes = end;
        let mut crc = self.crc.clone();
        if start.len() > READ_BYTES_MAX {
            crc.update(&start[start.len() - BLOCK_BYTES..]);
        }
        (start.len() as u64) << 32 | u64::from(crc.finalize())
    }
}

/// A hash of the id at this place of a body.
pub(crate) fn session_in(body: &[u8], id: Option<Range<usize>>) -> Option<u64> {
    body.get(id?).map(hash_of_id)
}

fn hash_of_id(id: &[u8]) -> u64 {
    SipHasher13::new().hash(&id[..id.len().min(BLOCK_BYTES)])
}

const SESSION_HEADERS: [&str; 8] = [
    // Codex; older versions and pi have the underscore.
    "session-id",
    "session_id",
    "thread-id",
    "conversation_id",
    "x-claude-code-session-id",
    "x-claude-code-agent-id",
    // opencode, Crush, and clients of OpenRouter.
    "x-session-affinity",
    "x-session-id",
];
/// About 256 tokens. A shorter shared start is not worth choosing a node for.
const BLOCK_BYTES: usize = 1024;
/// Bounds the time for a large request. Longer starts are told apart by their length and their last block.
const READ_BYTES_MAX: usize = 256 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    fn keys_of(tenant: &str, body: &str) -> Prefix {
        keys(&tenant.parse().unwrap(), None, &Outline::from_body(body.as_bytes()), body.as_bytes())
    }

    fn chat(front: &str, system_kib: usize, question: &str, turns: usize) -> String {
        let system = "word".repeat(system_kib * 256);
        let turn = r#",{"role":"assistant","content":"a"},{"role":"user","content":"b"}"#;
        let first =
            format!(r#"{{"role":"system","content":"{system}"}},{{"role":"user","content":"{question}"}}"#);
        format!(r#"{{"model":"m"{front},"messages":[{first}{}],"tools":[]}}"#, turn.repeat(turns))
    }

    fn shared(one: &Prefix, other: &Prefix) -> Vec<u64> {
        let mut keys: Vec<u64> = one.cuts.iter().map(|cut| cut.key).collect();
        keys.retain(|key| other.cuts.iter().any(|cut| cut.key == *key));
        keys
    }

    #[test]
    fn conversations_differ_after_a_system_prompt_of_any_length() {
        for kib in [1, 60, 255, 256, 3000] {
            let [first, second, late] =
                [0, 1, 100].map(|turns| keys_of("acme", &chat("", kib, "one", turns)));
            assert_eq!(shared(&first, &second).last(), first.cuts.last().map(|cut| &cut.key), "{kib}");
            assert_eq!((second.opening, late.opening), (first.opening, first.opening));
            assert_eq!((first.has_history, second.has_history), (false, true));
            assert!(late.cuts.len() < 32);
            let other = keys_of("acme", &chat("", kib, "two", 0));
            assert_eq!(shared(&first, &other).len(), first.cuts.len() - 1, "all but the last, {kib}");
        }
    }

    #[test]
    fn a_text_that_grows_keeps_a_late_cut() {
        let text = |kib: usize| keys_of("acme", &format!(r#"{{"prompt":"{}"}}"#, "word".repeat(kib * 256)));
        for kib in 20..70 {
            let (short, long) = (text(kib), text(kib + 2));
            let last = shared(&short, &long).pop().unwrap();
            assert!(long.cuts.iter().any(|cut| cut.key == last && cut.permille > 750), "{kib}");
        }
    }

    #[test]
    fn other_fields_do_not_change_the_keys_but_the_tenant_does() {
        let named = chat(r#","temperature":0.5,"prompt_cache_key":"k""#, 4, "one", 1);
        let (ours, theirs) = (keys_of("acme", &named), keys_of("other", &named));
        assert_eq!(shared(&ours, &keys_of("acme", &chat("", 4, "one", 1))).len(), ours.cuts.len());
        assert!(shared(&ours, &theirs).is_empty() && ours.session != theirs.session);
    }

    #[test]
    fn a_short_request_has_only_its_session() {
        assert_eq!(keys_of("acme", &chat("", 0, "one", 1)), Prefix::default());
        let named = keys_of("acme", &chat(r#","prompt_cache_key":"k""#, 0, "one", 1));
        assert!(named.session.is_some() && named.cuts.is_empty());
    }
}
