//! The discovery chain of a service: its router, then splitters, then resolvers, which name the
//! instances that get the traffic.
//!
//! Source: Consul 2.1 documentation, "Discovery chain"; recordings discovery_chain/, config_entry/.

mod shown;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tribune_api::duration::GoDuration;

pub use self::shown::shown;
use crate::fields::or;
use crate::{EntryTables, Fields, WILDCARD, kind, require};

const CONNECT_TIMEOUT: GoDuration = GoDuration::from_secs(5);
/// The most redirects or splitters in a row.
const DEPTH_MAX: usize = 32;
/// The most routes, splits and redirects of one chain. Splitters of splitters multiply them.
const STEPS_MAX: usize = 4096;

#[derive(Clone, Debug, Default)]
pub struct ChainRequest<'a> {
    pub service: &'a str,
    /// With a subset, the service's router and splitter do not apply.
    pub subset: &'a str,
    pub datacenter: &'a str,
    /// This and the next two replace what the entries say, unless they are zero.
    pub protocol: &'a str,
    pub connect_timeout: GoDuration,
    pub gateway_mode: &'a str,
}

/// Why no traffic can reach a service. Clients match some of these texts.
#[derive(Debug, PartialEq, Eq, derive_more::From, thiserror::Error)]
#[error("{0}")]
pub struct ChainError(String);

#[derive(Debug, Default)]
pub struct Chain {
    pub protocol: String,
    pub has_router: bool,
    /// Each route with its next node. The last one takes all other requests.
    pub routes: Vec<(Value, Node)>,
    /// By their ids.
    pub targets: BTreeMap<String, Target>,
}

#[derive(Debug)]
pub struct Node {
    /// The service of the splitter; none for a resolver, which is the only split.
    pub splitter: Option<String>,
    pub splits: Vec<Split>,
}

#[derive(Debug)]
pub struct Split {
    /// Its fields in each splitter that leads to it, the outermost first.
    pub definitions: Vec<Value>,
    pub percent: f64,
    /// The id of its target, and then those for failover.
    pub targets: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub struct Target {
    pub service: String,
    pub subset: String,
    pub datacenter: String,
    pub peer: String,
    pub connect_timeout: GoDuration,
    /// Null if the service has none.
    pub resolver: Value,
}

impl Target {
    fn id(&self) -> String {
        match &*self.peer {
            "" => format!("{}.default.default.{}", self.name(), self.datacenter),
            peer => format!("{}.default.default.external.{peer}", self.name()),
        }
    }

    /// The service, after its subset if it has one.
    pub fn name(&self) -> String {
        let Target { service, subset, .. } = self;
        if subset.is_empty() { service.clone() } else { format!("{subset}.{service}") }
    }

    /// What a caller asks for by TLS, without the trust domain at its end.
    pub fn server_name(&self) -> String {
        format!("{}.default.{}.internal.", self.name(), self.datacenter)
    }

    pub fn subset_fields(&self) -> &Value {
        self.resolver.at("Subsets").get(&self.subset).unwrap_or(&Value::Null)
    }

    /// The target that a route, a split, a redirect or a failover makes of this one.
    fn moved(&self, to: &Value) -> Target {
        let service = or(to.text("Service"), &self.service);
        let subset = if service == self.service { &*self.subset } else { "" };
        Target {
            service: service.to_owned(),
            subset: or(to.text("ServiceSubset"), subset).to_owned(),
            datacenter: or(to.text("Datacenter"), &self.datacenter).to_owned(),
            peer: to.text("Peer").to_owned(),
            ..Target::default()
        }
    }
}

pub fn is_http(protocol: &str) -> bool {
    ["http", "http2", "grpc"].contains(&protocol)
}

/// The protocol that the proxies of a service expect from their callers.
pub fn protocol_of(entries: &EntryTables, service: &str) -> String {
    let (own, global) = (
        entries.fields(kind::DEFAULTS, service),
        entries.fields(kind::PROXY_DEFAULTS, kind::GLOBAL),
    );
    or(own.text("Protocol"), or(global.text("Config.protocol"), "tcp")).to_lowercase()
}

/// # Errors
/// If the entries contradict each other.
pub fn compile(entries: &EntryTables, request: &ChainRequest<'_>) -> Result<Chain, ChainError> {
    let ChainRequest { service, subset, datacenter, protocol, .. } = *request;
    let mut compiler = Compiler { entries, request, chain: Chain::default(), steps: 0 };
    let start = Target {
        service: service.to_owned(),
        subset: subset.to_owned(),
        datacenter: datacenter.to_owned(),
        ..Target::default()
    };
    let router =
        if subset.is_empty() { compiler.http_entry(kind::ROUTER, service) } else { Value::Null };
    if !router.is_null() {
        compiler.note_protocol(service)?;
    }
    let rest = json!({
        "Match": { "HTTP": { "PathPrefix": "/" } },
        "Destination": { "Service": service, "Namespace": "default", "Partition": "default" },
    });
    for route in router.list("Routes").iter().chain([&rest]) {
        let node = compiler.node(start.moved(route.at("Destination")), &[])?;
        compiler.chain.routes.push((route.clone(), node));
    }
    let mut chain = Chain { has_router: !router.is_null(), ..compiler.chain };
    let is_plain =
        !chain.has_router && chain.routes.iter().all(|(_, node)| node.splitter.is_none());
    require!(
        is_plain || is_http(&chain.protocol),
        "discovery chain {service:?} uses a protocol {:?} that does not permit advanced routing or \
         splitting behavior",
        chain.protocol
    );
    chain.protocol = or(protocol, &chain.protocol).to_owned();
    Ok(chain)
}

struct Compiler<'a> {
    entries: &'a EntryTables,
    request: &'a ChainRequest<'a>,
    chain: Chain,
    steps: usize,
}

impl Compiler<'_> {
    /// A caller that speaks only TCP passes routers and splitters by.
    fn http_entry(&self, kind: &str, service: &str) -> Value {
        if is_http(or(self.request.protocol, "http")) {
            self.entries.fields(kind, service)
        } else {
            Value::Null
        }
    }

    fn note_protocol(&mut self, service: &str) -> Result<(), ChainError> {
        // In a chain, an entry without a protocol hides the global one.
        let own = self.entries.fields(kind::DEFAULTS, service);
        let found = if own.is_null() {
            protocol_of(self.entries, service)
        } else {
            or(own.text("Protocol"), "tcp").to_owned()
        };
        let (chain, wanted) = (self.request.service, or(&self.chain.protocol, &found));
        require!(
            found == wanted,
            "discovery chain {chain:?} uses inconsistent protocols; service {service:?} has \
             {found:?} which is not {wanted:?}"
        );
        self.steps += 1;
        require!(
            self.steps <= STEPS_MAX,
            "discovery chain {chain:?} has more than {STEPS_MAX} steps"
        );
        self.chain.protocol = found;
        Ok(())
    }

    /// `outer` has the services of the splitters that lead here.
    fn node(&mut self, target: Target, outer: &[&str]) -> Result<Node, ChainError> {
        let (service, splitter) =
            (&*target.service, self.http_entry(kind::SPLITTER, &target.service));
        if splitter.is_null() || !target.subset.is_empty() || outer.last() == Some(&service) {
            let split = Split {
                definitions: Vec::new(),
                percent: 100.0,
                targets: self.with_failover(target)?,
            };
            return Ok(Node { splitter: None, splits: vec![split] });
        }
        let (path, mut splits) = ([outer, &[service]].concat(), Vec::new());
        require!(
            !outer.contains(&service) && outer.len() < DEPTH_MAX,
            "detected circular reference: [{}]",
            path.join(" -> ")
        );
        for definition in splitter.list("Splits") {
            for mut split in self.node(target.moved(definition), &path)?.splits {
                split.percent *= definition.at("Weight").as_f64().unwrap_or_default() / 100.0;
                split.definitions.insert(0, definition.clone());
                splits.push(split);
            }
        }
        Ok(Node { splitter: Some(target.service), splits })
    }

    fn with_failover(&mut self, target: Target) -> Result<Vec<String>, ChainError> {
        let target = self.resolve(target)?;
        let (mut ids, all) = (vec![target.id()], target.resolver.at("Failover"));
        let Some(failover) = all.get(&target.subset).or(all.get(WILDCARD)) else { return Ok(ids) };
        let mut others = Vec::from_iter(failover.list("Targets").iter().map(|to| target.moved(to)));
        for datacenter in failover.texts("Datacenters") {
            others.push(Target { datacenter: datacenter.to_owned(), ..target.moved(failover) });
        }
        others.extend(others.is_empty().then(|| target.moved(failover)));
        for other in others {
            let id = self.resolve(other)?.id();
            ids.extend((!ids.contains(&id)).then_some(id));
        }
        Ok(ids)
    }

    /// Follows redirects and default subsets, and adds the target at their end to the chain.
    fn resolve(&mut self, mut target: Target) -> Result<Target, ChainError> {
        let mut path = Vec::new();
        while target.peer.is_empty() {
            self.note_protocol(&target.service)?;
            let is_new = !path.contains(&target.id()) && path.len() < DEPTH_MAX;
            path.push(target.id());
            require!(is_new, "detected circular resolver redirect: [{}]", path.join(" -> "));
            let resolver = self.entries.fields(kind::RESOLVER, &target.service);
            let next = target.moved(resolver.at("Redirect"));
            if next.id() == target.id() {
                let subset = or(&next.subset, resolver.text("DefaultSubset")).to_owned();
                target = Target { subset, resolver, ..next };
                break;
            }
            target = next;
        }
        let Target { service, subset, resolver, .. } = &target;
        require!(
            subset.is_empty() || !target.subset_fields().is_null(),
            "service {service:?} does not have a subset named {subset:?}"
        );
        if self.entries.fields(kind::DEFAULTS, service).has("ExternalSNI") {
            for (field, what) in
                [("Redirect", "redirects"), ("Subsets", "subsets"), ("Failover", "failover")]
            {
                require!(
                    resolver.at(field).is_null(),
                    "service {service:?} has an external SNI set; cannot define {what} for \
                     external services"
                );
            }
        }
        let times = [self.request.connect_timeout, resolver.duration("ConnectTimeout")];
        target.connect_timeout =
            times.into_iter().find(|time| time.0 > 0).unwrap_or(CONNECT_TIMEOUT);
        self.chain.targets.insert(target.id(), target.clone());
        Ok(target)
    }
}
