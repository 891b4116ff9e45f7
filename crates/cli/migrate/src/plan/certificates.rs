//! Checks whether Tribune, which is stricter than Consul, accepts a datacenter's certificates.

use tribune_certificates::try_certificates;
use tribune_config::{AgentArgs, Machine};

use super::findings::Finding;
use super::old_config::OldConfig;

/// Lists what the operator has to check on the client agents, since no server knows their files.
pub(super) fn of_clients(old: &OldConfig) -> Vec<Finding> {
    let has_ca = old
        .rows()
        .any(|(row, _)| row.key.starts_with("tls.") && row.key.contains(".ca_"));
    let mut findings = Vec::new();
    if has_ca {
        findings.push(Finding::unchecked(
            "The certificates in the files of client agents, and their CAs. Tribune refuses RSA \
             keys below 2048 bits and signatures with SHA-1. `tribune validate` checks the files \
             of one agent.",
        ));
    }
    if old.is_on("auto_encrypt.allow_tls") {
        findings.push(Finding::unchecked(
            "auto_encrypt.dns_san on client agents. Tribune leaves wildcards and names with the \
             label `server` out of their next certificates, so HTTPS clients cannot use those.",
        ));
    }
    findings
}

/// Loads the certificates that the generated file at `path` names, as `tribune validate` does.
pub(super) fn of_server(path: &str) -> Option<Finding> {
    let args = AgentArgs {
        config_paths: vec![path.to_owned()],
        ..AgentArgs::default()
    };
    // Errors in the configuration itself were already reported when the file was written.
    let config = tribune_config::validate(&args, &Machine).ok()?.config;
    match try_certificates(&config) {
        Ok(None) => None,
        Ok(Some(warning)) => Some(Finding::unchecked(format!(
            "The servers' certificates: {warning}. Run `tribune validate` on each new server."
        ))),
        Err(error) => Some(Finding::change(format!(
            "Tribune's servers cannot use the certificates of Consul's: {error}."
        ))),
    }
}
