//! Finds the command or flag that a user meant. It only suggests, and never runs anything.
//!
//! The typed words are compared with phrases: the name of each command, the suffixes of that name,
//! and the commands of other tools. The phrase that matches the most words wins, and ties go to the
//! closest spelling. A *habit* is a command or flag of another tool that users may type instead of
//! Tribune's. A *line* is the command line that is suggested for a phrase.

pub mod habits;

use std::cmp::Reverse;

use tribune_api::suggestions::{edit_distance, nearest};
use tribune_cli_base::Command;

use self::habits::{FLAG_HABITS, HABITS, SYNONYMS};
use crate::command_table::COMMANDS;

/// The parent of the commands at the top level.
const NO_PARENT: &str = "";
/// The maximum number of suggestions. A longer list would be no more useful than the help text.
const SUGGESTIONS_MAX: usize = 3;
/// The minimum length of an abbreviation. A shorter prefix would match too many commands.
const ABBREVIATION_CHARS_MIN: usize = 3;

/// Returns the error for `words` that are not a subcommand of `parent`, with a suggestion if there
/// is one. `parent` is empty at the top level. Returns `None` if `words` is empty.
pub(crate) fn unknown_command(parent: &str, words: &[String]) -> Option<String> {
    let word = words.first()?;
    if word.starts_with('-') {
        let advice = "write the options of a command after its name";
        return Some(format!("\nUnknown option {word:?}; {advice}"));
    }
    let what = if parent.is_empty() {
        "command"
    } else {
        "subcommand"
    };
    Some(match meant(parent, words).as_slice() {
        [] => format!("\nUnknown {what} {word:?}"),
        lines => format!(
            "\nUnknown {what} {word:?}; did you mean {}?",
            alternatives(lines)
        ),
    })
}

/// Returns a "Did you mean" hint for the failed command `name`, if the user seems to have meant its
/// `arguments` as a subcommand. For example, `keyring list` yields `keyring -list`.
///
/// A phrase that matches without typos wins. Typos are allowed only against the full names of
/// Tribune's commands, so that `lb route` yields `lb routes`.
pub(crate) fn instead_of_arguments(name: &str, arguments: &[String]) -> Option<String> {
    let without_typos = best_match(phrases(), name, arguments).filter(Match::is_spelled_right);
    let found = without_typos.or_else(|| {
        let full_command_names = command_phrases().filter(|phrase| phrase.omitted == 0);
        best_match(full_command_names, name, arguments)
    })?;
    Some(format!("\nDid you mean {}?", alternatives(&found.lines)))
}

/// Returns the flag of `command` that the user probably meant by the flag `unknown`.
pub fn flag(command: &Command, unknown: &str) -> Option<&'static str> {
    let own_flags = command.own_flags();
    let flag_names: Vec<_> = own_flags
        .iter()
        .chain(command.api_flags())
        .map(|flag| flag.name)
        .collect();
    let habits = FLAG_HABITS.iter().filter(|(typed, _)| *typed == unknown);
    let by_habit = habits
        .map(|(_, meant)| *meant)
        .find(|meant| flag_names.contains(meant));
    by_habit.or_else(|| nearest(unknown, flag_names).first().copied())
}

/// Returns the command lines that the user probably meant by typing `words` after the command
/// `parent`, such as `acl`. These candidates are tried in order, and the first that exists wins:
///
/// 1. A subcommand of `parent` that matches `words` without a misspelling. Synonyms are allowed.
/// 2. The only command that matches `words` exactly if `parent` is left out. For example, `acl
///    login` yields `login`.
/// 3. A subcommand of `parent` that matches `words` with a misspelling.
pub fn meant(parent: &str, words: &[String]) -> Vec<&'static str> {
    let under_parent = match best_match(phrases(), parent, words) {
        Some(found) if found.is_spelled_right() => return found.lines,
        misspelled_or_none => misspelled_or_none,
    };
    // The user is more likely to have put a real command under the wrong parent, as in `acl login`,
    // than to have misspelled a subcommand.
    let at_top_level =
        best_match(command_phrases(), NO_PARENT, words).filter(Match::is_exact_and_unique);
    let found = at_top_level.or(under_parent);
    found.map(|found| found.lines).unwrap_or_default()
}

fn alternatives(lines: &[&str]) -> String {
    lines
        .iter()
        .map(|line| format!("{line:?}"))
        .collect::<Vec<_>>()
        .join(" or ")
}

/// A sequence of words that a user might type, and the command line to suggest for it.
struct Phrase {
    words: Vec<&'static str>,
    /// The number of words that the phrase omits from the start of a command's name. For example,
    /// `token create` omits one word of `acl token create`.
    omitted: usize,
    line: &'static str,
}

/// Returns all phrases: the commands of other tools, and Tribune's own.
fn phrases() -> impl Iterator<Item = Phrase> {
    let habits = HABITS.iter().flat_map(|(typed, lines)| {
        lines.iter().map(move |line| Phrase {
            words: typed.split(' ').collect(),
            omitted: 0,
            line,
        })
    });
    habits.chain(command_phrases())
}

/// Returns the phrases by which a user might try to call each of Tribune's commands: its full name,
/// and the name without one or more leading words. For example, `acl token list` also yields `token
/// list` and `list`.
fn command_phrases() -> impl Iterator<Item = Phrase> {
    COMMANDS.iter().flat_map(|command| {
        (0..command.words().count()).map(move |omitted| {
            let words = command.words().skip(omitted).collect();
            Phrase {
                words,
                omitted,
                line: command.name,
            }
        })
    })
}

/// The command lines to suggest for what the user typed. They all fit equally well, and `rank` says
/// how well.
struct Match {
    rank: Rank,
    lines: Vec<&'static str>,
}

impl Match {
    /// True if no word is misspelled or abbreviated. A synonym counts as spelled right.
    fn is_spelled_right(&self) -> bool {
        self.rank.distance.spelling == 0
    }

    /// True if there is only one suggestion, and the user's words matched it without any spelling
    /// correction or synonym.
    fn is_exact_and_unique(&self) -> bool {
        self.is_spelled_right() && self.rank.distance.synonyms == 0 && self.lines.len() == 1
    }
}

/// How well a phrase matches the words that the user typed. Lower is better, and the fields are
/// compared in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    word_count: Reverse<usize>,
    distance: Distance,
    omitted: usize,
}

/// How far typed words are from a phrase: the cost of their misspellings, and the number of words
/// that match only as a synonym.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Distance {
    spelling: usize,
    synonyms: usize,
}

/// Finds the `phrases` that best match the `words` that the user typed after the command `parent`.
/// Returns `None` if none matches, or if so many match equally well that listing them would not
/// help.
fn best_match(
    phrases: impl Iterator<Item = Phrase>,
    parent: &str,
    words: &[String],
) -> Option<Match> {
    let before_flags = words.iter().take_while(|word| !word.starts_with('-'));
    let typed: Vec<_> = before_flags.map(|word| word.to_lowercase()).collect();
    let ranked: Vec<_> = phrases
        .filter_map(|phrase| Some((rank(&phrase, parent, &typed)?, phrase.line)))
        .collect();
    let best = ranked.iter().map(|(rank, _)| *rank).min()?;
    let mut lines = Vec::new();
    for (rank, line) in ranked {
        if rank == best && !lines.contains(&line) {
            lines.push(line);
        }
    }
    if lines.len() > SUGGESTIONS_MAX {
        return None;
    }
    Some(Match { rank: best, lines })
}

/// Ranks how well `phrase` matches the `words` typed after `parent`. Returns `None` unless the
/// phrase is `parent` followed by words that each resemble the typed word at the same position.
fn rank(phrase: &Phrase, parent: &str, words: &[String]) -> Option<Rank> {
    let parent_words: Vec<_> = parent.split_whitespace().collect();
    let rest = phrase
        .words
        .strip_prefix(parent_words.as_slice())
        .filter(|rest| !rest.is_empty())?;
    let mut sum = Distance::default();
    for (typed, known) in words.get(..rest.len())?.iter().zip(rest) {
        let Distance { spelling, synonyms } = distance(typed, known)?;
        sum.spelling += spelling;
        sum.synonyms += synonyms;
    }
    Some(Rank {
        word_count: Reverse(rest.len()),
        distance: sum,
        omitted: phrase.omitted,
    })
}

/// Returns how far a typed word is from a known word or from its closest synonym. Returns `None` if
/// it resembles none of them.
fn distance(typed: &str, known: &str) -> Option<Distance> {
    let synonym_groups = SYNONYMS.iter().filter(|group| group.contains(&known));
    let forms = synonym_groups
        .flat_map(|group| group.iter().copied())
        .chain([known]);
    forms
        .filter_map(|form| {
            Some(Distance {
                spelling: spelling_distance(typed, form)?,
                synonyms: usize::from(form != known),
            })
        })
        .min()
}

/// Returns 0 for equal words, 1 for an abbreviation, and 2 for each typing error. Returns `None` if
/// more than about one letter in three is wrong.
fn spelling_distance(typed: &str, known: &str) -> Option<usize> {
    let length = typed.chars().count();
    let edits = edit_distance(typed, known);
    if edits == 0 {
        return Some(0);
    }
    if length >= ABBREVIATION_CHARS_MIN && known.starts_with(typed) {
        return Some(1);
    }
    let edits_max = (length.min(known.len()) + 1) / 3;
    if edits > edits_max {
        return None;
    }
    Some(2 * edits)
}
