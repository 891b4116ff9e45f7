//! The configuration as the agent uses it: typed, merged, and with all defaults. The table has the
//! plain values; this module and `network` compute the others.
//! Invariant: if the findings have no error, the configuration satisfies every rule.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use tribune_agent_core::Declarations;
use tribune_api::decode::{Unknown, from_value};
use tribune_balancer::LoadBalancer;
use tribune_client::tls::TlsFiles;
use tribune_state::Secret;
use tribune_sync::SyncSettings;

use super::environment::Environment;
use super::error::Findings;
pub use super::network::{ListenAddress, NetworkConfig, UnixSockets};
pub use super::rules::audit::{AuditConfig, AuditSink};
pub use super::rules::certificates::CaConfig;
use super::settings::Settings;
pub use super::settings::values::LogLevel;
pub use super::table::{
    AutopilotConfig, BackupConfig, ChecksConfig, DnsConfig, FlapConfig, HttpConfig, JoinConfig,
    LimitsConfig, LogConfig, NodeConfig, RoleConfig, SecurityConfig, TelemetryConfig, UiConfig,
};
use super::tls::{RpcTls, TlsListener};
use super::{network, rules, tls};

#[derive(Clone, Debug, PartialEq)]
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
    /// TLS of the HTTPS listeners.
    pub https: TlsListener,
    /// The certificates for checks; None for those of the system.
    pub check_tls: Option<TlsFiles>,
    /// The services and checks of files.
    pub declared: Secret<Declarations>,
    pub watches: Secret<Vec<Json>>,
    pub load_balancers: Vec<LoadBalancer>,
    pub syncs: Vec<SyncSettings>,
    /// The settings that all this follows from, to show them.
    pub settings: Settings,
}

/// The machine that reads a configuration, which may be for another machine.
#[derive(Clone, Copy)]
pub struct Host<'a> {
    pub environment: &'a dyn Environment,
    /// True if the agent runs on this machine.
    pub is_local: bool,
    /// The addresses of the agent if it runs already. A reload keeps them.
    pub running: Option<&'a NetworkConfig>,
}

impl RuntimeConfig {
    /// Builds the configuration and checks every rule, so that one run reports all mistakes.
    pub fn build(settings: &Settings, host: Host, findings: &mut Findings) -> RuntimeConfig {
        rules::values(settings, findings);
        let rpc_tls = RpcTls::read(settings, findings);
        let mut config = RuntimeConfig {
            dev: settings.is_dev(),
            node: NodeConfig::read(settings),
            role: RoleConfig::read(settings),
            autopilot: AutopilotConfig::read(settings),
            backup: BackupConfig::read(settings),
            feature_gates: rules::feature_gates::read(settings, findings),
            network: network::build(settings, host, findings),
            join: JoinConfig::read(settings),
            ca: rules::certificates::lifetimes(settings, findings),
            audit: rules::audit::read(settings, findings),
            encrypt: Secret::new(rules::encryption_key(settings, findings)),
            http: HttpConfig::read(settings),
            dns: DnsConfig::read(settings),
            limits: LimitsConfig::read(settings),
            checks: ChecksConfig::read(settings),
            flap: FlapConfig::read(settings),
            security: SecurityConfig::read(settings),
            ui: UiConfig::read(settings),
            log: LogConfig::read(settings),
            telemetry: TelemetryConfig::read(settings),
            https: TlsListener::read(settings, "https", findings),
            check_tls: tls::of_checks(settings, &rpc_tls),
            rpc_tls,
            declared: Secret::new(Declarations {
                services: definitions(settings, findings, "service", "services"),
                checks: definitions(settings, findings, "check", "checks"),
            }),
            watches: Secret::new(settings.get("watches")),
            load_balancers: rules::load_balancers(settings, findings),
            syncs: rules::sync::read(settings, findings),
            settings: settings.clone(),
        };
        rules::complete(&mut config, settings, host, findings);
        config
    }
}

/// The services or checks of files, under the singular and the plural key. Reports values of a
/// wrong type; `rules` reports definitions that the agent refuses.
fn definitions<T>(settings: &Settings, findings: &mut Findings, one: &str, several: &str) -> Vec<T>
where
    T: DeserializeOwned + Default,
{
    let mut definitions = Vec::new();
    for json in [one, several].into_iter().flat_map(|key| settings.get::<Vec<Json>>(key)) {
        let definition = json.get("definition").unwrap_or(&json);
        let name = definition.get("Name").and_then(Json::as_str).unwrap_or_default().to_owned();
        match from_value(json, Unknown::Refuse) {
            Ok(definition) => definitions.push(definition),
            Err(error) => findings.rule(format!("{one} {name:?}: {error}")),
        }
    }
    definitions
}
