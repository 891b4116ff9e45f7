//! Gauges that are computed on request. They describe the replicated state, the gossip members,
//! the process and the machine.
//! Invariant: the rows of the state are counted at most twice per metrics interval.
//!
//! Source: Consul 2.1 documentation, "Agent telemetry reference".

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use tribune_api::connect::ENTRY_KINDS;
use tribune_api::operator::CatalogUsage;
use tribune_certificates::AgentTls;
use tribune_certificates::expiry::UsedCertificate;
use tribune_cluster::Cluster;
use tribune_config::RuntimeConfig;
use tribune_gossip::MemberStatus;
use tribune_http_endpoints::operator::usage;
use tribune_membership::LanPool;
use tribune_membership::self_registration::CONSUL_VERSION;
use tribune_metrics::{ComputedGauge, INTERVAL, Labels, Registry, count_as_f64};
use tribune_os::clock::unix_time;
use tribune_os::machine::CpuShares;
use tribune_replica::agents::is_server;
use tribune_sorted::SortedMap;
use tribune_state::{Index, View};

/// Registers the gauges that describe the replicated state, which only a server has. The `state`
/// closure returns the server's current state.
pub fn register_state(
    registry: &Registry,
    config: Arc<RuntimeConfig>,
    state: impl Fn() -> Arc<View> + Send + Sync + 'static,
) {
    let cache = Mutex::new(StateGauges::default());
    registry.compute(move |gauges| {
        let mut cache = cache.lock().unwrap_or_else(PoisonError::into_inner);
        gauges.extend(cache.recent(&state(), &config.node.datacenter));
    });
}

/// Adds the gauges that every agent has.
pub fn register(
    registry: &Registry,
    config: Arc<RuntimeConfig>,
    cluster: Arc<dyn Cluster>,
    pool: Arc<LanPool>,
    tls: Arc<AgentTls>,
) {
    let cpu = Mutex::new(tribune_os::machine::CpuTimes::default());
    registry.compute(move |gauges| {
        let mut writer = GaugeWriter {
            gauges,
            datacenter: &config.node.datacenter,
        };
        add_pool_gauges(&mut writer, cluster.as_ref(), &pool);
        if !config.role.server {
            estimate_autopilot(&mut writer, cluster.as_ref(), &pool);
        }
        add_runtime_gauges(&mut writer);
        add_certificate_gauges(&mut writer, &tls);
        if config.telemetry.enable_host_metrics {
            let data_path = config.role.data_dir.as_deref().unwrap_or(Path::new("/"));
            add_host_gauges(&mut writer, data_path, &cpu);
        }
    });
}

/// Appends gauges to the response to a request for metrics.
struct GaugeWriter<'a> {
    gauges: &'a mut Vec<ComputedGauge>,
    datacenter: &'a str,
}

impl GaugeWriter<'_> {
    fn plain(&mut self, name: &'static str, value: f64) {
        self.labelled(name, Labels::new(), value);
    }

    fn labelled(&mut self, name: &'static str, labels: Labels, value: f64) {
        self.gauges.push(ComputedGauge {
            name,
            labels,
            value,
        });
    }

    /// Adds a gauge with a `datacenter` label.
    fn of_datacenter(&mut self, name: &'static str, value: f64) {
        let labels = vec![("datacenter", self.datacenter.to_owned())];
        self.labelled(name, labels, value);
    }

    /// Adds a gauge with a `datacenter` label and a `kind` label.
    fn of_kind(&mut self, name: &'static str, kind: &str, value: f64) {
        let labels = vec![
            ("datacenter", self.datacenter.to_owned()),
            ("kind", kind.to_owned()),
        ];
        self.labelled(name, labels, value);
    }
}

fn add_pool_gauges(writer: &mut GaugeWriter<'_>, cluster: &dyn Cluster, pool: &LanPool) {
    let mut members = pool.members();
    members.retain(|member| member.status != MemberStatus::Left);
    let servers = members.iter().filter(|member| is_server(member)).count();
    writer.of_datacenter("members.servers", to_f64(servers));
    writer.of_datacenter("members.clients", to_f64(members.len() - servers));
    writer.of_datacenter("raft.leader_known", cluster.contact().known_leader.into());
    let (version, pre_release) = CONSUL_VERSION
        .split_once('-')
        .unwrap_or((CONSUL_VERSION, ""));
    let labels = vec![
        ("version", version.to_owned()),
        ("pre_release", pre_release.to_owned()),
    ];
    writer.labelled("version", labels, 1.0);
}

/// Estimates the autopilot gauges of a client agent from gossip. Servers ask the leader for the
/// exact values, but there are too many client agents for that.
fn estimate_autopilot(writer: &mut GaugeWriter<'_>, cluster: &dyn Cluster, pool: &LanPool) {
    let status = cluster.status();
    let mut servers = pool.members();
    servers.retain(|member| member.status == MemberStatus::Alive && is_server(member));
    let voters = status.peers.len();
    let alive_voters = if status.leader.is_some() {
        servers.len().min(voters)
    } else {
        0
    };
    let is_healthy = alive_voters > 0 && alive_voters == voters;
    let quorum = voters / 2 + 1;
    writer.plain("autopilot.healthy", is_healthy.into());
    writer.plain(
        "autopilot.failure_tolerance",
        to_f64(alive_voters.saturating_sub(quorum)),
    );
}

fn add_certificate_gauges(writer: &mut GaugeWriter<'_>, tls: &AgentTls) {
    let certificates = tls.certificates();
    let agent_certificates = certificates
        .iter()
        .filter(|used| !used.is_ca && used.usage != "load_balancer");
    if let Some(expiry_s) = agent_certificates.map(|used| used.info.not_after_s).min() {
        writer.plain("agent.tls.cert.expiry", seconds_until(expiry_s));
    }

    // A file may contain several certificates with the same subject, and so with the same labels.
    // The gauges report the one that expires first.
    let mut earliest_by_labels = SortedMap::new();
    for used in certificates {
        let expires_soon = used.warning_days(tribune_base::clock::now_s()).is_some();
        let UsedCertificate {
            usage, file, info, ..
        } = used;
        let expiry = (info.not_after_s, expires_soon);
        let earliest = earliest_by_labels
            .entry((usage, file, info.subject))
            .or_insert(expiry);
        *earliest = expiry.min(*earliest);
    }
    for ((usage, file, subject), (expiry_s, expires_soon)) in earliest_by_labels {
        let labels = vec![
            ("usage", usage.to_owned()),
            ("file", file),
            ("subject", subject),
        ];
        writer.labelled(
            "certificate.expires_soon",
            labels.clone(),
            expires_soon.into(),
        );
        writer.labelled("certificate.expiry", labels, seconds_until(expiry_s));
    }
}

/// Adds the closest equivalents of the Go runtime's gauges. Tribune has no garbage collector and
/// does not count heap objects, so those gauges are 0.
fn add_runtime_gauges(writer: &mut GaugeWriter<'_>) {
    let process = tribune_os::machine::process();
    if let Some((resident, reserved)) = process.resident_bytes.zip(process.virtual_bytes) {
        writer.plain("runtime.alloc_bytes", resident);
        writer.plain("runtime.sys_bytes", reserved);
    }
    let tasks = tribune_base::runtimes::task_count();
    writer.plain("runtime.num_goroutines", to_f64(tasks));
    writer.plain("runtime.heap_objects", 0.0);
    writer.plain("runtime.total_gc_pause_ns", 0.0);
    writer.plain("runtime.total_gc_runs", 0.0);
}

/// Caches the gauges of the replicated state, because counting a large catalog takes milliseconds.
#[derive(Default)]
struct StateGauges {
    /// The gauges that were computed last, with the time of that computation.
    last: Option<(Instant, Vec<ComputedGauge>)>,
    /// The index at which `usage` was counted.
    catalog_index: Option<Index>,
    usage: CatalogUsage,
}

impl StateGauges {
    /// Returns the cached gauges if they are recent, and recomputes them otherwise.
    fn recent(&mut self, view: &View, datacenter: &str) -> Vec<ComputedGauge> {
        if let Some((computed_at, gauges)) = &self.last
            && computed_at.elapsed() < INTERVAL / 2
        {
            return gauges.clone();
        }
        let mut gauges = Vec::new();
        let mut writer = GaugeWriter {
            gauges: &mut gauges,
            datacenter,
        };
        add_state_gauges(&mut writer, view, self.usage(view));
        self.last = Some((Instant::now(), gauges.clone()));
        gauges
    }

    /// Returns the numbers of nodes, services and instances in the catalog. They are counted again
    /// only if the catalog has changed.
    fn usage(&mut self, view: &View) -> &CatalogUsage {
        let catalog = view.catalog();
        let index = Some(view.catalog_index());
        if self.catalog_index != index {
            self.usage = usage::count(catalog.all_services().map(|row| &**row));
            self.usage.nodes = catalog.all_nodes().count();
            self.catalog_index = index;
        }
        &self.usage
    }
}

fn add_state_gauges(writer: &mut GaugeWriter<'_>, view: &View, usage: &CatalogUsage) {
    writer.of_datacenter("state.nodes", to_f64(usage.nodes));
    writer.of_datacenter("state.services", to_f64(usage.services));
    writer.of_datacenter("state.service_instances", to_f64(usage.service_instances));
    writer.of_datacenter("state.kv_entries", to_f64(view.kv().len()));
    for (kind, number) in &usage.connect_service_instances {
        writer.of_kind("state.connect_instances", kind, to_f64(*number));
    }
    for kind in ENTRY_KINDS {
        writer.of_kind(
            "state.config_entries",
            kind,
            to_f64(view.entries().list(kind).len()),
        );
    }
    // The agent does not support peering.
    writer.of_datacenter("state.peerings", 0.0);
    let with_ttl = view.sessions().iter().filter(|row| row.ttl_ms > 0).count();
    writer.plain("session_ttl.active", to_f64(with_ttl));
    if let Some(root) = view.connect().active() {
        let seconds_left = seconds_until(root.not_after_s);
        writer.of_datacenter("mesh.active-root-ca.expiry", seconds_left);
        // The root signs certificates itself: there is no intermediate.
        writer.of_datacenter("mesh.active-signing-ca.expiry", seconds_left);
    }
}

fn add_host_gauges(
    writer: &mut GaugeWriter<'_>,
    data_path: &Path,
    cpu: &Mutex<tribune_os::machine::CpuTimes>,
) {
    let memory = tribune_os::machine::memory();
    let disk = tribune_os::machine::disk(data_path);
    if let Ok(memory) = memory {
        writer.plain("host.memory.total", to_f64(memory.total));
        writer.plain("host.memory.available", to_f64(memory.available));
        writer.plain("host.memory.used", to_f64(memory.used));
        writer.plain("host.memory.used_percent", memory.used_percent);
        writer.plain("host.memory.free", to_f64(memory.free));
    }
    if let Ok(disk) = disk {
        let labels = || vec![("path", disk.path.clone())];
        writer.labelled("host.disk.size", labels(), to_f64(disk.total));
        writer.labelled("host.disk.used", labels(), to_f64(disk.used));
        writer.labelled("host.disk.available", labels(), to_f64(disk.free));
        writer.labelled("host.disk.used_percent", labels(), disk.used_percent);
        writer.labelled(
            "host.disk.inodes_percent",
            labels(),
            disk.inodes_used_percent,
        );
    }
    writer.plain("host.uptime", to_f64(tribune_os::machine::uptime_s()));
    let mut times = cpu.lock().unwrap_or_else(PoisonError::into_inner);
    for (processor, shares) in times.shares_since_last() {
        let CpuShares {
            user,
            system,
            idle,
            iowait,
        } = shares;
        let labels = || vec![("cpu", processor.clone())];
        writer.labelled("host.cpu.user", labels(), user);
        writer.labelled("host.cpu.system", labels(), system);
        writer.labelled("host.cpu.idle", labels(), idle);
        if let Some(iowait) = iowait {
            writer.labelled("host.cpu.iowait", labels(), iowait);
        }
        writer.labelled("host.cpu.total", labels(), 100.0 - idle);
    }
}

fn seconds_until(unix_s: i64) -> f64 {
    let unix_s = u64::try_from(unix_s).unwrap_or(0);
    to_f64(unix_s.saturating_sub(unix_time().as_secs()))
}

/// Converts an integer to the value of a gauge. Integers beyond 2^53 are rounded.
fn to_f64<T: TryInto<u64>>(number: T) -> f64 {
    count_as_f64(number.try_into().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use tribune_fixtures::MemoryCluster;
    use tribune_server::Identity;
    use tribune_state::catalog::{CatalogCommand, NodeRow, Register};
    use tribune_state::{Command, Entry, LogIndex, Stamp, Store};
    use tribune_telemetry::Telemetry;

    use super::*;

    #[test]
    fn the_catalog_is_counted_again_only_after_it_changes() {
        let mut store = Store::default();
        let mut gauges = StateGauges::default();
        let mut apply = |at, command| {
            store.apply(&Entry {
                at: LogIndex(at),
                stamp: Stamp::default(),
                command,
            });
            store.view()
        };
        let register = |name: &str| {
            let node = NodeRow {
                node: name.into(),
                address: "::1".into(),
                ..NodeRow::default()
            };
            let register = Register {
                node,
                skip_node_update: false,
                service: None,
                checks: Vec::new(),
            };
            Command::Catalog(CatalogCommand::Register(register.into()))
        };
        assert_eq!(gauges.usage(&apply(10, register("a"))).nodes, 1);
        // Plant a value that a recount would overwrite, to detect whether one happens.
        gauges.usage.nodes = 7;
        assert_eq!(
            gauges
                .usage(&apply(11, tribune_fixtures::kv::put("k", "v")))
                .nodes,
            7
        );
        assert_eq!(gauges.usage(&apply(12, register("b"))).nodes, 2);
    }

    #[test]
    fn metrics_of_missing_features_are_zero() {
        let registry = Registry::new();
        let cluster = Arc::new(MemoryCluster::new());
        let config = tribune_fixtures::config(
            r#"ports { serf_lan = -1 } telemetry { prometheus_retention_time = "1m" }"#,
        );
        let pool = LanPool::start(&config, &Identity::fresh(None), None)
            .unwrap()
            .into();
        register(&registry, config.clone(), cluster, pool, Arc::default());
        register_state(&registry, config.clone(), || Store::default().view().into());
        let text = Telemetry::new(registry, &config.telemetry, "machine")
            .prometheus()
            .unwrap();
        for line in [
            "consul_state_peerings{datacenter=\"dc1\"} 0",
            "consul_state_config_entries{datacenter=\"dc1\",kind=\"service-defaults\"} 0",
            "consul_state_nodes{datacenter=\"dc1\"} 0",
            "consul_runtime_heap_objects 0",
        ] {
            assert!(
                text.lines().any(|found| found == line),
                "{line} not in {text}"
            );
        }
        // Without a root certificate, there is no gauge for its expiry.
        assert!(!text.contains("_ca_expiry"), "{text}");
    }
}
