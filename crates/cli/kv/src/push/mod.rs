//! `kv push` writes a directory of files as the keys below a prefix, and `kv pull` does the
//! reverse.
//!
//! A push compares `values` (what the files contain) with `keys` (what the servers store), both by
//! their name relative to the prefix. The differences are its `edits`. It has the servers validate
//! them, shows them, asks for confirmation, and sends them in one atomic write. With `-wait`, it
//! then waits for the nodes that sync the keys to files or programs.
//!
//! With `-to` or `-percent` the push is *staged*: the servers roll it out to the nodes in steps.

mod folder;
pub mod steps;

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::json;
use tribune_api::json::Base64;
use tribune_api::kv::KvPair;
use tribune_api::push::{KeyEdit, PUSH_BYTES_MAX, PUSH_KEYS_MAX, Written};
use tribune_cli_base::message::escape_message;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_file_sync::folder::{Files, Folder, FolderError, Permissions};
use tribune_file_sync::folder_prefix;
use tribune_ordering::CollectOrdered as _;
use tribune_sorted::{SortedMap, SortedSet};

use self::folder::is_hidden;
use crate::applied::{self, TIMEOUT, WAIT};
use crate::difference::{self, Content, Difference, PREVIEW_MAX};
use crate::requests::{
    DRY_RUN, PUSH, Params, REASON, Requests, YES, confirm, count, failure, params, print_left_out,
    quoted, with_params,
};
use crate::{datacenters, syntax_checks};

pub const PUSH_COMMAND: Command = Command {
    name: "kv push",
    synopsis: "Writes a directory of files as keys, all or nothing",
    arguments: "[options] PREFIX DIR",
    help: "
Makes the keys below a prefix match the files in a directory. The command
checks the syntax of JSON, YAML, TOML, properties and HCL files, shows the
differences, and asks for confirmation. It then writes all keys atomically.
Hidden files and keys that are held as locks are skipped.

    $ {program} kv push -wait app/ ./app

For a staged rollout, use -to or -percent, so that some nodes get the new
values first. The rollout delivers the values to those nodes separately, while
the key/value store keeps the old ones until the last stage. Each stage waits
for its nodes to report success and pass their health checks. A failure rolls
the push back.

    $ {program} kv push -percent=10,50,100 -wait app/ ./app

The command exits with 2 if a node does not have the new values.
",
    flags: &[
        Flag::bool(
            "all",
            "Allow -delete with an empty directory, or with the prefix /.",
        ),
        Flag::bool(
            "all-datacenters",
            "With -wait: also wait for the datacenters that replicate the keys.",
        ),
        Flag::bool("check", "Check the syntax of files; true by default."),
        Flag::bool("delete", "Delete the keys that have no file."),
        DRY_RUN,
        Flag::text(
            "hold",
            "In a staged rollout, how long to wait after the nodes report success before looking \
             at their health checks; 15s by default.",
        ),
        Flag::text(
            "percent",
            "Roll out in stages to these percentages of the nodes, such as 10,50,100.",
        ),
        REASON,
        Flag::bool(
            "spread",
            "Split each file of a known format into one key for each value in it.",
        ),
        TIMEOUT,
        Flag::text(
            "to",
            "Roll out first to the nodes that match this filter expression, such as `Meta.zone == \
             \"a\"`.",
        ),
        WAIT,
        YES,
    ],
    word_rule: WordRule::FlagsAnywhere,
    run: Run::Flags(push),
    ..Command::FOR_SERVERS
};

pub const PULL_COMMAND: Command = Command {
    name: "kv pull",
    synopsis: "Writes the keys of a prefix as files",
    arguments: "[options] PREFIX DIR",
    help: "
Makes the files in a directory match the keys below a prefix. It shows the
difference and asks for confirmation. Keys and files with hidden names are
left out.

    $ {program} kv pull app/ ./app
",
    flags: &[
        Flag::bool("delete", "Delete the files that have no key."),
        DRY_RUN,
        YES,
    ],
    word_rule: WordRule::FlagsAnywhere,
    run: Run::Flags(pull),
    ..Command::FOR_SERVERS
};

/// Tells `wait_for_nodes` to wait for the newest values, instead of the values from a particular
/// write.
const NEWEST_VALUES: Option<Written> = None;

fn prefix_and_directory(flags: &Parsed) -> Result<(String, &Path), Failure> {
    match flags.words.as_slice() {
        [prefix, folder] if !prefix.is_empty() && !folder.is_empty() => {
            Ok((folder_prefix(prefix), Path::new(folder)))
        }
        _ => Err(Failure::with_usage(
            "Specify a prefix and a directory. The prefix / covers all keys",
        )),
    }
}

/// Reads the keys below `prefix`, except those that end in a slash or would be hidden files.
/// Returns them by their name relative to `prefix`, with the index of the response.
fn read_keys(
    requests: &Requests,
    prefix: &str,
) -> Result<(SortedMap<String, KvPair>, u64), Failure> {
    let (pairs, index) = requests.list(prefix)?;
    let mut keys = Vec::new();
    for pair in pairs {
        if let Some(name) = pair.key.strip_prefix(prefix)
            && !pair.key.ends_with('/')
            && !is_hidden(name)
        {
            keys.push((name.to_owned(), pair));
        }
    }
    Ok((keys.into_iter().collect(), index))
}

fn push(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (prefix, root) = prefix_and_directory(flags)?;
    check_wait(flags)?;
    let (mut values, hidden) = read_values(flags, root)?;
    let requests = Requests::new(console, flags)?;
    if flags.bool("all-datacenters") {
        datacenters::check(flags, &requests, &prefix)?;
    }

    let (mut keys, read_index) = read_keys(&requests, &prefix)?;
    print_left_out(console, "Hidden", hidden);
    let deletes = flags.bool("delete");
    // Note this before `remove_locked`: a directory is not empty just because its keys are locked.
    let has_files = !values.is_empty();
    let locked = remove_locked(&mut keys, &mut values, deletes);
    print_left_out(console, "Of a session", locked);
    let edits = needed_edits(&prefix, &values, &keys, deletes);
    if edits.iter().any(|edit| edit.delete) && !flags.bool("all") {
        refuse_sweeping_delete(&prefix, root, has_files)?;
    }

    let mut query = push_params(flags);
    let supports_cas = validate_and_detect_cas(flags, &requests, &prefix, &query, &edits)?;
    // `cas` makes the write fail if any key below the prefix has changed since we read it.
    if supports_cas {
        query.push(("cas", read_index.to_string()));
    }
    show_edits(console, &prefix, &edits, &keys);
    if !deletes {
        show_keys_without_file(console, &values, &keys);
    }

    let is_dry_run = flags.bool("dry-run");
    if edits.is_empty() {
        console.line("No differences");
        if is_dry_run {
            return Ok(());
        }
        // The keys already match the files, so there is nothing to write. `-wait` still waits for
        // the nodes, because they may not have applied those values yet.
        return wait_if_asked(console, flags, &requests, &prefix, NEWEST_VALUES, values);
    }
    if is_dry_run {
        return Ok(());
    }

    let question = format!("Write {}?", count(edits.len(), "key"));
    confirm(console, flags, &question)?;
    // A concurrent change to another key below the prefix normally fails the write, because it
    // outdates the diff that the user has confirmed. With `-yes` and without `-delete` it cannot
    // matter: nobody has confirmed a diff, and only keys with a local file are written.
    let tolerates_other_changes = flags.bool("yes") && !deletes;
    let edits_for_all_files = || {
        values
            .keys()
            .map(|name| edit_for(&prefix, name, &values, &keys))
            .collect()
    };
    let fallback = tolerates_other_changes.then_some(edits_for_all_files);
    let written = send(&requests, &prefix, &edits, query, fallback)?;
    if is_staged(flags) {
        return follow_staged_push(console, flags, &requests, &prefix, written, values);
    }
    let key_count = count(written.keys, "key");
    console.line(&format!("Wrote {key_count} at index {}", written.index));
    wait_if_asked(console, flags, &requests, &prefix, Some(written), values)
}

/// With `-wait`, waits until the nodes have the values from `written`, and then checks that the
/// stored keys still match `values`, the contents of the directory.
fn wait_if_asked(
    console: &mut Console,
    flags: &Parsed,
    requests: &Requests,
    prefix: &str,
    written: Option<Written>,
    values: Files,
) -> Result<(), Failure> {
    if !flags.bool("wait") {
        return Ok(());
    }
    wait_for_nodes(console, flags, requests, prefix, written)?;
    require_keys_match(requests, prefix, values, flags.bool("delete"))
}

/// Reads the directory `root`. Returns the values to write, and the names of the hidden files that
/// were skipped.
fn read_values(flags: &Parsed, root: &Path) -> Result<(Files, BTreeSet<String>), Failure> {
    let (files, hidden) =
        folder::read(root).map_err(|why| nothing_written(&escape_message(&why.to_string())))?;
    // This error is already escaped. Escaping it again would also escape the line breaks between
    // the invalid files.
    let values =
        files_to_values(flags, root, files).map_err(|why| nothing_written(&why.to_string()))?;
    Ok((values, hidden))
}

/// True if the flags ask to give the new values to one group of nodes after another.
fn is_staged(flags: &Parsed) -> bool {
    flags.text("to").is_some() || flags.text("percent").is_some()
}

/// Returns the query parameters with which the flags are passed on to the servers.
fn push_params(flags: &Parsed) -> Params {
    let mut query = params(flags, &["reason", "to", "percent", "hold"]);
    if is_staged(flags) {
        query.extend(params(flags, &["timeout"]));
    }
    query
}

/// Asks the servers to validate `edits` without writing them, so that the user is not asked to
/// confirm a write that the servers would refuse. Returns false if the servers are too old to
/// support dry runs, and hence the `cas` parameter.
fn validate_and_detect_cas(
    flags: &Parsed,
    requests: &Requests,
    prefix: &str,
    query: &Params,
    edits: &[KeyEdit],
) -> Result<bool, Failure> {
    // With `-yes`, the real write follows at once and validates the edits anyway. The dry run then
    // only probes the servers' version, so it leaves out the edits to avoid uploading them twice.
    let writes_without_prompt = flags.bool("yes") && !flags.bool("dry-run");
    let edits_to_check: &[KeyEdit] = if writes_without_prompt { &[] } else { edits };
    let response = requests.dry_run((PUSH, prefix), query, &json!(edits_to_check))?;
    Ok(response.is_some())
}

/// Prints that a staged push has begun. With `-wait`, waits for it to end, and then checks that the
/// stored keys match `values`.
fn follow_staged_push(
    console: &mut Console,
    flags: &Parsed,
    requests: &Requests,
    prefix: &str,
    begun: Written,
    values: Files,
) -> Result<(), Failure> {
    let push_id = begun.index;
    let key_count = count(begun.keys, "key");
    console.line(&format!("Began push {push_id} of {key_count} in steps"));
    console.line(&format!(
        "To stop and undo it: tribune kv steps -stop {prefix}"
    ));
    if !flags.bool("wait") {
        console.line(&format!("Follow it with: tribune kv steps -wait {prefix}"));
        return Ok(());
    }
    steps::follow(console, requests, prefix, push_id)?;
    if flags.bool("all-datacenters") {
        // `begun` has the index at which the staged push began, but the keys were written later, by
        // its last step. That index is not known here, so wait until the nodes have the newest
        // values.
        wait_for_nodes(console, flags, requests, prefix, NEWEST_VALUES)?;
    }
    require_keys_match(requests, prefix, values, flags.bool("delete"))
}

/// Removes the keys that a session has locked from both `keys` and `values`. Returns those among
/// them that `kv push` would otherwise have changed.
///
/// Current servers skip locked keys by themselves. They are still removed here, so that the diff
/// shown to the user omits them, and because older versions of Tribune would overwrite them.
fn remove_locked(
    keys: &mut SortedMap<String, KvPair>,
    values: &mut Files,
    deletes: bool,
) -> Vec<String> {
    let locked = keys.remove_if(|_, pair| !pair.session.is_empty());
    let mut changed = Vec::new();
    for (name, pair) in locked {
        let would_change = match values.remove(&name) {
            Some(value) => value != pair.value.0,
            None => deletes,
        };
        if would_change {
            changed.push(pair.key);
        }
    }
    changed
}

fn show_edits(
    console: &mut Console,
    prefix: &str,
    edits: &[KeyEdit],
    keys: &SortedMap<String, KvPair>,
) {
    let differences = edits.iter().map(|edit| Difference {
        name: &edit.key,
        before: keys.get(&edit.key[prefix.len()..]).map(Content::of_key),
        after: (!edit.delete).then_some(Content {
            value: &edit.value.0,
            flags: edit.flags,
        }),
    });
    difference::show(console, &differences.collect::<Vec<_>>(), PREVIEW_MAX);
}

fn show_keys_without_file(console: &mut Console, values: &Files, keys: &SortedMap<String, KvPair>) {
    let kept = keys
        .keys()
        .filter(|name| !values.contains_key(*name))
        .count();
    if kept > 0 {
        console.line(&format!(
            "Keeping {} without a file, because -delete is not given",
            count(kept, "key")
        ));
    }
}

/// Validates the flags that control waiting, before anything is written.
fn check_wait(flags: &Parsed) -> Result<(), Failure> {
    if flags.bool("all-datacenters") && !flags.bool("wait") {
        return Err(failure(
            "-all-datacenters needs -wait: kv_replication decides what is copied",
        ));
    }
    applied::timeout(flags).map(drop)
}

/// Waits until the nodes that sync the keys below `prefix` have the values from the write
/// `written`, or the newest values if it is `None`.
fn wait_for_nodes(
    console: &mut Console,
    flags: &Parsed,
    requests: &Requests,
    prefix: &str,
    written: Option<Written>,
) -> Result<(), Failure> {
    if flags.bool("all-datacenters") {
        datacenters::wait(console, flags, requests, prefix, written)
    } else {
        applied::wait(console, requests, prefix, written, applied::timeout(flags)?)
    }
}

/// Writes `edits` atomically. If `query` has a `cas` parameter, the write fails when someone else
/// has changed any key below `prefix` in the meantime. That also protects the keys of unchanged
/// files, without uploading them.
///
/// A caller that cares only about the keys for its own files passes `fallback`, which builds an
/// edit for every file. After a conflict, the write is retried once with those edits and without
/// `cas`. Each edit carries the index at which its key was last modified, so the retry still fails
/// if the key of any file has changed.
fn send(
    requests: &Requests,
    prefix: &str,
    edits: &[KeyEdit],
    mut query: Params,
    fallback: Option<impl FnOnce() -> Vec<KeyEdit>>,
) -> Result<Written, Failure> {
    let push =
        |edits: &[KeyEdit], query: &_| with_params(requests.client.kv().push(prefix, edits), query);
    requests.wait(async {
        match (push(edits, &query).await, fallback) {
            (Err(error), Some(fallback_edits)) if error.status() == Some(409) => {
                query.retain(|(name, _)| *name != "cas");
                push(&fallback_edits(), &query).await
            }
            (result, _) => result,
        }
    })
}

/// Refuses `-delete` with an empty directory or an empty prefix. Those are more likely to come from
/// a failed build or an empty variable than to be intended.
fn refuse_sweeping_delete(prefix: &str, root: &Path, has_files: bool) -> Result<(), Failure> {
    let why = if !has_files {
        format!(
            "{} has no files, so -delete would remove all keys of {}",
            root.display(),
            quoted(prefix)
        )
    } else if prefix.is_empty() {
        "with the prefix /, -delete would remove all other keys of the cluster".to_owned()
    } else {
        return Ok(());
    };
    Err(nothing_written(&escape_message(&format!(
        "{why}. If you mean that, pass -all"
    ))))
}

/// Builds the error for a push that was abandoned before it wrote anything. `why` is printed as it
/// is, so the caller must escape control characters in any key or file name that it contains.
fn nothing_written(why: &str) -> Failure {
    Failure::multiline(format!("Error! {why}\nNothing was written"))
}

/// Reads the keys below `prefix` again, and fails if they differ from `values`, the contents of the
/// directory that `kv push` has uploaded. A difference means that someone else has changed a key
/// since the upload.
///
/// We cannot leave this comparison to the servers. `kv push` normally sends them only the files
/// that have changed, so they do not know the whole directory.
fn require_keys_match(
    requests: &Requests,
    prefix: &str,
    mut values: Files,
    deletes: bool,
) -> Result<(), Failure> {
    let (mut keys, _index) = read_keys(requests, prefix)?;
    remove_locked(&mut keys, &mut values, deletes);
    let differing = needed_edits(prefix, &values, &keys, deletes);
    let Some(KeyEdit { key, .. }) = differing.first() else {
        return Ok(());
    };
    let why =
        format!("a later write has changed {key:?}, so the nodes no longer match the directory");
    Err(Failure {
        code: applied::EXIT_INCOMPLETE,
        ..failure(why)
    })
}

/// Why the files of a folder cannot become keys.
#[derive(Debug, thiserror::Error)]
enum ValuesError {
    #[error("a push can contain at most 10,000 keys and 16 MiB")]
    TooLarge,
    #[error("{}\n{advice}", errors.join("\n"))]
    InvalidFiles {
        errors: Vec<String>,
        advice: &'static str,
    },
}

/// Converts the files into the values to write, by key name relative to the prefix. Files of a
/// known format, such as JSON, have their syntax checked. With `-spread`, they are also split into
/// one key for each value.
fn files_to_values(flags: &Parsed, root: &Path, files: Files) -> Result<Files, ValuesError> {
    let checks_syntax = flags.text("check").is_none() || flags.bool("check");
    let mut values = Files::new();
    let mut total_bytes = 0;
    let mut errors = Vec::new();
    for (name, content) in files {
        let file_values = match syntax_checks::Format::of(&name) {
            Some((stem, format)) if flags.bool("spread") => format.spread(stem, &content),
            Some((_, format)) if checks_syntax => format
                .check(&content)
                .map(|()| vec![(name.clone(), content.to_vec())]),
            _ => Ok(vec![(name.clone(), content.to_vec())]),
        };
        total_bytes += file_values
            .iter()
            .flatten()
            .map(|(_, value)| value.len())
            .sum::<usize>();
        let added = file_values.and_then(|pairs| insert_new(&mut values, pairs));
        if let Err(why) = added {
            errors.push(escape_message(&format!(
                "{}: {why}",
                root.join(name).display()
            )));
        }
        if values.len() > PUSH_KEYS_MAX || total_bytes > PUSH_BYTES_MAX {
            return Err(ValuesError::TooLarge);
        }
    }
    let advice = if flags.bool("spread") {
        "To push such a file whole, leave out -spread and pass -check=false"
    } else {
        "If your program accepts such a file, pass -check=false"
    };
    if errors.is_empty() {
        Ok(values)
    } else {
        Err(ValuesError::InvalidFiles { errors, advice })
    }
}

/// Adds `pairs` to `values`, and fails at the first key that is already there.
fn insert_new(
    values: &mut Files,
    pairs: Vec<(String, Vec<u8>)>,
) -> Result<(), syntax_checks::FormatError> {
    for (key, value) in pairs {
        let replaced = values.insert(key.clone(), value.into());
        if replaced.is_some() {
            return Err(syntax_checks::FormatError::RepeatedKey(key));
        }
    }
    Ok(())
}

/// Returns the edits that make `keys` match `values`.
fn needed_edits(
    prefix: &str,
    values: &Files,
    keys: &SortedMap<String, KvPair>,
    deletes: bool,
) -> Vec<KeyEdit> {
    let names: SortedSet<&String> = if deletes {
        values.keys().chain(keys.keys()).collect()
    } else {
        values.keys().collect()
    };
    let differs = |name: &&String| values.get(*name) != keys.get(*name).map(|pair| &pair.value.0);
    names
        .into_iter()
        .filter(differs)
        .map(|name| edit_for(prefix, name, values, keys))
        .collect()
}

/// Returns the edit for one name. The edit applies only if the key has not changed since it was
/// read.
fn edit_for(prefix: &str, name: &str, values: &Files, keys: &SortedMap<String, KvPair>) -> KeyEdit {
    let new = values.get(name);
    let old = keys.get(name);
    KeyEdit {
        key: format!("{prefix}{name}"),
        value: Base64(new.cloned().unwrap_or_default()),
        flags: old.map_or(0, |pair| pair.flags),
        delete: new.is_none(),
        index: Some(old.map_or(0, |pair| pair.modify_index)),
    }
}

fn pull(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (prefix, root) = prefix_and_directory(flags)?;
    let requests = Requests::new(console, flags)?;
    let (keys, _) = read_keys(&requests, &prefix)?;
    if keys.is_empty() {
        return Err(failure(format!("No key exists below: {prefix}")));
    }
    // `kv pull -delete` removes each local file that has no matching key. The servers leave out the
    // keys that the token may not read, so their files would be removed by mistake. Require read
    // access to the whole prefix to prevent that.
    if flags.bool("delete") {
        requests.require_read(&prefix)?;
    }
    let values: Files = keys
        .into_iter()
        .map(|(name, pair)| (name, pair.value.0))
        .collect_map();
    tribune_file_sync::folder::check_names(&values).map_err(failure)?;
    let files = if root.exists() {
        let (files, _hidden) = folder::read(root).map_err(failure)?;
        files
    } else {
        Files::new()
    };
    // `kv pull -delete` deletes each local file that has no matching key in the KV store.
    let deletable: BTreeSet<String> = if flags.bool("delete") {
        files.keys().cloned().collect()
    } else {
        BTreeSet::new()
    };
    let kept = files
        .keys()
        .filter(|name| !deletable.contains(*name))
        .map(String::as_str);
    tribune_file_sync::folder::check_spellings(root, &values, kept).map_err(failure)?;

    let names: SortedSet<&String> = values.keys().chain(&deletable).collect();
    let comparisons = names.into_iter().map(|name| Difference {
        name,
        before: files.get(name).map(|value| Content::of_file(value)),
        after: values.get(name).map(|value| Content::of_file(value)),
    });
    let differences: Vec<_> = comparisons
        .filter(|file| file.before != file.after)
        .collect();
    difference::show(console, &differences, PREVIEW_MAX);
    if differences.is_empty() {
        console.line("No differences");
    } else if !flags.bool("dry-run") {
        let file_count = count(differences.len(), "file");
        confirm(console, flags, &format!("Write {file_count}?"))?;
        write_files(root, &values, &deletable).map_err(failure)?;
        console.line(&format!("Wrote {file_count} in {}", root.display()));
    }
    Ok(())
}

/// Writes `values` as files below `root`, and deletes the `deletable` files that have no value.
fn write_files(
    root: &Path,
    values: &Files,
    deletable: &BTreeSet<String>,
) -> Result<(), FolderError> {
    let mut folder = Folder::open(root, "-pull", Permissions::default())?;
    folder.lock()?;
    let written = folder
        .compare(values, deletable)
        .and_then(|changes| folder.apply(&changes));
    folder.finish();
    written
}
