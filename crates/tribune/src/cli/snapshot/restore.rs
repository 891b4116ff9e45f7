//! `snapshot restore`: everything, or the keys with a prefix.

use std::fs::File;
use std::time::Duration;

use tribune_api::operator::backup::RestoreReport;

use super::is_selected;
use crate::cli::base::console::runtime;
use crate::cli::base::output::table;
use crate::cli::base::{Api, Command, Console, Failure, Flag, Parsed, Run};

pub(crate) const COMMAND: Command = Command {
    name: "snapshot restore",
    synopsis: "Restores the state of the cluster from a file",
    arguments: "[options] FILE",
    help: "
Replaces all data of the running cluster by that of a file, which Tribune or
Consul has saved. A damaged file changes nothing.

    $ {program} snapshot restore -dry-run backup.snap
    $ {program} snapshot restore backup.snap
    $ {program} snapshot restore -prefix=app/ backup.snap
",
    flags: &[
        Flag::bool("dry-run", "Only check the file, and show what a restore would take from it."),
        Flag::text(
            "prefix",
            "Restore only the keys that begin with this. Such keys that the file lacks are \
             deleted. Keys that a session holds stay as they are.",
        ),
        Flag::text("only", "With acl: replace only tokens, policies, roles and auth methods."),
    ],
    api: Api::Servers,
    run: Run::Flags(run),
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (file, prefix) = (super::open(flags)?, super::prefix(flags));
    if prefix == Some("") {
        return Err(Failure::text("Error restoring snapshot: -prefix is empty"));
    }
    let only_acl = match (flags.text("only"), prefix) {
        (None, _) => false,
        (Some("acl"), None) => true,
        _ => {
            return Err(Failure::text("Error restoring snapshot: -only takes acl, and no -prefix"));
        }
    };
    if flags.bool("dry-run") {
        return dry_run(console, file, prefix, only_acl);
    }
    let client = console.client(flags)?;
    let restore = async {
        let file = tokio::fs::File::from_std(file);
        match prefix {
            Some(prefix) => client.snapshot().restore_keys(prefix, file).await,
            None if only_acl => client.snapshot().restore_acl(file).await,
            None => client.snapshot().restore(file).await,
        }
    };
    let report = runtime()?.block_on(async {
        let (mut restore, mut seconds) = (std::pin::pin!(restore), 0);
        loop {
            match tokio::time::timeout(Duration::from_secs(1), &mut restore).await {
                Ok(report) => break report,
                Err(_) => seconds += 1,
            }
            console.progress(&format!("Restoring, {seconds} s"));
        }
    });
    console.progress("");
    let report = report.map_err(|why| Failure::text(format!("Error restoring snapshot: {why}")))?;
    match prefix {
        Some(prefix) => console.line(&format!("Restored the keys that begin with {prefix:?}")),
        None if only_acl => console.line("Restored the tokens, policies, roles and auth methods"),
        None => console.line("Restored snapshot"),
    }
    if report.is_from_consul && prefix.is_none() {
        console.print(&text(&report));
    }
    Ok(())
}

fn dry_run(
    console: &mut Console,
    file: File,
    prefix: Option<&str>,
    only_acl: bool,
) -> Result<(), Failure> {
    let mut selected = 0;
    let mut report =
        super::read(file, |row| selected += u64::from(is_selected(&row, prefix)))?.report;
    if let Some(prefix) = prefix {
        report.keep_keys(prefix, selected).map_err(Failure::text)?;
    }
    if only_acl {
        report.keep_acl().map_err(Failure::text)?;
    }
    let source = if report.is_from_consul { "Consul" } else { "Tribune" };
    console.line(&format!("A valid snapshot of {source}, at index {}", report.index));
    console.print(&text(&report));
    console.print(match prefix {
        Some(_) => "\nOther keys with the prefix are deleted. Those that a session holds stay.",
        None if only_acl => "\nThis replaces all tokens, policies, roles and auth methods.",
        None => "\nThis replaces all data of the cluster.",
    });
    console.print(" `snapshot diff` lists the changes.");
    console.print("\nThis was a dry run: nothing was changed.\n");
    Ok(())
}

fn text(report: &RestoreReport) -> String {
    let taken = report.taken.iter().map(|(what, count)| vec![format!("  {count}"), what.clone()]);
    let text = format!("\nTaken:\n{}", table(&taken.collect::<Vec<_>>()));
    if report.left_out.is_empty() {
        return text;
    }
    let left_out = report.left_out.iter();
    let left_out = left_out
        .map(|(what, left)| vec![format!("  {}", left.count), format!("{what}: {}", left.reason)]);
    let left_out = table(&left_out.collect::<Vec<_>>());
    format!("{text}Not taken:\n{left_out}Keep the archive: only it has what is not taken.\n")
}
