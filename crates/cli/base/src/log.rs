//! The log of a command that serves until it is stopped, such as a load balancer or a proxy.

use tribune_config::runtime::TelemetryConfig;
use tribune_config::{Machine, load, parse_agent_args};
use tribune_log::Log;

use super::Failure;

/// The log, which tells which instances fail, and the settings of the metrics. Both are set up as
/// for an agent without a configuration.
pub fn install_log(level: &str, is_json: bool) -> Result<(Log, TelemetryConfig), Failure> {
    let failed = |error: String| Failure::text(error);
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
    let args = args.map_err(|error| failed(error.to_string()))?;
    let loaded = load(&args, &Machine).map_err(|error| failed(error.to_string()))?;
    let log = Log::install(&loaded.config.log).map_err(|error| failed(error.to_string()))?;
    Ok((log, loaded.config.telemetry))
}

const TELEMETRY: &str = "telemetry { metrics_prefix = \"tribune\" disable_hostname = true \
                         prometheus_retention_time = \"60s\" }";
