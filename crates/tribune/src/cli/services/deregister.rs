//! `services deregister`: those of files, or one by its id.

use serde_json::json;

use super::definitions::{self, Definition};
use crate::cli::base::{Api, Command, Console, Failure, Flag, Parsed, Run};

pub(crate) const COMMAND: Command = Command {
    name: "services deregister",
    synopsis: "Deregisters services from the agent",
    arguments: "[options] [FILE...]",
    help: "
Deregisters services from the agent of this machine: the ones in definition
files, by their ids, or the one with -id.

    $ {program} services deregister web.hcl
    $ {program} services deregister -id=web
",
    flags: &[Flag::text("id", "The id of the service.")],
    api: Api::Agent,
    run: Run::Flags(run),
};

/// Source: transcripts/cli/services.txt.
fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let id = flags.text("id").filter(|id| !id.is_empty());
    // By its id alone a service has no name to show.
    let from_flags = id.map(|id| Definition(json!({ "ID": id, "Name": id })));
    let services = definitions::given(flags, from_flags, "deregistration", "-id")?;
    let client = console.client(flags)?;
    for service in &services {
        let name = service.name();
        let failure = format!("Error deregistering service {name:?}");
        console.wait(client.agent().deregister_service(service.id()), &failure)?;
        console.line(&format!("Deregistered service: {name}"));
    }
    Ok(())
}
