//! The jobs with which an agent tests what it depends on, so that it can report a fault before a
//! request runs into it. Other jobs report their outcomes where they run. See ADR 44.

mod clock;
mod disk;
mod joining;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tribune_http_api::Api;

pub use self::disk::keep_testing_data_dir;
use crate::run::spawn_until;

/// Starts the jobs that this agent's role and configuration call for.
pub fn spawn(api: &Api, shutdown: &CancellationToken, tasks: &mut JoinSet<()>) {
    let config = &api.config;
    let outcomes = &api.monitoring.outcomes;
    // Servers compare their clocks as part of the diagnosis, which can also blame the leader's.
    if !config.role.server {
        let comparisons = clock::keep_comparing(api.cluster.clone(), outcomes.clone());
        spawn_until(shutdown, tasks, comparisons);
    }
    if !config.join.agents.is_empty() {
        let joins = joining::report(api.membership.lan.clone(), outcomes.clone());
        spawn_until(shutdown, tasks, joins);
    }
    if let Some(path) = &config.log.file {
        let log = api.monitoring.log.clone();
        let tests = disk::keep_testing_log_file(log, path.clone(), outcomes.clone());
        spawn_until(shutdown, tasks, tests);
    }
    api.security.audit.report_to(outcomes);
}
