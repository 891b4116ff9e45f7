//! The result of applying an entry.

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

use crate::ids::{Index, SessionId};
use crate::level::UnknownLevel;
use crate::txn::TxnOutcome;

/// The result of one applied command. Variants are appended, never reordered: snapshots and other
/// servers have their numbers.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Outcome {
    Done,
    /// A conditional write: whether its condition held.
    Flag(bool),
    /// A session was created.
    SessionCreated(SessionId),
    /// A transaction's results or errors.
    Txn(Box<TxnOutcome>),
    /// Refused: nothing has changed.
    Refused(Refusal),
    /// A token, policy or similar was written.
    Acl(Box<crate::acl::AclRow>),
    /// A push or an undo has changed so many keys at this index.
    Written {
        index: Index,
        keys: u64,
    },
}

crate::codec::compile_once!(Outcome);

/// Why a command was refused. Variants are appended, never reordered. A released text is never
/// reworded: servers of different versions compare the hashes of refusals.
///
/// Source: transcripts kv/errors, session/basic, catalog/basic for the texts behind them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, DeserializePositional, thiserror::Error)]
pub enum Refusal {
    /// A lock operation names a session that does not exist.
    #[error("invalid session {0:?}")]
    InvalidSession(String),
    /// A lock operation names no session.
    #[error("missing session")]
    MissingSession,
    /// A session or check names a node that is not registered.
    #[error("Missing node registration")]
    MissingNode,
    /// A check names a service that is not registered on its node.
    #[error("Missing service registration")]
    MissingService,
    /// A registration's check names a service that its node does not have.
    #[error("Unknown service ID '{service}' for check ID '{check}'")]
    UnknownService {
        /// The service instance it names.
        service: String,
        check: String,
    },
    /// A registration's check names a node other than the registration.
    #[error("Node '{other}' for check '{check}' doesn't match register request node '{node}'")]
    OtherNode {
        /// The check's node.
        other: String,
        check: String,
        /// The registration's node.
        node: String,
    },
    /// A check has neither an id nor a name.
    #[error(
        "failed inserting check on node {0:?}: failed health check lookup: \
         index error: object is missing a value for this index"
    )]
    MissingCheckId(String),
    /// A session names a check that does not exist.
    #[error("Missing check '{0}' registration")]
    MissingCheck(String),
    /// A session names a check that is critical.
    #[error("Check '{0}' is in {1} state")]
    CheckNotPassing(String, String),
    #[error("session {0} already exists")]
    SessionExists(SessionId),
    /// The node's id or name is in use by another node.
    #[error("{0}")]
    NodeConflict(String),
    /// The command needs a higher level than the cluster has.
    #[error("the cluster's level {have} is below the command's level {need}")]
    Level {
        /// The cluster's level.
        have: u32,
        /// The level the command needs.
        need: u32,
    },
    /// The level is not raised to one that the leader could not apply.
    #[error("the level cannot rise: {0}")]
    UnknownLevel(UnknownLevel),
    /// Another copy of the write came before. This one changes nothing.
    #[error("the write may already be applied: read the data before you repeat it")]
    ResultUnknown,
    /// Without this server, the cluster could not go on.
    #[error(
        "the cluster needs this server: only {running} of the {voters} other voting servers run. \
         Start or add another one first"
    )]
    TooFewServers {
        /// The number of other voters that run.
        running: u32,
        /// The number of other voters.
        voters: u32,
    },
    /// A restore has ended without a change.
    #[error("{0}")]
    Restore(String),
    /// A token, policy or similar is invalid.
    #[error("{0}")]
    Acl(String),
    /// The first management token was made at this index.
    #[error("Permission denied: ACL bootstrap no longer allowed (reset index: {0})")]
    Bootstrapped(u64),
    /// A push or an undo is not possible.
    #[error("{0}")]
    Invalid(String),
    /// Another write is in the way of a push or an undo.
    #[error("{0}")]
    Conflict(String),
    /// The rows are copies of those in this datacenter. The server passes the write on to it.
    #[error("the primary datacenter {0:?} must make this change")]
    NotOwner(String),
}
