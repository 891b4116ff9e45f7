//! `kv get`: shows one key, a tree of keys, or the names below a prefix.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tribune_cli_base::input::one_word;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::api::kv::KvPair;
use tribune_client::api::visible;

use super::{key_bytes, missing_key, without_slash};

pub const COMMAND: Command = Command {
    name: "kv get",
    synopsis: "Shows a key, a tree of keys, or their names",
    arguments: "[options] [KEY_OR_PREFIX]",
    help: "
Prints the value of a key. The command exits with 1 if the key does not exist.
Use -recurse to print all keys with a prefix, or -keys to list their names.

    $ {program} kv get web/port
    $ {program} kv get -recurse web/
    $ {program} kv get -keys web/
",
    flags: &[
        Flag::bool("base64", "Show values in base64."),
        Flag::bool(
            "detailed",
            "Show the indexes, flags and session of a key too.",
        ),
        Flag::bool(
            "keys",
            "List only the names of the keys with the prefix, up to the next separator.",
        ),
        Flag::bool("recurse", "Show every key with the prefix, as key:value."),
        Flag::text("separator", "The separator for -keys; a slash by default."),
    ],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let lists_names = flags.bool("keys");
    let is_recursive = flags.bool("recurse");
    let is_detailed = flags.bool("detailed");
    let in_base64 = flags.bool("base64");
    let word = one_word(&flags.words)?.unwrap_or("");
    let key = without_slash(word);
    if key.is_empty() && !lists_names && !is_recursive {
        return Err(missing_key());
    }
    let client = console.client(flags)?;
    // The request uses the argument's original bytes, which need not be valid UTF-8.
    let raw_key = key_bytes(console, word);
    if lists_names {
        let read = client.kv().keys(raw_key, flags.text_or("separator", "/"));
        for name in console.wait(read, QUERY_FAILED)? {
            console.data(format!("{}\n", console.name(&name)).as_bytes());
        }
    } else if is_recursive {
        let pairs = console.wait(client.kv().list(raw_key), QUERY_FAILED)?;
        let output = format_tree(console, &pairs, is_detailed, in_base64);
        console.data(&output);
    } else {
        let found = console.wait(client.kv().get(raw_key), QUERY_FAILED)?;
        let pair = found.ok_or_else(|| Failure::text(format!("Error! No key exists at: {key}")))?;
        let key = console.name(&pair.key);
        let label = if is_detailed {
            details(&pair, &key)
        } else {
            String::new()
        };
        console.data(&with_value(&label, &pair, in_base64));
    }
    Ok(())
}

const QUERY_FAILED: &str = "Error querying Consul agent";

/// Formats the keys for `-recurse`: each as `key:value`, or as a block of details with an empty
/// line between the blocks.
fn format_tree(console: &Console, pairs: &[KvPair], is_detailed: bool, in_base64: bool) -> Vec<u8> {
    let mut entries: Vec<Vec<u8>> = Vec::with_capacity(pairs.len());
    for pair in pairs {
        let key = console.name(&pair.key);
        let label = if is_detailed {
            details(pair, &key)
        } else {
            format!("{key}:")
        };
        entries.push(with_value(&label, pair, in_base64));
    }
    let separator = if is_detailed { "\n" } else { "" };
    entries.join(separator.as_bytes())
}

/// Returns `label`, followed by the key's value and a line break.
fn with_value(label: &str, pair: &KvPair, in_base64: bool) -> Vec<u8> {
    let bytes = pair.value.0.as_ref();
    if in_base64 {
        return format!("{label}{}\n", STANDARD.encode(bytes)).into_bytes();
    }
    [label.as_bytes(), bytes, b"\n"].concat()
}

/// Formats the rows of `-detailed`, up to the label of the value. The value comes last, because it
/// may have several lines.
fn details(pair: &KvPair, key: &str) -> String {
    let session = if pair.session.is_empty() {
        "-"
    } else {
        &pair.session
    };
    let rows = [
        ("CreateIndex", pair.create_index.to_string()),
        ("Flags", pair.flags.to_string()),
        ("Key", key.to_owned()),
        ("LockIndex", pair.lock_index.to_string()),
        ("ModifyIndex", pair.modify_index.to_string()),
        ("Session", visible::line(session).into_owned()),
    ];
    let lines = rows
        .map(|(name, value)| format!("{name:<17}{value}\n"))
        .concat();
    format!("{lines}{:<17}", "Value")
}
