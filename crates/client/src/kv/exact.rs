//! Reaches keys that a URL path cannot express, such as `a//b` and `a/../b`. Agents normalise the
//! path of a request however it is escaped, and would read or write a different key. Such a request
//! is therefore sent as a transaction, which carries the key unchanged in its body.
//!
//! Invariant: a request either reaches exactly the key that it asks for, or is refused.

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use tribune_api::json::{Base64, Layout, to_json};
use tribune_api::kv::KvPair;
use tribune_api::txn::{KvOp, TxnOp, TxnResult};

use crate::call::{Call, Reply};
use crate::error::Error;
use crate::txn::{TxnOutcome, outcome};

pub(crate) const ROUTE: &str = "/v1/kv/";

/// Returns true if an agent's path normalisation leaves `path` unchanged. A query string in `path`
/// is ignored.
pub fn is_clean(path: &str) -> bool {
    let (path, _query) = path.split_once('?').unwrap_or((path, ""));
    let mut segments = path.split('/').skip(1).peekable();
    while let Some(segment) = segments.next() {
        if matches!(segment, "." | "..") {
            return false;
        }
        // An empty last segment is only a trailing slash, which path normalisation does not remove.
        let is_last = segments.peek().is_none();
        if segment.is_empty() && !is_last {
            return false;
        }
    }
    true
}

/// Converts a request to the KV endpoint into an equivalent transaction. This is needed for keys
/// such as `a//b`, which the agent would change when it normalises the URL path. A transaction
/// carries the key in its body instead.
///
/// # Errors
/// Returns [`Error::Invalid`] if the request has no equivalent. Only requests for keys can be
/// converted, and a transaction cannot be a blocking query.
pub(crate) fn transaction(call: &Call) -> Result<Call, Error> {
    let refused = || Error::Invalid(format!("{:?} cannot be asked for: {SHORTENED}", call.path));
    let encoded_key = call
        .path
        .strip_prefix(ROUTE)
        .filter(|key| !key.contains('?'));
    let key = percent_decode_str(encoded_key.ok_or_else(refused)?)
        .decode_utf8()
        .map_err(|_| refused())?;
    let mut op = KvOp {
        key: key.into_owned(),
        ..KvOp::default()
    };
    let mut txn_call = Call::new("PUT", "/v1/txn", "");
    txn_call.token.clone_from(&call.token);

    let mut is_cas = false;
    let mut lock_verb = None;
    let mut is_recursive = false;
    for (name, value) in &call.query {
        let text = value.as_deref().unwrap_or_default();
        match *name {
            "recurse" => is_recursive = true,
            "cas" => {
                is_cas = true;
                op.index = text.parse().map_err(|_| refused())?;
            }
            "flags" => op.flags = text.parse().map_err(|_| refused())?,
            "acquire" => {
                lock_verb = Some("lock");
                op.session = text.to_owned();
            }
            "release" => {
                lock_verb = Some("unlock");
                op.session = text.to_owned();
            }
            "dc" | "ns" | "partition" | "stale" | "consistent" => {
                txn_call.query.push((name, value.clone()));
            }
            _ => return Err(refused()),
        }
    }

    // No single operation both compares the index and takes or releases a lock.
    if is_cas && lock_verb.is_some() {
        return Err(refused());
    }
    let verb = match call.method {
        "GET" if is_recursive => "get-tree",
        "GET" => "get",
        "DELETE" if is_cas => "delete-cas",
        "DELETE" if is_recursive => "delete-tree",
        "DELETE" => "delete",
        _ if is_cas => "cas",
        _ => lock_verb.unwrap_or("set"),
    };
    op.verb = verb.to_owned();
    op.value = Base64(call.body.clone());
    Ok(txn_call.with_json(&[TxnOp {
        kv: Some(op),
        ..TxnOp::default()
    }]))
}

/// A KV request is sent as a transaction if its key cannot be written in a URL path, such as
/// `a//b`. This converts the transaction's `reply` into the response that the original request,
/// `call`, would have received.
///
/// A write whose condition was not met yields `false`. A write that was refused for another reason
/// keeps the HTTP status of the transaction.
///
/// # Errors
/// The response to the transaction cannot be decoded.
pub(crate) fn answer(call: &Call, reply: Reply) -> Result<Reply, Error> {
    let txn_status = reply.status;
    if !matches!(txn_status, 200 | CONFLICT) {
        return Ok(reply);
    }
    let mut reply = Reply {
        path: call.path.clone(),
        ..reply
    };
    let (status, body) = match (call.method, outcome(reply.clone())?) {
        ("GET", TxnOutcome::Applied(results)) if !results.is_empty() => {
            let mut pairs: Vec<KvPair> = Vec::new();
            for result in results {
                if let TxnResult::Kv(pair) = result {
                    pairs.push(pair);
                }
            }
            (200, Bytes::from(to_json(&pairs, Layout::Compact)))
        }
        ("GET", _) => (404, Bytes::new()),
        (_, TxnOutcome::Applied(_)) => (200, Bytes::from_static(b"true")),
        (_, TxnOutcome::Refused(errors)) => {
            let message = errors.into_iter().next().unwrap_or_default().what;
            if is_failed_condition(&message) {
                (200, Bytes::from_static(b"false"))
            } else {
                (txn_status, Bytes::from(message))
            }
        }
    };
    reply.status = status;
    reply.body = body;
    Ok(reply)
}

/// Whether the agent refused an operation because the key has a different index or lock holder than
/// the write required. Source: Consul's behaviour, as recorded in transcripts/txn.
fn is_failed_condition(refusal: &str) -> bool {
    refusal.starts_with("failed to ")
}

/// The explanation in the error for a path that agents would normalise.
pub const SHORTENED: &str =
    "agents shorten \"//\", \"/./\" and \"/../\" in a path, which then names a different key";

/// The status of a transaction that changed nothing.
const CONFLICT: u16 = 409;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_with_both_an_index_and_a_lock_is_refused() {
        let locking = Call::new("PUT", ROUTE, "a//b").with("acquire", "session");
        assert!(transaction(&locking).is_ok());
        assert!(transaction(&locking.with("cas", 1)).is_err());
    }

    #[test]
    fn a_path_that_agents_would_change_is_found() {
        for kept in [
            "/v1/kv/",
            "/v1/kv/a/b/",
            "/v1/kv/.a/b..",
            "/v1/kv/a?x=//",
            "/v1/txn",
        ] {
            assert!(is_clean(kept), "{kept}");
        }
        for changed in [
            "/v1/kv/a//b",
            "/v1/kv//a",
            "/v1/kv/a/..",
            "/v1/kv/./a",
            "/v1/kv/a//",
        ] {
            assert!(!is_clean(changed), "{changed}");
        }
    }
}
