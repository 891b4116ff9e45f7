//! The rows that a restore would change, for its dry run.

use std::fs::File;
use std::io::Seek as _;

use tribune_api::operator::backup::RestoreReport;
use tribune_api::visible;
use tribune_archive::{Change, Difference};
use tribune_cli_base::{Console, Failure, Parsed};
use tribune_sorted::SortedSet;

/// Of each kind. `snapshot diff` lists all.
const ROWS_SHOWN_MAX: usize = 20;

pub(super) fn show(
    console: &mut Console,
    flags: &Parsed,
    mut file: File,
    report: &RestoreReport,
    only_acl: bool,
) -> Result<(), Failure> {
    file.rewind()
        .map_err(super::failed("Error reading snapshot"))?;
    let held = SortedSet::from_iter(&report.held);
    let is_shown = |row: &Difference| {
        if row.kind == "key" && held.contains(&row.name) {
            return false;
        }
        // The report lists these, and knows which of them stay.
        let is_listed = row.kind == "token" && row.change != Change::Changed;
        row.is_restored && (row.is_acl || !only_acl) && !(is_listed && report.tokens.is_some())
    };
    let differences = super::diff::compare(console, flags, &file)?.filter(is_shown);
    console.print(&text(differences));
    Ok(())
}

fn text(differences: impl Iterator<Item = Difference>) -> String {
    let mut differences = differences.peekable();
    let mut lines = String::new();
    let mut has_catalog = false;
    let mut has_policies = false;
    while let Some(kind) = differences.peek().map(|first| first.kind) {
        has_catalog |= ["node", "service", "check"].contains(&kind);
        has_policies |= ["policy", "token"].contains(&kind);
        let mut of_kind = std::iter::from_fn(|| differences.next_if(|next| next.kind == kind));
        for difference in of_kind.by_ref().take(ROWS_SHOWN_MAX) {
            lines.push_str(&format!("  {}\n", visible::line(&difference.to_string())));
        }
        let more = of_kind.count();
        lines.extend((more > 0).then(|| format!("  and {more} more of this kind\n")));
    }
    if lines.is_empty() {
        return lines;
    }
    let catalog =
        "Running agents keep their nodes, and register their services and checks again.\n";
    lines.extend(has_catalog.then_some(catalog));
    lines.extend(has_policies.then_some("Tokens that stay keep their present permissions.\n"));
    format!("\nChanges since the file was saved, which a restore undoes:\n{lines}")
}
