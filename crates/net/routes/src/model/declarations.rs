//! What the tags of one instance say, before the table has resolved the names in them.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Action, Condition, Origin, Pattern, Priority, Problem, Step, TlsNeeds, Transport, Warning,
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Declarations {
    pub routes: Vec<DeclaredRoute>,
    /// Traefik's middlewares by name. Those for TCP start with `tcp:`.
    pub middlewares: BTreeMap<String, Middleware>,
    /// Traefik's services by name. Those for TCP start with `tcp:`.
    pub services: BTreeMap<String, Action>,
    /// The regular expressions in the routes and the middlewares.
    pub patterns: BTreeSet<Pattern>,
    /// The table adds one for each closed route.
    pub warnings: Vec<Warning>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredRoute {
    pub origin: Origin,
    pub priority: Priority,
    /// Names as the tags spell them, or ports such as `:3306`. Empty for all.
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
    /// Traefik's name for what it does, such as `basicauth`. None if that name may not cover all
    /// that the tags ask for, as with a chain or an unsupported option.
    pub kind: Option<String>,
}

/// A part of a route or of a middleware.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    Step(Step),
    Middleware(Reference),
    /// Closes every route that has this part.
    Closed(Problem),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reference {
    /// A middleware from tags. The same instance comes first, then its service, and then the other
    /// services that may share it, if they agree.
    Catalog(String),
    /// A name in the setting `middlewares`: Traefik's `name@file`, and Fabio's `auth=name`.
    Operator(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Action(Action),
    /// A name in [`Declarations::services`], which is found like a [`Reference::Catalog`].
    Service(String),
}
