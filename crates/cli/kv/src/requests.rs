//! Blocking requests, flags and messages that the `kv` commands for history and pushes share. A
//! push is a write of many keys at one index.
//!
//! A request's `path` is a pair of a route, such as `/v1/kv/`, and the key or prefix after it.

use std::cell::Cell;

use serde::de::DeserializeOwned;
use serde_json::Value;
use tribune_api::kv::KvPair;
use tribune_api::push::{Rollout, RolloutState};
use tribune_cli_base::console::{Runtime, runtime};
use tribune_cli_base::input::one_word;
use tribune_cli_base::{Console, Failure, Flag, Parsed};
use tribune_client::{Client, Write, raw};

use super::{missing_key, without_slash};

pub(super) const KV: &str = "/v1/kv/";
pub(super) const PUSH: &str = "/v1/kv-push/";

pub(super) const ALL: Flag =
    Flag::bool("all", "Apply the command to all keys instead of a prefix.");
pub(super) const DRY_RUN: Flag = Flag::bool(
    "dry-run",
    "Check the change and show the difference, but write nothing.",
);
pub(super) const REASON: Flag = Flag::text(
    "reason",
    "The reason for the change, recorded in the history.",
);
pub(super) const RECURSE: Flag = Flag::bool(
    "recurse",
    "Treat the key as a prefix, as a trailing slash does.",
);
pub(super) const YES: Flag = Flag::bool("yes", "Do not ask for confirmation.");

const AGENT_TOO_OLD: &str = "the agent does not have this feature: it needs a newer Tribune";

/// The names and values of a request's query parameters.
pub(super) type Params = Vec<(&'static str, String)>;

/// A client whose requests block until their response arrives.
pub(super) struct Requests {
    pub client: Client,
    runtime: Runtime,
    last_error_is_transient: Cell<bool>,
}

impl Requests {
    pub fn new(console: &mut Console, flags: &Parsed) -> Result<Requests, Failure> {
        Ok(Requests {
            client: console.client(flags)?,
            runtime: runtime()?,
            last_error_is_transient: Cell::new(false),
        })
    }

    /// Runs a request, and leaves its error to the caller.
    pub fn block_on<T>(&self, request: impl Future<Output = T>) -> T {
        self.runtime.block_on(request)
    }

    /// Runs a request, and converts its error to a message for the user.
    pub fn wait<T>(
        &self,
        request: impl IntoFuture<Output = Result<T, tribune_client::Error>>,
    ) -> Result<T, Failure> {
        match self.runtime.block_on(request.into_future()) {
            Ok(answer) => Ok(answer),
            Err(error) => Err(self.note_failure(&error)),
        }
    }

    fn note_failure(&self, error: &tribune_client::Error) -> Failure {
        self.last_error_is_transient.set(error.is_transient());
        let has_no_route = error.status() == Some(404);
        failure(if has_no_route {
            AGENT_TOO_OLD.to_owned()
        } else {
            error.to_string()
        })
    }

    /// Returns true if the last request that failed in `wait` may succeed when it is retried.
    /// `get`, `read` and `send` use `wait`. Errors of requests that are run with `block_on` are not
    /// recorded.
    pub fn last_error_is_transient(&self) -> bool {
        self.last_error_is_transient.get()
    }

    pub fn get<T: DeserializeOwned>(
        &self,
        path: (&str, &str),
        params: &Params,
    ) -> Result<T, Failure> {
        let (value, _index) = self.get_with_index(path, params)?;
        Ok(value)
    }

    pub fn get_with_index<T: DeserializeOwned>(
        &self,
        path: (&str, &str),
        params: &Params,
    ) -> Result<(T, u64), Failure> {
        let (answer, index) = self.read(path, params)?;
        Ok((decode(answer)?, index))
    }

    /// Returns the JSON of a response, and its index.
    pub fn read(&self, path: (&str, &str), params: &Params) -> Result<(Value, u64), Failure> {
        let answer = self.wait(raw::read(&self.client, path, &borrowed(params)).answer())?;
        Ok((answer.value, answer.meta.index))
    }

    /// Asks the servers to validate a write without making it. Returns `None` if the servers or the
    /// agent are too old to support dry runs.
    ///
    /// Servers that old do not refuse a write that interferes with a staged rollout. So with them,
    /// this function itself fails if a rollout of the key is running.
    pub fn dry_run(
        &self,
        (route, key): (&str, &str),
        params: &Params,
        body: &Value,
    ) -> Result<Option<Value>, Failure> {
        let route = route.replace("/v1/", "/v1/dry-run/");
        let params = borrowed(params);
        let request = raw::send_with(&self.client, "PUT", (&route, key), &params, body);
        match self.block_on(request) {
            Ok(answer) => Ok(Some(answer)),
            // The agent or the servers are too old to support dry runs. Servers that old also
            // accept a write that interferes with a running staged rollout, so check for one here.
            Err(error) if matches!(error.status(), Some(404 | 501)) => {
                self.refuse_running_rollout(key)?;
                Ok(None)
            }
            Err(error) => Err(failure(error)),
        }
    }

    fn refuse_running_rollout(&self, prefix: &str) -> Result<(), Failure> {
        match self.newest_rollout_state(prefix)? {
            Some(RolloutState::Running) => Err(failure(
                "a staged rollout is in progress: see `tribune kv steps`",
            )),
            _ => Ok(()),
        }
    }

    pub fn newest_rollout_state(&self, prefix: &str) -> Result<Option<RolloutState>, Failure> {
        let rollouts: Vec<Rollout> = self.get((PUSH, prefix), &Params::new())?;
        Ok(rollouts.first().map(|newest| newest.state))
    }

    /// Returns all keys below a prefix, and the index of the response. Fails if the token may not
    /// read some of them.
    pub fn list(&self, prefix: &str) -> Result<(Vec<KvPair>, u64), Failure> {
        let answer = self.wait(self.client.kv().list(prefix).answer())?;
        if answer.meta.filtered_by_acl {
            return Err(failure(format!(
                "the token may not read all keys below {}",
                quoted(prefix)
            )));
        }
        if answer.value.is_empty() {
            self.require_read(prefix)?;
        }
        Ok((answer.value, answer.meta.index))
    }

    /// Fails if the ACLs do not let this client read all keys below `prefix`.
    ///
    /// Listing the keys does not always reveal that. The servers leave out the keys that a client
    /// may not read, and say so in a header only if the client has sent a token. This function
    /// therefore makes a separate request, which fails with 403 instead.
    pub fn require_read(&self, prefix: &str) -> Result<(), Failure> {
        let request = raw::get(&self.client, "/v1/agent/kv/", prefix, &[]);
        match self.block_on(request) {
            Err(error) if error.status() == Some(403) => Err(failure(error)),
            _ => Ok(()),
        }
    }

    pub fn send<T: DeserializeOwned>(
        &self,
        method: &'static str,
        path: (&str, &str),
        params: &Params,
        body: &Value,
    ) -> Result<T, Failure> {
        let params = borrowed(params);
        let request = raw::send_with(&self.client, method, path, &params, body);
        decode(self.wait(request)?)
    }

    /// Fails if the agent is too old to know about history. Such an agent would ignore parameters
    /// like `?history`, and respond with the current keys.
    pub fn require_history(&self) -> Result<(), Failure> {
        // This request only tests whether the agent knows the `PUSH` endpoint, so any prefix will
        // do. An agent that is too old responds with 404.
        let any_prefix = "-";
        let request = raw::get(&self.client, PUSH, any_prefix, &[("stale", "")]);
        match self.block_on(request) {
            Err(error) if error.status() == Some(404) => Err(failure(AGENT_TOO_OLD)),
            _ => Ok(()),
        }
    }
}

fn borrowed(params: &Params) -> Vec<(&'static str, &str)> {
    params
        .iter()
        .map(|(name, value)| (*name, value.as_str()))
        .collect()
}

pub(super) fn decode<T: DeserializeOwned>(answer: Value) -> Result<T, Failure> {
    tribune_cli_base::decode::answer(&answer).map_err(unexpected_answer)
}

pub(super) fn unexpected_answer(error: serde_json::Error) -> Failure {
    failure(format!("unexpected answer: {error}"))
}

pub(super) fn failure(why: impl std::fmt::Display) -> Failure {
    Failure::text(format!("Error! {why}"))
}

/// Returns a query parameter for each of the named flags that is given.
pub(super) fn params(flags: &Parsed, names: &[&'static str]) -> Params {
    names
        .iter()
        .filter_map(|name| Some((*name, flags.text(name)?.to_owned())))
        .collect()
}

/// Adds the value of `-reason` to a write.
pub(super) fn with_reason<T>(write: Write<T>, flags: &Parsed) -> Write<T> {
    with_params(write, &params(flags, &["reason"]))
}

pub(super) fn with_params<T>(write: Write<T>, params: &Params) -> Write<T> {
    params
        .iter()
        .fold(write, |write, (name, value)| write.option(name, value))
}

/// Returns the key or prefix that a command is about, and the query parameter for `-recurse`.
pub(super) fn target(flags: &Parsed) -> Result<(&str, Params), Failure> {
    let key = without_slash(one_word(&flags.words)?.unwrap_or_default());
    if flags.bool("recurse") {
        return Ok((key, vec![("recurse", String::new())]));
    }
    if key.is_empty() {
        return Err(missing_key());
    }
    Ok((key, Vec::new()))
}

/// Like [`target`], but for a command that writes. Selecting all keys requires `-all`, so that an
/// empty variable in a script cannot do it.
pub(super) fn write_target(flags: &Parsed) -> Result<(&str, Params), Failure> {
    let key = without_slash(one_word(&flags.words)?.unwrap_or_default());
    if flags.bool("all") {
        if !key.is_empty() {
            return Err(failure("-all takes no key or prefix"));
        }
        return Ok((key, vec![("recurse", String::new())]));
    }
    if key.is_empty() {
        return Err(failure("Missing KEY argument. For all keys, pass -all"));
    }
    target(flags)
}

/// Asks the user for confirmation, unless `-yes` is given. Fails if the user declines.
pub(super) fn confirm(
    console: &mut Console,
    flags: &Parsed,
    question: &str,
) -> Result<(), Failure> {
    if flags.bool("yes") || console.confirm(question) {
        Ok(())
    } else {
        Err(Failure::text(
            "Nothing was changed. Answer yes, or pass -yes.",
        ))
    }
}

/// Names the keys or files that a command leaves out, if there are any.
pub(super) fn print_left_out(
    console: &mut Console,
    why: &str,
    names: impl IntoIterator<Item = String>,
) {
    const LISTED_MAX: usize = 40;
    let names: Vec<String> = names.into_iter().collect();
    let Some((first, others)) = names.split_first() else {
        return;
    };
    console.line(&match others.len() {
        0 => format!("{why}, and left out: {first}"),
        more => format!("{why}, and left out: {first} and {more} more"),
    });
    for name in others.iter().take(LISTED_MAX) {
        console.line(&format!("    {name}"));
    }
}

/// Quotes a key or prefix for a message. The empty prefix, which covers all keys, is shown as `/`.
pub(super) fn quoted(key: &str) -> String {
    format!("{:?}", if key.is_empty() { "/" } else { key })
}

/// Formats a number with its noun, such as `1 key` or `2 keys`.
pub(super) fn count(number: impl TryInto<u64>, noun: &str) -> String {
    let number = number.try_into().unwrap_or(u64::MAX);
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
