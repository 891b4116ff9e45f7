//! `connect ca`: the settings of the built-in CA. Source: recording cli/config.

use tribune_api::schema::is_same_field;
use tribune_cli_base::output::indented;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule, failed};
use tribune_mesh_ca::CaSettings;

use super::{Agent, read_text};

const ROUTE: &str = "/v1/connect/ca/configuration";

pub const COMMAND: Command = Command {
    name: "connect ca",
    synopsis: "Manages the built-in CA",
    help: "
Manages the built-in certificate authority (CA), which issues the certificates
of the service mesh.

    $ {program} connect ca get-config
",
    ..Command::PARENT
};

pub const GET: Command = Command {
    name: "connect ca get-config",
    synopsis: "Shows the configuration of the CA",
    help: "
Prints the configuration of the mesh's CA as JSON.

    $ {program} connect ca get-config
",
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(get),
    ..Command::FOR_SERVERS
};

pub const SET: Command = Command {
    name: "connect ca set-config",
    synopsis: "Replaces the configuration of the CA",
    help: "
Replaces the configuration of the mesh's CA. The file has the format that
`{program} connect ca get-config` prints. A new PrivateKey rotates the root
certificate without interrupting traffic.

    $ {program} connect ca set-config -config-file=ca.json
",
    flags: &[
        Flag::text("config-file", "The JSON file with the new configuration."),
        Flag::bool(
            "force-without-cross-signing",
            "Accepted for compatibility. The CA cross-signs the new root whenever it can.",
        ),
    ],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(set),
    ..Command::FOR_SERVERS
};

fn get(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let config: serde_json::Value = Agent::new(console, flags)?
        .get(ROUTE, "", &[])
        .map_err(failed("Error querying CA configuration"))?;
    console.print(&(indented(&config, "\t")? + "\n"));
    Ok(())
}

fn set(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let path = flags
        .given("config-file")
        .ok_or_else(|| Failure::text("The -config-file flag is required"))?;
    let text = read_text(console, path)
        .map_err(|error| error.cause())
        .map_err(failed("Error reading config file"))?;
    let config: serde_json::Value = text.parse().map_err(failed("Error parsing config file"))?;
    Agent::new(console, flags)?
        .write("PUT", (ROUTE, ""), &[], &config)
        .map_err(failed("Error setting CA configuration"))?;
    console.line("Configuration updated!");
    warn_about_unknown_settings(console, &config);
    Ok(())
}

/// Prints a warning if the field `Config` of `config` has settings that the CA ignores.
fn warn_about_unknown_settings(console: &mut Console, config: &serde_json::Value) {
    let Some(fields) = config.as_object() else {
        return;
    };
    for (name, value) in fields {
        if is_same_field(name, "Config")
            && let Some(settings) = value.as_object()
            && let Some(why) = CaSettings::warning(settings)
        {
            console.error(&format!("Warning: {why}"));
        }
    }
}
