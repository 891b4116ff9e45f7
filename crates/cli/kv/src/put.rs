//! `kv put`: sets a key, perhaps only if it has not changed, perhaps with its lock.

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
Sets a key to the data: the argument itself, the content of a file (@file), or
standard input (-). Without data the value is empty.

    $ {program} kv put web/port 8080
    $ {program} kv put web/config @config.json
    $ {program} kv put -cas -modify-index=120 web/port 8081
    $ {program} kv put -acquire -session=<id> service/leader node1
",
    flags: &[
        Flag::bool("acquire", "Take the key's lock for -session."),
        Flag::bool("base64", "Decode the data from base64."),
        Flag::bool(
            "cas",
            "Write only if the key's index is still -modify-index.",
        ),
        Flag::uint(
            "flags",
            "A number to store with the value, for applications.",
        ),
        Flag::uint(
            "modify-index",
            "The index -cas expects; 0 means that the key is absent.",
        ),
        REASON,
        Flag::bool("release", "Give up the key's lock, held by -session."),
        Flag::text("session", "The session for -acquire and -release."),
    ],
    word_rule: WordRule::CountedByCommand,
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// Source: transcripts/cli/kv.txt.
fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (key, data) = match flags.words.as_slice() {
        [key] if !key.is_empty() => (key.as_str(), ""),
        [key, data] if !key.is_empty() => (key.as_str(), data.as_str()),
        [] | [_] | [_, _] => return Err(missing_key()),
        more => {
            let count = more.len();
            let text = format!("Error! Too many arguments (expected 1 or 2, got {count})");
            return Err(Failure::text(text));
        }
    };
    let mut bytes = load(console, data).map_err(|text| Failure::text(format!("Error! {text}")))?;
    if flags.bool("base64") {
        // Consul's program reports a bad value, stores an empty one and exits 0. This one stops.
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
    let exact = console.bytes_of(key);
    let (is_written, success, refusal) = match condition {
        Some("cas") => {
            let index = flags.uint("modify-index").unwrap_or(0);
            let why = match index {
                0 => "CAS performed with index=0 and key already exists.",
                _ => "CAS failed",
            };
            let refusal = format!("Did not write to {key}: {why}");
            (
                console.wait(with_reason(kv.cas(exact, value, index), flags), FAILED)?,
                "Data written to",
                refusal,
            )
        }
        Some("acquire") => {
            let is_acquired = console.wait(
                with_reason(kv.acquire(exact, value, session), flags),
                FAILED,
            )?;
            (
                is_acquired,
                "Lock acquired on",
                "Did not acquire lock".to_owned(),
            )
        }
        Some(_) => {
            let is_released = console.wait(
                with_reason(kv.release(exact, value, session), flags),
                FAILED,
            )?;
            (
                is_released,
                "Lock released on",
                "Did not release lock".to_owned(),
            )
        }
        None => {
            console.wait(with_reason(kv.put(exact, value), flags), FAILED)?;
            (true, "Data written to", String::new())
        }
    };
    if !is_written {
        return Err(Failure::text(format!("Error! {refusal}")));
    }
    console.line(&format!("Success! {success}: {key}"));
    Ok(())
}

/// The flag that makes the write conditional, if there is one.
fn condition(flags: &Parsed) -> Result<Option<&'static str>, Failure> {
    let mut given = ["cas", "acquire", "release"]
        .into_iter()
        .filter(|name| flags.bool(name));
    let condition = given.next();
    let has_session = !flags.text_or("session", "").is_empty();
    // Without its flag a condition would have no effect, and the key would be written.
    let complaint = match condition {
        _ if given.next().is_some() => "Only one of -cas, -acquire and -release may be given",
        None | Some("acquire" | "release") if flags.text("modify-index").is_some() => {
            "Missing -cas (required with -modify-index)"
        }
        None | Some("cas") if has_session => {
            "Missing -acquire or -release (required with -session)"
        }
        Some("acquire" | "release") if !has_session => {
            "Missing -session (required with -acquire and -release)"
        }
        _ => return Ok(condition),
    };
    Err(Failure::text(format!("Error! {complaint}")))
}
