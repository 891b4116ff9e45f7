//! What an agent saves so that its registrations and check states survive a restart. Each change
//! appends a JSON line to the *journal*. Once that file has grown, the current state replaces it.
//! `registration_file` reads and writes the bytes, `restore` brings the registrations back at a
//! start, and `downtime` decides whether saved check results are still valid. `import` and
//! `first_agents` read what Consul and the earliest versions of Tribune saved.
//!
//! The journal requests one write at a time with `Effect::Persist`, and learns the result in
//! `on_persisted`. A change is on disk once the counter `saved` reaches the value that the counter
//! `put` had when the change was queued.
//! Invariant: each prefix of the file that ends with a whole line is an earlier state of the agent.

pub(crate) mod downtime;
mod first_agents;
pub mod import;
pub(crate) mod registration_file;
pub(crate) mod restore;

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
use crate::restart_state::registration_file::{REGISTRATIONS_FILE, Save};
use crate::service::PersistedService;
use crate::state::State;
use crate::timers::timer_queue::Timer;

/// The format of the file.
const FORMAT: u32 = 1;
/// The format number that the earliest versions of Tribune wrote. Format numbers are only labels,
/// and this one is older than `FORMAT` although it is higher. The agent still reads such files,
/// which differ only in how check states are encoded. A future format must therefore not reuse this
/// number.
const FORMAT_OF_FIRST_AGENTS: u32 = 2;
/// How long a changed check status waits before it is saved to disk, so that one write can save
/// many of them. Registrations are saved without delay.
const STATES_WAIT: Duration = Duration::from_secs(1);
/// The wait after a failed save. A new registration or deregistration starts a save sooner.
const RETRY: Duration = Duration::from_secs(5);
/// The journal file is compacted once it is larger than `GROWTH_FACTOR` times its live data, plus
/// `GROWTH_BYTES`.
const GROWTH_FACTOR: usize = 4;
const GROWTH_BYTES: usize = 1024 * 1024;

/// One JSON line of the journal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Line {
    /// The header: the first line of the file, which gives the version of its format.
    Registrations(u32),
    /// A marker at the start of each batch of appended lines, and at the end of a rewritten file.
    /// The number is the marker's own byte offset, and all bytes before it were written completely.
    /// When the agent loads the file, it thus knows that damage before a marker is real corruption,
    /// and not just an interrupted write.
    Saved(usize),
    Service(Box<PersistedService>),
    /// A service was deregistered.
    ServiceGone(ServiceId),
    Check(CheckId, Box<PersistedCheck>),
    /// A check was deregistered.
    CheckGone(CheckId),
    /// The status and output of a check.
    State(PersistedState),
    /// True while this agent is taking over from a Consul agent: the checks have been imported, but
    /// their last statuses have yet to be copied from the catalog.
    InheritsStatuses(bool),
}

/// A borrowed form of the `Service` and `Check` variants of [`Line`]. It serializes to the same
/// JSON, and avoids a clone.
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

/// Buffers the changes of services, checks and check statuses until they are written to the agent's
/// data directory.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// True if changes are saved to disk. It is false if the agent has no data directory in which
    /// to save them.
    pub is_on: bool,
    /// The encoded lines that wait for the next save.
    lines: Vec<u8>,
    /// The checks whose status or output is to be written with the next save.
    changed_checks: SortedSet<CheckId>,
    /// The check statuses that were loaded from disk when the agent started. Each is kept here
    /// until its check is registered.
    pub restored: SortedMap<CheckId, PersistedState>,
    /// The number of changes queued for the journal so far, whether written or not. Each queued
    /// line counts as one change, and so does a requested rewrite. Check statuses count only when a
    /// save encodes them, all together as one change.
    pub put: u64,
    /// How many changes to the agent's services and checks have been written to disk. When this
    /// equals the counter `put` above, no queued change is left to write.
    pub saved: u64,
    /// How many of the changes queued so far will be on disk once the current write to the file
    /// succeeds. `None` if no write is in progress.
    changes_being_saved: Option<u64>,
    size: FileSize,
    /// False if the next save must rewrite the whole file, as at the start and after a failure.
    can_append: bool,
}

/// The length of the journal file, and an estimate of how much of it is live data.
#[derive(Debug, Default)]
struct FileSize {
    /// The length of the file, including a write that is in progress.
    bytes: usize,
    /// The length of the file right after it was last rewritten from scratch.
    rewritten_bytes: usize,
    /// The bytes appended for new services and checks since the file was last rewritten. A rewrite
    /// would keep that data, so this growth is no reason for one. A deregistration resets the
    /// count, because it may have made some of the data obsolete.
    added_bytes: usize,
}

impl FileSize {
    fn after_rewrite(bytes: usize) -> FileSize {
        FileSize {
            bytes,
            rewritten_bytes: bytes,
            added_bytes: 0,
        }
    }

    /// True if appending `batch` would make the file much larger than its live data.
    fn is_too_long_with(&self, batch: &[u8]) -> bool {
        let live_bytes = self.rewritten_bytes + self.added_bytes;
        self.bytes + batch.len() > live_bytes * GROWTH_FACTOR + GROWTH_BYTES
    }
}

/// The decoded contents of the journal.
#[derive(Debug, Default)]
pub(crate) struct SavedRegistrations {
    pub services: SortedMap<ServiceId, PersistedService>,
    pub checks: SortedMap<CheckId, PersistedCheck>,
    pub states: SortedMap<CheckId, PersistedState>,
    pub inherits_statuses: bool,
    /// The number of bytes at the end of the file that were ignored, because a crash left the last
    /// write incomplete.
    pub torn_bytes: usize,
}

/// Why the journal of saved registrations cannot be used.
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
    /// The saved registrations are valid, but a service or check in the agent's configuration files
    /// is not.
    #[error("{0}")]
    Declared(RequestError),
}

impl Journal {
    /// Queues a line for the journal file. The write is requested once the agent has handled its
    /// current input, unless another write is still in progress.
    pub fn put(&mut self, line: &Line) {
        if matches!(line, Line::ServiceGone(_) | Line::CheckGone(_)) {
            self.size.added_bytes = 0;
        }
        self.append(line);
    }

    /// Queues the registration of a service or check for the journal file. `is_new` is false if it
    /// replaces an earlier registration with the same id.
    pub fn put_registration(&mut self, line: &RegistrationLine<'_>, is_new: bool) {
        let bytes_before = self.lines.len();
        self.append(line);
        if is_new {
            self.size.added_bytes += self.lines.len() - bytes_before;
        }
    }

    /// True while a write to the file is in progress.
    fn is_saving(&self) -> bool {
        self.changes_being_saved.is_some()
    }

    /// Counts one more change that is queued, but not on disk yet.
    fn count_change(&mut self) {
        self.put += 1;
    }

    fn append(&mut self, line: &impl Serialize) {
        if self.is_on {
            write_line(line, &mut self.lines);
            self.count_change();
        }
    }

    /// Marks a check's state for the next save, which writes the state that the check has by then.
    pub fn put_state(&mut self, check: &CheckId) {
        if self.is_on {
            self.changed_checks.insert(check.clone());
        }
    }
}

/// Parses the file in which the agent saves its services and checks. Damage within the last batch
/// of appended lines is ignored, because a power cut can cause it. Damage anywhere else is an
/// error.
pub(crate) fn read(bytes: &[u8]) -> Result<SavedRegistrations, RestoreError> {
    let mut persisted = SavedRegistrations::default();
    let complete_bytes = bytes
        .iter()
        .rposition(|byte| *byte == b'\n')
        .map_or(0, |last_newline| last_newline + 1);
    let complete_lines = bytes.get(..complete_bytes).unwrap_or_default();

    let mut line_end: usize = 0;
    // The first line states the format of the file, which may call for another parser.
    let mut parse: fn(&[u8]) -> _ = parse_line;
    let lines = complete_lines.split_inclusive(|byte| *byte == b'\n');
    for (index, text) in lines.enumerate() {
        let line_start = line_end;
        line_end += text.len();
        let text = text.strip_suffix(b"\n").unwrap_or(text);
        if text.is_empty() {
            continue;
        }
        let damaged = |why: String| RestoreError::Line {
            line: index + 1,
            why,
        };
        let line = match parse(text) {
            Ok(line) => line,
            Err(error) if has_saved_marker_after(complete_lines, line_end) => {
                return Err(damaged(error.to_string()));
            }
            Err(_) => {
                persisted.torn_bytes = bytes.len() - line_start;
                return Ok(persisted);
            }
        };
        if index == 0 && !matches!(line, Line::Registrations(_)) {
            let why = "it does not state the format of the file".to_owned();
            return Err(damaged(why));
        }
        match line {
            Line::Registrations(FORMAT) => {}
            Line::Registrations(FORMAT_OF_FIRST_AGENTS) => parse = first_agents::parse_line,
            Line::Registrations(other) => return Err(RestoreError::Format(other)),
            Line::Saved(stated_offset) if stated_offset != line_start => {
                let why = format!("{line_start} bytes precede it, not {stated_offset}");
                return Err(damaged(why));
            }
            change => replay(change, &mut persisted),
        }
    }
    persisted.torn_bytes = bytes.len() - complete_bytes;
    Ok(persisted)
}

/// Applies the change that a line records.
fn replay(line: Line, persisted: &mut SavedRegistrations) {
    match line {
        Line::Registrations(_) | Line::Saved(_) => {}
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

fn parse_line(text: &[u8]) -> serde_json::Result<Line> {
    serde_json::from_slice(text)
}

/// True if `body` has a valid `Line::Saved` marker at or after the offset `from`. A marker proves
/// that all bytes before it were synced, so damage before `from` cannot come from an interrupted
/// write.
fn has_saved_marker_after(body: &[u8], from: usize) -> bool {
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

/// Starts to write pending registrations and deregistrations to disk. If only check statuses have
/// changed, the write is delayed by `STATES_WAIT`, so that more of them can be batched.
pub(crate) fn flush(state: &mut State) {
    let journal = &state.journal;
    let has_changes = !journal.lines.is_empty() || !journal.changed_checks.is_empty();
    if journal.is_saving() || !has_changes {
        return;
    }
    let has_registration_changes = !journal.lines.is_empty();
    if has_registration_changes {
        // API clients wait until their registrations and deregistrations are saved.
        save(state);
        return;
    }
    let timers = &mut state.schedule.timers;
    if timers.get(&Timer::Persist).is_none() {
        timers.set(Timer::Persist, state.now + STATES_WAIT);
    }
}

/// Schedules an immediate rewrite of the journal file, which replaces its content with the agent's
/// current services and checks.
pub(crate) fn rewrite_now(state: &mut State) {
    if state.journal.is_on {
        state.journal.can_append = false;
        // The file with the agent's saved services and checks is rewritten when the timer below
        // fires. Count that pending rewrite as an unsaved change, so that the file is also written
        // if the agent stops before then.
        state.journal.count_change();
        state.schedule.timers.set(Timer::Persist, state.now);
    }
}

/// Saves everything that is not on disk yet.
pub(crate) fn save(state: &mut State) {
    if state.journal.is_saving() {
        return;
    }
    state.schedule.timers.remove(&Timer::Persist);

    let batch = take_batch(state);
    let must_rewrite = state.journal.size.is_too_long_with(&batch) || !state.journal.can_append;
    let save = if must_rewrite {
        let whole_file = encode_whole_file(state);
        state.journal.size = FileSize::after_rewrite(whole_file.len());
        Save::Replace(whole_file)
    } else {
        state.journal.size.bytes += batch.len();
        Save::Append(batch)
    };
    // Assume that the save succeeds. If it fails, `on_persisted` takes this back.
    state.journal.can_append = true;
    state.journal.changes_being_saved = Some(state.journal.put);
    state.effects.push(Effect::Persist(save));
}

/// Takes all queued changes out of the journal, and encodes them as a batch to append to the file.
fn take_batch(state: &mut State) -> Vec<u8> {
    let mut batch = Vec::new();
    write_line(&Line::Saved(state.journal.size.bytes), &mut batch);
    batch.append(&mut state.journal.lines);
    let changed_checks = std::mem::take(&mut state.journal.changed_checks);
    for line in changed_checks
        .iter()
        .filter_map(|id| check_state_line(state, id))
    {
        write_line(&line, &mut batch);
    }
    if !changed_checks.is_empty() {
        // The changed check statuses are in `batch`, but not on disk yet. Count them as an unsaved
        // change. If writing `batch` fails, the agent then still knows that it has something to
        // save before it stops.
        state.journal.count_change();
    }
    batch
}

/// Handles the end of the save that was under way, and schedules a retry if it has failed.
pub(crate) fn on_persisted(state: &mut State, is_saved: bool) {
    let journal = &mut state.journal;
    let Some(changes) = journal.changes_being_saved.take() else {
        return;
    };
    if is_saved {
        journal.saved = changes;
        return;
    }
    // The file may contain a part of the failed save, so the retry rewrites the whole file.
    journal.can_append = false;
    state.schedule.timers.set(Timer::Persist, state.now + RETRY);
}

/// Returns the complete new content of the journal file, for a last write before the agent stops.
/// Returns `None` if everything is certainly on disk already.
pub(crate) fn unsaved(state: &State) -> Option<Save> {
    let journal = &state.journal;
    let is_all_on_disk = journal.lines.is_empty()
        && journal.changed_checks.is_empty()
        && !journal.is_saving()
        && journal.saved == journal.put;
    if !journal.is_on || is_all_on_disk {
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
        // A check from the configuration files is read from there at the next start.
        if !check.is_declared {
            write_line(&RegistrationLine::Check(id, &check.persisted), &mut bytes);
        }
        if let Some(line) = check_state_line(state, id) {
            write_line(&line, &mut bytes);
        }
    }
    write_line(&Line::Saved(bytes.len()), &mut bytes);
    bytes
}

/// Returns the line that saves a check's current state, or `None` if the check is gone.
fn check_state_line(state: &State, id: &CheckId) -> Option<Line> {
    let check = state.checks.get(id)?;
    let until_wall_ms = state
        .schedule
        .timers
        .get(&Timer::Ttl(id.clone()))
        .map(|at| {
            let since_start = u64::try_from(at.as_millis()).unwrap_or(u64::MAX);
            state.settings.wall_ms_at_zero.saturating_add(since_start)
        });

    // A mesh proxy's check may have a note on its last line that says what is wrong with the proxy.
    // Do not save that note, because it may be false by the time the agent restarts.
    let output = match check.row.output.rsplit_once('\n') {
        Some((without_note, _)) if check.history.had_note => without_note,
        _ => check.row.output.as_str(),
    };
    Some(Line::State(PersistedState {
        check: id.clone(),
        status: check.row.status.clone(),
        output: output.to_owned(),
        until_wall_ms,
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
