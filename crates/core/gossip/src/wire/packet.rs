//! One message or several in a packet.

use super::{WireError, tag};

/// The overhead in bytes of a packet with several messages, and of each message in it.
pub const COMPOUND_BYTES: usize = 2;
pub const PART_BYTES: usize = 2;
/// The count has one byte.
pub const PARTS_MAX: usize = 255;

/// Puts messages into one packet. A single one stands alone.
pub fn join(mut parts: Vec<Vec<u8>>) -> Vec<u8> {
    if parts.len() == 1 {
        return parts.remove(0);
    }
    let parts = parts.get(..PARTS_MAX).unwrap_or(&parts);
    // A datagram is shorter than 65536 bytes, and so is each of its messages.
    let short = |len: usize| u16::try_from(len).unwrap_or(u16::MAX).to_be_bytes();
    let mut out = vec![tag::COMPOUND, short(parts.len())[1]];
    parts.iter().for_each(|part| out.extend(short(part.len())));
    parts.iter().for_each(|part| out.extend_from_slice(part));
    out
}

/// The messages of a packet. If it is cut off, those before the cut.
///
/// # Errors
/// If the lengths themselves are cut off.
pub fn split(packet: &[u8]) -> Result<Vec<&[u8]>, WireError> {
    let [tag::COMPOUND, count, rest @ ..] = packet else {
        return Ok(vec![packet]);
    };
    let (lens, mut rest) = rest
        .split_at_checked(usize::from(*count) * PART_BYTES)
        .ok_or(WireError::Truncated)?;
    let mut parts = Vec::new();
    for len in lens.as_chunks::<PART_BYTES>().0 {
        let len = u16::from_be_bytes(*len).into();
        let Some((part, after)) = rest.split_at_checked(len) else {
            break;
        };
        parts.push(part);
        rest = after;
    }
    Ok(parts)
}
