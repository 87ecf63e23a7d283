//! As much of OpenPGP (RFC 9580) as apt needs: an Ed25519 key of version 4, and texts that it signs.

use data_encoding::BASE64;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA512, digest};
use ring::signature::{Ed25519KeyPair, KeyPair};

pub(super) struct Key(Ed25519KeyPair);

impl Key {
    pub(super) fn new(seed: [u8; 32]) -> Self {
        Self(Ed25519KeyPair::from_seed_unchecked(&seed).expect("all 32 bytes are a seed"))
    }

    /// The public key, armored. It is the same each time.
    pub(super) fn public(&self) -> String {
        let signed = [&self.framed()[..], &[0xb4], &(USER.len() as u32).to_be_bytes(), USER].concat();
        let certification = self.sign(POSITIVE_CERTIFICATION, CREATED, MAY_CERTIFY_AND_SIGN, &signed);
        armor(
            "PUBLIC KEY BLOCK",
            &[packet(PUBLIC_KEY, &self.body()), packet(USER_ID, USER), certification].concat(),
        )
    }

    /// No line may begin with a dash or end with a space.
    pub(super) fn clear_sign(&self, lines: &[String], unix_seconds: u32) -> String {
        let signature = self.sign(OF_TEXT, unix_seconds.max(CREATED), &[], lines.join("\r\n").as_bytes());
        let (text, signature) = (lines.join("\n"), armor("SIGNATURE", &signature));
        format!("-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA512\n\n{text}\n{signature}")
    }

    fn body(&self) -> Vec<u8> {
        let point = integer(&[&[0x40], self.0.public_key().as_ref()].concat());
        [&[VERSION][..], &CREATED.to_be_bytes(), &[EDDSA, CURVE.len() as u8], CURVE, &point].concat()
    }

    /// The key as it is hashed.
    fn framed(&self) -> Vec<u8> {
        [&[0x99][..], &sized(&self.body())].concat()
    }

    fn sign(&self, kind: u8, unix_seconds: u32, more_subpackets: &[u8], data: &[u8]) -> Vec<u8> {
        let fingerprint = digest(&SHA1_FOR_LEGACY_USE_ONLY, &self.framed());
        let fingerprint = fingerprint.as_ref();
        let subpackets = [
            &subpacket(CREATION_TIME, &unix_seconds.to_be_bytes())[..],
            &subpacket(ISSUER_FINGERPRINT, &[&[VERSION], fingerprint].concat()),
            more_subpackets,
        ];
        let hashed = [&[VERSION, kind, EDDSA, SHA512_ID][..], &sized(&subpackets.concat())].concat();
        let hash = digest(
            &SHA512,
            &[data, &hashed, &[VERSION, 0xff], &(hashed.len() as u32).to_be_bytes()].concat(),
        );
        let signature = self.0.sign(hash.as_ref());
        let (r, s) = signature.as_ref().split_at(32);
        let unhashed = sized(&subpacket(ISSUER_ID, &fingerprint[12..]));
        packet(SIGNATURE, &[&hashed, &unhashed, &hash.as_ref()[..2], &integer(r), &integer(s)].concat())
    }
}

/// All bodies here are shorter than 192 bytes, so their length takes one byte.
fn packet(tag: u8, body: &[u8]) -> Vec<u8> {
    [&[0xc0 | tag, body.len() as u8], body].concat()
}

fn subpacket(tag: u8, body: &[u8]) -> Vec<u8> {
    [&[body.len() as u8 + 1, tag], body].concat()
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u16).to_be_bytes(), bytes].concat()
}

/// Its length in bits, and its bytes without leading zeros, which Sequoia rejects.
fn integer(bytes: &[u8]) -> Vec<u8> {
    let bytes = &bytes[bytes.iter().take_while(|byte| **byte == 0).count()..];
    let bits = bytes.len() as u16 * 8 - bytes.first().map_or(0, |first| first.leading_zeros() as u16);
    [&bits.to_be_bytes(), bytes].concat()
}

/// With the optional checksum, without which some versions of GnuPG misread the end.
fn armor(label: &str, bytes: &[u8]) -> String {
    let shift = |crc: u32, _| if crc & 0x80_0000 == 0 { crc << 1 } else { (crc << 1) ^ 0x186_4cfb };
    let crc = bytes.iter().fold(0xb7_04ce, |crc, byte| (0..8).fold(crc ^ (u32::from(*byte) << 16), shift));
    let lines: String = bytes.chunks(48).map(|line| BASE64.encode(line) + "\n").collect();
    let checksum = BASE64.encode(&crc.to_be_bytes()[1..]);
    format!("-----BEGIN PGP {label}-----\n\n{lines}={checksum}\n-----END PGP {label}-----\n")
}

const USER: &[u8] = b"Rhumb packages";
/// The start of 2025. The fingerprint depends on it.
const CREATED: u32 = 1_735_689_600;
const VERSION: u8 = 4;
const EDDSA: u8 = 22;
const SHA512_ID: u8 = 10;
/// The OID of Ed25519.
const CURVE: &[u8] = b"\x2b\x06\x01\x04\x01\xda\x47\x0f\x01";

const SIGNATURE: u8 = 2;
const PUBLIC_KEY: u8 = 6;
const USER_ID: u8 = 13;

const OF_TEXT: u8 = 0x01;
const POSITIVE_CERTIFICATION: u8 = 0x13;

const CREATION_TIME: u8 = 2;
const ISSUER_ID: u8 = 16;
const ISSUER_FINGERPRINT: u8 = 33;
/// The subpacket of key flags.
const MAY_CERTIFY_AND_SIGN: &[u8] = &[2, 27, 0b11];

#[cfg(test)]
mod tests {
    use super::*;

    /// One in 128 signatures has such a number.
    #[test]
    fn integers_lose_their_leading_zeros() {
        assert_eq!(integer(&[0, 0, 1, 0xff]), [0, 9, 1, 0xff]);
        assert_eq!(integer(&[0x80]), [0, 8, 0x80]);
    }
}
