//! A discovery chain as the API returns it.

use serde_json::{Map, Value};

use super::{Chain, ChainRequest, Node, Split, Target, compile};
use crate::entry::share;
use crate::fields::{object, or};
use crate::{EntryTables, Fields, kind};

/// The chain without its virtual addresses.
///
/// # Errors
/// If the entries contradict each other.
pub fn shown(
    entries: &EntryTables,
    request: &ChainRequest<'_>,
    trust_domain: &str,
) -> Result<Value, super::ChainError> {
    let (chain, service) = (compile(entries, request)?, request.service);
    let mut nodes = Nodes { chain: &chain, all: Map::new() };
    let (mut start, mut routes) = (Value::Null, Vec::new());
    for (route, node) in &chain.routes {
        start = nodes.add_next(node);
        routes.push(object(vec![("Definition", route.clone()), ("NextNode", start.clone())]));
    }
    if chain.has_router {
        start = nodes.add(
            "router",
            &format!("{service}.default.default"),
            vec![("Routes", routes.into())],
        );
    }
    nodes.all.sort_keys();
    let targets =
        chain.targets.iter().map(|(id, it)| (&**id, target(entries, request, it, trust_domain)));
    let is_default = start.text("").starts_with("resolver:")
        && sets_nothing(&entries.fields(kind::RESOLVER, service));
    Ok(object(vec![
        ("ServiceName", service.into()),
        ("Namespace", "default".into()),
        ("Partition", "default".into()),
        ("Datacenter", request.datacenter.into()),
        ("CustomizationHash", customization(request).into()),
        ("Default", is_default.into()),
        ("Protocol", chain.protocol.as_str().into()),
        ("ServiceMeta", entries.fields(kind::DEFAULTS, service).at("Meta").clone()),
        ("StartNode", start),
        ("Nodes", nodes.all.into()),
        ("Targets", targets.collect()),
    ]))
}

/// The overrides as Go's library `hashstructure` hashes them; empty without any. Consul puts it
/// into the names of Envoy's clusters. Source: recording discovery_chain/basic.
fn customization(request: &ChainRequest<'_>) -> String {
    let ChainRequest { protocol, gateway_mode, connect_timeout, .. } = *request;
    if (protocol, gateway_mode, connect_timeout.0) == ("", "", 0) {
        return String::new();
    }
    let field = |name: &[u8], value| fnv1([fnv1(name), value].map(u64::to_le_bytes).as_flattened());
    let gateway = fnv1(b"MeshGatewayConfig") ^ field(b"Mode", fnv1(gateway_mode.as_bytes()));
    let hash = fnv1(b"")
        ^ field(b"OverrideMeshGateway", gateway)
        ^ field(b"OverrideProtocol", fnv1(protocol.as_bytes()))
        ^ field(b"OverrideConnectTimeout", fnv1(&connect_timeout.0.to_le_bytes()));
    format!("{hash:x}").chars().take(8).collect()
}

fn fnv1(bytes: &[u8]) -> u64 {
    let add = |hash: u64, byte: &u8| hash.wrapping_mul(0x100_0000_01b3) ^ u64::from(*byte);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, add)
}

struct Nodes<'a> {
    chain: &'a Chain,
    all: Map<String, Value>,
}

impl Nodes<'_> {
    /// Returns the key of the node.
    fn add(&mut self, kind: &str, name: &str, fields: Vec<(&str, Value)>) -> Value {
        let (key, head) =
            (format!("{kind}:{name}"), vec![("Type", kind.into()), ("Name", name.into())]);
        self.all.insert(key.clone(), object([head, fields].concat()));
        key.into()
    }

    fn add_next(&mut self, node: &Node) -> Value {
        let (mut splits, mut balancer) = (Vec::new(), Value::Null);
        for split in &node.splits {
            let next = self.add_resolver(split).unwrap_or_default();
            let Some(definition) = split.definitions.last() else { return next };
            let own = self.all.get(next.text("")).map_or(&Value::Null, |it| it.at("LoadBalancer"));
            if balancer.is_null() && ["ring_hash", "maglev"].contains(&own.text("Policy")) {
                balancer = own.clone();
            }
            let weight = match share(split.percent) {
                whole if whole % 100 == 0 => Value::from(whole / 100),
                other => Value::from(f64::from(other) / 100.0),
            };
            splits.push(object(vec![
                ("Definition", definition.clone()),
                ("Weight", weight),
                ("NextNode", next),
            ]));
        }
        let name = format!("{}.default.default", node.splitter.as_deref().unwrap_or_default());
        self.add("splitter", &name, vec![("Splits", splits.into()), ("LoadBalancer", balancer)])
    }

    fn add_resolver(&mut self, split: &Split) -> Option<Value> {
        let (id, others) = split.targets.split_first()?;
        let Target { resolver, connect_timeout, .. } = self.chain.targets.get(id)?;
        let is_default = sets_nothing(resolver);
        let fields = object(vec![
            ("ConnectTimeout", connect_timeout.to_string().into()),
            ("Default", is_default.into()),
            ("RequestTimeout", resolver.duration("RequestTimeout").0.into()),
            ("Target", id.as_str().into()),
            ("Failover", others.first().map(|_| object(vec![("Targets", others.into())])).into()),
        ]);
        Some(self.add(
            "resolver",
            id,
            vec![("Resolver", fields), ("LoadBalancer", resolver.at("LoadBalancer").clone())],
        ))
    }
}

fn target(
    entries: &EntryTables,
    request: &ChainRequest<'_>,
    target: &Target,
    trust_domain: &str,
) -> Value {
    let own = entries.fields(kind::DEFAULTS, &target.service);
    let global = entries.fields(kind::PROXY_DEFAULTS, kind::GLOBAL);
    let (name, is_external) = (target.server_name() + trust_domain, own.has("ExternalSNI"));
    let mode =
        or(request.gateway_mode, or(own.text("MeshGateway.Mode"), global.text("MeshGateway.Mode")));
    let is_direct =
        !is_external && [&own, &global].iter().any(|it| it.has("TransparentProxy.DialedDirectly"));
    object(vec![
        ("ConnectTimeout", target.connect_timeout.to_string().into()),
        ("ID", target.id().into()),
        ("Service", target.service.as_str().into()),
        ("ServiceSubset", target.subset.as_str().into()),
        ("Namespace", "default".into()),
        ("Partition", "default".into()),
        ("Datacenter", target.datacenter.as_str().into()),
        ("Peer", target.peer.as_str().into()),
        ("MeshGateway", object(vec![("Mode", if is_external { "" } else { mode }.into())])),
        ("Subset", target.subset_fields().as_object().cloned().unwrap_or_default().into()),
        ("TransparentProxy", object(vec![("DialedDirectly", is_direct.into())])),
        ("External", is_external.into()),
        ("SNI", or(own.text("ExternalSNI"), &name).into()),
        ("Name", name.as_str().into()),
    ])
}

fn sets_nothing(resolver: &Value) -> bool {
    resolver.pairs("").iter().all(|(name, _)| ["Kind", "Name", "Meta"].contains(name))
}
