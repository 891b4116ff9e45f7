//! `snapshot restore`: restores all data, only access control, or only the keys with a prefix.
//!
//! A restore uploads the file, and prints the server's report. A dry run first checks the file
//! locally, and then asks the cluster what a restore would change.

use std::fs::File;
use std::io::Seek as _;
use std::time::Duration;

use tribune_api::operator::backup::{RestoreReport, STANDBY_WARNING, SavedBackup};
use tribune_api::visible;
use tribune_cli_base::console::runtime;
use tribune_cli_base::output::{shell_word, table};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::{Error, raw};

use super::{is_selected, preview, token_changes};

pub const COMMAND: Command = Command {
    name: "snapshot restore",
    synopsis: "Restores the state of the cluster from a file",
    arguments: "[options] FILE",
    help: "
Replaces all data in the running cluster with a snapshot that Tribune or
Consul has saved. Use -dry-run first to see what would change.

    $ {program} snapshot restore -dry-run backup.snap
    $ {program} snapshot restore backup.snap
    $ {program} snapshot restore -prefix=app/ backup.snap

A server saves the current data before the restore, and a damaged file changes
nothing. The restore keeps your own ACL token and those that the agents use,
even if the snapshot lacks them. If the snapshot comes from another datacenter
that is running, the command warns you, and asks for confirmation on a
terminal.
",
    flags: &[
        Flag::bool(
            "dry-run",
            "Only check the file, and show what a restore would change.",
        ),
        Flag::text(
            "prefix",
            "Restore only the keys that begin with this. Matching keys that are not in the file \
             are deleted. Keys that a session holds stay as they are.",
        ),
        Flag::text(
            "only",
            "Restore only one part of the snapshot. The value acl replaces only tokens, policies, \
             roles and auth methods.",
        ),
        Flag::bool(
            "save",
            "Let a server save the current data first; true by default.",
        ),
        Flag::bool("yes", "Do not ask for confirmation."),
    ],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// Begins the warning of a dry run that could not ask the cluster.
const NOT_CHECKED: &str = "Permissions and tokens were not checked";

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let mut file = super::open(flags)?;
    let prefix = super::prefix(flags);
    if prefix == Some("") {
        return Err(Failure::text("Error restoring snapshot: -prefix is empty"));
    }
    let only_acl = is_only_acl(flags, prefix)?;
    if flags.bool("dry-run") {
        return dry_run(console, flags, file, only_acl);
    }
    let client = console.client(flags)?;
    let has_warned_of_origin = super::origin::check(console, flags, &client, &mut file)?;
    let (route, params) = route_and_params(flags, prefix, only_acl);
    let restore = raw::restore(&client, route, &params, tokio::fs::File::from_std(file));
    let report = runtime()?.block_on(with_progress(console, restore));
    // Clear the line that showed the progress.
    console.progress("");
    let report = report.map_err(|why| Failure::text(format!("Error restoring snapshot: {why}")))?;
    print_outcome(console, &report, prefix, only_acl);
    // Everything below is printed to standard error, because scripts parse standard output. When
    // the program is invoked as `consul`, it prints only the warnings that the operator must act
    // on.
    if console.is_consul() {
        if let Some(tokens) = &report.tokens {
            console.eprint(&token_changes::warnings(tokens));
        }
    } else {
        if !has_warned_of_origin {
            warn_of_origin(console, &report);
        }
        if let Some(tokens) = &report.tokens {
            console.eprint(&token_changes::text(tokens));
        }
        if let Some(previous) = &report.previous {
            explain_how_to_undo(console, previous, only_acl);
        }
        warn_of_copies(console, flags, &report)?;
    }
    if report.is_in_standby {
        console.error(&format!("Warning: {STANDBY_WARNING}"));
    }
    Ok(())
}

/// Returns the HTTP route and the query parameters that restore the selected part of a snapshot.
fn route_and_params<'a>(
    flags: &Parsed,
    prefix: Option<&'a str>,
    only_acl: bool,
) -> (&'static str, Vec<(&'static str, &'a str)>) {
    if let Some(prefix) = prefix {
        // A server saves no backup before it restores only keys, so `-save` does not apply.
        return ("/v1/snapshot/keys", vec![("prefix", prefix)]);
    }
    let route = if only_acl {
        "/v1/snapshot/acl"
    } else {
        "/v1/snapshot"
    };
    // `-save` is true by default, but `flags.bool` is false for a flag that is absent.
    let is_save_given = flags.text("save").is_some();
    if is_save_given && !flags.bool("save") {
        (route, vec![("save", "false")])
    } else {
        (route, Vec::new())
    }
}

/// Prints what was restored, and what was left as it is.
fn print_outcome(
    console: &mut Console,
    report: &RestoreReport,
    prefix: Option<&str>,
    only_acl: bool,
) {
    match prefix {
        Some(prefix) => console.line(&format!("Restored the keys that begin with {prefix:?}")),
        None if only_acl => console.line("Restored the tokens, policies, roles and auth methods"),
        None => console.line("Restored snapshot"),
    }
    console.eprint(&held_locks_text(report));
    if report.is_from_consul && prefix.is_none() {
        console.print(&contents_text(report));
    }
}

/// Validates the flag `-only`, and returns true if it limits the restore to access control.
fn is_only_acl(flags: &Parsed, prefix: Option<&str>) -> Result<bool, Failure> {
    match flags.text("only") {
        None => Ok(false),
        Some("acl") if prefix.is_none() => Ok(true),
        Some(_) => Err(Failure::text(
            "Error restoring snapshot: -only must be acl, and cannot be used with -prefix",
        )),
    }
}

/// Prints the command that restores the data which a server saved before this restore.
fn explain_how_to_undo(console: &mut Console, previous: &SavedBackup, only_acl: bool) {
    let SavedBackup { node, path } = previous;
    let only = if only_acl { " -only=acl" } else { "" };
    let path = shell_word(path);
    console.error(&format!(
        "The previous data is saved on {node}. To go back, run there:"
    ));
    console.error(&format!("  tribune snapshot restore{only} {path}"));
}

/// Waits for `restore`, and shows the elapsed seconds on a terminal meanwhile.
async fn with_progress(
    console: &mut Console,
    restore: impl Future<Output = Result<RestoreReport, Error>>,
) -> Result<RestoreReport, Error> {
    let mut restore = std::pin::pin!(restore);
    let mut seconds = 0;
    loop {
        if let Ok(result) = tokio::time::timeout(Duration::from_secs(1), &mut restore).await {
            return result;
        }
        seconds += 1;
        console.progress(&format!("Restoring, {seconds} s"));
    }
}

/// Checks the file, and shows what a restore would change.
fn dry_run(
    console: &mut Console,
    flags: &Parsed,
    file: File,
    only_acl: bool,
) -> Result<(), Failure> {
    let prefix = super::prefix(flags);
    let mut selected_rows = 0;
    let contents = super::read(&file, |row| {
        if is_selected(&row, prefix) {
            selected_rows += 1;
        }
    })?;
    let mut report = contents.report;
    if let Some(prefix) = prefix {
        report
            .keep_keys(prefix, selected_rows)
            .map_err(Failure::text)?;
    }
    if only_acl {
        report.keep_acl().map_err(Failure::text)?;
    }
    let source = if report.is_from_consul {
        "Consul"
    } else {
        "Tribune"
    };
    console.line(&format!(
        "A valid snapshot of {source}, at index {}",
        report.index
    ));
    console.print(&contents_text(&report));
    compare_with_cluster(console, flags, file, prefix, only_acl)?;
    console.print(match prefix {
        Some(_) => "\nOther keys with the prefix are deleted. Those that a session holds stay.",
        None if only_acl => "\nThis replaces all tokens, policies, roles and auth methods.",
        None => "\nThis replaces all data of the cluster.",
    });
    console.print(" `snapshot diff` lists the changes.");
    console.print("\nThis was a dry run: nothing was changed.\n");
    Ok(())
}

/// Uploads the snapshot in `file` for a dry run of the restore on the cluster, and then shows how
/// the snapshot differs from the cluster's data.
fn compare_with_cluster(
    console: &mut Console,
    flags: &Parsed,
    mut file: File,
    prefix: Option<&str>,
    only_acl: bool,
) -> Result<(), Failure> {
    if file.rewind().is_err() {
        console.error(&format!("{NOT_CHECKED}: a pipe can be read only once"));
        return Ok(());
    }
    let mut params = Vec::new();
    if let Some(prefix) = prefix {
        params.push(("prefix", prefix));
    }
    if only_acl {
        params.push(("only", "acl"));
    }
    let upload = file
        .try_clone()
        .map_err(super::failed("Error reading snapshot"))?;
    let Some(report) = dry_run_on_cluster(console, flags, &params, upload)? else {
        return Ok(());
    };
    if let Err(failure) = preview::show(console, flags, file, &report, only_acl) {
        let why = failure.text.unwrap_or_default();
        console.error(&format!(
            "The file was not compared with the cluster: {why}"
        ));
    }
    Ok(())
}

/// Asks the cluster what a restore would do, and prints the answer.
///
/// If the agent is unreachable or too old to answer, this prints a warning and returns `None`. That
/// is not an error, because `-dry-run` should be able to check a snapshot file without the
/// cluster's help.
fn dry_run_on_cluster(
    console: &mut Console,
    flags: &Parsed,
    params: &[(&'static str, &str)],
    file: File,
) -> Result<Option<RestoreReport>, Failure> {
    let client = console.client(flags)?;
    let file = tokio::fs::File::from_std(file);
    let report = runtime()?.block_on(raw::restore(&client, "/v1/dry-run/snapshot", params, file));
    let report = match report {
        Ok(report) => report,
        Err(why) if why.status() == Some(404) => {
            console.error(&format!("{NOT_CHECKED}: the agent runs an older version"));
            return Ok(None);
        }
        Err(why) if why.status().is_none() => {
            console.error(&format!("{NOT_CHECKED}: {why}"));
            return Ok(None);
        }
        Err(why) => return Err(Failure::text(format!("The restore would fail: {why}"))),
    };
    warn_of_origin(console, &report);
    console.print(&held_locks_text(&report));
    match report.tokens.as_ref().map(token_changes::text).as_deref() {
        Some("") => console.print("\nThe file has the same tokens as the cluster.\n"),
        Some(text) => console.print(&format!("\n{text}")),
        None => {}
    }
    warn_of_copies(console, flags, &report)?;
    Ok(Some(report))
}

fn warn_of_origin(console: &mut Console, report: &RestoreReport) {
    if let Some(name) = &report.other_datacenter {
        console.error(&format!(
            "Warning: this snapshot is from another datacenter, {name:?}. To restore it there, \
             use an agent of that datacenter"
        ));
    }
}

/// Warns that tokens which the restore removes still work in the datacenters that have copied them.
/// Getting rid of such a token may be the very reason for the restore.
fn warn_of_copies(
    console: &mut Console,
    flags: &Parsed,
    report: &RestoreReport,
) -> Result<(), Failure> {
    let Some(changes) = &report.tokens else {
        return Ok(());
    };
    // The warning below says that removed tokens keep working in datacenters that replicate them
    // from this one. Tokens are replicated only from the primary datacenter, so skip the warning in
    // a secondary one.
    let is_secondary = changes.copied_from.is_some();
    if changes.removed.is_empty() || is_secondary {
        return Ok(());
    }
    let client = console.client(flags)?;
    let datacenters = runtime()?.block_on(raw::get(&client, "/v1/catalog/datacenters", "", &[]));
    let has_other_datacenters =
        datacenters.is_ok_and(|json| json.as_array().is_some_and(|names| names.len() > 1));
    if has_other_datacenters {
        console.error(
            "Warning: tokens that the file lacks keep working in the datacenters that copy from \
             this one. Delete them, or settle them with `tribune operator copies`",
        );
    }
    Ok(())
}

fn held_locks_text(report: &RestoreReport) -> String {
    if report.held.is_empty() {
        return String::new();
    }
    let mut text = "Held locks, which stay as they are:\n".to_owned();
    for key in &report.held {
        text.push_str(&format!("  {}\n", visible::line(key)));
    }
    text
}

/// Lists how many records of each kind a restore imports, and which ones it leaves out.
fn contents_text(report: &RestoreReport) -> String {
    let taken = report
        .taken
        .iter()
        .map(|(what, count)| vec![format!("  {count}"), what.clone()]);
    let text = format!("\nTaken:\n{}", table(&taken.collect::<Vec<_>>()));
    if report.left_out.is_empty() {
        return text;
    }
    let left_out_rows = report.left_out.iter().map(|(what, records)| {
        vec![
            format!("  {}", records.count),
            format!("{what}: {}", records.reason),
        ]
    });
    let left_out = table(&left_out_rows.collect::<Vec<_>>());
    format!("{text}Not taken:\n{left_out}Keep the archive: it is the only copy of these records.\n")
}
