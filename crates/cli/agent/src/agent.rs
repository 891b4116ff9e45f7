//! `agent`: runs an agent in the foreground. The config crate defines and parses its flags.

use tribune_agent::AgentExit;
use tribune_cli_base::{Command, Console, Failure, Run, hints};
use tribune_config::parse_agent_args;

pub const COMMAND: Command = Command {
    name: "agent",
    synopsis: "Runs an agent",
    help: "
Runs an agent in the foreground until you interrupt it. Every machine in a
cluster runs one agent, either as a server or as a client. To try Tribune on
one machine, use -dev. For production, let `{program} setup` write the
configuration.

    $ {program} agent -dev
    $ {program} agent -config-dir=/etc/tribune.d
    $ {program} agent -server -bootstrap-expect=1 -data-dir=/var/lib/tribune

The agent accepts all flags of Consul's agent. When it starts, it lists those
that have no effect yet.
",
    run: Run::Agent(run),
    ..Command::LOCAL
};

/// Checks the flags before starting the agent, so that a bad flag shows the usage. The agent itself
/// reports all other errors.
///
/// Source: Consul's behaviour, as recorded in transcripts/config/validate.txt.
fn run(console: &mut Console, words: &[String]) -> Result<(), Failure> {
    parse_agent_args(words).map_err(Failure::of_flag_error)?;
    match tribune_agent::run(words) {
        AgentExit::Stopped => Ok(()),
        AgentExit::InvalidConfig => {
            console.hint(&hints::invalid_configuration());
            Err(Failure::code(1))
        }
        AgentExit::Failed => Err(Failure::code(1)),
    }
}
