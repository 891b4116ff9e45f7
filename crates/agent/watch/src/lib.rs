//! Watches as configuration files and the `watch` command describe them: what to read, and which
//! program or URL to call when it changes. [`Runner`] carries a [`WatchPlan`] out, [`Exec`] runs a
//! program for a change.
//! Invariant: every key of a description is used or refused.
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

pub use self::exec::{Exec, Ran};
pub use self::run::{Change, Runner, pause};

/// What to watch.
#[derive(Clone, Debug)]
pub struct WatchPlan {
    kind: Kind,
    /// The path and query of the request, without those that wait for a change.
    pub target: String,
}

/// The data that a watch reads, which decides how an answer is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// One key: the pair, or `null`.
    Key,
    /// All pairs below a prefix, or `null` if there are none.
    KeyPrefix,
    /// The names of services with their tags.
    Services,
    Nodes,
    /// The instances of a service that have all the tags, with their checks.
    Service,
    Checks,
    /// User events. After the first answer only new ones are shown.
    Event,
    /// A service as the agent itself has it.
    AgentService,
    /// The roots of the mesh's certificate authority.
    ConnectRoots,
    /// The certificate of a service in the mesh.
    ConnectLeaf,
    /// The instances that a prepared query returns, as for a service.
    Query,
}

impl WatchPlan {
    /// The watch that these keys describe; keys are lower case, as in configuration files.
    ///
    /// # Errors
    /// The first mistake.
    pub fn parse(keys: Map<String, Value>) -> Result<WatchPlan, PlanError> {
        let mut keys = Keys(keys);
        let plan = keys.plan()?;
        keys.end()?;
        Ok(plan)
    }

    /// The watch of type `service` for these instances.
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
        let call = Call::new("GET", route, query.service);
        check_path(&call)?;
        let tags = query.tags.iter().map(|tag| ("tag", tag.as_str()));
        let options = [("filter", query.filter), ("dc", query.datacenter)];
        let params = tags.chain(options.into_iter().filter(|(_, value)| !value.is_empty()));
        let call = params.fold(call, |call, (name, value)| call.with(name, value));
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
    /// Empty for the agent's own.
    pub datacenter: &'a str,
    pub tags: &'a [String],
    pub filter: &'a str,
    /// True for the service's members of the mesh: its sidecars and its native instances.
    pub is_mesh: bool,
}

/// The path of the request for a node of the catalog, whose answer is `null` if there is none.
pub fn node_target(name: &str, datacenter: &str) -> String {
    let call = Call::new("GET", "/v1/catalog/node/", name);
    if datacenter.is_empty() {
        call
    } else {
        call.with("dc", datacenter)
    }
    .path_and_query()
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
    /// `POST` by default.
    pub method: String,
    /// The limit of the whole exchange.
    pub timeout: Duration,
    /// Headers besides the content type and the index.
    pub headers: BTreeMap<String, Vec<String>>,
    /// Accepts any certificate.
    pub tls_skip_verify: bool,
}

/// The default of [`HttpHandler::timeout`].
pub const HTTP_TIMEOUT: Duration = Duration::from_secs(10);

/// A plan and its handler.
#[derive(Clone, Debug)]
pub struct Watching {
    pub plan: WatchPlan,
    pub handler: Handler,
    pub token: Token,
}

impl Watching {
    /// A block `watches` of the configuration. The case of its keys is free.
    ///
    /// # Errors
    /// The first mistake.
    pub fn parse(block: &Value) -> Result<Watching, PlanError> {
        let mut keys = Keys::in_any_case(block.as_object().cloned().unwrap_or_default());
        let token = Token::new(keys.text("token")?);
        let watching = Watching {
            token,
            plan: keys.plan()?,
            handler: keys.handler()?,
        };
        keys.end()?;
        Ok(watching)
    }
}

/// A mistake in the description of a watch. The texts are Consul's where a recording has them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PlanError(String);

/// The keys that are not used yet.
struct Keys(Map<String, Value>);

impl Keys {
    fn in_any_case(keys: Map<String, Value>) -> Keys {
        Keys(
            keys.into_iter()
                .map(|(key, value)| (key.to_lowercase(), value))
                .collect(),
        )
    }

    fn plan(&mut self) -> Result<WatchPlan, PlanError> {
        let (kind, call) = self.request()?;
        check_path(&call)?;
        let mut call = self.option(call, "dc", "datacenter")?;
        if self.truth("stale")? {
            call = call.with_bare("stale");
        }
        // Whoever fetches sends it.
        self.text("token")?;
        Ok(WatchPlan {
            kind,
            target: call.path_and_query(),
        })
    }

    fn request(&mut self) -> Result<(Kind, Call), PlanError> {
        let get = |route, name: &str| Call::new("GET", route, name);
        let (kind, call) = match self.text("type")?.as_str() {
            "" => return Err(PlanError("Watch type must be specified".to_owned())),
            "key" => (Kind::Key, get("/v1/kv/", &self.needed("key")?)),
            "keyprefix" => (
                Kind::KeyPrefix,
                get("/v1/kv/", &self.needed("prefix")?).with_bare("recurse"),
            ),
            "services" => (Kind::Services, get("/v1/catalog/services", "")),
            "nodes" => (Kind::Nodes, get("/v1/catalog/nodes", "")),
            "service" => {
                let mut call = get("/v1/health/service/", &self.needed("service")?);
                for tag in self.texts("tag")? {
                    call = call.with("tag", tag);
                }
                if self.truth("passingonly")? {
                    call = call.with("passing", 1);
                }
                (Kind::Service, call)
            }
            "checks" => match (self.text("service")?.as_str(), self.text("state")?.as_str()) {
                ("", "") => (Kind::Checks, get("/v1/health/state/", "any")),
                ("", state) => (Kind::Checks, get("/v1/health/state/", state)),
                (service, "") => (Kind::Checks, get("/v1/health/checks/", service)),
                _ => return Err(PlanError("Cannot specify service and state".to_owned())),
            },
            "event" => (
                Kind::Event,
                self.option(get("/v1/event/list", ""), "name", "name")?,
            ),
            "agent_service" => (
                Kind::AgentService,
                get("/v1/agent/service/", &self.needed("service_id")?),
            ),
            "connect_roots" => (Kind::ConnectRoots, get("/v1/agent/connect/ca/roots", "")),
            "connect_leaf" => (
                Kind::ConnectLeaf,
                get("/v1/agent/connect/ca/leaf/", &self.needed("service")?),
            ),
            "query" => {
                let path = format!("{}/execute", self.needed("name")?);
                (Kind::Query, get("/v1/query/", &path).with_bare("watch"))
            }
            other => return Err(PlanError(format!("Unsupported watch type: {other}"))),
        };
        let has_filter = matches!(
            kind,
            Kind::Services | Kind::Nodes | Kind::Service | Kind::Checks
        );
        Ok((
            kind,
            if has_filter {
                self.option(call, "filter", "filter")?
            } else {
                call
            },
        ))
    }

    /// Adds the value of a key to the request, unless it is empty.
    fn option(
        &mut self,
        call: Call,
        option: &'static str,
        key: &'static str,
    ) -> Result<Call, PlanError> {
        let text = self.text(key)?;
        Ok(if text.is_empty() {
            call
        } else {
            call.with(option, text)
        })
    }

    fn handler(&mut self) -> Result<Handler, PlanError> {
        let mut args = self.texts("args")?;
        let shell = self.text("handler")?;
        if args.is_empty() && !shell.is_empty() {
            args = Exec::in_shell(&shell);
        }
        let timeout = self.span("timeout")?;
        let http = self.block("http_handler_config")?;
        match (self.text("handler_type")?.as_str(), http) {
            ("" | "script", _) if !args.is_empty() => Ok(Handler::Exec(Exec {
                args,
                timeout: timeout.unwrap_or(Exec::TIMEOUT),
            })),
            ("http", Some(config)) => Keys::in_any_case(config).http_handler().map(Handler::Http),
            ("" | "script" | "http", _) => Err(PlanError(NO_HANDLER.to_owned())),
            (other, _) => Err(PlanError(format!("Unsupported handler type: {other}"))),
        }
    }

    fn http_handler(mut self) -> Result<HttpHandler, PlanError> {
        let url = self.needed("path")?;
        if !url.starts_with("http://") && !url.starts_with("https://") {
            return Err(expected("path", "an http:// or https:// URL"));
        }
        let method = self.text("method")?;
        let mut headers = BTreeMap::new();
        for (name, value) in self.block("header")?.unwrap_or_default() {
            let values = texts(value).ok_or_else(|| expected("header", "a map of string lists"))?;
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
            timeout: self.span("timeout")?.unwrap_or(HTTP_TIMEOUT),
            tls_skip_verify: self.truth("tls_skip_verify")?,
        };
        self.end()?;
        Ok(handler)
    }

    fn text(&mut self, key: &str) -> Result<String, PlanError> {
        match self.0.remove(key) {
            None | Some(Value::Null) => Ok(String::new()),
            Some(Value::String(text)) => Ok(text),
            Some(_) => Err(expected(key, "a string")),
        }
    }

    fn needed(&mut self, key: &str) -> Result<String, PlanError> {
        match self.text(key)? {
            text if text.is_empty() => Err(missing(key)),
            text => Ok(text),
        }
    }

    fn texts(&mut self, key: &str) -> Result<Vec<String>, PlanError> {
        match self.0.remove(key) {
            None | Some(Value::Null) => Ok(Vec::new()),
            Some(Value::String(text)) if text.is_empty() => Ok(Vec::new()),
            Some(value) => {
                texts(value).ok_or_else(|| expected(key, "a string or a list of strings"))
            }
        }
    }

    fn truth(&mut self, key: &str) -> Result<bool, PlanError> {
        match self.0.remove(key) {
            None | Some(Value::Null) => Ok(false),
            Some(Value::Bool(truth)) => Ok(truth),
            Some(Value::String(text)) if text.is_empty() => Ok(false),
            Some(Value::String(text)) => parse_bool(&text).ok_or_else(|| {
                PlanError(format!(
                    "Failed to parse {key} flag: {text:?} is not a boolean"
                ))
            }),
            Some(_) => Err(expected(key, "a boolean")),
        }
    }

    fn span(&mut self, key: &str) -> Result<Option<Duration>, PlanError> {
        let text = self.text(key)?;
        if text.is_empty() {
            return Ok(None);
        }
        match text.parse::<GoDuration>() {
            Ok(span) if span > GoDuration::ZERO => Ok(Some(span.to_std())),
            Ok(_) => Err(PlanError(format!(
                "Invalid {key}: {text:?} is not positive"
            ))),
            Err(error) => Err(PlanError(format!("Invalid {key}: {error}"))),
        }
    }

    /// An object; HCL writes it as a list of one.
    fn block(&mut self, key: &str) -> Result<Option<Map<String, Value>>, PlanError> {
        let value = match self.0.remove(key) {
            Some(Value::Array(mut list)) if list.len() == 1 => list.pop(),
            value => value,
        };
        match value {
            None | Some(Value::Null) => Ok(None),
            Some(Value::Object(members)) => Ok(Some(members)),
            Some(_) => Err(expected(key, "a block")),
        }
    }

    fn end(self) -> Result<(), PlanError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let names: Vec<&str> = self.0.keys().map(String::as_str).collect();
        Err(PlanError(format!(
            "Invalid parameters: [{}]",
            names.join(" ")
        )))
    }
}

/// One string, or a list of them.
fn texts(value: Value) -> Option<Vec<String>> {
    match value {
        Value::String(text) => Some(vec![text]),
        Value::Array(items) => items
            .iter()
            .map(|item| Some(item.as_str()?.to_owned()))
            .collect(),
        _ => None,
    }
}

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

const NO_HANDLER: &str =
    "Must specify a handler: args, or handler_type = \"http\" with http_handler_config";
