//! `snapshot diff`: what a restore would change. It keeps only a hash of each row in memory.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};

use serde_json::Value;
use tribune_archive::{Row, to_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use super::download::LiveArchive;
use super::is_selected;

pub const COMMAND: Command = Command {
    name: "snapshot diff",
    synopsis: "Shows what differs between a file and the cluster",
    arguments: "[options] FILE",
    help: "
Lists the keys, sessions, nodes, services and checks that were deleted, added
or changed since a file was saved. A restore undoes these changes. Indexes,
network coordinates and the output of checks are not compared.

    $ {program} snapshot diff -prefix=app/ backup.snap
",
    flags: &[Flag::text("prefix", "Compare only the keys that begin with this.")],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (hasher, prefix) = (RandomState::new(), super::prefix(flags));
    // The hash of each row in the file, and in the cluster.
    let mut rows = BTreeMap::<_, [Option<u64>; 2]>::new();
    let mut add = |side: usize, row: Row| {
        if let Some(name) = name(&row).filter(|_| is_selected(&row, prefix)) {
            rows.entry(name).or_default()[side] = Some(match &row {
                Row::Key(row) => hasher.hash_one((row.value(), row.flags(), row.session())),
                row => hasher.hash_one(content(row)),
            });
        }
    };
    super::read(super::open(flags)?, |row| add(0, row))?;
    super::read(LiveArchive::open(console, flags)?, |row| add(1, row))?;
    rows.retain(|_, [saved, live]| saved != live);
    for ((kind, name), hashes) in &rows {
        let change = match hashes {
            [None, _] => "added",
            [_, None] => "deleted",
            _ => "changed",
        };
        console.line(&format!("{change:<7}  {kind:<7}  {}", String::from_utf8_lossy(name)));
    }
    if rows.is_empty() {
        console.line("No differences");
    }
    Ok(())
}

/// The kind and the name of a row that is compared.
fn name(row: &Row) -> Option<(&'static str, Vec<u8>)> {
    Some(match row {
        Row::Key(row) => ("key", row.key().into()),
        Row::Session(row) => ("session", row.id.to_string().into()),
        Row::Node(row) => ("node", row.node.as_str().into()),
        Row::Service(row) => ("service", format!("{} on {}", row.id, row.node).into()),
        Row::Check(row) => ("check", format!("{} on {}", row.id, row.node).into()),
        Row::Autopilot(_) => ("setting", "autopilot".into()),
        Row::FeatureGates(row) if !row.gates.is_empty() => ("setting", "feature gates".into()),
        Row::Acl(row) if row.name.is_empty() => (row.kind().noun(), row.id.as_str().into()),
        Row::Acl(row) => (row.kind().noun(), row.name.as_str().into()),
        Row::Prepared(row) if row.name.is_empty() => ("query", row.id.as_str().into()),
        Row::Prepared(row) => ("query", row.name.as_str().into()),
        Row::CaRoot(_) => ("setting", "CA root".into()),
        Row::Entry(row) => ("config", format!("{}/{}", row.kind, row.name).into()),
        Row::MeshCa(_)
        | Row::AclBootstrap(_)
        | Row::FeatureGates(_)
        | Row::Coordinate(_)
        | Row::History(_)
        | Row::Lineage(_) => {
            return None;
        }
    })
}

fn content(row: &Row) -> Value {
    let mut content = to_json(row);
    for part in ["", "/Service", "/Check"] {
        if let Some(Value::Object(fields)) = content.pointer_mut(part) {
            fields.retain(|name, _| !["CreateIndex", "ModifyIndex", "Output"].contains(&&**name));
        }
    }
    content
}
