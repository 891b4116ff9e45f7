//! Finds the command or flag that a user meant. It only suggests, and never runs anything.
//!
//! The typed words are compared with phrases: the name of each command, the ends of that name, and
//! the habits from other tools. The phrase that explains the most words wins, and then the nearest.

pub mod habits;

use std::cmp::Reverse;

use tribune_api::suggestions::{edit_distance, nearest};
use tribune_cli_base::Command;

use self::habits::{FLAG_HABITS, HABITS, SYNONYMS};
use crate::command_table::COMMANDS;

/// The error for `words` that name no command below `parent`, which is empty for the program. None
/// if there are no words.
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

/// A hint for a failed command whose arguments look like a subcommand, as in `keyring list`.
/// It allows for a typing error only if the command does have subcommands, as in `lb route`.
pub(crate) fn instead_of_arguments(name: &str, arguments: &[String]) -> Option<String> {
    let spelled_right = best_match(phrases(), name, arguments).filter(Match::is_spelled_right);
    let whole_names = command_phrases().filter(|phrase| phrase.omitted == 0);
    let found = spelled_right.or_else(|| best_match(whole_names, name, arguments))?;
    Some(format!("\nDid you mean {}?", alternatives(&found.lines)))
}

/// The flag of a command that an unknown one probably stands for.
pub fn flag(command: &Command, unknown: &str) -> Option<&'static str> {
    let own = command.own_flags();
    let known: Vec<_> = own
        .iter()
        .chain(command.api_flags())
        .map(|flag| flag.name)
        .collect();
    let habits = FLAG_HABITS.iter().filter(|(typed, _)| *typed == unknown);
    let by_habit = habits
        .map(|(_, meant)| *meant)
        .find(|meant| known.contains(meant));
    by_habit.or_else(|| nearest(unknown, known).first().copied())
}

/// The command lines that `words` after `parent` probably stand for.
pub fn meant(parent: &str, words: &[String]) -> Vec<&'static str> {
    let below = best_match(phrases(), parent, words);
    // A command of another level, as in `acl login`, is more likely than a typing error.
    let elsewhere = best_match(command_phrases(), "", words)
        .filter(|found| found.rank.distance == Distance::default() && found.lines.len() == 1);
    let found = match below {
        Some(found) if found.is_spelled_right() => Some(found),
        _ => elsewhere.or(below),
    };
    found.map(|found| found.lines).unwrap_or_default()
}

fn alternatives(lines: &[&str]) -> String {
    lines
        .iter()
        .map(|line| format!("{line:?}"))
        .collect::<Vec<_>>()
        .join(" or ")
}

/// Words that stand for a command line.
struct Phrase {
    words: Vec<&'static str>,
    /// How many words it leaves out at the start of a command's name: one in `token create`.
    omitted: usize,
    line: &'static str,
}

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

/// The command lines of the phrases that fit equally well.
struct Match {
    rank: Rank,
    lines: Vec<&'static str>,
}

impl Match {
    fn is_spelled_right(&self) -> bool {
        self.rank.distance.spelling == 0
    }
}

/// How well a phrase fits. The lowest is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    word_count: Reverse<usize>,
    distance: Distance,
    omitted: usize,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Distance {
    spelling: usize,
    synonyms: usize,
}

/// None if no phrase fits, or if so many do that a list of them would not help.
fn best_match(
    phrases: impl Iterator<Item = Phrase>,
    parent: &str,
    words: &[String],
) -> Option<Match> {
    let words = words.iter().take_while(|word| !word.starts_with('-'));
    let words: Vec<_> = words.map(|word| word.to_lowercase()).collect();
    let ranked = phrases.filter_map(|phrase| Some((rank(&phrase, parent, &words)?, phrase.line)));
    let ranked = Vec::from_iter(ranked);
    let best = ranked.iter().map(|(rank, _)| *rank).min()?;
    let mut lines = Vec::new();
    for (rank, line) in ranked {
        if rank == best && !lines.contains(&line) {
            lines.push(line);
        }
    }
    (lines.len() <= SUGGESTIONS_MAX).then_some(Match { rank: best, lines })
}

/// None unless the phrase is `parent` followed by one or more of the first `words`.
fn rank(phrase: &Phrase, parent: &str, words: &[String]) -> Option<Rank> {
    let parent: Vec<_> = parent.split_whitespace().collect();
    let rest = phrase
        .words
        .strip_prefix(parent.as_slice())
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

/// How far a typed word is from a known one, or from the nearest of its synonyms.
fn distance(typed: &str, known: &str) -> Option<Distance> {
    let classes = SYNONYMS.iter().filter(|class| class.contains(&known));
    let forms = classes
        .flat_map(|class| class.iter().copied())
        .chain([known]);
    let of_form = |form: &str| {
        let spelling = spelling_distance(typed, form)?;
        Some(Distance {
            spelling,
            synonyms: usize::from(form != known),
        })
    };
    forms.filter_map(of_form).min()
}

/// An abbreviation is nearer than a typing error. About one letter in three may be wrong.
fn spelling_distance(typed: &str, known: &str) -> Option<usize> {
    let length = typed.chars().count();
    match edit_distance(typed, known) {
        0 => Some(0),
        _ if length >= ABBREVIATION_CHARS_MIN && known.starts_with(typed) => Some(1),
        edits => (edits <= (length.min(known.len()) + 1) / 3).then_some(2 * edits),
    }
}

/// A longer list is no better than the help above it.
const SUGGESTIONS_MAX: usize = 3;
/// Fewer letters are the start of too many commands.
const ABBREVIATION_CHARS_MIN: usize = 3;
