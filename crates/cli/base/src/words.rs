//! Parses a command's arguments, and decides what happens to unexpected positional arguments, which
//! this crate calls words.
//!
//! Invariant: no word is dropped silently. A command accepts as many words as its usage line shows,
//! and refuses any more, unless its [`WordRule`] allows a warning instead. The program omits these
//! warnings only when it is invoked as `consul`.
//!
//! Existing scripts pass words to some commands that take none. To keep those scripts working, such
//! a command ignores harmless words with a warning.

use tribune_api::flags::parse_bool;

use crate::command::{Command, Failure};
use crate::flags::{Flag, Kind, Parsed, parse};

/// How a command treats the positional arguments (words) after its flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WordRule {
    /// The command accepts at most as many positional arguments as its usage line shows. It also
    /// refuses a flag that comes after a positional argument.
    AsInUsage,
    /// Like `AsInUsage`, but flags may also come between and after the positional arguments.
    FlagsAnywhere,
    /// The command checks the number of its positional arguments itself, because scripts expect
    /// Consul's error message. A positional argument that looks like a flag only causes a warning:
    /// it may be data, such as the value in `kv put`.
    CountedByCommand,
    /// The positional arguments are the command line of another program, so they are not checked.
    Program,
    /// The command takes no positional arguments, but existing scripts may pass some anyway.
    /// `HarmlessWords` says which arguments the command ignores with a warning. Other arguments are
    /// normally an error, and so is anything that looks like a mistyped flag.
    ///
    /// New commands must not use this variant.
    Tolerated(HarmlessWords),
}

impl WordRule {
    /// The usual way to handle unexpected positional arguments that existing scripts may pass:
    /// ignore them with a warning. A mistyped flag or a verb such as `delete` is still refused,
    /// because the user would otherwise think that it had taken effect.
    pub const TOLERATED: WordRule = WordRule::Tolerated(HarmlessWords::AllButActions);
}

/// Which positional arguments a command that takes none ignores with a warning. Other arguments are
/// normally an error, because ignoring them could make the command do something that the user did
/// not intend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HarmlessWords {
    /// The command ignores unexpected positional arguments, except the verbs in `ACTION_WORDS`. For
    /// example, `operator certificates renew` fails, because the user would otherwise think that
    /// something had been renewed.
    AllButActions,
    /// Like `AllButActions`, but if one of the listed flags is given, the command normally refuses
    /// positional arguments. For example, a user may type `maint -enable web` and mean
    /// `-service=web`. Ignoring `web` would put the whole node into maintenance.
    NoneWithFlags(&'static [&'static str]),
    /// The command ignores only the listed positional arguments.
    Only(&'static [&'static str]),
}

impl HarmlessWords {
    /// Returns true if the command may ignore the positional argument `word` with a warning.
    fn may_ignore(self, word: &str, flags: &Parsed) -> bool {
        let is_action = ACTION_WORDS.contains(&word);
        match self {
            HarmlessWords::AllButActions => !is_action,
            HarmlessWords::NoneWithFlags(names) => {
                let has_listed_flag = names.iter().any(|name| flags.text(name).is_some());
                !is_action && !has_listed_flag
            }
            HarmlessWords::Only(words) => words.contains(&word),
        }
    }
}

/// Verbs that a command refuses, instead of ignoring them, when they appear as unexpected
/// positional arguments. Otherwise the user would think that the action had been carried out.
const ACTION_WORDS: [&str; 11] = [
    "delete", "disable", "enable", "remove", "renew", "reset", "restart", "revoke", "rotate",
    "stop", "upgrade",
];

/// A command's arguments after they have been parsed and accepted.
#[derive(Debug)]
pub struct CommandLine {
    pub flags: Parsed,
    /// Warnings about the arguments, which the caller prints to standard error.
    pub warnings: Vec<String>,
}

/// Parses the arguments that follow the name of a command.
///
/// # Errors
/// A flag is unknown or has a bad value, or the command does not accept a positional argument.
pub fn read(command: &Command, arguments: &[String]) -> Result<CommandLine, Failure> {
    let line = read_by_rule(command, arguments);
    line.map_err(|failure| Failure {
        code: command.bad_flags_code,
        ..failure
    })
}

fn read_by_rule(command: &Command, arguments: &[String]) -> Result<CommandLine, Failure> {
    let known_flags = command.all_flags();
    let mut flags = parse(&known_flags, arguments).map_err(Failure::of_flag_error)?;
    let before_words = argument_before_words(arguments, &flags);
    // After `--`, everything is a positional argument, even if it looks like a flag.
    let misplaced = if before_words == "--" {
        None
    } else {
        flags.misplaced(&known_flags)
    };
    let misplaced_note =
        misplaced.map(|flag| format!("{flag:?} is not read as a flag: flags come first"));
    let mut warnings = Vec::new();
    match command.word_rule {
        WordRule::Program => {}
        WordRule::AsInUsage => require_usage(command, &flags.words, misplaced_note)?,
        WordRule::FlagsAnywhere => {
            flags = flags
                .with_later_flags(&known_flags)
                .map_err(Failure::of_flag_error)?;
            require_usage(command, &flags.words, None)?;
        }
        WordRule::CountedByCommand => {
            if let Some(note) = misplaced_note {
                warnings.push(format!("Warning: {note}"));
            }
        }
        WordRule::Tolerated(harmless) => {
            if !can_ignore_words(&known_flags, &flags, before_words, harmless) {
                // The command takes no positional arguments, so this fails with the standard error
                // message about unexpected ones.
                require_usage(command, &flags.words, misplaced_note)?;
            }
            let ignored = std::mem::take(&mut flags.words);
            warnings.extend(ignored.iter().map(|word| warning_for_ignored(word)));
        }
    }
    Ok(CommandLine { flags, warnings })
}

/// Returns the argument right before the first positional one, or `""` if there is none.
fn argument_before_words<'a>(arguments: &'a [String], flags: &Parsed) -> &'a str {
    // The positional arguments come last, so count back from the end.
    arguments
        .iter()
        .rev()
        .nth(flags.words.len())
        .map_or("", String::as_str)
}

/// For a command that takes no positional arguments but was given some, returns true if it is safe
/// to ignore them. That is not the case if, for example, one of them looks like a flag or like an
/// action such as `delete`.
///
/// `before_words` is the argument right before the positional ones. It shows whether the user meant
/// the first of them as the value of a boolean flag, as in `-wan false`.
fn can_ignore_words(
    known_flags: &[&Flag],
    flags: &Parsed,
    before_words: &str,
    harmless: HarmlessWords,
) -> bool {
    if let Some(is_on) = intended_bool(known_flags, before_words, &flags.words) {
        // In `-wan false`, the parser turns the flag on and takes `false` for a positional
        // argument. Ignoring it would do the opposite of what the user meant, so only `true` is
        // safe.
        return is_on && flags.words.len() == 1;
    }
    // Empty arguments are harmless, because they come from empty variables in scripts.
    if flags.words.iter().all(String::is_empty) {
        return true;
    }
    flags
        .words
        .iter()
        .all(|word| harmless.may_ignore(word, flags) && !is_meant_as_flag(known_flags, word))
}

/// Returns the warning for a positional argument that has no effect.
pub fn warning_for_ignored(word: &str) -> String {
    format!("Warning: the argument {word:?} is ignored")
}

/// Fails if there are more positional arguments than the usage line allows, or if one of them is a
/// misplaced flag. `misplaced_note` is the message about that flag, if there is one.
///
/// Source: Consul's behaviour, as recorded in transcripts/cli/kv.txt.
fn require_usage(
    command: &Command,
    words: &[String],
    misplaced_note: Option<String>,
) -> Result<(), Failure> {
    let count_max = words_max(command.arguments);
    let mut lines = Vec::new();
    if let Some(count_max) = count_max
        && words.len() > count_max
    {
        lines.push(format!(
            "Too many arguments (expected {count_max}, got {})",
            words.len()
        ));
    }
    let takes_no_words = count_max == Some(0);
    if takes_no_words && let Some(word) = words.first() {
        lines.push(format!(
            "{word:?} is not the value of a flag. Write -flag=value, and quote a value with spaces"
        ));
    }
    if let Some(note) = misplaced_note {
        lines.push(note);
    }
    if lines.is_empty() {
        Ok(())
    } else {
        Err(Failure::multiline(lines.join("\n")))
    }
}

/// Counts the positional arguments that a usage line such as `[options] KEY [DATA]` allows. Returns
/// `None` if the line contains `...` or `--`, which allow any number.
pub fn words_max(usage: &str) -> Option<usize> {
    let mut count = 0_usize;
    for part in usage.split_whitespace() {
        match part.trim_matches(['[', ']']) {
            "options" => {}
            "--" => return None,
            // `A | B` is a single argument, so the two alternatives must be counted only once.
            "|" => count = count.saturating_sub(1),
            flag if flag.starts_with('-') => {}
            repeated if repeated.ends_with("...") => return None,
            _ => count += 1,
        }
    }
    Some(count)
}

/// Detects a boolean flag that is followed by a separate value, as in `-wan true`, and returns the
/// value that the user intended.
fn intended_bool(known_flags: &[&Flag], before_words: &str, words: &[String]) -> Option<bool> {
    let name = before_words.strip_prefix('-')?.trim_start_matches('-');
    let is_bool_flag = known_flags
        .iter()
        .any(|flag| flag.name == name && flag.kind == Kind::Bool);
    if !is_bool_flag {
        return None;
    }
    parse_bool(words.first()?)
}

/// Returns true if the positional argument `word` was probably meant as a flag. Either it starts
/// with a dash, or it is the name of a known flag without the dash, such as `rotate` for `-rotate`.
fn is_meant_as_flag(known_flags: &[&Flag], word: &str) -> bool {
    let name = word.split_once('=').map_or(word, |(name, _)| name);
    word.starts_with('-') || known_flags.iter().any(|flag| flag.name == name)
}
