//! Writes and reads snapshot files. A file has three sections:
//!
//! - a header: the snapshot's log index and term, the caller's `extra` bytes, and a checksum;
//! - any number of chunks, each with its length and checksum, whose content is not interpreted;
//! - an end marker with a checksum of all chunks.
//!
//! Each function takes the `Disk` as an argument, so that another thread can write a snapshot
//! through its own handle while the log keeps appending.
//!
//! Invariant: a file with its final name was complete and durable when it got that name.

mod download;

use bytes::{Buf, BufMut};
use tribune_ordering::Order;

pub use self::download::SnapshotDownload;
use crate::batch::SnapshotMeta;
use crate::disk::{Disk, DiskError, remove_if_there, to_usize};

/// The maximum length of a chunk. A reader holds one chunk in memory.
pub const CHUNK_BYTES_MAX: usize = 16 << 20;

/// The maximum length of `SnapshotMeta::extra`, in which the caller stores data such as the list of
/// Raft voters. This is ample even for hundreds of voters.
pub const EXTRA_BYTES_MAX: usize = 1 << 20;

/// How many snapshots to keep: the newest, and another in case the newest is damaged.
pub const SNAPSHOTS_KEPT: usize = 2;

/// The maximum length of a snapshot file that a server downloads from the leader. It is larger than
/// any state that fits into a server's memory.
pub const DOWNLOAD_BYTES_MAX: u64 = 64 << 30;

const MAGIC: [u8; 8] = *b"TribSnap";
const SNAPSHOT_VERSION: u8 = 1;
const NAME_PREFIX: &str = "snap-";
const TEMPORARY_NAME: &str = "tmp-snap";
/// The size of the header's fixed part: magic, version, padding, index, term and length of `extra`.
const HEAD_FIXED_BYTES: usize = 36;
/// The zero bytes that follow the version in the header.
const PADDING_BYTES: usize = 7;
const CRC_BYTES: usize = 4;
/// The first byte of a chunk.
const KIND_CHUNK: u8 = 1;
/// The first byte of the end marker.
const KIND_END: u8 = 2;
/// The size of a chunk's header: its kind, its length and its checksum.
const CHUNK_HEAD_BYTES: usize = 9;
/// The size of the end marker: its kind, the number of chunks, their total size, the checksum of
/// all chunks, and its own checksum.
const END_BYTES: usize = 25;
/// The writer collects this many bytes before each write, to reduce the number of calls.
const WRITE_BYTES: usize = 64 << 10;
/// The writer syncs each time it has written this many bytes. A single sync of the whole snapshot
/// would delay the syncs of the log.
const UNSYNCED_BYTES: u64 = 8 << 20;

/// Why a snapshot could not be written or read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("snapshot {file:?} is damaged at offset {offset}: {reason}")]
    Corrupt {
        file: String,
        offset: u64,
        reason: &'static str,
    },
    #[error("snapshot {file:?} has format {found}, this version reads up to {SNAPSHOT_VERSION}")]
    NewerVersion { file: String, found: u8 },
    #[error("a snapshot's {what} of {bytes} bytes exceeds the limit of {bytes_max}")]
    TooLong {
        what: &'static str,
        bytes: u64,
        bytes_max: u64,
    },
    /// The server has removed the snapshot, usually because it has written newer ones.
    #[error("there is no snapshot at index {index} and term {term} any more")]
    NotFound { index: u64, term: u64 },
    /// A downloaded part does not continue the earlier parts. Request the part at `expected`.
    #[error("a part of {bytes} bytes at offset {offset} does not fit, expected offset {expected}")]
    WrongPart {
        offset: u64,
        bytes: usize,
        expected: u64,
    },
}

impl SnapshotError {
    /// True if the disk is full.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, SnapshotError::Disk(DiskError::Full))
    }

    /// True if the process must stop; see [`DiskError::is_fatal`].
    pub fn is_fatal(&self) -> bool {
        matches!(self, SnapshotError::Disk(error) if error.is_fatal())
    }
}

/// A snapshot file, as described by its name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotName {
    pub index: u64,
    pub term: u64,
    pub file: String,
}

/// The snapshots of a directory, newest first.
///
/// # Errors
/// If the directory cannot be listed.
pub fn list(disk: &dyn Disk) -> Result<Vec<SnapshotName>, DiskError> {
    let mut found: Vec<SnapshotName> = disk
        .list()?
        .into_iter()
        .filter_map(|file| parse_name(&file))
        .collect();
    found.order_by(|a, b| b.cmp(a));
    Ok(found)
}

/// Writes a snapshot to a temporary file, syncs it, and renames it. Then removes all but the newest
/// [`SNAPSHOTS_KEPT`]. Returns the length of the file.
///
/// # Errors
/// If the disk fails or a limit is exceeded. A temporary file may remain, which the next call or
/// start removes. The process must stop if [`SnapshotError::is_fatal`] is true.
pub fn write(
    disk: &mut dyn Disk,
    meta: &SnapshotMeta,
    chunks: impl IntoIterator<Item = Vec<u8>>,
) -> Result<u64, SnapshotError> {
    remove_if_there(disk, TEMPORARY_NAME)?;
    let reserved_bytes = 0;
    disk.create(TEMPORARY_NAME, reserved_bytes)?;
    let bytes = match write_temporary(disk, meta, chunks) {
        Ok(bytes) => bytes,
        Err(error) => {
            // The next call removes the file if this one cannot.
            let _ = disk.remove(TEMPORARY_NAME);
            return Err(error);
        }
    };
    publish(disk, TEMPORARY_NAME, &file_name(meta.index, meta.term))?;
    Ok(bytes)
}

/// Gives a complete and durable snapshot file its final name, and then removes all but the newest
/// [`SNAPSHOTS_KEPT`] snapshots. The previous snapshot is kept as a fallback. If a new snapshot
/// from the leader turns out to be damaged, recovery can use the previous one, provided that the
/// old log entries have not been discarded yet.
fn publish(disk: &mut dyn Disk, temporary: &str, file: &str) -> Result<(), DiskError> {
    disk.rename(temporary, file)?;
    disk.sync_dir()?;
    for old in list(disk)?.into_iter().skip(SNAPSHOTS_KEPT) {
        remove_if_there(disk, &old.file)?;
    }
    Ok(())
}

/// A part of a snapshot file, for a server that copies it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotPart {
    /// The length of the whole file.
    pub file_bytes: u64,
    pub bytes: Vec<u8>,
}

/// Reads up to `bytes_max` bytes of a snapshot file; fewer only at its end.
///
/// # Errors
/// [`SnapshotError::NotFound`] if the snapshot no longer exists, or another error if the disk
/// fails.
pub fn read_part(
    disk: &dyn Disk,
    index: u64,
    term: u64,
    offset: u64,
    bytes_max: usize,
) -> Result<SnapshotPart, SnapshotError> {
    let file = file_name(index, term);
    let read = disk.len(&file).and_then(|file_bytes| {
        Ok(SnapshotPart {
            file_bytes,
            bytes: disk.read(&file, offset, bytes_max)?,
        })
    });
    read.map_err(|error| match error {
        DiskError::NotFound { .. } => SnapshotError::NotFound { index, term },
        error => error.into(),
    })
}

/// Removes the snapshots that end before `index`, provided that the newest snapshot is intact and
/// ends at or after `index`.
///
/// # Errors
/// If the disk fails or the newest snapshot is damaged. In the latter case no snapshot is removed.
pub(crate) fn remove_before(disk: &mut dyn Disk, index: u64) -> Result<(), DiskError> {
    let found = list(disk)?;
    let Some(newest) = found.first() else {
        return Ok(());
    };
    let obsolete: Vec<&SnapshotName> = found
        .iter()
        .filter(|snapshot| snapshot.index < index)
        .collect();
    if newest.index < index || obsolete.is_empty() {
        return Ok(());
    }

    verify(disk, &newest.file).map_err(|error| match error {
        SnapshotError::Disk(error) => error,
        // The newest snapshot has failed verification. This function can return only a `DiskError`,
        // so report the damage as an I/O error of an operation named "check".
        damage => DiskError::Io {
            call: "check",
            name: newest.file.clone(),
            text: damage.to_string(),
        },
    })?;
    for snapshot in obsolete {
        remove_if_there(disk, &snapshot.file)?;
    }
    disk.sync_dir()
}

/// Opens a snapshot and checks its header.
///
/// # Errors
/// If the header is damaged or has a newer format, or the disk fails.
pub fn open(disk: &dyn Disk, file: &str) -> Result<(SnapshotMeta, SnapshotReader), SnapshotError> {
    let mut reader = SnapshotReader::new(disk, file)?;
    let meta = reader.read_head(disk, file)?;
    Ok((meta, reader))
}

/// Reads a snapshot to the end to verify its checksums. Returns its metadata.
///
/// # Errors
/// If the file is damaged, incomplete or too long, or the disk fails.
pub fn verify(disk: &dyn Disk, file: &str) -> Result<SnapshotMeta, SnapshotError> {
    let (meta, mut reader) = open(disk, file)?;
    while reader.next_chunk(disk)?.is_some() {}
    Ok(meta)
}

/// Reads the chunks of a snapshot file in order.
#[derive(Debug, Clone)]
pub struct SnapshotReader {
    file: String,
    file_bytes: u64,
    offset: u64,
    checksums: Checksums,
    ended: bool,
}

impl SnapshotReader {
    fn new(disk: &dyn Disk, file: &str) -> Result<SnapshotReader, SnapshotError> {
        Ok(SnapshotReader {
            file: file.to_owned(),
            file_bytes: disk.len(file)?,
            offset: 0,
            checksums: Checksums::default(),
            ended: false,
        })
    }

    /// The length of the file.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// Reads the next chunk. Returns `None` after the last one, once the whole file is verified.
    ///
    /// # Errors
    /// If the chunk or the end marker is damaged, or the disk fails. The reader must not be used
    /// after an error.
    pub fn next_chunk(&mut self, disk: &dyn Disk) -> Result<Option<Vec<u8>>, SnapshotError> {
        if self.ended {
            return Ok(None);
        }
        let head = self.read_exact(disk, CHUNK_HEAD_BYTES, "it ends within a chunk")?;
        let mut rest = head.as_slice();
        let kind = rest.try_get_u8();
        let len = rest.try_get_u32_le();
        let crc = rest.try_get_u32_le();
        match (kind, len, crc) {
            (Ok(KIND_CHUNK), Ok(len), Ok(crc)) => {
                let len = to_usize(u64::from(len));
                if len > CHUNK_BYTES_MAX {
                    return Err(self.corrupt("a chunk exceeds the maximum length"));
                }
                let payload = self.read_exact(disk, len, "it ends within a chunk")?;
                if self.checksums.add(&payload) != crc {
                    return Err(self.corrupt("the checksum of a chunk does not match"));
                }
                Ok(Some(payload))
            }
            (Ok(KIND_END), ..) => {
                // The bytes just read are the start of the end marker, which is read as a whole.
                self.offset -= CHUNK_HEAD_BYTES as u64;
                self.read_end(disk)?;
                Ok(None)
            }
            _ => Err(self.corrupt("expected a chunk or the end marker here")),
        }
    }

    /// Reads the header, and checks that its index and term match the final file name `name`.
    fn read_head(&mut self, disk: &dyn Disk, name: &str) -> Result<SnapshotMeta, SnapshotError> {
        let truncated = "it ends within its header";
        let mut head = self.read_exact(disk, HEAD_FIXED_BYTES, truncated)?;
        let Some(FixedHead {
            version,
            index,
            term,
            extra_bytes,
        }) = read_fixed_head(&head)
        else {
            return Err(self.corrupt_head("its header is invalid"));
        };
        // A newer version gets an error of its own. An older one counts as damage, below.
        if version > SNAPSHOT_VERSION {
            return Err(SnapshotError::NewerVersion {
                file: self.file.clone(),
                found: version,
            });
        }
        if extra_bytes > EXTRA_BYTES_MAX {
            return Err(self.corrupt_head("its header is invalid"));
        }

        let extra = self.read_exact(disk, extra_bytes, truncated)?;
        head.extend_from_slice(&extra);
        let crc = self.read_exact(disk, CRC_BYTES, truncated)?;
        let is_valid = version == SNAPSHOT_VERSION && crc == crc32c::crc32c(&head).to_le_bytes();
        if !is_valid || file_name(index, term) != name {
            return Err(self.corrupt_head("its header does not match its checksum or its name"));
        }
        let meta = SnapshotMeta { index, term, extra };
        self.checksums = Checksums::new(&meta);
        Ok(meta)
    }

    fn read_end(&mut self, disk: &dyn Disk) -> Result<(), SnapshotError> {
        let found = self.read_exact(disk, END_BYTES, "it ends within its end marker")?;
        if found != self.checksums.encode_end() {
            return Err(self.corrupt("the end does not match the chunks"));
        }
        if self.offset != self.file_bytes {
            return Err(self.corrupt("it continues after its end"));
        }
        self.ended = true;
        Ok(())
    }

    /// Reads exactly `len` bytes. The length of the file is checked first, so that a damaged `len`
    /// cannot cause a large allocation.
    fn read_exact(
        &mut self,
        disk: &dyn Disk,
        len: usize,
        reason_if_truncated: &'static str,
    ) -> Result<Vec<u8>, SnapshotError> {
        if len as u64 > self.file_bytes.saturating_sub(self.offset) {
            return Err(self.corrupt(reason_if_truncated));
        }
        let bytes = disk.read(&self.file, self.offset, len)?;
        if bytes.len() != len {
            return Err(self.corrupt(reason_if_truncated));
        }
        self.offset += len as u64;
        Ok(bytes)
    }

    fn corrupt_head(&self, reason: &'static str) -> SnapshotError {
        SnapshotError::Corrupt {
            file: self.file.clone(),
            offset: 0,
            reason,
        }
    }

    /// Returns an error for damage at the current offset.
    fn corrupt(&self, reason: &'static str) -> SnapshotError {
        SnapshotError::Corrupt {
            file: self.file.clone(),
            offset: self.offset,
            reason,
        }
    }
}

/// Writes the temporary snapshot file, and buffers small pieces to need fewer writes.
struct Writer<'a> {
    disk: &'a mut dyn Disk,
    offset: u64,
    buffer: Vec<u8>,
}

impl Writer<'_> {
    fn put(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= WRITE_BYTES {
            self.flush()
        } else {
            Ok(())
        }
    }

    /// Writes the buffer, and syncs if the file has grown past a multiple of `UNSYNCED_BYTES`.
    fn flush(&mut self) -> Result<(), DiskError> {
        self.disk.write(TEMPORARY_NAME, self.offset, &self.buffer)?;
        let syncs_due_before = self.offset / UNSYNCED_BYTES;
        self.offset += self.buffer.len() as u64;
        self.buffer.clear();
        if self.offset / UNSYNCED_BYTES > syncs_due_before {
            self.disk.sync(TEMPORARY_NAME)
        } else {
            Ok(())
        }
    }
}

fn write_temporary(
    disk: &mut dyn Disk,
    meta: &SnapshotMeta,
    chunks: impl IntoIterator<Item = Vec<u8>>,
) -> Result<u64, SnapshotError> {
    let mut writer = Writer {
        disk,
        offset: 0,
        buffer: Vec::with_capacity(WRITE_BYTES),
    };
    writer.put(&encode_head(meta)?)?;
    let mut checksums = Checksums::new(meta);
    for chunk in chunks {
        let len = checked_length("chunk", chunk.len(), CHUNK_BYTES_MAX)?;
        let mut head = Vec::with_capacity(CHUNK_HEAD_BYTES);
        head.put_u8(KIND_CHUNK);
        head.put_u32_le(len);
        head.put_u32_le(checksums.add(&chunk));
        writer.put(&head)?;
        writer.put(&chunk)?;
    }
    writer.put(&checksums.encode_end())?;
    writer.flush()?;
    let bytes = writer.offset;
    disk.sync(TEMPORARY_NAME)?;
    Ok(bytes)
}

fn encode_head(meta: &SnapshotMeta) -> Result<Vec<u8>, SnapshotError> {
    let extra_bytes = checked_length("extra", meta.extra.len(), EXTRA_BYTES_MAX)?;
    let mut out = Vec::with_capacity(HEAD_FIXED_BYTES + meta.extra.len() + CRC_BYTES);
    out.extend_from_slice(&MAGIC);
    out.put_u8(SNAPSHOT_VERSION);
    out.extend_from_slice(&[0; PADDING_BYTES]);
    out.put_u64_le(meta.index);
    out.put_u64_le(meta.term);
    out.put_u32_le(extra_bytes);
    out.extend_from_slice(&meta.extra);
    let crc = crc32c::crc32c(&out);
    out.put_u32_le(crc);
    Ok(out)
}

/// The fields in the fixed-size part of a snapshot's header.
struct FixedHead {
    version: u8,
    index: u64,
    term: u64,
    extra_bytes: usize,
}

fn read_fixed_head(head: &[u8]) -> Option<FixedHead> {
    let (version, after_version) = head.strip_prefix(&MAGIC)?.split_first()?;
    let mut rest = after_version.get(PADDING_BYTES..)?;
    let index = rest.try_get_u64_le().ok()?;
    let term = rest.try_get_u64_le().ok()?;
    let extra_bytes = to_usize(u64::from(rest.try_get_u32_le().ok()?));
    Some(FixedHead {
        version: *version,
        index,
        term,
        extra_bytes,
    })
}

/// The checksums of a snapshot's chunks so far.
#[derive(Debug, Clone, Default)]
struct Checksums {
    /// Derived from the snapshot's index and term, so that a chunk of another snapshot fails its
    /// checksum in this one.
    seed: u32,
    chunks: u64,
    payload_bytes: u64,
    total_crc: u32,
}

impl Checksums {
    fn new(meta: &SnapshotMeta) -> Checksums {
        let seed = crc32c::crc32c(&meta.index.to_le_bytes());
        let seed = crc32c::crc32c_append(seed, &meta.term.to_le_bytes());
        Checksums {
            seed,
            ..Checksums::default()
        }
    }

    /// Adds the next chunk to the totals of the file, and returns the chunk's own checksum. The
    /// checksum covers the chunk's sequence number as well as `payload`, so that a reader detects
    /// chunks that are out of order.
    fn add(&mut self, payload: &[u8]) -> u32 {
        let seed = crc32c::crc32c_append(self.seed, &self.chunks.to_le_bytes());
        self.chunks += 1;
        self.payload_bytes += payload.len() as u64;
        self.total_crc = crc32c::crc32c_append(self.total_crc, payload);
        crc32c::crc32c_append(seed, payload)
    }

    fn encode_end(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(END_BYTES);
        out.put_u8(KIND_END);
        out.put_u64_le(self.chunks);
        out.put_u64_le(self.payload_bytes);
        out.put_u32_le(self.total_crc);
        let crc = crc32c::crc32c_append(self.seed, &out);
        out.put_u32_le(crc);
        out
    }
}

fn checked_length(
    what: &'static str,
    bytes: usize,
    bytes_max: usize,
) -> Result<u32, SnapshotError> {
    match u32::try_from(bytes) {
        Ok(len) if bytes <= bytes_max => Ok(len),
        _ => Err(SnapshotError::TooLong {
            what,
            bytes: bytes as u64,
            bytes_max: bytes_max as u64,
        }),
    }
}

fn file_name(index: u64, term: u64) -> String {
    format!("{NAME_PREFIX}{index:020}-{term:020}")
}

fn parse_name(file: &str) -> Option<SnapshotName> {
    let (index, term) = file.strip_prefix(NAME_PREFIX)?.split_once('-')?;
    let index = index.parse().ok()?;
    let term = term.parse().ok()?;
    // Refuse other spellings of the numbers, such as those without leading zeros.
    if file_name(index, term) != file {
        return None;
    }
    Some(SnapshotName {
        index,
        term,
        file: file.to_owned(),
    })
}

#[cfg(test)]
pub(crate) mod tests;
