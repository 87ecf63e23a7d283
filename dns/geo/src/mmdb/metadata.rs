//! What the end of a file says about it.

use maxminddb::{Metadata, Reader};

use super::{BadMmdb, cause};

/// Checks that the file has the layout that its metadata describes.
pub(super) fn open(file: &[u8]) -> Result<Reader<&[u8]>, BadMmdb> {
    if !file.windows(MARKER.len()).rev().take(BYTES_MAX).any(|window| window == MARKER) {
        let is_compressed = file.starts_with(b"\x1f\x8b") || file.starts_with(b"PK\x03\x04");
        return Err(if is_compressed { BadMmdb::Compressed } else { BadMmdb::NoMetadata });
    }
    let reader = Reader::from_source(file).map_err(|error| BadMmdb::Metadata(cause(error)))?;
    let Metadata { node_count, record_size, .. } = *reader.metadata();
    let tree_bytes = node_count as usize * usize::from(record_size) / 4;
    if !file.get(tree_bytes..).is_some_and(|rest| rest.starts_with(&SEPARATOR)) {
        return Err(BadMmdb::Damaged("its search tree does not end where its metadata says".to_owned()));
    }
    Ok(reader)
}

pub(super) fn source(metadata: &Metadata) -> String {
    // The name ends up in logs and terminals.
    let name = match metadata.database_type.as_bytes() {
        [] => "an unnamed database".to_owned(),
        name => name[..name.len().min(NAME_BYTES_MAX)].escape_ascii().to_string(),
    };
    let date = date(metadata.build_epoch).map(|date| format!(" of {date}"));
    let credit = CREDITS.iter().find(|(word, _)| name.to_lowercase().contains(word));
    let credit = credit.map(|(_, credit)| format!(" ({credit})"));
    format!("{name}{}{}", date.unwrap_or_default(), credit.unwrap_or_default())
}

fn date(seconds: u64) -> Option<time::Date> {
    time::OffsetDateTime::from_unix_timestamp(seconds.try_into().ok()?).ok().map(time::OffsetDateTime::date)
}

const MARKER: &[u8] = b"\xab\xcd\xefMaxMind.com";
const SEPARATOR: [u8; 16] = [0; 16];

/// From the format's specification.
const BYTES_MAX: usize = 128 << 10;

const NAME_BYTES_MAX: usize = 80;

/// The free databases of these vendors require a credit.
const CREDITS: &[(&str, &str)] = &[
    ("geolite", "data by MaxMind, maxmind.com"),
    ("dbip", "IP geolocation by DB-IP, db-ip.com"),
    ("ipinfo", "data by IPinfo, ipinfo.io"),
];
