//! The log of a command that serves until it is stopped, such as a load balancer or a proxy.

use tribune_config::runtime::TelemetryConfig;
use tribune_config::{Machine, load, parse_agent_args};
use tribune_log::Log;

use super::Failure;

/// Sets up logging for a command that runs a proxy or load balancer, and returns the log with the
/// telemetry settings. The command has no agent configuration, so both are built from an agent's
/// defaults and the given arguments.
pub fn install_log(level: &str, is_json: bool) -> Result<(Log, TelemetryConfig), Failure> {
    let args = parse_agent_args(
        &[
            "-dev",
            "-log-level",
            level,
            &format!("-log-json={is_json}"),
            "-hcl",
            TELEMETRY,
        ]
        .map(str::to_owned),
    );
    let args = args.map_err(|error| Failure::text(error.to_string()))?;
    let loaded = load(&args, &Machine).map_err(|error| Failure::text(error.to_string()))?;
    let log = Log::install(&loaded.config.log).map_err(|error| Failure::text(error.to_string()))?;
    Ok((log, loaded.config.telemetry))
}

const TELEMETRY: &str = "telemetry { metrics_prefix = \"tribune\" disable_hostname = true \
                         prometheus_retention_time = \"60s\" }";
