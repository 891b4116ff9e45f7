//! The discovery chain of a service: its router, then splitters, and then resolvers, which select
//! the instances that get the traffic.
//!
//! A router picks a route by the content of a request, and a splitter divides the traffic by
//! percentages. Each split ends in a target: a service, or a subset of it, in one datacenter.
//!
//! Source: Consul 2.1 documentation, "Discovery chain"; recordings discovery_chain/, config_entry/.

mod compiler;
mod dependants;
mod response;

use std::collections::BTreeMap;
use std::sync::Arc;

use tribune_api::duration::GoDuration;
use tribune_api::schema::is_same_field;
use tribune_api::service::NodeService;
use tribune_mesh_model::chain::ChainOverrides;
use tribune_mesh_model::codec::Keyword;
use tribune_mesh_model::entry::{
    ServiceDefaults, ServiceResolver, ServiceRoute, ServiceSplit, StoredEntries as _, Subset,
};
use tribune_mesh_model::{EntryTables, Protocol};
use tribune_state::catalog::ServiceRow;

pub use self::compiler::compile;
pub(crate) use self::compiler::compile_within;
use self::compiler::{CHAIN_BYTES_MAX, DEPTH_MAX, STEPS_MAX};
pub use self::dependants::with_dependants;
pub use self::response::shown;
use crate::OVER_LIMIT;

/// The memory limit for the computed configuration of one proxy, on an agent with up to 1 GiB of
/// memory. On larger agents, the limit grows in proportion. This value is enough for a gateway with
/// ten thousand services.
///
/// Limiting the size of configuration entries is not enough, because their contents are copied for
/// each host, subset and address of the proxy.
pub const PLAN_BYTES_MAX: usize = 32 << 20;

#[derive(Clone, Debug, Default)]
pub struct ChainRequest<'a> {
    pub service: &'a str,
    /// The subset to call. If this is not empty, the service's router and splitter do not apply.
    pub subset: &'a str,
    pub datacenter: &'a str,
    pub overrides: ChainOverrides,
}

#[derive(Debug)]
pub struct Chain {
    pub protocol: Protocol,
    pub has_router: bool,
    /// The routes in the order in which they are tried. The last route matches every request.
    pub routes: Vec<ChainRoute>,
    /// All targets of the chain, by target id.
    pub targets: BTreeMap<String, ChainTarget>,
}

#[derive(Debug)]
pub struct ChainRoute {
    pub definition: ServiceRoute,
    /// If this route sends its traffic to a `service-splitter` entry, the name of that entry's
    /// service. `None` if the route sends its traffic straight to a resolver.
    pub splitter: Option<String>,
    pub splits: Vec<ChainSplit>,
}

#[derive(Debug)]
pub struct ChainSplit {
    /// The items of `service-splitter` entries that send traffic to this split's target. One
    /// splitter can send traffic to another, so the list has one item for each splitter that the
    /// traffic passes, in that order.
    pub definitions: Vec<ServiceSplit>,
    pub percent: f64,
    /// The id of the split's target, followed by the ids of its failover targets.
    pub targets: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub struct ChainTarget {
    pub service: String,
    pub subset: String,
    pub datacenter: String,
    /// The name of the peer cluster that has the service. Empty if it is not in a peer cluster.
    pub peer: String,
    pub connect_timeout: GoDuration,
    /// The resolver of the target's service, which is empty if the service has no such entry.
    pub resolver: Arc<ServiceResolver>,
}

/// Why a discovery chain or a proxy's configuration cannot be built. Clients depend on the exact
/// text of some of these messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    #[error(
        "discovery chain {chain:?} uses a protocol \"{protocol}\" that does not permit advanced \
         routing or splitting behavior"
    )]
    NeedsHttp { chain: String, protocol: Protocol },
    #[error(
        "discovery chain {chain:?} uses inconsistent protocols; service {service:?} has \
         \"{found}\" which is not \"{wanted}\""
    )]
    MixedProtocols {
        chain: String,
        service: String,
        found: Protocol,
        wanted: Protocol,
    },
    #[error("discovery chain {0:?} has more than {STEPS_MAX} steps, {OVER_LIMIT}")]
    TooLong(String),
    #[error(
        "discovery chain {0:?} leads through more than {DEPTH_MAX} splitters or resolvers in a \
         row, {OVER_LIMIT}"
    )]
    TooDeep(String),
    #[error(
        "discovery chain {0:?} takes more than {CHAIN_BYTES_MAX} bytes of memory, {OVER_LIMIT}"
    )]
    TooLarge(String),
    #[error("the proxy's configuration takes more than {0} bytes of memory, {OVER_LIMIT}")]
    PlanTooLarge(usize),
    #[error("detected circular reference: [{}]", .0.join(" -> "))]
    SplitterCycle(Vec<String>),
    #[error("detected circular resolver redirect: [{}]", .0.join(" -> "))]
    RedirectCycle(Vec<String>),
    #[error("service {service:?} does not have a subset named {subset:?}")]
    UnknownSubset { service: String, subset: String },
    #[error(
        "service {service:?} has an external SNI set; cannot define {what} for external services"
    )]
    External { service: String, what: &'static str },
}

impl Chain {
    /// Returns the targets of a split in failover order, except for those in a peer cluster.
    pub fn targets_of<'a>(
        &'a self,
        split: &'a ChainSplit,
    ) -> impl Iterator<Item = &'a ChainTarget> {
        let targets = split.targets.iter().filter_map(|id| self.targets.get(id));
        targets.filter(|target| target.peer.is_empty())
    }
}

impl ChainTarget {
    /// Returns the key of this target in `Chain::targets`. Its namespace and its partition are both
    /// `default`.
    fn id(&self) -> String {
        match &*self.peer {
            "" => format!("{}.default.default.{}", self.name(), self.datacenter),
            peer => format!("{}.default.default.external.{peer}", self.name()),
        }
    }

    /// Returns `<subset>.<service>`, or only the service name if the target has no subset.
    pub fn name(&self) -> String {
        let ChainTarget {
            service, subset, ..
        } = self;
        if subset.is_empty() {
            service.clone()
        } else {
            format!("{subset}.{service}")
        }
    }

    /// Returns the TLS server name (SNI) that callers request, without the trust domain at its end.
    pub fn server_name(&self) -> String {
        format!("{}.default.{}.internal.", self.name(), self.datacenter)
    }

    /// Returns the definition of the target's subset. An empty definition selects all instances.
    pub fn subset_definition(&self) -> Subset {
        self.resolver
            .subsets
            .get(&self.subset)
            .cloned()
            .unwrap_or_default()
    }
}

/// Returns the protocol that the proxies of a service expect from their callers: the one in its
/// `service-defaults` entry, or else the one in `proxy-defaults`, or else TCP.
pub fn protocol_of(entries: &EntryTables, service: &str) -> Protocol {
    let service_protocol = entries.find_or_empty::<ServiceDefaults>(service).protocol;
    service_protocol
        .or(entries.proxy_defaults().protocol())
        .to_lowercase()
        .known()
        .unwrap_or_default()
}

/// Returns the protocol of a service's discovery chain, which decides whether an ingress listener
/// routes to the service. Unlike [`protocol_of`], this ignores `proxy-defaults` if the service has
/// a `service-defaults` entry (see [`chain_protocol`]).
pub(crate) fn chain_protocol_of(entries: &EntryTables, service: &str) -> Protocol {
    let defaults = entries.find::<ServiceDefaults>(service);
    let global_protocol = entries.proxy_defaults().protocol().to_lowercase();
    chain_protocol(defaults.as_ref(), &global_protocol)
}

/// In a discovery chain, the protocol from `proxy-defaults` applies only to a service without a
/// `service-defaults` entry. If that entry exists but sets no protocol, the service counts as TCP.
///
/// Source: Consul's responses, as recorded in transcripts/random/config_entry10.txt.
fn chain_protocol(
    defaults: Option<&ServiceDefaults>,
    global_protocol: &Keyword<Protocol>,
) -> Protocol {
    // Both protocols are already in lower case. The one in `service-defaults` is converted when the
    // entry is written, and the caller converts `global_protocol`.
    let given = defaults.map_or(global_protocol, |defaults| &defaults.protocol);
    given.known().unwrap_or_default()
}

/// Returns true if the `proxies` of a service forward plain TCP connections. The registration of a
/// proxy can override the protocol from the configuration entries, so both are checked.
pub fn speaks_tcp<'a>(
    entries: &EntryTables,
    service: &str,
    mut proxies: impl Iterator<Item = &'a ServiceRow>,
) -> bool {
    !protocol_of(entries, service).is_http() && !proxies.any(overrides_tcp)
}

/// Returns true if a proxy's registration sets a protocol other than TCP.
fn overrides_tcp(proxy: &ServiceRow) -> bool {
    let config = NodeService::from(proxy).proxy.config.unwrap_or_default();
    config
        .iter()
        .any(|(key, value)| is_same_field(key, "protocol") && value != "tcp")
}

/// Converts a percentage into a whole number of hundredths of a percent.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a cast from a float to an integer saturates"
)]
pub(crate) fn hundredths(percent: f64) -> u32 {
    (percent * 100.0).round() as u32
}
