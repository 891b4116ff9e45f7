//! The items of `api::agent`.

use std::collections::BTreeMap;

use tribune_client::api;

use super::{Auto, Data, Json};

all_fields! { api::agent::AgentCheck =>
    node: String, check_id: String, name: String, status: String, notes: String, output: String,
    service_id: String, service_name: String, service_tags: Option<Vec<String>>, kind: String,
    exposed_port: i64, definition: api::agent::AgentCheckDefinition, create_index: u64,
    modify_index: u64
}
implements! { api::agent::AgentCheck =>
    Auto + Data + Json + Default + From<api::health::HealthCheck>
}

all_fields! { api::agent::AgentCheckDefinition =>
    interval: api::duration::GoDuration, timeout: api::duration::GoDuration,
    deregister_critical_service_after: api::duration::GoDuration, http: String,
    header: Option<BTreeMap<String, Vec<String>>>, method: String, body: String,
    tls_server_name: String, tls_skip_verify: bool, tcp: String, tcp_use_tls: bool, udp: String,
    grpc: String, os_service: String, grpc_use_tls: bool
}
implements! { api::agent::AgentCheckDefinition => Auto + Data + Json + Default + Eq }

all_fields! { api::agent::AgentServiceHealth =>
    aggregated_status: String, service: Option<api::service::AgentService>,
    checks: Option<Vec<api::agent::AgentCheck>>
}
implements! { api::agent::AgentServiceHealth => Auto + Data + Json + Default }

all_fields! { api::agent::CheckDefinition =>
    check_id: String, id: String, name: String, status: String, notes: String,
    script_args: Option<Vec<String>>, args: Option<Vec<String>>, http: String,
    header: Option<BTreeMap<String, Vec<String>>>, method: String, body: String,
    disable_redirects: bool, tcp: String, tcp_use_tls: bool, udp: String, grpc: String,
    grpc_use_tls: bool, h2ping: String, h2ping_use_tls: Option<bool>, os_service: String,
    docker_container_id: String, shell: String, alias_node: String, alias_service: String,
    interval: api::duration::GoDuration, timeout: api::duration::GoDuration,
    ttl: api::duration::GoDuration, tls_server_name: String, tls_skip_verify: bool,
    success_before_passing: i64, failures_before_warning: i64, failures_before_critical: i64,
    deregister_critical_service_after: api::duration::GoDuration, output_max_size: i64
}
implements! { api::agent::CheckDefinition => Auto + Data + Json + Default }

all_fields! { api::agent::CheckRegistration =>
    id: String, service_id: String, token: String, name: String, status: String, notes: String,
    script_args: Option<Vec<String>>, args: Option<Vec<String>>, http: String,
    header: Option<BTreeMap<String, Vec<String>>>, method: String, body: String,
    disable_redirects: bool, tcp: String, tcp_use_tls: bool, udp: String, grpc: String,
    grpc_use_tls: bool, h2ping: String, h2ping_use_tls: Option<bool>, os_service: String,
    docker_container_id: String, shell: String, alias_node: String, alias_service: String,
    interval: api::duration::GoDuration, timeout: api::duration::GoDuration,
    ttl: api::duration::GoDuration, tls_server_name: String, tls_skip_verify: bool,
    success_before_passing: i64, failures_before_warning: i64, failures_before_critical: i64,
    deregister_critical_service_after: api::duration::GoDuration, output_max_size: i64
}
implements! { api::agent::CheckRegistration => Auto + Data + Json + Default }
fn agent_check_registration_into_definition(
    this: api::agent::CheckRegistration,
) -> api::agent::CheckDefinition {
    this.into_definition()
}

all_fields! { api::agent::CheckUpdate => status: String, output: String }
implements! { api::agent::CheckUpdate => Auto + Data + Json + Default + Eq }

all_fields! { api::agent::Member =>
    name: String, addr: String, port: u16, tags: api::catalog::TextMap, status: i64,
    protocol_min: u8, protocol_max: u8, protocol_cur: u8, delegate_min: u8, delegate_max: u8,
    delegate_cur: u8
}
implements! { api::agent::Member => Auto + Data + Json + Default + Eq }

all_fields! { api::agent::SelfConfig =>
    datacenter: String, primary_datacenter: String, node_name: String, node_id: String,
    revision: String, server: bool, version: String, build_date: String, bind_addr: String
}
implements! { api::agent::SelfConfig => Auto + Data + Json + Default + Eq }

all_fields! { api::agent::SelfXds =>
    supported_proxies: BTreeMap<String, Vec<String>>, port: i32, ports: api::agent::XdsPorts
}
implements! { api::agent::SelfXds => Auto + Data + Json + Default + Eq }

all_fields! { api::agent::Self_ =>
    config: api::agent::SelfConfig, debug_config: serde_json::Map<String, serde_json::Value>,
    coord: Option<api::coordinate::Coordinate>, member: api::agent::Member,
    stats: BTreeMap<String, api::catalog::TextMap>, meta: api::catalog::TextMap,
    xds: Option<api::agent::SelfXds>
}
implements! { api::agent::Self_ => Auto + Data + Json + Default }

all_fields! { api::agent::Version =>
    sha: String, build_date: String, human_version: String, fips: String
}
implements! { api::agent::Version => Auto + Data + Json + Default + Eq }

all_fields! { api::agent::XdsPorts => plaintext: i32, tls: i32 }
implements! { api::agent::XdsPorts => Auto + Data + Json + Default + Eq }

all_fields! { api::agent::host::HostCpu =>
    cpu: i64, vendor_id: String, family: String, model: String, stepping: i64, physical_id: String,
    core_id: String, cores: i64, model_name: String, mhz: f64, cache_size: i64, flags: Vec<String>,
    microcode: String
}
implements! { api::agent::host::HostCpu => Auto + Data + Json + Default }

all_fields! { api::agent::host::HostDisk =>
    path: String, fstype: String, total: u64, free: u64, used: u64, used_percent: f64,
    inodes_total: u64, inodes_used: u64, inodes_free: u64, inodes_used_percent: f64
}
implements! { api::agent::host::HostDisk => Auto + Data + Json + Default }

all_fields! { api::agent::host::HostInfo =>
    memory: api::agent::host::HostMemory, cpu: Vec<api::agent::host::HostCpu>,
    host: api::agent::host::HostSystem, disk: api::agent::host::HostDisk, collection_time: u64,
    errors: Option<Vec<String>>
}
implements! { api::agent::host::HostInfo => Auto + Data + Json + Default }

all_fields! { api::agent::host::HostMemory =>
    total: u64, available: u64, used: u64, used_percent: f64, free: u64, active: u64, inactive: u64,
    wired: u64, laundry: u64, buffers: u64, cached: u64, write_back: u64, dirty: u64,
    write_back_tmp: u64, shared: u64, slab: u64, sreclaimable: u64, sunreclaim: u64,
    page_tables: u64, swap_cached: u64, commit_limit: u64, committed_as: u64, high_total: u64,
    high_free: u64, low_total: u64, low_free: u64, swap_total: u64, swap_free: u64, mapped: u64,
    vmalloc_total: u64, vmalloc_used: u64, vmalloc_chunk: u64, huge_pages_total: u64,
    huge_pages_free: u64, huge_pages_rsvd: u64, huge_pages_surp: u64, huge_page_size: u64
}
implements! { api::agent::host::HostMemory => Auto + Data + Json + Default }

all_fields! { api::agent::host::HostSystem =>
    hostname: String, uptime: u64, boot_time: u64, procs: u64, os: String, platform: String,
    platform_family: String, platform_version: String, kernel_version: String, kernel_arch: String,
    virtualization_system: String, virtualization_role: String, host_id: String
}
implements! { api::agent::host::HostSystem => Auto + Data + Json + Default + Eq }

all_fields! { api::agent::metrics::GaugeValue =>
    name: String, value: f64, labels: BTreeMap<String, String>
}
implements! { api::agent::metrics::GaugeValue => Auto + Data + Json + Default }

all_fields! { api::agent::metrics::MetricsSummary =>
    timestamp: String, gauges: Vec<api::agent::metrics::GaugeValue>,
    points: Vec<api::agent::metrics::PointValue>, counters: Vec<api::agent::metrics::SampledValue>,
    samples: Vec<api::agent::metrics::SampledValue>
}
implements! { api::agent::metrics::MetricsSummary => Auto + Data + Json + Default }

all_fields! { api::agent::metrics::PointValue => name: String, points: Vec<f64> }
implements! { api::agent::metrics::PointValue => Auto + Data + Json + Default }

all_fields! { api::agent::metrics::SampledValue =>
    name: String, count: u64, rate: f64, sum: f64, min: f64, max: f64, mean: f64, stddev: f64,
    labels: BTreeMap<String, String>
}
implements! { api::agent::metrics::SampledValue => Auto + Data + Json + Default }
