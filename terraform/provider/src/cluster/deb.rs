//! Reads the control file of a Debian package: an `ar` archive, whose second member is a compressed `tar` archive.

use std::io::Read;

/// The fields, without a newline at the end.
pub(super) fn control(package: &[u8]) -> Result<String, String> {
    let members = members(package).ok_or("it is not a Debian package, or is incomplete")?;
    let found = members.iter().find_map(|(name, packed)| Some((name.strip_prefix("control.tar")?, *packed)));
    let (compression, mut packed) = found.ok_or("it has no control.tar")?;
    let mut tar = Vec::new();
    let unpacked = match compression {
        "" => packed.read_to_end(&mut tar).is_ok(),
        ".gz" => flate2::read::GzDecoder::new(packed).read_to_end(&mut tar).is_ok(),
        ".xz" => lzma_rs::xz_decompress(&mut packed, &mut tar).is_ok(),
        ".zst" => zstd::stream::copy_decode(packed, &mut tar).is_ok(),
        _ => false,
    };
    let text = file(&tar, "control").filter(|_| unpacked).and_then(|bytes| str::from_utf8(bytes).ok());
    Ok(text.ok_or_else(|| format!("its control.tar{compression} cannot be read"))?.trim_end().to_owned())
}

pub(super) fn field<'a>(control: &'a str, name: &str) -> Option<&'a str> {
    control.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

fn members(archive: &[u8]) -> Option<Vec<(&str, &[u8])>> {
    let (mut left, mut members) = (archive.strip_prefix(b"!<arch>\n")?, Vec::new());
    while !left.is_empty() {
        let (header, rest) = left.split_at_checked(60)?;
        let size: usize = text(&header[48..58])?.parse().ok()?;
        members.push((text(&header[..16])?.trim_end_matches('/'), rest.get(..size)?));
        left = rest.get(size.next_multiple_of(2)..)?;
    }
    members.last()?.0.starts_with("data.tar").then_some(members)
}

fn file<'a>(mut tar: &'a [u8], name: &str) -> Option<&'a [u8]> {
    loop {
        let (header, rest) = tar.split_at_checked(512)?;
        let size = usize::from_str_radix(text(&header[124..136])?, 8).ok()?;
        if text(&header[..100])?.trim_start_matches("./") == name {
            return rest.get(..size);
        }
        tar = rest.get(size.next_multiple_of(512)..)?;
    }
}

fn text(padded: &[u8]) -> Option<&str> {
    Some(str::from_utf8(padded).ok()?.trim_matches([' ', '\0']))
}
