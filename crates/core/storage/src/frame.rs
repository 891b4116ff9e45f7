//! Encodes and decodes *frames*. A frame stores one batch of log entries: a header, then a body
//! with the entries. segment_file.rs has the format of the file (the *segment*) around the frames,
//! and recover/mod.rs decides what a damaged frame means.
//!
//! The header and the body each have a checksum, which includes the frame's offset and a number
//! that differs for each segment, its *salt*. Therefore neither a value that a client stored nor a
//! frame copied from another place can pass for a batch. Each header contains Raft's whole hard
//! state (term, vote and commit index), so that any one segment is enough to restore it.
//! Layout: docs/adr/0003-log-format.md.

use bytes::{Buf, BufMut, Bytes, TryGetError};

use crate::batch::{HardState, LogEntry};
use crate::disk::to_usize;

/// The length of a frame's header. Frames begin at multiples of [`FRAME_ALIGN_BYTES`].
pub(crate) const FRAME_HEADER_BYTES: usize = 80;

/// Frames begin at multiples of this size, so that a search for a frame only has to check every
/// eighth offset.
pub(crate) const FRAME_ALIGN_BYTES: usize = 8;

/// The maximum length of a frame's body, which bounds the memory that recovery needs. Normal
/// batches are much shorter, to keep latency low.
pub(crate) const BODY_BYTES_MAX: usize = 64 << 20;

/// The version of the frame format that this program writes, and the newest that it can read.
pub(crate) const FRAME_VERSION: u8 = 1;

/// Marks a *closing frame*, which has no entries and is written when the log goes idle or shuts
/// down.
///
/// The log writes a frame only after it has synced the previous one. So a closing frame after a
/// damaged frame tells recovery that durable data was corrupted, and not just a write interrupted.
pub(crate) const FLAG_CLOSING: u8 = 1;

/// Marks a frame that discards all earlier entries in favour of a snapshot, as when a follower
/// installs one from the leader. The header's `floor_index` is the snapshot's last index, and the
/// log continues after it.
pub(crate) const FLAG_RESET: u8 = 2;

/// The first bytes of a frame. They are not zero, so that the zeroes of a new segment never look
/// like a frame.
const MARKER: [u8; 4] = *b"TFrm";

/// The length of the term, kind and data length that precede the data of an entry.
const ENTRY_HEADER_BYTES: usize = 13;

const CRC_BYTES: usize = 4;

/// A position in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Position {
    pub segment: u64,
    pub offset: u64,
}

/// Where a frame is stored: `salt` differs for each log file, and `offset` is the position in that
/// file. Both go into the frame's checksums, so that a copy in another place is invalid.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FrameLocation {
    pub salt: u64,
    pub offset: u64,
}

/// The fields of a frame's header, without lengths and checksums.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct FrameMeta {
    /// Any combination of `FLAG_CLOSING` and `FLAG_RESET`.
    pub flags: u8,
    /// The number of the frame; consecutive since the log was created.
    pub number: u64,
    /// How far the log had been synced when this frame (one batch of entries) was written. Recovery
    /// uses this to tell whether an earlier, unreadable frame was damaged after its sync, or was
    /// never completely written.
    pub synced: Position,
    pub hard_state: HardState,
    /// The log may have dropped the entries up to this index, because a snapshot contains them.
    pub floor_index: u64,
}

/// A header with a valid checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub meta: FrameMeta,
    pub body_bytes: usize,
    entry_count: u32,
    body_crc: u32,
}

impl FrameHeader {
    pub(crate) fn frame_bytes(&self) -> usize {
        FRAME_HEADER_BYTES + self.body_bytes
    }
}

/// The result of reading a header.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HeaderRead {
    Valid(FrameHeader),
    /// The checksum is valid, but a newer program wrote the frame.
    NewerVersion(u8),
    Invalid,
}

/// Returns the padded length of a body with these entries, or `None` if it would exceed
/// [`BODY_BYTES_MAX`].
pub(crate) fn body_bytes(entries: &[LogEntry]) -> Option<usize> {
    if entries.is_empty() {
        return Some(0);
    }
    // The body starts with the index of its first entry.
    let bytes = entries.iter().try_fold(size_of::<u64>(), |sum, entry| {
        sum.checked_add(ENTRY_HEADER_BYTES)?
            .checked_add(entry.data.len())
    })?;
    let padded = bytes.checked_next_multiple_of(FRAME_ALIGN_BYTES)?;
    (padded <= BODY_BYTES_MAX).then_some(padded)
}

/// Appends an encoded frame to `out`. Returns `None` if the entries are too long for one frame.
pub(crate) fn encode(
    out: &mut Vec<u8>,
    location: FrameLocation,
    meta: &FrameMeta,
    entries: &[LogEntry],
) -> Option<()> {
    let body_bytes = body_bytes(entries)?;
    let start = out.len();
    let body_start = start + FRAME_HEADER_BYTES;
    out.reserve(FRAME_HEADER_BYTES + body_bytes);
    // The header contains the body's checksum, so leave room for it and write the body first.
    out.resize(body_start, 0);
    if let Some(first) = entries.first() {
        out.put_u64_le(first.index);
    }
    for entry in entries {
        out.put_u64_le(entry.term);
        out.put_u8(entry.kind);
        out.put_u32_le(u32::try_from(entry.data.len()).ok()?);
        out.extend_from_slice(&entry.data);
    }
    // Pad the body with zeroes, so that the next frame is aligned.
    out.resize(body_start + body_bytes, 0);
    let seed = crc_seed(location);
    let body_crc = crc32c::crc32c_append(seed, out.get(body_start..)?);

    let header = FrameHeader {
        meta: *meta,
        body_bytes,
        entry_count: u32::try_from(entries.len()).ok()?,
        body_crc,
    };
    let (header_fields, header_crc) = out
        .get_mut(start..body_start)?
        .split_last_chunk_mut::<CRC_BYTES>()?;
    write_header(header_fields, &header)?;
    *header_crc = crc32c::crc32c_append(seed, header_fields).to_le_bytes();
    Some(())
}

/// Fills `out` with all fields of a header, except for the checksum at its end.
fn write_header(mut out: &mut [u8], header: &FrameHeader) -> Option<()> {
    let meta = &header.meta;
    let padding = [0; 2];
    out.put_slice(&MARKER);
    out.put_u8(FRAME_VERSION);
    out.put_u8(meta.flags);
    out.put_slice(&padding);
    out.put_u32_le(u32::try_from(header.body_bytes).ok()?);
    out.put_u32_le(header.entry_count);
    out.put_u64_le(meta.number);
    out.put_u64_le(meta.synced.segment);
    out.put_u64_le(meta.synced.offset);
    out.put_u64_le(meta.hard_state.term);
    out.put_u64_le(meta.hard_state.vote);
    out.put_u64_le(meta.hard_state.commit);
    out.put_u64_le(meta.floor_index);
    out.put_u32_le(header.body_crc);
    Some(())
}

/// Reads the header at the start of `bytes`, which were read from `location`.
pub(crate) fn decode_header(bytes: &[u8], location: FrameLocation) -> HeaderRead {
    if !bytes.starts_with(&MARKER) {
        return HeaderRead::Invalid;
    }
    let Some(header) = bytes.get(..FRAME_HEADER_BYTES) else {
        return HeaderRead::Invalid;
    };
    match checked_header(header, location) {
        Some((FRAME_VERSION, header)) => HeaderRead::Valid(header),
        Some((version, _)) if version > FRAME_VERSION => HeaderRead::NewerVersion(version),
        _ => HeaderRead::Invalid,
    }
}

/// Returns the version and the fields of a header, if its checksum is valid.
fn checked_header(header: &[u8], location: FrameLocation) -> Option<(u8, FrameHeader)> {
    let (header_fields, crc) = header.split_last_chunk()?;
    if u32::from_le_bytes(*crc) != salted_crc(location, header_fields) {
        return None;
    }
    read_header(header_fields.get(MARKER.len()..)?).ok()
}

/// Parses a frame's header, and returns its format version and its other fields. `bytes` must start
/// after the header's `MARKER`.
fn read_header(mut bytes: &[u8]) -> Result<(u8, FrameHeader), TryGetError> {
    let version = bytes.try_get_u8()?;
    let flags = bytes.try_get_u8()?;
    let _padding = bytes.try_get_u16_le()?;
    let body_bytes = to_usize(u64::from(bytes.try_get_u32_le()?));
    let entry_count = bytes.try_get_u32_le()?;
    let mut next_u64 = || bytes.try_get_u64_le();
    let number = next_u64()?;
    let synced = Position {
        segment: next_u64()?,
        offset: next_u64()?,
    };
    let hard_state = HardState {
        term: next_u64()?,
        vote: next_u64()?,
        commit: next_u64()?,
    };
    let floor_index = next_u64()?;
    let body_crc = bytes.try_get_u32_le()?;
    let meta = FrameMeta {
        flags,
        number,
        synced,
        hard_state,
        floor_index,
    };
    Ok((
        version,
        FrameHeader {
            meta,
            body_bytes,
            entry_count,
            body_crc,
        },
    ))
}

/// Decodes the entries that follow a valid header. Returns `None` if they are damaged or
/// incomplete. `bytes` starts with the header, and may be longer than the frame.
pub(crate) fn decode_body(
    header: &FrameHeader,
    bytes: &[u8],
    location: FrameLocation,
) -> Option<Vec<LogEntry>> {
    let body = bytes.get(FRAME_HEADER_BYTES..)?.get(..header.body_bytes)?;
    if salted_crc(location, body) != header.body_crc {
        return None;
    }
    if header.entry_count == 0 {
        return if body.is_empty() {
            Some(Vec::new())
        } else {
            None
        };
    }
    let mut rest = body;
    let mut index = rest.try_get_u64_le().ok()?;
    // A wrong count in the header must not reserve more memory than the body can fill.
    let count = to_usize(u64::from(header.entry_count));
    let mut entries = Vec::with_capacity(count.min(body.len() / ENTRY_HEADER_BYTES));
    for _ in 0..count {
        let term = rest.try_get_u64_le().ok()?;
        let kind = rest.try_get_u8().ok()?;
        let len = to_usize(u64::from(rest.try_get_u32_le().ok()?));
        let data = Bytes::copy_from_slice(rest.split_off(..len)?);
        entries.push(LogEntry {
            index,
            term,
            kind,
            data,
        });
        index = index.checked_add(1)?;
    }
    let is_only_padding = rest.len() < FRAME_ALIGN_BYTES && rest.iter().all(|byte| *byte == 0);
    is_only_padding.then_some(entries)
}

fn salted_crc(location: FrameLocation, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc_seed(location), bytes)
}

/// Returns the initial value for a frame's checksums. It depends on the frame's file and offset, so
/// that a copy of the frame in another place fails the checksums.
fn crc_seed(location: FrameLocation) -> u32 {
    let words = [location.salt.to_le_bytes(), location.offset.to_le_bytes()];
    crc32c::crc32c(words.as_flattened())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn metas() -> impl Strategy<Value = FrameMeta> {
        let numbers = prop::array::uniform7(any::<u64>());
        (any::<u8>(), numbers).prop_map(|(flags, [number, segment, offset, a, b, c, floor])| {
            FrameMeta {
                flags,
                number,
                synced: Position { segment, offset },
                hard_state: HardState {
                    term: a,
                    vote: b,
                    commit: c,
                },
                floor_index: floor,
            }
        })
    }

    fn entries() -> impl Strategy<Value = Vec<LogEntry>> {
        let data = prop::collection::vec(any::<u8>(), 0..40);
        let entry = (any::<u64>(), any::<u8>(), data);
        (0..u64::MAX - 9, prop::collection::vec(entry, 0..8)).prop_map(|(first, entries)| {
            let numbered = (first..).zip(entries);
            let built = numbered.map(|(index, (term, kind, data))| LogEntry {
                index,
                term,
                kind,
                data: data.into(),
            });
            built.collect()
        })
    }

    fn decode(bytes: &[u8], location: FrameLocation) -> Option<(FrameHeader, Vec<LogEntry>)> {
        let HeaderRead::Valid(header) = decode_header(bytes, location) else {
            return None;
        };
        decode_body(&header, bytes, location).map(|entries| (header, entries))
    }

    proptest! {
        #[test]
        fn a_frame_is_read_as_it_was_written(
            meta in metas(), entries in entries(), salt: u64, offset: u64, after: [u8; 5],
        ) {
            let location = FrameLocation { salt, offset };
            let mut bytes = Vec::new();
            encode(&mut bytes, location, &meta, &entries).unwrap();
            prop_assert_eq!(bytes.len() % FRAME_ALIGN_BYTES, 0);
            prop_assert_eq!(bytes.len(), FRAME_HEADER_BYTES + body_bytes(&entries).unwrap());
            let frame_bytes = bytes.len();
            bytes.extend_from_slice(&after);
            let (header, found) = decode(&bytes, location).unwrap();
            prop_assert_eq!(header.frame_bytes(), frame_bytes);
            prop_assert_eq!((header.meta, found), (meta, entries));
        }

        #[test]
        fn a_frame_with_one_changed_bit_is_refused(
            meta in metas(), entries in entries(), bit: prop::sample::Index,
        ) {
            let location = FrameLocation { salt: 5, offset: 4096 };
            let mut bytes = Vec::new();
            encode(&mut bytes, location, &meta, &entries).unwrap();
            let bit = bit.index(bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(decode(&bytes, location), None);
        }

        #[test]
        fn a_frame_is_valid_only_in_its_own_place(
            meta in metas(), entries in entries(), salt: u64, offset: u64,
        ) {
            let mut bytes = Vec::new();
            encode(&mut bytes, FrameLocation { salt, offset }, &meta, &entries).unwrap();
            let moved = FrameLocation { salt, offset: offset.wrapping_add(8) };
            prop_assert_eq!(decode_header(&bytes, moved), HeaderRead::Invalid);
            let salted = FrameLocation { salt: salt.wrapping_add(1), offset };
            prop_assert_eq!(decode_header(&bytes, salted), HeaderRead::Invalid);
        }

        /// The checksum is valid, so that the test reaches the code behind that check.
        #[test]
        fn any_header_and_body_are_read_or_refused(
            mut header in prop::collection::vec(any::<u8>(), FRAME_HEADER_BYTES - 8),
            body in prop::collection::vec(any::<u8>(), 0..200),
            right_length: bool,
        ) {
            let location = FrameLocation { salt: 1, offset: 8 };
            header[..4].copy_from_slice(&MARKER);
            header[4] = FRAME_VERSION;
            if right_length {
                header[8..12].copy_from_slice(&u32::try_from(body.len()).unwrap().to_le_bytes());
            }
            header.put_u32_le(salted_crc(location, &body));
            let crc = salted_crc(location, &header);
            header.put_u32_le(crc);
            header.extend_from_slice(&body);
            if let Some((read, entries)) = decode(&header, location) {
                prop_assert!(read.body_bytes <= body.len());
                prop_assert!(entries.len() <= body.len());
            }
        }
    }

    #[test]
    fn entries_too_long_for_one_frame_are_found_before_they_are_encoded() {
        let data = Bytes::from(vec![0; BODY_BYTES_MAX / 2]);
        let entry = |index| LogEntry {
            index,
            term: 1,
            kind: 0,
            data: data.clone(),
        };
        assert!(body_bytes(&[entry(1)]).is_some());
        assert_eq!(body_bytes(&[entry(1), entry(2)]), None);
    }

    #[test]
    fn a_newer_version_is_distinguished_from_damage() {
        let location = FrameLocation { salt: 1, offset: 8 };
        let mut bytes = Vec::new();
        encode(&mut bytes, location, &FrameMeta::default(), &[]).unwrap();
        bytes[4] = FRAME_VERSION + 1;
        let crc = salted_crc(location, &bytes[..FRAME_HEADER_BYTES - 4]);
        bytes[FRAME_HEADER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(
            decode_header(&bytes, location),
            HeaderRead::NewerVersion(FRAME_VERSION + 1)
        );
    }
}
