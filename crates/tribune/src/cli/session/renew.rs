//! `session renew`: starts a session's TTL again.

use super::{existing, only_id};
use crate::cli::base::output::{FORMAT_FLAG, show, wants_json};
use crate::cli::base::{Command, Console, Failure, Parsed, Run};

pub(crate) const COMMAND: Command = Command {
    name: "session renew",
    synopsis: "Renews a session's TTL",
    arguments: "[options] ID",
    help: "
Renews the TTL of a session, and exits 1 if there is none with this id.
",
    flags: &[FORMAT_FLAG],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let id = only_id(flags)?;
    let client = console.client(flags)?;
    let found = console.wait(client.session().renew(id), "Error! Failed renewing session")?;
    let text = |_: &_| format!("Success! Renewed session: {id}\n");
    show(console, as_json, &existing(found, id)?, text);
    Ok(())
}
