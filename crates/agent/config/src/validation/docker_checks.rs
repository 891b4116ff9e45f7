//! Warns about Docker checks that set `shell`. Consul documents that key as the shell in which the
//! check runs, whereas Tribune runs the check's `args` directly.

use tribune_agent_core::Declarations;
use tribune_api::agent::ServiceDefinition;

use crate::error::Findings;

const IGNORED_SHELL: &str = "shell has no effect, because the agent runs args directly. Remove it, \
    and if the command needs a shell, write args = [\"/bin/sh\", \"-c\", \"COMMAND\"]";

pub(super) fn warn_of_shells(declared: &Declarations, findings: &mut Findings) {
    for check in &declared.checks {
        if check.docker_container_id.is_empty() || check.shell.is_empty() {
            continue;
        }
        let name = if check.id.is_empty() {
            &check.name
        } else {
            &check.id
        };
        findings.warn(format!("check {name:?}: {IGNORED_SHELL}"));
    }
    for service in &declared.services {
        if has_check_with_shell(&service.definition) {
            let name = &service.definition.name;
            findings.warn(format!("a check of service {name:?}: {IGNORED_SHELL}"));
        }
    }
}

/// Whether a Docker check of the service, or of its sidecar, sets `shell`.
fn has_check_with_shell(service: &ServiceDefinition) -> bool {
    let mut checks = service.check.iter().chain(service.checks.iter().flatten());
    if checks.any(|check| !check.docker_container_id.is_empty() && !check.shell.is_empty()) {
        return true;
    }
    service
        .connect
        .as_ref()
        .and_then(|connect| connect.sidecar_service.as_deref())
        .is_some_and(has_check_with_shell)
}
