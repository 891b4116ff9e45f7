//! `why`: explains the answers of the agent. Consul has no such command.

pub(crate) mod service;

use super::base::Command;

pub(crate) const COMMAND: Command = Command {
    name: "why",
    synopsis: "Explains why clients do or do not find a service",
    help: "
Explains the answers of the agent.

    $ {program} why service web
",
    ..Command::PARENT
};
