//! A discovery chain as `/v1/discovery-chain/` returns it, and what a request may override.
//!
//! A discovery chain is a graph that shows where the calls to a service go. A call passes through
//! router and splitter nodes to a resolver node, which names a target: a set of instances.
//!
//! In `objects!`, each field is followed by its JSON key. `[Always]` marks a field that is encoded
//! even if it is empty.
//!
//! Source: recording discovery_chain/basic.

use std::collections::BTreeMap;

use tribune_api::duration::GoDuration;

use crate::Protocol;
use crate::codec::{Keyword, Nanos, NullableList, Percent, keywords, objects};
use crate::entry::{
    Balancing, MeshGateway, ServiceRoute, ServiceSplit, StringMap, Subset, TransparentProxy,
};

objects! {
    /// The optional body of an HTTP request to `/v1/discovery-chain/`. When the service's discovery
    /// chain is compiled, each field that is set here overrides the configuration entries.
    pub struct ChainOverrides {
        pub protocol: Keyword<Protocol> = "OverrideProtocol",
        pub connect_timeout: GoDuration = "OverrideConnectTimeout",
        pub mesh_gateway: MeshGateway = "OverrideMeshGateway",
    }

    pub struct ApiChain {
        pub service_name: String = "ServiceName",
        pub namespace: String = "Namespace",
        pub partition: String = "Partition",
        pub datacenter: String = "Datacenter",
        pub customization_hash: String = "CustomizationHash",
        pub is_default: bool = "Default",
        pub protocol: Keyword<Protocol> = "Protocol",
        pub service_meta: StringMap = "ServiceMeta",
        /// The key in `nodes` of the node at which every call begins.
        pub start_node: String = "StartNode",
        pub nodes: BTreeMap<String, ApiNode> = "Nodes",
        pub targets: BTreeMap<String, ApiTarget> = "Targets",
        pub auto_virtual_ips: NullableList<String> = "AutoVirtualIPs" [Always],
        pub manual_virtual_ips: NullableList<String> = "ManualVirtualIPs" [Always],
    }

    /// A node of the graph. `node_type` says which of `routes`, `splits` and `resolver` is set.
    pub struct ApiNode {
        pub node_type: Keyword<NodeType> = "Type",
        pub name: String = "Name",
        pub routes: Vec<ApiRoute> = "Routes",
        pub splits: Vec<ApiSplit> = "Splits",
        pub resolver: Option<ApiResolver> = "Resolver",
        pub load_balancer: Option<Balancing> = "LoadBalancer",
    }

    pub struct ApiRoute {
        pub definition: ServiceRoute = "Definition",
        pub next_node: String = "NextNode",
    }

    pub struct ApiSplit {
        pub definition: ServiceSplit = "Definition",
        pub weight: Percent = "Weight",
        pub next_node: String = "NextNode",
    }

    pub struct ApiResolver {
        pub connect_timeout: GoDuration = "ConnectTimeout",
        pub is_default: bool = "Default",
        pub request_timeout: Nanos = "RequestTimeout",
        pub target: String = "Target",
        pub failover: Option<ApiFailover> = "Failover",
    }

    pub struct ApiFailover {
        pub targets: Vec<String> = "Targets",
    }

    pub struct ApiTarget {
        pub connect_timeout: GoDuration = "ConnectTimeout",
        pub id: String = "ID",
        pub service: String = "Service",
        pub subset_name: String = "ServiceSubset",
        pub namespace: String = "Namespace",
        pub partition: String = "Partition",
        pub datacenter: String = "Datacenter",
        pub peer: String = "Peer",
        pub mesh_gateway: MeshGateway = "MeshGateway",
        pub subset: Subset = "Subset",
        pub transparent_proxy: TransparentProxy = "TransparentProxy",
        pub is_external: bool = "External",
        pub sni: String = "SNI",
        pub name: String = "Name",
    }
}

keywords! {
    pub enum NodeType {
        Router = "router",
        Splitter = "splitter",
        Resolver = "resolver",
    }
}
