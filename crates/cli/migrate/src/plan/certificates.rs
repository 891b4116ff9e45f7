//! Whether Tribune accepts the certificates of a datacenter. It is stricter than Consul.

use tribune_certificates::try_certificates;
use tribune_config::{AgentArgs, Machine};

use super::findings::Finding;
use super::old_config::OldConfig;

/// What no server knows about its client agents.
pub(super) fn of_clients(old: &OldConfig) -> Vec<Finding> {
    let has_ca = old
        .rows()
        .any(|(row, _)| row.key.starts_with("tls.") && row.key.contains(".ca_"));
    let mut found = Vec::new();
    if has_ca {
        found.push(Finding::unchecked(
            "The certificates in the files of client agents, and their CAs. Tribune refuses RSA \
             keys below 2048 bits and signatures with SHA-1. `tribune validate` checks the files \
             of one agent.",
        ));
    }
    if old.is_on("auto_encrypt.allow_tls") {
        found.push(Finding::unchecked(
            "auto_encrypt.dns_san on client agents. Tribune leaves wildcards and names with the \
             label `server` out of their next certificates, so HTTPS clients cannot use those.",
        ));
    }
    found
}

/// Tries the certificates in a written configuration file, as `validate` does.
pub(super) fn of_server(path: &str) -> Option<Finding> {
    let args = AgentArgs {
        config_paths: vec![path.to_owned()],
        ..AgentArgs::default()
    };
    // Other faults were reported when the file was written.
    let config = tribune_config::validate(&args, &Machine).ok()?.config;
    match try_certificates(&config) {
        Ok(warning) => Some(Finding::unchecked(format!(
            "The servers' certificates: {}. Run `tribune validate` on each new server.",
            warning?
        ))),
        Err(why) => Some(Finding::change(format!(
            "Tribune's servers cannot use the certificates of Consul's: {why}."
        ))),
    }
}
