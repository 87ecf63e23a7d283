//! What the end of a file says about it.

use super::BadMmdb;
use super::value::Value;

pub(super) struct Metadata {
    pub node_count: u64,
    /// The size of each of a node's two links.
    pub link_bits: u64,
    pub has_ipv6: bool,
    name: String,
    built_seconds: Option<u64>,
}

impl Metadata {
    /// Also returns what comes before the metadata.
    pub fn split_from(file: &[u8]) -> Result<(&[u8], Self), BadMmdb> {
        let mut windows = file.windows(MARKER.len()).enumerate().rev().take(BYTES_MAX);
        let Some((start, _)) = windows.find(|(_, window)| *window == MARKER) else {
            let is_compressed = file.starts_with(b"\x1f\x8b") || file.starts_with(b"PK\x03\x04");
            return Err(if is_compressed { BadMmdb::Compressed } else { BadMmdb::NoMetadata });
        };
        let [version, node_count, link_bits, ip_version, name, built] =
            Value::at(&file[start + MARKER.len()..], 0)?.fields([
                "binary_format_major_version",
                "node_count",
                "record_size",
                "ip_version",
                "database_type",
                "build_epoch",
            ])?;
        let invalid = BadMmdb::Damaged("its metadata is incomplete or invalid");
        match unsigned(version) {
            Some(2) => {}
            Some(version) => return Err(BadMmdb::Version(version)),
            None => return Err(invalid),
        }
        let [Some(node_count @ ..=0xffff_ffff), Some(link_bits @ (24 | 28 | 32)), Some(ip_version @ (4 | 6))] =
            [node_count, link_bits, ip_version].map(unsigned)
        else {
            return Err(invalid);
        };
        let (name, built_seconds) = (printable(name), unsigned(built));
        Ok((&file[..start], Self { node_count, link_bits, has_ipv6: ip_version == 6, name, built_seconds }))
    }

    pub fn source(&self) -> String {
        let date = self.built_seconds.and_then(date).map(|date| format!(" of {date}"));
        let name = self.name.to_lowercase();
        let credit =
            CREDITS.iter().find(|(word, _)| name.contains(word)).map(|(_, credit)| format!(" ({credit})"));
        format!("{}{}{}", self.name, date.unwrap_or_default(), credit.unwrap_or_default())
    }
}

fn unsigned(value: Value<'_>) -> Option<u64> {
    if let Value::Unsigned(number) = value { Some(number) } else { None }
}

/// The name ends up in logs and terminals.
fn printable(name: Value<'_>) -> String {
    match name {
        Value::Text(name) if !name.is_empty() => {
            name[..name.len().min(NAME_BYTES_MAX)].escape_ascii().to_string()
        }
        _ => "an unnamed database".to_owned(),
    }
}

fn date(seconds: u64) -> Option<time::Date> {
    time::OffsetDateTime::from_unix_timestamp(seconds.try_into().ok()?).ok().map(time::OffsetDateTime::date)
}

const MARKER: &[u8] = b"\xab\xcd\xefMaxMind.com";

/// From the format's specification.
const BYTES_MAX: usize = 128 << 10;

const NAME_BYTES_MAX: usize = 80;

/// The free databases of these vendors require a credit.
const CREDITS: &[(&str, &str)] = &[
    ("geolite", "data by MaxMind, maxmind.com"),
    ("dbip", "IP geolocation by DB-IP, db-ip.com"),
    ("ipinfo", "data by IPinfo, ipinfo.io"),
];
