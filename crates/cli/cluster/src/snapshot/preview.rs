//! Lists the rows that a restore would change, for `snapshot restore -dry-run`.

use std::fs::File;
use std::io::Seek as _;

use tribune_api::operator::backup::RestoreReport;
use tribune_api::visible;
use tribune_archive::{Change, Difference};
use tribune_cli_base::{Console, Failure, Parsed};
use tribune_sorted::SortedSet;

/// How many rows of each kind are shown. `snapshot diff` lists all of them.
const ROWS_SHOWN_MAX: usize = 20;

/// Prints the rows that would change if the snapshot in `file` were restored into the cluster. Some
/// rows differ but are not printed, because a restore leaves them alone. A key that a session has
/// locked is an example.
pub(super) fn show(
    console: &mut Console,
    flags: &Parsed,
    mut file: File,
    report: &RestoreReport,
    only_acl: bool,
) -> Result<(), Failure> {
    file.rewind()
        .map_err(super::failed("Error reading snapshot"))?;
    let locked_keys: SortedSet<_> = report.held.iter().collect();
    let is_shown = |row: &Difference| {
        if row.kind == "key" && locked_keys.contains(&row.name) {
            return false;
        }
        // Skip added and removed tokens, because the caller prints those from `report.tokens`. The
        // servers' report is more accurate than this comparison, because a restore keeps some
        // tokens that are not in the snapshot.
        let is_token_added_or_removed = row.kind == "token" && row.change != Change::Changed;
        if is_token_added_or_removed && report.tokens.is_some() {
            return false;
        }
        if only_acl && !row.is_acl {
            return false;
        }
        row.is_restored
    };
    let differences = super::diff::compare(console, flags, &file)?.filter(is_shown);
    console.print(&describe(differences));
    Ok(())
}

/// Lists the first few differences of each kind. Those of one kind must be adjacent.
fn describe(differences: impl Iterator<Item = Difference>) -> String {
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
        let omitted = of_kind.count();
        if omitted > 0 {
            lines.push_str(&format!("  and {omitted} more of this kind\n"));
        }
    }
    if lines.is_empty() {
        return lines;
    }
    if has_catalog {
        lines.push_str(
            "Running agents keep their nodes, and register their services and checks again.\n",
        );
    }
    if has_policies {
        lines.push_str("Tokens that stay keep their present permissions.\n");
    }
    format!("\nChanges since the file was saved, which a restore undoes:\n{lines}")
}
