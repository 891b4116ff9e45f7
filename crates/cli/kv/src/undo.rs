//! `kv undo`: takes keys back to an earlier state, and names those that stay as they are.

use std::collections::BTreeSet;

use serde_json::Value;
use tribune_api::history::{KeyDiff, KeyVersion};
use tribune_api::push::RolloutState;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use super::applied::{self, TIMEOUT, WAIT};
use super::difference::{self, SHORT};
use super::requests::{
    ALL, DRY_RUN, KV, REASON, RECURSE, Requests, YES, all_flags, confirm, count, failure, left_out,
    params, with_params, written_target,
};

pub const COMMAND: Command = Command {
    name: "kv undo",
    synopsis: "Reverts keys to an earlier state",
    arguments: "[options] KEY_OR_PREFIX",
    help: "
Undoes the last change of a key or a prefix, or all changes after an index. It
shows the difference and asks for confirmation. If somebody changes the keys
meanwhile, nothing is written. An undo is a change like any other: you can
undo it.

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
    run: Run::Flags(undo),
    ..Command::FOR_SERVERS
};

const UNDO: &str = "/v1/kv-undo/";

fn undo(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let flags = &all_flags(&COMMAND, flags)?;
    let ((key, of_target), timeout) = (written_target(flags)?, applied::timeout(flags)?);
    let is_prefix = key.ends_with('/') || !of_target.is_empty();
    let requests = Requests::new(console, flags)?;
    requests.require_history()?;
    let last = [of_target.clone(), vec![("history", String::new()), ("limit", "1".to_owned())]];
    // Nothing may change after this index, which is before the difference is read.
    let (last, cas) = requests.get_with_index::<Vec<KeyVersion>>((KV, key), &last.concat())?;
    match last.first() {
        Some(KeyVersion { time: None, .. }) => {
            let why = "see `tribune kv limits`";
            return Err(failure(format!("The history has no change of {key}: {why}")));
        }
        Some(KeyVersion { index, author, reason, .. }) => {
            console.line(&format!("The last change is at index {index}, by {author}: {reason:?}"));
        }
        None if is_prefix => {}
        None => {
            return Err(failure(format!("No history for: {key}. A prefix needs a trailing slash")));
        }
    }
    let of_undo = [of_target.clone(), params(flags, &["index", "reason"])].concat();
    let has_rules = requests.dry_run((UNDO, key), &of_undo, &Value::Null)?;
    if !has_rules
        && flags.text("index").is_none()
        && requests.newest_push(key)? == Some(RolloutState::Undone)
    {
        return Err(failure("a staged rollout has already been rolled back: pass -index"));
    }
    let query = [of_target, vec![("diff", flags.text_or("index", "").to_owned())]].concat();
    let mut keys: Vec<KeyDiff> = requests.get((KV, key), &query)?;
    if is_prefix {
        let index = flags.text("index").and_then(|index| index.parse().ok());
        let index = index.or(last.first().map(|last| last.index - 1)).unwrap_or(cas);
        left_out(console, "Without history", without_history(&requests, key, index, &keys)?);
        let is_held =
            |it: &mut KeyDiff| it.before.iter().chain(&it.after).any(|it| !it.session.is_empty());
        left_out(console, "Of a session", keys.extract_if(.., is_held).map(|it| it.key));
    }
    let mut undone = None;
    if keys.is_empty() {
        console.line("No differences");
    } else {
        let back = difference::of_keys(&keys).into_iter().map(|(key, old, new)| (key, new, old));
        difference::show(console, &Vec::from_iter(back), SHORT);
    }
    if !keys.is_empty() && !flags.bool("dry-run") {
        confirm(console, flags, &format!("Write {}?", count(keys.len(), "key")))?;
        let undo = requests.client.kv().undo(key).option("cas", cas);
        let written = requests.wait(with_params(undo, &of_undo))?;
        console.line(&format!("Wrote {} at index {}", count(written.keys, "key"), written.index));
        undone = Some(written);
    }
    match flags.bool("wait") && !flags.bool("dry-run") {
        true => applied::wait(console, &requests, key, undone, timeout),
        false => Ok(()),
    }
}

/// The keys that were written after an index, and that the history knows nothing of.
fn without_history(
    requests: &Requests,
    prefix: &str,
    index: u64,
    differences: &[KeyDiff],
) -> Result<BTreeSet<String>, Failure> {
    let written = requests.list(prefix)?.0.into_iter().filter(|pair| pair.modify_index > index);
    let mut keys = BTreeSet::from_iter(written.map(|pair| pair.key));
    differences.iter().for_each(|known| _ = keys.remove(&known.key));
    if !keys.is_empty() {
        let earlier = requests.wait(requests.client.kv().list(prefix).option("at", index))?;
        earlier.iter().for_each(|known| _ = keys.remove(&known.key));
    }
    Ok(keys)
}
