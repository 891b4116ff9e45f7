//! Clusters: where their instances come from, how one is chosen, and the limits of their traffic.

use serde_json::Value;
use tribune_mesh::Fields;
use tribune_mesh::plan::{SourceKind, Target};

use super::endpoints::{Endpoints, is_ip};
use crate::messages::{
    Aggregate, CircuitBreakers, Cluster, DiscoveryType, DnsLookupFamily, Http2Options, LbPolicy,
    OutlierDetection, ads, count, duration, message,
};

/// Envoy allows only three retries at a time, too few for the moment in which an instance dies.
const CONCURRENT_RETRIES_MAX: u32 = 1024;
/// Envoy's default for a hash ring, and the most that it accepts.
const RING_SIZE: u64 = 1024;
const RING_SIZE_MAX: u64 = 8 << 20;

pub(super) fn for_envoy(name: &str, target: &Target, endpoints: &Endpoints) -> Cluster {
    let (mut cluster, is_local) =
        (discovered(name, target), target.source.kind == SourceKind::Address);
    if endpoints.has_host_names() {
        list_instances(&mut cluster, DiscoveryType::StrictDns, endpoints);
    } else if is_local {
        list_instances(&mut cluster, DiscoveryType::Static, endpoints);
    }
    match target.balancing.text("Policy") {
        "maglev" => cluster.set_lb_policy(LbPolicy::Maglev),
        "random" => cluster.set_lb_policy(LbPolicy::Random),
        "least_request" => {
            let choices = target.balancing.number("LeastRequestConfig.ChoiceCount");
            cluster.set_lb_policy(LbPolicy::LeastRequest);
            cluster.least_request_lb_config =
                Some(message!(LeastRequest { choice_count: count(choices.max(2)) }));
        }
        _ => {}
    }
    if target.is_http2 {
        let explicit_http_config =
            message!(ExplicitHttp { http2_protocol_options: Http2Options {} });
        cluster.typed_extension_protocol_options.push(message!(ProtocolOption {
            key: "envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
            value: message!(UpstreamHttp { explicit_http_config }).packed(),
        }));
    }
    cluster.outlier_detection = (!is_local).then(|| outlier_detection(&target.passive_check));
    cluster
}

/// Only round robin and the ring hash work in all of gRPC's languages.
pub(super) fn for_grpc(name: &str, target: &Target, endpoints: &Endpoints) -> Cluster {
    let mut cluster = discovered(name, target);
    // By default, gRPC fails all calls beyond 1,024. With a plain address it has no limit.
    // grpc-java before 1.70 reads a larger number as negative.
    let unlimited = message!(Thresholds { max_requests: i32::MAX.unsigned_abs() });
    cluster.circuit_breakers = Some(CircuitBreakers { thresholds: vec![unlimited] });
    if !endpoints.is_empty() && !endpoints.hosts().any(is_ip) {
        list_instances(&mut cluster, DiscoveryType::LogicalDns, &endpoints.only_first());
    }
    cluster
}

/// The first of these clusters that has a healthy instance gets the traffic.
pub(super) fn failover(name: &str, clusters: Vec<String>) -> Cluster {
    let typed_config = Aggregate { clusters }.packed();
    message!(Cluster {
        name,
        cluster_type: message!(CustomCluster { name: "envoy.clusters.aggregate", typed_config }),
        lb_policy: LbPolicy::ClusterProvided,
        circuit_breakers: circuit_breakers(&Value::Null),
    })
}

pub(super) fn uses_hash(target: &Target) -> bool {
    ["ring_hash", "maglev"].contains(&target.balancing.text("Policy"))
}

fn discovered(name: &str, target: &Target) -> Cluster {
    let ring = target.balancing.at("RingHashConfig");
    let size = |name, default: u64| ring.at(name).as_u64().unwrap_or(default).min(RING_SIZE_MAX);
    let maximum_ring_size = size("MaximumRingSize", RING_SIZE_MAX);
    let sizes = message!(RingHash {
        minimum_ring_size: size("MinimumRingSize", RING_SIZE).min(maximum_ring_size),
        maximum_ring_size
    });
    message!(Cluster {
        name,
        r#type: DiscoveryType::Eds,
        eds_cluster_config: message!(EdsConfig { eds_config: ads() }),
        connect_timeout: duration(target.connect_timeout),
        lb_policy: if uses_hash(target) { LbPolicy::RingHash } else { LbPolicy::RoundRobin },
        ring_hash_lb_config: ring.has("").then_some(sizes),
        circuit_breakers: circuit_breakers(&target.limits),
    })
}

fn list_instances(cluster: &mut Cluster, kind: DiscoveryType, endpoints: &Endpoints) {
    cluster.set_type(kind);
    cluster.set_dns_lookup_family(DnsLookupFamily::V4Preferred);
    cluster.eds_cluster_config = None;
    cluster.load_assignment = Some(endpoints.assignment(&cluster.name));
}

fn circuit_breakers(limits: &Value) -> CircuitBreakers {
    let limit = |name| count(limits.setting(name).number(""));
    let thresholds = message!(Thresholds {
        max_connections: limit("MaxConnections"),
        max_pending_requests: limit("MaxPendingRequests"),
        max_requests: limit("MaxConcurrentRequests"),
        max_retries: CONCURRENT_RETRIES_MAX,
    });
    CircuitBreakers { thresholds: vec![thresholds] }
}

fn outlier_detection(check: &Value) -> OutlierDetection {
    let number = |name| count(check.setting(name).number(""));
    let percent =
        |name| (!check.setting(name).is_null()).then(|| number(name).unwrap_or(0).min(100));
    OutlierDetection {
        interval: duration(check.setting("Interval").duration("")),
        base_ejection_time: duration(check.setting("BaseEjectionTime").duration("")),
        consecutive_5xx: number("Consecutive5xx").or(number("MaxFailures")),
        consecutive_gateway_failure: number("ConsecutiveGatewayFailure"),
        max_ejection_percent: percent("MaxEjectionPercent"),
        enforcing_consecutive_5xx: percent("EnforcingConsecutive5xx"),
        enforcing_consecutive_gateway_failure: percent("EnforcingConsecutiveGatewayFailure"),
    }
}
