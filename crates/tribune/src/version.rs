//! The `version` command. It prints Tribune's version and the Consul release that Tribune is
//! compatible with, because other programs check that release.

use serde_json::json;
use tribune_cli_base::output::{FORMAT_FLAG, indented, wants_json};
use tribune_cli_base::{Command, Console, Failure, Parsed, Run, WordRule};
use tribune_client::api::version::{BUILD_DATE, CONSUL_VERSION, TRIBUNE_VERSION};
use tribune_membership::self_registration::Build;

pub(crate) const COMMAND: Command = Command {
    name: "version",
    synopsis: "Shows the version",
    help: "
Shows this program's version and the release of Consul it is compatible with.

    $ {program} version
",
    flags: &[FORMAT_FLAG],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(run),
    ..Command::LOCAL
};

/// The commit that this program is built from, and its date.
pub(crate) const BUILD: Build = Build {
    revision: match option_env!("TRIBUNE_REVISION") {
        Some(revision) => revision,
        None => "",
    },
    date: match option_env!("TRIBUNE_BUILD_DATE") {
        Some(date) => date,
        None => BUILD_DATE,
    },
};

/// The gossip protocol version that the compatible Consul release speaks by default.
const PROTOCOL_DEFAULT: u8 = 2;
/// The lowest gossip protocol version that the compatible Consul release understands.
const PROTOCOL_MIN: u8 = 2;
/// The highest gossip protocol version that the compatible Consul release understands.
const PROTOCOL_MAX: u8 = 3;

/// Prints the version as text or as JSON. The JSON has Consul's fields, plus `TribuneVersion`.
///
/// Source: Consul's behaviour, as recorded in transcripts/cli/general.txt.
fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    if !wants_json(flags)? {
        print(console);
        return Ok(());
    }
    let version = json!({
        "Version": CONSUL_VERSION,
        "Revision": BUILD.revision,
        "Prerelease": "",
        "BuildDate": BUILD.date,
        "RPC": { "Default": PROTOCOL_DEFAULT, "Min": PROTOCOL_MIN, "Max": PROTOCOL_MAX },
        "TribuneVersion": TRIBUNE_VERSION,
    });
    console.write(indented(&version, "   ")?.as_bytes());
    Ok(())
}

/// Prints the version as text. When the program is invoked as `consul`, the first line has Consul's
/// format, because scripts parse it.
pub(crate) fn print(console: &mut Console) {
    if console.is_consul() {
        console.line(&format!("Consul v{CONSUL_VERSION}"));
    } else {
        let compatible = format!("compatible with Consul v{CONSUL_VERSION}");
        console.line(&format!("Tribune v{TRIBUNE_VERSION} ({compatible})"));
        if !BUILD.revision.is_empty() {
            console.line(&format!("Revision {}", BUILD.revision));
        }
    }
    console.line(&format!("Build Date {}", BUILD.date));
    console.line(&format!(
        "Protocol {PROTOCOL_DEFAULT} spoken by default, understands {PROTOCOL_MIN} to \
         {PROTOCOL_MAX} (agent will automatically use protocol >{PROTOCOL_DEFAULT} when speaking \
         to compatible agents)"
    ));
}
