//! `kv delete`: deletes one key, or all keys with a prefix.

use tribune_cli_base::input::one_word;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use super::requests::{REASON, with_reason};
use super::{key_bytes, missing_key, without_slash};

pub const COMMAND: Command = Command {
    name: "kv delete",
    synopsis: "Deletes a key or a tree of keys",
    arguments: "[options] KEY_OR_PREFIX",
    help: "
Deletes a key. It is not an error if the key does not exist.

    $ {program} kv delete web/port
    $ {program} kv delete -recurse web/
    $ {program} kv delete -cas -modify-index=120 web/port
",
    flags: &[
        Flag::bool(
            "cas",
            "Check and set: delete the key only if its ModifyIndex still equals -modify-index.",
        ),
        Flag::uint("modify-index", "The ModifyIndex that -cas expects."),
        REASON,
        Flag::bool("recurse", "Delete every key with the prefix."),
    ],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let recurse = flags.bool("recurse");
    let word = one_word(&flags.words)?.unwrap_or("");
    let key = without_slash(word);
    if key.is_empty() && !recurse {
        return Err(missing_key());
    }
    let cas_index = cas_index(flags)?;
    let client = console.client(flags)?;
    let kv = client.kv();
    let failure = format!("Error! Failed deleting key {key}");
    let raw_key = key_bytes(console, word);
    if let Some(index) = cas_index {
        let is_deleted =
            console.wait(with_reason(kv.delete_cas(raw_key, index), flags), &failure)?;
        if !is_deleted {
            return Err(Failure::text(format!(
                "Error! Did not delete key {key}: CAS failed"
            )));
        }
    } else {
        let delete = if recurse {
            kv.delete_tree(raw_key)
        } else {
            kv.delete(raw_key)
        };
        console.wait(with_reason(delete, flags), &failure)?;
    }
    let what = if recurse { "keys with prefix" } else { "key" };
    console.line(&format!("Success! Deleted {what}: {key}"));
    Ok(())
}

/// Returns the index that the key must have to be deleted, or `None` without `-cas`.
fn cas_index(flags: &Parsed) -> Result<Option<u64>, Failure> {
    if !flags.bool("cas") {
        if flags.text("modify-index").is_some() {
            return Err(Failure::text(
                "Error! Missing -cas (required with -modify-index)",
            ));
        }
        return Ok(None);
    }
    if flags.bool("recurse") {
        return Err(Failure::text("Cannot specify both -cas and -recurse!"));
    }
    let index = flags.uint("modify-index").unwrap_or(0);
    if index == 0 {
        // Consul's message also has "than than". Source: Consul's behaviour, as recorded in
        // transcripts/cli/kv.txt.
        let text = "Cannot delete a key that does not exist. \
                    Provide a -modify-index greater than than 0.";
        return Err(Failure::text(text));
    }
    Ok(Some(index))
}
