//! `monitor`: shows the agent's log while it is written.

use tribune_cli_base::console::runtime;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::Client;
use tribune_client::api::visible;

pub const COMMAND: Command = Command {
    name: "monitor",
    synopsis: "Streams the agent's log",
    help: "
Shows what the agent logs from now on, until it is interrupted. The level may
be lower than the agent's own log_level.

    $ {program} monitor -log-level=debug
",
    flags: &[
        Flag::bool("log-json", "Show lines as JSON."),
        Flag::text(
            "log-level",
            "trace, debug, info (the default), warn or error.",
        ),
    ],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

/// Source: transcripts/cli/event.txt.
fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    let level = flags.text_or("log-level", LEVEL_DEFAULT).to_owned();
    runtime()?.block_on(follow(console, &client, &level, flags.bool("log-json")))
}

async fn follow(
    console: &mut Console,
    client: &Client,
    level: &str,
    as_json: bool,
) -> Result<(), Failure> {
    let opened = client.agent().monitor(level, as_json).await;
    let mut log =
        opened.map_err(|error| Failure::text(format!("Error starting monitor: {error}")))?;
    // The text after the last line end: a character may end in the next part.
    let mut begun = Vec::new();
    loop {
        match log.next().await {
            Ok(Some(part)) => {
                begun.extend_from_slice(&part);
                let lines = begun
                    .iter()
                    .rposition(|byte| *byte == b'\n')
                    .map_or(0, |at| at + 1);
                let rest = begun.split_off(lines);
                console.print(&visible::bytes(&std::mem::replace(&mut begun, rest)));
            }
            // An agent that was killed closes its connections without a message.
            Ok(None) | Err(_) => {
                console.error("Remote side ended the monitor! This usually means that the");
                console.error("remote side has exited or crashed.");
                return Ok(());
            }
        }
    }
}

const LEVEL_DEFAULT: &str = "INFO";
