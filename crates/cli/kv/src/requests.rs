//! The requests of the commands for history and pushes.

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

pub(super) const ALL: Flag = Flag::bool("all", "Apply it to all keys, in place of a prefix.");
pub(super) const DRY_RUN: Flag = Flag::bool("dry-run", "Only check it, and show the difference.");
pub(super) const REASON: Flag = Flag::text(
    "reason",
    "The reason for the change, recorded in the history.",
);
pub(super) const RECURSE: Flag = Flag::bool(
    "recurse",
    "Treat the key as a prefix, as a trailing slash does.",
);
pub(super) const YES: Flag = Flag::bool("yes", "Do not ask for confirmation.");

pub(super) type Params = Vec<(&'static str, String)>;

pub(super) struct Requests {
    pub client: Client,
    runtime: Runtime,
    may_pass: Cell<bool>,
}

impl Requests {
    pub fn new(console: &mut Console, flags: &Parsed) -> Result<Requests, Failure> {
        Ok(Requests {
            client: console.client(flags)?,
            runtime: runtime()?,
            may_pass: Cell::new(false),
        })
    }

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
        self.may_pass.set(error.is_transient());
        let has_no_route = error.status() == Some(404);
        failure(if has_no_route {
            EARLIER_VERSION.to_owned()
        } else {
            error.to_string()
        })
    }

    /// True if the last error may pass by itself.
    pub fn may_pass(&self) -> bool {
        self.may_pass.get()
    }

    pub fn get<T: DeserializeOwned>(
        &self,
        path: (&str, &str),
        params: &Params,
    ) -> Result<T, Failure> {
        Ok(self.get_with_index(path, params)?.0)
    }

    pub fn get_with_index<T: DeserializeOwned>(
        &self,
        path: (&str, &str),
        params: &Params,
    ) -> Result<(T, u64), Failure> {
        let (answer, index) = self.read(path, params)?;
        Ok((decode(answer)?, index))
    }

    /// The JSON of an answer, and its index.
    pub fn read(&self, path: (&str, &str), params: &Params) -> Result<(Value, u64), Failure> {
        let answer = self.wait(raw::read(&self.client, path, &borrowed(params)).answer())?;
        Ok((answer.value, answer.meta.index))
    }

    /// Lets the servers check a write without making it. None if they or the agent have an earlier
    /// version. Those enforce no rules, so this refuses while a staged rollout runs.
    pub fn dry_run(
        &self,
        (route, key): (&str, &str),
        params: &Params,
        body: &Value,
    ) -> Result<Option<Value>, Failure> {
        let route = route.replace("/v1/", "/v1/dry-run/");
        let params = borrowed(params);
        match self.runtime.block_on(raw::send_with(
            &self.client,
            "PUT",
            (&route, key),
            &params,
            body,
        )) {
            Err(error) if matches!(error.status(), Some(404 | 501)) => {}
            answer => return answer.map(Some).map_err(failure),
        }
        match self.newest_push(key)? {
            Some(RolloutState::Running) => Err(failure(
                "a staged rollout is in progress: see `tribune kv steps`",
            )),
            _ => Ok(None),
        }
    }

    pub fn newest_push(&self, prefix: &str) -> Result<Option<RolloutState>, Failure> {
        Ok(self
            .get::<Vec<Rollout>>((PUSH, prefix), &Vec::new())?
            .first()
            .map(|push| push.state))
    }

    /// All keys of a prefix with their index; an error if the token may not read some.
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

    /// A list of keys does not tell a client without a token that it lacks some. This route does.
    pub fn require_read(&self, prefix: &str) -> Result<(), Failure> {
        match self
            .runtime
            .block_on(raw::get(&self.client, "/v1/agent/kv/", prefix, &[]))
        {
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
        decode(self.wait(raw::send_with(
            &self.client,
            method,
            path,
            &borrowed(params),
            body,
        ))?)
    }

    /// An agent of an earlier version ignores `?history` and so on, and answers something else.
    pub fn require_history(&self) -> Result<(), Failure> {
        match self
            .runtime
            .block_on(raw::get(&self.client, PUSH, "-", &[("stale", "")]))
        {
            Err(error) if error.status() == Some(404) => Err(failure(EARLIER_VERSION)),
            _ => Ok(()),
        }
    }
}

const EARLIER_VERSION: &str = "the agent does not have this feature: it needs a newer Tribune";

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

/// The flags with these names that were given, as parameters.
pub(super) fn params(flags: &Parsed, names: &[&'static str]) -> Params {
    names
        .iter()
        .filter_map(|name| Some((*name, flags.text(name)?.to_owned())))
        .collect()
}

/// A write with the reason of its flags.
pub(super) fn with_reason<T>(write: Write<T>, flags: &Parsed) -> Write<T> {
    with_params(write, &params(flags, &["reason"]))
}

pub(super) fn with_params<T>(write: Write<T>, params: &Params) -> Write<T> {
    params
        .iter()
        .fold(write, |write, (name, value)| write.option(name, value))
}

/// The key of a command, with the parameter for a prefix.
pub(super) fn target(flags: &Parsed) -> Result<(&str, Params), Failure> {
    let key = without_slash(one_word(&flags.words)?.unwrap_or_default());
    match flags.bool("recurse") {
        true => Ok((key, vec![("recurse", String::new())])),
        false if key.is_empty() => Err(missing_key()),
        false => Ok((key, Vec::new())),
    }
}

/// The same for a write. An empty variable in a script must not mean all keys.
pub(super) fn written_target(flags: &Parsed) -> Result<(&str, Params), Failure> {
    let key = without_slash(one_word(&flags.words)?.unwrap_or_default());
    match (flags.bool("all"), key.is_empty()) {
        (true, true) => Ok((key, vec![("recurse", String::new())])),
        (true, false) => Err(failure("-all takes no key or prefix")),
        (false, true) => Err(failure("Missing KEY argument. For all keys, pass -all")),
        (false, false) => target(flags),
    }
}

/// Asks, unless `-yes` is given.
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
pub(super) fn left_out(console: &mut Console, why: &str, names: impl IntoIterator<Item = String>) {
    const LISTED_MAX: usize = 40;
    let names = Vec::from_iter(names);
    let Some((first, others)) = names.split_first() else {
        return;
    };
    console.line(&match others.len() {
        0 => format!("{why}, and left out: {first}"),
        more => format!("{why}, and left out: {first} and {more} more"),
    });
    others
        .iter()
        .take(LISTED_MAX)
        .for_each(|name| console.line(&format!("    {name}")));
}

/// A key or prefix for a message. The prefix `/` stands for all keys.
pub(super) fn quoted(key: &str) -> String {
    format!("{:?}", if key.is_empty() { "/" } else { key })
}

/// `1 key`, `2 keys`.
pub(super) fn count(number: impl TryInto<u64>, noun: &str) -> String {
    let number = number.try_into().unwrap_or(u64::MAX);
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
