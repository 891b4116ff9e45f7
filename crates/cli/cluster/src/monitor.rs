//! `monitor`: streams the agent's log.

use tribune_cli_base::console::runtime;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::Client;
use tribune_client::api::visible;

pub const COMMAND: Command = Command {
    name: "monitor",
    synopsis: "Streams the agent's log",
    help: "
Streams the agent's log until you interrupt the command. You can ask for more
detail than the agent's own log_level provides.

    $ {program} monitor -log-level=debug
",
    flags: &[
        Flag::bool("log-json", "Show lines as JSON."),
        Flag::text(
            "log-level",
            "The log level: trace, debug, info (the default), warn or error.",
        ),
    ],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

const LEVEL_DEFAULT: &str = "INFO";

/// Runs `monitor`, which prints the agent's log lines as they arrive.
///
/// Source: Consul's output, as recorded in transcripts/cli/event.txt.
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
    // An incomplete line is held back, because a UTF-8 character may be split between two chunks.
    let mut pending = Vec::new();
    loop {
        match log.next().await {
            Ok(Some(chunk)) => {
                pending.extend_from_slice(&chunk);
                if let Some(last_newline) = pending.iter().rposition(|byte| *byte == b'\n') {
                    let lines: Vec<u8> = pending.drain(..=last_newline).collect();
                    console.print(&visible::bytes(&lines));
                }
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
