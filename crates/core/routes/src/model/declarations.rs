//! The routes, middlewares and Traefik services that the tags of one instance declare. References
//! by name are still unresolved here; the routing table resolves them.
//!
//! The tags use the syntax of the load balancers Traefik or Fabio. In Traefik's terms, a
//! *middleware* is a named list of steps that routes apply to requests, and a *service* is a named
//! destination of routes.

use std::collections::{BTreeMap, BTreeSet};

use tribune_ordering::Order as _;

use super::{
    Action, BackendKey, Condition, Effect, ErrorPages, Origin, Pattern, Priority, Problem, Step,
    TlsNeeds, Transport, Warning,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Declarations {
    pub routes: Vec<DeclaredRoute>,
    /// Traefik's middlewares by name. The names of TCP middlewares start with `tcp:`.
    pub middlewares: BTreeMap<String, Middleware>,
    /// Traefik's services by name. The names of TCP services start with `tcp:`.
    pub services: BTreeMap<String, Action>,
    /// The regular expressions in the routes and the middlewares.
    pub patterns: BTreeSet<Pattern>,
    /// The problems found in the tags. The routing table later adds a warning for each route that
    /// is closed (answers 503).
    pub warnings: Vec<Warning>,
}

impl Declarations {
    /// Returns the backends that an instance with these tags joins, sorted and without duplicates.
    pub fn backends(&self) -> Vec<&BackendKey> {
        let mut backends: Vec<_> = self.services.values().flat_map(Action::backends).collect();
        for route in &self.routes {
            if let Target::Action(action) = &route.target {
                backends.extend(action.backends());
            }
        }
        backends.order();
        backends.dedup();
        backends
    }

    /// True if the tags have a route that is missing from `routes`, because it could not be read.
    pub fn has_unreadable_route(&self) -> bool {
        let mut warnings = self.warnings.iter();
        warnings.any(|warning| warning.effect == Effect::Dropped && !warning.subject.is_empty())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DeclaredRoute {
    pub origin: Origin,
    pub priority: Priority,
    /// The listeners of the route, as names from the tags or as ports such as `:3306`. Empty if the
    /// route applies to all listeners.
    pub listeners: Vec<String>,
    pub transport: Transport,
    pub condition: Condition,
    pub tls: TlsNeeds,
    /// The steps and middlewares, such as authentication or a path rewrite, that a request passes
    /// through before it reaches `target`.
    pub parts: Vec<Part>,
    pub target: Target,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Middleware {
    pub parts: Vec<Part>,
    /// Traefik's name for the type of the middleware, such as `basicauth`. `None` if the type does
    /// not tell what the middleware does. For example, a `chain` can contain any other middlewares,
    /// and the effect of an unsupported option is unknown.
    pub kind: Option<String>,
}

/// One element in the list of things that a declared route or middleware does to a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Part {
    Step(Step),
    Middleware(Reference),
    /// Error pages whose `backend.service` is still the name of a Traefik service.
    ErrorPages(Box<ErrorPages>),
    /// Stands in for an option that the load balancer cannot apply safely. A route that contains
    /// this variant answers every request with 503.
    Closed(Problem),
}

/// The name by which a route or a middleware refers to a middleware.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Reference {
    /// The name of a middleware that is defined in service tags. The definition is looked up first
    /// in the tags of the same instance, then in the other instances of its service.
    ///
    /// Last come the tags of other services. The setting `traefik_shared_from` can restrict which
    /// services those are. If their definitions conflict, the lookup fails.
    Catalog(String),
    /// The name of an entry in the operator's setting `middlewares`. Traefik's tags refer to one as
    /// `name@file`, and Fabio's as `auth=name`.
    Operator(String),
}

/// What finally handles the requests of a route.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Target {
    Action(Action),
    /// The name of a Traefik service. Its definition is looked up first in the tags of the instance
    /// that declares the route, and then in the other instances of the same Consul service. Last
    /// come the Consul services that the operator has listed in the setting `traefik_shared_from`.
    Service(String),
}
