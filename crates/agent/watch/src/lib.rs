//! Watches, as configuration files and the `watch` command describe them: what to read, and which
//! program or URL to call when it changes. [`Runner`] executes a [`WatchPlan`], and [`Exec`] runs a
//! program for a change.
//!
//! Parsing a description takes its keys out of `WatchParams` one by one: first those that make the
//! request (`WatchPlan`), and then those of the `Handler`.
//!
//! Invariant: every key in the description of a watch is either used or refused.
//!
//! Source: Consul 2.1 documentation, "Watches"; transcripts/cli/watch.txt for texts and values.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod exec;
mod run;
#[cfg(test)]
mod tests;
mod value;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value};
use tribune_api::duration::GoDuration;
use tribune_api::flags::parse_bool;
use tribune_client::Token;
use tribune_client::raw::{Call, SHORTENED, is_clean};
pub use tribune_client::raw::{Fetched, fetch};

pub use self::exec::{Exec, HandlerOutput};
pub use self::run::{Change, Runner, pause};

const NO_HANDLER: &str =
    "Must specify a handler: args, or handler_type = \"http\" with http_handler_config";

/// What to watch.
#[derive(Clone, Debug)]
pub struct WatchPlan {
    kind: Kind,
    /// The path and query of the request, without the parameters that wait for a change.
    pub target: String,
}

/// The kind of data that a watch reads, which decides how an answer is converted for handlers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A single KV entry, or `null` if the key does not exist.
    Key,
    /// All KV entries below a prefix, or `null` if there are none.
    KeyPrefix,
    /// The names of services with their tags.
    Services,
    Nodes,
    /// The instances of a service that have all the requested tags, with their checks.
    Service,
    Checks,
    /// User events. The watch's handler first receives all events that the agent knows, and after
    /// that only new events.
    Event,
    /// A service as it is registered with the local agent.
    AgentService,
    /// The roots of the mesh's certificate authority.
    ConnectRoots,
    /// The certificate of a service in the mesh.
    ConnectLeaf,
    /// The instances that a prepared query returns, in the same form as for `Service`.
    Query,
}

impl WatchPlan {
    /// Parses the description of a watch. Its keys must be lower case, as in configuration files.
    ///
    /// # Errors
    /// The first mistake found in the description.
    pub fn parse(keys: Map<String, Value>) -> Result<WatchPlan, PlanError> {
        let mut params = WatchParams { unused: keys };
        let plan = params.plan()?;
        params.refuse_unused()?;
        Ok(plan)
    }

    /// Builds a watch of type `service` for the instances that `query` selects.
    ///
    /// # Errors
    /// If the name of the service cannot be part of a path.
    pub fn of_instances(query: InstanceQuery<'_>) -> Result<WatchPlan, PlanError> {
        if query.service.is_empty() {
            return Err(missing("service"));
        }
        let route = if query.is_mesh {
            "/v1/health/connect/"
        } else {
            "/v1/health/service/"
        };
        let mut call = Call::new("GET", route, query.service);
        check_path(&call)?;
        for tag in query.tags {
            call = call.with("tag", tag.as_str());
        }
        if !query.filter.is_empty() {
            call = call.with("filter", query.filter);
        }
        if !query.datacenter.is_empty() {
            call = call.with("dc", query.datacenter);
        }
        Ok(WatchPlan {
            kind: Kind::Service,
            target: call.path_and_query(),
        })
    }
}

/// Selects instances of a service, whatever their health.
#[derive(Clone, Copy, Debug, Default)]
pub struct InstanceQuery<'a> {
    pub service: &'a str,
    /// The datacenter to query, or an empty string for the agent's own.
    pub datacenter: &'a str,
    pub tags: &'a [String],
    pub filter: &'a str,
    /// If true, selects the service's mesh endpoints: its sidecars and its native instances.
    pub is_mesh: bool,
}

/// Returns the path and query that read a node from the catalog. The response to that request is
/// `null` if the node does not exist.
pub fn node_target(name: &str, datacenter: &str) -> String {
    let mut call = Call::new("GET", "/v1/catalog/node/", name);
    if !datacenter.is_empty() {
        call = call.with("dc", datacenter);
    }
    call.path_and_query()
}

/// What to call after a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Handler {
    Exec(Exec),
    Http(HttpHandler),
}

/// A request that is sent after a change; its body is the new value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpHandler {
    /// An `http` or `https` URL.
    pub url: String,
    /// The HTTP method, which is `POST` by default.
    pub method: String,
    /// The time limit for the whole request and its response.
    pub timeout: Duration,
    /// Headers to send in addition to the content type and the index.
    pub headers: BTreeMap<String, Vec<String>>,
    /// If true, the server's TLS certificate is not verified.
    pub tls_skip_verify: bool,
}

/// The default of [`HttpHandler::timeout`].
pub const HTTP_TIMEOUT: Duration = Duration::from_secs(10);

/// A configured watch: what to read, what to call after a change, and the token to read with.
#[derive(Clone, Debug)]
pub struct ConfiguredWatch {
    pub plan: WatchPlan,
    pub handler: Handler,
    pub token: Token,
}

impl ConfiguredWatch {
    /// Parses one `watches` block of the configuration. Its keys are case-insensitive.
    ///
    /// # Errors
    /// The first mistake found in the block.
    pub fn parse(block: &Value) -> Result<ConfiguredWatch, PlanError> {
        let mut params =
            WatchParams::case_insensitive(block.as_object().cloned().unwrap_or_default());
        let token = Token::new(params.take_text("token")?);
        let watch = ConfiguredWatch {
            token,
            plan: params.plan()?,
            handler: params.handler()?,
        };
        params.refuse_unused()?;
        Ok(watch)
    }
}

/// A mistake in the description of a watch. The messages match Consul's, where we have recorded
/// them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PlanError(String);

/// The parameters of a watch that have not been used yet. Reading a parameter removes it, so that
/// whatever remains at the end can be refused as unknown.
struct WatchParams {
    unused: Map<String, Value>,
}

impl WatchParams {
    fn case_insensitive(keys: Map<String, Value>) -> WatchParams {
        let unused = keys
            .into_iter()
            .map(|(key, value)| (key.to_lowercase(), value))
            .collect();
        WatchParams { unused }
    }

    fn plan(&mut self) -> Result<WatchPlan, PlanError> {
        let (kind, call) = self.request()?;
        check_path(&call)?;
        let mut call = self.add_query_param(call, "dc", "datacenter")?;
        if self.take_boolean("stale")? {
            call = call.with_bare("stale");
        }
        // Accept the key `token`, but leave it out of the `WatchPlan`. The caller adds the token to
        // the HTTP requests itself.
        self.take_text("token")?;
        Ok(WatchPlan {
            kind,
            target: call.path_and_query(),
        })
    }

    /// Builds the request for the watch's `type` from the parameters that this type accepts.
    fn request(&mut self) -> Result<(Kind, Call), PlanError> {
        let get = |route, name: &str| Call::new("GET", route, name);
        let (kind, mut call) = match self.take_text("type")?.as_str() {
            "" => return Err(PlanError("Watch type must be specified".to_owned())),
            "key" => (Kind::Key, get("/v1/kv/", &self.take_required("key")?)),
            "keyprefix" => (
                Kind::KeyPrefix,
                get("/v1/kv/", &self.take_required("prefix")?).with_bare("recurse"),
            ),
            "services" => (Kind::Services, get("/v1/catalog/services", "")),
            "nodes" => (Kind::Nodes, get("/v1/catalog/nodes", "")),
            "service" => (Kind::Service, self.service_request()?),
            "checks" => (Kind::Checks, self.checks_request()?),
            "event" => (
                Kind::Event,
                self.add_query_param(get("/v1/event/list", ""), "name", "name")?,
            ),
            "agent_service" => (
                Kind::AgentService,
                get("/v1/agent/service/", &self.take_required("service_id")?),
            ),
            "connect_roots" => (Kind::ConnectRoots, get("/v1/agent/connect/ca/roots", "")),
            "connect_leaf" => (
                Kind::ConnectLeaf,
                get(
                    "/v1/agent/connect/ca/leaf/",
                    &self.take_required("service")?,
                ),
            ),
            "query" => {
                let path = format!("{}/execute", self.take_required("name")?);
                (Kind::Query, get("/v1/query/", &path).with_bare("watch"))
            }
            other => return Err(PlanError(format!("Unsupported watch type: {other}"))),
        };
        let supports_filter = matches!(
            kind,
            Kind::Services | Kind::Nodes | Kind::Service | Kind::Checks
        );
        if supports_filter {
            call = self.add_query_param(call, "filter", "filter")?;
        }
        Ok((kind, call))
    }

    fn service_request(&mut self) -> Result<Call, PlanError> {
        let service = self.take_required("service")?;
        let mut call = Call::new("GET", "/v1/health/service/", service.as_str());
        for tag in self.take_texts("tag")? {
            call = call.with("tag", tag);
        }
        if self.take_boolean("passingonly")? {
            call = call.with("passing", 1);
        }
        Ok(call)
    }

    fn checks_request(&mut self) -> Result<Call, PlanError> {
        let service = self.take_text("service")?;
        let state = self.take_text("state")?;
        match (service.as_str(), state.as_str()) {
            ("", "") => Ok(Call::new("GET", "/v1/health/state/", "any")),
            ("", state) => Ok(Call::new("GET", "/v1/health/state/", state)),
            (service, "") => Ok(Call::new("GET", "/v1/health/checks/", service)),
            _ => Err(PlanError("Cannot specify service and state".to_owned())),
        }
    }

    /// Adds the value of `key` to the request as the query parameter `name`, unless it is empty.
    fn add_query_param(
        &mut self,
        call: Call,
        name: &'static str,
        key: &'static str,
    ) -> Result<Call, PlanError> {
        let text = self.take_text(key)?;
        Ok(if text.is_empty() {
            call
        } else {
            call.with(name, text)
        })
    }

    fn handler(&mut self) -> Result<Handler, PlanError> {
        let mut args = self.take_texts("args")?;
        let shell_command = self.take_text("handler")?;
        if args.is_empty() && !shell_command.is_empty() {
            args = Exec::in_shell(&shell_command);
        }
        let timeout = self.take_duration("timeout")?;
        let http_config = self.take_block("http_handler_config")?;
        match (self.take_text("handler_type")?.as_str(), http_config) {
            ("" | "script", _) if !args.is_empty() => Ok(Handler::Exec(Exec {
                args,
                timeout: timeout.unwrap_or(Exec::TIMEOUT),
            })),
            ("http", Some(config)) => WatchParams::case_insensitive(config)
                .http_handler()
                .map(Handler::Http),
            ("" | "script" | "http", _) => Err(PlanError(NO_HANDLER.to_owned())),
            (other, _) => Err(PlanError(format!("Unsupported handler type: {other}"))),
        }
    }

    fn http_handler(mut self) -> Result<HttpHandler, PlanError> {
        let url = self.take_required("path")?;
        if !url.starts_with("http://") && !url.starts_with("https://") {
            return Err(expected("path", "an http:// or https:// URL"));
        }
        let method = self.take_text("method")?;
        let mut headers = BTreeMap::new();
        for (name, value) in self.take_block("header")?.unwrap_or_default() {
            let values =
                string_list(value).ok_or_else(|| expected("header", "a map of string lists"))?;
            headers.insert(name, values);
        }
        let handler = HttpHandler {
            url,
            method: if method.is_empty() {
                "POST".to_owned()
            } else {
                method
            },
            headers,
            timeout: self.take_duration("timeout")?.unwrap_or(HTTP_TIMEOUT),
            tls_skip_verify: self.take_boolean("tls_skip_verify")?,
        };
        self.refuse_unused()?;
        Ok(handler)
    }

    fn take_text(&mut self, key: &str) -> Result<String, PlanError> {
        match self.unused.remove(key) {
            None | Some(Value::Null) => Ok(String::new()),
            Some(Value::String(text)) => Ok(text),
            Some(_) => Err(expected(key, "a string")),
        }
    }

    fn take_required(&mut self, key: &str) -> Result<String, PlanError> {
        match self.take_text(key)? {
            text if text.is_empty() => Err(missing(key)),
            text => Ok(text),
        }
    }

    fn take_texts(&mut self, key: &str) -> Result<Vec<String>, PlanError> {
        match self.unused.remove(key) {
            None | Some(Value::Null) => Ok(Vec::new()),
            Some(Value::String(text)) if text.is_empty() => Ok(Vec::new()),
            Some(value) => {
                string_list(value).ok_or_else(|| expected(key, "a string or a list of strings"))
            }
        }
    }

    fn take_boolean(&mut self, key: &str) -> Result<bool, PlanError> {
        match self.unused.remove(key) {
            None | Some(Value::Null) => Ok(false),
            Some(Value::Bool(flag)) => Ok(flag),
            Some(Value::String(text)) if text.is_empty() => Ok(false),
            Some(Value::String(text)) => parse_bool(&text).ok_or_else(|| {
                PlanError(format!(
                    "Failed to parse {key} flag: {text:?} is not a boolean"
                ))
            }),
            Some(_) => Err(expected(key, "a boolean")),
        }
    }

    fn take_duration(&mut self, key: &str) -> Result<Option<Duration>, PlanError> {
        let text = self.take_text(key)?;
        if text.is_empty() {
            return Ok(None);
        }
        match text.parse::<GoDuration>() {
            Ok(duration) if duration > GoDuration::ZERO => Ok(Some(duration.to_std())),
            Ok(_) => Err(PlanError(format!(
                "Invalid {key}: {text:?} is not positive"
            ))),
            Err(error) => Err(PlanError(format!("Invalid {key}: {error}"))),
        }
    }

    /// Takes a parameter that is an object. HCL represents a block as a list with one object.
    fn take_block(&mut self, key: &str) -> Result<Option<Map<String, Value>>, PlanError> {
        let value = match self.unused.remove(key) {
            Some(Value::Array(mut list)) if list.len() == 1 => list.pop(),
            value => value,
        };
        match value {
            None | Some(Value::Null) => Ok(None),
            Some(Value::Object(members)) => Ok(Some(members)),
            Some(_) => Err(expected(key, "a block")),
        }
    }

    fn refuse_unused(self) -> Result<(), PlanError> {
        if self.unused.is_empty() {
            return Ok(());
        }
        let names: Vec<&str> = self.unused.keys().map(String::as_str).collect();
        Err(PlanError(format!(
            "Invalid parameters: [{}]",
            names.join(" ")
        )))
    }
}

/// Converts a string or a list of strings to a list. Returns `None` for any other value.
fn string_list(value: Value) -> Option<Vec<String>> {
    match value {
        Value::String(text) => Some(vec![text]),
        Value::Array(items) => items
            .iter()
            .map(|item| Some(item.as_str()?.to_owned()))
            .collect(),
        _ => None,
    }
}

/// Refuses a request path that contains `//`, `/./` or `/../`. The agent's HTTP server would
/// normalise the path, and the watch would then read something other than what the user named.
fn check_path(call: &Call) -> Result<(), PlanError> {
    if is_clean(&call.path) {
        Ok(())
    } else {
        Err(PlanError(format!(
            "Cannot watch {:?}: {SHORTENED}",
            call.path
        )))
    }
}

fn missing(key: &str) -> PlanError {
    PlanError(format!("Must specify a single {key} to watch"))
}

fn expected(key: &str, what: &str) -> PlanError {
    PlanError(format!("Invalid {key}: expected {what}"))
}
