//! `snapshot diff`: shows what a restore would change.

use std::fs::File;

use tribune_archive::{Comparison, Difference, Row, Side};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use super::download::LiveArchive;
use super::is_selected;

pub const COMMAND: Command = Command {
    name: "snapshot diff",
    synopsis: "Compares a snapshot with the cluster",
    arguments: "[options] FILE",
    help: "
Lists what has been added, changed or deleted since a snapshot was saved.
These are the changes that a restore would undo.

    $ {program} snapshot diff -prefix=app/ backup.snap

The comparison covers keys, sessions, the catalog, prepared queries, access
control, configuration entries, intentions and settings, including the CA's.
Secrets are compared, but not shown. Indexes, network coordinates, the output
of checks and the history of keys are not compared.
",
    flags: &[Flag::text(
        "prefix",
        "Compare only the keys with this prefix.",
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
