//! `force-leave`: marks a failed member as one that left.

use super::base::{Api, Command, Console, Failure, Flag, Parsed, Run};

pub(crate) const COMMAND: Command = Command {
    name: "force-leave",
    synopsis: "Marks a failed member as having left",
    arguments: "[options] NODE",
    help: "
Marks a failed member as having left, so that the others do not wait for it.
A member that is still running is not removed.

    $ {program} force-leave node7
",
    flags: &[
        Flag::bool("prune", "Remove the member at once."),
        Flag::bool("wan", "Remove a server from the WAN pool."),
    ],
    api: Api::Agent,
    run: Run::Flags(run),
};

/// Source: Consul 2.1 documentation, "Commands".
fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let [node] = flags.words.as_slice() else {
        return Err(Failure::with_usage("A single node name must be specified to force leave."));
    };
    let client = console.client(flags)?;
    let leave = client.agent().force_leave(node, flags.bool("prune"));
    let leave = if flags.bool("wan") { leave.option("wan", 1) } else { leave };
    console.wait(leave, "Error force leaving")
}
