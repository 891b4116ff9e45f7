//! The types that describe a route, whether it comes from settings or from the tags of a service.
//! Invariant: neither `Display` nor `Debug` shows a password hash, or a header value that a route
//! sets.

mod action;
mod address;
mod condition;
mod declarations;
mod pattern;
mod redirect;
mod request;
mod response_steps;
mod rewrite;
mod route;
mod step;
mod warning;

pub use self::action::{
    Action, BackendKey, CallOptions, Forward, HostHeader, InstanceProtocol, ProtectionId,
    ProxyProtocol, SameSite, Share, Split, StickyCookie, Subset,
};
pub use self::address::AddressSource;
pub use self::condition::{AddedHeader, Condition, PathMatch, ValueMatch};
pub use self::declarations::{Declarations, DeclaredRoute, Middleware, Part, Reference, Target};
pub use self::pattern::{Pattern, PatternError};
pub use self::redirect::{Redirect, RedirectStatus, RedirectTarget, Redirection};
pub use self::request::{
    Connection, Headers, NoHeaders, Request, challenge_token, forwarded_addresses,
};
pub use self::response_steps::{
    Compression, Cors, ErrorPages, StatusRange, media_type, parse_status,
};
pub use self::rewrite::{Rewrite, Rewritten, UnsafePath, resolved_path};
pub use self::route::{Origin, Priority, Route, TlsNeeds, Transport};
pub use self::step::{
    AuthServer, BasicAuth, ForwardAuth, HeaderAction, HeaderEdit, InFlightLimit, LimitKey,
    RateLimit, Secret, Step, User, is_token, redirects_to_https,
};
pub use self::warning::{Effect, Problem, Warning};

/// Formats the items and joins them with a separator.
pub(crate) fn joined<T: ToString>(items: impl IntoIterator<Item = T>, separator: &str) -> String {
    items
        .into_iter()
        .map(|item| item.to_string())
        .collect::<Vec<_>>()
        .join(separator)
}
