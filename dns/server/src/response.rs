//! Decides what a query gets. `write` turns that into bytes, unless the rate limit drops it first.

mod write;

use std::net::IpAddr;

use crate::catalog::{Catalog, Locate};
use crate::name::{NAME_BYTES_MAX, sort_key};
use crate::query::{Query, Question};
use crate::wire::{CLASS_IN, flag, kind};
use crate::zone::{Answer, Found, Set, Zone};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Udp,
    Tcp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub code: Code,
    pub is_truncated: bool,
}

/// Response codes, with their numbers on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    NoError = 0,
    FormErr = 1,
    NxDomain = 3,
    NotImplemented = 4,
    Refused = 5,
    BadVersion = 16,
}

/// Replaces the content of `out` with the response to a message. Returns `None` if the message must be ignored.
///
/// `random` draws the variant of a steered name: 0 gets the first and `u32::MAX` the last.
pub fn respond(
    catalog: &Catalog,
    message: &[u8],
    client: IpAddr,
    transport: Transport,
    random: u32,
    out: &mut Vec<u8>,
) -> Option<Outcome> {
    out.clear();
    Some(Response::to(catalog, message, client, random)?.write(transport, out))
}

pub(crate) struct Response<'a> {
    query: Query<'a>,
    content: Result<(&'a Zone, Content<'a>), Code>,
}

enum Content<'a> {
    /// `scope_bits` is the length of the prefix for which a resolver may reuse the set.
    Answer {
        set: &'a Set,
        scope_bits: u8,
        /// The record to begin with, because most clients take the first and some resolvers keep the order.
        first: usize,
    },
    Denial {
        code: Code,
        proofs: [Option<&'a Set>; 2],
    },
}

impl<'a> Response<'a> {
    pub fn to(catalog: &'a Catalog, message: &'a [u8], client: IpAddr, random: u32) -> Option<Self> {
        let query = Query::read(message)?;
        let content = check(&query).and_then(|question| {
            let mut buffer = [0; NAME_BYTES_MAX];
            let key = sort_key(question.name, &mut buffer);
            let (zone, locate) = catalog.zone_of(key).ok_or(Code::Refused)?;
            let content = match zone.find(key, question.kind) {
                Found::Answer(answer) => choose(answer, locate, &query, client, random),
                Found::NoData { proof } => Content::Denial { code: Code::NoError, proofs: [proof, None] },
                Found::NoName { proofs } => Content::Denial { code: Code::NxDomain, proofs },
            };
            Ok((&**zone, content))
        });
        Some(Self { query, content })
    }

    pub fn code(&self) -> Code {
        match self.content {
            Ok((_, Content::Answer { .. })) => Code::NoError,
            Ok((_, Content::Denial { code, .. })) | Err(code) => code,
        }
    }
}

/// The question, if it is one to look up.
fn check<'a>(query: &Query<'a>) -> Result<Question<'a>, Code> {
    if query.edns.is_some_and(|edns| edns.version != 0) {
        return Err(Code::BadVersion);
    }
    if query.flags & flag::OPCODE != 0 {
        return Err(Code::NotImplemented);
    }
    let question = query.question.filter(|_| query.is_well_formed).ok_or(Code::FormErr)?;
    match question.kind {
        kind::OPT | kind::TSIG | kind::NXNAME => Err(Code::FormErr),
        kind::TKEY | kind::MAILA | kind::MAILB => Err(Code::NotImplemented),
        kind::AXFR | kind::IXFR => Err(Code::Refused),
        _ if question.class != CLASS_IN => Err(Code::Refused),
        _ => Ok(question),
    }
}

fn choose<'a>(
    answer: &'a Answer,
    locate: &Locate,
    query: &Query<'_>,
    client: IpAddr,
    random: u32,
) -> Content<'a> {
    let (set, scope_bits) = match answer {
        Answer::Fixed(set) => (&**set, 0),
        Answer::Weighted(draw) => (draw.pick(random), 0),
        Answer::ByArea(areas) => {
            let subnet = query.subnet.and_then(|subnet| subnet.address);
            let (area, scope_bits) = match subnet.map(&**locate) {
                None => locate(client.to_canonical()),
                // The resolver is the best guess for a subnet that is nowhere, such as a private one (RFC 7871, 10).
                Some((0, scope_bits)) => (locate(client.to_canonical()).0, scope_bits),
                Some(located) => located,
            };
            // The resolver's own address says nothing about a subnet (RFC 7871, 7.2.1).
            let scope_bits_max = subnet.map_or(0, |address| if address.is_ipv4() { 32 } else { 128 });
            let draw = areas.get(usize::from(area)).unwrap_or(&areas[0]);
            (draw.pick(random), scope_bits.min(scope_bits_max))
        }
    };
    // The upper bits have drawn the variant.
    let first = if matches!(answer, Answer::Fixed(_)) {
        0
    } else {
        usize::from(random as u16) % set.records.len().max(1)
    };
    Content::Answer { set, scope_bits, first }
}
