//! Gauges that are computed on request: of the state, the members, the process and the machine.
//! Invariant: requests count the rows of the state at most twice in an interval.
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

/// Adds the gauges of the whole state to a registry. Only a server has that: `state` returns its
/// newest one.
pub fn register_state(
    registry: &Registry,
    config: Arc<RuntimeConfig>,
    state: impl Fn() -> View + Send + Sync + 'static,
) {
    let kept = Mutex::new(StateGauges::default());
    registry.compute(move |gauges| {
        let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
        gauges.extend(kept.recent(&state(), &config.node.datacenter));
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
        let mut put = Put {
            gauges,
            datacenter: &config.node.datacenter,
        };
        of_pool(&mut put, cluster.as_ref(), &pool);
        if !config.role.server {
            estimate_autopilot(&mut put, cluster.as_ref(), &pool);
        }
        of_runtime(&mut put);
        of_certificates(&mut put, &tls);
        if config.telemetry.enable_host_metrics {
            let data_path = config.role.data_dir.as_deref().unwrap_or(Path::new("/"));
            of_host(&mut put, data_path, &cpu);
        }
    });
}

struct Put<'a> {
    gauges: &'a mut Vec<ComputedGauge>,
    datacenter: &'a str,
}

impl Put<'_> {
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

    /// A gauge of the datacenter, or of one kind in it.
    fn local(&mut self, name: &'static str, kind: Option<&str>, value: f64) {
        let mut labels = vec![("datacenter", self.datacenter.to_owned())];
        labels.extend(kind.map(|kind| ("kind", kind.to_owned())));
        self.labelled(name, labels, value);
    }
}

fn of_pool(put: &mut Put<'_>, cluster: &dyn Cluster, pool: &LanPool) {
    let mut members = pool.members();
    members.retain(|member| member.status != MemberStatus::Left);
    let servers = members.iter().filter(|member| is_server(member)).count();
    put.local("members.servers", None, count(servers));
    put.local("members.clients", None, count(members.len() - servers));
    put.local(
        "raft.leader_known",
        None,
        cluster.contact().known_leader.into(),
    );
    let (version, pre) = CONSUL_VERSION
        .split_once('-')
        .unwrap_or((CONSUL_VERSION, ""));
    let labels = vec![
        ("version", version.to_owned()),
        ("pre_release", pre.to_owned()),
    ];
    put.labelled("version", labels, 1.0);
}

/// Servers ask the leader. Client agents are too many for that, so they go by gossip.
fn estimate_autopilot(put: &mut Put<'_>, cluster: &dyn Cluster, pool: &LanPool) {
    let status = cluster.status();
    let mut servers = pool.members();
    servers.retain(|member| member.status == MemberStatus::Alive && is_server(member));
    let voters = status.peers.len();
    let alive = if status.leader.is_some() {
        servers.len().min(voters)
    } else {
        0
    };
    put.plain("autopilot.healthy", (alive > 0 && alive == voters).into());
    put.plain(
        "autopilot.failure_tolerance",
        count(alive.saturating_sub(voters / 2 + 1)),
    );
}

fn of_certificates(put: &mut Put<'_>, tls: &AgentTls) {
    let all = tls.certificates();
    let own = all
        .iter()
        .filter(|used| !used.is_ca && used.usage != "load_balancer");
    if let Some(ends) = own.map(|used| used.info.not_after_s).min() {
        put.plain("agent.tls.cert.expiry", seconds_until(ends));
    }
    // A file may have several certificates with one name. The one that ends first counts.
    let mut ends = SortedMap::new();
    for used in all {
        let warns = used.warning_days(tribune_base::clock::now_s()).is_some();
        let UsedCertificate {
            usage, file, info, ..
        } = used;
        let end = ends
            .entry((usage, file, info.subject))
            .or_insert((info.not_after_s, warns));
        *end = (info.not_after_s, warns).min(*end);
    }
    for ((usage, file, subject), (end, warns)) in ends {
        let labels = vec![
            ("usage", usage.to_owned()),
            ("file", file),
            ("subject", subject),
        ];
        put.labelled("certificate.expires_soon", labels.clone(), warns.into());
        put.labelled("certificate.expiry", labels, seconds_until(end));
    }
}

/// The closest equivalents of the gauges of Go's runtime. There is no garbage collector and no
/// count of heap objects, so these are 0.
fn of_runtime(put: &mut Put<'_>) {
    let process = tribune_os::machine::process();
    if let Some((resident, reserved)) = process.resident_bytes.zip(process.virtual_bytes) {
        put.plain("runtime.alloc_bytes", resident);
        put.plain("runtime.sys_bytes", reserved);
    }
    let tasks = tokio::runtime::Handle::try_current()
        .map_or(0, |handle| handle.metrics().num_alive_tasks());
    put.plain("runtime.num_goroutines", count(tasks));
    put.plain("runtime.heap_objects", 0.0);
    put.plain("runtime.total_gc_pause_ns", 0.0);
    put.plain("runtime.total_gc_runs", 0.0);
}

/// Keeps the gauges of the state: a large catalog takes milliseconds to count.
#[derive(Default)]
struct StateGauges {
    last: Option<(Instant, Vec<ComputedGauge>)>,
    /// The index at which `usage` was counted.
    catalog_index: Option<Index>,
    usage: CatalogUsage,
}

impl StateGauges {
    /// The last gauges if they are recent, or else new ones.
    fn recent(&mut self, view: &View, datacenter: &str) -> Vec<ComputedGauge> {
        if self
            .last
            .as_ref()
            .is_none_or(|(computed, _)| computed.elapsed() >= INTERVAL / 2)
        {
            let mut gauges = Vec::new();
            of_state(
                &mut Put {
                    gauges: &mut gauges,
                    datacenter,
                },
                view,
                self.usage(view),
            );
            self.last = Some((Instant::now(), gauges));
        }
        self.last
            .iter()
            .flat_map(|(_, gauges)| gauges.clone())
            .collect()
    }

    /// Counts the catalog only if it has changed.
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

fn of_state(put: &mut Put<'_>, view: &View, usage: &CatalogUsage) {
    put.local("state.nodes", None, count(usage.nodes));
    put.local("state.services", None, count(usage.services));
    put.local(
        "state.service_instances",
        None,
        count(usage.service_instances),
    );
    put.local("state.kv_entries", None, count(view.kv().len()));
    for (kind, number) in &usage.connect_service_instances {
        put.local("state.connect_instances", Some(kind), count(*number));
    }
    for kind in ENTRY_KINDS {
        put.local(
            "state.config_entries",
            Some(kind),
            count(view.entries().list(kind).len()),
        );
    }
    // The agent does not support peering.
    put.local("state.peerings", None, 0.0);
    let with_ttl = view.sessions().iter().filter(|row| row.ttl_ms > 0).count();
    put.plain("session_ttl.active", count(with_ttl));
    if let Some(root) = view.connect().active() {
        let ends = root.not_after_s;
        put.local("mesh.active-root-ca.expiry", None, seconds_until(ends));
        // The root signs certificates itself: there is no intermediate.
        put.local("mesh.active-signing-ca.expiry", None, seconds_until(ends));
    }
}

fn of_host(put: &mut Put<'_>, data_path: &Path, cpu: &Mutex<tribune_os::machine::CpuTimes>) {
    let memory = tribune_os::machine::memory();
    let disk = tribune_os::machine::disk(data_path);
    if let Ok(memory) = memory {
        put.plain("host.memory.total", count(memory.total));
        put.plain("host.memory.available", count(memory.available));
        put.plain("host.memory.used", count(memory.used));
        put.plain("host.memory.used_percent", memory.used_percent);
        put.plain("host.memory.free", count(memory.free));
    }
    if let Ok(disk) = disk {
        let labels = || vec![("path", disk.path.clone())];
        put.labelled("host.disk.size", labels(), count(disk.total));
        put.labelled("host.disk.used", labels(), count(disk.used));
        put.labelled("host.disk.available", labels(), count(disk.free));
        put.labelled("host.disk.used_percent", labels(), disk.used_percent);
        put.labelled(
            "host.disk.inodes_percent",
            labels(),
            disk.inodes_used_percent,
        );
    }
    put.plain("host.uptime", count(tribune_os::machine::uptime_s()));
    let mut times = cpu.lock().unwrap_or_else(PoisonError::into_inner);
    for (
        processor,
        CpuShares {
            user,
            system,
            idle,
            iowait,
        },
    ) in times.shares_since_last()
    {
        let labels = || vec![("cpu", processor.clone())];
        put.labelled("host.cpu.user", labels(), user);
        put.labelled("host.cpu.system", labels(), system);
        put.labelled("host.cpu.idle", labels(), idle);
        if let Some(iowait) = iowait {
            put.labelled("host.cpu.iowait", labels(), iowait);
        }
        put.labelled("host.cpu.total", labels(), 100.0 - idle);
    }
}

fn seconds_until(unix_s: i64) -> f64 {
    count(
        u64::try_from(unix_s)
            .unwrap_or(0)
            .saturating_sub(unix_time().as_secs()),
    )
}

/// A number as the value of a gauge; beyond 2^53 it is rounded.
fn count<T: TryInto<u64>>(number: T) -> f64 {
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
        // A new count would replace this.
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
        register_state(&registry, config.clone(), || Store::default().view());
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
        // Without a root there is no end of one.
        assert!(!text.contains("_ca_expiry"), "{text}");
    }
}
