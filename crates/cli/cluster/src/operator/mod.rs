//! `operator`: the commands that show and manage the servers of the cluster.

pub mod autopilot;
pub mod backup;
pub mod certificates;
pub mod copies;
pub mod datacenters;
pub mod feature;
pub mod mode;
pub mod raft;
pub mod readmit;
pub mod usage;

use tribune_cli_base::Command;

pub const COMMAND: Command = Command {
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

pub const RAFT: Command = Command {
    name: "operator raft",
    synopsis: "Shows and changes the Raft peers",
    help: "
Manages the servers that take part in Raft, the protocol with which they elect
a leader and agree on data.

    $ {program} operator raft list-peers
    $ {program} operator raft transfer-leader
",
    arguments: "<subcommand> [options]",
    ..Command::PARENT
};
