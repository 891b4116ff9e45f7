//! Builds a [`RuntimeConfig`] from the merged settings.
//!
//! Mistakes do not stop the build. They are collected as errors and warnings in `Findings`.
//! Invariant: if the findings have no error, the configuration satisfies every rule.

use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use tribune_agent_core::Declarations;
use tribune_api::decode::{Unknown, from_value};
use tribune_state::Secret;

use super::error::Findings;
use super::runtime::{Host, RuntimeConfig};
use super::settings::Settings;
use super::tls::{GrpcConfig, RpcTls, TlsListener};
use super::{listen_addresses, tls, validation};
use crate::keys_and_defaults;

/// Builds the configuration and checks every rule, so that one run reports all mistakes.
pub fn build(settings: &Settings, host: Host, findings: &mut Findings) -> RuntimeConfig {
    validation::values(settings, findings);
    let rpc_tls = RpcTls::read(settings, findings);
    let get_setting = |key: &str| settings.get(key);
    let https = TlsListener::read(settings, "https", findings);
    let mut config = RuntimeConfig {
        dev: settings.is_dev(),
        node: keys_and_defaults::NodeConfig::read(get_setting),
        role: keys_and_defaults::RoleConfig::read(get_setting),
        autopilot: keys_and_defaults::AutopilotConfig::read(get_setting),
        backup: keys_and_defaults::BackupConfig::read(get_setting),
        feature_gates: validation::feature_gates::read(settings, findings),
        network: listen_addresses::build(settings, host, findings),
        join: keys_and_defaults::JoinConfig::read(get_setting),
        ca: validation::certificates::lifetimes(settings, findings),
        audit: validation::audit::read(settings, findings),
        encrypt: Secret::new(validation::encryption_key(settings, findings)),
        http: keys_and_defaults::HttpConfig::read(get_setting),
        dns: keys_and_defaults::DnsConfig::read(get_setting),
        limits: keys_and_defaults::LimitsConfig::read(get_setting),
        checks: keys_and_defaults::ChecksConfig::read(get_setting),
        flap: keys_and_defaults::FlapConfig::read(get_setting),
        security: keys_and_defaults::SecurityConfig::read(get_setting),
        ui: keys_and_defaults::UiConfig::read(get_setting),
        has_chosen_ui: settings.is_set("ui_config.enabled"),
        log: keys_and_defaults::LogConfig::read(get_setting),
        telemetry: keys_and_defaults::TelemetryConfig::read(get_setting),
        grpc: GrpcConfig::read(settings, &https, findings),
        https,
        check_tls: tls::for_checks(settings, &rpc_tls),
        rpc_tls,
        declared: Secret::new(Declarations {
            services: definitions(settings, findings, "service", "services"),
            checks: definitions(settings, findings, "check", "checks"),
        }),
        watches: Secret::new(settings.get("watches")),
        bootstrap_entries: Secret::new(settings.get("config_entries.bootstrap")),
        // Each `load_balancer` block goes into one of these two lists: into `front_doors` if the
        // balancer has a route table, and into `load_balancers` otherwise. A single call below
        // fills both lists.
        load_balancers: Vec::new(),
        front_doors: Vec::new(),
        syncs: validation::sync::read(settings, findings),
        settings: settings.clone(),
    };
    (config.load_balancers, config.front_doors) =
        validation::load_balancers::read(settings, findings);
    validation::complete(&mut config, settings, host, findings);
    validation::adjusted::warn(&config, findings);
    config
}

/// Decodes the service or check definitions under both the singular and the plural key. Only values
/// of the wrong type are reported here; `validation` reports the definitions that the agent would
/// refuse.
fn definitions<T>(
    settings: &Settings,
    findings: &mut Findings,
    singular: &str,
    plural: &str,
) -> Vec<T>
where
    T: DeserializeOwned + Default,
{
    let mut definitions = Vec::new();
    for json in [singular, plural]
        .into_iter()
        .flat_map(|key| settings.get::<Vec<Json>>(key))
    {
        let name = name_of(&json).to_owned();
        match from_value(json, Unknown::Refuse) {
            Ok(definition) => definitions.push(definition),
            Err(error) => findings.rule(format!("{singular} {name:?}: {error}")),
        }
    }
    definitions
}

/// Returns the name in a service or check definition, or an empty string if it has none. The
/// definition may be nested under the key `definition`.
fn name_of(json: &Json) -> &str {
    let definition = json.get("definition").unwrap_or(json);
    definition
        .get("Name")
        .and_then(Json::as_str)
        .unwrap_or_default()
}
