//! Warnings about the service tags, in the syntax of Fabio or Traefik, from which a load balancer
//! takes its routes. Each says what is wrong (`Problem`) and what that means for the route
//! (`Effect`).
//! Invariant: a warning names an option, but never repeats a value that may be secret.

use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Warning {
    /// The service whose tags cause the warning. Empty if the warning is about one of the
    /// balancer's settings, whose name is then in `subject`.
    pub service: String,
    /// The Fabio tag without its options, or the name of the Traefik router, middleware or service.
    /// Empty if the warning is about the whole service.
    pub subject: String,
    pub problem: Problem,
    pub effect: Effect,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum Problem {
    #[error("the option {0:?} is unknown, so correct or remove it")]
    UnknownOption(String),
    /// The option exists in Fabio or Traefik, but Tribune does not implement it.
    #[error("the option {0:?} is not supported, so remove it if you can do without it")]
    Unsupported(String),
    #[error("the option {option:?} is invalid: {reason}")]
    Invalid { option: String, reason: String },
    #[error("the option {option:?} works differently here: {difference}")]
    Differs { option: String, difference: String },
    #[error("the balancer has no listener {0:?} for this kind of route")]
    UnknownListener(String),
    #[error("no service defines the middleware {0:?}")]
    UnknownMiddleware(String),
    #[error("the balancer's setting middlewares has no {0:?}")]
    UnknownOperatorMiddleware(String),
    #[error("the balancer's setting {setting} has no {name:?}")]
    UnknownSettingEntry { setting: &'static str, name: String },
    #[error("it shows no error pages, because {0}")]
    NoErrorPages(Box<Problem>),
    #[error("no service defines the Traefik service {0:?}")]
    UnknownService(String),
    #[error("several services define {0:?} in different ways")]
    AmbiguousName(String),
    #[error("several services define {0:?} in different ways, so list one in traefik_shared_from")]
    AmbiguousReference(String),
    #[error("the service that defines {0:?} is not in the balancer's setting traefik_shared_from")]
    NotShared(String),
    #[error("no router uses this middleware, so it protects nothing")]
    UnusedProtection,
    #[error(
        "this router has no rule, so its middlewares apply only to the default rule; add a rule, \
         or correct the router's name"
    )]
    MiddlewaresWithoutRule,
    #[error("a tag starts with {found:?} instead of {expected:?}, so it is ignored")]
    MisspelledPrefix { found: String, expected: String },
    #[error("the chain {0:?} is too long, or contains itself")]
    EndlessChain(String),
    #[error("the balancer needs the setting {0} for this")]
    NeedsSetting(&'static str),
    #[error("{value:?} is not in the balancer's setting {setting}")]
    NotAllowed {
        setting: &'static str,
        value: String,
    },
    #[error("the balancer's setting allowed_hosts gives {host:?} to the service {owner:?}")]
    Reserved { host: String, owner: String },
    #[error("it does not name its hosts, so it gets only those in allowed_hosts")]
    Confined,
    #[error("allowed_hosts gives this service no host")]
    NoAllowedHost,
    #[error("the service {0:?} declares the same route in another way")]
    Conflict(String),
    #[error("the instances of the service declare it in different ways")]
    Disagreement,
    #[error(
        "the newest instances get all of its requests, because the login or other protections of \
         the older ones cannot be combined with theirs"
    )]
    IncompatibleProtections,
    #[error(
        "only instances with protections of their own define the Traefik service that it uses; \
         define that service next to the router"
    )]
    ProtectedTarget,
    #[error(
        "it has no tls, so over HTTPS it comes after the routers with tls, unless it protects \
         more; add tls or entryPoints"
    )]
    HidesTlsRouter,
    #[error(
        "an HTTP router serves the host {0:?}, so HTTPS connections for it do not reach this TCP \
         route; remove the host from one of them"
    )]
    HostOfHttpRouter(String),
    #[error(
        "this TCP route takes the HTTPS connections for {0:?}, so they bypass the protections of \
         an HTTP route; remove the host from one of them"
    )]
    BypassesProtection(String),
    #[error(
        "its routes need more memory than the balancer has for one service, so simplify its \
         rules, or the rules of other large services"
    )]
    OverBudget,
    #[error("{other} sets the cookie {name:?} too, so clients change instances; rename one cookie")]
    SharedCookie { name: String, other: String },
    #[error("{0}")]
    LikelyMistake(String),
    #[error("there are more than {max} {what}")]
    TooMany { what: &'static str, max: usize },
}

/// What the load balancer does with a route whose service tags have caused a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Effect {
    /// The route still serves requests. It may ignore an option or behave differently than its tags
    /// ask, as the warning's message explains.
    Served,
    /// The route stays in the routing table, but serves no traffic. An HTTP route answers 503. This
    /// is used if serving the route could be unsafe, for example because an option that restricts
    /// access is invalid.
    Closed,
    /// The route is not added to the routing table, so it matches no requests.
    Dropped,
    /// The service instances whose tags cause the warning are excluded from routing. Their own
    /// routes are ignored, and no other route sends requests to them.
    InstanceLeftOut,
}

impl fmt::Display for Warning {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.service.is_empty() {
            return write!(out, "setting {}: {}", self.subject, self.problem);
        }
        write!(out, "service {:?}", self.service)?;
        if !self.subject.is_empty() {
            write!(out, ", {:?}", self.subject)?;
        }
        let effect = match self.effect {
            Effect::Served => "",
            Effect::Closed => "; the route is closed",
            Effect::Dropped => "; the route is left out",
            Effect::InstanceLeftOut if self.problem == Problem::OverBudget => {
                "; the instances that do not fit are left out"
            }
            Effect::InstanceLeftOut => "; the instances with these tags are left out",
        };
        write!(out, ": {}{effect}", self.problem)
    }
}
