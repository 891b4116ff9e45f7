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
