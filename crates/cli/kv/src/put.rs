//! `kv put`: sets a key, optionally with check-and-set, or while acquiring or releasing its lock.

use tribune_cli_base::input::load;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::api::json::decode_base64;
use tribune_client::kv::Value;

use super::requests::{REASON, with_reason};
use super::{FAILED, leading_slash, missing_key};

pub const COMMAND: Command = Command {
    name: "kv put",
    synopsis: "Sets a key",
    arguments: "[options] KEY [DATA]",
    help: "
Sets the value of a key. DATA is the value itself, @FILE, or - for standard
input. Without DATA, the value is empty.

    $ {program} kv put web/port 8080
    $ {program} kv put web/config @config.json
    $ {program} kv put -cas -modify-index=120 web/port 8081
    $ {program} kv put -acquire -session=\"$SESSION_ID\" service/leader node1
",
    flags: &[
        Flag::bool("acquire", "Lock the key for the session given by -session."),
        Flag::bool("base64", "Decode the data from base64."),
        Flag::bool(
            "cas",
            "Check and set: write the key only if its ModifyIndex still equals -modify-index.",
        ),
        Flag::uint(
            "flags",
            "A number to store with the value, for your application's own use; 0 by default.",
        ),
        Flag::uint(
            "modify-index",
            "The ModifyIndex that -cas expects. With 0, the key must not exist yet.",
        ),
        REASON,
        Flag::bool(
            "release",
            "Release the lock that -session holds on the key.",
        ),
        Flag::text(
            "session",
            "The ID of the session for -acquire and -release.",
        ),
    ],
    word_rule: WordRule::CountedByCommand,
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// Runs `kv put`, which writes a value to a key.
///
/// Source: Consul's responses, as recorded in transcripts/cli/kv.txt.
fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (key, data) = key_and_data(flags)?;
    let mut bytes = load(console, data).map_err(|text| Failure::text(format!("Error! {text}")))?;
    if flags.bool("base64") {
        // For invalid base64, Consul's CLI prints an error, stores an empty value and exits with 0.
        // Tribune writes nothing and fails.
        let decoded = decode_base64(&String::from_utf8_lossy(&bytes));
        let failed = |why| Failure::text(format!("Error! Cannot base 64 decode data: {why}"));
        bytes = decoded.map_err(failed)?.to_vec();
    }
    let condition = condition(flags)?;
    if key.starts_with('/') {
        return Err(Failure::text(format!("{FAILED}: {}", leading_slash(key))));
    }

    let value = Value::from(bytes).flags(flags.uint("flags").unwrap_or(0));
    let client = console.client(flags)?;
    let kv = client.kv();
    let session = flags.text_or("session", "");
    let raw_key = console.bytes_of(key);
    let modify_index = flags.uint("modify-index").unwrap_or(0);
    let Some(condition) = condition else {
        console.wait(with_reason(kv.put(raw_key, value), flags), FAILED)?;
        console.line(&format!("Success! Data written to: {key}"));
        return Ok(());
    };
    let (write, success) = match condition {
        Condition::Cas => (kv.cas(raw_key, value, modify_index), "Data written to"),
        Condition::Acquire => (kv.acquire(raw_key, value, session), "Lock acquired on"),
        Condition::Release => (kv.release(raw_key, value, session), "Lock released on"),
    };
    let is_written = console.wait(with_reason(write, flags), FAILED)?;
    if !is_written {
        return Err(Failure::text(format!(
            "Error! {}",
            condition.refusal(key, modify_index)
        )));
    }
    console.line(&format!("Success! {success}: {key}"));
    Ok(())
}

/// Returns the two arguments of the command. The data is empty if it is not given.
fn key_and_data(flags: &Parsed) -> Result<(&str, &str), Failure> {
    let (key, data) = match flags.words.as_slice() {
        [] => return Err(missing_key()),
        [key] => (key.as_str(), ""),
        [key, data] => (key.as_str(), data.as_str()),
        words => {
            let count = words.len();
            let text = format!("Error! Too many arguments (expected 1 or 2, got {count})");
            return Err(Failure::text(text));
        }
    };
    if key.is_empty() {
        return Err(missing_key());
    }
    Ok((key, data))
}

/// The flag that makes `kv put` conditional: `-cas`, `-acquire` or `-release`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Cas,
    Acquire,
    Release,
}

impl Condition {
    /// Returns the message for a write that was refused because the condition does not hold.
    fn refusal(self, key: &str, modify_index: u64) -> String {
        match self {
            Condition::Cas if modify_index == 0 => format!(
                "Did not write to {key}: CAS performed with index=0 and key already exists."
            ),
            Condition::Cas => format!("Did not write to {key}: CAS failed"),
            Condition::Acquire => "Did not acquire lock".to_owned(),
            Condition::Release => "Did not release lock".to_owned(),
        }
    }
}

/// Returns the condition that the flags put on the write. Fails if `-modify-index` is given without
/// `-cas`, or `-session` without `-acquire` or `-release`. The key would otherwise be written
/// unconditionally, against the user's intent.
fn condition(flags: &Parsed) -> Result<Option<Condition>, Failure> {
    let refused = |why| Err(Failure::text(format!("Error! {why}")));
    let condition = match (
        flags.bool("cas"),
        flags.bool("acquire"),
        flags.bool("release"),
    ) {
        (false, false, false) => None,
        (true, false, false) => Some(Condition::Cas),
        (false, true, false) => Some(Condition::Acquire),
        (false, false, true) => Some(Condition::Release),
        _ => return refused("Only one of -cas, -acquire and -release may be given"),
    };
    if flags.text("modify-index").is_some() && condition != Some(Condition::Cas) {
        return refused("Missing -cas (required with -modify-index)");
    }
    let has_session = !flags.text_or("session", "").is_empty();
    let needs_session = matches!(condition, Some(Condition::Acquire | Condition::Release));
    if has_session && !needs_session {
        return refused("Missing -acquire or -release (required with -session)");
    }
    if needs_session && !has_session {
        return refused("Missing -session (required with -acquire and -release)");
    }
    Ok(condition)
}
