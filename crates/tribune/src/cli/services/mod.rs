//! `services`: registers services of files and flags with the agent.

pub(crate) mod definitions;
pub(crate) mod deregister;
pub(crate) mod register;

use super::base::Command;

pub(crate) const COMMAND: Command = Command {
    name: "services",
    synopsis: "Registers and deregisters services",
    help: "
Registers and deregisters services with the agent of this machine: the ones
in definition files, or one that flags describe.

    $ {program} services register web.hcl
    $ {program} services register -name=web -port=8080
    $ {program} services deregister -id=web
",
    ..Command::PARENT
};
