//! `sync`: keeps a directory or a file up to date from keys. It does the same as a `sync` block in
//! an agent's configuration, but as a process of its own.

mod report;
pub mod run;

use std::io::{IsTerminal, stderr};
use std::path::absolute;

use serde_json::{Map, Value, json};
use tribune_api::push::SyncStatus;
use tribune_cli_base::console::runtime;
use tribune_cli_base::signals::Signals;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_file_sync::folder::Files;
use tribune_file_sync::{Block, SyncSettings};

use self::report::{Reporter, fetch};

pub const COMMAND: Command = Command {
    name: "sync",
    synopsis: "Keeps a directory or a file up to date from keys",
    help: "
Keeps a directory in sync with the keys below a prefix, with one file for each
key:

    $ {program} sync -prefix=app/ -folder=/etc/app

It can also render a file from a template that reads keys and services:

    $ {program} sync -template=nginx.conf.j2 -file=/etc/nginx/nginx.conf \\
        -check='nginx -t -c {}' -command='nginx -s reload'

New files replace the old ones only if the -check command accepts them. After
that, -command runs, or a process gets -signal. In both commands, {} stands
for the directory or file; do not quote it. The result is reported to the
servers, where `{program} kv push -wait` sees it.
",
    flags: &[
        Flag::text(
            "check",
            "A shell command that validates the new files. If it fails, the old files stay.",
        ),
        Flag::text("command", "A shell command to run after a change."),
        Flag::text("file", "The file to render the template to."),
        Flag::text("folder", "The directory that gets one file for each key."),
        Flag::text(
            "interval",
            "The minimum time between two updates; 200ms by default.",
        ),
        Flag::text(
            "mode",
            "The file mode. By default, existing files keep their mode and new ones get 0644.",
        ),
        Flag::bool("once", "Update once, and exit."),
        Flag::text(
            "owner",
            "The owner of the files: user, user:group or :group.",
        ),
        Flag::text(
            "pid-file",
            "The file with the id of the process for -signal.",
        ),
        Flag::text("prefix", "The prefix of the keys."),
        Flag::text("signal", "The signal to send after a change, such as HUP."),
        Flag::text("template", "The template file."),
        Flag::text("timeout", "The time limit of each command; 30s by default."),
    ],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

const EMPTY_PREFIX: &str = "-prefix is empty. For all keys, pass -prefix=/";

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let settings = settings(flags)?;
    let client = console.client(flags)?;
    let is_once = flags.bool("once");
    let reports_status = settings.prefix.is_some() && !is_once;
    runtime()?.block_on(async {
        let mut signals = Signals::listen()?;
        let mut block = Block::new(settings, fetch(&client));
        let reporter = Reporter::start(&client);
        let updates = async {
            loop {
                // Report the status first, because `update` waits for the next change.
                reporter.set(reports_status.then(|| block.status().clone()));
                let has_changed = block.update().await;
                if has_changed {
                    print_update(console, &block, is_once)?;
                }
                if is_once {
                    return Ok::<(), Failure>(());
                }
            }
        };
        let result = tokio::select! {
            result = updates => result,
            _ = signals.next() => if is_once { Err(Failure::code(1)) } else { Ok(()) },
        };
        // `reporter.end` tells the agent to forget this process's sync status. With `has_failed`,
        // the agent would first keep the status for a few seconds, so that the leader learns of the
        // error. That is not needed here, because `result` is an error only with `-once`, which
        // sends no status.
        let has_failed = false;
        reporter.end(has_failed).await;
        result
    })
}

/// Prints the result of an update. With `-once`, a failed update fails the command instead.
fn print_update(console: &mut Console, block: &Block, is_once: bool) -> Result<(), Failure> {
    let status = block.status();
    if status.error.is_empty() {
        console.line(&up_to_date_message(status));
    } else if is_once {
        return Err(Failure::text(format!("Error! {}", status.error)));
    } else if stderr().is_terminal() {
        console.error(&format!("Error! {}", status.error));
    } else {
        // Standard error probably goes to a log, which must not contain the values of keys.
        console.error(&format!("Error! {}", block.error_without_values()));
    }
    Ok(())
}

fn up_to_date_message(status: &SyncStatus) -> String {
    let SyncStatus { name, prefix, .. } = status;
    let has_no_files = status.hash == tribune_file_sync::hash(&Files::new());
    if has_no_files {
        format!("{name} is up to date: no key is below {prefix:?}")
    } else {
        format!("{name} is up to date")
    }
}

/// Converts the flags to a `sync` block, and parses that as an agent would.
fn settings(flags: &Parsed) -> Result<SyncSettings, Failure> {
    let mut block = Map::new();
    for Flag { name, .. } in COMMAND.flags.iter().filter(|flag| flag.name != "once") {
        let Some(text) = flags.text(name) else {
            continue;
        };
        let value = match *name {
            // A path may contain characters that are special to the shell, so it is passed in a
            // variable.
            "check" | "command" => {
                json!(["/bin/sh", "-c", text.replace("{}", "\"$TRIBUNE_PATH\"")])
            }
            "prefix" if text.trim().is_empty() => return Err(Failure::with_usage(EMPTY_PREFIX)),
            "file" | "folder" | "template" => {
                let refused = |error| Failure::with_usage(format!("-{name}: {error}"));
                json!(absolute(text).map_err(refused)?)
            }
            _ => json!(text),
        };
        block.insert(name.replace('-', "_"), value);
    }
    SyncSettings::parse(&Value::Object(block)).map_err(|why| Failure::with_usage(why.to_string()))
}
