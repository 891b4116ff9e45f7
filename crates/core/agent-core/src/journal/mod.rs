//! The journal lets registrations and check states survive a restart. Saving all of them after each
//! change would be slow, so each change appends a JSON line, and a start replays the lines. Once
//! the file has grown, the current state replaces it. `registration_file.rs` writes the bytes.
//!
//! Invariant: each prefix of the file that ends with a whole line is an earlier state of the agent.

mod first_agents;
pub mod import;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::catalog::CheckStatus;
use tribune_state::ids::{CheckId, ServiceId};
use tribune_storage::DiskError;

use crate::check::PersistedCheck;
use crate::check::history::Inheritance;
use crate::effect::Effect;
use crate::error::RequestError;
use crate::registration_file::{REGISTRATIONS_FILE, Save};
use crate::schedule::timer_queue::Timer;
use crate::service::PersistedService;
use crate::state::State;

/// One JSON line of the file of registrations.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Line {
    /// The first line of the file, which gives the version of its format.
    Registrations(u32),
    /// The number of bytes before this line. All of them were on disk when it was written.
    Saved(usize),
    Service(Box<PersistedService>),
    ServiceGone(ServiceId),
    Check(CheckId, Box<PersistedCheck>),
    CheckGone(CheckId),
    State(PersistedState),
    /// True from an import until the checks have the status that Consul's agent last found.
    InheritsStatuses(bool),
}

/// Encodes as the [`Line`] of the same name, but borrows what it writes.
#[derive(Serialize)]
pub(crate) enum RegistrationLine<'a> {
    Service(&'a PersistedService),
    Check(&'a CheckId, &'a PersistedCheck),
}

/// The state of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PersistedState {
    pub check: CheckId,
    pub status: CheckStatus,
    pub output: String,
    /// When a TTL check expires, in milliseconds since the Unix epoch.
    pub until_wall_ms: Option<u64>,
}

/// The registrations and states that are not on disk yet.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// False if the agent has no data directory.
    pub is_on: bool,
    /// The encoded lines that wait for the next save.
    lines: Vec<u8>,
    /// The checks whose state has changed since the last save.
    states: SortedSet<CheckId>,
    /// States from the disk whose checks are not registered yet.
    pub restored: SortedMap<CheckId, PersistedState>,
    /// The number of lines added so far. All check states in one save count as one line.
    pub put: u64,
    /// The number of lines on disk.
    pub saved: u64,
    /// The value that `saved` will have once the save under way succeeds.
    under_way: Option<u64>,
    file_bytes: usize,
    /// The length of the file when it was last written as a whole.
    whole_bytes: usize,
    /// The size of the services and checks added since the last rewrite or the last removal. These
    /// bytes do not count as growth, because a rewrite would keep them.
    added_bytes: usize,
    /// False if the next save must rewrite the whole file, as at the start and after a failure.
    can_append: bool,
}

/// The decoded contents of a file of registrations.
#[derive(Debug, Default)]
pub(crate) struct SavedRegistrations {
    pub services: SortedMap<ServiceId, PersistedService>,
    pub checks: SortedMap<CheckId, PersistedCheck>,
    pub states: SortedMap<CheckId, PersistedState>,
    pub inherits_statuses: bool,
    /// The length of the torn end, which is ignored.
    pub torn_bytes: usize,
}

/// Why a file of registrations cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// A line is damaged.
    #[error(
        "line {line} of file {REGISTRATIONS_FILE:?} is damaged: {why}. Restore the file from a \
         copy, or delete it and start once with -accept-missing={REGISTRATIONS_FILE}: programs \
         then have to register their services and checks again"
    )]
    Line {
        /// The number of the line, counted from one.
        line: usize,
        why: String,
    },
    /// The disk fails.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A newer version of Tribune wrote the file, in this format.
    #[error(
        "file {REGISTRATIONS_FILE:?} has format {0}, which this version does not know: run the \
         later version that wrote it"
    )]
    Format(u32),
    /// The file is valid, but a declaration of the configuration files is refused.
    #[error("{0}")]
    Declared(RequestError),
}

/// The format of the file.
const FORMAT: u32 = 1;
/// The format number that the earliest versions of Tribune wrote. Their files differ only in how
/// check states are encoded.
const FORMAT_OF_FIRST_AGENTS: u32 = 2;
/// How long changed states wait, so that one write saves many. Registrations do not wait.
const STATES_WAIT: Duration = Duration::from_secs(1);
/// The wait after a failed save.
const RETRY: Duration = Duration::from_secs(5);
/// The file is rewritten once it has grown by this factor plus this many bytes.
const GROWTH_FACTOR: usize = 4;
const GROWTH_BYTES: usize = 1024 * 1024;

impl Journal {
    /// Adds a line. It is saved at the end of this step.
    pub fn put(&mut self, line: &Line) {
        if matches!(line, Line::ServiceGone(_) | Line::CheckGone(_)) {
            self.added_bytes = 0;
        }
        self.append(line);
    }

    /// Adds the line of a service or check. `is_new` is false if it replaces an earlier
    /// registration.
    pub fn put_registration(&mut self, line: &RegistrationLine<'_>, is_new: bool) {
        let bytes_before = self.lines.len();
        self.append(line);
        if is_new {
            self.added_bytes += self.lines.len() - bytes_before;
        }
    }

    fn append(&mut self, line: &impl Serialize) {
        if self.is_on {
            write_line(line, &mut self.lines);
            self.put += 1;
        }
    }

    /// Marks a check's state for the next save, which writes the state that the check has by then.
    pub fn put_state(&mut self, check: &CheckId) {
        if self.is_on {
            self.states.insert(check.clone());
        }
    }
}

/// Reads a file. Damage by a power cut is ignored: an incomplete last line, and an incomplete last
/// save. Other damage is an error.
pub(crate) fn read(bytes: &[u8]) -> Result<SavedRegistrations, RestoreError> {
    let mut persisted = SavedRegistrations::default();
    let complete_bytes = bytes
        .iter()
        .rposition(|byte| *byte == b'\n')
        .map_or(0, |at| at + 1);
    let body = bytes.get(..complete_bytes).unwrap_or_default();

    let mut offset: usize = 0;
    let mut parse: fn(&[u8]) -> _ = parse_line;
    for (number, text) in body.split_inclusive(|byte| *byte == b'\n').enumerate() {
        let begins_at = offset;
        offset += text.len();
        let text = text.strip_suffix(b"\n").unwrap_or(text);
        if text.is_empty() {
            continue;
        }
        let line = match parse(text) {
            Ok(line) => line,
            Err(_) if !is_saved_after(body, offset) => {
                persisted.torn_bytes = bytes.len() - begins_at;
                return Ok(persisted);
            }
            Err(error) => {
                return Err(RestoreError::Line {
                    line: number + 1,
                    why: error.to_string(),
                });
            }
        };
        if number == 0 && !matches!(line, Line::Registrations(_)) {
            return Err(RestoreError::Line {
                line: 1,
                why: "it does not state the format of the file".to_owned(),
            });
        }
        match line {
            Line::Registrations(FORMAT) => {}
            Line::Registrations(FORMAT_OF_FIRST_AGENTS) => parse = first_agents::parse_line,
            Line::Registrations(other) => return Err(RestoreError::Format(other)),
            Line::Saved(before) if before != begins_at => {
                let why = format!("{begins_at} bytes precede it, not {before}");
                return Err(RestoreError::Line {
                    line: number + 1,
                    why,
                });
            }
            Line::Saved(_) => {}
            Line::InheritsStatuses(inherits) => persisted.inherits_statuses = inherits,
            Line::Service(service) => {
                persisted
                    .services
                    .insert(service.definition.id.as_str().into(), *service);
            }
            Line::ServiceGone(id) => {
                persisted.services.remove(&id);
            }
            Line::Check(id, check) => {
                persisted.checks.insert(id, *check);
            }
            Line::CheckGone(id) => {
                persisted.checks.remove(&id);
                persisted.states.remove(&id);
            }
            Line::State(state) => {
                persisted.states.insert(state.check.clone(), state);
            }
        }
    }
    persisted.torn_bytes = bytes.len() - complete_bytes;
    Ok(persisted)
}

fn parse_line(text: &[u8]) -> serde_json::Result<Line> {
    serde_json::from_slice(text)
}

/// True if a later line confirms that everything before it was on disk.
fn is_saved_after(body: &[u8], from: usize) -> bool {
    let rest = body.get(from..).unwrap_or_default();
    let mut offset = from;
    for text in rest.split_inclusive(|byte| *byte == b'\n') {
        if matches!(serde_json::from_slice(text), Ok(Line::Saved(before)) if before == offset) {
            return true;
        }
        offset += text.len();
    }
    false
}

/// Saves new lines at once. If only check states have changed, the save waits for `STATES_WAIT`.
pub(crate) fn flush(state: &mut State) {
    let journal = &mut state.journal;
    let has_changes = !journal.lines.is_empty() || !journal.states.is_empty();
    if journal.under_way.is_some() || !has_changes {
        return;
    }
    if journal.lines.is_empty() {
        if state.schedule.timers.get(&Timer::Persist).is_none() {
            state
                .schedule
                .timers
                .set(Timer::Persist, state.now + STATES_WAIT);
        }
        return;
    }
    save(state);
}

/// Replaces the file with the current state in the next step.
pub(crate) fn rewrite_now(state: &mut State) {
    if state.journal.is_on {
        state.journal.can_append = false;
        // The rewrite counts as a change, so that a clean stop does not skip the save.
        state.journal.put += 1;
        state.schedule.timers.set(Timer::Persist, state.now);
    }
}

/// Saves everything that is not on disk yet.
pub(crate) fn save(state: &mut State) {
    if state.journal.under_way.is_some() {
        return;
    }
    state.schedule.timers.remove(&Timer::Persist);

    let mut bytes = Vec::new();
    write_line(&Line::Saved(state.journal.file_bytes), &mut bytes);
    bytes.append(&mut state.journal.lines);
    let states = std::mem::take(&mut state.journal.states);
    for line in states.iter().filter_map(|id| state_line(state, id)) {
        write_line(&line, &mut bytes);
    }
    if !states.is_empty() {
        state.journal.put += 1;
    }

    let journal = &state.journal;
    let live_bytes = journal.whole_bytes + journal.added_bytes;
    let is_grown = journal.file_bytes + bytes.len() > live_bytes * GROWTH_FACTOR + GROWTH_BYTES;
    let rewritten = if is_grown || !journal.can_append {
        Some(encode_whole_file(state))
    } else {
        None
    };

    let journal = &mut state.journal;
    journal.can_append = true;
    journal.under_way = Some(journal.put);
    let save = match rewritten {
        Some(whole) => {
            journal.file_bytes = whole.len();
            journal.whole_bytes = whole.len();
            journal.added_bytes = 0;
            Save::Replace(whole)
        }
        None => {
            journal.file_bytes += bytes.len();
            Save::Append(bytes)
        }
    };
    state.effects.push(Effect::Persist(save));
}

/// Handles the end of the save that was under way, and schedules a retry if it has failed.
pub(crate) fn on_persisted(state: &mut State, is_saved: bool) {
    let journal = &mut state.journal;
    let Some(put) = journal.under_way.take() else {
        return;
    };
    if is_saved {
        journal.saved = put;
        return;
    }
    // The file may contain a part of the failed save, so the retry rewrites the whole file.
    journal.can_append = false;
    state.schedule.timers.set(Timer::Persist, state.now + RETRY);
}

/// A save that replaces the whole file, or `None` if everything is certainly on disk already.
pub(crate) fn unsaved(state: &State) -> Option<Save> {
    let journal = &state.journal;
    let is_saved = journal.lines.is_empty()
        && journal.states.is_empty()
        && journal.under_way.is_none()
        && journal.saved == journal.put;
    if !journal.is_on || is_saved {
        return None;
    }
    Some(Save::Replace(encode_whole_file(state)))
}

fn encode_whole_file(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_line(&Line::Registrations(FORMAT), &mut bytes);
    if !matches!(state.inheritance, Inheritance::Complete) {
        write_line(&Line::InheritsStatuses(true), &mut bytes);
    }
    for service in state.services.values() {
        write_line(&RegistrationLine::Service(&service.persisted), &mut bytes);
    }
    for (id, check) in state.checks.by_id() {
        if !check.is_declared {
            write_line(&RegistrationLine::Check(id, &check.persisted), &mut bytes);
        }
        if let Some(line) = state_line(state, id) {
            write_line(&line, &mut bytes);
        }
    }
    write_line(&Line::Saved(bytes.len()), &mut bytes);
    bytes
}

fn state_line(state: &State, id: &CheckId) -> Option<Line> {
    let check = state.checks.get(id)?;
    let until = state
        .schedule
        .timers
        .get(&Timer::Ttl(id.clone()))
        .map(|at| {
            let since_start = u64::try_from(at.as_millis()).unwrap_or(u64::MAX);
            state.settings.wall_ms_at_zero.saturating_add(since_start)
        });

    // Do not save the last line of the output if it is a note about a proxy. The note is true only
    // now, and this state may be restored much later.
    let output = match check.row.output.rsplit_once('\n') {
        Some((without_note, _)) if check.history.had_note => without_note,
        _ => check.row.output.as_str(),
    };
    Some(Line::State(PersistedState {
        check: id.clone(),
        status: check.row.status.clone(),
        output: output.to_owned(),
        until_wall_ms: until,
    }))
}

fn write_line(line: &impl Serialize, out: &mut Vec<u8>) {
    let written = serde_json::to_writer(&mut *out, line);
    assert!(
        written.is_ok(),
        "a line encodes: its types have no failing serialiser"
    );

    out.push(b'\n');
}
