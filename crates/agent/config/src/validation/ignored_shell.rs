//! Warns about checks that set `shell`, both in configuration files and in the HTTP API. Consul
//! documents that key as the shell in which a Docker check runs, whereas Tribune runs the check's
//! `args` directly.

use tribune_agent_core::Declarations;
use tribune_api::agent::{CheckRegistration, ServiceDefinition};

use crate::error::Findings;

const IGNORED_SHELL: &str = "shell has no effect, because the agent runs args directly. Remove it, \
    and if the command needs a shell, write args = [\"/bin/sh\", \"-c\", \"COMMAND\"]";

/// Returns a warning if the check sets `shell`.
pub fn of_check(check: &CheckRegistration) -> Option<String> {
    if check.shell.is_empty() {
        return None;
    }
    let name = if check.id.is_empty() {
        &check.name
    } else {
        &check.id
    };
    Some(format!("check {name:?}: {IGNORED_SHELL}"))
}

/// Returns a warning if a check of the service, or of its sidecar, sets `shell`.
pub fn of_service(service: &ServiceDefinition) -> Option<String> {
    let name = &service.name;
    has_check_with_shell(service).then(|| format!("a check of service {name:?}: {IGNORED_SHELL}"))
}

pub(super) fn warn(declared: &Declarations, findings: &mut Findings) {
    let of_checks = declared.checks.iter().filter_map(of_check);
    let services = declared.services.iter();
    let of_services = services.filter_map(|service| of_service(&service.definition));
    for warning in of_checks.chain(of_services) {
        findings.warn(warning);
    }
}

fn has_check_with_shell(service: &ServiceDefinition) -> bool {
    let mut checks = service.check.iter().chain(service.checks.iter().flatten());
    if checks.any(|check| !check.shell.is_empty()) {
        return true;
    }
    service
        .connect
        .as_ref()
        .and_then(|connect| connect.sidecar_service.as_deref())
        .is_some_and(has_check_with_shell)
}
