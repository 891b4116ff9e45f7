//! The result of applying an entry.

use serde::{Deserialize, Serialize};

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
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{CheckRow, NodeRow, ServiceRow};
    use crate::codec::hex_lines;
    use crate::ids::{Index, Tenancy};
    use crate::kv::{KvRow, Lock};
    use crate::txn::{MissingKv, TxnResult};

    fn outcomes() -> Vec<Outcome> {
        let id = SessionId(uuid::Uuid::from_u128(7));
        let text = || "t".to_owned();
        let row = KvRow::new(Tenancy::default(), b"k", b"v", 1, Lock::default(), Index(2));
        let missing = MissingKv { key: "k".into(), flags: 1, session: text(), index: Index(2) };
        let results = [
            TxnResult::Kv(row.into()),
            TxnResult::NoKv(missing),
            TxnResult::Node(NodeRow { node: "n".into(), ..NodeRow::default() }.into()),
            TxnResult::Service(ServiceRow { id: "s".into(), ..ServiceRow::default() }.into()),
            TxnResult::Check(CheckRow { id: "c".into(), ..CheckRow::default() }.into()),
        ];
        let txn = |results, errors| {
            Outcome::Txn(Box::new(TxnOutcome { results, uncollected: 0, errors }))
        };
        let refusals = [
            Refusal::InvalidSession(text()),
            Refusal::MissingSession,
            Refusal::MissingNode,
            Refusal::MissingService,
            Refusal::UnknownService { service: text(), check: text() },
            Refusal::OtherNode { other: text(), check: text(), node: text() },
            Refusal::MissingCheckId(text()),
            Refusal::MissingCheck(text()),
            Refusal::CheckNotPassing(text(), text()),
            Refusal::SessionExists(id),
            Refusal::NodeConflict(text()),
            Refusal::Level { have: 1, need: 2 },
            Refusal::UnknownLevel(UnknownLevel { level: 2, known: 1 }),
            Refusal::ResultUnknown,
            Refusal::TooFewServers { running: 1, voters: 2 },
        ];
        [Outcome::Done, Outcome::Flag(true), Outcome::SessionCreated(id)]
            .into_iter()
            .chain(results.map(|result| txn(vec![result], Vec::new())))
            .chain([txn(Vec::new(), vec![(1, text())])])
            .chain(refusals.map(Outcome::Refused))
            .collect()
    }

    /// Snapshots and servers of other versions have these bytes: they must not change.
    #[test]
    fn the_bytes_of_every_variant_stay_the_same() {
        let mut lines = String::new();
        for outcome in outcomes() {
            let bytes = postcard::to_extend(&outcome, Vec::new()).unwrap();
            assert_eq!(postcard::from_bytes(&bytes), Ok(outcome));
            lines.push_str(&hex_lines(&bytes));
        }
        insta::assert_snapshot!(lines, @"
        00
        0101
        021000000000000000000000000000000007
        030100016b0176010002020000
        030101016b010174020000
        03010200016e000000000000000000
        030103001000000000000000000000000000000000000173000000000000020200000000000000
        030104000163000200000000000000000000000000
        03000001010174
        04000174
        0401
        0402
        0403
        040401740174
        0405017401740174
        04060174
        04070174
        040801740174
        04091000000000000000000000000000000007
        040a0174
        040b0102
        040c0201
        040d
        040e0102
        ");
    }
}
