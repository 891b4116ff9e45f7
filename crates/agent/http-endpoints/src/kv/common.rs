//! What Tribune's own routes for keys share.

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
use tribune_state::history::{KeyDiff, KeyOrPrefix, Trial};
use tribune_state::{Command, Outcome, Refusal, query};

const EARLIER_VERSION: &str = "a server runs an older version: upgrade all servers";
/// How long the level may take to rise after the last server is upgraded.
const LEVEL_TIME_MAX: Duration = Duration::from_secs(5);
const LEVEL_PAUSE: Duration = Duration::from_millis(100);

/// The target of a write, unless `block_endpoints` has it below `/v1/kv/`.
pub(super) fn allowed_target(api: &Api, call: &Call) -> Result<KeyOrPrefix, HttpError> {
    let target = target(call);
    refuse_blocked(api, &target.key.to_string()).map(|()| target)
}

pub(super) fn refuse_blocked(api: &Api, key: &str) -> Result<(), HttpError> {
    access::refuse_blocked(api, &format!("/v1/kv/{key}"))
}

/// With `recurse` or a final slash, the path is a prefix.
pub(super) fn target(call: &Call) -> KeyOrPrefix {
    let key = clean(&call.rest);
    let has_slash = key.last().is_none_or(|last| *last == b'/');
    let is_prefix = !call.params.is_off("recurse") && (has_slash || call.params.has("recurse"));
    KeyOrPrefix {
        key: key.as_ref().into(),
        is_prefix,
    }
}

pub(super) fn number(call: &Call, name: &str) -> Result<Option<u64>, HttpError> {
    let parse = |text| {
        parse_u64(text).ok_or_else(|| HttpError::bad(format!("{name} is not a number: {text:?}")))
    };
    call.params.find(name).map(parse).transpose()
}

/// In milliseconds.
pub(super) fn duration(call: &Call, name: &str) -> Result<Option<u64>, HttpError> {
    let parse = |text: &str| {
        let time = text.parse::<GoDuration>().ok().filter(|time| time.0 >= 0);
        let invalid = || {
            HttpError::bad(format!(
                "{name} is not a duration such as 30s or 48h: {text:?}"
            ))
        };
        time.map(|time| whole_ms(time.to_std())).ok_or_else(invalid)
    };
    call.params.find(name).map(parse).transpose()
}

/// JSON that may be long. `rows` are those that it shows.
pub(super) fn answer<'a, T: Serialize + Send + 'static>(
    api: &'a Api,
    call: &'a Call,
    shown: T,
    rows: &impl Serialize,
) -> impl Future<Output = Result<Reply, HttpError>> + 'a {
    let layout = api.layout(&call.params);
    let bytes = encoded_bytes(rows) / 3 * 4;
    api.make_answer(
        &call.transfer,
        bytes,
        boxed(async move { Ok(Reply::json(&shown, layout)) }),
    )
}

/// Writes a command of the history or of a push.
pub(super) async fn propose(
    api: &Api,
    command: Command,
    write: &Write,
) -> Result<Written, HttpError> {
    let until = Instant::now() + LEVEL_TIME_MAX;
    loop {
        return match api.cluster.propose(command.clone(), write.clone()).await {
            Ok(Outcome::Written { index, keys }) => Ok(Written {
                index: index.0,
                keys,
            }),
            Ok(Outcome::Refused(Refusal::Level { .. })) if Instant::now() < until => {
                sleep(LEVEL_PAUSE).await;
                continue;
            }
            Ok(Outcome::Refused(Refusal::Level { .. })) | Err(ClusterError::UnknownRequest) => {
                Err(HttpError::internal(EARLIER_VERSION))
            }
            Ok(Outcome::Refused(why)) => Err(refused(why)),
            Ok(_) => Err(ClusterError::UnknownRequest.into()),
            Err(error) => Err(error.into()),
        };
    }
}

/// What an undo or a push would change. A refusal is the error of the real call.
pub(super) async fn try_out(
    api: &Api,
    trial: Trial,
    write: &Write,
) -> Result<Vec<KeyDiff>, HttpError> {
    let found = api
        .cluster
        .read(query::kv_trial(trial), read_before(write))
        .await;
    match found.as_deref() {
        Err(ClusterError::UnknownRequest) | Ok(Err(Refusal::Level { .. })) => {
            Err(HttpError::new(StatusCode::NOT_IMPLEMENTED, EARLIER_VERSION))
        }
        Err(error) => Err(error.clone().into()),
        Ok(changes) => changes.clone().map_err(refused),
    }
}

/// The options of a read that prepares a write.
pub(super) fn read_before(write: &Write) -> Read {
    Read {
        datacenter: write.datacenter.clone(),
        ..Read::of(&write.caller)
    }
}

pub(super) fn refused(why: Refusal) -> HttpError {
    match why {
        Refusal::Invalid(why) => HttpError::bad(name_root(&why)),
        Refusal::Conflict(why) => HttpError::new(
            StatusCode::CONFLICT,
            format!("{}. Nothing was written", name_root(&why)),
        ),
        why => HttpError::internal(why.to_string()),
    }
}

/// Writes the empty prefix as `"/"`, as the commands do. The servers cannot reword their refusals.
pub(super) fn name_root(why: &str) -> String {
    let words = why
        .split(' ')
        .map(|word| if word == r#""""# { r#""/""# } else { word });
    Vec::from_iter(words).join(" ")
}
