//! Combines several messages into one compound UDP packet, and splits such a packet again.
//!
//! A compound packet has a type byte, a byte with the number of messages, the length of each
//! message in two big-endian bytes, and then the messages themselves.

use super::{WireError, tag};

/// The size of a compound packet's header: one byte for its type, and one for the message count.
pub const COMPOUND_BYTES: usize = 2;
/// The size of the length that a compound packet stores for each of its messages.
pub const PART_BYTES: usize = 2;
/// The maximum number of messages in a packet, because the count is encoded in a single byte.
pub const PARTS_MAX: usize = 255;

/// Combines messages into one packet. A single message is sent without a compound header.
pub fn join(mut parts: Vec<Vec<u8>>) -> Vec<u8> {
    if parts.len() == 1 {
        return parts.remove(0);
    }
    let parts = parts.get(..PARTS_MAX).unwrap_or(&parts);
    let count = u8::try_from(parts.len()).unwrap_or(u8::MAX);
    let mut out = vec![tag::COMPOUND, count];
    for part in parts {
        // A datagram is shorter than 65536 bytes, and so is each of its messages.
        let len = u16::try_from(part.len()).unwrap_or(u16::MAX);
        out.extend(len.to_be_bytes());
    }
    for part in parts {
        out.extend_from_slice(part);
    }
    out
}

/// Returns the messages in a packet. If the packet is truncated, returns the complete ones.
///
/// # Errors
/// Fails if the packet ends within its list of message lengths.
pub fn split(packet: &[u8]) -> Result<Vec<&[u8]>, WireError> {
    let [tag::COMPOUND, count, after_header @ ..] = packet else {
        return Ok(vec![packet]);
    };
    let (length_table, mut unread) = after_header
        .split_at_checked(usize::from(*count) * PART_BYTES)
        .ok_or(WireError::Truncated)?;
    let (lengths, _) = length_table.as_chunks::<PART_BYTES>();
    let mut parts = Vec::new();
    for length_bytes in lengths {
        let length = usize::from(u16::from_be_bytes(*length_bytes));
        let Some((part, after_part)) = unread.split_at_checked(length) else {
            break;
        };
        parts.push(part);
        unread = after_part;
    }
    Ok(parts)
}
