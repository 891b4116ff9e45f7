//! `kv limits` and `kv purge`: what the history keeps.

use serde_json::Value;
use tribune_api::history::HistoryLimits;
use tribune_api::push::Written;
use tribune_cli_base::input::one_word;
use tribune_cli_base::output::{FORMAT_FLAG, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, output};

use super::requests::{
    ALL, RECURSE, Requests, YES, all_flags, confirm, count, failure, params, written_target,
};
use super::{datacenters, without_slash};

pub const LIMITS: Command = Command {
    name: "kv limits",
    synopsis: "Shows or sets how much history is kept",
    arguments: "[options] [PREFIX]",
    help: "
Shows the history limits, or sets them for a prefix. The longest matching
prefix applies. Without a prefix they are for all other keys, and -bytes
limits the whole history. History beyond a new limit is dropped. To erase the
history of all keys, -history=0 needs -all.

    $ {program} kv limits
    $ {program} kv limits -history=0 secrets/
    $ {program} kv limits -history=100 -age=8760h app/
",
    flags: &[
        Flag::text("age", "How long a change is kept, such as 720h."),
        ALL,
        Flag::count("bytes", "The memory limit for the history of the prefix."),
        FORMAT_FLAG,
        Flag::count("history", "How many changes to keep for each key; 0 keeps none."),
        Flag::bool("reset", "Remove the limits of the prefix."),
    ],
    run: Run::Flags(limits),
    ..Command::FOR_SERVERS
};

pub const PURGE: Command = Command {
    name: "kv purge",
    synopsis: "Removes old values from the history",
    arguments: "[options] KEY_OR_PREFIX",
    help: "
Removes the old values of a key or a prefix from the history, such as a
password that was written by mistake. The current values, and who changed
them when, stay. Existing backups are not changed.

    $ {program} kv purge app/password
",
    flags: &[ALL, RECURSE, YES],
    run: Run::Flags(purge),
    ..Command::FOR_SERVERS
};

fn limits(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let flags = &all_flags(&LIMITS, flags)?;
    let path = ("/v1/kv-limits/", without_slash(one_word(&flags.words)?.unwrap_or_default()));
    let (mut query, as_json) = (params(flags, &["age", "bytes", "history"]), wants_json(flags)?);
    let writes = flags.bool("reset") || !query.is_empty();
    if writes && !flags.words.is_empty() {
        written_target(flags)?;
    }
    // Only this needs the parameter, which agents of an earlier version refuse.
    if flags.bool("all") && flags.text("history") == Some("0") {
        query.push(("all", String::new()));
    }
    let requests = Requests::new(console, flags)?;
    match (flags.bool("reset"), query.is_empty()) {
        (true, false) => return Err(failure("-reset takes no limits")),
        (true, true) => requests.send("DELETE", path, &query, &Value::Null)?,
        (false, false) => requests.send("PUT", path, &query, &Value::Null)?,
        (false, true) => true,
    };
    let all: Vec<HistoryLimits> = requests.get(path, &Vec::new())?;
    output::show(console, as_json, &all, |all| {
        let row = |HistoryLimits { prefix, history, age, bytes, used_bytes }: &HistoryLimits| {
            let prefix = if prefix.is_empty() { "(all)".to_owned() } else { prefix.clone() };
            vec![
                prefix,
                history.to_string(),
                age.clone(),
                bytes.to_string(),
                used_bytes.to_string(),
            ]
        };
        let head = ["Prefix", "History", "Age", "Bytes", "Used"].map(str::to_owned).into();
        table(&Vec::from_iter([head].into_iter().chain(all.iter().map(row))))
    });
    if flags.text("history") == Some("0") {
        datacenters::warn_of_unreached(console, &requests, path.1);
    }
    Ok(())
}

fn purge(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let flags = &all_flags(&PURGE, flags)?;
    let (key, query) = written_target(flags)?;
    confirm(console, flags, &format!("Remove the old values of {key:?} permanently?"))?;
    let requests = Requests::new(console, flags)?;
    let purged: Written = requests.send("PUT", ("/v1/kv-purge/", key), &query, &Value::Null)?;
    if purged.keys == 0 && query.is_empty() && !key.ends_with('/') {
        console.line(&format!("{key} has no old values. A prefix needs a trailing slash"));
    } else {
        console.line(&format!("Purged the old values of {}", count(purged.keys, "key")));
    }
    datacenters::warn_of_unreached(console, &requests, key);
    Ok(())
}
