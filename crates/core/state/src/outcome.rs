//! The result of applying one command from the Raft log, and the reasons for refusing a command.

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

use crate::ids::{Index, SessionId};
use crate::level::UnknownLevel;
use crate::txn::TxnOutcome;

/// The result of one applied command. Variants are only appended, never reordered, because their
/// numbers are stored in snapshots and sent to other servers.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Outcome {
    /// The command succeeded, and has nothing to report.
    Done,
    /// The result of a conditional write: true if its condition held.
    Flag(bool),
    /// A session was created.
    SessionCreated(SessionId),
    /// A transaction's results or errors.
    Txn(Box<TxnOutcome>),
    /// The command was refused, and nothing has changed.
    Refused(Refusal),
    /// An ACL object, such as a token or a policy, was written.
    Acl(Box<crate::acl::AclRow>),
    /// A push (a write of many keys) or an undo changed `keys` keys at `index`.
    Written { index: Index, keys: u64 },
}

crate::codec::compile_once!(Outcome);

/// Why a command was refused. New variants go at the end, because the order is part of the
/// encoding. Never reword an error message once it has been released, because servers of different
/// versions compare the hashes of these errors.
///
/// Source: for the wording of the messages, Consul's recorded responses in kv/errors, session/basic
/// and catalog/basic.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, DeserializePositional, thiserror::Error)]
pub enum Refusal {
    /// A lock operation refers to a session that does not exist.
    #[error("invalid session {0:?}")]
    InvalidSession(String),
    /// A lock operation does not specify a session.
    #[error("missing session")]
    MissingSession,
    /// A session or check refers to a node that is not registered.
    #[error("Missing node registration")]
    MissingNode,
    /// A check refers to a service that is not registered on the check's node.
    #[error("Missing service registration")]
    MissingService,
    /// A check in a registration refers to a service instance that the node does not have.
    #[error("Unknown service ID '{service}' for check ID '{check}'")]
    UnknownService {
        /// The id of the service instance that the check refers to.
        service: String,
        check: String,
    },
    /// A check in a registration refers to a different node than the registration does.
    #[error("Node '{other}' for check '{check}' doesn't match register request node '{node}'")]
    OtherNode {
        /// The node name in the offending health check. It differs from the name of the node that
        /// is being registered.
        other: String,
        check: String,
        /// The name of the node that the catalog registration request is for.
        node: String,
    },
    /// A check has neither an id nor a name.
    #[error(
        "failed inserting check on node {0:?}: failed health check lookup: \
         index error: object is missing a value for this index"
    )]
    MissingCheckId(String),
    /// A session refers to a check that does not exist.
    #[error("Missing check '{0}' registration")]
    MissingCheck(String),
    /// A session refers to a check that is critical. The fields are the check's id and status.
    #[error("Check '{0}' is in {1} state")]
    CheckNotPassing(String, String),
    #[error("session {0} already exists")]
    SessionExists(SessionId),
    /// The node's id or name is in use by another node.
    #[error("{0}")]
    NodeConflict(String),
    /// The command needs a newer version of the log format than the cluster may write yet.
    #[error("the cluster's level {have} is below the command's level {need}")]
    Level {
        /// The newest version of the log format that the cluster may write.
        have: u32,
        /// The version of the log format that the command needs.
        need: u32,
    },
    /// The command would upgrade the cluster to a version of the log format that the leader does
    /// not support.
    #[error("the level cannot rise: {0}")]
    UnknownLevel(UnknownLevel),
    /// The write may be a duplicate of an earlier one whose result is no longer stored, so it was
    /// not applied.
    #[error("the write may already be applied: read the data before you repeat it")]
    ResultUnknown,
    /// A server may not leave, because the remaining servers would not have a quorum.
    #[error(
        "the cluster needs this server: only {running} of the {voters} other voting servers run. \
         Start or add another one first"
    )]
    TooFewServers {
        /// The number of voters that are running, not counting the server that wants to leave.
        running: u32,
        /// The number of voters, not counting the server that wants to leave.
        voters: u32,
    },
    /// A restore failed without changing any data.
    #[error("{0}")]
    Restore(String),
    /// An ACL object, such as a token or a policy, is invalid.
    #[error("{0}")]
    Acl(String),
    /// ACLs are already bootstrapped: the first management token was created at this index.
    #[error("Permission denied: ACL bootstrap no longer allowed (reset index: {0})")]
    Bootstrapped(u64),
    /// The command is invalid, for the reason in the message. Several kinds of commands share this
    /// variant, such as bulk writes of keys and writes of prepared queries.
    #[error("{0}")]
    Invalid(String),
    /// A push (a write of many keys) or an undo conflicts with another write.
    #[error("{0}")]
    Conflict(String),
    /// The write would change data that this datacenter only replicates from the named datacenter.
    /// The server normally forwards the write there.
    #[error("the primary datacenter {0:?} must make this change")]
    NotOwner(String),
}
