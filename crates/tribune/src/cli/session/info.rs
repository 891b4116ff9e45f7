//! `session info`: one session in detail.

use super::{details, existing, only_id};
use crate::cli::base::output::{FORMAT_FLAG, show, wants_json};
use crate::cli::base::{Command, Console, Failure, Parsed, Run};

pub(crate) const COMMAND: Command = Command {
    name: "session info",
    synopsis: "Shows a session",
    arguments: "[options] ID",
    help: "
Shows a session, and exits 1 if there is none with this id.
",
    flags: &[FORMAT_FLAG],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let id = only_id(flags)?;
    let client = console.client(flags)?;
    let found = console.wait(client.session().info(id), "Error! Failed reading session")?;
    show(console, as_json, &existing(found, id)?, details);
    Ok(())
}
