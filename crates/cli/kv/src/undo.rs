//! `kv undo`: takes keys back to an earlier state, and names those that stay as they are.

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
    ALL, DRY_RUN, REASON, RECURSE, Requests, YES, confirm, count, decode, failure, params,
    print_left_out, with_params, write_target,
};

pub const COMMAND: Command = Command {
    name: "kv undo",
    synopsis: "Reverts keys to an earlier state",
    arguments: "[options] KEY_OR_PREFIX",
    help: "
Undoes the last change of a key or a prefix, or all changes after an index. It
shows the difference and asks for confirmation. If somebody changes the keys
meanwhile, nothing is written. Held locks stay as they are.

An undo is a change like any other, so a second one reverts the first. To go
further back, pass -index.

    $ {program} kv undo app/
    $ {program} kv undo -index=120 -wait app/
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
    let is_prefix = key.ends_with('/') || !target_params.is_empty();
    let requests = Requests::new(console, flags)?;
    requests.require_history()?;
    let past = KeyHistory {
        requests: &requests,
        key,
        target_params: &target_params,
    };
    // The servers refuse the undo if a key changes after the index `cas`. Read that index before
    // computing the diff that the user confirms, so that nothing else can be written than what the
    // user saw.
    let (versions, cas) = past.recent()?;
    if versions.is_empty() && !is_prefix {
        return Err(failure(format!(
            "No history for: {key}. A prefix needs a trailing slash"
        )));
    }
    describe_last_change(console, &past, &versions, flags.text("index"))?;
    let undo_params = [target_params.clone(), params(flags, &["index", "reason"])].concat();
    let dry_run_result = requests.dry_run((UNDO, key), &undo_params, &Value::Null)?;
    if dry_run_result.is_none()
        && flags.text("index").is_none()
        && requests.newest_rollout_state(key)? == Some(RolloutState::Undone)
    {
        return Err(failure(
            "a staged rollout has already been rolled back: pass -index",
        ));
    }
    let mut keys = past.diff(flags.text("index"), Vec::new())?;
    if is_prefix {
        let index = flags.text("index").and_then(|index| index.parse().ok());
        let index = index
            .or(versions.first().map(|last| last.index - 1))
            .unwrap_or(cas);
        print_left_out(
            console,
            "Without history",
            without_history(&requests, key, index, &keys)?,
        );
    }
    // The dry run lists the keys that the undo would really change. Any other key in `keys` is
    // locked by a session, so the servers skip it. Leave it out of the diff too.
    if let Some(changes) = dry_run_result.map(decode::<Vec<KeyDiff>>).transpose()? {
        let changed: BTreeSet<_> = changes.into_iter().map(|change| change.key).collect();
        let spared = keys.extract_if(.., |diff| !changed.contains(&diff.key));
        print_left_out(console, "Of a session", spared.map(|diff| diff.key));
    }
    let mut undone = None;
    if keys.is_empty() {
        console.line("No differences");
    } else {
        let reverted: Vec<_> = keys
            .iter()
            .map(|diff| Difference::of_key(diff).reversed())
            .collect();
        difference::show(console, &reverted, PREVIEW_MAX);
    }
    if !keys.is_empty() && !flags.bool("dry-run") {
        confirm(
            console,
            flags,
            &format!("Write {}?", count(keys.len(), "key")),
        )?;
        let undo = requests.client.kv().undo(key).option("cas", cas);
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

/// Prints the index, author and reason of the last change. It also warns if that change was itself
/// an undo, or if the history has dropped some of a rapid series of changes.
fn describe_last_change(
    console: &mut Console,
    past: &KeyHistory<'_>,
    versions: &[KeyVersion],
    index: Option<&str>,
) -> Result<(), Failure> {
    let Some(last) = versions.first() else {
        return Ok(());
    };
    if last.time.is_none() {
        let key = past.key;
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
        past.undo_note(versions)
    } else {
        None
    };
    for line in undo_note.iter().flat_map(|note| note.lines()) {
        console.line(line);
    }
    // These messages quote a key, which may contain line breaks. So they are not split into lines
    // like the warning above: `console.line` escapes the line breaks instead.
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
    differences: &[KeyDiff],
) -> Result<BTreeSet<String>, Failure> {
    let (pairs, _) = requests.list(prefix)?;
    let written = pairs.into_iter().filter(|pair| pair.modify_index > index);
    let mut keys: BTreeSet<_> = written.map(|pair| pair.key).collect();
    for known in differences {
        keys.remove(&known.key);
    }
    if !keys.is_empty() {
        let earlier = requests.wait(requests.client.kv().list(prefix).option("at", index))?;
        for known in &earlier {
            keys.remove(&known.key);
        }
    }
    Ok(keys)
}
