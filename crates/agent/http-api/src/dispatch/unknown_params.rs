//! Keeps a typo in the query string from doing harm. Consul ignores parameters that it does not
//! know, so misspelling one that limits a delete or a restore would make it affect more data.
//!
//! A *switch* is a boolean parameter. Consul treats one as on whenever it is present, even as in
//! `stale=false`, and routes that exist in Consul must do the same. On routes that only Tribune
//! has, `check` removes a switch that is set to false. It then checks the parameters of a write.

use hyper::Method;
use tribune_http_server::params::Params;

use crate::route::OWN_READS;
use crate::{Call, HttpError};

/// The parameters that every route accepts, because client libraries add them to any request.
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
/// The parameters that a KV delete accepts and ignores, because some clients send their read or
/// write options with every request. Ignoring them is safe: nobody would use one to restrict what
/// is deleted.
const IGNORED_BY_DELETE: [&str; 6] = ["flags", "keys", "index", "acquire", "release", "raw"];
/// The path prefixes of the routes that Tribune adds to Consul's API.
const OWN_ROUTES: [&str; 16] = [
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
    "/v1/status/mute",
];
/// The boolean query parameters that come from Consul's API. On an endpoint that only Tribune has,
/// they are removed from the request if their value is false.
///
/// Tribune's own parameters `all` and `force` need not be listed, because their handlers check the
/// value with `Params::is_on`.
const SWITCHES: [&str; 6] = ["stale", "consistent", "cached", "pretty", "raw", "keys"];

/// Checks the query parameters of a request. On routes that only Tribune has, also removes the
/// boolean parameters that are set to false.
///
/// # Errors
/// 400 if a write has an unsupported parameter, and ignoring it could change more data than the
/// sender intended.
pub fn check(pattern: &str, call: &mut Call) -> Result<(), HttpError> {
    if call.query.is_empty() {
        return Ok(());
    }
    let is_read = call.method == Method::GET;
    let params = &mut call.params;
    let is_tribune_route = match pattern {
        // A parameter such as `history=false` is removed only from requests that Consul does not
        // have, because the others must behave as in Consul. On the KV route, those are the reads
        // with a parameter that Consul lacks, such as `history`.
        "/v1/kv/" => is_read && OWN_READS.iter().any(|name| params.has(name)),
        _ => OWN_ROUTES.iter().any(|start| pattern.starts_with(start)),
    };
    if is_tribune_route {
        remove_false_switches(params, is_read);
    }
    if is_read {
        return Ok(());
    }

    // Remove the start of the pattern, so that the same rules apply to a write and its dry run. For
    // example, `/v1/kv/` and `/v1/dry-run/kv/` both become the route `/kv/`.
    let route = pattern
        .strip_prefix("/v1/dry-run")
        .or(pattern.strip_prefix("/v1"))
        .unwrap_or_default();
    refuse_other_intent(route, params)?;
    if is_tribune_route {
        refuse_unclear_switch(params)?;
    }

    let is_delete = call.method == Method::DELETE;
    let Some(known) = known_params(route, is_delete, is_tribune_route) else {
        return Ok(());
    };
    let ignored: &[&str] = if route == "/kv/" && is_delete {
        &IGNORED_BY_DELETE
    } else {
        &[]
    };
    refuse_unknown(call, known, ignored)
}

/// Returns the parameters that a write to `route` understands, or `None` if the route ignores
/// unknown ones. `route` is the route's pattern without `/v1` or `/v1/dry-run`.
fn known_params(
    route: &str,
    is_delete: bool,
    is_tribune_route: bool,
) -> Option<&'static [&'static str]> {
    let known: &'static [&'static str] = match route {
        "/kv/" if is_delete => &["recurse", "cas", "reason"],
        "/kv-undo/" => &["index", "cas", "recurse", "reason"],
        "/kv-purge/" => &["recurse"],
        "/kv-limits/" if is_delete => &["all"],
        "/kv-limits/" => &["history", "age", "bytes", "all"],
        "/kv-push/" if is_delete => &["id"],
        "/kv-push/" => &["cas", "reason", "to", "percent", "hold", "timeout"],
        // The caller strips `/v1` or `/v1/dry-run` from the route's path. So `/snapshot` stands
        // both for `/v1/dry-run/snapshot`, which only Tribune has, and for Consul's `/v1/snapshot`.
        "/snapshot" if is_tribune_route => &["prefix", "only", "report"],
        "/snapshot" => &["report", "save", "standby", "above"],
        "/snapshot/acl" => &["report", "save"],
        "/snapshot/keys" => &["prefix", "report", "reason"],
        "/node/deregister/" | "/node/drain/" | "/node/maintenance/" => {
            &["name", "service-id", "enable", "reason"]
        }
        "/operator/certificates/rotate" | "/operator/datacenter/" | "/operator/copies" => &[],
        "/operator/promote/" => &["force"],
        "/status/mute" => &["id"],
        _ => return None,
    };
    Some(known)
}

/// Removes the boolean parameters that are set to false, so that they count as absent.
fn remove_false_switches(params: &mut Params, is_read: bool) {
    if is_read {
        for name in OWN_READS {
            // Remove `history`, `at`, `diff` and `applied` if they are set to false, because the KV
            // handler would take their presence to mean true. `at`, `diff` and `applied` can also
            // take an index, so keep them if their value is `0`.
            let is_index_zero = name != "history" && params.get(name) == "0";
            if !is_index_zero && params.is_off(name) {
                params.remove(name);
            }
        }
    }
    for name in SWITCHES {
        if params.is_off(name) {
            params.remove(name);
        }
    }
}

/// Refuses a value of `recurse`, `all` or `force` that is neither true nor false. These parameters
/// make a write affect more, so a misspelled `false` must not turn them on.
fn refuse_unclear_switch(params: &Params) -> Result<(), HttpError> {
    const TRUE_VALUES: [&str; 6] = ["", "true", "t", "1", "yes", "on"];
    for name in ["recurse", "all", "force"] {
        if params.is_on(name) && !equals_any_ignoring_case(params.get(name), &TRUE_VALUES) {
            return Err(HttpError::bad(format!(
                "the parameter {name:?} must be true or false"
            )));
        }
    }
    Ok(())
}

fn equals_any_ignoring_case(text: &str, candidates: &[&str]) -> bool {
    candidates
        .iter()
        .any(|candidate| text.eq_ignore_ascii_case(candidate))
}

/// Refuses a write whose query parameters show that the client did not want an ordinary write, such
/// as `?dry-run` or `?undo`. Those operations have their own routes. If the parameter were ignored,
/// the write would really be carried out.
fn refuse_other_intent(route: &str, params: &Params) -> Result<(), HttpError> {
    for name in params.names() {
        let is_one_of = |names: &[&str]| equals_any_ignoring_case(name, names);
        let is_dry_run = is_one_of(&["dry-run", "dry_run", "dryrun"]) && params.is_on(name);
        let is_about_history = is_one_of(&["undo", "purge"]) || is_one_of(&OWN_READS);
        let advice = if is_dry_run {
            "dry runs have their own routes, under /v1/dry-run/"
        } else if route == "/kv/" && is_about_history {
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

/// Refuses a request with an unknown or malformed parameter, or with two different values for one.
fn refuse_unknown(call: &Call, known: &[&'static str], ignored: &[&str]) -> Result<(), HttpError> {
    let params = &call.params;
    for name in params.names() {
        if known.contains(&name) || ignored.contains(&name) || COMMON.contains(&name) {
            continue;
        }
        let accepted = if known.is_empty() {
            "none".to_owned()
        } else {
            known.join(", ")
        };
        return Err(HttpError::bad(format!(
            "unknown parameter {name:?}: this route accepts {accepted}"
        )));
    }

    for name in known {
        if params.all(name).any(|value| value != params.get(name)) {
            return Err(HttpError::bad(format!(
                "the parameter {name:?} is given twice"
            )));
        }
    }

    // The parser drops a malformed pair, so it can only be found in the raw query string.
    let is_malformed = |pair: &str| !pair.is_empty() && Params::parse(pair) == Params::default();
    if call.query.split('&').any(is_malformed) {
        return Err(HttpError::bad(
            "a parameter is malformed: write % as %25, and ; as %3B",
        ));
    }
    Ok(())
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
