//! Reads journals from the earliest versions of Tribune, which encoded a check's status
//! differently. These types must never change.

use serde::Deserialize;
use tribune_state::catalog::CheckStatus;
use tribune_state::ids::CheckId;

use super::{Line, PersistedState};

#[derive(Deserialize)]
struct State {
    check: CheckId,
    status: Status,
    output: String,
    until_wall_ms: Option<u64>,
}

#[derive(Deserialize)]
enum Status {
    Passing,
    Warning,
    Critical,
    Other(String),
}

/// A journal line that holds a check's status, as the earliest versions of Tribune encoded it. All
/// other kinds of line have the same encoding in both formats.
#[derive(Deserialize)]
enum OldLine {
    State(State),
}

/// Parses one line of the agent's file of saved services and checks, in the format of the earliest
/// versions of Tribune.
///
/// # Errors
/// If the text is not a valid line.
pub(super) fn parse_line(text: &[u8]) -> serde_json::Result<Line> {
    let Ok(OldLine::State(old)) = serde_json::from_slice(text) else {
        return super::parse_line(text);
    };
    let status = match old.status {
        Status::Passing => CheckStatus::Passing,
        Status::Warning => CheckStatus::Warning,
        Status::Critical => CheckStatus::Critical,
        Status::Other(text) => CheckStatus::Other(text),
    };
    let State {
        check,
        output,
        until_wall_ms,
        ..
    } = old;
    Ok(Line::State(PersistedState {
        check,
        status,
        output,
        until_wall_ms,
    }))
}
