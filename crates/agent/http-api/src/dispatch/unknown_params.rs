//! Keeps a slip in the query string from doing harm. Consul ignores the parameters that it does not
//! know, so a misspelled limit would widen a delete or a restore.

use hyper::Method;
use tribune_http_server::params::Params;

use crate::route::OWN_READS;
use crate::{Call, HttpError};

/// Clients add these to every request.
const COMMON: [&str; 14] = [
    "dc",
    "datacenter",
    "token",
    "pretty",
    "stale",
    "consistent",
    "max_stale",
    "cached",
    "wait",
    "ns",
    "partition",
    "relay-factor",
    "near",
    "_",
];
/// Some clients send the options of a write or a read with a delete too. None of them narrows it.
const IGNORED_BY_DELETE: [&str; 6] = ["flags", "keys", "index", "acquire", "release", "raw"];
/// The routes that Consul does not have start with one of these.
const OWN_ROUTES: [&str; 15] = [
    "/v1/kv-",
    "/v1/dry-run/",
    "/v1/snapshot/",
    "/v1/list/",
    "/v1/node/",
    "/v1/feed",
    "/v1/agent/kv/",
    "/v1/agent/sync",
    "/v1/agent/why/",
    "/v1/acl/explain",
    "/v1/acl/who-can",
    "/v1/operator/backup",
    "/v1/operator/copies",
    "/v1/operator/datacenter",
    "/v1/operator/promote/",
];
/// On Consul's routes, only the presence of these counts.
const SWITCHES: [&str; 6] = ["stale", "consistent", "cached", "pretty", "raw", "keys"];

/// Removes the switches that are turned off, on Tribune's own routes.
///
/// # Errors
/// 400 if a write would ignore a parameter that may be meant to limit it.
pub fn check(pattern: &str, call: &mut Call) -> Result<(), HttpError> {
    if call.query.is_empty() {
        return Ok(());
    }
    let is_read = call.method == Method::GET;
    let params = &mut call.params;
    let is_own = match pattern {
        "/v1/kv/" => is_read && OWN_READS.iter().any(|name| params.has(name)),
        _ => OWN_ROUTES.iter().any(|start| pattern.starts_with(start)),
    };
    if is_own {
        remove_off(params, is_read);
    }
    if is_read {
        return Ok(());
    }
    let route = pattern
        .strip_prefix("/v1/dry-run")
        .or(pattern.strip_prefix("/v1"))
        .unwrap_or_default();
    refuse_other_intent(route, params)?;
    if is_own {
        refuse_unclear_switch(params)?;
    }
    let known: &[&str] = match (route, call.method == Method::DELETE) {
        ("/kv/", true) => &["recurse", "cas", "reason"],
        ("/kv-undo/", _) => &["index", "cas", "recurse", "reason"],
        ("/kv-purge/", _) => &["recurse"],
        ("/kv-limits/", false) => &["history", "age", "bytes", "all"],
        ("/kv-limits/", true) => &["all"],
        ("/kv-push/", false) => &["cas", "reason", "to", "percent", "hold", "timeout"],
        ("/kv-push/", true) => &["id"],
        ("/snapshot", _) if is_own => &["prefix", "only", "report"],
        ("/snapshot", _) => &["report", "save", "standby", "above"],
        ("/snapshot/acl", _) => &["report", "save"],
        ("/snapshot/keys", _) => &["prefix", "report", "reason"],
        ("/node/deregister/" | "/node/drain/" | "/node/maintenance/", _) => {
            &["name", "service-id", "enable", "reason"]
        }
        ("/operator/certificates/rotate" | "/operator/datacenter/" | "/operator/copies", _) => &[],
        ("/operator/promote/", _) => &["force"],
        _ => return Ok(()),
    };
    refuse_unknown(
        call,
        known,
        if route == "/kv/" {
            &IGNORED_BY_DELETE
        } else {
            &[]
        },
    )
}

fn remove_off(params: &mut Params, is_read: bool) {
    // `diff=0` names an index.
    let reads = OWN_READS
        .into_iter()
        .filter(|name| is_read && (*name == "history" || params.get(name) != "0"));
    let off: Vec<_> = reads
        .chain(SWITCHES)
        .filter(|name| params.is_off(name))
        .collect();
    off.into_iter().for_each(|name| params.remove(name));
}

/// These widen a write, so a misspelled `false` must not turn them on.
fn refuse_unclear_switch(params: &Params) -> Result<(), HttpError> {
    let is_true = |name| {
        ["", "true", "t", "1", "yes", "on"]
            .iter()
            .any(|on| params.get(name).eq_ignore_ascii_case(on))
    };
    match ["recurse", "all", "force"]
        .into_iter()
        .find(|name| params.is_on(name) && !is_true(*name))
    {
        Some(name) => Err(HttpError::bad(format!(
            "the parameter {name:?} must be true or false"
        ))),
        None => Ok(()),
    }
}

/// For all writes: whoever sends one of these does not want the write to happen.
fn refuse_other_intent(route: &str, params: &Params) -> Result<(), HttpError> {
    for name in params.names() {
        let is_any = |all: &[&str]| all.iter().any(|it| name.eq_ignore_ascii_case(it));
        let advice = if is_any(&["dry-run", "dry_run", "dryrun"]) && params.is_on(name) {
            "dry runs have their own routes, under /v1/dry-run/"
        } else if route == "/kv/" && (is_any(&["undo", "purge"]) || is_any(&OWN_READS)) {
            "use GET, /v1/kv-undo/, /v1/kv-purge/ or /v1/kv-limits/ for the history"
        } else {
            continue;
        };
        return Err(HttpError::bad(format!(
            "unknown parameter {name:?}: {advice}"
        )));
    }
    Ok(())
}

fn refuse_unknown(call: &Call, known: &[&'static str], ignored: &[&str]) -> Result<(), HttpError> {
    let params = &call.params;
    let is_unknown = |name: &&str| {
        ![known, ignored, &COMMON]
            .iter()
            .any(|all| all.contains(name))
    };
    let is_ambiguous = |name: &&&'static str| params.all(name).any(|it| it != params.get(name));
    let is_malformed = |pair: &str| !pair.is_empty() && Params::parse(pair) == Params::default();
    let why = if let Some(name) = params.names().find(is_unknown) {
        let known = if known.is_empty() {
            "none".to_owned()
        } else {
            known.join(", ")
        };
        format!("unknown parameter {name:?}: this route accepts {known}")
    } else if let Some(name) = known.iter().find(is_ambiguous) {
        format!("the parameter {name:?} is given twice")
    } else if call.query.split('&').any(is_malformed) {
        "a parameter is malformed: write % as %25, and ; as %3B".to_owned()
    } else {
        return Ok(());
    };
    Err(HttpError::bad(why))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_parameter_is_honoured_or_refused() {
        for (method, pattern, query, expected) in [
            (
                Method::DELETE,
                "/v1/kv/",
                "recurse&flags=0&dc=a",
                Some("dc=a&flags=0&recurse="),
            ),
            (Method::DELETE, "/v1/kv/", "recurse&prefix=a", None),
            (Method::DELETE, "/v1/kv/", "CAS=1", None),
            (
                Method::PUT,
                "/v1/kv/",
                "any=1&dry-run=false",
                Some("any=1&dry-run=false"),
            ),
            (Method::PUT, "/v1/kv/", "undo", None),
            (Method::PUT, "/v1/txn", "dryRun", None),
            (Method::PUT, "/v1/kv-purge/", "recurse=flase", None),
            (Method::PUT, "/v1/snapshot", "prefix=a", None),
            (Method::PUT, "/v1/snapshot", "prefix=100%", None),
            (
                Method::PUT,
                "/v1/snapshot/keys",
                "prefix=a&prefix=a/b",
                None,
            ),
            (
                Method::PUT,
                "/v1/node/maintenance/",
                "enable=true&serviceid=a",
                None,
            ),
            (
                Method::GET,
                "/v1/kv/",
                "diff=0&history=false&stale=false",
                Some("diff=0"),
            ),
            (Method::GET, "/v1/kv/", "stale=false", Some("stale=false")),
        ] {
            let mut call = Call::in_process(method, query, Bytes::new());
            let kept = check(pattern, &mut call)
                .ok()
                .map(|()| call.params.encode());
            assert_eq!(kept.as_deref(), expected, "{pattern}?{query}");
        }
    }
}
