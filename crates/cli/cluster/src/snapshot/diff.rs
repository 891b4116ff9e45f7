//! `snapshot diff`: shows what a restore would change.

use std::fs::File;

use tribune_archive::{Comparison, Difference, Row, Side};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use super::download::LiveArchive;
use super::is_selected;

pub const COMMAND: Command = Command {
    name: "snapshot diff",
    synopsis: "Shows what differs between a file and the cluster",
    arguments: "[options] FILE",
    help: "
Lists what was deleted, added or changed since a file was saved: keys,
sessions, the catalog, queries, access control, entries, intentions and
settings, including the CA's. A restore undoes these changes. Secrets are
compared, but not shown. Indexes, coordinates, the output of checks and old
values of keys are not compared.

    $ {program} snapshot diff -prefix=app/ backup.snap
",
    flags: &[Flag::text(
        "prefix",
        "Compare only the keys that begin with this.",
    )],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let mut differences = compare(console, flags, &super::open(flags)?)?.peekable();
    if differences.peek().is_none() {
        console.line("No differences");
    }
    for difference in differences {
        console.line(&difference.to_string());
    }
    Ok(())
}

/// Compares `file` with a new snapshot of the cluster. With `-prefix`, only the keys with that
/// prefix are compared.
pub(super) fn compare(
    console: &mut Console,
    flags: &Parsed,
    file: &File,
) -> Result<impl Iterator<Item = Difference> + use<>, Failure> {
    let mut comparison = Comparison::default();
    let prefix = super::prefix(flags);
    let mut add = |side, row: Row| {
        if is_selected(&row, prefix) {
            comparison.add(side, &row);
        }
    };
    super::read(file, |row| add(Side::File, row))?;
    let cluster_snapshot = LiveArchive::open(console, flags)?;
    super::read(cluster_snapshot, |row| add(Side::Cluster, row))?;
    Ok(comparison.differences())
}
