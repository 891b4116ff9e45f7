//! The log of a command that serves until it is stopped, such as a load balancer or a proxy.

use std::io::{self, Write as _};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use tribune_client::api::visible;
use tribune_config::runtime::TelemetryConfig;
use tribune_config::{Machine, load, parse_agent_args};
use tribune_log::Log;

use super::Failure;

/// How many messages may wait for standard error. Later ones are dropped.
const WAITING_MESSAGES_MAX: usize = 64;

/// Prints to standard error on a thread of its own, so that a command keeps serving when nobody
/// reads its output.
pub struct BackgroundErrors(SyncSender<String>);

impl BackgroundErrors {
    /// Starts the thread, which ends when the returned value is dropped.
    pub fn start() -> Result<BackgroundErrors, Failure> {
        let (sender, messages) = sync_channel::<String>(WAITING_MESSAGES_MAX);
        let print_all = move || {
            for message in messages {
                let _ = io::stderr().write_all(message.as_bytes());
            }
        };
        let started = thread::Builder::new()
            .name("stderr".to_owned())
            .spawn(print_all);
        started.map_err(|error| Failure::text(format!("cannot start a thread: {error}")))?;
        Ok(BackgroundErrors(sender))
    }

    /// Prints `text` and a line break, without waiting. Control characters are made visible.
    pub fn print(&self, text: &str) {
        let _ = self.0.try_send(format!("{}\n", visible::text(text)));
    }
}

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
