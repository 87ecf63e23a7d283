//! Reads the files that operators bring, and changes owners.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Reads a file, or standard input for `-`. It is UTF-8, or UTF-16 with a byte order mark, as PowerShell writes it.
pub fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    let text = decode(read(path, bytes_max)?).map_err(|_| io::Error::other("it is not valid UTF-8"))?;
    // TOML would keep the carriage returns in a string of several lines.
    Ok(text.replace("\r\n", "\n"))
}

/// The same for a table of numbers. Spreadsheets also save in the code page of their country, which is read as Latin-1:
/// all of them agree on digits.
pub fn read_table(path: &Path, bytes_max: u64) -> io::Result<String> {
    Ok(decode(read(path, bytes_max)?).unwrap_or_else(|bytes| bytes.into_iter().map(char::from).collect()))
}

fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> =
        if path == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    let mut bytes = Vec::new();
    let is_too_large = path.metadata().is_ok_and(|file| file.len() >= bytes_max);
    if is_too_large || source.take(bytes_max).read_to_end(&mut bytes)? as u64 == bytes_max {
        return Err(io::Error::other(format!("it is too large ({bytes_max} bytes or more)")));
    }
    Ok(bytes)
}

fn decode(bytes: Vec<u8>) -> Result<String, Vec<u8>> {
    let utf16 = |text: &[u8], unit: fn([u8; 2]) -> u16| {
        let (units, []) = text.as_chunks() else { return None };
        char::decode_utf16(units.iter().copied().map(unit)).map(Result::ok).collect()
    };
    let text = match &bytes[..] {
        [0xff, 0xfe, text @ ..] => utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => utf16(text, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, text @ ..] | text => str::from_utf8(text).ok().map(str::to_owned),
    };
    text.ok_or(bytes)
}

/// Changes the owner of a file, or of a directory and all in it. Follows no links.
pub fn give_to(path: &Path, user: u32, group: u32) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        path.read_dir()?.try_for_each(|entry| give_to(&entry?.path(), user, group))?;
    }
    std::os::unix::fs::lchown(path, Some(user), Some(group))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_as_editors_save_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| std::fs::write(&file, bytes).and_then(|()| read_text(file.path(), 8)).ok();
        assert_eq!(read(b"1\r\n2\r3").as_deref(), Some("1\n2\r3"));
        for bytes in [&b"ok"[..], b"\xef\xbb\xbfok", b"\xff\xfeo\0k\0", b"\xfe\xff\0o\0k"] {
            assert_eq!(read(bytes).as_deref(), Some("ok"), "{bytes:?}");
        }
        assert_eq!([read(b"\xff\xfeo"), read(b"\xff"), read(b"too long")], [None, None, None]);
    }
}
