//! `kv undo`: takes keys back to an earlier state, and names those that stay as they are.
//!
//! The command reads the history, asks the servers for a dry run, shows the difference, and writes
//! after confirmation. Keys that have no history, or that a session has locked, are left out.

use std::collections::BTreeSet;

use serde_json::Value;
use tribune_api::history::{KeyDiff, KeyVersion};
use tribune_api::push::RolloutState;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};

use super::applied::{self, TIMEOUT, WAIT};
use super::difference::{self, Difference, PREVIEW_MAX};
use super::history::author;
use super::history::notes::{KeyHistory, burst_notes};
use super::requests::{
    ALL, DRY_RUN, Params, REASON, RECURSE, Requests, YES, confirm, count, decode, failure, params,
    print_left_out, with_params, write_target,
};

pub const COMMAND: Command = Command {
    name: "kv undo",
    synopsis: "Reverts keys to an earlier state",
    arguments: "[options] KEY_OR_PREFIX",
    help: "
Undoes the last change to a key or a prefix, or all changes after an index.
The command shows the differences and asks for confirmation. If somebody
changes the keys in the meantime, nothing is written. Keys that are held as
locks stay as they are.

    $ {program} kv undo app/
    $ {program} kv undo -index=120 -wait app/

An undo is a change like any other, so a second undo reverts the first. To go
further back, pass an index from `{program} kv history` as -index.
",
    flags: &[
        ALL,
        DRY_RUN,
        Flag::count("index", "Go back to the keys as they were at this index."),
        REASON,
        RECURSE,
        TIMEOUT,
        WAIT,
        YES,
    ],
    word_rule: WordRule::FlagsAnywhere,
    run: Run::Flags(undo),
    ..Command::FOR_SERVERS
};

const UNDO: &str = "/v1/kv-undo/";

fn undo(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (key, target_params) = write_target(flags)?;
    let timeout = applied::timeout(flags)?;
    let index_flag = flags.text("index");
    // The only parameter that `target_params` can hold is `recurse`.
    let is_recursive = !target_params.is_empty();
    let is_prefix = key.ends_with('/') || is_recursive;
    let requests = Requests::new(console, flags)?;
    requests.require_history()?;
    let history = KeyHistory {
        requests: &requests,
        key,
        target_params: &target_params,
    };
    // The servers refuse the undo if a key changes after the index `cas_index`. Read that index
    // before computing the diff that the user confirms, so that nothing else can be written than
    // what the user saw.
    let (versions, cas_index) = history.recent()?;
    if versions.is_empty() && !is_prefix {
        return Err(failure(format!(
            "No history for: {key}. A prefix needs a trailing slash"
        )));
    }
    describe_last_change(console, &history, &versions, index_flag)?;
    let undo_params = [target_params.clone(), params(flags, &["index", "reason"])].concat();
    let server_preview = preview(&requests, key, &undo_params, index_flag)?;
    // The changes since the state that the undo will restore.
    let mut diffs = history.diff(index_flag, Params::new())?;
    if is_prefix {
        // A prefix without any history has nothing to go back to, so it stays as it is now.
        let target_index = index_to_restore(index_flag, &versions).unwrap_or(cas_index);
        let unrevertable = without_history(&requests, key, target_index, &diffs)?;
        print_left_out(console, "Without history", unrevertable);
    }
    if let Some(result) = server_preview {
        let changes: Vec<KeyDiff> = decode(result)?;
        leave_out_locked_keys(console, &mut diffs, changes);
    }
    show_reverted(console, &diffs);

    let mut undone = None;
    if !diffs.is_empty() && !flags.bool("dry-run") {
        let question = format!("Write {}?", count(diffs.len(), "key"));
        confirm(console, flags, &question)?;
        let undo = requests.client.kv().undo(key).option("cas", cas_index);
        let written = requests.wait(with_params(undo, &undo_params))?;
        console.line(&format!(
            "Wrote {} at index {}",
            count(written.keys, "key"),
            written.index
        ));
        undone = Some(written);
    }
    if flags.bool("wait") && !flags.bool("dry-run") {
        applied::wait(console, &requests, key, undone, timeout)
    } else {
        Ok(())
    }
}

/// Has the servers check the undo and list its changes, without writing. This is needed even
/// without `-dry-run`, because it shows which keys a session has locked. Returns `None` if the
/// servers are too old for a dry run.
///
/// An undo without `-index` is refused if the last staged rollout of the keys was rolled back,
/// because it would revert the wrong change. Older servers do not check that, so this function does
/// it for them.
fn preview(
    requests: &Requests,
    key: &str,
    undo_params: &Params,
    index_flag: Option<&str>,
) -> Result<Option<Value>, Failure> {
    let changes = requests.dry_run((UNDO, key), undo_params, &Value::Null)?;
    if changes.is_none() && index_flag.is_none() {
        refuse_after_rollback(requests, key)?;
    }
    Ok(changes)
}

/// Returns the index to which the undo goes back: that of `-index`, or else the one just before the
/// last change. Returns `None` if there is neither.
fn index_to_restore(index_flag: Option<&str>, versions: &[KeyVersion]) -> Option<u64> {
    let given_index = index_flag.and_then(|index| index.parse().ok());
    let before_last_change = versions.first().map(|last| last.index - 1);
    given_index.or(before_last_change)
}

/// Fails if the newest staged rollout of `key` has been rolled back. The user probably wants to
/// revert the rollout, but an undo without `-index` would revert the rollback or another change.
fn refuse_after_rollback(requests: &Requests, key: &str) -> Result<(), Failure> {
    if requests.newest_rollout_state(key)? == Some(RolloutState::Undone) {
        return Err(failure(
            "a staged rollout has already been rolled back: pass -index",
        ));
    }
    Ok(())
}

/// Removes the keys that a session has locked from `diffs`, and prints their names. An undo skips
/// those keys, so they are missing from the servers' `dry_run`.
fn leave_out_locked_keys(console: &mut Console, diffs: &mut Vec<KeyDiff>, dry_run: Vec<KeyDiff>) {
    let changed: BTreeSet<_> = dry_run.into_iter().map(|change| change.key).collect();
    let locked = diffs.extract_if(.., |diff| !changed.contains(&diff.key));
    print_left_out(console, "Of a session", locked.map(|diff| diff.key));
}

/// Shows what the undo would write, which is the reverse of `diffs`.
fn show_reverted(console: &mut Console, diffs: &[KeyDiff]) {
    if diffs.is_empty() {
        console.line("No differences");
        return;
    }
    let reverted: Vec<_> = diffs
        .iter()
        .map(|diff| Difference::of_key(diff).reversed())
        .collect();
    difference::show(console, &reverted, PREVIEW_MAX);
}

/// Prints the index, author and reason of the last change, which the user is about to undo.
///
/// It also warns in two cases where the undo may not go back as far as the user expects. The last
/// change may itself have been an undo, or it may be just one of many writes in quick succession.
///
/// Fails if the history lists the newest version, but lacks the change that wrote it. Such a
/// version has no `time`.
fn describe_last_change(
    console: &mut Console,
    history: &KeyHistory<'_>,
    versions: &[KeyVersion],
    index: Option<&str>,
) -> Result<(), Failure> {
    let Some(last) = versions.first() else {
        return Ok(());
    };
    let is_recorded_change = last.time.is_some();
    if !is_recorded_change {
        let key = history.key;
        return Err(failure(format!(
            "The history has no change of {key}: see `tribune kv limits`"
        )));
    }
    let reason = if last.reason.is_empty() {
        String::new()
    } else {
        format!(": {:?}", last.reason)
    };
    console.line(&format!(
        "The last change is at index {}, by {}{reason}",
        last.index,
        author(last)
    ));
    let undo_note = if index.is_none() {
        history.undo_note(versions)
    } else {
        None
    };
    // `console.line` escapes line breaks, so print this multi-line warning one line at a time.
    for line in undo_note.iter().flat_map(|note| note.lines()) {
        console.line(line);
    }
    // These notes warn that the history has dropped some of a key's rapid changes. They quote the
    // key, which may contain line breaks. So print each note with a single call to `console.line`,
    // which escapes them.
    for note in burst_notes(versions, index) {
        console.line(&note);
    }
    Ok(())
}

/// Returns the keys that were written after `index` but have no history, so that an undo cannot
/// revert them.
fn without_history(
    requests: &Requests,
    prefix: &str,
    index: u64,
    diffs: &[KeyDiff],
) -> Result<BTreeSet<String>, Failure> {
    let (pairs, _) = requests.list(prefix)?;
    let written = pairs.into_iter().filter(|pair| pair.modify_index > index);
    let mut keys: BTreeSet<_> = written.map(|pair| pair.key).collect();
    // We are looking for keys that have no history of earlier values. `diffs` was computed from
    // that history, so a key in `diffs` is not one of them.
    for diff in diffs {
        keys.remove(&diff.key);
    }
    if !keys.is_empty() {
        // A key that was rewritten with the same value shows no difference either. It does have a
        // history, so the servers can still return it as it was at `index`.
        let earlier = requests.wait(requests.client.kv().list(prefix).option("at", index))?;
        for pair in &earlier {
            keys.remove(&pair.key);
        }
    }
    Ok(keys)
}
