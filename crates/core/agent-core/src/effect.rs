//! The actions that the agent's core asks for. The core tracks a node's services and checks, but
//! does no IO. Its caller, the *driver*, carries out these effects in order.

use std::sync::Arc;
use std::time::Duration;

use tribune_state::catalog::{CheckRow, CheckStatus, ServiceRow};
use tribune_state::ids::{CheckId, NodeName, ServiceId};
use tribune_state::{Command, ServiceName};

use crate::check::probe::ProbeRequest;
use crate::error::RequestError;
use crate::input::{RequestId, SeenIndexes};
use crate::restart_state::registration_file::Save;

/// An action that `AgentCore` asks its caller to perform, because it does no IO itself.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Update the services and checks that the agent's HTTP API shows. This is always carried out
    /// before any `Reply` from the same step, so a client that gets a reply can immediately read
    /// its own change.
    Publish(Vec<Change>),
    /// Run a health check's probe, and pass the result back exactly once as `Input::Probed`.
    Probe(Box<ProbeRequest>),
    /// Read another node's services and checks with a blocking query, for an alias check. Pass the
    /// result back as `Input::Followed`.
    Follow(Box<Follow>),
    /// Write to the catalog and report the result. At most one write is under way.
    Propose(Box<Command>),
    /// Read the rows of this node in the catalog.
    ReadCatalog,
    /// Save registrations to disk and report the result. At most one save is under way.
    Persist(Save),
    /// Answer a request.
    Reply(RequestId, Result<(), RequestError>),
    /// Write a line to the log.
    Note(Note),
}

/// A request to read a node's services and health checks from the catalog, for an alias check that
/// mirrors the health of that node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Follow {
    pub check: CheckId,
    /// Identifies the check's current registration, so that a result for an earlier one is dropped.
    pub generation: u64,
    pub node: NodeName,
    /// The catalog indexes at which this node was last read. The new read is a blocking query,
    /// which waits for higher indexes or a timeout.
    pub after: SeenIndexes,
}

/// The new version of a service or check, for the agent's HTTP API to show. It is `None` if the
/// service or check was removed.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Service(ServiceId, Option<Arc<ServiceRow>>),
    Check(CheckId, Option<Arc<CheckRow>>),
}

/// An event that the driver writes to the agent's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// A check has changed its status.
    ///
    /// This event also occurs if a new check's first run fails. The check was critical from the
    /// start, but the log should show why it failed.
    CheckChanged {
        check: CheckId,
        /// The check's service, or the empty id for a check of the node.
        service: ServiceId,
        /// The check's new status.
        status: CheckStatus,
        /// The first line of the check's output.
        reason: String,
    },
    /// A check is flapping. Until it is stable again, its reported status can get worse, but not
    /// better.
    Held {
        check: CheckId,
        /// The check's flapping penalty, which grows with each change of status and decays over
        /// time.
        points: u32,
    },
    /// A check has stopped flapping, so its real status is reported again.
    Released { check: CheckId },
    /// The file in which the agent saves its services and checks has a damaged end, which the agent
    /// has ignored.
    Torn {
        /// How many bytes the agent has skipped at the end of the file in which it saves its
        /// services and checks. They could not be parsed, which happens if a crash interrupts a
        /// write.
        bytes: usize,
    },
    /// A check on disk is no longer valid, and is dropped.
    NotRestored { check: CheckId, why: String },
    /// A check was replaced by another one with the same id.
    CheckReplaced {
        check: CheckId,
        /// A newly registered check has replaced an old check with the same id. This is the id of
        /// the service that the old check belonged to. It is empty if the old check belonged to the
        /// node.
        from: ServiceId,
        /// A check was registered with the same id as an existing check, and has replaced it. This
        /// is the id of the service that the new check belongs to. It is empty if the new check
        /// belongs to the node.
        by: ServiceId,
    },
    /// A check was registered again with another definition.
    CheckRedefined {
        check: CheckId,
        /// The names of the fields that differ. The values are omitted because they may be secret.
        changed: Vec<String>,
    },
    /// The interval of a check is below the minimum.
    IntervalRaised {
        check: CheckId,
        /// The interval in the check's definition.
        configured: Duration,
        /// The interval that the agent uses for this check. It is the shortest one allowed, because
        /// the check's definition asked for an even shorter one.
        every: Duration,
    },
    /// A check's `OutputMaxSize` exceeds the agent's `check_output_max_size`, so the agent's lower
    /// limit is used instead.
    OutputLimitLowered {
        check: CheckId,
        configured_bytes: i64,
        used_bytes: usize,
    },
    /// A check's `DeregisterCriticalServiceAfter` is shorter than the minimum in the agent's
    /// settings. The minimum is used instead, so the service is deregistered later than the check
    /// asks for.
    RemovalDelayed {
        check: CheckId,
        configured: Duration,
        used: Duration,
    },
    /// This check should reach its service through the service's mesh proxy
    /// (`proxy.expose.checks`), but all ports for that purpose are taken. The check connects to the
    /// service directly instead.
    NotExposed { check: CheckId },
    /// A service was removed because this check was critical for longer than its definition allows.
    ServiceRemoved {
        service: ServiceId,
        name: ServiceName,
        check: CheckId,
    },
    /// The catalog has a service or check that is not registered here. The agent removes it.
    NotOurs { id: String },
    /// Another live agent uses this node's name. Nothing is written to the catalog until it is
    /// gone.
    NameTaken {
        /// The address of the agent that is already using this agent's node name.
        address: String,
    },
    /// ACLs have denied a write to the catalog. The string names the service, check or node that
    /// could not be written.
    Denied(String),
    /// The last write to the catalog failed. The agent tries again.
    SyncFailed {
        /// The number of changes to services, checks or the node that are not in the catalog yet.
        waiting: usize,
    },
}

/// Collects the effects that arise during one call of `AgentCore::step`.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    changes: Vec<Change>,
    others: Vec<Effect>,
}

impl Effects {
    pub fn publish(&mut self, change: Change) {
        self.changes.push(change);
    }

    pub fn push(&mut self, effect: Effect) {
        self.others.push(effect);
    }

    /// Takes all collected effects. The changes of services and checks are combined into one
    /// `Effect::Publish`, which comes first.
    pub fn take(&mut self) -> Vec<Effect> {
        let Effects {
            changes,
            mut others,
        } = std::mem::take(self);
        if !changes.is_empty() {
            others.insert(0, Effect::Publish(changes));
        }
        others
    }
}
