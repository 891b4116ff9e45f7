//! The leader's task that replaces the root of the built-in CA halfway through its lifetime, and
//! retires an old root once no certificate depends on it. `tribune-mesh-ca-rotation` makes both
//! decisions.

use tokio::time::sleep;
use tribune_base::clock::Clock;
use tribune_base::task::{Task, boxed};
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{Cluster as _, ClusterError, ClusterStatus as _};
use tribune_mesh_ca_rotation::datacenters::Enrollment;
use tribune_mesh_ca_rotation::holds::Countdown;
use tribune_mesh_ca_rotation::renewal::{self, RootRenewal};
use tribune_mesh_ca_rotation::retirement;
use tribune_pki::built_in::Lifetimes;
use tribune_state::Caller;
use tribune_state::mesh_ca::MeshCa;

use super::{MeshHost as _, ca, ledger};
use crate::Server;

/// The state of the leader's task that renews and retires CA roots. It is reset whenever this
/// server is not the leader.
#[derive(Default)]
struct RootMaintenance {
    /// Adds the datacenters of the WAN pool to a list that the CA keeps. The CA does not retire a
    /// root while a listed datacenter may still need it.
    enrollment: Enrollment,
    /// A replaced CA root must stay trusted until the certificates that it has signed have expired.
    /// This counts down the remaining time for each root. At zero, this datacenter's certificates
    /// do not need the root anymore.
    countdown: Countdown,
    /// Decides when the active root is replaced.
    renewal: RootRenewal,
    /// The datacenters that the last warning listed as not answering. The warning is repeated only
    /// if this list changes.
    reported_silent: Vec<String>,
    /// True if this task has already warned that the CA's stored configuration is invalid.
    has_reported_config: bool,
}

/// Returns the task that renews and retires roots. The task runs until it is dropped.
pub fn run(server: Server) -> Task {
    boxed(async move {
        let clock = Clock::start();
        let mut maintenance = RootMaintenance::default();
        loop {
            let interval = renewal::interval(ca::context(&server, &server.view()));
            sleep(interval).await;
            if !server.status().is_leader {
                maintenance = RootMaintenance::default();
            } else if let Err(error) = maintenance.step(&server, clock).await {
                tracing::debug!(%error, "cannot change the roots of the built-in CA");
            }
        }
    })
}

/// Returns the datacenters that must report which CA roots they still use before the primary can
/// retire an old root.
pub(crate) fn awaited_datacenters(server: &Server) -> Vec<String> {
    retirement::awaited_datacenters(
        ca::context(server, &server.view()),
        &server.wan_datacenters(),
    )
}

impl RootMaintenance {
    /// Runs one round of CA maintenance:
    ///
    /// 1. Adds newly discovered datacenters to the CA's list of datacenters, so that no root is
    ///    retired while they need it. Also updates how much longer each root must stay trusted.
    /// 2. Retires the roots that no certificate needs anymore.
    /// 3. Replaces the active root if it is old enough to be renewed.
    async fn step(&mut self, server: &Server, clock: Clock) -> Result<(), ClusterError> {
        let view = server.view();
        self.report_invalid_config(view.mesh_ca(), server.mesh().settings.lifetimes);
        let context = ca::context(server, &view);
        let mut commands = self.enrollment.step(context, &server.wan_datacenters());
        commands.extend(self.countdown.step(context, clock.now()));
        ledger::write(server, commands).await?;
        self.retire_roots(server).await?;

        let is_renewal_due = self
            .renewal
            .is_due(ca::context(server, &server.view()), clock.now());
        if !is_renewal_due {
            return Ok(());
        }
        let outcome = server.call(ServerCall::RotateRoot, Caller::Server).await?;
        if let CallOutcome::Failed(reason) = outcome {
            tracing::warn!("cannot replace the root of the built-in CA: {reason}");
        }
        Ok(())
    }

    fn report_invalid_config(&mut self, stored: &MeshCa, file_lifetimes: Lifetimes) {
        let checked = ca::check_stored(stored, file_lifetimes);
        if let Err(error) = &checked
            && !self.has_reported_config
        {
            tracing::warn!("the built-in CA signs with its default settings: {error}");
        }
        self.has_reported_config = checked.is_err();
    }

    /// Asks the other datacenters which roots they still need, and retires those that nobody needs.
    async fn retire_roots(&mut self, server: &Server) -> Result<(), ClusterError> {
        let wan = server.wan_datacenters();
        let asked = retirement::datacenters_to_ask(ca::context(server, &server.view()), &wan);
        let reports = ledger::survey(server, asked.clone()).await?;
        let mut decision = retirement::decide(ca::context(server, &server.view()), &wan, &reports);
        // `decision.silent` lists the datacenters that have not reported which CA roots they use,
        // and a warning about them is logged below. The state may have changed while we waited for
        // the reports, so the list may include a datacenter that we never asked. Leave such a
        // datacenter out of the warning.
        decision.silent.retain(|name| asked.contains(name));
        if !decision.silent.is_empty() && decision.silent != self.reported_silent {
            tracing::warn!(
                datacenters = decision.silent.join(", "),
                "an old root of the built-in CA stays trusted until these datacenters answer: \
                 remove one that is lost with `tribune operator remove-datacenter`"
            );
        }
        self.reported_silent = decision.silent;
        let count = decision.commands.len();
        ledger::write(server, decision.commands).await?;
        if count > 0 {
            tracing::info!(
                count,
                "the built-in CA has retired roots that no certificate needs"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tribune_fixtures::log::TestLog;
    use tribune_state::Secret;

    use super::*;

    #[test]
    fn an_invalid_configuration_is_reported_once_until_it_is_fixed() {
        let valid = r#"{"LeafCertTTL": "2h"}"#;
        let invalid = r#"{"LeafCertTTL": "soon"}"#;
        let (log, _guard) = TestLog::start();
        let mut maintenance = RootMaintenance::default();

        for (config, warnings_so_far) in [
            (valid, 0),
            (invalid, 1),
            (invalid, 1),
            (valid, 1),
            (invalid, 2),
        ] {
            let stored = MeshCa {
                config: Some(Secret::new(config.to_owned())),
                ..MeshCa::default()
            };
            maintenance.report_invalid_config(&stored, Lifetimes::default());
            assert_eq!(log.with("WARN").len(), warnings_so_far, "{config}");
        }

        for warning in log.with("WARN") {
            assert!(warning.contains("'LeafCertTTL'"), "{warning}");
            assert!(
                warning.contains("tribune connect ca set-config"),
                "{warning}"
            );
        }
    }
}
