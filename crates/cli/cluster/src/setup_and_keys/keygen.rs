//! `keygen`: prints a new gossip encryption key.

use tribune_cli_base::gossip_key::new_key;
use tribune_cli_base::{Command, Console, Failure, Parsed, Run, WordRule};

pub const COMMAND: Command = Command {
    name: "keygen",
    synopsis: "Generates a gossip encryption key",
    help: "
Prints a new random key for encrypting gossip. Give all agents of a cluster
the same key, in the `encrypt` setting.

    $ {program} keygen
",
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(run),
    ..Command::LOCAL
};

/// Prints a new gossip encryption key: 32 random bytes in base64, on one line.
///
/// Source: Consul's responses, as recorded in transcripts/cli/event.txt, which also covers
/// `keygen`.
fn run(console: &mut Console, _: &Parsed) -> Result<(), Failure> {
    console.line(&new_key());
    Ok(())
}
