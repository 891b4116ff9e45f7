//! The agent's configuration: reads arguments and files into a [`RuntimeConfig`]. The crate also
//! parses ACL policies (`acl_policy_parser`), which are written in HCL or JSON too.
//!
//! To add a key, add a row to a file in `keys_and_defaults/`, which explains the parts of a row. An
//! example is `session_ttl_min "session_ttl_min" Duration "10s" : "The shortest TTL.";`.
//! Then read `config.limits.session_ttl_min` where you need the value. If the value depends on
//! others, or has a rule of its own, add lines to `validation` too.
//!
//! Later sources override earlier ones: defaults, `-dev` defaults, flags that hold lists, files in
//! the order of the command line, other flags, `-hcl` fragments.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod acl_policy_parser;
mod address_templates;
mod build;
mod definitions;
pub mod display;
pub mod environment;
pub mod error;
pub mod flags;
mod gossip_pool;
pub mod hcl;
pub mod in_place;
pub mod json;
pub mod keys_and_defaults;
mod listen_addresses;
mod local_services;
pub mod runtime;
pub mod settings;
mod sources;
mod tls;
mod type_check;
pub mod validation;
pub mod value;

use serde_json::Value as Json;
use tribune_balancer_core::LoadBalancer;

pub use self::environment::{Environment, Machine};
use self::error::Findings;
pub use self::error::{ConfigError, ConfigErrors};
pub use self::flags::{AgentArgs, parse_agent_args};
pub use self::gossip_pool::GossipPool;
pub use self::listen_addresses::cloud::{CloudJoin, CloudJoinError, Provider};
pub use self::local_services::settings as local_service_settings;
pub use self::runtime::RuntimeConfig;
use self::runtime::{FrontDoorConfig, Host};
use self::settings::Settings;
pub use self::tls::{RpcTls, TlsListener, TlsSettingsError, provider as tls_provider};
pub use self::validation::hardened::open_parts;

/// A configuration that has passed validation, with its warnings.
#[derive(Clone, Debug, PartialEq)]
pub struct Loaded {
    pub config: RuntimeConfig,
    /// Warnings for the user, in the order of reading.
    pub warnings: Vec<String>,
    /// Informational messages about the configuration, such as how many servers it expects. The
    /// agent logs them at the info level. [`validate`] moves them to `warnings`, because Consul's
    /// `validate` prints them among its warnings.
    pub remarks: Vec<String>,
    /// Keys that the configuration sets, but that have no effect in this release of Tribune.
    pub unused: Vec<String>,
    /// The merged settings, kept so that a reload can find out which keys have changed.
    pub settings: Settings,
}

/// What the files that [`validate_any`] has accepted are meant for.
#[derive(Debug)]
pub enum Validated {
    Agent(Box<Loaded>),
    /// The files contain nothing but `load_balancer` blocks, as for `tribune lb`.
    Balancers {
        plain: Vec<LoadBalancer>,
        front_doors: Vec<FrontDoorConfig>,
        warnings: Vec<String>,
    },
}

/// Loads the configuration of the `agent` command, for the machine that it runs on.
///
/// # Errors
/// Returns every mistake in the configuration.
pub fn load(args: &AgentArgs, environment: &dyn Environment) -> Result<Loaded, ConfigErrors> {
    let host = Host {
        environment,
        is_local: true,
        running: None,
    };
    load_for(args, host)
}

/// Expands the templates in an address, such as `{{ GetPrivateIP }}`, for this machine.
///
/// # Errors
/// If a template is invalid.
pub fn expand_address(text: &str) -> Result<String, Box<dyn std::error::Error>> {
    Ok(address_templates::expand(text, &Machine.addresses())?.text)
}

/// Loads an agent's configuration in order to check it. The files may be meant for another machine.
///
/// # Errors
/// Returns every mistake in the configuration.
pub fn validate(args: &AgentArgs, environment: &dyn Environment) -> Result<Loaded, ConfigErrors> {
    let (settings, findings) = read_sources(args, environment)?;
    validate_agent(settings, findings, environment)
}

/// Like [`validate`], for files that may be meant for `tribune lb` instead of an agent.
///
/// # Errors
/// Returns every mistake in the configuration.
pub fn validate_any(
    args: &AgentArgs,
    environment: &dyn Environment,
) -> Result<Validated, ConfigErrors> {
    let (settings, mut findings) = read_sources(args, environment)?;
    let keys: Vec<_> = settings.rows().map(|(row, _)| row.key).collect();
    if keys == ["load_balancer"] {
        let (plain, front_doors) = validation::load_balancers::read(&settings, &mut findings);
        return Ok(Validated::Balancers {
            plain,
            front_doors,
            warnings: findings.finish()?,
        });
    }
    let loaded = validate_agent(settings, findings, environment)?;
    Ok(Validated::Agent(Box::new(loaded)))
}

fn validate_agent(
    settings: Settings,
    findings: Findings,
    environment: &dyn Environment,
) -> Result<Loaded, ConfigErrors> {
    let host = Host {
        environment,
        is_local: false,
        running: None,
    };
    let mut loaded = build_for(settings, findings, host)?;
    loaded.warnings.append(&mut loaded.remarks);
    if !loaded.unused.is_empty() {
        let keys = loaded.unused.join(", ");
        loaded.warnings.push(format!(
            "these settings have no effect in this release: {keys}"
        ));
    }
    Ok(loaded)
}

/// Returns the services that the configuration files define, with the field names of the HTTP API.
/// The agent validates them later, when they are registered.
///
/// # Errors
/// If a file cannot be read, or has unknown keys or values of a wrong type.
pub fn services(
    args: &AgentArgs,
    environment: &dyn Environment,
) -> Result<Vec<Json>, ConfigErrors> {
    let mut findings = Findings::default();
    let settings = sources::read(args, environment, &mut findings);
    findings.finish()?;
    let services = ["service", "services"]
        .into_iter()
        .flat_map(|key| settings.get::<Vec<Json>>(key));
    Ok(services
        .filter_map(|mut service| service.get_mut("definition").map(Json::take))
        .collect())
}

/// Reads only the `load_balancer` blocks, for `tribune lb`. The files may be an agent's own
/// configuration files.
///
/// # Errors
/// If a file cannot be read, or has unknown keys or values of a wrong type.
pub fn load_balancer_blocks(
    args: &AgentArgs,
    environment: &dyn Environment,
) -> Result<Vec<Json>, ConfigErrors> {
    let mut findings = Findings::default();
    let settings = sources::read(args, environment, &mut findings);
    findings.finish()?;
    Ok(settings.get("load_balancer"))
}

/// The result of a reload.
#[derive(Clone, Debug, PartialEq)]
pub struct Reloaded {
    /// The configuration that is now in force. Reloadable keys have their new values, and all other
    /// keys keep their old ones.
    pub loaded: Loaded,
    /// The keys whose new value takes effect only after a restart.
    pub need_restart: Vec<&'static str>,
}

/// Reads the configuration of a running agent again.
///
/// # Errors
/// Returns every mistake in the configuration.
pub fn reload(
    args: &AgentArgs,
    environment: &dyn Environment,
    running: &Loaded,
) -> Result<Reloaded, ConfigErrors> {
    let host = Host {
        environment,
        is_local: true,
        running: Some(&running.config.network),
    };
    let mut loaded = load_for(args, host)?;
    // Rebuild the configuration with the running values of the settings that need a restart.
    let need_restart = loaded.settings.keep_what_needs_a_restart(&running.settings);
    let mut findings = Findings::default();
    loaded.config = build::build(&loaded.settings, host, &mut findings);
    // Only the errors of the rebuilt configuration matter, because `load_for` has already collected
    // the warnings.
    findings.finish()?;
    Ok(Reloaded {
        loaded,
        need_restart,
    })
}

/// Reads and merges all sources, and builds the configuration for `host`.
fn load_for(args: &AgentArgs, host: Host) -> Result<Loaded, ConfigErrors> {
    let (settings, findings) = read_sources(args, host.environment)?;
    build_for(settings, findings, host)
}

/// Reads and merges all sources. It fails only if one is unreadable. Other mistakes stay in the
/// `Findings`, so that the user sees all mistakes at once.
fn read_sources(
    args: &AgentArgs,
    environment: &dyn Environment,
) -> Result<(Settings, Findings), ConfigErrors> {
    let mut findings = Findings::default();
    let settings = sources::read(args, environment, &mut findings);
    let has_unreadable_source = findings
        .errors
        .iter()
        .any(|error| matches!(error, ConfigError::Source(_)));
    if has_unreadable_source {
        return Err(ConfigErrors(findings.errors));
    }
    Ok((settings, findings))
}

/// Builds an agent's configuration for `host`.
fn build_for(
    mut settings: Settings,
    mut findings: Findings,
    host: Host,
) -> Result<Loaded, ConfigErrors> {
    findings.warnings.extend(settings.resolve_aliases());
    in_place::imply_settings(&mut settings, host.environment);
    // Set the values that `hardened` implies, and report the settings that contradict them.
    validation::hardened::require(&mut settings, &mut findings);
    listen_addresses::expand_joins(&mut settings, host, &mut findings);
    let config = build::build(&settings, host, &mut findings);
    let remarks = std::mem::take(&mut findings.remarks);
    let warnings = findings.finish()?;

    // Collect the keys that are set but that Tribune does not implement, in order to warn about
    // them. Skip a key whose value is empty, is the default or turns a port off, because ignoring
    // that value does no harm.
    let unused = settings
        .rows()
        .filter(|(row, value)| !row.used && row.asks_for_change(value))
        .map(|(row, _)| row.key.to_owned())
        .collect();
    Ok(Loaded {
        config,
        warnings,
        remarks,
        unused,
        settings,
    })
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
