//! `kv push` and `kv pull`: a folder of files as a prefix of keys.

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

use super::applied::{self, TIMEOUT, WAIT};
use super::difference::{self, Content, Difference, SHORT};
use super::folder::{self, is_hidden};
use super::requests::{
    DRY_RUN, PUSH, Params, REASON, Requests, YES, confirm, count, failure, left_out, params,
    quoted, with_params,
};
use super::{datacenters, formats, steps};

pub const PUSH_COMMAND: Command = Command {
    name: "kv push",
    synopsis: "Writes a directory of files as keys, all or nothing",
    arguments: "[options] PREFIX DIR",
    help: "
Makes the keys below a prefix match the files in a directory. It checks the
syntax of JSON, YAML, TOML, properties and HCL files, shows the difference,
asks for confirmation, and writes all keys at one index. Hidden files and held
locks are left out.

With -to or -percent, some nodes get the new values first. Each step waits for
their reports and health checks, and a failure undoes the push. The last step
writes the keys. It exits with 2 if a node does not have the new values.

    $ {program} kv push -wait app/ ./app
    $ {program} kv push -percent=10,50,100 -wait app/ ./app
",
    flags: &[
        Flag::bool(
            "all",
            "Allow -delete with an empty directory, or with the prefix /.",
        ),
        Flag::bool(
            "all-datacenters",
            "With -wait, also wait for the datacenters that copy the keys.",
        ),
        Flag::bool("check", "Check the syntax of files; true by default."),
        Flag::bool("delete", "Delete the keys that have no file."),
        DRY_RUN,
        Flag::text(
            "hold",
            "How long to wait between a step's reports and its health checks; 15s by default.",
        ),
        Flag::text(
            "percent",
            "Roll out in stages to these percentages of the nodes, such as 10,50,100.",
        ),
        REASON,
        Flag::bool(
            "spread",
            "Write one key for each value in a file of a known format.",
        ),
        TIMEOUT,
        Flag::text(
            "to",
            "Roll out first to the nodes that match a filter, such as 'Meta.zone == \"a\"'.",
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

fn arguments(flags: &Parsed) -> Result<(String, &Path), Failure> {
    match flags.words.as_slice() {
        [prefix, folder] if !prefix.is_empty() && !folder.is_empty() => {
            Ok((folder_prefix(prefix), Path::new(folder)))
        }
        _ => Err(Failure::with_usage(
            "Specify a prefix and a directory. The prefix / covers all keys",
        )),
    }
}

/// The keys that can be files by their names after the prefix, and the index of the prefix.
fn read_keys(
    requests: &Requests,
    prefix: &str,
) -> Result<(SortedMap<String, KvPair>, u64), Failure> {
    let named = |pair: KvPair| Some((pair.key.strip_prefix(prefix)?.to_owned(), pair));
    let (pairs, index) = requests.list(prefix)?;
    let keys = pairs
        .into_iter()
        .filter(|pair| !pair.key.ends_with('/'))
        .filter_map(named);
    Ok((keys.filter(|(name, _)| !is_hidden(name)).collect(), index))
}

fn push(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (prefix, root) = arguments(flags)?;
    check_wait(flags)?;
    let is_in_steps = flags.text("to").or(flags.text("percent")).is_some();
    let (files, hidden) =
        folder::read(root).map_err(|why| nothing_written(&escape_message(&why.to_string())))?;
    // This error has a line for each file, and `values` has escaped each of them.
    let mut values = values(flags, root, files).map_err(|why| nothing_written(&why.to_string()))?;
    let requests = Requests::new(console, flags)?;
    if flags.bool("all-datacenters") {
        datacenters::check(flags, &requests, &prefix)?;
    }
    let (mut keys, index) = read_keys(&requests, &prefix)?;
    left_out(console, "Hidden", hidden);
    let deletes = flags.bool("delete");
    let has_files = !values.is_empty();
    left_out(
        console,
        "Of a session",
        remove_held(&mut keys, &mut values, deletes),
    );
    let edits = edits(&prefix, &values, &keys, deletes);
    if edits.iter().any(|edit| edit.delete) && !flags.bool("all") {
        refuse_sweeping_delete(&prefix, root, has_files)?;
    }
    let mut query = params(flags, &["reason", "to", "percent", "hold"]);
    query.extend(
        params(flags, &["timeout"])
            .into_iter()
            .filter(|_| is_in_steps),
    );
    // Nobody is asked with -yes, so the edits need not travel twice.
    let tried = if flags.bool("yes") && !flags.bool("dry-run") {
        &[][..]
    } else {
        &edits
    };
    if requests
        .dry_run((PUSH, &prefix), &query, &json!(tried))?
        .is_some()
    {
        query.push(("cas", index.to_string()));
    }
    show_edits(console, &prefix, &edits, &keys);
    let kept = keys
        .keys()
        .filter(|name| !values.contains_key(*name))
        .count();
    if kept > 0 && !deletes {
        console.line(&format!(
            "Without a file, and kept without -delete: {}",
            count(kept, "key")
        ));
    }
    let mut pushed = None;
    if edits.is_empty() {
        console.line("No differences");
    } else if !flags.bool("dry-run") {
        confirm(
            console,
            flags,
            &format!("Write {}?", count(edits.len(), "key")),
        )?;
        // If nobody has approved a difference, keys that have no file may change at any time.
        let is_blind = flags.bool("yes") && !deletes;
        let all = || {
            values
                .keys()
                .map(|name| edit(&prefix, name, &values, &keys))
                .collect()
        };
        let written = send(&requests, &prefix, &edits, query, is_blind.then_some(all))?;
        let keys = count(written.keys, "key");
        if is_in_steps {
            console.line(&format!("Began push {} of {keys} in steps", written.index));
            console.line(&format!(
                "To stop and undo it: tribune kv steps -stop {prefix}"
            ));
            if flags.bool("wait") {
                steps::follow(console, &requests, &prefix, written.index)?;
                if flags.bool("all-datacenters") {
                    wait(console, flags, &requests, &prefix, None)?;
                }
                return require_values(&requests, &prefix, values, deletes);
            }
            console.line(&format!("Follow it with: tribune kv steps -wait {prefix}"));
            return Ok(());
        }
        console.line(&format!("Wrote {keys} at index {}", written.index));
        pushed = Some(written);
    }
    if flags.bool("wait") && !flags.bool("dry-run") {
        wait(console, flags, &requests, &prefix, pushed)?;
        require_values(&requests, &prefix, values, deletes)?;
    }
    Ok(())
}

/// Takes held locks out of a push, and returns those that it would have changed. The servers leave
/// them alone too, but the difference must not show them, and earlier servers would write them.
fn remove_held(
    keys: &mut SortedMap<String, KvPair>,
    values: &mut Files,
    deletes: bool,
) -> Vec<String> {
    let held = keys.remove_if(|_, pair| !pair.session.is_empty());
    let differs = |(name, pair): &(String, KvPair)| {
        values
            .remove(name)
            .map_or(deletes, |value| value != pair.value.0)
    };
    held.filter(differs).map(|(_, pair)| pair.key).collect()
}

fn show_edits(
    console: &mut Console,
    prefix: &str,
    edits: &[KeyEdit],
    keys: &SortedMap<String, KvPair>,
) {
    let shown = edits.iter().map(|edit| Difference {
        name: &edit.key,
        before: keys.get(&edit.key[prefix.len()..]).map(Content::of_key),
        after: (!edit.delete).then_some(Content {
            value: &edit.value.0,
            flags: edit.flags,
        }),
    });
    difference::show(console, &Vec::from_iter(shown), SHORT);
}

/// Refuses a mistake in the flags of the wait, before anything is written.
fn check_wait(flags: &Parsed) -> Result<(), Failure> {
    if flags.bool("all-datacenters") && !flags.bool("wait") {
        return Err(failure(
            "-all-datacenters needs -wait: kv_replication decides what is copied",
        ));
    }
    applied::timeout(flags).map(drop)
}

fn wait(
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

/// After a conflict, `fallback` gives edits that are sent without the condition on the prefix.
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
            (Err(error), Some(all)) if error.status() == Some(409) => {
                query.retain(|(name, _)| *name != "cas");
                push(&all(), &query).await
            }
            (result, _) => result,
        }
    })
}

/// Both are more likely a failed build or an empty variable than intended.
fn refuse_sweeping_delete(prefix: &str, root: &Path, has_files: bool) -> Result<(), Failure> {
    let why = match (has_files, prefix.is_empty()) {
        (false, _) => format!(
            "{} has no files, so -delete would remove all keys of {}",
            root.display(),
            quoted(prefix)
        ),
        (_, true) => {
            "with the prefix /, -delete would remove all other keys of the cluster".to_owned()
        }
        _ => return Ok(()),
    };
    Err(nothing_written(&escape_message(&format!(
        "{why}. If you mean that, pass -all"
    ))))
}

/// `why` may have several lines, so any names in it must already be escaped.
fn nothing_written(why: &str) -> Failure {
    Failure::multiline(format!("Error! {why}\nNothing was written"))
}

/// The servers know only the keys that a push has changed, and not the rest of its folder.
fn require_values(
    requests: &Requests,
    prefix: &str,
    mut values: Files,
    deletes: bool,
) -> Result<(), Failure> {
    let mut keys = read_keys(requests, prefix)?.0;
    remove_held(&mut keys, &mut values, deletes);
    let differing = edits(prefix, &values, &keys, deletes);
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

/// The values of a folder by their names.
fn values(flags: &Parsed, root: &Path, files: Files) -> Result<Files, ValuesError> {
    let checks = flags.text("check").is_none() || flags.bool("check");
    let mut values = Files::new();
    let mut bytes = 0;
    let mut errors = Vec::new();
    for (name, content) in files {
        let found = match formats::Format::of(&name) {
            Some((stem, format)) if flags.bool("spread") => format.spread(stem, &content),
            Some((_, format)) if checks => format
                .check(&content)
                .map(|()| vec![(name.clone(), content.to_vec())]),
            _ => Ok(vec![(name.clone(), content.to_vec())]),
        };
        bytes += found
            .iter()
            .flatten()
            .map(|(_, value)| value.len())
            .sum::<usize>();
        let added = found.and_then(|all| {
            all.into_iter().try_for_each(|(key, value)| {
                match values.insert(key.clone(), value.into()) {
                    Some(_) => Err(formats::FormatError::RepeatedKey(key)),
                    None => Ok(()),
                }
            })
        });
        if let Err(why) = added {
            errors.push(escape_message(&format!(
                "{}: {why}",
                root.join(name).display()
            )));
        }
        if values.len() > PUSH_KEYS_MAX || bytes > PUSH_BYTES_MAX {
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

fn edits(
    prefix: &str,
    values: &Files,
    keys: &SortedMap<String, KvPair>,
    deletes: bool,
) -> Vec<KeyEdit> {
    let deleted = keys.keys().filter(|_| deletes);
    let names: SortedSet<&String> = values.keys().chain(deleted).collect();
    let differs = |name: &&String| values.get(*name) != keys.get(*name).map(|pair| &pair.value.0);
    names
        .into_iter()
        .filter(differs)
        .map(|name| edit(prefix, name, values, keys))
        .collect()
}

/// It needs its key to be as it was read.
fn edit(prefix: &str, name: &str, values: &Files, keys: &SortedMap<String, KvPair>) -> KeyEdit {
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
    let (prefix, root) = arguments(flags)?;
    let requests = Requests::new(console, flags)?;
    let (keys, _) = read_keys(&requests, &prefix)?;
    if keys.is_empty() {
        return Err(failure(format!("No key exists below: {prefix}")));
    }
    if flags.bool("delete") {
        requests.require_read(&prefix)?;
    }
    let values: Files = keys
        .into_iter()
        .map(|(name, pair)| (name, pair.value.0))
        .collect_map();
    tribune_file_sync::folder::check_names(&values).map_err(failure)?;
    let files = if root.exists() {
        folder::read(root).map_err(failure)?.0
    } else {
        Files::new()
    };
    let old: BTreeSet<String> = files
        .keys()
        .filter(|_| flags.bool("delete"))
        .cloned()
        .collect();
    let kept = files
        .keys()
        .filter(|name| !old.contains(*name))
        .map(String::as_str);
    tribune_file_sync::folder::check_spellings(root, &values, kept).map_err(failure)?;
    let names: SortedSet<&String> = values.keys().chain(&old).collect();
    let shown = names.into_iter().map(|name| Difference {
        name,
        before: files.get(name).map(|value| Content::of_file(value)),
        after: values.get(name).map(|value| Content::of_file(value)),
    });
    let shown: Vec<_> = shown.filter(|file| file.before != file.after).collect();
    difference::show(console, &shown, SHORT);
    if shown.is_empty() {
        console.line("No differences");
    } else if !flags.bool("dry-run") {
        confirm(
            console,
            flags,
            &format!("Write {}?", count(shown.len(), "file")),
        )?;
        write_files(root, &values, &old).map_err(failure)?;
        console.line(&format!(
            "Wrote {} in {}",
            count(shown.len(), "file"),
            root.display()
        ));
    }
    Ok(())
}

fn write_files(root: &Path, values: &Files, old: &BTreeSet<String>) -> Result<(), FolderError> {
    let mut folder = Folder::open(root, "-pull", Permissions::default())?;
    folder.lock()?;
    let written = folder
        .compare(values, old)
        .and_then(|changes| folder.apply(&changes));
    folder.finish();
    written
}
