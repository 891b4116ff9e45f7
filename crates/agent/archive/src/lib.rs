//! Backup archives, in Tribune's own format and in Consul's. Both formats use the same container,
//! so that Consul's tools can save and verify our archives. Only the rows inside differ.
//! The container holds the rows in `state.bin`, and their description in `meta.json`.
//!
//! Invariant: any input yields rows or an error, within bounded memory. The rows can be trusted
//! only after the whole archive was read without an error, since its checksums are at the end.
#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod comparison;
mod consul;
mod container;
mod contents;
mod error;
mod json;
mod origin;
pub mod raw;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead, Read, Write};

pub use tribune_state::backup::Row;
use tribune_state::backup::RowDecoder;

pub use self::comparison::{Change, Comparison, Difference, Side};
pub use self::consul::entries::{EntryRequest, put_entry};
pub use self::consul::head::{Head, HeadInput};
pub use self::consul::version::{ConsulVersion, VersionError};
pub use self::consul::write::{
    Converted, convert as convert_for_consul, convert_in_memory as convert_for_consul_in_memory,
    losses as losses_for_consul,
};
use self::container::VERSION;
pub use self::container::{ArchiveWriter, Meta};
pub use self::contents::{CA_ROOTS, Contents, Count, INTERNAL_RECORDS, UNUSABLE_AUTH_METHODS};
use self::error::invalid;
pub use self::json::to_json;
pub use self::origin::Origin;

/// A backup file is synced each time this many bytes have been written. A single large sync at the
/// end would stall the Raft log of a server on the same disk.
pub const SYNC_BYTES: u64 = 1 << 20;
/// The prefix of `state.bin` that tells Tribune's archives apart from Consul's.
const MAGIC: &[u8] = b"TRIBUNE\n";

/// Starts an archive in Tribune's format. The caller must write `meta.size` bytes of rows to the
/// returned writer, and then call `finish` on it.
///
/// # Errors
/// If the archive would exceed the limits for a restore, or writing to `out` fails.
pub fn begin<W: Write>(out: W, meta: Meta) -> io::Result<ArchiveWriter<W>> {
    let meta = Meta {
        version: VERSION,
        size: meta.size + MAGIC.len() as u64,
        ..meta
    };
    let mut writer = ArchiveWriter::new(out, &meta)?;
    writer.write_all(MAGIC)?;
    Ok(writer)
}

/// Checks that an archive is complete and matches its checksums, without decoding its rows.
///
/// # Errors
/// If the archive cannot be read, or is incomplete or damaged.
pub fn verify(mut input: impl Read) -> io::Result<Meta> {
    container::read(&mut input, &mut |_undecoded_rows| Ok(()))
}

/// Reads a backup archive in Tribune's or Consul's format, and passes each row that Tribune can
/// store to `visit`.
///
/// # Errors
/// If the archive cannot be read or is invalid, or if `visit` fails.
pub fn read(
    input: &mut dyn Read,
    visit: &mut dyn FnMut(Row) -> io::Result<()>,
) -> io::Result<Contents> {
    let mut contents = Contents::default();
    let meta = container::read(input, &mut |state| {
        let mut first_bytes = Vec::new();
        state
            .take(MAGIC.len() as u64)
            .read_to_end(&mut first_bytes)?;
        contents.report.is_from_consul = first_bytes != MAGIC;
        if contents.report.is_from_consul {
            // Unlike Tribune's format, Consul's does not start with magic bytes. So `first_bytes`
            // is real data, and must be put back in front of the stream.
            consul::read::read(&mut first_bytes.chain(state), &mut contents, visit)
        } else {
            read_rows(state, &mut contents, visit)
        }
    })?;
    // The version number in `meta.json` says whether the archive is in Tribune's format or in
    // Consul's. Check that it agrees with the format of the rows that were just read.
    let has_tribune_version = meta.version == VERSION;
    let has_tribune_rows = !contents.report.is_from_consul;
    if has_tribune_version != has_tribune_rows {
        return Err(invalid("the version in meta.json does not match state.bin"));
    }
    contents.report.index = meta.index;
    Ok(Contents { meta, ..contents })
}

/// Decodes rows in Tribune's format, counts them in `contents`, and passes each to `visit`.
fn read_rows(
    state: &mut dyn BufRead,
    contents: &mut Contents,
    visit: &mut dyn FnMut(Row) -> io::Result<()>,
) -> io::Result<()> {
    let mut decoder = RowDecoder::default();
    loop {
        let part = state.fill_buf()?;
        if part.is_empty() {
            break;
        }
        let decoded = decoder.decode(part, |row| {
            contents.count_record(record_name(&row), row.bytes() as u64);
            // `Lineage` rows track how far replication between datacenters has progressed. They are
            // not user data, so the report of a restore does not count them.
            if !matches!(row, Row::Lineage(_)) {
                contents.count_taken(&row);
            }
            visit(row)
        });
        // The outer error is the decoder's, and the inner one comes from `visit`.
        let visit_result = decoded.map_err(invalid)?;
        visit_result?;
        let length = part.len();
        state.consume(length);
    }
    decoder.finish().map_err(invalid)
}

/// Returns the name under which Consul's commands list the record type of a row.
pub fn record_name(row: &Row) -> &'static str {
    match row {
        Row::Node(_) | Row::Service(_) | Row::Check(_) => "Register",
        Row::Coordinate(_) => "CoordinateBatchUpdate",
        Row::Session(_) => "Session",
        Row::Key(_) => "KVS",
        Row::Acl(row) => consul::record_name(row.kind()),
        Row::AclBootstrap(_) => "Index",
        Row::CaRoot(_) => "ConnectCA",
        Row::MeshCa(_) => "ConnectCAConfig",
        Row::Entry(_) => "ConfigEntry",
        Row::Prepared(_) => "PreparedQuery",
        Row::History(_) => "KVHistory",
        Row::Lineage(_) => "Lineage",
        Row::Autopilot(_) => "Autopilot",
        Row::FeatureGates(_) => "FeatureGates",
    }
}
