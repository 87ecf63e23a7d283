//! Numbers of the DNS protocol, and the layout of a record.

/// Types of records and questions.
pub mod kind {
    pub const A: u16 = 1;
    pub const NS: u16 = 2;
    pub const SOA: u16 = 6;
    pub const TXT: u16 = 16;
    pub const AAAA: u16 = 28;
    pub const OPT: u16 = 41;
    pub const RRSIG: u16 = 46;
    pub const NSEC: u16 = 47;
    pub const DNSKEY: u16 = 48;
    pub const HTTPS: u16 = 65;
    pub const NXNAME: u16 = 128;
    pub const TKEY: u16 = 249;
    pub const TSIG: u16 = 250;
    pub const IXFR: u16 = 251;
    pub const AXFR: u16 = 252;
    pub const MAILB: u16 = 253;
    pub const MAILA: u16 = 254;
    pub const ANY: u16 = 255;
    pub const CAA: u16 = 257;
}

/// Flags of the header.
pub mod flag {
    pub const RESPONSE: u16 = 0x8000;
    pub const OPCODE: u16 = 0x7800;
    pub const AUTHORITATIVE: u16 = 0x0400;
    pub const TRUNCATED: u16 = 0x0200;
    pub const RECURSION_DESIRED: u16 = 0x0100;
    pub const CHECKING_DISABLED: u16 = 0x0010;
}

/// A record without its owner name. The caller has checked that `data` has less than 64 KiB.
pub fn record(kind: u16, ttl_seconds: u32, data: &[u8]) -> Vec<u8> {
    let length = (data.len() as u16).to_be_bytes();
    [&kind.to_be_bytes()[..], &CLASS_IN.to_be_bytes(), &ttl_seconds.to_be_bytes(), &length, data].concat()
}

pub const HEADER_BYTES: usize = 12;
pub const CLASS_IN: u16 = 1;
/// The first two bits of a compression pointer; the others are an offset in the message.
pub const POINTER: u16 = 0xc000;
/// A flag of the OPT record: the client wants signatures and proofs.
pub const DNSSEC_OK: u16 = 0x8000;
pub const OPTION_CLIENT_SUBNET: u16 = 8;
/// Fits the smallest MTU of IPv6, so that no response is fragmented (DNS Flag Day 2020).
pub const UDP_BYTES_MAX: u16 = 1232;
