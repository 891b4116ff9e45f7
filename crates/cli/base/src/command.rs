//! Commands as data: the rows of the table. Parsing, help and dispatch all read them.

use std::fmt::Display;

use super::console::Console;
use super::flags::{Flag, Parsed};
use super::words::WordRule;
use super::{http, message};

/// One row of the table.
pub struct Command {
    /// Words, with a blank between: `kv get`.
    pub name: &'static str,
    /// One line for lists of commands.
    pub synopsis: &'static str,
    /// The words after the name in the usage line. The parser takes their number from here.
    pub arguments: &'static str,
    /// What happens to surplus words, and to flags that follow a word.
    pub word_rule: WordRule,
    /// Paragraphs of help. `{program}` is the name the program was called by.
    pub help: &'static str,
    pub flags: &'static [Flag],
    /// The flags of the HTTP API that it has besides its own.
    pub api: Api,
    /// The exit code if a flag or a word is refused.
    pub bad_flags_code: u8,
    pub run: Run,
}

/// Whether a command uses the agent's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    None,
    /// For the agent itself.
    Agent,
    /// For the servers, also of another datacenter.
    Servers,
}

pub enum Run {
    /// Has commands below it and does nothing itself.
    Parent,
    Flags(fn(&mut Console, &Parsed) -> Result<(), Failure>),
    /// Runs an agent, and so parses its words by the flags of the configuration.
    Agent(fn(&mut Console, &[String]) -> Result<(), Failure>),
}

/// The result of a command that failed.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    pub code: u8,
    pub text: Option<String>,
    pub shows_usage: bool,
}

impl Failure {
    /// A message of one line. It may quote anything, because line breaks in it are escaped.
    pub fn text(text: impl Into<String>) -> Self {
        Failure::multiline(message::escape_message(&text.into()))
    }

    /// The message `context: error`. It has one line, unless the error is a list of errors.
    pub fn of_error(context: &str, error: &dyn Display) -> Self {
        let context = message::escape_message(context);
        let error = message::error_lines(&error.to_string());
        Failure::multiline(format!("{context}: {error}"))
    }

    /// A message whose line breaks stay. The caller must escape any text that it quotes.
    pub fn multiline(text: impl Into<String>) -> Self {
        Failure {
            code: 1,
            text: Some(text.into()),
            shows_usage: false,
        }
    }

    pub fn usage() -> Self {
        Failure {
            code: 1,
            text: None,
            shows_usage: true,
        }
    }

    pub fn with_usage(text: impl Into<String>) -> Self {
        Failure {
            shows_usage: true,
            ..Failure::text(text)
        }
    }

    /// For a command that has printed its errors already.
    pub fn code(code: u8) -> Self {
        Failure {
            code,
            text: None,
            shows_usage: false,
        }
    }
}

/// Returns a function for `map_err`. For example, `failed("Cannot read")` turns an error into the
/// failure `Cannot read: <error>`. White space at the end of the error is dropped.
pub fn failed<E: Display>(context: impl Display) -> impl Fn(E) -> Failure {
    move |error| Failure::of_error(&context.to_string(), &error.to_string().trim_end())
}

impl Command {
    /// A command that only has others below it.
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

    /// The usual fields of a command that calls the servers.
    pub const FOR_SERVERS: Command = Command {
        arguments: "[options]",
        api: Api::Servers,
        ..Command::PARENT
    };

    /// The usual fields of a command that calls the agent itself.
    pub const FOR_AGENT: Command = Command {
        api: Api::Agent,
        ..Command::FOR_SERVERS
    };

    /// The usual fields of a command without the flags of the API.
    pub const LOCAL: Command = Command {
        api: Api::None,
        ..Command::FOR_SERVERS
    };

    /// The paragraphs of help, or the synopsis if there are none.
    pub fn description(&self, program: &str) -> String {
        match self.help.trim() {
            "" => format!("{}.", self.synopsis),
            help => help.replace("{program}", program),
        }
    }

    pub fn words(&self) -> impl Iterator<Item = &'static str> {
        self.name.split(' ')
    }

    pub fn all_flags(&self) -> Vec<&'static Flag> {
        self.api_flags().into_iter().chain(self.flags).collect()
    }

    /// The flags that the help lists as the command's own.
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

/// The flags of `agent`, from the table of the configuration.
fn agent_flags() -> Vec<Flag> {
    let of_row = |flag: tribune_config::flags::Flag| {
        if flag.is_bool {
            Flag::bool(flag.name, flag.doc)
        } else {
            Flag::text(flag.name, flag.doc)
        }
    };
    tribune_config::flags::flags()
        .into_iter()
        .map(of_row)
        .collect()
}
