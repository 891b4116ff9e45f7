//! Where a request ends after the steps of its route, and how a split chooses among backends.

use std::fmt;
use std::time::Duration;

use tribune_balancer_core::selection::by_weight;

use super::{Problem, Redirect, Rewrite, joined};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Forward(Forward),
    /// To the service that the host names, for `service = "*"`. It replaces the key's service.
    ForwardByHost(BackendKey),
    /// The response is 404 if the redirect does not apply to the request.
    Redirect(Redirect),
    Respond {
        status: u16,
        body: String,
    },
    /// The route cannot be served safely. It answers 503, and still hides the routes after it.
    Closed(Problem),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// At least one.
    pub splits: Vec<Split>,
    /// Keeps a client at one backend and one instance.
    pub sticky: Option<StickyCookie>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Split {
    pub backend: BackendKey,
    pub share: Share,
    /// Applied after the route's steps. The members of a Fabio pool can differ in these.
    pub rewrites: Vec<Rewrite>,
}

/// A forward has either only `Weight`, or only the other two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Share {
    /// Relative to the other splits, however many instances each has.
    Weight(u32),
    /// Each healthy instance gets this many millionths of the requests: Fabio's `weight`.
    EachInstance(u32),
    /// Each healthy instance gets an equal part of what the others leave.
    Even,
}

/// A set of instances, and how to talk to them. Routes with equal keys share connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BackendKey {
    pub service: String,
    pub subset: Subset,
    /// Instead of the port that each instance registered.
    pub port: Option<u16>,
    pub protocol: InstanceProtocol,
    /// True to accept any certificate of an instance.
    pub skips_verify: bool,
    pub host: HostHeader,
    pub proxy_protocol: Option<ProxyProtocol>,
    /// True to call the instances through their sidecars, as `mesh_service`.
    pub is_mesh: bool,
}

/// Which instances of a service a backend has.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subset {
    #[default]
    All,
    /// Those with all of these tags that match the filter.
    Selected { tags: Vec<String>, filter: String },
    /// Those whose own tags declare this very key. The name tells the keys of a service apart: a
    /// Traefik service, or a Fabio tag with its weight and its rewrites.
    Declared(String),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum InstanceProtocol {
    /// As the balancer's `instance_tls` says.
    #[default]
    Default,
    /// Without TLS.
    Http,
    /// Always HTTP/2, without TLS.
    H2c,
    /// With TLS, also for a TCP route.
    Https,
}

/// The `Host` that an instance receives.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HostHeader {
    /// The one that the client sent.
    #[default]
    Client,
    /// The address of the instance.
    Instance,
    Fixed(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProxyProtocol {
    V1,
    V2,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StickyCookie {
    pub name: String,
    pub is_secure: bool,
    pub is_http_only: bool,
    pub same_site: Option<SameSite>,
    /// None for a cookie that ends with the browser's session.
    pub max_age: Option<Duration>,
    /// None for `/`.
    pub path: Option<String>,
    pub domain: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SameSite {
    None,
    Lax,
    Strict,
}

impl Action {
    pub fn backends(&self) -> impl Iterator<Item = &BackendKey> {
        let splits = match self {
            Action::Forward(forward) => forward.splits.as_slice(),
            _ => &[],
        };
        splits.iter().map(|split| &split.backend)
    }
}

impl Forward {
    pub fn to(backend: BackendKey) -> Forward {
        let split = Split {
            backend,
            share: Share::Even,
            rewrites: Vec::new(),
        };
        Forward {
            splits: vec![split],
            sticky: None,
        }
    }

    /// The relative weight of each split. `healthy` counts the usable instances of the split at a
    /// position, and a split without any gets nothing. If the fixed shares exceed the whole, or
    /// nobody takes the rest, they are scaled to the whole.
    ///
    /// Source: Fabio 1.6, "Traffic Shaping".
    pub fn weights(&self, healthy: impl Fn(usize) -> usize) -> impl Iterator<Item = u64> {
        let count = move |position| u64::try_from(healthy(position)).unwrap_or(u64::MAX);
        let mut fixed = 0_u64;
        let mut even = 0_u64;
        for (position, split) in self.splits.iter().enumerate() {
            match split.share {
                Share::EachInstance(share) => fixed += u64::from(share) * count(position),
                Share::Even => even += count(position),
                Share::Weight(_) => {}
            }
        }
        let rest = u64::from(Share::WHOLE).saturating_sub(fixed);
        self.splits
            .iter()
            .enumerate()
            .map(move |(position, split)| match split.share {
                Share::Weight(weight) => u64::from(weight) * count(position).min(1),
                Share::EachInstance(share) => u64::from(share) * count(position),
                Share::Even => (rest * count(position)).div_ceil(even.max(1)),
            })
    }

    /// The position of the split for a random number or a hash. It is 0 if none has a weight.
    pub fn pick(&self, random: u64, healthy: impl Fn(usize) -> usize) -> usize {
        if self.splits.len() == 1 {
            return 0;
        }
        by_weight(random, || self.weights(&healthy)).unwrap_or(0)
    }
}

impl Share {
    /// All requests, for `EachInstance`.
    pub const WHOLE: u32 = 1_000_000;
}

impl BackendKey {
    /// All instances of a service.
    pub fn of(service: &str) -> BackendKey {
        BackendKey {
            service: service.to_owned(),
            ..BackendKey::default()
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Forward(Forward { splits, sticky }) => {
                write!(out, "forward to {}", joined(splits, "; "))?;
                sticky
                    .iter()
                    .try_for_each(|cookie| write!(out, ", sticky by {}", cookie.name))
            }
            Action::ForwardByHost(_) => out.write_str("forward to the service that the host names"),
            Action::Redirect(redirect) => redirect.fmt(out),
            Action::Respond { status, .. } => write!(out, "respond with {status}"),
            Action::Closed(problem) => write!(out, "closed: {problem}"),
        }
    }
}

impl fmt::Display for Split {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.backend.fmt(out)?;
        match self.share {
            Share::Weight(weight) => write!(out, ", weight {weight}")?,
            Share::EachInstance(share) => {
                write!(out, ", {} % for each instance", f64::from(share) / 10_000.0)?;
            }
            Share::Even => {}
        }
        self.rewrites
            .iter()
            .try_for_each(|rewrite| write!(out, ", {rewrite}"))
    }
}

impl fmt::Display for BackendKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut notes = Vec::new();
        if let Subset::Selected { tags, filter } = &self.subset {
            notes.extend(tags.iter().map(|tag| format!("tag {tag}")));
            notes.extend((!filter.is_empty()).then(|| format!("filter {filter}")));
        }
        notes.extend(self.port.map(|port| format!("port {port}")));
        match &self.host {
            HostHeader::Client => {}
            HostHeader::Instance => notes.push("its address as the host".to_owned()),
            HostHeader::Fixed(host) => notes.push(format!("host {host}")),
        }
        let flags = [
            (self.protocol == InstanceProtocol::H2c, "h2c"),
            (self.protocol == InstanceProtocol::Https, "TLS"),
            (self.skips_verify, "certificate not verified"),
            (self.proxy_protocol.is_some(), "PROXY protocol"),
            (self.is_mesh, "through the mesh"),
        ];
        notes.extend(
            flags
                .iter()
                .filter(|(is_set, _)| *is_set)
                .map(|(_, note)| note.to_string()),
        );
        if notes.is_empty() {
            out.write_str(&self.service)
        } else {
            write!(out, "{} ({})", self.service, notes.join(", "))
        }
    }
}
