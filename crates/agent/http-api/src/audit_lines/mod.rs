//! The audit line of a request: who sent it, from where, what it wanted, and the verdict.
//!
//! An `AuditedRequest` is created before the handler runs, and writes the line when it is dropped.
//! The caller is identified by the *accessor*, which is the public id of its token. `notes` holds
//! what a handler adds to the line, and `sessions` records the keys that are deleted with a
//! session.
//!
//! Invariants: a line records the route and the path as the handler understands them, however the
//! client spelled them. A line never contains a body or a secret. A request gets its line even if
//! the client disconnects.

pub mod notes;
pub mod sessions;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::{Method, StatusCode};
use serde_json::{Map, Value, json};
use tokio::time::timeout;
use tribune_api::time::GoTime;
use tribune_api::visible;
use tribune_base::clock::wall_ms;
use tribune_http_server::mux::clean;
use tribune_state::Caller;

use crate::audit_lines::notes::{AuditNotes, DENIED, cut};
use crate::route::Route;
use crate::{Api, Call, HttpError, access};

/// How long to wait for a token's accessor id. A client agent without a server cannot look it up.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);
/// The query parameters that are copied to the audit log, because they change what a request does.
/// Do not add a parameter that can contain a secret, because the audit log must never show one.
const PARAMETERS: [&str; 20] = [
    "acquire",
    "cas",
    "dc",
    "enable",
    "keys",
    "prune",
    "recurse",
    "release",
    "service-id",
    "prefix",
    "index",
    "history",
    "age",
    "bytes",
    "all",
    "to",
    "percent",
    "id",
    "only",
    "save",
];
/// The routes whose reads return secrets, and so are audited even if other reads are not.
const SECRET_READS: [&str; 5] = [
    "/v1/snapshot",
    "/v1/operator/keyring",
    "/v1/connect/ca/configuration",
    "/v1/agent/connect/ca/leaf/",
    "/v1/agent/connect/updates",
];
/// The routes that mesh proxies and `tribune lb` call constantly without changing any data. The
/// audit log treats every request to them as a read, even a POST, so they are logged only in the
/// cases in which other reads are.
const PROXY_ROUTES: [&str; 5] = [
    "/v1/agent/connect/authorize",
    "/v1/agent/connect/report",
    "/v1/agent/load-balancers/answer/",
    "/v1/agent/load-balancers/report",
    "/v1/discovery-chain/",
];

const ALLOWED: &str = "allowed";
/// The verdict on a request that was neither denied nor rate limited, but did not succeed.
const FAILED: &str = "failed";
/// The result that the audit log records for a request that a rate limit has refused.
const LIMITED: &str = "limited";

/// An audited request that is in progress. Dropping it writes its audit line, if it needs one.
pub struct AuditedRequest {
    api: Arc<Api>,
    /// The path under which the route is registered, or the name of an RPC method.
    pattern: &'static str,
    method: Method,
    from: SocketAddr,
    path: String,
    parameters: Map<String, Value>,
    caller: Caller,
    accessor: Option<String>,
    notes: AuditNotes,
    /// True if the request will be written to the audit log. Unless all reads are audited, this
    /// starts as false for an ordinary read. It becomes true if the request is denied or rate
    /// limited.
    needs_line: bool,
    /// The request's result as the audit log words it, such as `allowed` or `denied`, and the HTTP
    /// status. `None` until there is a response.
    verdict: Option<(&'static str, StatusCode)>,
}

impl AuditedRequest {
    /// Starts to audit an HTTP request. Sets `call.notes`, through which the handler can add
    /// details to the request's line in the audit log.
    ///
    /// # Errors
    /// If the request must be logged, but a log with `delivery_guarantee = "enforced"` cannot be
    /// written.
    pub(crate) async fn begin(
        api: &Arc<Api>,
        route: &Route,
        call: &mut Call,
    ) -> Result<Self, HttpError> {
        let log = &api.security.audit;
        let is_read = matches!(call.method, Method::GET | Method::HEAD | Method::OPTIONS)
            || PROXY_ROUTES.contains(&route.pattern);
        let needs_line = !is_read || log.has_reads || SECRET_READS.contains(&route.pattern);
        if needs_line && log.refuses() {
            return Err(unwritable());
        }

        call.notes = AuditNotes(Some(Arc::default()));
        let path_suffix = logged_path_suffix(route, call);
        let parameters = logged_parameters(call);

        let mut request = AuditedRequest {
            api: api.clone(),
            pattern: route.pattern,
            method: call.method.clone(),
            from: call.transfer.address(),
            path: format!("{}{path_suffix}", route.pattern),
            parameters,
            caller: call.caller.or(&api.security.access.default_token()),
            accessor: None,
            notes: call.notes.clone(),
            needs_line,
            verdict: None,
        };
        // The accessor is looked up before the handler runs, which may delete the caller's token.
        if needs_line {
            request.find_accessor().await;
        }
        Ok(request)
    }

    /// Starts to audit a write that a Consul agent sends to this server by RPC. `name` is the name
    /// of the RPC method.
    ///
    /// # Errors
    /// If an audit log with `delivery_guarantee = "enforced"` cannot be written.
    pub async fn of_call(
        api: &Arc<Api>,
        name: &'static str,
        caller: &Caller,
        from: SocketAddr,
        other_datacenter: Option<&str>,
    ) -> Result<Self, HttpError> {
        if api.security.audit.refuses() {
            return Err(unwritable());
        }
        let mut parameters = Map::new();
        if let Some(datacenter) = other_datacenter {
            parameters.insert("dc".to_owned(), cut(datacenter).into());
        }
        let mut request = AuditedRequest {
            api: api.clone(),
            pattern: name,
            method: Method::POST,
            from,
            path: name.to_owned(),
            parameters,
            caller: caller.clone(),
            accessor: None,
            notes: AuditNotes(Some(Arc::default())),
            needs_line: true,
            verdict: None,
        };
        request.find_accessor().await;
        Ok(request)
    }

    pub fn notes(&self) -> &AuditNotes {
        &self.notes
    }

    /// Finishes the request, and writes its line to the audit log if it needs one. For a log with
    /// `delivery_guarantee = "enforced"`, this waits until the line is in the file.
    pub async fn end(mut self, status: StatusCode, body: &[u8]) {
        // A verdict that the handler has noted wins over the one that follows from the response.
        // `change` is used here only to read the notes.
        let mut handler_verdict = None;
        self.notes.change(|notes| handler_verdict = notes.verdict);
        let verdict = handler_verdict.unwrap_or(verdict_of(&self.method, status, body));
        self.verdict = Some((verdict, status));

        // A request that was denied or rate limited is always audited, even if it is a read.
        if !self.needs_line && [DENIED, LIMITED].contains(&verdict) {
            self.needs_line = true;
            self.find_accessor().await;
        }
        if self.needs_line {
            let log = self.api.security.audit.clone();
            // The `Drop` implementation writes the request's line to the audit log.
            drop(self);
            log.await_enforced().await;
        }
    }

    async fn find_accessor(&mut self) {
        let permissions = timeout(
            LOOKUP_TIME_MAX,
            access::permissions(&self.api, &self.caller),
        )
        .await;
        let accessor = permissions
            .ok()
            .and_then(Result::ok)
            .map(|permissions| permissions.accessor().to_owned());
        self.accessor = accessor.filter(|accessor| !accessor.is_empty());
    }
}

/// Returns the part of a request's path after the route's pattern, as the audit log shows it.
fn logged_path_suffix(route: &Route, call: &Call) -> String {
    let raw_suffix = match route.pattern {
        pattern if pattern.starts_with("/v1/kv") => clean(&call.rest),
        // The path of an ACL route is not logged, because a client may send a secret in place
        // of an id. The handler records which object was meant.
        pattern if pattern.starts_with("/v1/acl/") => Cow::default(),
        _ => Cow::from(&call.rest[..]),
    };
    cut(&String::from_utf8_lossy(&raw_suffix))
}

/// Returns those query parameters of a request that are copied to the audit log.
fn logged_parameters(call: &Call) -> Map<String, Value> {
    let mut parameters = Map::new();
    for name in PARAMETERS {
        if call.params.has(name) {
            parameters.insert(name.to_owned(), cut(call.params.public(name)).into());
        }
    }
    parameters
}

/// Derives the result of a request from its response, in the words of the audit log.
fn verdict_of(method: &Method, status: StatusCode, body: &[u8]) -> &'static str {
    let is_get = *method == Method::GET;
    // A write that did not take effect, such as a failed check-and-set, responds with `false`.
    let is_failed_write = !is_get && body.trim_ascii_end() == b"false";
    match status.as_u16() {
        401 | 403 => DENIED,
        429 => LIMITED,
        404 if is_get => ALLOWED,
        400.. => FAILED,
        _ if is_failed_write => FAILED,
        _ => ALLOWED,
    }
}

/// Writes the audit line for the start of an xDS stream. A mesh proxy receives a private key, so
/// its stream is audited even if reads are not.
///
/// `started` is `Ok(true)` if the client is a mesh proxy, `Ok(false)` for any other client, and
/// `Err` if the stream could not be started.
///
/// # Errors
/// If the stream needs an audit line, and an audit file with `delivery_guarantee = "enforced"`
/// cannot be written.
pub async fn audit_xds(
    api: &Arc<Api>,
    (caller, from): (Caller, SocketAddr),
    id: &str,
    started: Result<bool, &HttpError>,
) -> Result<(), HttpError> {
    let log = &api.security.audit;
    let is_proxy = started == Ok(true);
    let needs_line = log.has_reads || is_proxy;
    // For HTTP requests, the dispatcher makes this check. An xDS stream does not pass through it.
    if !log.is_on() {
        return Ok(());
    }
    if needs_line && log.refuses() {
        return Err(unwritable());
    }

    let mut request = AuditedRequest {
        api: api.clone(),
        pattern: "xds",
        method: Method::POST,
        from,
        path: "xds".to_owned(),
        parameters: Map::from_iter([("id".to_owned(), cut(id).into())]),
        caller,
        accessor: None,
        notes: AuditNotes(None),
        needs_line,
        verdict: None,
    };
    request.find_accessor().await;
    let status = started.map_or_else(HttpError::status, |_| StatusCode::OK);
    request.end(status, b"").await;
    Ok(())
}

fn unwritable() -> HttpError {
    HttpError::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "the audit log of this agent cannot be written: check its disk",
    )
}

impl Drop for AuditedRequest {
    fn drop(&mut self) {
        if !self.needs_line {
            return;
        }
        let line = AuditLine {
            wall_ms: wall_ms(),
            accessor: self.accessor.as_deref(),
            from: self.from,
            method: &self.method,
            route: self.pattern,
            path: &self.path,
            parameters: &self.parameters,
            notes: &self.notes,
            verdict: self.verdict,
            index: self.api.cluster.position(),
        };
        line.write(&self.api);
    }
}

/// The fields of one line of the audit log.
pub(crate) struct AuditLine<'a> {
    pub wall_ms: u64,
    pub accessor: Option<&'a str>,
    pub from: SocketAddr,
    pub method: &'a Method,
    pub route: &'static str,
    pub path: &'a str,
    pub parameters: &'a Map<String, Value>,
    pub notes: &'a AuditNotes,
    /// The request's result, such as `allowed` or `denied`, and the HTTP status. `None` if the
    /// client disconnected before the response.
    pub verdict: Option<(&'static str, StatusCode)>,
    pub index: u64,
}

impl AuditLine<'_> {
    pub fn write(self, api: &Api) {
        let mut names = Vec::new();
        self.notes.change(|notes| {
            names = std::mem::take(&mut notes.names);
            if notes.omitted > 0 {
                names.push(format!("and {} more", notes.omitted));
            }
        });
        let line = json!({
            "time": GoTime::from_unix_ms(self.wall_ms).to_string(),
            "node": api.config.node.name,
            "accessor": self.accessor,
            "from": self.from,
            "method": self.method.as_str(),
            "route": self.route,
            "path": self.path,
            "parameters": self.parameters,
            "names": names,
            "verdict": self.verdict.map_or("unknown", |(verdict, _)| verdict),
            "status": self.verdict.map(|(_, status)| status.as_u16()),
            "index": self.index,
        });
        api.security
            .audit
            .add(&visible::json(&format!("{line}\n")).as_bytes().into());
    }
}
