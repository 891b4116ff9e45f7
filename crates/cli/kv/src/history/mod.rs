//! `kv history` lists the earlier versions of keys, and `kv diff` compares them.

pub(crate) mod loss;
pub(crate) mod notes;

use tribune_api::history::KeyVersion;
use tribune_cli_base::output::{FORMAT_FLAG, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule, output};

use self::notes::{KeyHistory, burst_notes, burst_start};
use super::difference::{self, Difference};
use super::requests::{KV, RECURSE, Requests, failure, params, target};

pub const HISTORY: Command = Command {
    name: "kv history",
    synopsis: "Lists who changed keys, when and why",
    arguments: "[options] KEY_OR_PREFIX",
    help: "
Lists the versions of a key, or of all keys below a prefix, newest first. If
any version has flags, the last column shows them.

    $ {program} kv history app/port
    $ {program} kv history app/
",
    flags: &[
        Flag::count("before", "List only the versions from before this index."),
        FORMAT_FLAG,
        Flag::count(
            "limit",
            "The maximum number of versions to list; 100 by default.",
        ),
        RECURSE,
    ],
    word_rule: WordRule::FlagsAnywhere,
    run: Run::Flags(history),
    ..Command::FOR_SERVERS
};

pub const DIFF: Command = Command {
    name: "kv diff",
    synopsis: "Shows how keys have changed",
    arguments: "[options] KEY_OR_PREFIX",
    help: "
Shows the last change of a key or a prefix, or all changes since an index.

    $ {program} kv diff app/
    $ {program} kv diff -index=120 -to=125 app/port
",
    flags: &[
        FORMAT_FLAG,
        Flag::count("index", "Compare with the keys as they were at this index."),
        RECURSE,
        Flag::count(
            "to",
            "Compare with the keys as they were at this later index, instead of the current keys.",
        ),
    ],
    word_rule: WordRule::FlagsAnywhere,
    run: Run::Flags(diff),
    ..Command::FOR_SERVERS
};

/// The table shows a value up to this length. For a longer value, it shows only the size.
const VALUE_CHARS_MAX: usize = 40;

fn history(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (key, mut query) = target(flags)?;
    let as_json = wants_json(flags)?;
    query.extend(params(flags, &["before", "limit"]));
    query.push(("history", String::new()));
    let requests = Requests::new(console, flags)?;
    requests.require_history()?;
    let versions: Vec<KeyVersion> = requests.get((KV, key), &query)?;
    if versions.is_empty() && !as_json {
        let hint = if key.ends_with('/') {
            ""
        } else {
            ". A prefix needs a trailing slash"
        };
        return Err(failure(format!(
            "No history that the token may read for: {key}{hint}"
        )));
    }
    output::show(console, as_json, &versions, |versions| {
        history_table(versions)
    });
    Ok(())
}

fn history_table(versions: &[KeyVersion]) -> String {
    let head = ["Index", "Time", "Key", "Author", "Reason", "Value", "Flags"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    rows.extend(versions.iter().map(|version| table_row(versions, version)));
    if versions.iter().all(|version| version.flags == 0) {
        // The last column, with the flags, would only show zeros.
        for row in &mut rows {
            row.pop();
        }
    }
    table(&rows)
}

/// Returns the cells for `version`, which is one of `versions`.
fn table_row(versions: &[KeyVersion], version: &KeyVersion) -> Vec<String> {
    let time = version.time.and_then(|time| time.0);
    let time = time.map(|time| time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string());
    let or_dash = |text: &str| {
        if text.is_empty() {
            "-".to_owned()
        } else {
            text.to_owned()
        }
    };
    // The record of a write in the KV history includes the value that the write overwrote. So the
    // history may know an old value even though it has dropped the record of the write that set
    // that value. Such a version has no time and no reason, so show an explanation in place of the
    // reason. One cause is a burst of many writes to a key, of which the history keeps only a few.
    let reason = match &time {
        Some(_) => &version.reason,
        None if burst_start(versions, version).is_some() => {
            "(burst shortened: changes were dropped)"
        }
        None => "(only its value is in the history)",
    };
    let flags = if version.deleted || version.missing {
        "-".to_owned()
    } else {
        version.flags.to_string()
    };
    vec![
        version.index.to_string(),
        or_dash(time.as_deref().unwrap_or_default()),
        version.key.clone(),
        author(version).to_owned(),
        or_dash(reason),
        value_cell(version),
        flags,
    ]
}

/// Returns the value of a version if it is a short text, and otherwise a remark about it.
fn value_cell(version: &KeyVersion) -> String {
    if version.deleted {
        return "(deleted)".to_owned();
    }
    if version.missing {
        return "(not kept)".to_owned();
    }
    let bytes = &version.value.0;
    match str::from_utf8(bytes).map(str::trim_end) {
        Ok(text) if text.chars().count() <= VALUE_CHARS_MAX => text.to_owned(),
        _ => format!("({} bytes)", bytes.len()),
    }
}

/// Returns who wrote a version, or a remark if that is not known.
pub(crate) fn author(version: &KeyVersion) -> &str {
    match &version.time {
        None => "(not kept)",
        Some(_) if version.author.is_empty() => "(unknown)",
        Some(_) => &version.author,
    }
}

fn diff(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (key, target_params) = target(flags)?;
    let as_json = wants_json(flags)?;
    let requests = Requests::new(console, flags)?;
    requests.require_history()?;
    let key_history = KeyHistory {
        requests: &requests,
        key,
        target_params: &target_params,
    };
    let index = flags.text("index");
    if !as_json {
        // When a key is written many times in quick succession, its history keeps only the first
        // and the last few writes. Warn the user if some values are missing for that reason. This
        // is only a hint, so a failure to read the history is ignored.
        let (versions, _) = key_history.recent().unwrap_or_default();
        for note in burst_notes(&versions, index) {
            console.error(&note);
        }
    }
    let keys = key_history.diff(index, params(flags, &["to"]))?;
    if as_json {
        output::json(console, &keys);
    } else if keys.is_empty() {
        console.line("No differences");
    } else {
        let differences: Vec<_> = keys.iter().map(Difference::of_key).collect();
        let no_limit = usize::MAX;
        difference::show(console, &differences, no_limit);
    }
    Ok(())
}
