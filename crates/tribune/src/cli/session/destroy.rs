//! `session destroy`: ends a session, and with it its locks.

use super::{existing, only_id};
use crate::cli::base::{Command, Console, Failure, Parsed, Run};

pub(crate) const COMMAND: Command = Command {
    name: "session destroy",
    synopsis: "Destroys a session",
    arguments: "[options] ID",
    help: "
Destroys a session; the keys it holds are released or deleted, as its behavior
says. Exits 1 if there is none with this id.
",
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let id = only_id(flags)?;
    let client = console.client(flags)?;
    // The servers accept any id: a typing error must not look like a success.
    existing(console.wait(client.session().info(id), "Error! Failed reading session")?, id)?;
    console.wait(client.session().destroy(id), "Error! Failed destroying session")?;
    console.line(&format!("Success! Destroyed session: {id}"));
    Ok(())
}
