//! The effects that the agent's core requests from its driver, which carries them out in order.

use std::sync::Arc;
use std::time::Duration;

use tribune_state::catalog::{CheckRow, CheckStatus, ServiceRow};
use tribune_state::ids::{CheckId, NodeName, ServiceId};
use tribune_state::{Command, ServiceName};

use crate::check::probe::ProbeRequest;
use crate::error::RequestError;
use crate::input::{RequestId, SeenIndexes};
use crate::registration_file::Save;

/// One action for the driver.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Publish these changes to readers. Comes before the replies of the same step.
    Publish(Vec<Change>),
    /// Run a probe and report its result, exactly once.
    Probe(Box<ProbeRequest>),
    /// Read a node's rows in the catalog once they are newer than `after`, and report them.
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

/// A node to read for an alias check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Follow {
    pub check: CheckId,
    /// Identifies the check's current registration, so that a result for an earlier one is dropped.
    pub generation: u64,
    pub node: NodeName,
    /// The indexes of the last read. The driver waits for newer ones, up to a time limit.
    pub after: SeenIndexes,
}

/// A changed row to publish to readers. The row is `None` if the service or check was removed.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Service(ServiceId, Option<Arc<ServiceRow>>),
    Check(CheckId, Option<Arc<CheckRow>>),
}

/// An event that the driver writes to the agent's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// A check has changed its status, or its first result explains why it is not passing.
    CheckChanged {
        check: CheckId,
        /// The check's service, or the empty id for a check of the node.
        service: ServiceId,
        /// The check's new status.
        status: CheckStatus,
        /// The first line of the check's output.
        reason: String,
    },
    /// A check changes too often and is held at its worse status from now on.
    Held {
        check: CheckId,
        /// The penalty points that flap damping has accumulated for the check.
        points: u32,
    },
    /// A held check has been stable for long enough and is released.
    Released { check: CheckId },
    /// The end of the file of registrations was damaged and is ignored.
    Torn {
        /// The length of the damaged end.
        bytes: usize,
    },
    /// A check on disk is no longer valid, and is dropped.
    NotRestored { check: CheckId, why: String },
    /// A check was replaced by another one with the same id.
    CheckReplaced {
        check: CheckId,
        /// The service that has lost its check, empty for the node.
        from: ServiceId,
        /// The service of the new check. It equals `from` if one definition has the id twice.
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
        /// The interval that the agent uses.
        every: Duration,
    },
    /// The `OutputMaxSize` of a check is above that of the agent.
    OutputLimitLowered {
        check: CheckId,
        configured_bytes: i64,
        used_bytes: usize,
    },
    /// The `DeregisterCriticalServiceAfter` of a check is below the minimum.
    RemovalDelayed {
        check: CheckId,
        configured: Duration,
        used: Duration,
    },
    /// No port is free for this check's listener: the check does not use its proxy.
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
        /// The address of the other agent's node.
        address: String,
    },
    /// The token of this node, service or check may not write it to the catalog.
    Denied(String),
    /// The last write to the catalog failed. The agent tries again.
    SyncFailed {
        /// The number of items that still wait to be written.
        waiting: usize,
    },
}

/// Collects the effects of the current step.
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

    /// Takes all collected effects. The changes for readers come first.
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
