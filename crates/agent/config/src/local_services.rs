//! Converts the agent's configuration into the settings of `tribune_agent_core`, which manages the
//! services and checks that are registered with this agent.

use tribune_agent_core::{CheckDelays, FlapSettings, ProxyPorts, RequestError, Scripts, Settings};
use tribune_state::catalog::NodeRow;

use super::runtime::RuntimeConfig;

/// Returns the settings for this node's services and checks. `seed` seeds all their randomness.
pub fn settings(config: &RuntimeConfig, node: NodeRow, seed: [u8; 32]) -> Settings {
    let checks = &config.checks;
    let flap = &config.flap;
    let scripts = if checks.enable_scripts {
        Scripts::Enabled
    } else if checks.enable_local_scripts {
        Scripts::FilesOnly
    } else {
        Scripts::Disabled
    };
    Settings {
        server: config.role.server,
        scripts,
        flap: flap.enabled.then_some(FlapSettings {
            penalty: flap.penalty,
            half_life: flap.half_life,
            ceiling: flap.ceiling,
            suppress: flap.suppress_threshold,
            reuse: flap.reuse_threshold,
        }),
        check_output_bytes_max: usize::try_from(checks.output_bytes_max).unwrap_or_default(),
        check_delays: CheckDelays {
            first_run: checks.first_run_delay,
            removal: checks.deregister_after_min,
        },
        check_update_interval: checks.update_interval,
        discard_check_output: checks.discard_output,
        sync_interval: checks.sync_interval,
        proxy_ports: ProxyPorts {
            sidecar: config.network.sidecar_ports.clone(),
            expose: config.network.expose_ports.clone(),
        },
        ..Settings::for_node(node, seed)
    }
}

/// Returns the errors that registering the configured services and checks would cause. A check that
/// refers to a service which no file defines yields [`RequestError::NotFound`].
pub fn refusals(config: &RuntimeConfig) -> Vec<RequestError> {
    let node = NodeRow {
        address: config.network.advertise.to_string(),
        ..NodeRow::default()
    };
    // The seed is for the random choices of a running agent. The services and checks are only
    // validated here, so any seed will do.
    let seed = [0; 32];
    tribune_agent_core::refusals(
        settings(config, node, seed),
        config.declared.expose().clone(),
    )
}
