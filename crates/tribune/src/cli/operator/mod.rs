//! `operator`: the servers of the cluster, for its operators.

pub(crate) mod autopilot;
pub(crate) mod backup;
pub(crate) mod certificates;
pub(crate) mod copies;
pub(crate) mod datacenters;
pub(crate) mod feature;
pub(crate) mod raft;
pub(crate) mod readmit;
pub(crate) mod usage;

use super::base::Command;

pub(crate) const COMMAND: Command = Command {
    name: "operator",
    synopsis: "Shows and manages the servers of the cluster",
    help: "
Shows and manages the servers of the cluster.

    $ {program} operator raft list-peers
    $ {program} operator autopilot state
",
    arguments: "<subcommand> [options]",
    ..Command::PARENT
};

pub(crate) const RAFT: Command = Command {
    name: "operator raft",
    synopsis: "Shows and changes the servers and their votes",
    help: "
Shows the servers of the cluster, their votes and their logs. Transfers
leadership and removes servers.

    $ {program} operator raft list-peers
    $ {program} operator raft transfer-leader
",
    arguments: "<subcommand> [options]",
    ..Command::PARENT
};
