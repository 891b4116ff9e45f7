//! Limits the size of services and checks. A row that is too large for the log would fail in every
//! write to the catalog, so the agent refuses it at registration, where the client sees the error.
//! Sizes are approximate: the encoded row, plus a constant for the node.
//!
//! Invariant: each registration fits into an entry of the log, so that it can be written to the
//! catalog.

use serde::Serialize;
use tribune_api::catalog::definition_complaint;
use tribune_state::catalog::ServiceRow;
use tribune_state::codec::encoded_bytes;

use crate::error::RequestError;

/// The maximum size of a service's row. It is a quarter of the limit for a Raft log entry, because
/// the service's checks may be in the same entry.
pub(crate) const SERVICE_BYTES_MAX: usize = 256 * 1024;
/// The maximum combined size of a check's id, name and notes.
pub(crate) const CHECK_BYTES_MAX: usize = 64 * 1024;
/// The approximate size of the node's row, which each registration includes.
const NODE_BYTES: usize = 512;

/// Refuses a service that is too large, or has too many checks.
pub(crate) fn refuse_service(row: &ServiceRow, check_count: usize) -> Result<(), RequestError> {
    if let Some(complaint) = definition_complaint(row.tags.as_deref(), check_count) {
        return Err(RequestError::Invalid(complaint));
    }
    refuse_if_too_large("service", encoded_bytes(row), SERVICE_BYTES_MAX)
}

/// Refuses a check whose id, name and notes are too long.
pub(crate) fn refuse_check(id: &str, name: &str, notes: &str) -> Result<(), RequestError> {
    refuse_if_too_large(
        "check",
        id.len() + name.len() + notes.len(),
        CHECK_BYTES_MAX,
    )
}

fn refuse_if_too_large(noun: &str, bytes: usize, bytes_max: usize) -> Result<(), RequestError> {
    if bytes <= bytes_max {
        return Ok(());
    }
    let text = format!(
        "Invalid {noun}: it takes {bytes} bytes in the catalog, but the limit is {bytes_max}"
    );
    Err(RequestError::Invalid(text))
}

/// Estimates how many bytes the registration of a service or check takes in a Raft log entry.
pub(crate) fn in_entry(row: &impl Serialize) -> usize {
    NODE_BYTES + encoded_bytes(row)
}
