//! The configuration as the agent uses it: typed, merged, and with all defaults. The table has the
//! plain values; `rules` and `network` compute the others.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value as Json;
use tribune_agent_core::Declarations;
use tribune_balancer_core::LoadBalancer;
use tribune_client::tls::TlsFiles;
use tribune_file_sync::SyncSettings;
use tribune_send_sync::SendSync;
use tribune_state::Secret;

pub use super::network::{Host, ListenAddress, NetworkConfig, PortClaim, UnixSockets};
pub use super::rules::adjusted::{KEEPALIVE_TIME_MIN, UDP_ANSWERS_MAX};
pub use super::rules::audit::{AuditConfig, AuditSink};
pub use super::rules::load_balancers::{BalancerConfig, BalancerError, FrontDoorConfig};
use super::settings::Settings;
pub use super::table::values::LogLevel;
pub use super::table::{
    AutopilotConfig, BackupConfig, ChecksConfig, DnsConfig, FlapConfig, HttpConfig, JoinConfig,
    LimitsConfig, LogConfig, NodeConfig, RoleConfig, SecurityConfig, TelemetryConfig, UiConfig,
};
use super::tls::{GrpcConfig, RpcTls, TlsListener};

#[derive(Clone, Debug, PartialEq, SendSync)]
pub struct RuntimeConfig {
    /// Development mode: a server that keeps everything in memory and elects itself, whatever
    /// `bootstrap` is.
    pub dev: bool,
    pub node: NodeConfig,
    pub role: RoleConfig,
    pub autopilot: AutopilotConfig,
    pub backup: BackupConfig,
    /// The feature gates that a new cluster has set, by name.
    pub feature_gates: BTreeMap<String, bool>,
    pub network: NetworkConfig,
    pub join: JoinConfig,
    pub rpc_tls: RpcTls,
    pub ca: CaConfig,
    pub audit: AuditConfig,
    /// The key of gossip, 16 or 32 bytes; empty for none.
    pub encrypt: Secret<Vec<u8>>,
    pub http: HttpConfig,
    pub dns: DnsConfig,
    pub limits: LimitsConfig,
    pub checks: ChecksConfig,
    pub flap: FlapConfig,
    pub security: SecurityConfig,
    pub ui: UiConfig,
    pub log: LogConfig,
    pub telemetry: TelemetryConfig,
    pub https: TlsListener,
    pub grpc: GrpcConfig,
    /// The certificates for checks; None to use the system's certificates.
    pub check_tls: Option<TlsFiles>,
    /// The services and checks of files.
    pub declared: Secret<Declarations>,
    pub watches: Secret<Vec<Json>>,
    pub bootstrap_entries: Secret<Vec<Json>>,
    /// The plain ones, which have no table of routes.
    pub load_balancers: Vec<LoadBalancer>,
    pub front_doors: Vec<FrontDoorConfig>,
    pub syncs: Vec<SyncSettings>,
    /// The settings that all this follows from, to show them.
    pub settings: Settings,
}

impl RuntimeConfig {
    /// All load balancers, the plain ones first.
    pub fn balancers(&self) -> Vec<BalancerConfig> {
        let plain = self
            .load_balancers
            .iter()
            .cloned()
            .map(BalancerConfig::Plain);
        plain
            .chain(
                self.front_doors
                    .iter()
                    .cloned()
                    .map(BalancerConfig::FrontDoor),
            )
            .collect()
    }
}

/// How long the certificates of the built-in CA are valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CaConfig {
    pub leaf_ttl: Duration,
    pub root_ttl: Duration,
    /// The id in the trust domain of a new cluster.
    pub cluster_id: Option<uuid::Uuid>,
}
