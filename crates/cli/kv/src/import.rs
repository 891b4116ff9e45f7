//! `kv import`: sets the keys that `kv export` printed.
//!
//! The whole export is parsed and validated before the first write. The keys are then written in
//! order, in batches of one transaction each. A batch that the server refuses is halved and sent
//! again, so that the import gets as far as the first key that cannot be written.

use std::time::Duration;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tribune_cli_base::console::runtime;
use tribune_cli_base::input::{load, one_word};
use tribune_cli_base::message::escape_message;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::api::decode::parse::ParseError;
use tribune_client::api::decode::{DecodeError, Unknown, decode};
use tribune_client::api::json::decode_base64;
use tribune_client::api::text;
use tribune_client::kv::Value;
use tribune_client::txn::{self, TxnOutcome};
use tribune_client::{Client, Error};

use super::FAILED;

pub const COMMAND: Command = Command {
    name: "kv import",
    synopsis: "Sets keys from JSON",
    arguments: "[options] [DATA]",
    help: "
Imports keys from the JSON that `{program} kv export` prints. DATA is the JSON
itself, @FILE, or - for standard input.

    $ {program} kv import @web.json
    $ {program} kv import -prefix=copy/ @web.json
",
    flags: &[Flag::text(
        "prefix",
        "Prefix to add to each key, followed by a slash.",
    )],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// The most operations of a transaction that every version of Consul takes.
const TXN_OPS_MAX: usize = 64;

/// Limits the body of a transaction. Servers accept 512 KiB by default.
const TXN_BYTES_MAX: usize = 384 << 10;

/// The bytes of an operation in JSON besides its key and its value.
const OP_BYTES: usize = 128;

/// The status of a request that the servers' rate limit has refused. Such a request has no effect.
const TOO_MANY_REQUESTS: u16 = 429;

/// The pause before a rate-limited request is retried. It is the time that servers ask for.
const RATE_LIMIT_PAUSE: Duration = Duration::from_secs(1);

/// The import gives up if the rate limit refuses one batch for this long.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The HTTP status with which the agent refuses a transaction that has too many bytes or too many
/// operations.
const TOO_LARGE: u16 = 413;

const NOTHING_IMPORTED: &str = "Nothing was imported";

/// One key of an export. Source: Consul's behaviour, as recorded in transcripts/cli/kv.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) flags: u64,
    /// The value, encoded as base64.
    pub(super) value: String,
    /// Only an export from Consul Enterprise has a namespace and a partition.
    #[serde(skip_serializing)]
    pub(super) namespace: String,
    #[serde(skip_serializing)]
    pub(super) partition: String,
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let entries = read_entries(console, flags)?;
    entries.iter().try_for_each(require_default_tenancy)?;
    let values = entries
        .iter()
        .map(decode_value)
        .collect::<Result<Vec<_>, _>>()?;
    let client = console.client(flags)?;
    let prefix = flags.text_or("prefix", "");
    let keys = key_writes(prefix, &entries, values)?;
    warn_of_unusual_keys(console, &keys);

    let write = async |batch: &[KeyWrite]| write_batch(&client, batch).await;
    let print_imported = |key: &str| console.line(&format!("Imported: {key}"));
    runtime()?.block_on(write_all(&keys, write, print_imported))
}

/// Pairs the key of each entry, below `prefix`, with its decoded value. Fails if a key is empty.
fn key_writes(
    prefix: &str,
    entries: &[Entry],
    values: Vec<Value>,
) -> Result<Vec<KeyWrite>, Failure> {
    let mut keys = Vec::new();
    for (entry, value) in entries.iter().zip(values) {
        let key = joined(prefix, &entry.key);
        let body_bytes = OP_BYTES + key.len() + entry.value.len();
        keys.push(KeyWrite {
            key,
            value,
            body_bytes,
        });
    }
    if let Some(position) = keys.iter().position(|entry| entry.key.is_empty()) {
        let number = position + 1;
        return Err(Failure::text(format!(
            "Error! Entry {number} has no key. {NOTHING_IMPORTED}"
        )));
    }
    Ok(keys)
}

/// Loads and parses the export that the command's argument contains or names.
fn read_entries(console: &mut Console, flags: &Parsed) -> Result<Vec<Entry>, Failure> {
    let Some(argument) = one_word(&flags.words)?.filter(|word| !word.is_empty()) else {
        return Err(Failure::text("Error! Missing DATA argument"));
    };
    let bytes = load(console, argument).map_err(|text| Failure::text(format!("Error! {text}")))?;
    let unreadable = |error: String| Failure::text(format!("Cannot unmarshal data: {error}"));
    let text = text::read(&bytes).map_err(|error| unreadable(error.to_string()))?;
    parse(text.as_bytes()).map_err(|error| {
        let is_path = !argument.starts_with('@') && std::path::Path::new(argument).exists();
        if is_path {
            unreadable(format!("{error}. To import the file, write @{argument}"))
        } else {
            unreadable(error.to_string())
        }
    })
}

/// Warns of keys that start with a slash or have a control character, because they do not fit in an
/// ordinary URL. They are imported nevertheless.
fn warn_of_unusual_keys(console: &mut Console, keys: &[KeyWrite]) {
    for KeyWrite { key, .. } in keys {
        if key.starts_with('/') || key.contains(char::is_control) {
            console.error(&format!(
                "Warning: most clients cannot read the key {key:?}, because it begins with a \
                 slash or has a control character"
            ));
        }
    }
}

/// A key to write.
struct KeyWrite {
    key: String,
    value: Value,
    /// The approximate size of this key's operation in the body of a transaction.
    body_bytes: usize,
}

/// Writes the keys in order, with many keys in each transaction. If a transaction is refused, its
/// size is halved until the server accepts it, or until the offending key is alone in it.
async fn write_all(
    keys: &[KeyWrite],
    write: impl AsyncFn(&[KeyWrite]) -> Result<(), Error>,
    mut on_imported: impl FnMut(&str),
) -> Result<(), Failure> {
    let mut rest = keys;
    // The most keys to put into the next transaction. It is halved when a transaction is refused.
    // It doubles after each success, up to `server_len_max`, so that one refusal does not slow
    // down the rest of the import.
    let mut batch_len_max = TXN_OPS_MAX;
    // The number of keys that the server is assumed to accept in one transaction.
    let mut server_len_max = TXN_OPS_MAX;
    while !rest.is_empty() {
        let (batch, after_batch) = rest.split_at(batch_len(rest, batch_len_max));
        match write_with_retries(&write, batch).await {
            Ok(()) => {
                batch.iter().for_each(|entry| on_imported(&entry.key));
                rest = after_batch;
                batch_len_max = server_len_max.min(2 * batch_len_max);
            }
            Err(error) if batch.len() > 1 && !error.is_transient() => {
                batch_len_max = batch.len() / 2;
                if error.status() == Some(TOO_LARGE) {
                    server_len_max = batch_len_max;
                }
            }
            Err(error) => return Err(failure(keys, rest, batch, &error)),
        }
    }
    Ok(())
}

/// Writes a batch, and retries while the servers' rate limit refuses it.
async fn write_with_retries(
    write: impl AsyncFn(&[KeyWrite]) -> Result<(), Error>,
    batch: &[KeyWrite],
) -> Result<(), Error> {
    let mut waited = Duration::ZERO;
    loop {
        let error = match write(batch).await {
            Err(error) if error.status() == Some(TOO_MANY_REQUESTS) => error,
            result => return result,
        };
        waited += RATE_LIMIT_PAUSE;
        if waited > WAIT_MAX {
            return Err(error);
        }
        sleep(RATE_LIMIT_PAUSE).await;
    }
}

/// Builds the error for a failed `batch`, which tells the user how far the import got. `rest` has
/// the keys from the start of that batch.
fn failure(keys: &[KeyWrite], rest: &[KeyWrite], batch: &[KeyWrite], error: &Error) -> Failure {
    let first = rest.first().map_or("", |entry| &entry.key);
    let done = keys.len() - rest.len();
    let total = keys.len();
    let in_doubt = batch.len();
    let state_of_rest = if error.is_transient() {
        // After a transient error such as a timeout, we cannot tell whether the servers have
        // committed the transaction with these keys. So the message names both possibilities.
        format!("of the next {in_doubt}, from {first:?}, either all are or none")
    } else {
        format!("the others, from {first:?}, are not")
    };
    let advice = match error.status() {
        Some(TOO_LARGE) => {
            "Raise limits.kv_max_value_size of the agent, to at most 1 MB, or take this key out of \
             the file. Then import the whole file again."
        }
        _ => "You can import the whole file again.",
    };
    let cause = escape_message(&format!("{FAILED} for key {first}: {error}"));
    Failure::multiline(format!(
        "{cause}\n{done} of {total} keys are imported; {state_of_rest}. {advice}"
    ))
}

/// Returns how many of the next keys fit into one transaction, which is at least one.
fn batch_len(keys: &[KeyWrite], batch_len_max: usize) -> usize {
    let mut bytes = 0;
    let mut count = 0;
    for entry in keys.iter().take(batch_len_max) {
        bytes += entry.body_bytes;
        if bytes > TXN_BYTES_MAX {
            break;
        }
        count += 1;
    }
    count.max(1)
}

/// Writes a batch as one transaction. A single key is written with a plain request if possible.
async fn write_batch(client: &Client, batch: &[KeyWrite]) -> Result<(), Error> {
    if let [only] = batch
        && (fits_in_url(&only.key) || only.body_bytes > TXN_BYTES_MAX)
    {
        // A plain write accepts a larger value than a transaction does.
        return client.kv().put(&only.key, only.value.clone()).await;
    }
    let ops: Vec<_> = batch
        .iter()
        .map(|entry| txn::set(&*entry.key, entry.value.clone()))
        .collect();
    match client.txn(&ops).await? {
        TxnOutcome::Applied(_) => Ok(()),
        TxnOutcome::Refused(errors) => {
            let body = errors
                .into_iter()
                .map(|error| error.what)
                .collect::<Vec<_>>()
                .join("; ");
            Err(Error::Status { status: 409, body })
        }
    }
}

/// Returns true if `key` can safely be sent in a URL path. An agent may reject or alter a key there
/// if it has, for example, a leading slash or a control character. The import prefers a transaction
/// for such a key, because a transaction carries the key in the request body.
fn fits_in_url(key: &str) -> bool {
    let is_usual = |symbol: char| matches!(symbol, ' '..='~') || symbol.is_alphanumeric();
    !key.starts_with(['/', ' ']) && !key.ends_with(' ') && key.chars().all(is_usual)
}

/// Why a document cannot be imported.
#[derive(Debug, thiserror::Error)]
enum DocumentError {
    #[error("unexpected end of JSON input")]
    Truncated,
    #[error("invalid character after top-level value")]
    TrailingData,
    #[error(transparent)]
    Invalid(DecodeError),
}

/// Parses an export. Unlike a request body, it must not have trailing data, because a file that was
/// truncated or concatenated must not be imported in part. The errors use Go's wording.
fn parse(bytes: &[u8]) -> Result<Vec<Entry>, DocumentError> {
    let entries = decode(bytes, Unknown::Ignore).map_err(|error| match error {
        DecodeError::Syntax(ParseError::Empty | ParseError::Truncated) => DocumentError::Truncated,
        other => DocumentError::Invalid(other),
    })?;
    match serde_json::from_slice::<IgnoredAny>(bytes) {
        Ok(_) => Ok(entries),
        Err(_) => Err(DocumentError::TrailingData),
    }
}

/// Refuses an entry from another namespace or partition, because it would overwrite the key of the
/// same name here.
fn require_default_tenancy(entry: &Entry) -> Result<(), Failure> {
    for (field, name) in [
        ("namespace", &entry.namespace),
        ("partition", &entry.partition),
    ] {
        if !["", "default"].contains(&name.as_str()) {
            return Err(Failure::text(format!(
                "Error! The key {} is in the {field} {name:?}, and {field}s are a Consul \
                 Enterprise feature. Remove the field, and import each {field} with a -prefix of \
                 its own. {NOTHING_IMPORTED}",
                entry.key
            )));
        }
    }
    Ok(())
}

/// Decodes an entry's value. All values are decoded before the first write, so that a bad entry
/// changes nothing.
fn decode_value(entry: &Entry) -> Result<Value, Failure> {
    let bytes = decode_base64(&entry.value).map_err(|error| {
        Failure::text(format!(
            "Error base 64 decoding value for key {}: {error}",
            entry.key
        ))
    })?;
    Ok(Value::from(bytes).flags(entry.flags))
}

/// Joins a prefix and a key with a slash, unless the prefix is empty or already ends with one.
fn joined(prefix: &str, key: &str) -> String {
    if prefix.is_empty() || prefix.ends_with('/') {
        return format!("{prefix}{key}");
    }
    format!("{prefix}/{key}")
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_prefix_is_a_folder() {
        assert_eq!(joined("", "a/b"), "a/b");
        assert_eq!(joined("under/", "a/b"), "under/a/b");
        assert_eq!(joined("under", "a/"), "under/a/");
    }

    #[test]
    fn a_file_that_was_cut_or_joined_is_refused() {
        for text in ["", "[{\"key\":\"a\"", "[]x", "[{\"key\":\"a\"}][]"] {
            assert!(parse(text.as_bytes()).is_err(), "{text}");
        }
        assert_eq!(parse(b"[]\n").unwrap(), []);
    }

    fn keys(count: usize) -> Vec<KeyWrite> {
        let key = |at: usize| KeyWrite {
            key: at.to_string(),
            value: "".into(),
            body_bytes: 1000,
        };
        (0..count).map(key).collect()
    }

    /// The keys that a server gets, which refuses one of them, and more than some at a time.
    async fn written(count: usize, bad: usize, ops_max: usize) -> (Vec<String>, usize, bool) {
        let written = RefCell::new(Vec::new());
        let requests = Cell::new(0);
        let write = async |batch: &[KeyWrite]| {
            requests.set(requests.get() + 1);
            let has_bad = batch.iter().any(|entry| entry.key == bad.to_string());
            let status = match batch.len() > ops_max {
                true => 413,
                false if has_bad => 409,
                false => {
                    written
                        .borrow_mut()
                        .extend(batch.iter().map(|entry| entry.key.clone()));
                    return Ok(());
                }
            };
            Err(Error::Status {
                status,
                body: String::new(),
            })
        };
        let mut shown = Vec::new();
        let done = write_all(&keys(count), write, |key| shown.push(key.to_owned())).await;
        assert_eq!(shown, *written.borrow());
        (shown, requests.get(), done.is_ok())
    }

    #[tokio::test]
    async fn a_large_import_needs_few_requests() {
        let (written, requests, done) = written(6400, usize::MAX, 64).await;
        assert_eq!((written.len(), requests, done), (6400, 100, true));
    }

    #[tokio::test]
    async fn an_error_says_what_is_imported() {
        let lost = async |batch: &[KeyWrite]| match batch[0].key.as_str() {
            "0" => Ok(()),
            _ => {
                let body = "No cluster leader".to_owned();
                Err(Error::Status { status: 500, body })
            }
        };
        let failure = write_all(&keys(100), lost, |_| {})
            .await
            .err()
            .unwrap()
            .text
            .unwrap();
        let expected = "Error! Failed writing data for key 64: Unexpected response code: 500 (No \
                        cluster leader)\n64 of 100 keys are imported; of the next 36, from \"64\", \
                        either all are or none. You can import the whole file again.";
        assert_eq!(failure, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn an_import_waits_while_the_servers_limit_requests() {
        let start = tokio::time::Instant::now();
        let requests = Cell::new(0);
        let busy = || {
            Err(Error::Status {
                status: 429,
                body: String::new(),
            })
        };
        let every_second = async |_: &[KeyWrite]| {
            requests.set(requests.get() + 1);
            if requests.get() % 2 == 0 {
                Ok(())
            } else {
                busy()
            }
        };
        let mut count = 0;
        assert!(
            write_all(&keys(640), every_second, |_| count += 1)
                .await
                .is_ok()
        );
        assert_eq!(
            (count, requests.get(), start.elapsed().as_secs()),
            (640, 20, 10)
        );
        let start = tokio::time::Instant::now();
        let never = async |_: &[KeyWrite]| busy();
        assert!(write_all(&keys(640), never, |_| {}).await.is_err());
        assert_eq!(start.elapsed(), WAIT_MAX);
    }

    #[test]
    fn a_transaction_has_a_limit_in_bytes() {
        let mut large = keys(64);
        large
            .iter_mut()
            .for_each(|entry| entry.body_bytes = TXN_BYTES_MAX / 4);
        assert_eq!(batch_len(&large, 64), 4);
        large[0].body_bytes = 2 * TXN_BYTES_MAX;
        assert_eq!(batch_len(&large, 64), 1);
        assert_eq!(batch_len(&keys(100), 64), 64);
    }

    proptest! {
        #[test]
        fn all_keys_before_a_refused_one_are_written_in_order(
            count in 0_usize..300, bad in 0_usize..400, ops_max in 1_usize..70
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let (written, _, done) = runtime.block_on(written(count, bad, ops_max));
            let expected: Vec<String> = (0..count.min(bad)).map(|key| key.to_string()).collect();
            prop_assert_eq!(written, expected);
            prop_assert_eq!(done, bad >= count);
        }

        #[test]
        fn an_export_can_be_imported(key in "\\PC{0,8}", flags: u64, value: Vec<u8>) {
            use base64::Engine as _;
            let value = base64::engine::general_purpose::STANDARD.encode(value);
            let entries = vec![Entry { key, flags, value, ..Entry::default() }];
            let text = serde_json::to_vec(&entries).unwrap();
            prop_assert_eq!(parse(&text).unwrap(), entries);
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes: Vec<u8>) {
            let _ = parse(&bytes);
        }
    }
}
