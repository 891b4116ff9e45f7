//! `session list`: all of them, or those of a node.

use tribune_client::api::session::Session;

use crate::cli::base::output::{FORMAT_FLAG, show, table, wants_json};
use crate::cli::base::{Command, Console, Failure, Flag, Parsed, Run};

pub(crate) const COMMAND: Command = Command {
    name: "session list",
    synopsis: "Lists the sessions",
    help: "
Lists the sessions of the datacenter, or of one node.
",
    flags: &[FORMAT_FLAG, Flag::text("node", "Only sessions of this node.")],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    if let Some(word) = flags.words.first() {
        return Err(Failure::text(format!("Error! Unexpected argument: {word}")));
    }
    let client = console.client(flags)?;
    let read = match flags.text_or("node", "") {
        "" => client.session().list(),
        node => client.session().node(node),
    };
    let sessions = console.wait(read, "Error! Failed listing sessions")?;
    show(console, as_json, sessions.as_slice(), text);
    Ok(())
}

fn text(sessions: &[Session]) -> String {
    if sessions.is_empty() {
        return String::new();
    }
    let or_dash = |text: &str| if text.is_empty() { "-".to_string() } else { text.to_string() };
    let head = ["ID", "Name", "Node", "TTL", "Behavior", "Lock Delay"];
    let mut rows = vec![head.map(str::to_string).to_vec()];
    rows.extend(sessions.iter().map(|session| {
        vec![
            session.id.clone(),
            or_dash(&session.name),
            session.node.clone(),
            or_dash(&session.ttl),
            session.behavior.clone(),
            session.lock_delay.to_string(),
        ]
    }));
    table(&rows)
}
