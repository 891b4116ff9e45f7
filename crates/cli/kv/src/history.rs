//! `kv history` and `kv diff`: the past of keys.

use tribune_api::history::{KeyDiff, KeyVersion};
use tribune_cli_base::output::{FORMAT_FLAG, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, output};

use super::difference;
use super::requests::{KV, RECURSE, Requests, all_flags, failure, params, target};

pub const HISTORY: Command = Command {
    name: "kv history",
    synopsis: "Lists who changed keys, when and why",
    arguments: "[options] KEY_OR_PREFIX",
    help: "
Lists the versions of a key, or of the keys below a prefix, the newest first.

    $ {program} kv history app/port
    $ {program} kv history app/
",
    flags: &[
        Flag::count("before", "List only versions with a lower index."),
        FORMAT_FLAG,
        Flag::count("limit", "The maximum number of versions to list; 100 by default."),
        RECURSE,
    ],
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
        Flag::count("to", "Compare up to this index, instead of now."),
    ],
    run: Run::Flags(diff),
    ..Command::FOR_SERVERS
};

/// Of a longer value, a table shows only the size.
const VALUE_CHARS_MAX: usize = 40;

fn history(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let flags = &all_flags(&HISTORY, flags)?;
    let ((key, mut query), as_json) = (target(flags)?, wants_json(flags)?);
    query.extend(params(flags, &["before", "limit"]).into_iter().chain([("history", "".into())]));
    let requests = Requests::new(console, flags)?;
    requests.require_history()?;
    let versions: Vec<KeyVersion> = requests.get((KV, key), &query)?;
    if versions.is_empty() && !as_json {
        let hint = if key.ends_with('/') { "" } else { ". A prefix needs a trailing slash" };
        return Err(failure(format!("No history that the token may read for: {key}{hint}")));
    }
    output::show(console, as_json, &versions, |versions| {
        let head = ["Index", "Time", "Key", "Author", "Reason", "Value"].map(str::to_owned).into();
        table(&Vec::from_iter([head].into_iter().chain(versions.iter().map(row))))
    });
    Ok(())
}

fn row(version: &KeyVersion) -> Vec<String> {
    let time = version.time.and_then(|time| time.0);
    let time = time.map(|time| time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string());
    let value = match str::from_utf8(&version.value.0).map(str::trim_end) {
        _ if version.deleted => "(deleted)".to_owned(),
        _ if version.missing => "(not kept)".to_owned(),
        Ok(text) if text.chars().count() <= VALUE_CHARS_MAX => text.to_owned(),
        _ => format!("({} bytes)", version.value.0.len()),
    };
    let known = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
    let texts = [&time.unwrap_or_default(), &version.key, &version.author, &version.reason];
    [version.index.to_string()]
        .into_iter()
        .chain(texts.map(|it| known(it)))
        .chain([value])
        .collect()
}

fn diff(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let flags = &all_flags(&DIFF, flags)?;
    let ((key, mut query), as_json) = (target(flags)?, wants_json(flags)?);
    query.extend(params(flags, &["to"]));
    query.push(("diff", flags.text_or("index", "").to_owned()));
    let requests = Requests::new(console, flags)?;
    requests.require_history()?;
    let keys: Vec<KeyDiff> = requests.get((KV, key), &query)?;
    match keys.is_empty() {
        _ if as_json => output::json(console, &keys),
        true => console.line("No differences"),
        false => difference::show(console, &difference::of_keys(&keys), usize::MAX),
    }
    Ok(())
}
