//! Ids that Rhumb generates: for requests, API keys, subjects of tokens, files, batches, their owners, and replicas.

use crate::name::{BadName, NodeName, RegionName, TenantName};
use crate::text::{debug_as_text, text_form};
use crate::time::UnixMs;
use std::fmt;
use std::str::FromStr;

/// The tenant that has stored something. A later one with the same name is another owner.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Owner {
    pub tenant: TenantName,
    pub created: UnixMs,
}

impl Owner {
    pub fn parse(text: &str) -> Option<Self> {
        let (tenant, created) = text.rsplit_once('.')?;
        Some(Self { tenant: tenant.parse().ok()?, created: UnixMs(created.parse().ok()?) })
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.tenant, self.created.0)
    }
}

impl FromStr for Owner {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Self, BadId> {
        Self::parse(text)
            .ok_or(BadId { kind: "owner", shape: "a tenant's name, a dot and the time of its creation" })
    }
}

crate::schema::text_schemas! { Owner, ".+[.][0-9]+", " A tenant's name and the time of its creation, as `rhumb store list` shows them."; }

/// Identifies a request from the edge to the usage ledger. The edge generates it from 16 random bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RequestId([u8; 16]);

impl RequestId {
    pub fn from_random(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    pub fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(f, &self.0)
    }
}

impl FromStr for RequestId {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Self, BadId> {
        from_hex(text)
            .map(Self)
            .ok_or(BadId { kind: "request id", shape: "32 lower-case hexadecimal digits" })
    }
}

/// Stands for the person or workload that a token is about: the first half of the SHA-256 of `<issuer's url> <sub>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SubjectId(pub [u8; 16]);

impl fmt::Display for SubjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(f, &self.0)
    }
}

impl FromStr for SubjectId {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Self, BadId> {
        from_hex(text).map(Self).ok_or(BadId { kind: "subject", shape: "32 lower-case hexadecimal digits" })
    }
}

crate::schema::text_schemas! { SubjectId, "[0-9a-f]{32}", " The subject of a token, as `rhumb issuer test` shows it."; }

/// Stands for the `user` of requests, which is often an e-mail address. Its text is `user-` and the first 16 digits of the
/// BLAKE3 of `<tenant> <user>`, so that the users of two tenants cannot be matched.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct UserId(pub [u8; 8]);

impl UserId {
    pub fn from_name(tenant: &TenantName, user: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(tenant.as_str().as_bytes()).update(b" ").update(user);
        let mut bytes = [0; 8];
        hasher.finalize_xof().fill(&mut bytes);
        Self(bytes)
    }
}

impl fmt::Display for UserId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("user-")?;
        write_hex(f, &self.0)
    }
}

impl FromStr for UserId {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Self, BadId> {
        let bytes = text.strip_prefix("user-").and_then(from_hex);
        bytes.map(Self).ok_or(BadId { kind: "user", shape: "`user-` and 16 lower-case hexadecimal digits" })
    }
}

/// Who sends a request: its key, and its subject if a token stands for that key. Its text is `KEY` or `KEY-SUBJECT`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Principal {
    pub key: KeyId,
    pub subject: Option<SubjectId>,
}

impl From<KeyId> for Principal {
    fn from(key: KeyId) -> Self {
        Self { key, subject: None }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.subject {
            Some(subject) => write!(f, "{}-{subject}", self.key),
            None => self.key.fmt(f),
        }
    }
}

impl FromStr for Principal {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Self, BadId> {
        match text.split_once('-') {
            Some((key, subject)) => Ok(Self { key: key.parse()?, subject: Some(subject.parse()?) }),
            None => text.parse::<KeyId>().map(Self::from),
        }
    }
}

/// Names a file or a batch: `<32 hex digits>-<region of its store>`. The digits begin with the time of its creation, so ids
/// sort by age.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StoredId {
    pub digits: RequestId,
    pub region: RegionName,
}

impl StoredId {
    pub fn new(region: RegionName, now: UnixMs, random: [u8; 10]) -> Self {
        let time = now.0.to_be_bytes();
        Self {
            digits: RequestId(std::array::from_fn(|at| if at < 6 { time[at + 2] } else { random[at - 6] })),
            region,
        }
    }

    pub fn created(&self) -> UnixMs {
        UnixMs(self.digits.0[..6].iter().fold(0, |time, byte| time << 8 | u64::from(*byte)))
    }
}

impl fmt::Display for StoredId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.digits, self.region)
    }
}

impl FromStr for StoredId {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Self, BadId> {
        let parse = |(digits, region): (&str, &str)| {
            Some(Self { digits: digits.parse().ok()?, region: region.parse().ok()? })
        };
        text.split_once('-')
            .and_then(parse)
            .ok_or(BadId { kind: "id", shape: "32 hexadecimal digits, a hyphen and a region" })
    }
}

crate::schema::text_schemas! { StoredId, "[0-9a-f]{32}-[a-z][a-z0-9-]{0,31}", " The id of a batch, without `batch_`."; }

/// The public half of an API key: 16 characters of base32 (`a-z2-7`).
///
/// It holds five bits for each, so that a stored key fits in 128 bytes. They count in ASCII order, so ids sort as their
/// texts do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyId([u8; 10]);

impl KeyId {
    /// Ten random bytes are exactly sixteen base32 characters.
    pub fn from_random(bytes: [u8; 10]) -> Self {
        let bits = bytes.iter().fold(0u128, |bits, byte| bits << 8 | u128::from(*byte));
        Self::from_text(&spell(bits, BASE32)).expect("both alphabets have the same characters")
    }

    fn from_text(text: &[u8; 16]) -> Option<Self> {
        let bits = text.iter().try_fold(0u128, |bits, letter| match letter {
            b'2'..=b'7' => Some(bits << 5 | u128::from(letter - b'2')),
            b'a'..=b'z' => Some(bits << 5 | u128::from(letter - b'a' + 6)),
            _ => None,
        })?;
        bits.to_be_bytes().last_chunk().copied().map(Self)
    }
}

fn spell(bits: u128, alphabet: &[u8; 32]) -> [u8; 16] {
    std::array::from_fn(|at| alphabet[(bits >> (75 - 5 * at) & 31) as usize])
}

const SORTED: &[u8; 32] = b"234567abcdefghijklmnopqrstuvwxyz";

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = [0; 16];
        bytes[6..].copy_from_slice(&self.0);
        f.write_str(std::str::from_utf8(&spell(u128::from_be_bytes(bytes), SORTED)).expect("base32 is ASCII"))
    }
}

impl FromStr for KeyId {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Self, BadId> {
        text.as_bytes().try_into().ok().and_then(Self::from_text).ok_or(BAD_KEY_ID)
    }
}

/// One running engine: `<region>/<node>/<number>-<start>`. After a restart it is another replica.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId {
    pub region: RegionName,
    pub node: NodeName,
    /// The slot on its node, from 0.
    pub number: u16,
    /// How often this slot was started before.
    pub start: u32,
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}-{}", self.region, self.node, self.number, self.start)
    }
}

impl FromStr for ReplicaId {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Self, BadId> {
        let bad = BadId { kind: "replica id", shape: "<region>/<node>/<number>-<start>" };
        let mut parts = text.split('/');
        let (Some(region), Some(node), Some(last), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(bad);
        };
        let (number, start) = last.split_once('-').ok_or(bad)?;
        Ok(Self {
            region: region.parse().map_err(|_: BadName| bad)?,
            node: node.parse().map_err(|_: BadName| bad)?,
            number: number.parse().map_err(|_| bad)?,
            start: start.parse().map_err(|_| bad)?,
        })
    }
}

text_form! { Owner StoredId RequestId SubjectId UserId KeyId Principal }
debug_as_text! { StoredId RequestId SubjectId UserId KeyId Principal ReplicaId }

/// A text that is not a valid id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{kind} must be {shape}")]
pub struct BadId {
    pub kind: &'static str,
    pub shape: &'static str,
}

/// Builds the whole text first and writes it once, which is faster: ids are written for every request.
pub(crate) fn write_hex<const N: usize>(f: &mut fmt::Formatter<'_>, bytes: &[u8; N]) -> fmt::Result {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let pairs = bytes.map(|byte| [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]);
    f.write_str(std::str::from_utf8(pairs.as_flattened()).expect("digits are ASCII"))
}

/// Reads exactly `N` bytes in lower-case hexadecimal.
pub(crate) fn from_hex<const N: usize>(hex: &str) -> Option<[u8; N]> {
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    let hex = hex.as_bytes();
    if hex.len() != 2 * N {
        return None;
    }
    let mut bytes = [0; N];
    for (byte, &[high, low]) in bytes.iter_mut().zip(hex.as_chunks().0) {
        *byte = digit(high)? << 4 | digit(low)?;
    }
    Some(bytes)
}

const BASE32: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
const BAD_KEY_ID: BadId = BadId { kind: "key id", shape: "16 characters of a-z and 2-7" };

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_ids_use_every_bit_of_their_randomness() {
        let texts = [
            "2222222222222222",
            "2zzzzzzzzzzzzzz7",
            "7aaaaaaaaaaaaaaa",
            "a222222222222222",
            "zzzzzzzzzzzzzzzz",
        ];
        let ids = texts.map(|text| text.parse::<KeyId>().unwrap());
        assert!(
            ids.is_sorted() && ids.map(|id| id.to_string()) == texts,
            "lists of keys are paged by their texts"
        );
        assert_eq!(KeyId::from_random([0; 10]).to_string(), "aaaaaaaaaaaaaaaa");
        assert_eq!(KeyId::from_random([255; 10]).to_string(), "7777777777777777");
        assert_eq!(KeyId::from_random([1, 0, 0, 0, 0, 0, 0, 0, 0, 1]).to_string(), "aeaaaaaaaaaaaaab");
    }

    #[test]
    fn ids_round_trip() {
        let replica = "us-east/n1/0-12";
        assert_eq!(replica.parse::<ReplicaId>().unwrap().to_string(), replica);
        for bad in ["", "us-east/n1/0", "us-east/n1/0-1/2", "US/n1/0-1", "us-east/n1/-1"] {
            assert!(bad.parse::<ReplicaId>().is_err(), "{bad}");
        }
        let request = RequestId::from_random([7; 16]);
        assert_eq!(request.to_string().parse(), Ok(request));
    }
}
