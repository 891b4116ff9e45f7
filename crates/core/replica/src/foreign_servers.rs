//! Decides whether another server belongs to this cluster, and explains why not. The decision uses
//! the `Hello` messages with which servers introduce themselves to each other.
//!
//! Both servers compare the two messages. So each of them can tell its operator, and the one with
//! old data can stop before it votes or acknowledges anything.

use std::cmp::Ordering;

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_state::cluster_settings::ServerRow;

use crate::fatal::Fatal;
use crate::message::Hello;

/// Why a server does not accept another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional, thiserror::Error)]
pub enum Refusal {
    /// The two servers are in different datacenters.
    #[error("it belongs to datacenter {other:?}, and this server to {own:?}: correct retry_join")]
    Datacenter {
        /// The datacenter of the server that refuses.
        own: String,
        /// The datacenter of the refused server.
        other: String,
    },
    /// The two servers belong to different clusters.
    #[error(
        "it belongs to another cluster, with {other} known servers, and this one to a cluster with \
         {own}: correct retry_join{}", deletion_advice(*own, *other)
    )]
    Cluster {
        /// The number of servers in this server's own cluster.
        own: usize,
        /// The number of known servers in the other server's cluster. The error message compares
        /// the sizes of the two clusters, and suggests deleting data only in the smaller one.
        other: usize,
    },
    /// The cluster was recovered from one server's data, and the refused server has older data.
    #[error(
        "its data is from before the recovery of this cluster: delete its data directory, and it \
         will rejoin"
    )]
    Recovered,
    /// The refused server was started with an outdated copy of its data directory, so it may lack
    /// log entries that it once acknowledged.
    #[error(
        "it runs with an older copy of its data directory, which lacks writes that it \
         acknowledged: delete the directory, and it will rejoin"
    )]
    OldData,
    /// Another server runs with a copy of the same data directory.
    #[error(
        "another server runs at {address} with a copy of the same data directory: stop one of \
         them, delete its directory, and give it a name of its own"
    )]
    Copied {
        /// Two servers run with copies of one data directory, and one of them is refused. This is
        /// the address of the one that keeps running.
        address: String,
    },
    /// A running server has the same name, node ID or address as the refused server.
    #[error(
        "the running server {name:?} at {address} has the same {what}: give the new server \
         another {what}, or stop the running server to replace it"
    )]
    InUse {
        /// The property that the joining server shares with an existing member: "name", "address"
        /// or "node ID".
        what: String,
        /// The name of the existing member with which the joining server conflicts.
        name: String,
        address: String,
    },
    /// An operator has removed the refused server from the cluster.
    #[error(
        "an operator has removed it from the cluster: stop it, delete its data directory, and \
         start it to add it again"
    )]
    Removed,
    /// The refused server's version is too old to read the cluster's data.
    #[error("its version is too old for the data of the cluster: install a later one")]
    OldVersion,
    /// Both servers have data of the same cluster, but their histories diverged after a recovery.
    #[error(
        "its cluster and this server's cluster diverged after a recovery: find out \
         which one has the data that you want, and delete the data directories of the other"
    )]
    Divided,
    /// The server that asks to join has a log from an attempt to form a cluster that was never
    /// completed. That log may be unrelated to this cluster's log.
    #[error(
        "it failed while the cluster was forming, and has no user data: unless it rejoins by \
         itself, delete its data directory"
    )]
    Unformed,
}

/// Returns advice for an operator after two servers of different clusters have met. It suggests
/// deleting data only in the smaller cluster, because clients probably use the larger one.
fn deletion_advice(own_servers: usize, other_servers: usize) -> &'static str {
    match other_servers.cmp(&own_servers) {
        Ordering::Less => " or, if it has no data of value, delete its data directory",
        Ordering::Greater => {
            " or, if this server has no data of value, delete the data directory of this server"
        }
        Ordering::Equal => ". Delete no data before you know which cluster your clients use",
    }
}

impl Refusal {
    /// Creates the refusal for a new server that has the name, address or node ID of a running one.
    pub fn in_use(running: &ServerRow, new: &ServerRow) -> Refusal {
        Refusal::InUse {
            what: running.shares(new).unwrap_or_default().to_owned(),
            name: running.name.to_string(),
            address: running.address.clone(),
        }
    }
}

/// The result of comparing this server's datacenter and cluster with those that another server
/// announces in its `Hello` message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// Nothing shows that this server and the sender of the `Hello` message belong to different
    /// clusters.
    Same,
    /// The other server must not take part in this cluster, for the given reason.
    Refused(Refusal),
    /// After an outage, an operator has rebuilt the cluster without this server, so this server's
    /// data is outdated. This server must stop with the given error.
    ///
    /// The caller does not stop the server if the servers that were left out of the rebuild still
    /// have a leader of their own. Clients may be using those servers, and would lose their
    /// service.
    Outdated(Fatal),
}

/// Decides whether another server belongs to the same cluster as this one, from the `Hello`
/// messages in which the two servers describe themselves.
///
/// `servers` holds the size of this server's cluster, and then the size of the other server's. The
/// sizes are used only for the error message if the clusters differ.
pub(crate) fn compare(own_hello: &Hello, other: &Hello, servers: [usize; 2]) -> Comparison {
    if own_hello.datacenter != other.datacenter {
        return Comparison::Refused(Refusal::Datacenter {
            own: own_hello.datacenter.clone(),
            other: other.datacenter.clone(),
        });
    }
    // A server that does not know its cluster yet sends the nil id. Nothing then shows that the two
    // servers belong to different clusters.
    if own_hello.cluster_id.is_nil() || other.cluster_id.is_nil() {
        return Comparison::Same;
    }
    if own_hello.cluster_id != other.cluster_id {
        let [own_servers, other_servers] = servers;
        return Comparison::Refused(Refusal::Cluster {
            own: own_servers,
            other: other_servers,
        });
    }
    // The last step checks whether either server has outdated data. Skip it if one of them only
    // wants to join the cluster, because that server has no data yet.
    if !own_hello.is_member || !other.is_member {
        return Comparison::Same;
    }
    compare_recoveries(own_hello, other)
}

/// Compares the histories of two members of one cluster. A history has one item for each time that
/// an operator has recovered the cluster from one server's data. A server whose history is a prefix
/// of the other's has missed a recovery, so its data is outdated.
fn compare_recoveries(own_hello: &Hello, other: &Hello) -> Comparison {
    if own_hello.recoveries == other.recoveries {
        Comparison::Same
    } else if own_hello.recoveries.starts_with(&other.recoveries) {
        Comparison::Refused(Refusal::Recovered)
    } else if other.recoveries.starts_with(&own_hello.recoveries) {
        Comparison::Outdated(Fatal::Recovered)
    } else {
        Comparison::Refused(Refusal::Divided)
    }
}

/// Decides which of two server processes may keep running, if one runs on a copy of the other's
/// data directory. If both ran, they could vote twice under one Raft id.
///
/// A process that knows of a leader is preferred, because it is already working in the cluster. If
/// both or neither do, the one with the lower `boot_count` is preferred. That counter is stored in
/// the data directory and rises at each start, so a process that was started from a copy of a
/// running server normally has the higher count.
///
/// # Errors
/// Returns [`Fatal::Copied`] if the other process is preferred, so that this one must stop.
pub(crate) fn compare_copies(own_hello: &Hello, other: &Hello) -> Result<(), Fatal> {
    // Two processes run with copies of one data directory, and the one with the lower rank keeps
    // running. A process that knows of a leader ranks lower, because `false` sorts before `true`.
    // The random process id breaks a tie.
    let rank = |hello: &Hello| (!hello.has_leader, hello.server.boot_count, hello.process);
    if rank(own_hello) < rank(other) {
        return Ok(());
    }
    Err(Fatal::Copied {
        address: other.server.address.clone(),
    })
}

#[cfg(test)]
mod tests {
    use tribune_state::Index;
    use tribune_state::cluster_settings::Recovery;
    use uuid::Uuid;

    use super::*;

    fn hello(datacenter: &str, cluster: u128, recoveries: &[u128]) -> Hello {
        let recovery = |id: &u128| Recovery {
            id: Uuid::from_u128(*id),
            index: Index(1),
        };
        Hello {
            datacenter: datacenter.to_owned(),
            cluster_id: Uuid::from_u128(cluster),
            recoveries: recoveries.iter().map(recovery).collect(),
            is_member: cluster != 0,
            ..Hello::default()
        }
    }

    #[test]
    fn a_server_from_before_a_recovery_is_refused_and_stops() {
        use Comparison::{Outdated, Refused, Same};
        let check = |other: Hello, ours: Comparison, theirs: Comparison| {
            let own_hello = hello("dc1", 1, &[7]);
            assert_eq!(compare(&own_hello, &other, [3, 1]), ours, "{other:?}");
            assert_eq!(compare(&other, &own_hello, [1, 3]), theirs, "{other:?}");
        };
        check(hello("dc1", 1, &[7]), Same, Same);
        check(hello("dc1", 0, &[]), Same, Same);
        check(
            Hello {
                is_member: false,
                ..hello("dc1", 1, &[])
            },
            Same,
            Same,
        );
        let cluster = |own_servers, other| {
            Refused(Refusal::Cluster {
                own: own_servers,
                other,
            })
        };
        check(hello("dc1", 2, &[7]), cluster(3, 1), cluster(1, 3));
        // Two servers were recovered, each alone.
        check(
            hello("dc1", 1, &[8]),
            Refused(Refusal::Divided),
            Refused(Refusal::Divided),
        );
        check(
            hello("dc1", 1, &[]),
            Refused(Refusal::Recovered),
            Outdated(Fatal::Recovered),
        );
        check(
            hello("dc1", 1, &[7, 9]),
            Outdated(Fatal::Recovered),
            Refused(Refusal::Recovered),
        );
        let of = |here: &str, other: &str| {
            Refused(Refusal::Datacenter {
                own: here.to_owned(),
                other: other.to_owned(),
            })
        };
        check(hello("dc2", 1, &[7]), of("dc1", "dc2"), of("dc2", "dc1"));
    }

    #[test]
    fn only_a_server_of_the_smaller_cluster_may_lose_its_data() {
        for (own_servers, other, expected) in [
            (
                3,
                1,
                Some("if it has no data of value, delete its data directory"),
            ),
            (
                1,
                2,
                Some("if this server has no data of value, delete the data directory of this"),
            ),
            (1, 1, None),
            (3, 3, None),
        ] {
            let text = Refusal::Cluster {
                own: own_servers,
                other,
            }
            .to_string();
            assert_eq!(
                text.contains("of value, delete"),
                expected.is_some(),
                "{text}"
            );
            assert!(
                text.contains(expected.unwrap_or("Delete no data")),
                "{text}"
            );
        }
    }
}
