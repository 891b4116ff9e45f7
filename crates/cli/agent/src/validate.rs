//! `validate`: reads configuration files as the agent would, and starts nothing.

use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, hints};
use tribune_config::{AgentArgs, Machine, Validated, validate_any};

pub const COMMAND: Command = Command {
    name: "validate",
    synopsis: "Checks configuration files",
    arguments: "[options] FILE_OR_DIRECTORY...",
    help: "
Reads configuration files and directories as an agent would, and reports any
errors. The command exits with 0 if the configuration is valid. Files with
nothing but load_balancer blocks are checked as files for `{program} lb`.

    $ {program} validate /etc/tribune.d
    $ {program} validate front-door.hcl
",
    flags: &[
        Flag::text(
            "config-format",
            "The format of files whose names do not end in .hcl or .json: hcl or json.",
        ),
        Flag::bool("quiet", "Print nothing if the files are valid."),
    ],
    run: Run::Flags(run),
    ..Command::LOCAL
};

/// Loads the given configuration files, and reports their errors and warnings. The messages follow
/// Consul's.
///
/// Source: Consul's responses, as recorded in transcripts/config/validate.txt.
fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let format = flags.text_or("config-format", "");
    if !matches!(format, "" | "hcl" | "json") {
        // Consul's message lacks the closing quote too.
        return Err(Failure::text(
            "-config-format must be either 'hcl' or 'json",
        ));
    }
    if flags.words.is_empty() {
        return Err(Failure::text(
            "Must specify at least one config file or directory",
        ));
    }
    let args = AgentArgs {
        config_paths: flags.words.clone(),
        config_format: Some(format.to_string()),
        ..AgentArgs::default()
    };
    let validated = match validate_any(&args, &Machine) {
        Ok(validated) => validated,
        Err(errors) => {
            console.error_lines(&format!("Config validation failed: {errors}"));
            console.hint(&hints::invalid_configuration());
            return Err(Failure::code(1));
        }
    };
    let (warnings, startup_check) = match &validated {
        Validated::Agent(loaded) => (&loaded.warnings, tribune_agent::preflight(&loaded.config)),
        Validated::Balancers {
            plain,
            front_doors,
            warnings,
        } => (
            warnings,
            tribune_agent::check_balancer_files(plain, front_doors),
        ),
    };
    let startup_warnings =
        startup_check.map_err(|why| Failure::of_error("Config validation failed", &why))?;
    for warning in warnings.iter().chain(&startup_warnings) {
        console.error(warning);
    }
    if !flags.bool("quiet") {
        console.line("Configuration is valid!");
    }
    Ok(())
}
