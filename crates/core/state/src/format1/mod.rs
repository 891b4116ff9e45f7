//! Format 1 of entries and snapshot records, for data directories of the first servers.
//!
//! The types that have changed since are frozen here. Each turns into today's type, so that nothing
//! else knows this format. The byte in front of an entry does not tell it from format 2: see
//! [ADR 16](../../../../../docs/adr/0016-data-formats.md).

mod catalog;
mod command;
mod record;

use bytes::Bytes;
use tribune_positional::DeserializePositional;

use self::command::Command;
pub(crate) use self::record::{Item, take_record};
use crate::codec::{self, CodecError};
use crate::stamp::{Source, Stamp};

/// The author, time and reason of an entry.
#[derive(DeserializePositional)]
struct OldStamp {
    wall_ms: u64,
    author: Option<uuid::Uuid>,
    source: Source,
    reason: String,
    /// No server of this format wrote one.
    _origin: Option<(uuid::Uuid, u64)>,
}

impl From<OldStamp> for Stamp {
    fn from(old: OldStamp) -> Stamp {
        let OldStamp {
            wall_ms,
            author,
            source,
            reason,
            ..
        } = old;

        Stamp {
            wall_ms,
            author,
            source,
            reason,
            origin: None,
        }
    }
}

/// An entry in today's format. The same bytes always give the same result: the chain hash covers
/// it.
///
/// # Errors
/// If the bytes are not exactly one entry of format 1.
pub fn upgrade_entry(bytes: &[u8]) -> Result<Bytes, CodecError> {
    let (stamp, command): (OldStamp, Command) = codec::decode(bytes)?;
    Ok(codec::encode_entry(&stamp.into(), &command.upgrade()?))
}
