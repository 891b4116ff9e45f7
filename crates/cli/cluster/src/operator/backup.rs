//! `operator backup`: how scheduled backups go.

use tribune_api::operator::backup::BackupStatus;
use tribune_cli_base::output::{FORMAT_FLAG, block, show, wants_json};
use tribune_cli_base::words::HarmlessWords;
use tribune_cli_base::{Command, Console, Failure, Parsed, Run, WordRule};

pub const COMMAND: Command = Command {
    name: "operator backup",
    synopsis: "Shows the last scheduled backup",
    help: "
Shows when the last scheduled backup succeeded. The exit code is 2 if there is
none or it is late, so that a check can run this command. To take a backup
now, use `{program} snapshot save`.

    $ {program} operator backup
",
    flags: &[FORMAT_FLAG],
    // With any other word, as in `operator backup now`, the user expects a new backup.
    word_rule: WordRule::Tolerated(HarmlessWords::Only(&[
        "all", "get", "info", "list", "show", "status",
    ])),
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

const EXIT_NO_BACKUP: u8 = 2;

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let client = console.client(flags)?;
    let status = console.wait(client.snapshot().schedule(), "Error querying backups")?;
    show(console, as_json, &status, |status| match status {
        None => "No scheduled backups yet: all servers need this version and a block `backup`.\n"
            .to_owned(),
        Some(status) => {
            let mut rows = vec![
                ("Last Backup", summary(status)),
                ("File", status.name.clone()),
                ("Interval", status.interval.clone()),
                ("Last Error", status.error.clone()),
            ];
            rows.retain(|(_, text)| !text.is_empty());
            block(&rows)
        }
    });
    let is_good = status.is_some_and(|status| !status.is_late && status.last_success.0.is_some());
    if is_good {
        Ok(())
    } else {
        Err(Failure::code(EXIT_NO_BACKUP))
    }
}

pub(super) fn summary(status: &BackupStatus) -> String {
    let late = if status.is_late { " (late)" } else { "" };
    match status.last_success.0 {
        Some(time) => format!("{time} on {}{late}", status.node),
        None => format!("none{late}"),
    }
}
