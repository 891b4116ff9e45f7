//! One route: its pattern and cost, and its methods with their permissions and handlers.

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

#[derive(Debug, PartialEq, Eq)]
pub enum Cost {
    Quick,
    /// It lists or searches all rows of a kind, or parses a long text.
    Long,
}

#[derive(Debug)]
pub struct Action {
    pub methods: &'static [Method],
    pub permission: Permission,
    pub handler: Handler,
}

/// What a request needs while access control is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    Open,
    /// A token that exists.
    Token,
    /// This right; if it has names, for the agent's node. It is checked before the handler runs.
    Needs(Resource, Access),
    /// The same for the name in the path.
    OfPath(Resource, Access),
    /// One of these permissions, for a name that the owner of the data finds: a server, or the
    /// agent.
    Named(&'static [Resource], Access),
    /// The owner of the data leaves out the rows that the token may not read.
    Rows(Resource),
}

impl Route {
    pub fn action(&self, method: &Method) -> Option<&'static Action> {
        self.actions
            .iter()
            .find(|action| action.methods.contains(method))
    }

    /// True if it exists only while access control is on.
    pub fn is_about_acl(&self) -> bool {
        ["/v1/acl/", "/v1/internal/acl/", "/v1/agent/token/"]
            .iter()
            .any(|path| self.pattern.starts_with(path))
    }

    /// True if the work for a request grows with the stored data, or with an expression in the
    /// request. It then runs on the threads for long work.
    pub fn takes_long(&self, call: &Call) -> bool {
        let given = |name: &&str| !call.params.get(name).is_empty();
        let is_listing =
            |name: &str| matches!(name, "recurse" | "keys") || OWN_READS.contains(&name);
        self.cost == Cost::Long
            || given(&"filter")
            || call.params.all("tag").nth(1).is_some()
            || call.params.names().any(is_listing)
            || self.pattern == EVENT_PATTERN && ["node", "service", "tag"].iter().any(given)
    }

    pub fn run(&self, api: &Arc<Api>, action: &Action, mut call: Call) -> ReplyFuture {
        if call.caller.is_anonymous() {
            call.caller = api.security.access.default_token();
        }
        let takes_long = self.takes_long(&call);
        let work = (action.handler)(api.clone(), call);
        if takes_long {
            let api = api.clone();
            Box::pin(async move { api.long_work.run_boxed(work).await.flatten() })
        } else {
            work
        }
    }

    /// The Allow header: OPTIONS first, then the others in the order of the table.
    pub fn allow(&self) -> String {
        let mut allow = "OPTIONS".to_owned();
        for method in self.actions.iter().flat_map(|action| action.methods) {
            let _ = write!(allow, ",{method}");
        }
        allow
    }
}

/// Events have regular expressions that select their recipients.
pub(crate) const EVENT_PATTERN: &str = "/v1/event/fire/";

/// The pattern of the UI, which is served at `ui_config.content_path`.
pub const UI_PATTERN: &str = "/ui/";

/// The parameters of reads that Consul does not have.
pub const OWN_READS: [&str; 4] = ["history", "at", "diff", "applied"];
