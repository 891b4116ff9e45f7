//! A health check that is registered with this agent: its definition, its state, and the row that
//! the HTTP API and the catalog show. A probe is one run of a check. `run.rs` decides when it runs.

pub(crate) mod alias;
pub(crate) mod expose;
pub(crate) mod flap;
pub(crate) mod history;
pub(crate) mod inherit;
pub(crate) mod listeners;
pub(crate) mod plan;
pub(crate) mod probe;
pub(crate) mod remote_alias;
pub(crate) mod run;
pub(crate) mod table;
pub(crate) mod thresholds;
pub(crate) mod ttl;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tribune_api::agent::CheckDefinition;
use tribune_state::Caller;
use tribune_state::catalog::{CheckRow, CheckStatus};
use tribune_state::ids::ServiceId;

use crate::check::expose::Listener;
use crate::check::flap::Flap;
use crate::check::history::History;
use crate::check::plan::{CheckPlan, Run};
use crate::check::thresholds::Streak;
use crate::service::Service;

/// A registered check.
#[derive(Clone, Debug)]
pub(crate) struct Check {
    pub persisted: PersistedCheck,
    /// What the check runs and when, as derived from its definition.
    pub plan: CheckPlan,
    /// A number that is unique to this registration of the check. Each probe carries it, so that a
    /// late result is dropped if the check was replaced in the meantime.
    pub generation: u64,
    /// The status according to the check's results. Clients see the status in `row`, which is the
    /// same unless the check is flapping. Flap damping then keeps `row` at the worse status.
    pub judged: CheckStatus,
    /// Counts equal results in a row, because a change of status may require several.
    pub streak: Streak,
    pub stage: Stage,
    /// The timing and result of the last run, and how often the status has changed.
    pub history: History,
    /// Tracks whether the check is flapping, which means that its status keeps changing.
    pub flap: Flap,
    /// True once `deregister_critical_service_after` is over: if the next run fails, the service is
    /// removed.
    pub is_last_chance: bool,
    /// True if a configuration file declares the check. Its definition is then not saved to disk.
    pub is_declared: bool,
    /// With `proxy.expose.checks`, a service is health-checked through its mesh proxy. In that
    /// case, this is the listener that the proxy opens for this check, and that the agent probes
    /// instead of the service.
    pub listener: Option<Listener>,
    /// The check as the agent's HTTP API shows it, and as it is written to the catalog.
    pub row: Arc<CheckRow>,
}

/// A check's definition and what it belongs to, as saved on disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PersistedCheck {
    pub definition: CheckDefinition,
    /// The check's service, or the empty id for a check of the node.
    pub service: ServiceId,
    /// True if the check was registered as part of its service's definition.
    pub within_service: bool,
    /// True for the check that puts its service or node into maintenance.
    pub maintenance: bool,
    /// The ACL token with which the check is written to the catalog. `Caller::Anonymous` means that
    /// the check has no token of its own. It then uses the token of its service, or else one from
    /// the agent's configuration.
    #[serde(default, skip_serializing_if = "Caller::is_anonymous")]
    pub token: Caller,
}

/// The phase of a check that runs probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The check has not run yet.
    New,
    /// A check that is defined with only an interval tests whether its service's port accepts
    /// connections. It starts in this phase, in which the service may not be listening yet. So the
    /// check is retried rapidly, and failures do not deregister the service. The phase ends with
    /// the first success, or after one interval.
    Starting {
        /// Until this time, a failed run of the check is retried rapidly, because the service may
        /// still be starting. After that, the check runs at its normal interval.
        until: Duration,
    },
    /// The check runs at its configured interval.
    Steady,
}

impl Check {
    /// True if the check's definition gives an interval, but no URL, address or script. Such a
    /// check tests whether its service's own port accepts connections. To notice quickly that a new
    /// service is up, it is retried rapidly until it succeeds or its first interval has passed.
    pub fn is_eager(&self) -> bool {
        matches!(&self.plan.run, Run::Probe(probe) if probe.eager)
    }

    /// How long the check may be critical before its service is removed. `None` means never.
    pub fn remove_after(&self) -> Option<Duration> {
        let is_node_check = self.persisted.service.is_empty();
        if is_node_check {
            return None;
        }
        self.plan.remove_after
    }

    /// Copies the service's name and tags into the check's catalog row. As in Consul, this happens
    /// only when the check is registered, so a later change of the service leaves the old values
    /// there.
    ///
    /// Source: Consul's behaviour, as recorded in transcripts/random/agent2, random/agent4.
    pub fn name_service(&mut self, service: &Service) {
        let row = Arc::make_mut(&mut self.row);
        row.service_name = service.row.service.clone();
        row.service_tags.clone_from(&service.row.tags);
    }

    /// True if the catalog's row equals the local row. The fields copied from the service are
    /// ignored, and so is the output if `ignores_output` is set.
    pub fn is_synced(&self, in_catalog: &CheckRow, ignores_output: bool) -> bool {
        let mut desired = self.row.as_ref().clone();
        desired.node = in_catalog.node.clone();
        desired.create_index = in_catalog.create_index;
        desired.modify_index = in_catalog.modify_index;
        desired.service_name = in_catalog.service_name.clone();
        desired.service_tags.clone_from(&in_catalog.service_tags);
        if ignores_output {
            desired.output.clone_from(&in_catalog.output);
        }
        desired == *in_catalog
    }
}
