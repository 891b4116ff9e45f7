//! The routes, middlewares and Traefik services that the tags of one instance declare. References
//! by name are still unresolved here; the routing table resolves them.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Action, Condition, Origin, Pattern, Priority, Problem, Step, TlsNeeds, Transport, Warning,
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredRoute {
    pub origin: Origin,
    pub priority: Priority,
    /// The listeners of the route, as names from the tags or as ports such as `:3306`. Empty if the
    /// route applies to all listeners.
    pub listeners: Vec<String>,
    pub transport: Transport,
    pub condition: Condition,
    pub tls: TlsNeeds,
    pub parts: Vec<Part>,
    pub target: Target,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Middleware {
    pub parts: Vec<Part>,
    /// Traefik's name for the type of the middleware, such as `basicauth`. `None` if one type may
    /// not describe all that the tags ask for, as with a chain or an unsupported option.
    pub kind: Option<String>,
}

/// One element in the list of things that a declared route or middleware does to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    Step(Step),
    Middleware(Reference),
    /// Something that cannot be served safely. Every route that contains this part answers 503.
    Closed(Problem),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reference {
    /// The name of a middleware that tags define. The definition is looked up in the same instance,
    /// then in its service, and then in the other services that may share it, which must agree.
    Catalog(String),
    /// The name of an entry in the operator's setting `middlewares`. Traefik's tags refer to one as
    /// `name@file`, and Fabio's as `auth=name`.
    Operator(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Action(Action),
    /// The name of a Traefik service. The name is resolved in the same way as the middleware name
    /// in `Reference::Catalog`.
    Service(String),
}
