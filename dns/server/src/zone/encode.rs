//! The data of each type of record. Names in it are never compressed, so the same bytes are signed and sent.

use std::collections::BTreeSet;

use crate::data::{BadZone, Record, RecordData};
use crate::name::Name;
use crate::wire::kind;

/// The type and the data.
pub fn data(record: &Record) -> Result<(u16, Vec<u8>), BadZone> {
    let bad = |reason| BadZone::Records { name: record.name.clone(), reason };
    Ok(match &record.data {
        RecordData::A(address) => (kind::A, address.octets().to_vec()),
        RecordData::Aaaa(address) => (kind::AAAA, address.octets().to_vec()),
        RecordData::Ns(server) => (kind::NS, Name::parse(server)?.wire().to_vec()),
        RecordData::Txt(text) => (kind::TXT, txt(text)),
        RecordData::Caa { flags, tag, value } => (kind::CAA, caa(*flags, tag, value).map_err(bad)?),
        RecordData::Https { priority, target, alpn, port } => {
            let target = if target == "." { vec![0] } else { Name::parse(target)?.wire().to_vec() };
            (kind::HTTPS, https(*priority, &target, alpn, *port).map_err(bad)?)
        }
    })
}

pub fn soa(primary: &Name, mailbox: &Name, serial: u32, negative_ttl_seconds: u32) -> Vec<u8> {
    let numbers = [serial, REFRESH_SECONDS, RETRY_SECONDS, EXPIRE_SECONDS, negative_ttl_seconds];
    [primary.wire(), mailbox.wire(), numbers.map(u32::to_be_bytes).as_flattened()].concat()
}

/// RFC 4034, 4.1: the next name, and a bitmap for each window of 256 types.
pub fn nsec(next: &Name, kinds: impl Iterator<Item = u16>) -> Vec<u8> {
    let kinds: BTreeSet<u16> = kinds.chain([kind::RRSIG, kind::NSEC]).collect();
    let kinds: Vec<[u8; 2]> = kinds.into_iter().map(u16::to_be_bytes).collect();
    let mut data = next.wire().to_vec();
    for window in kinds.chunk_by(|one, other| one[0] == other[0]) {
        let mut bitmap = Vec::new();
        for [_, bit] in window {
            let byte = usize::from(bit / 8);
            bitmap.resize(byte + 1, 0);
            bitmap[byte] |= 0x80 >> (bit % 8);
        }
        data.extend([window[0][0], bitmap.len() as u8]);
        data.extend(bitmap);
    }
    data
}

fn txt(text: &str) -> Vec<u8> {
    if text.is_empty() {
        return vec![0];
    }
    text.as_bytes().chunks(STRING_BYTES_MAX).flat_map(string).collect()
}

/// RFC 8659, 4.1.
fn caa(flags: u8, tag: &str, value: &str) -> Result<Vec<u8>, &'static str> {
    if !(1..=15).contains(&tag.len()) || !tag.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err("a CAA tag must have 1 to 15 letters or digits");
    }
    Ok([flags].into_iter().chain(string(tag.as_bytes())).chain(value.bytes()).collect())
}

/// RFC 9460, 2.2.
fn https(priority: u16, target: &[u8], alpn: &[String], port: Option<u16>) -> Result<Vec<u8>, &'static str> {
    if priority == 0 && (!alpn.is_empty() || port.is_some()) {
        return Err("an HTTPS record with priority 0 is an alias, and cannot have ALPN or a port");
    }
    if alpn.iter().any(|protocol| !(1..=STRING_BYTES_MAX).contains(&protocol.len())) {
        return Err("an ALPN protocol must have 1 to 255 bytes");
    }
    let protocols: Vec<u8> = alpn.iter().flat_map(|protocol| string(protocol.as_bytes())).collect();
    let port: Vec<u8> = port.into_iter().flat_map(u16::to_be_bytes).collect();
    let mut data = [&priority.to_be_bytes(), target].concat();
    for (key, value) in [(PARAMETER_ALPN, protocols), (PARAMETER_PORT, port)] {
        if !value.is_empty() {
            data.extend(key.to_be_bytes());
            data.extend(u16::try_from(value.len()).map_err(|_| "too many ALPN protocols")?.to_be_bytes());
            data.extend(value);
        }
    }
    Ok(data)
}

fn string(bytes: &[u8]) -> impl Iterator<Item = u8> {
    [bytes.len() as u8].into_iter().chain(bytes.iter().copied())
}

const STRING_BYTES_MAX: usize = 255;
const PARAMETER_ALPN: u16 = 1;
const PARAMETER_PORT: u16 = 3;
// Only secondary servers read these three, and there are none. The values are in the ranges that zone checkers expect.
const REFRESH_SECONDS: u32 = 2 * 60 * 60;
const RETRY_SECONDS: u32 = 30 * 60;
const EXPIRE_SECONDS: u32 = 14 * 24 * 60 * 60;
