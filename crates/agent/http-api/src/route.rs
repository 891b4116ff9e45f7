//! A route of the HTTP API: its pattern, its cost, and the permission and handler of each method.

use std::fmt::Write as _;
use std::pin::Pin;
use std::sync::Arc;

use hyper::Method;
use tribune_http_server::Reply;
use tribune_state::acl::{Access, Resource};

use crate::{Api, Call, HttpError};

pub type ReplyFuture = Pin<Box<dyn Future<Output = Result<Reply, HttpError>> + Send>>;

pub type Handler = fn(Arc<Api>, Call) -> ReplyFuture;

#[derive(Debug)]
pub struct Route {
    /// A pattern of Go's ServeMux. One that ends with a slash also matches all paths below it.
    pub pattern: &'static str,
    pub cost: Cost,
    pub actions: &'static [Action],
}

/// How much work a route's handlers do, which decides on which threads they run.
#[derive(Debug, PartialEq, Eq)]
pub enum Cost {
    Quick,
    /// The route may take long, because it scans a whole table or parses a large body. Its handlers
    /// run on a separate runtime, so that they do not delay other requests.
    Long,
}

/// The handler of a route for some HTTP methods, and the permission that it needs.
#[derive(Debug)]
pub struct Action {
    pub methods: &'static [Method],
    pub permission: Permission,
    pub handler: Handler,
}

/// The permission that a request needs while access control is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// The request needs no permission.
    Open,
    /// The request needs a valid token, but no particular permission.
    Token,
    /// The request needs this permission, which is checked before the handler runs. If ACL rules
    /// for the resource take a name, as `agent` rules do, the name of this agent's node is used.
    Needs(Resource, Access),
    /// The request needs this permission for the name in its path, which is checked before the
    /// handler runs.
    OfPath(Resource, Access),
    /// The request needs this access to one of these kinds of resource, such as a service or a
    /// node. Which service or node is usually not known before the handler runs. So the permission
    /// is checked later, by the server or agent that stores the data.
    Named(&'static [Resource], Access),
    /// The request is allowed, but its response omits the rows that the token may not read.
    Rows(Resource),
}

impl Route {
    pub fn action(&self, method: &Method) -> Option<&'static Action> {
        self.actions
            .iter()
            .find(|action| action.methods.contains(method))
    }

    /// Returns true if the route works only while access control is on.
    pub fn is_about_acl(&self) -> bool {
        ["/v1/acl/", "/v1/internal/acl/", "/v1/agent/token/"]
            .iter()
            .any(|path| self.pattern.starts_with(path))
    }

    /// Returns true if the work for a request grows with the stored data, or with an expression in
    /// the request. Such a request runs on the threads for long work.
    pub fn takes_long(&self, call: &Call) -> bool {
        let has_value = |name: &str| !call.params.get(name).is_empty();
        if self.cost == Cost::Long || has_value("filter") {
            return true;
        }
        let has_several_tags = call.params.all("tag").nth(1).is_some();
        if has_several_tags || call.params.names().any(is_kv_listing) {
            return true;
        }
        // These parameters of an event are regular expressions that select its recipients.
        self.pattern == EVENT_PATTERN
            && (has_value("node") || has_value("service") || has_value("tag"))
    }

    /// Starts the handler. If the request may take long, the handler runs on a separate runtime, so
    /// that it does not delay other requests.
    pub fn run(&self, api: &Arc<Api>, action: &Action, mut call: Call) -> ReplyFuture {
        if call.caller.is_anonymous() {
            call.caller = api.security.access.default_token();
        }
        let takes_long = self.takes_long(&call);
        let work = (action.handler)(api.clone(), call);
        if takes_long {
            let api = api.clone();
            let work: ReplyFuture = match tribune_log::request_id::current() {
                Some(id) => Box::pin(tribune_log::request_id::scope(id, work)),
                None => work,
            };
            Box::pin(async move { api.long_work.run_boxed(work).await.flatten() })
        } else {
            work
        }
    }

    /// Returns the value of the `Allow` header: `OPTIONS`, then the methods of the route's actions.
    pub fn allow(&self) -> String {
        let mut allow = "OPTIONS".to_owned();
        for method in self.actions.iter().flat_map(|action| action.methods) {
            let _ = write!(allow, ",{method}");
        }
        allow
    }
}

/// Returns true if the query parameter `name` makes a KV read go through many keys or versions.
fn is_kv_listing(name: &str) -> bool {
    matches!(name, "recurse" | "keys") || OWN_READS.contains(&name)
}

/// The pattern of the route that fires a user event.
pub(crate) const EVENT_PATTERN: &str = "/v1/event/fire/";

/// The pattern of the UI, which is served at `ui_config.content_path`.
pub const UI_PATTERN: &str = "/ui/";

/// The parameters of KV reads that Tribune adds to Consul's API.
pub const OWN_READS: [&str; 4] = ["history", "at", "diff", "applied"];
