//! Reads a query in place. All of it is untrusted.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::name::{LABEL_BYTES_MAX, NAME_BYTES_MAX};
use crate::wire::{DNSSEC_OK, OPTION_CLIENT_SUBNET, POINTER, flag, kind};

/// A malformed query keeps what was read before the error, so that the client can match the response.
pub struct Query<'a> {
    pub id: u16,
    pub flags: u16,
    pub question: Option<Question<'a>>,
    pub edns: Option<Edns>,
    pub subnet: Option<Subnet<'a>>,
    pub is_well_formed: bool,
}

#[derive(Clone, Copy)]
pub struct Question<'a> {
    /// In the client's mix of upper and lower case, which resolvers compare to detect forged responses.
    pub name: &'a [u8],
    pub kind: u16,
    pub class: u16,
}

#[derive(Clone, Copy)]
pub struct Edns {
    pub udp_bytes: u16,
    pub version: u8,
    pub wants_dnssec: bool,
}

/// The client subnet option (RFC 7871).
#[derive(Clone, Copy)]
pub struct Subnet<'a> {
    pub family: u16,
    pub source_bits: u8,
    pub prefix: &'a [u8],
    /// `None` for a prefix of no bits, by which a client keeps its address private.
    pub address: Option<IpAddr>,
}

impl<'a> Query<'a> {
    /// `None` if there is no header, or if it is a response: replying could keep two servers busy forever.
    pub fn read(message: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(message);
        let (id, flags) = (reader.u16()?, reader.u16()?);
        let counts = [reader.u16()?, reader.u16()?, reader.u16()?, reader.u16()?];
        if flags & flag::RESPONSE != 0 {
            return None;
        }
        let mut query = Self { id, flags, question: None, edns: None, subnet: None, is_well_formed: false };
        query.is_well_formed = query.read_sections(reader, counts).is_some();
        Some(query)
    }

    fn read_sections(&mut self, mut reader: Reader<'a>, counts: [u16; 4]) -> Option<()> {
        let [questions, answers, authorities, additionals] = counts;
        match questions {
            0 => {}
            1 => self.question = Some(reader.question()?),
            _ => return None,
        }
        // Updates, notifications and requests for incremental transfers have records here.
        for _ in 0..u32::from(answers) + u32::from(authorities) {
            reader.record().filter(|record| record.kind != kind::OPT)?;
        }
        for _ in 0..additionals {
            let record = reader.record()?;
            if record.kind == kind::OPT {
                self.read_edns(&record)?;
            }
        }
        reader.0.is_empty().then_some(())
    }

    /// RFC 6891, 6.1.
    fn read_edns(&mut self, record: &Record<'a>) -> Option<()> {
        let [_, version, flags @ ..] = record.ttl;
        let wants_dnssec = u16::from_be_bytes(flags) & DNSSEC_OK != 0;
        let previous = self.edns.replace(Edns { udp_bytes: record.class, version, wants_dnssec });
        if previous.is_some() || !record.is_at_root {
            return None;
        }
        // The options of a later version may have another format.
        let mut options = Reader(if version == 0 { record.data } else { &[] });
        while !options.0.is_empty() {
            let (code, data) = (options.u16()?, options.sized()?);
            if code == OPTION_CLIENT_SUBNET && self.subnet.replace(Subnet::read(data)?).is_some() {
                return None;
            }
        }
        Some(())
    }
}

impl<'a> Subnet<'a> {
    /// RFC 7871, 6: the address is cut to the source length, its spare bits are zero, and a query has no scope.
    fn read(data: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(data);
        let (family, [source_bits, scope_bits]) = (reader.u16()?, reader.array()?);
        let prefix = reader.0;
        let mut bytes = [0; 16];
        bytes.get_mut(..prefix.len())?.copy_from_slice(prefix);
        let bits = u128::from_be_bytes(bytes);
        let address = match (family, source_bits) {
            // `dig +subnet=0` sends family 0.
            (0..=2, 0) => None,
            (1, ..=32) => Some(Ipv4Addr::from((bits >> 96) as u32).into()),
            (2, ..=128) => Some(Ipv6Addr::from(bits).into()),
            _ => return None,
        };
        let is_cut = prefix.len() == usize::from(source_bits).div_ceil(8)
            && bits.unbounded_shl(source_bits.into()) == 0;
        (is_cut && scope_bits == 0).then_some(Self { family, source_bits, prefix, address })
    }
}

struct Record<'a> {
    is_at_root: bool,
    kind: u16,
    class: u16,
    ttl: [u8; 4],
    data: &'a [u8],
}

/// The bytes that are left.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn question(&mut self) -> Option<Question<'a>> {
        // No name comes before this one, so a pointer in it is an error.
        let (name, _) =
            self.name().filter(|(name, has_pointer)| !has_pointer && name.len() <= NAME_BYTES_MAX)?;
        Some(Question { name, kind: self.u16()?, class: self.u16()? })
    }

    fn record(&mut self) -> Option<Record<'a>> {
        let is_at_root = self.name()?.0 == [0];
        Some(Record {
            is_at_root,
            kind: self.u16()?,
            class: self.u16()?,
            ttl: self.array()?,
            data: self.sized()?,
        })
    }

    /// The bytes of a name, and whether they end in a pointer. It is never followed.
    fn name(&mut self) -> Option<(&'a [u8], bool)> {
        let mut at = 0;
        loop {
            match *self.0.get(at)? {
                0 => return Some((self.take(at + 1)?, false)),
                length if usize::from(length) <= LABEL_BYTES_MAX => at += 1 + usize::from(length),
                first if first >= POINTER.to_be_bytes()[0] => return Some((self.take(at + 2)?, true)),
                _ => return None,
            }
        }
    }

    /// Bytes that follow their length.
    fn sized(&mut self) -> Option<&'a [u8]> {
        let length = self.u16()?;
        self.take(length.into())
    }

    fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }
}
