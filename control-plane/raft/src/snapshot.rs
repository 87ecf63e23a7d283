//! Snapshots: the whole state in one file, for voters that are too far behind to catch up from the log.
//!
//! The file begins with `RHUMBSNP` and the version of the cluster (4 bytes), which is also that of the format. Frames
//! follow, each with its length (4), the first 8 bytes of the BLAKE3 hash of its content, and the content. The first
//! frame holds a `SnapshotHead`, the others hold length-delimited `SnapshotRecord`s. A length of zero ends the frames.
//! Then come the number of records (8), the BLAKE3 hash of everything before it (32), and nothing else. Numbers are big
//! endian.

use crate::commands::version_of;
use crate::damage::Damage;
use crate::tables::Tables;
use crate::wire::{Meta, meta};
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use proto::v1;
use proto::v1::snapshot_record::Record as RecordBytes;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;
use types::ClusterVersion;

/// The snapshots of one voter.
pub(crate) struct Snapshots {
    dir: PathBuf,
    unfinished: AtomicU64,
    /// The newest snapshot that this process has written or verified. To verify it again would take seconds, at each
    /// attempt to send it to a voter that is away.
    verified: Mutex<Option<Verified>>,
}

struct Verified {
    meta: Meta,
    path: PathBuf,
    size_and_time: (u64, SystemTime),
}

/// A snapshot in a file, which is deleted with this value unless it is kept.
#[derive(Debug)]
pub struct SnapshotFile {
    path: PathBuf,
    is_kept: bool,
}

impl Snapshots {
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        for file in std::fs::read_dir(dir)? {
            let path = file?.path();
            if path.extension().is_some_and(|extension| extension == UNFINISHED) {
                std::fs::remove_file(path)?;
            }
        }
        Ok(Self { dir: dir.to_owned(), unfinished: AtomicU64::new(0), verified: Mutex::default() })
    }

    /// The snapshots that are kept, newest first.
    pub(crate) fn kept(&self) -> io::Result<Vec<PathBuf>> {
        let files: io::Result<Vec<PathBuf>> =
            std::fs::read_dir(&self.dir)?.map(|file| Ok(file?.path())).collect();
        let mut files = files?;
        files.retain(|path| path.extension().is_some_and(|extension| extension == FINISHED));
        // Names begin with the index, padded with zeros.
        files.sort();
        files.reverse();
        Ok(files)
    }

    /// The newest snapshot, verified.
    pub(crate) fn newest<S: Tables>(&self) -> Result<Option<(Meta, SnapshotFile)>, Damage> {
        let kept = self.kept().map_err(|error| unreadable(&self.dir, 0, &error))?;
        let Some(path) = kept.into_iter().next() else { return Ok(None) };
        let size_and_time = size_and_time(&path).map_err(|error| unreadable(&path, 0, &error))?;
        let is_same = |verified: &&Verified| verified.path == path && verified.size_and_time == size_and_time;
        let known = self.verified.lock().as_ref().filter(is_same).map(|verified| verified.meta.clone());
        let meta = match known {
            Some(meta) => meta,
            None => {
                let head = check::<S>(&path)?;
                let meta = meta_of(&head).map_err(|what| Damage { file: path.clone(), offset: 0, what })?;
                *self.verified.lock() =
                    Some(Verified { meta: meta.clone(), path: path.clone(), size_and_time });
                meta
            }
        };
        Ok(Some((meta, SnapshotFile { path, is_kept: true })))
    }

    /// Makes an empty file for a snapshot that will be written or received.
    pub(crate) fn begin(&self) -> io::Result<(File, SnapshotFile)> {
        let number = self.unfinished.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(format!("{number}.{UNFINISHED}"));
        let file = File::options().write(true).create_new(true).open(&path)?;
        Ok((file, SnapshotFile { path, is_kept: false }))
    }

    pub(crate) fn write<S: Tables>(
        &self,
        head: &v1::SnapshotHead,
        records: impl Iterator<Item = S::Record>,
    ) -> io::Result<SnapshotFile> {
        let (file, unfinished) = self.begin()?;
        let file = write::<S, _>(BufWriter::new(file), head, records)?;
        self.finish(file, unfinished, head)
    }

    /// Makes a snapshot durable that was written to a new file, and keeps it.
    pub(crate) fn finish(
        &self,
        file: BufWriter<File>,
        unfinished: SnapshotFile,
        head: &v1::SnapshotHead,
    ) -> io::Result<SnapshotFile> {
        file.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
        self.keep(unfinished, head)
    }

    /// Keeps a snapshot that was written or verified, and the one before it. Deletes older ones.
    pub(crate) fn keep(&self, mut file: SnapshotFile, head: &v1::SnapshotHead) -> io::Result<SnapshotFile> {
        let last = head.last.unwrap_or_default();
        let path = self.dir.join(format!("{:020}-{:020}.{FINISHED}", last.index, last.term));
        std::fs::rename(&file.path, &path)?;
        file.path = path;
        file.is_kept = true;
        File::open(&self.dir)?.sync_all()?;
        let meta = meta_of(head).map_err(io::Error::other)?;
        *self.verified.lock() =
            Some(Verified { meta, path: file.path.clone(), size_and_time: size_and_time(&file.path)? });
        for old in self.kept()?.into_iter().skip(KEPT) {
            std::fs::remove_file(old)?;
        }
        Ok(file)
    }
}

impl SnapshotFile {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for SnapshotFile {
    fn drop(&mut self) {
        if !self.is_kept {
            // The next start deletes what remains.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// The size of a file and the time of its last change.
fn size_and_time(path: &Path) -> io::Result<(u64, SystemTime)> {
    let metadata = std::fs::metadata(path)?;
    Ok((metadata.len(), metadata.modified()?))
}

pub(crate) fn meta_of(head: &v1::SnapshotHead) -> Result<Meta, String> {
    meta(head.last.as_ref(), head.membership.as_ref()).map_err(|error| error.to_string())
}

/// Reads a snapshot and verifies every byte of it.
pub(crate) fn read<S: Tables>(path: &Path) -> Result<(v1::SnapshotHead, S), Damage> {
    let (head, mut reader) = open(path)?;
    let mut state = S::from_head(&head);
    while let Some(record) = reader.next::<S>()? {
        state.insert(record);
    }
    reader.end_of_file()?;
    Ok((head, state))
}

/// Verifies every byte of a snapshot.
pub(crate) fn check<S: Tables>(path: &Path) -> Result<v1::SnapshotHead, Damage> {
    let (head, mut reader) = open(path)?;
    while reader.next::<S>()?.is_some() {}
    reader.end_of_file()?;
    Ok(head)
}

fn open(path: &Path) -> Result<(v1::SnapshotHead, Reader<BufReader<File>>), Damage> {
    let file = File::open(path).map_err(|error| unreadable(path, 0, &error))?;
    Reader::begin(path, BufReader::new(file))
}

/// Writes a whole snapshot to a file or a stream.
pub(crate) fn write<S: Tables, W: Write>(
    to: W,
    head: &v1::SnapshotHead,
    records: impl Iterator<Item = S::Record>,
) -> io::Result<W> {
    let mut writer = Writer::begin(to, head)?;
    for record in records {
        writer.add(S::to_bytes(&record))?;
    }
    writer.finish()
}

/// Writes a snapshot record by record.
pub(crate) struct Writer<W> {
    to: W,
    hash: blake3::Hasher,
    /// The records of the next frame.
    frame: Vec<u8>,
    count: u64,
}

impl<W: Write> Writer<W> {
    pub(crate) fn begin(to: W, head: &v1::SnapshotHead) -> io::Result<Self> {
        let mut writer = Self { to, hash: blake3::Hasher::new(), frame: head.encode_to_vec(), count: 0 };
        writer.write_all(MAGIC)?;
        writer.write_all(&version_of(head).number().to_be_bytes())?;
        writer.end_frame()?;
        Ok(writer)
    }

    pub(crate) fn add(&mut self, record: RecordBytes) -> io::Result<()> {
        v1::SnapshotRecord { record: Some(record) }.encode_length_delimited(&mut self.frame)?;
        self.count += 1;
        if self.frame.len() >= FRAME_BYTES { self.end_frame() } else { Ok(()) }
    }

    pub(crate) fn finish(mut self) -> io::Result<W> {
        if !self.frame.is_empty() {
            self.end_frame()?;
        }
        self.write_all(&0_u32.to_be_bytes())?;
        self.write_all(&self.count.to_be_bytes())?;
        self.to.write_all(self.hash.finalize().as_bytes())?;
        Ok(self.to)
    }

    fn end_frame(&mut self) -> io::Result<()> {
        let mut frame = std::mem::take(&mut self.frame);
        let length = u32::try_from(frame.len()).ok().filter(|length| *length <= FRAME_BYTES_MAX);
        let length = length.ok_or_else(|| io::Error::other("a record is too large for a snapshot"))?;
        self.write_all(&length.to_be_bytes())?;
        self.write_all(&hash_of(&frame))?;
        self.write_all(&frame)?;
        frame.clear();
        self.frame = frame;
        Ok(())
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash.update(bytes);
        self.to.write_all(bytes)
    }
}

fn hash_of(bytes: &[u8]) -> [u8; 8] {
    let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(bytes).as_bytes();
    [a, b, c, d, e, f, g, h]
}

/// Reads a snapshot record by record. It reads nothing beyond the snapshot, and every byte is verified once the last
/// record was returned.
pub(crate) struct Reader<R> {
    /// For errors.
    path: PathBuf,
    from: R,
    at: u64,
    hash: blake3::Hasher,
    /// Where the current frame begins, and its records that are left.
    frame: (u64, Bytes),
    count: u64,
}

impl<R: Read> Reader<R> {
    pub(crate) fn begin(path: &Path, from: R) -> Result<(v1::SnapshotHead, Self), Damage> {
        let (path, hash) = (path.to_owned(), blake3::Hasher::new());
        let mut reader = Self { path, from, at: 0, hash, frame: (0, Bytes::new()), count: 0 };
        if reader.take::<8>()? != *MAGIC {
            return Err(reader.damage(0, "it is not a snapshot"));
        }
        let version = u32::from_be_bytes(reader.take()?);
        if ClusterVersion::new(version).is_none() {
            return Err(reader.damage(8, &format!("format {version} is unknown, or its header is damaged")));
        }
        let (at, bytes) = reader.next_frame()?.ok_or_else(|| reader.damage(12, "its header is missing"))?;
        let head = v1::SnapshotHead::decode(bytes).map_err(|error| reader.damage(at, &error.to_string()))?;
        Ok((head, reader))
    }

    /// The next record. `None` after the last one; it must not be called again then.
    pub(crate) fn next<S: Tables>(&mut self) -> Result<Option<S::Record>, Damage> {
        let Some(bytes) = self.next_bytes()? else { return Ok(None) };
        S::from_bytes(bytes).map(Some).map_err(|what| self.damage(self.frame.0, &what))
    }

    /// The next record as it is stored, but verified too.
    pub(crate) fn next_stored<S: Tables>(&mut self) -> Result<Option<RecordBytes>, Damage> {
        let Some(bytes) = self.next_bytes()? else { return Ok(None) };
        S::from_bytes(bytes.clone()).map_err(|what| self.damage(self.frame.0, &what))?;
        Ok(Some(bytes))
    }

    fn next_bytes(&mut self) -> Result<Option<RecordBytes>, Damage> {
        if self.frame.1.is_empty() {
            match self.next_frame()? {
                Some(frame) => self.frame = frame,
                None => return self.end().map(|()| None),
            }
        }
        let at = self.frame.0;
        let wire = v1::SnapshotRecord::decode_length_delimited(&mut self.frame.1);
        let wire = wire.map_err(|error| self.damage(at, &error.to_string()))?;
        self.count += 1;
        wire.record.map(Some).ok_or_else(|| self.damage(at, "a record has an unknown type"))
    }

    fn end(&mut self) -> Result<(), Damage> {
        let at = self.at;
        let expected = u64::from_be_bytes(self.take()?);
        if self.count != expected {
            return Err(self.damage(at, &format!("it has {} records instead of {expected}", self.count)));
        }
        let (at, hash) = (self.at, self.hash.finalize());
        if self.take::<32>()? != *hash.as_bytes() {
            return Err(self.damage(at, "its hash does not match"));
        }
        Ok(())
    }

    fn end_of_file(mut self) -> Result<(), Damage> {
        match self.from.read(&mut [0]) {
            Ok(0) => Ok(()),
            Ok(_) => Err(self.damage(self.at, "data follows its end")),
            Err(error) => Err(unreadable(&self.path, self.at, &error)),
        }
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], Damage> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    /// The offset and content of the next frame. `None` after the last one.
    fn next_frame(&mut self) -> Result<Option<(u64, Bytes)>, Damage> {
        let at = self.at;
        let length = u32::from_be_bytes(self.take()?);
        if length == 0 {
            return Ok(None);
        }
        if length > FRAME_BYTES_MAX {
            return Err(self.damage(at, &format!("a frame length of {length} is too large")));
        }
        let expected: [u8; 8] = self.take()?;
        let at = self.at;
        let mut bytes = vec![0; length as usize];
        self.fill(&mut bytes)?;
        if hash_of(&bytes) != expected {
            return Err(self.damage(at, "the hash of a frame does not match"));
        }
        Ok(Some((at, bytes.into())))
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), Damage> {
        self.from.read_exact(bytes).map_err(|error| unreadable(&self.path, self.at, &error))?;
        self.hash.update(bytes);
        self.at += bytes.len() as u64;
        Ok(())
    }

    fn damage(&self, offset: u64, what: &str) -> Damage {
        Damage { file: self.path.clone(), offset, what: what.to_owned() }
    }
}

pub(crate) fn unreadable(path: &Path, offset: u64, error: &io::Error) -> Damage {
    let what = match error.kind() {
        io::ErrorKind::UnexpectedEof => "it ends too early".to_owned(),
        _ => format!("cannot read it: {error}"),
    };
    Damage { file: path.to_owned(), offset, what }
}

const MAGIC: &[u8; 8] = b"RHUMBSNP";
const FINISHED: &str = "snapshot";
const UNFINISHED: &str = "unfinished";
/// The newest one may still be on its way to a voter when the next one is taken.
const KEPT: usize = 2;
const FRAME_BYTES: usize = 1 << 20;
/// A frame ends after the record that fills it. Records are far smaller than this.
const FRAME_BYTES_MAX: u32 = 16 << 20;
