//! Builds xDS clusters for Envoy and gRPC. A cluster describes one *target*, a destination of a
//! proxy's calls: where its instances come from, how one is chosen, and the limits of its traffic.
//!
//! The macro `message!` builds a protobuf message, with defaults for the fields that it omits.

use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::entry::{
    BalancingPolicy, PassiveHealthCheck, RingHashSizes, UpstreamLimits,
};
use tribune_mesh_model::plan::{RING_SIZE_MAX, SourceKind, Target};

use super::endpoints::{Endpoints, is_ip};
use crate::messages::{
    Aggregate, CircuitBreakers, Cluster, DiscoveryType, DnsLookupFamily, Duration, HTTP_OPTIONS,
    Http1Options, Http2Options, LbPolicy, OutlierDetection, ProtocolOption, RingHash, ads, count,
    duration, message,
};

/// The limit of concurrent retries. Envoy's default of three is too low for the moment when an
/// instance dies.
const CONCURRENT_RETRIES_MAX: u32 = 1024;
/// The value that stands for no limit. grpc-java before 1.70 reads a larger number as negative.
const UNLIMITED: u32 = i32::MAX.unsigned_abs();
/// Envoy's default for the minimum size of a hash ring.
const RING_SIZE_MIN_DEFAULT: u64 = 1024;
/// The least-request policy compares at least this many random instances.
const CHOICE_COUNT_MIN: u32 = 2;

/// Builds the cluster of a target for Envoy. A connection that is older than `reuse_time` gets no
/// further requests.
pub(super) fn for_envoy(
    name: &str,
    target: &Target,
    endpoints: &Endpoints,
    reuse_time: Option<Duration>,
) -> Cluster {
    let mut cluster = base_cluster(name, target);
    let is_local_application = target.source.kind == SourceKind::Address;
    if endpoints.has_host_names() {
        embed_instances(&mut cluster, DiscoveryType::StrictDns, endpoints);
    } else if is_local_application {
        embed_instances(&mut cluster, DiscoveryType::Static, endpoints);
    }
    match target.balancing.policy.known() {
        Some(BalancingPolicy::Maglev) => cluster.set_lb_policy(LbPolicy::Maglev),
        Some(BalancingPolicy::Random) => cluster.set_lb_policy(LbPolicy::Random),
        Some(BalancingPolicy::LeastRequest) => {
            let choices = target
                .balancing
                .least_request
                .clone()
                .unwrap_or_default()
                .choice_count;
            cluster.set_lb_policy(LbPolicy::LeastRequest);
            cluster.least_request_lb_config = Some(message!(LeastRequest {
                choice_count: choices.max(CHOICE_COUNT_MIN)
            }));
        }
        // `base_cluster` has already set these policies.
        Some(BalancingPolicy::RoundRobin | BalancingPolicy::RingHash) | None => {}
    }
    if target.is_http2 || reuse_time.is_some() {
        cluster
            .typed_extension_protocol_options
            .push(http_options(target, reuse_time));
    }
    if !is_local_application {
        cluster.outlier_detection = Some(outlier_detection(&target.passive_check));
    }
    cluster
}

fn http_options(target: &Target, reuse_time: Option<Duration>) -> ProtocolOption {
    let explicit_http_config = if target.is_http2 {
        message!(ExplicitHttp {
            http2_protocol_options: Http2Options {}
        })
    } else {
        message!(ExplicitHttp {
            http_protocol_options: Http1Options {}
        })
    };
    let common_http_protocol_options = reuse_time.map(|time| {
        message!(HttpOptions {
            max_connection_duration: time
        })
    });
    let options = message!(UpstreamHttp {
        explicit_http_config,
        common_http_protocol_options
    });
    message!(ProtocolOption {
        key: HTTP_OPTIONS,
        value: options.packed()
    })
}

/// Returns circuit breakers that never trip, for the Envoy clusters to which a proxy forwards its
/// inbound calls.
///
/// Envoy's default breakers would cap the number of connections and requests, and users have no
/// setting to raise that cap for these clusters. Users limit inbound traffic with
/// `MaxInboundConnections` instead, which the listener enforces.
pub(super) fn without_limits() -> CircuitBreakers {
    let unlimited = Some(UNLIMITED.into());
    circuit_breakers(&UpstreamLimits {
        max_connections: unlimited,
        max_pending_requests: unlimited,
        max_concurrent_requests: unlimited,
        passive_health_check: None,
    })
}

/// Builds the cluster of a target for gRPC. It uses round robin or the ring hash, the only policies
/// that gRPC supports in all languages.
pub(super) fn for_grpc(name: &str, target: &Target, endpoints: &Endpoints) -> Cluster {
    let mut cluster = base_cluster(name, target);
    // A gRPC client that uses xDS fails all calls beyond 1,024 concurrent ones by default. Without
    // xDS it has no such limit. Lift the limit, so that an application does not start to fail calls
    // when it switches to xDS.
    let unlimited = message!(Thresholds {
        max_requests: UNLIMITED
    });
    cluster.circuit_breakers = Some(CircuitBreakers {
        thresholds: vec![unlimited],
    });
    // gRPC resolves host names only in a cluster of type `LogicalDns`, and such a cluster can have
    // just one endpoint. So use that type only if no instance has an IP address, and then include
    // only the first instance.
    let has_only_host_names = !endpoints.is_empty() && !endpoints.hosts().any(is_ip);
    if has_only_host_names {
        embed_instances(
            &mut cluster,
            DiscoveryType::LogicalDns,
            &endpoints.only_first(),
        );
    }
    cluster
}

/// Builds an aggregate cluster, which sends traffic to the first of `clusters` with a healthy
/// instance.
pub(super) fn failover(name: &str, clusters: Vec<String>) -> Cluster {
    let typed_config = Aggregate { clusters }.packed();
    message!(Cluster {
        name,
        cluster_type: message!(CustomCluster {
            name: "envoy.clusters.aggregate",
            typed_config
        }),
        lb_policy: LbPolicy::ClusterProvided,
        circuit_breakers: circuit_breakers(&UpstreamLimits::default()),
    })
}

/// Builds the part of a cluster that Envoy and gRPC share. The client fetches its instances
/// separately, through endpoint discovery (EDS).
fn base_cluster(name: &str, target: &Target) -> Cluster {
    let ring = target
        .balancing
        .ring_hash
        .as_ref()
        .filter(|sizes| sizes.is_set());
    message!(Cluster {
        name,
        r#type: DiscoveryType::Eds,
        eds_cluster_config: message!(EdsConfig { eds_config: ads() }),
        connect_timeout: duration(target.connect_timeout),
        lb_policy: if target.balancing.uses_hash() {
            LbPolicy::RingHash
        } else {
            LbPolicy::RoundRobin
        },
        ring_hash_lb_config: ring.map(ring_sizes),
        circuit_breakers: circuit_breakers(&target.limits),
    })
}

/// Converts the size limits of a hash ring. A size of 0 stands for the default.
fn ring_sizes(sizes: &RingHashSizes) -> RingHash {
    let size = |given: u32, default| {
        if given > 0 {
            RING_SIZE_MAX.min(given.into())
        } else {
            default
        }
    };
    let maximum_ring_size = size(sizes.maximum, RING_SIZE_MAX);
    let minimum_ring_size = size(sizes.minimum, RING_SIZE_MIN_DEFAULT).min(maximum_ring_size);
    message!(RingHash {
        minimum_ring_size,
        maximum_ring_size
    })
}

/// Puts the instances into the cluster itself, in place of endpoint discovery (EDS).
fn embed_instances(cluster: &mut Cluster, kind: DiscoveryType, endpoints: &Endpoints) {
    cluster.set_type(kind);
    cluster.set_dns_lookup_family(DnsLookupFamily::V4Preferred);
    cluster.eds_cluster_config = None;
    cluster.load_assignment = Some(endpoints.assignment(&cluster.name));
}

/// Converts the limits of an upstream. A missing limit leaves Envoy's default of 1,024, as in
/// Consul. So does one that is zero or negative. A huge one is capped at `u32::MAX`.
fn circuit_breakers(limits: &UpstreamLimits) -> CircuitBreakers {
    let limit = |given: Option<i64>| {
        let non_negative = u64::try_from(given?).ok()?;
        // `count` returns `None` for zero.
        count(non_negative)
    };
    let thresholds = message!(Thresholds {
        max_connections: limit(limits.max_connections),
        max_pending_requests: limit(limits.max_pending_requests),
        max_requests: limit(limits.max_concurrent_requests),
        max_retries: CONCURRENT_RETRIES_MAX,
    });
    CircuitBreakers {
        thresholds: vec![thresholds],
    }
}

/// Converts a passive health check to Envoy's settings for ejecting instances whose calls fail.
fn outlier_detection(check: &PassiveHealthCheck) -> OutlierDetection {
    let positive = |number: Option<u32>| number.filter(|number| *number > 0);
    let percent = |number: Option<u32>| number.map(|number| number.min(100));
    OutlierDetection {
        interval: duration(check.interval.0),
        base_ejection_time: duration(check.base_ejection_time.unwrap_or_default().0),
        consecutive_5xx: positive(check.consecutive_5xx).or(positive(Some(check.max_failures))),
        consecutive_gateway_failure: positive(check.consecutive_gateway_failure),
        max_ejection_percent: percent(check.max_ejection_percent),
        enforcing_consecutive_5xx: percent(check.enforcing_consecutive_5xx),
        enforcing_consecutive_gateway_failure: percent(check.enforcing_gateway_failure),
    }
}
