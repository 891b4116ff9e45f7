//! `session`: sessions, which hold locks. Consul's program has no such command; this one is ours.

pub(crate) mod create;
pub(crate) mod destroy;
pub(crate) mod info;
pub(crate) mod list;
pub(crate) mod renew;

use tribune_client::api::session::Session;

use super::base::output::block;
use super::base::{Command, Failure, Parsed};

pub(crate) const COMMAND: Command = Command {
    name: "session",
    synopsis: "Creates, lists, renews and destroys sessions",
    help: "
Creates, lists, renews and destroys sessions. A session holds the locks of
keys; when it ends, they are released or deleted.

    $ {program} session create -name=deploy -ttl=30s
    $ {program} kv put -acquire -session=<id> deploy/lock me
    $ {program} session destroy <id>
",
    ..Command::PARENT
};

/// The only argument: the id of a session.
fn only_id(flags: &Parsed) -> Result<&str, Failure> {
    match flags.words.as_slice() {
        [id] if !id.is_empty() => Ok(id),
        [] | [_] => Err(Failure::text("Error! Missing ID argument")),
        more => {
            let count = more.len();
            Err(Failure::text(format!("Error! Too many arguments (expected 1, got {count})")))
        }
    }
}

fn existing(session: Option<Session>, id: &str) -> Result<Session, Failure> {
    session.ok_or_else(|| Failure::text(format!("Error! No session exists with ID: {id}")))
}

fn details(session: &Session) -> String {
    let service_checks = session.service_checks.iter().flatten().map(|check| check.id.as_str());
    block(&[
        ("ID", session.id.clone()),
        ("Name", session.name.clone()),
        ("Node", session.node.clone()),
        ("TTL", session.ttl.clone()),
        ("Behavior", session.behavior.clone()),
        ("Lock Delay", session.lock_delay.to_string()),
        ("Node Checks", session.node_checks.clone().unwrap_or_default().join(", ")),
        ("Service Checks", service_checks.collect::<Vec<_>>().join(", ")),
        ("Create Index", session.create_index.to_string()),
        ("Modify Index", session.modify_index.to_string()),
    ])
}
