//! Why the cluster has no leader, as far as a server knows, and what its operator can do.

use std::fmt;

use tribune_state::NodeName;

use crate::bootstrap::Obstacle;
use crate::foreign_servers::Refusal;

/// Why there is no leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoLeaderCause {
    /// Too few voters answer.
    Missing(MissingVoters),
    /// An election is under way.
    Electing,
    /// The cluster does not accept this server.
    Refused(Refusal),
    /// This server has no data, but must not start a new cluster because one may already exist.
    Obstacle(Obstacle),
    /// No server has `bootstrap_expect` set.
    NoExpectation,
    /// This server has no data, and its `bootstrap_expect` differs from that of other servers.
    Expectations {
        /// This server's `bootstrap_expect`.
        own: u32,
        /// The name and the `bootstrap_expect` of each other server.
        others: Vec<(NodeName, u32)>,
    },
    /// Fewer servers have been found than `bootstrap_expect` requires.
    TooFew {
        /// The number of servers that this server's `bootstrap_expect` requires.
        expected: u32,
        /// The names of the servers that have been found.
        found: Vec<String>,
    },
}

/// The voters that are unavailable when too few remain for a majority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingVoters {
    /// The name of this server.
    pub own: String,
    /// The names and addresses of the voters that do not answer. They are not known to have lost
    /// their data, so restarting them may restore the majority.
    pub silent: Vec<(String, String)>,
    /// The names of the voters that send no Raft messages, although gossip shows them as alive.
    /// They are also listed in `silent`. A voter that announces by gossip that its data directory
    /// is empty is not included.
    pub gossiping: Vec<String>,
    /// The names of the running voters that cannot write to disk, and therefore cannot vote.
    pub unwritable: Vec<String>,
    /// The names of the running voters that have lost their data.
    pub empty: Vec<String>,
    /// The total number of voters.
    pub voters: usize,
}

impl fmt::Display for NoLeaderCause {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoLeaderCause::Missing(missing) => missing.fmt(out),
            NoLeaderCause::Electing => out.write_str("an election is under way"),
            NoLeaderCause::Refused(refusal) => {
                write!(out, "the cluster refuses this server: {refusal}")
            }
            NoLeaderCause::Obstacle(Obstacle::Joining) => out.write_str(
                "this server has no data, and no other agent has answered yet: check retry_join, \
                 the network, and that all agents have the same encrypt key",
            ),
            NoLeaderCause::Obstacle(Obstacle::HasLeader(name)) => write!(
                out,
                "server {name:?} has data and a leader, which will add this server shortly. If \
                 that takes longer, the log of the leader says why"
            ),
            NoLeaderCause::Obstacle(Obstacle::HasData {
                name,
                is_alive: true,
            }) => write!(
                out,
                "server {name:?} has data but no majority: start its other servers again, or stop \
                 it and run `tribune recover` there. This server has no data, and will then join it"
            ),
            NoLeaderCause::Obstacle(Obstacle::HasData {
                name,
                is_alive: false,
            }) => write!(
                out,
                "server {name:?} has data and does not answer: start it again. If its data is \
                 lost, run `tribune force-leave {name}`, and the servers without data start a new \
                 cluster"
            ),
            NoLeaderCause::Obstacle(Obstacle::Unknown(name)) => write!(
                out,
                "server {name:?} is in the gossip pool, but this server cannot reach its server \
                 port: check the firewall between them, and that their TLS certificates are from \
                 the same CA"
            ),
            NoLeaderCause::NoExpectation => out.write_str(
                "bootstrap_expect is not set on any server: set it to the number of servers, such \
                 as 3, on all of them, or join the servers of a cluster with retry_join",
            ),
            NoLeaderCause::Expectations {
                own: own_expect,
                others,
            } => {
                write!(
                    out,
                    "the servers have different values of bootstrap_expect: {own_expect} here"
                )?;
                for (name, expected) in others {
                    write!(out, ", {expected} on {name:?}")?;
                }
                out.write_str(". Set the same number on all of them, and start them again")
            }
            NoLeaderCause::TooFew { expected, found } => write!(
                out,
                "only {} of {expected} servers are here ({}), and bootstrap_expect is {expected}: \
                 start the others, and check their retry_join, datacenter and encrypt key",
                found.len(),
                found.join(", ")
            ),
        }
    }
}

/// The message starts with the remedy, because log collectors may truncate long lines.
impl fmt::Display for MissingVoters {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_remedy(out)?;
        self.write_details(out)
    }
}

impl MissingVoters {
    /// Returns true if so many voters have lost their data that the others are not a majority.
    fn is_quorum_lost(&self) -> bool {
        self.empty.len() * 2 >= self.voters
    }

    /// Writes what the operator should do.
    fn write_remedy(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let own_name = &self.own;
        let recover = format!("stop {own_name} and run `tribune recover` there");
        if self.is_quorum_lost() {
            let lost = self.empty.join(", ");
            write!(out, "too many servers lost their data ({lost}): {recover}")
        } else if self.gossiping.is_empty() {
            let silent_names = self.silent.iter().map(|(name, _)| name);
            let to_restart: Vec<&str> = silent_names
                .chain(&self.unwritable)
                .map(String::as_str)
                .collect();
            let names = to_restart.join(", ");
            write!(
                out,
                "start {names} again or, if the data there is lost, {recover}"
            )
        } else {
            // Some unreachable servers are still alive in gossip, and may have elected a leader
            // among themselves. So do not advise the operator to rebuild the cluster from this
            // server's data, which would split it in two.
            write!(
                out,
                "gossip still finds {} alive: if that lasts, check TLS and the firewall at the \
                 server port, and see the log of {own_name} for the error",
                self.gossiping.join(", ")
            )
        }
    }

    /// Writes which voters are unavailable, and why.
    fn write_details(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MissingVoters {
            silent,
            unwritable,
            empty,
            voters,
            ..
        } = self;
        if !silent.is_empty() {
            write!(out, ". {} of {voters} servers do not answer", silent.len())?;
            for (position, (name, address)) in silent.iter().enumerate() {
                let separator = if position == 0 { ": " } else { ", " };
                write!(out, "{separator}{name} ({address})")?;
            }
            out.write_str(". If they are running, check the network")?;
        }
        if !unwritable.is_empty() {
            let names = unwritable.join(", ");
            write!(
                out,
                ". {names} cannot write the data directory: see the log there"
            )?;
        }
        if !empty.is_empty() && !self.is_quorum_lost() {
            let lost = empty.join(", ");
            write!(out, ". {lost} lost the data, and will rejoin")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_voters_are_named_with_the_way_out() {
        let check = |silent: &[&str], empty: &[&str], voters, expected: &str| {
            let silent = silent
                .iter()
                .map(|name| ((*name).to_owned(), format!("{name}:8300")));
            let empty = empty.iter().map(|name| (*name).to_owned()).collect();
            let own_name = "s1".to_owned();
            let silent = silent.collect();
            let unwritable = Vec::new();
            let missing = MissingVoters {
                own: own_name,
                silent,
                gossiping: Vec::new(),
                unwritable,
                empty,
                voters,
            };
            assert_eq!(NoLeaderCause::Missing(missing).to_string(), expected);
        };
        let or_lost =
            "again or, if the data there is lost, stop s1 and run `tribune recover` there";
        let silent = "s2 (s2:8300), s3 (s3:8300). If they are running, check the network";
        let expected = format!("start s2, s3 {or_lost}. 2 of 3 servers do not answer: {silent}");
        check(&["s2", "s3"], &[], 3, &expected);
        let silent = "s3 (s3:8300). If they are running, check the network. s2 lost the data, and \
                      will rejoin";
        let expected = format!("start s3 {or_lost}. 1 of 3 servers do not answer: {silent}");
        check(&["s3"], &["s2"], 3, &expected);
        let lost = "too many servers lost their data (s2, s3)";
        let expected = format!("{lost}: stop s1 and run `tribune recover` there");
        check(&[], &["s2", "s3"], 3, &expected);
        let own_name = "s1".to_owned();
        let unwritable = ["s2", "s3"].map(str::to_owned).into();
        let silent = Vec::new();
        let empty = Vec::new();
        let missing = MissingVoters {
            own: own_name,
            silent,
            gossiping: Vec::new(),
            unwritable,
            empty,
            voters: 3,
        };
        let expected = "s2, s3 cannot write the data directory: see the log there";
        assert_eq!(
            missing.to_string(),
            format!("start s2, s3 {or_lost}. {expected}")
        );
    }

    #[test]
    fn recovery_is_not_advised_while_a_silent_voter_answers_gossip() {
        let missing = MissingVoters {
            own: "s1".to_owned(),
            silent: vec![("s2".to_owned(), "s2:8300".to_owned())],
            gossiping: vec!["s2".to_owned()],
            unwritable: vec!["s3".to_owned()],
            empty: vec!["s4".to_owned()],
            voters: 5,
        };
        let text = missing.to_string();
        assert!(text.starts_with("gossip still finds s2 alive") && !text.contains("recover"));
        for detail in ["s2 (s2:8300)", "s3 cannot write", "s4 lost the data"] {
            assert!(text.contains(detail), "{text}");
        }
    }
}
