//! The items of `api::catalog`, `api::health`, `api::coordinate`.

use std::collections::BTreeMap;

use tribune_client::api;

use super::{Auto, Data, Json};

const _: usize = api::catalog::CHECKS_MAX;
const _: usize = api::catalog::TAGS_BYTES_MAX;
fn catalog_definition_complaint(tags: Option<&[String]>, checks: usize) -> Option<String> {
    api::catalog::definition_complaint(tags, checks)
}

all_fields! { api::catalog::CatalogDeregistration =>
    node: String, address: String, datacenter: String, service_id: String, check_id: String,
    partition: String, peer_name: String, write_request: api::catalog::WriteRequest
}
implements! { api::catalog::CatalogDeregistration => Auto + Data + Json + Default + Eq }

all_fields! { api::catalog::CatalogRegistration =>
    id: String, datacenter: String, node: String, address: String,
    tagged_addresses: Option<api::catalog::TextMap>, node_meta: Option<api::catalog::TextMap>,
    service: Option<api::service::NodeService>, check: Option<api::health::HealthCheck>,
    checks: Option<Vec<api::health::HealthCheck>>, locality: Option<api::catalog::Locality>,
    skip_node_update: bool, partition: String, peer_name: String,
    write_request: api::catalog::WriteRequest, create_index: u64, modify_index: u64
}
implements! { api::catalog::CatalogRegistration => Auto + Data + Json + Default }

all_fields! { api::catalog::Locality => region: String, zone: String }
implements! { api::catalog::Locality => Auto + Data + Json + Default + Eq }

all_fields! { api::catalog::Node =>
    id: String, node: String, address: String, datacenter: String, partition: String,
    peer_name: String, tagged_addresses: Option<api::catalog::TextMap>,
    meta: Option<api::catalog::TextMap>, locality: Option<api::catalog::Locality>,
    create_index: u64, modify_index: u64
}
implements! { api::catalog::Node => Auto + Data + Json + Default }

all_fields! { api::catalog::NodeServiceList =>
    node: Option<api::catalog::Node>, services: Option<Vec<api::service::NodeService>>
}
implements! { api::catalog::NodeServiceList => Auto + Data + Json + Default }

all_fields! { api::catalog::NodeServices =>
    node: Option<api::catalog::Node>, services: Option<BTreeMap<String, api::service::NodeService>>
}
implements! { api::catalog::NodeServices => Auto + Data + Json + Default }

all_fields! { api::catalog::WriteRequest => token: String }
implements! { api::catalog::WriteRequest => Auto + Data + Json + Default + Eq }
same_type! { api::catalog::TextMap => BTreeMap<String, String> }
const _: usize = api::catalog::metadata::META_KEY_BYTES_MAX;
const _: usize = api::catalog::metadata::META_PAIRS_MAX;
const _: usize = api::catalog::metadata::META_VALUE_BYTES_MAX;
fn catalog_metadata_complaint(meta: &api::catalog::TextMap) -> Option<String> {
    api::catalog::metadata::complaint(meta)
}
const _: &str = api::catalog::rules::KIND_CONNECT_PROXY;
fn catalog_rules_has_proxy(kind: &str) -> bool {
    api::catalog::rules::has_proxy(kind)
}
fn catalog_rules_is_unspecified(address: &str) -> bool {
    api::catalog::rules::is_unspecified(address)
}
fn catalog_rules_mistakes(service: &api::service::NodeService) -> Vec<String> {
    api::catalog::rules::mistakes(service)
}
fn catalog_rules_weights_complaint(weights: api::service::Weights) -> Option<&'static str> {
    api::catalog::rules::weights_complaint(weights)
}

all_fields! { api::coordinate::Coordinate =>
    vec: Vec<f64>, error: f64, adjustment: f64, height: f64
}
implements! { api::coordinate::Coordinate => Auto + Data + Json + Default }

all_fields! { api::coordinate::CoordinateEntry =>
    node: String, segment: String, coord: Option<api::coordinate::Coordinate>
}
implements! { api::coordinate::CoordinateEntry => Auto + Data + Json + Default }

all_fields! { api::coordinate::DatacenterMap =>
    datacenter: String, area_id: String, coordinates: Vec<api::coordinate::CoordinateEntry>
}
implements! { api::coordinate::DatacenterMap => Auto + Data + Json + Default }
const _: &str = api::health::STATUS_CRITICAL;
const _: &str = api::health::STATUS_MAINTENANCE;
const _: &str = api::health::STATUS_PASSING;
const _: &str = api::health::STATUS_WARNING;

all_fields! { api::health::CheckServiceNode =>
    node: api::catalog::Node, service: api::service::NodeService,
    checks: Vec<api::health::HealthCheck>
}
implements! { api::health::CheckServiceNode => Auto + Data + Json + Default }
fn health_check_service_node_address(this: &api::health::CheckServiceNode) -> String {
    this.address()
}

all_fields! { api::health::HealthCheck =>
    node: String, check_id: String, name: String, status: String, notes: String, output: String,
    service_id: String, service_name: String, service_tags: Option<Vec<String>>, kind: String,
    interval: String, timeout: String, exposed_port: i64, peer_name: String,
    definition: api::health::HealthCheckDefinition, create_index: u64, modify_index: u64
}
implements! { api::health::HealthCheck => Auto + Data + Json + Default }
implements! { api::agent::AgentCheck => From<api::health::HealthCheck> }

all_fields! { api::health::HealthCheckDefinition =>
    interval: api::duration::GoDuration, timeout: api::duration::GoDuration,
    deregister_critical_service_after: api::duration::GoDuration, http: String,
    tls_server_name: String, tls_skip_verify: bool, header: Option<BTreeMap<String, Vec<String>>>,
    method: String, body: String, disable_redirects: bool, tcp: String, tcp_use_tls: bool,
    udp: String, h2ping: String, os_service: String, h2ping_use_tls: bool, output_max_size: u64,
    script_args: Option<Vec<String>>, docker_container_id: String, shell: String, grpc: String,
    grpc_use_tls: bool, alias_node: String, alias_service: String, session_name: String,
    ttl: api::duration::GoDuration
}
implements! { api::health::HealthCheckDefinition => Auto + Data + Json + Default }
