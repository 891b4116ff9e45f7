//! `operator backup`: shows the status of scheduled backups.

use tribune_api::operator::backup::BackupStatus;
use tribune_cli_base::output::{FORMAT_FLAG, block, show, wants_json};
use tribune_cli_base::words::HarmlessWords;
use tribune_cli_base::{Command, Console, Failure, Parsed, Run, WordRule};

pub const COMMAND: Command = Command {
    name: "operator backup",
    synopsis: "Shows the last scheduled backup",
    help: "
Shows when the last scheduled backup succeeded. The command exits with 2 if
there is no backup or the next one is overdue, so you can use it as a health
check. To take a backup now, run `{program} snapshot save`.

    $ {program} operator backup
",
    flags: &[FORMAT_FLAG],
    // Only these arguments are tolerated. Ignoring others would mislead: someone who types
    // `operator backup now` expects a new backup, but this command only shows the status.
    word_rule: WordRule::Tolerated(HarmlessWords::Only(&[
        "all", "get", "info", "list", "show", "status",
    ])),
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

const EXIT_NO_BACKUP: u8 = 2;

/// The cluster has a schedule only once its leader has recorded a first attempt. If that record
/// is refused, as it is while a server is older than 0.3, the leader logs the reason.
const NO_SCHEDULE: &str = r#"No backups are scheduled.

To schedule them, add a block like this to the configuration of every server,
and reload the servers:

    backup {
      interval  = "1h"
      directory = "/var/backups/tribune"
    }

If every server already has one, wait for the first backup to finish, or look
for a warning in the leader's log.
"#;

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let client = console.client(flags)?;
    let status = console.wait(client.snapshot().schedule(), "Error querying backups")?;
    show(console, as_json, &status, |status| {
        status_text(status.as_ref())
    });
    let has_recent_backup =
        status.is_some_and(|status| !status.is_late && status.last_success.0.is_some());
    if has_recent_backup {
        Ok(())
    } else {
        Err(Failure::code(EXIT_NO_BACKUP))
    }
}

/// Formats the status as lines of labels and values, leaving out the empty values.
fn status_text(status: Option<&BackupStatus>) -> String {
    let Some(status) = status else {
        return NO_SCHEDULE.to_owned();
    };
    let mut rows = vec![
        ("Last Backup", summary(status)),
        ("File", status.name.clone()),
        ("Interval", status.interval.clone()),
        ("Last Error", status.error.clone()),
    ];
    rows.retain(|(_label, value)| !value.is_empty());
    block(&rows)
}

/// Says when and on which node the last backup succeeded, and whether the next one is late.
pub(super) fn summary(status: &BackupStatus) -> String {
    let late = if status.is_late { " (late)" } else { "" };
    match status.last_success.0 {
        Some(time) => format!("{time} on {}{late}", status.node),
        None => format!("none{late}"),
    }
}
