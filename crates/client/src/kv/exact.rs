//! Keys that no path can name, such as `a//b` and `a/../b`: agents clean the path of a request,
//! however it is escaped, and would read or write another key. A transaction has the key in its
//! body, where agents do not change it.
//! Invariant: a request reaches the key that it names, or is refused.

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use tribune_api::json::{Base64, Layout, to_json};
use tribune_api::kv::KvPair;
use tribune_api::txn::{KvOp, TxnOp, TxnResult};

use crate::call::{Call, Reply};
use crate::error::Error;
use crate::txn::{TxnOutcome, outcome};

pub(crate) const ROUTE: &str = "/v1/kv/";

/// Whether agents leave the path, which may have a query, as it is.
pub fn is_clean(path: &str) -> bool {
    let path = path.split('?').next().unwrap_or_default();
    let mut segments = path.split('/').skip(1).peekable();
    while let Some(segment) = segments.next() {
        let is_inner = segments.peek().is_some();
        if matches!(segment, "." | "..") || (segment.is_empty() && is_inner) {
            return false;
        }
    }
    true
}

/// A request for a key, as a transaction.
///
/// # Errors
/// [`Error::Invalid`] if there is no such transaction: only keys have one, and none can wait.
pub(crate) fn transaction(call: &Call) -> Result<Call, Error> {
    let refused = || Error::Invalid(format!("{:?} cannot be asked for: {SHORTENED}", call.path));
    let name = call
        .path
        .strip_prefix(ROUTE)
        .filter(|name| !name.contains('?'));
    let key = percent_decode_str(name.ok_or_else(refused)?)
        .decode_utf8()
        .map_err(|_| refused())?;
    let mut op = KvOp {
        key: key.into_owned(),
        ..KvOp::default()
    };
    let mut sent = Call::new("PUT", "/v1/txn", "");
    sent.token.clone_from(&call.token);
    let mut cas = false;
    let mut lock = None;
    let mut tree = false;
    for (name, value) in &call.query {
        let text = || value.clone().unwrap_or_default();
        match *name {
            "recurse" => tree = true,
            "cas" => (cas, op.index) = (true, text().parse().map_err(|_| refused())?),
            "flags" => op.flags = text().parse().map_err(|_| refused())?,
            "acquire" => (lock, op.session) = (Some("lock"), text()),
            "release" => (lock, op.session) = (Some("unlock"), text()),
            "dc" | "ns" | "partition" | "stale" | "consistent" => {
                sent.query.push((name, value.clone()));
            }
            _ => return Err(refused()),
        }
    }
    op.verb = match (call.method, cas, tree) {
        ("GET", _, false) => "get",
        ("GET", _, true) => "get-tree",
        ("DELETE", true, _) => "delete-cas",
        ("DELETE", _, true) => "delete-tree",
        ("DELETE", ..) => "delete",
        (_, true, _) => "cas",
        _ => lock.unwrap_or("set"),
    }
    .to_owned();
    op.value = Base64(call.body.clone());
    Ok(sent.with_json(&[TxnOp {
        kv: Some(op),
        ..TxnOp::default()
    }]))
}

/// The transaction's answer in the form that the request for the key would have had.
///
/// # Errors
/// As the request; a reason other than an unmet condition has the status of the transaction.
pub(crate) fn answer(call: &Call, reply: Reply) -> Result<Reply, Error> {
    let status = reply.status;
    if !matches!(status, 200 | CONFLICT) {
        return Ok(reply);
    }
    let mut reply = Reply {
        path: call.path.clone(),
        ..reply
    };
    let (status, body) = match (call.method, outcome(reply.clone())?) {
        ("GET", TxnOutcome::Applied(found)) if !found.is_empty() => {
            let pair = |result| {
                if let TxnResult::Kv(pair) = result {
                    Some(pair)
                } else {
                    None
                }
            };
            let pairs: Vec<KvPair> = found.into_iter().filter_map(pair).collect();
            (200, Bytes::from(to_json(&pairs, Layout::Compact)))
        }
        ("GET", _) => (404, Bytes::new()),
        (_, TxnOutcome::Applied(_)) => (200, Bytes::from_static(b"true")),
        (_, TxnOutcome::Refused(errors)) => {
            let what = errors.into_iter().next().unwrap_or_default().what;
            // The index or the lock is another's. Source: transcripts/txn.
            if what.starts_with("failed to ") {
                (200, Bytes::from_static(b"false"))
            } else {
                (status, Bytes::from(what))
            }
        }
    };
    reply.status = status;
    reply.body = body;
    Ok(reply)
}

/// Why a path is refused.
pub const SHORTENED: &str =
    "agents shorten \"//\", \"/./\" and \"/../\" in a path, which then names a different key";

/// The status of a transaction that changed nothing.
const CONFLICT: u16 = 409;

#[cfg(test)]
mod tests {
    use super::*;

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
