//! A route: which requests it is for, what happens to them, and where it comes from.

use std::cmp::Reverse;
use std::fmt;
use std::net::IpAddr;

use super::{Action, Condition, Redirect, RedirectTarget, Request, Step};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub origin: Origin,
    pub priority: Priority,
    /// The [names](crate::settings::Listener::name) of its listeners, sorted. Empty for all.
    pub listeners: Vec<String>,
    pub transport: Transport,
    pub condition: Condition,
    pub tls: TlsNeeds,
    /// In the order in which a request passes them. A response passes them in reverse.
    pub steps: Vec<Step>,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// An entry of the setting `routes`, counted from 0.
    Settings {
        position: usize,
    },
    /// `prefix` is the tag without its options, such as `urlprefix-example.org/api`.
    Fabio {
        service: String,
        prefix: String,
    },
    Traefik {
        service: String,
        router: String,
    },
    /// The setting `service`.
    Fallback,
}

/// Of the routes that match, the one with the smallest value wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    Settings {
        position: usize,
    },
    /// A Fabio route with a whole host name.
    FabioHost {
        host_bytes: Reverse<usize>,
        path_bytes: Reverse<usize>,
    },
    Traefik(Reverse<i64>),
    /// A Fabio route with a host pattern, or without a host.
    FabioPattern {
        host_bytes: Reverse<usize>,
        path_bytes: Reverse<usize>,
    },
    Fallback,
}

/// What a route carries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    /// Requests without TLS.
    Http,
    Https,
    #[default]
    HttpOrHttps,
    /// Whole connections, whatever they contain.
    Tcp,
    /// Whole connections, after the balancer has decrypted them.
    TlsTerminated,
    /// Whole connections that start with TLS, which the instance decrypts.
    TlsPassthrough,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsNeeds {
    /// True to refuse a client without a certificate from `client_ca_file`.
    pub needs_client_certificate: bool,
    /// True to order certificates for its hosts, if the balancer has an `acme` block.
    pub wants_acme: bool,
    /// Further names for certificates, besides the hosts of the condition.
    pub domains: Vec<String>,
    /// The hosts in the condition that come from `allowed_hosts`, not from the route's tags.
    pub implied_hosts: Vec<String>,
}

impl Route {
    /// True if it takes a request whose path is spelled like this.
    pub fn matches(&self, request: &Request<'_>) -> bool {
        self.transport.accepts(request.is_tls)
            && self.is_on(request.listener)
            && self.condition.matches(request)
            && !self.leads_back(request)
    }

    /// True if its action would redirect a request to its own URL, as a redirect to HTTPS does
    /// behind a proxy that ends TLS. The next route then gets the request.
    pub fn leads_back(&self, request: &Request<'_>) -> bool {
        let Action::Redirect(redirect) = &self.action else {
            return false;
        };
        matches!(redirect.target, RedirectTarget::Template(_))
            && !self
                .steps
                .iter()
                .any(|step| matches!(step, Step::Rewrite(_)))
            && redirect.apply(request).is_none()
    }

    /// The redirects to HTTPS that a client reaches. It can show a certificate only over TLS, so
    /// these come before the check for one.
    pub fn redirects_to_https(&self, client: IpAddr) -> impl Iterator<Item = &Redirect> {
        let reached = self
            .steps
            .iter()
            .take_while(move |step| !step.refuses_client(client));
        reached.filter_map(|step| match step {
            Step::Redirect(redirect) => matches!(
                redirect.target,
                RedirectTarget::Https { .. } | RedirectTarget::Scheme { is_https: true, .. }
            )
            .then_some(redirect),
            _ => None,
        })
    }

    /// True if its lists of addresses test the peer and every address in `X-Forwarded-For`, and
    /// not only the client.
    ///
    /// Source: Fabio 1.6, "Access Control".
    pub fn tests_every_hop(&self) -> bool {
        matches!(self.origin, Origin::Fabio { .. })
    }

    pub fn is_on(&self, listener: &str) -> bool {
        self.listeners.is_empty() || self.listeners.iter().any(|name| name == listener)
    }

    pub fn is_closed(&self) -> bool {
        matches!(self.action, Action::Closed(_))
    }
}

impl Origin {
    /// The service whose tags declare the route.
    pub fn service(&self) -> Option<&str> {
        match self {
            Origin::Fabio { service, .. } | Origin::Traefik { service, .. } => Some(service),
            Origin::Settings { .. } | Origin::Fallback => None,
        }
    }
}

impl Priority {
    /// The longer host wins, and then the longer path. Both are as the tag spells them, so the host
    /// may have a port, or be empty.
    pub fn fabio(host: &str, path: &str) -> Priority {
        let host_bytes = Reverse(host.len());
        let path_bytes = Reverse(path.len());
        if host.is_empty() || host.starts_with(':') || host.contains(['*', '?', '{']) {
            Priority::FabioPattern {
                host_bytes,
                path_bytes,
            }
        } else {
            Priority::FabioHost {
                host_bytes,
                path_bytes,
            }
        }
    }

    /// The higher number wins. A router without one has the length of its rule.
    pub fn traefik(priority: i64) -> Priority {
        Priority::Traefik(Reverse(priority))
    }
}

impl Transport {
    /// True if it carries whole connections instead of requests.
    pub fn is_tcp(self) -> bool {
        matches!(
            self,
            Transport::Tcp | Transport::TlsTerminated | Transport::TlsPassthrough
        )
    }

    /// True if the balancer needs a certificate for it.
    pub fn terminates_tls(self) -> bool {
        matches!(
            self,
            Transport::Https | Transport::HttpOrHttps | Transport::TlsTerminated
        )
    }

    pub fn accepts(self, is_tls: bool) -> bool {
        match self {
            Transport::HttpOrHttps | Transport::Tcp => true,
            Transport::Http => !is_tls,
            Transport::Https | Transport::TlsTerminated | Transport::TlsPassthrough => is_tls,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Settings { position } => write!(out, "setting routes[{position}]"),
            Origin::Fabio { service, prefix } => write!(out, "tag {prefix:?} of {service:?}"),
            Origin::Traefik { service, router } => write!(out, "router {router:?} of {service:?}"),
            Origin::Fallback => out.write_str("setting service"),
        }
    }
}

impl fmt::Display for Transport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Transport::Http => "http",
            Transport::Https => "https",
            Transport::HttpOrHttps => "http, https",
            Transport::Tcp => "tcp",
            Transport::TlsTerminated => "tls",
            Transport::TlsPassthrough => "passthrough",
        })
    }
}
