//! The errors that stop a replica.

use tribune_state::NodeName;
use tribune_state::level::UnknownLevel;

use crate::cluster_identity::ClusterId;

/// Why the process must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// An entry cannot be decoded: the log is damaged, or a newer version wrote it.
    #[error(
        "entry {index} of the log cannot be decoded: {why}. Start the version that this server ran \
         before, or restore the data directory from a copy. If the cluster has other servers, you \
         can also delete the directory, and this server copies their data"
    )]
    Entry {
        /// The index of the log entry that cannot be decoded.
        index: u64,
        why: String,
    },
    /// A committed entry needs a newer version of the program.
    #[error("committed entry {index} raises the level: {why}: run the later version that wrote it")]
    Level {
        /// The log index of the entry that switches the cluster to a newer data format.
        index: u64,
        /// The version of the data format that the entry requires, and the newest one that this
        /// program supports.
        why: UnknownLevel,
    },
    /// The cluster was recovered from another server's data, so this server's data is obsolete.
    #[error(
        "the cluster was recovered from the data of another server, and this one has older data: \
         delete the data directory and start this server again, and it joins"
    )]
    Recovered,
    /// This server's cluster is new and has no user data, and the gossip pool contains an
    /// established cluster. The server must restart to join that cluster.
    #[error(
        "this server leads a new cluster without any user data, and server {name:?} belongs to \
         another one: the log of the new one stays in the data directory, as log.former-*. This \
         server has to restart and join the other cluster"
    )]
    GivesWay {
        /// The name of a server in the established cluster that this server must join.
        name: NodeName,
        cluster: ClusterId,
    },
    /// This server has lost entries that it acknowledged.
    #[error(
        "this server runs with an older copy of its data directory: writes that it acknowledged \
         are missing, so it must not vote any more. Delete the directory and start this server \
         again, and it copies the data of the others"
    )]
    OldData,
    /// Another server runs with a copy of this server's data directory.
    #[error(
        "the server at {address} runs with a copy of this data directory: if this is to be an \
         additional server, delete the directory, and start it with a name of its own"
    )]
    Copied {
        /// The address of the other server.
        address: String,
    },
    /// This server's state differs from that of the other servers after the same entry.
    #[error(
        "the state after entry {index} differs from that of the other servers: start this server \
         again. If this happens again, restart the leader, and if that does not help, delete this \
         data directory, and this server copies the data of the others"
    )]
    StateDiffers {
        /// The index of the entry.
        index: u64,
    },
    /// The `raft` crate returned an error. This only happens if its state is corrupt.
    #[error("consensus failed: {0}")]
    Consensus(String),
}
