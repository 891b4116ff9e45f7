//! The settings of the agent's core: its node and its limits. A reload may change some of them.

use std::ops::RangeInclusive;
use std::time::Duration;

use tribune_state::catalog::NodeRow;

use crate::check::flap::FlapSettings;
use crate::input::Declarations;
use crate::timers::probe_limiter::ProbesMax;

/// The settings of one agent.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node's row for the catalog; its indexes are ignored.
    pub node: NodeRow,
    /// True if the agent is a server. It then leaves its node's `consul` service in the catalog
    /// alone, because the Raft leader maintains that service.
    pub server: bool,
    /// Which checks may run programs.
    pub scripts: Scripts,
    /// The limits on how many probes (runs of health checks) run at a time.
    pub probes_max: ProbesMax,
    /// The settings for flap damping. When a check keeps switching between statuses, such as
    /// passing and critical, the agent reports the worse status until the check is stable again.
    /// `None` disables flap damping.
    pub flap: Option<FlapSettings>,
    /// The maximum size of a check's output. A check may set a lower limit.
    pub check_output_bytes_max: usize,
    pub check_delays: CheckDelays,
    /// About how long a changed output waits before it is written to the catalog, if the status is
    /// the same.
    pub check_update_interval: Duration,
    /// True to discard the output of all checks.
    pub discard_check_output: bool,
    /// The anti-entropy interval: how often the agent compares its services and checks with the
    /// catalog.
    pub sync_interval: Duration,
    /// The ports to assign to proxies.
    pub proxy_ports: ProxyPorts,
    /// The services and checks that the configuration files define when the agent starts.
    pub declared: Declarations,
    /// True to save registrations to disk.
    pub persist: bool,
    /// The wall clock when the agent's monotonic time was zero, in milliseconds since the Unix
    /// epoch.
    pub wall_ms_at_zero: u64,
    /// The seed of all randomness.
    pub seed: [u8; 32],
}

/// Minimum delays that the agent applies to health checks: one before a check's first run, and one
/// before a critical check deregisters its service. Each is zero by default.
#[derive(Clone, Copy, Debug, Default)]
pub struct CheckDelays {
    /// The minimum time from a check's registration to its first scheduled run. If the check's
    /// interval is shorter than this, the interval is the minimum instead.
    ///
    /// This does not apply to a check that is defined with only an interval. Such a check runs at
    /// once, to notice quickly when its service's port accepts connections.
    pub first_run: Duration,
    /// The time for which a check must be critical before its service is removed.
    pub removal: Duration,
}

/// Which checks may run programs on this machine or in its containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scripts {
    /// No check may run a program.
    Disabled,
    /// Only script checks from configuration files: `enable_local_script_checks`.
    FilesOnly,
    /// Checks from files and from the API may run programs: `enable_script_checks`.
    Enabled,
}

/// The ports to assign to proxies.
#[derive(Clone, Debug)]
pub struct ProxyPorts {
    pub sidecar: RangeInclusive<u16>,
    /// The ports for the listeners through which proxies expose checks.
    pub expose: RangeInclusive<u16>,
}

/// The default limit on the size of a health check's output.
///
/// Source: Consul 2.1 documentation, `check_output_max_size`.
pub const CHECK_OUTPUT_BYTES_MAX: usize = 4096;
/// The default delay before a check's changed output is written to the catalog, if the check's
/// status has stayed the same.
///
/// Source: Consul 2.1 documentation, `check_update_interval`.
pub const CHECK_UPDATE_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The default interval at which the agent compares its services and checks with the catalog.
///
/// Source: Consul 2.1 documentation, "Anti-entropy".
pub const SYNC_INTERVAL: Duration = Duration::from_secs(60);
/// The default range of ports for sidecars that are registered without a port.
///
/// Source: Consul 2.1 documentation, "Services configuration reference".
pub const SIDECAR_PORTS: RangeInclusive<u16> = 21_000..=21_255;
/// The default range of ports on which proxies expose health checks.
///
/// Source: Consul 2.1 documentation, `expose_min_port` and `expose_max_port`.
pub const EXPOSE_PORTS: RangeInclusive<u16> = 21_500..=21_755;

impl Settings {
    /// The defaults of a server in development mode, for this node.
    pub fn for_node(node: NodeRow, seed: [u8; 32]) -> Settings {
        Settings {
            node,
            server: true,
            scripts: Scripts::Disabled,
            probes_max: ProbesMax::DEFAULT,
            flap: None,
            check_output_bytes_max: CHECK_OUTPUT_BYTES_MAX,
            check_delays: CheckDelays::default(),
            check_update_interval: CHECK_UPDATE_INTERVAL,
            discard_check_output: false,
            sync_interval: SYNC_INTERVAL,
            proxy_ports: ProxyPorts {
                sidecar: SIDECAR_PORTS,
                expose: EXPOSE_PORTS,
            },
            declared: Declarations::default(),
            persist: false,
            wall_ms_at_zero: 0,
            seed,
        }
    }
}
