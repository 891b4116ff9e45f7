//! `kv undo`: takes keys back to an earlier state, and names those that stay as they are.

use std::collections::BTreeSet;

use serde_json::Value;
use tribune_api::history::{KeyDiff, KeyVersion};
use tribune_api::push::RolloutState;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};

use super::applied::{self, TIMEOUT, WAIT};
use super::difference::{self, Difference, SHORT};
use super::history::author;
use super::history::notes::{Past, burst_notes};
use super::requests::{
    ALL, DRY_RUN, REASON, RECURSE, Requests, YES, confirm, count, decode, failure, left_out,
    params, with_params, written_target,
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
    let (key, of_target) = written_target(flags)?;
    let timeout = applied::timeout(flags)?;
    let is_prefix = key.ends_with('/') || !of_target.is_empty();
    let requests = Requests::new(console, flags)?;
    requests.require_history()?;
    let past = Past {
        requests: &requests,
        key,
        of_target: &of_target,
    };
    // Nothing may change after this index, which is before the difference is read.
    let (versions, cas) = past.recent()?;
    if versions.is_empty() && !is_prefix {
        return Err(failure(format!(
            "No history for: {key}. A prefix needs a trailing slash"
        )));
    }
    introduce(console, &past, &versions, flags.text("index"))?;
    let of_undo = [of_target.clone(), params(flags, &["index", "reason"])].concat();
    let tried = requests.dry_run((UNDO, key), &of_undo, &Value::Null)?;
    if tried.is_none()
        && flags.text("index").is_none()
        && requests.newest_push(key)? == Some(RolloutState::Undone)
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
        left_out(
            console,
            "Without history",
            without_history(&requests, key, index, &keys)?,
        );
    }
    // The servers decide which keys stay as they are.
    if let Some(changes) = tried.map(decode::<Vec<KeyDiff>>).transpose()? {
        let changed: BTreeSet<_> = changes.into_iter().map(|change| change.key).collect();
        let spared = keys.extract_if(.., |diff| !changed.contains(&diff.key));
        left_out(console, "Of a session", spared.map(|diff| diff.key));
    }
    let mut undone = None;
    if keys.is_empty() {
        console.line("No differences");
    } else {
        let back = keys.iter().map(|diff| Difference::of_key(diff).reversed());
        difference::show(console, &Vec::from_iter(back), SHORT);
    }
    if !keys.is_empty() && !flags.bool("dry-run") {
        confirm(
            console,
            flags,
            &format!("Write {}?", count(keys.len(), "key")),
        )?;
        let undo = requests.client.kv().undo(key).option("cas", cas);
        let written = requests.wait(with_params(undo, &of_undo))?;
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

/// Says what the last change was, and what the difference will not show.
fn introduce(
    console: &mut Console,
    past: &Past<'_>,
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
    // These notes may quote a key, so their line breaks are escaped and not split at.
    for note in burst_notes(versions, index) {
        console.line(&note);
    }
    Ok(())
}

/// The keys that were written after an index, and that the history knows nothing of.
fn without_history(
    requests: &Requests,
    prefix: &str,
    index: u64,
    differences: &[KeyDiff],
) -> Result<BTreeSet<String>, Failure> {
    let written = requests
        .list(prefix)?
        .0
        .into_iter()
        .filter(|pair| pair.modify_index > index);
    let mut keys: BTreeSet<_> = written.map(|pair| pair.key).collect();
    differences
        .iter()
        .for_each(|known| _ = keys.remove(&known.key));
    if !keys.is_empty() {
        let earlier = requests.wait(requests.client.kv().list(prefix).option("at", index))?;
        earlier.iter().for_each(|known| _ = keys.remove(&known.key));
    }
    Ok(keys)
}
