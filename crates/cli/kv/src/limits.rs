//! `kv limits` sets how much history is kept, and `kv purge` removes old values from it.

use serde_json::Value;
use tribune_api::history::HistoryLimits;
use tribune_api::push::Written;
use tribune_cli_base::input::one_word;
use tribune_cli_base::output::{FORMAT_FLAG, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule, output};

use super::history::loss;
use super::requests::{
    ALL, Params, RECURSE, Requests, YES, confirm, count, failure, params, quoted, write_target,
};
use super::{datacenters, without_slash};

pub const LIMITS: Command = Command {
    name: "kv limits",
    synopsis: "Shows or sets how much history is kept",
    arguments: "[options] [PREFIX]",
    help: "
Shows or sets how much history the key/value store keeps. Give a prefix to set
the limits for its keys; the longest matching prefix applies. History that
exceeds a new limit is deleted.

    $ {program} kv limits
    $ {program} kv limits -history=0 secrets/
    $ {program} kv limits -history=100 -age=8760h app/

With -all, you set the limits for keys whose prefix has no limits of its own.
In that case, -bytes limits the size of the whole history.

    $ {program} kv limits -age=720h -all

Always give a prefix or -all when you set limits, so that an empty shell
variable cannot change the limits of all keys by accident. Leaving out both is
deprecated: the command warns and assumes -all, but refuses limits that would
delete any existing version.
",
    flags: &[
        Flag::text("age", "How long a change is kept, such as 720h."),
        ALL,
        Flag::count("bytes", "The memory limit for the history of the prefix."),
        FORMAT_FLAG,
        Flag::count(
            "history",
            "How many changes to keep for each key; 0 keeps none.",
        ),
        Flag::bool("reset", "Remove the limits of the prefix."),
    ],
    word_rule: WordRule::FlagsAnywhere,
    run: Run::Flags(limits),
    ..Command::FOR_SERVERS
};

pub const PURGE: Command = Command {
    name: "kv purge",
    synopsis: "Removes old values from the history",
    arguments: "[options] KEY_OR_PREFIX",
    help: "
Removes the old values of a key or a prefix from the history. Use it if, for
example, a password was written by mistake. The current values stay, and so
does the record of who changed them and when. Existing backups are not
changed.

    $ {program} kv purge app/password
",
    flags: &[ALL, RECURSE, YES],
    word_rule: WordRule::FlagsAnywhere,
    run: Run::Flags(purge),
    ..Command::FOR_SERVERS
};

const ROUTE: &str = "/v1/kv-limits/";

fn limits(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let prefix = without_slash(one_word(&flags.words)?.unwrap_or_default());
    let path = (ROUTE, prefix);
    let mut query = params(flags, &["age", "bytes", "history"]);
    let as_json = wants_json(flags)?;
    let resets = flags.bool("reset");
    let has_new_limits = !query.is_empty();
    let changes_limits = resets || has_new_limits;
    let turns_history_off = flags.text("history") == Some("0");
    if changes_limits {
        validate_prefix(flags)?;
    }
    // The agent asks for the parameter `all` as a confirmation before it turns off the history of
    // all keys, because that erases every old value. Do not send the parameter with any other
    // change of the limits, because agents that run older versions of Tribune refuse it.
    if flags.bool("all") && turns_history_off {
        query.push(("all", String::new()));
    }
    let requests = Requests::new(console, flags)?;
    if resets && has_new_limits {
        return Err(failure("-reset takes no limits"));
    }

    if changes_limits {
        let lacks_target = flags.words.is_empty() && !flags.bool("all");
        if lacks_target {
            allow_missing_prefix(console, flags, &requests)?;
        }
        let method = if resets { "DELETE" } else { "PUT" };
        requests.send::<bool>(method, path, &query, &Value::Null)?;
    }

    let in_effect: Vec<HistoryLimits> = requests.get(path, &Params::new())?;
    output::show(console, as_json, &in_effect, |limits| limits_table(limits));
    if turns_history_off {
        // Turning the history off erases the old values of keys, just as `kv purge` does. Other
        // datacenters replicate the keys, so warn about each one that may still have the old
        // values.
        datacenters::warn_of_unreached(console, &requests, prefix);
    }
    Ok(())
}

/// Fails if a prefix is given, but is empty or is combined with `-all`. A missing prefix is left to
/// `allow_missing_prefix`.
fn validate_prefix(flags: &Parsed) -> Result<(), Failure> {
    if flags.words.is_empty() {
        return Ok(());
    }
    write_target(flags).map(drop)
}

fn limits_table(in_effect: &[HistoryLimits]) -> String {
    let header = ["Prefix", "History", "Age", "Bytes", "Used"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    for limits in in_effect {
        let prefix = if limits.prefix.is_empty() {
            "(all)"
        } else {
            &limits.prefix
        };
        rows.push(vec![
            prefix.to_owned(),
            limits.history.to_string(),
            limits.age.clone(),
            limits.bytes.to_string(),
            limits.used_bytes.to_string(),
        ]);
    }
    table(&rows)
}

/// Decides whether `kv limits` may change the history limits of all keys when it gets neither a
/// prefix nor `-all`. That happens by accident if an unquoted shell variable is empty, but existing
/// scripts also do it on purpose. It is therefore allowed with a warning, unless it could delete
/// old values of keys.
fn allow_missing_prefix(
    console: &mut Console,
    flags: &Parsed,
    requests: &Requests,
) -> Result<(), Failure> {
    let in_effect: Vec<HistoryLimits> = requests.get((ROUTE, ""), &Params::new())?;
    // Find the current history limits for all keys, which are listed under the empty prefix. We
    // compare them with the new limits to see whether the change would delete old values. If the
    // servers have not listed them, we cannot tell, and allow the change.
    let Some(old) = in_effect.iter().find(|limits| limits.prefix.is_empty()) else {
        return Ok(());
    };
    if let Some(loss) = loss::of_new_limits(requests, flags, old, &in_effect) {
        return Err(failure(format!(
            "without a prefix, this sets the limits for ALL keys, and {loss}. Nothing was \
             changed. Give a prefix, or pass -all"
        )));
    }
    console.error(
        "Warning: without a prefix, this sets the limits for ALL keys. That is deprecated: pass \
         -all.",
    );
    console.error(&format!(
        "To return to the current limits: tribune kv limits -all -history={} -age={} -bytes={}",
        old.history, old.age, old.bytes
    ));
    Ok(())
}

fn purge(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (key, query) = write_target(flags)?;
    let what = if key.is_empty() {
        "all keys".to_owned()
    } else {
        quoted(key)
    };
    confirm(
        console,
        flags,
        &format!("Remove the old values of {what} permanently?"),
    )?;
    let requests = Requests::new(console, flags)?;
    let purged: Written = requests.send("PUT", ("/v1/kv-purge/", key), &query, &Value::Null)?;
    let is_recursive = query.iter().any(|(name, _)| *name == "recurse");
    let is_prefix = is_recursive || key.ends_with('/');
    if purged.keys == 0 && !is_prefix {
        console.line(&format!(
            "{key} has no old values. A prefix needs a trailing slash"
        ));
    } else {
        console.line(&format!(
            "Purged the old values of {}",
            count(purged.keys, "key")
        ));
    }
    datacenters::warn_of_unreached(console, &requests, key);
    Ok(())
}
