//! Code shared by the KV routes that only Tribune has: history, undo, pushes (writes of many
//! keys at once) and dry runs.

use std::time::Duration;

use hyper::StatusCode;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use tribune_api::duration::GoDuration;
use tribune_api::push::Written;
use tribune_base::clock::whole_ms;
use tribune_base::task::boxed;
use tribune_cluster::{ClusterError, Read, Write};
use tribune_http_api::options::parse_u64;
use tribune_http_api::{Api, Call, HttpError, access};
use tribune_http_server::Reply;
use tribune_http_server::mux::clean;
use tribune_state::codec::encoded_bytes;
use tribune_state::history::{DryRunRequest, KeyDiff, KeyOrPrefix};
use tribune_state::{Command, Outcome, Refusal, query};

const EARLIER_VERSION: &str = "a server runs an older version: upgrade all servers";
/// How long a write is retried while the cluster's level (the newest format that it may write) is
/// too low. The level rises shortly after the last server is upgraded.
const UPGRADE_WAIT_MAX: Duration = Duration::from_secs(5);
const UPGRADE_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns the key or prefix that a write, such as an undo, targets. Fails if the setting
/// `block_endpoints` blocks `/v1/kv/<key>`. These writes have URL paths of their own, so they would
/// otherwise bypass that setting.
pub(super) fn allowed_target(api: &Api, call: &Call) -> Result<KeyOrPrefix, HttpError> {
    let target = target(call);
    refuse_blocked(api, &target.key.to_string())?;
    Ok(target)
}

/// Fails if the setting `block_endpoints` blocks this key under `/v1/kv/`.
pub(super) fn refuse_blocked(api: &Api, key: &str) -> Result<(), HttpError> {
    access::refuse_blocked(api, &format!("/v1/kv/{key}"))
}

/// Returns the key or prefix in the request's path. The path is a prefix if it is empty, ends with
/// a slash or comes with `recurse`, unless `recurse` is explicitly turned off.
pub(super) fn target(call: &Call) -> KeyOrPrefix {
    let key = clean(&call.rest);
    let is_folder = key.last().is_none_or(|last| *last == b'/');
    let is_prefix = if call.params.is_off("recurse") {
        false
    } else {
        is_folder || call.params.has("recurse")
    };
    KeyOrPrefix {
        key: key.as_ref().into(),
        is_prefix,
    }
}

/// Parses an optional parameter as a number.
pub(super) fn number(call: &Call, name: &str) -> Result<Option<u64>, HttpError> {
    let Some(text) = call.params.find(name) else {
        return Ok(None);
    };
    match parse_u64(text) {
        Some(number) => Ok(Some(number)),
        None => Err(HttpError::bad(format!("{name} is not a number: {text:?}"))),
    }
}

/// Parses an optional parameter as a non-negative Go duration, and returns it in milliseconds.
pub(super) fn duration(call: &Call, name: &str) -> Result<Option<u64>, HttpError> {
    let Some(text) = call.params.find(name) else {
        return Ok(None);
    };
    match text.parse::<GoDuration>() {
        Ok(time) if time.0 >= 0 => Ok(Some(whole_ms(time.to_std()))),
        _ => Err(HttpError::bad(format!(
            "{name} is not a duration such as 30s or 48h: {text:?}"
        ))),
    }
}

/// Responds with `body` as JSON, which may be large. The memory to reserve for it is estimated
/// from `rows`, the stored rows that `body` was built from.
pub(super) fn answer<'a, T: Serialize + Send + 'static>(
    api: &'a Api,
    call: &'a Call,
    body: T,
    rows: &impl Serialize,
) -> impl Future<Output = Result<Reply, HttpError>> + 'a {
    let layout = api.layout(&call.params);
    // JSON has the values in Base64, which takes four bytes for every three.
    let bytes = encoded_bytes(rows) / 3 * 4;
    api.make_answer(
        &call.transfer,
        bytes,
        boxed(async move { Ok(Reply::json(&body, layout)) }),
    )
}

/// Proposes one of the KV commands that only Tribune has, such as an undo or a multi-key write.
///
/// The cluster refuses a new kind of command until it has recorded that all servers support it.
/// That takes a moment after an upgrade, so this retries briefly.
pub(super) async fn propose(
    api: &Api,
    command: Command,
    write: &Write,
) -> Result<Written, HttpError> {
    let deadline = Instant::now() + UPGRADE_WAIT_MAX;
    loop {
        match api.cluster.propose(command.clone(), write.clone()).await {
            Ok(Outcome::Written { index, keys }) => {
                return Ok(Written {
                    index: index.0,
                    keys,
                });
            }
            Ok(Outcome::Refused(Refusal::Level { .. })) if Instant::now() < deadline => {
                sleep(UPGRADE_RETRY_PAUSE).await;
            }
            Ok(Outcome::Refused(Refusal::Level { .. })) | Err(ClusterError::UnknownRequest) => {
                return Err(HttpError::internal(EARLIER_VERSION));
            }
            Ok(Outcome::Refused(refusal)) => return Err(refused(refusal)),
            Ok(_) => return Err(ClusterError::UnknownRequest.into()),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Performs a dry run of a multi-key write, or of reverting keys to earlier values, and returns
/// what would change. If the write would be refused, returns the error that the real request would
/// get.
///
/// The exception is a cluster with servers that are too old: a dry run then gets 501, whereas the
/// real request gets 500.
pub(super) async fn try_out(
    api: &Api,
    trial: DryRunRequest,
    write: &Write,
) -> Result<Vec<KeyDiff>, HttpError> {
    let found = api
        .cluster
        .read(query::kv_trial(trial), read_before(write))
        .await;
    let too_old = || HttpError::new(StatusCode::NOT_IMPLEMENTED, EARLIER_VERSION);
    // A dry run is sent as a read-only query, whose result says how the write would end.
    let outcome = match found.as_deref() {
        Ok(outcome) => outcome,
        Err(ClusterError::UnknownRequest) => return Err(too_old()),
        Err(error) => return Err(error.clone().into()),
    };
    match outcome {
        Err(Refusal::Level { .. }) => Err(too_old()),
        changes => changes.clone().map_err(refused),
    }
}

/// Returns the options for a read that uses the same datacenter and ACL token as `write`.
pub(super) fn read_before(write: &Write) -> Read {
    Read {
        datacenter: write.datacenter.clone(),
        ..Read::of(&write.caller)
    }
}

/// Converts the servers' refusal of a write into an HTTP error.
pub(super) fn refused(refusal: Refusal) -> HttpError {
    match refusal {
        Refusal::Invalid(message) => HttpError::bad(name_root(&message)),
        Refusal::Conflict(message) => HttpError::new(
            StatusCode::CONFLICT,
            format!("{}. Nothing was written", name_root(&message)),
        ),
        refusal => refusal.into(),
    }
}

/// Replaces the empty KV prefix `""` in a server's error message with `"/"`, which is how users
/// write it on the command line.
///
/// This is done here, just before the message goes to the client, because the code that produces
/// the message must not change. The message is part of the result of a log entry, and servers of
/// all versions compare a hash of those results.
pub(super) fn name_root(message: &str) -> String {
    let words = message
        .split(' ')
        .map(|word| if word == r#""""# { r#""/""# } else { word });
    words.collect::<Vec<_>>().join(" ")
}
