//! Copies a response together from the query and the zone's encoded records.

use super::{Code, Content, Outcome, Response, Transport};
use crate::query::{Query, Question};
use crate::wire::{DNSSEC_OK, HEADER_BYTES, OPTION_CLIENT_SUBNET, POINTER, UDP_BYTES_MAX, flag, kind};
use crate::zone::{Set, Zone};

impl Response<'_> {
    /// `out` must be empty. For UDP, it never grows beyond [`UDP_BYTES_MAX`].
    pub fn write(&self, transport: Transport, out: &mut Vec<u8>) -> Outcome {
        let bytes_max = match transport {
            Transport::Udp => {
                self.query.edns.map_or(0, |edns| edns.udp_bytes).clamp(UDP_BYTES_MIN, UDP_BYTES_MAX)
            }
            Transport::Tcp => u16::MAX,
        };
        self.write_within(bytes_max.into(), out)
    }

    /// Writes no records, so that the response is no larger than the query. A real client then retries over TCP.
    pub fn write_truncated(&self, out: &mut Vec<u8>) -> Outcome {
        self.write_within(0, out)
    }

    fn write_within(&self, bytes_max: usize, out: &mut Vec<u8>) -> Outcome {
        let Self { query, content } = self;
        let mut flags = flag::RESPONSE | query.flags & ECHOED_FLAGS;
        let mut counts = Counts::default();
        out.extend([0; HEADER_BYTES]);
        if let Some(question) = query.question {
            out.extend_from_slice(question.name);
            put(out, [question.kind, question.class]);
        }
        if let (Some(question), Ok((zone, content))) = (query.question, content) {
            flags |= flag::AUTHORITATIVE;
            let question_end = out.len();
            let mut sections = Sections {
                out,
                end_max: bytes_max.saturating_sub(opt_bytes(query)),
                origin_at: (HEADER_BYTES + question.name.len() - zone.origin().wire().len()) as u16,
                with_dnssec: query.edns.is_some_and(|edns| edns.wants_dnssec),
            };
            match sections.write(question, zone, content) {
                Some(written) => counts = written,
                None => {
                    out.truncate(question_end);
                    flags |= flag::TRUNCATED;
                }
            }
        }
        let code = self.code();
        counts.additional += self.write_opt(code, out);
        let questions = u16::from(query.question.is_some());
        let header = [
            query.id,
            flags | code as u16 & 0xf,
            questions,
            counts.answer,
            counts.authority,
            counts.additional,
        ];
        out[..HEADER_BYTES].copy_from_slice(header.map(u16::to_be_bytes).as_flattened());
        Outcome { code, is_truncated: flags & flag::TRUNCATED != 0 }
    }

    /// Returns the number of records written.
    fn write_opt(&self, code: Code, out: &mut Vec<u8>) -> u16 {
        let Some(edns) = self.query.edns else { return 0 };
        // The upper bits of the code, and version 0.
        let extended_code = (code as u16 >> 4) << 8;
        let flags = if edns.wants_dnssec { DNSSEC_OK } else { 0 };
        let options_bytes = (opt_bytes(&self.query) - OPT_BYTES) as u16;
        out.push(0);
        put(out, [kind::OPT, UDP_BYTES_MAX, extended_code, flags, options_bytes]);
        if let Some(subnet) = self.query.subnet {
            let scope_bits = match self.content {
                Ok((_, Content::Answer { scope_bits, .. })) => scope_bits,
                _ => 0,
            };
            put(out, [OPTION_CLIENT_SUBNET, options_bytes - OPTION_HEAD_BYTES, subnet.family]);
            out.extend([subnet.source_bits, scope_bits]);
            out.extend_from_slice(subnet.prefix);
        }
        1
    }
}

#[derive(Default)]
struct Counts {
    answer: u16,
    authority: u16,
    additional: u16,
}

/// Its methods return the number of records written, or `None` if they do not fit.
struct Sections<'a> {
    out: &'a mut Vec<u8>,
    end_max: usize,
    /// Where the zone's origin starts in the question.
    origin_at: u16,
    with_dnssec: bool,
}

impl Sections<'_> {
    fn write(&mut self, question: Question<'_>, zone: &Zone, content: &Content<'_>) -> Option<Counts> {
        let mut counts = Counts::default();
        match content {
            Content::Answer { set, .. } if question.kind == kind::RRSIG => {
                counts.answer = self.records(&[], QUESTION_AT, &set.signatures)?;
            }
            Content::Answer { set, first, .. } => {
                let (wrapped, leading) = set.records.split_at(*first);
                for records in [leading, wrapped, if self.with_dnssec { &set.signatures } else { &[] }] {
                    counts.answer += self.records(&[], QUESTION_AT, records)?;
                }
                if question.kind == kind::NS {
                    counts.additional = zone.glue().iter().map_while(|set| self.optional(set)).sum();
                }
            }
            Content::Denial { proofs, .. } => {
                counts.authority = self.set(&[], self.origin_at, zone.soa())?;
                if self.with_dnssec {
                    for proof in proofs.iter().flatten() {
                        counts.authority += self.set(&proof.owner, self.origin_at, proof)?;
                    }
                }
            }
        }
        Some(counts)
    }

    /// Writes all of a set or nothing. Resolvers can ask for what is missing, so it is no reason to truncate.
    fn optional(&mut self, set: &Set) -> Option<u16> {
        let start = self.out.len();
        let count = self.set(&set.owner, self.origin_at, set);
        if count.is_none() {
            self.out.truncate(start);
        }
        count
    }

    fn set(&mut self, labels: &[u8], suffix_at: u16, set: &Set) -> Option<u16> {
        let signatures = if self.with_dnssec { &set.signatures[..] } else { &[] };
        Some(self.records(labels, suffix_at, &set.records)? + self.records(labels, suffix_at, signatures)?)
    }

    /// The owner is `labels`, followed by a pointer to the rest of the name.
    fn records(&mut self, labels: &[u8], suffix_at: u16, records: &[Vec<u8>]) -> Option<u16> {
        let pointer = (POINTER | suffix_at).to_be_bytes();
        for record in records {
            if self.out.len() + labels.len() + pointer.len() + record.len() > self.end_max {
                return None;
            }
            self.out.extend_from_slice(labels);
            self.out.extend_from_slice(&pointer);
            self.out.extend_from_slice(record);
        }
        Some(records.len() as u16)
    }
}

fn opt_bytes(query: &Query<'_>) -> usize {
    query.edns.map_or(0, |_| OPT_BYTES) + query.subnet.map_or(0, |subnet| SUBNET_BYTES + subnet.prefix.len())
}

fn put<const N: usize>(out: &mut Vec<u8>, numbers: [u16; N]) {
    out.extend_from_slice(numbers.map(u16::to_be_bytes).as_flattened());
}

const ECHOED_FLAGS: u16 = flag::OPCODE | flag::RECURSION_DESIRED | flag::CHECKING_DISABLED;
const QUESTION_AT: u16 = HEADER_BYTES as u16;
/// What every client takes, with or without EDNS.
const UDP_BYTES_MIN: u16 = 512;
/// An OPT record without options.
const OPT_BYTES: usize = 11;
/// An option's code and length.
const OPTION_HEAD_BYTES: u16 = 4;
/// A client subnet option without its prefix.
const SUBNET_BYTES: usize = 8;
