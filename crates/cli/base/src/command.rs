//! The definition of a command. Argument parsing, help and dispatch all read these definitions.

use std::fmt::Display;

use tribune_api::flags::FlagError;
use tribune_config::keys_and_defaults;

use super::console::Console;
use super::flags::{Flag, Parsed};
use super::words::WordRule;
use super::{http, message};

/// The definition of one command, which is a row in the program's table of commands.
pub struct Command {
    /// The full name of the command, with spaces between its words, such as `kv get`.
    pub name: &'static str,
    /// A one-line summary, which is shown in lists of commands.
    pub synopsis: &'static str,
    /// The part of the usage line after the name, such as `[options] KEY`. The parser derives the
    /// maximum number of positional arguments from it.
    pub arguments: &'static str,
    /// How the command treats surplus positional arguments, and flags that follow one.
    pub word_rule: WordRule,
    /// The help text. `{program}` is replaced by the name under which the program was invoked.
    /// An indented paragraph holds examples, each of which starts with `$ `. The same text serves
    /// `-help`, the manual pages and `docs/reference/commands.md`.
    pub help: &'static str,
    pub flags: &'static [Flag],
    /// Selects the flags of the HTTP API that the command accepts in addition to `flags`.
    pub api: Api,
    /// The exit code for an invalid flag or positional argument.
    pub bad_flags_code: u8,
    pub run: Run,
}

/// Whether a command uses the agent's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    None,
    /// The command talks to an agent, but has no flags `-datacenter` and `-stale`. This suits
    /// commands whose requests the agent answers without forwarding them to the servers.
    Agent,
    /// The command sends requests that the agent forwards to the servers, so it also accepts
    /// `-datacenter` and `-stale`.
    Servers,
}

/// What happens when a command is run.
pub enum Run {
    /// The command only groups subcommands, and does nothing itself.
    Parent,
    /// The function receives the parsed flags and positional arguments.
    Flags(fn(&mut Console, &Parsed) -> Result<(), Failure>),
    /// The command starts an agent. The function in this variant receives the unparsed arguments,
    /// because the configuration crate parses an agent's flags.
    Agent(fn(&mut Console, &[String]) -> Result<(), Failure>),
}

/// The result of a command that failed.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    /// The exit code of the process.
    pub code: u8,
    /// The error message, already escaped for printing.
    pub text: Option<String>,
    /// True if the command's help is printed with the error.
    pub shows_usage: bool,
    /// The name of the unknown flag that caused the failure, so that a similar one can be
    /// suggested.
    pub unknown_flag: Option<String>,
}

impl Failure {
    /// Creates a failure with a one-line message. Line breaks in `text` are escaped, so it may
    /// quote untrusted input.
    pub fn text(text: impl Into<String>) -> Self {
        Failure::multiline(message::escape_message(&text.into()))
    }

    /// Creates a failure with the message `context: error`. The message takes one line, unless
    /// `error` is a list of errors.
    pub fn of_error(context: &str, error: &dyn Display) -> Self {
        let context = message::escape_message(context);
        let error = message::error_lines(&error.to_string());
        Failure::multiline(format!("{context}: {error}"))
    }

    /// Creates a failure whose message keeps its line breaks. The caller must escape any untrusted
    /// text in it.
    pub fn multiline(text: impl Into<String>) -> Self {
        Failure {
            code: 1,
            text: Some(text.into()),
            shows_usage: false,
            unknown_flag: None,
        }
    }

    /// Creates a failure that only shows the command's help.
    pub fn usage() -> Self {
        Failure {
            code: 1,
            text: None,
            shows_usage: true,
            unknown_flag: None,
        }
    }

    /// Creates a failure with a one-line message that also shows the command's help.
    pub fn with_usage(text: impl Into<String>) -> Self {
        Failure {
            shows_usage: true,
            ..Failure::text(text)
        }
    }

    /// Creates the failure for a command line whose flags are refused. It shows the command's help.
    pub fn of_flag_error(error: FlagError) -> Self {
        let mut failure = Failure::with_usage(error.to_string());
        if let FlagError::Unknown(name) = error {
            failure.unknown_flag = Some(name);
        }
        failure
    }

    /// Creates a failure without a message, for a command that has already printed its errors.
    pub fn code(code: u8) -> Self {
        Failure {
            code,
            text: None,
            shows_usage: false,
            unknown_flag: None,
        }
    }
}

/// Returns a function for `map_err`. For example, `failed("Cannot read")` turns an error into the
/// failure `Cannot read: <error>`. White space at the end of the error is dropped.
pub fn failed<E: Display>(context: impl Display) -> impl Fn(E) -> Failure {
    move |error| Failure::of_error(&context.to_string(), &error.to_string().trim_end())
}

impl Command {
    /// The default fields of a command that only groups subcommands.
    pub const PARENT: Command = Command {
        name: "",
        synopsis: "",
        arguments: "<subcommand> [options] [args]",
        word_rule: WordRule::AsInUsage,
        help: "",
        flags: &[],
        api: Api::None,
        bad_flags_code: 1,
        run: Run::Parent,
    };

    /// Default field values for a command whose requests the agent forwards to the servers. The
    /// command therefore accepts `-datacenter` and `-stale`.
    pub const FOR_SERVERS: Command = Command {
        arguments: "[options]",
        api: Api::Servers,
        ..Command::PARENT
    };

    /// Default field values for a command whose requests the agent answers without forwarding them
    /// to the servers.
    pub const FOR_AGENT: Command = Command {
        api: Api::Agent,
        ..Command::FOR_SERVERS
    };

    /// Default field values for a command that does not accept the flags for connecting to an
    /// agent, such as `-http-addr` and `-token`.
    pub const LOCAL: Command = Command {
        api: Api::None,
        ..Command::FOR_SERVERS
    };

    /// Returns the command's help text, or its synopsis if it has no help text.
    pub fn description(&self, program: &str) -> String {
        match self.help.trim() {
            "" => format!("{}.", self.synopsis),
            help => help.replace("{program}", program),
        }
    }

    /// Returns the words of the command's name.
    pub fn words(&self) -> impl Iterator<Item = &'static str> {
        self.name.split(' ')
    }

    pub fn all_flags(&self) -> Vec<&'static Flag> {
        self.api_flags().into_iter().chain(self.flags).collect()
    }

    /// Returns the command's flags, without those that all commands of the HTTP API share.
    pub fn own_flags(&self) -> Vec<Flag> {
        match self.run {
            Run::Agent(_) => agent_flags(),
            Run::Parent | Run::Flags(_) => self.flags.to_vec(),
        }
    }

    pub fn api_flags(&self) -> Vec<&'static Flag> {
        match self.api {
            Api::None => Vec::new(),
            Api::Agent => http::AGENT_FLAGS.iter().collect(),
            Api::Servers => http::AGENT_FLAGS.iter().chain(http::SERVER_FLAGS).collect(),
        }
    }
}

/// Returns the flags of the `agent` command, which the configuration crate defines.
fn agent_flags() -> Vec<Flag> {
    let mut flags = Vec::new();
    for flag in tribune_config::flags::flags() {
        let definition = if flag.is_bool {
            Flag::bool(flag.name, flag.doc)
        } else {
            Flag::text(flag.name, flag.doc)
        };
        let row = keys_and_defaults::rows().find(|row| row.flag == Some(flag.name));
        flags.push(Flag {
            config_key: row.map(|row| row.key),
            ..definition
        });
    }
    flags
}
