//! Reads log entries and snapshot records in format 1, which the earliest servers wrote.
//!
//! The types that have changed since then are frozen here. Each converts to its current type, so no
//! other module needs to know this format. An entry starts with the same byte as in format 2: see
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

/// The author, time and reason of an entry, as format 1 stored them.
#[derive(DeserializePositional)]
struct OldStamp {
    wall_ms: u64,
    author: Option<uuid::Uuid>,
    source: Source,
    reason: String,
    /// Servers that wrote format 1 always left this field `None`.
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

/// Converts a log entry from format 1 to the current format. The same input must always give the
/// same bytes, because servers compare a hash of their log entries to check that their states
/// agree.
///
/// # Errors
/// Fails if the bytes are not exactly one entry of format 1.
pub fn upgrade_entry(bytes: &[u8]) -> Result<Bytes, CodecError> {
    let (stamp, command): (OldStamp, Command) = codec::decode(bytes)?;
    Ok(codec::encode_entry(&stamp.into(), &command.upgrade()?))
}
