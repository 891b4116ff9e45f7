//! Words that are no command: typing errors, and commands of Consul that this program does not have
//! yet.

use tribune_api::messages;
use tribune_client::api::suggestions::nearest;

use crate::command_table::COMMANDS;

/// Commands of Consul that this program does not have.
pub(crate) const MISSING: &[&str] = &[
    "connect redirect-traffic",
    "exec",
    "operator utilization",
    "peering",
    "resource",
    "troubleshoot",
];

const NO_EXEC: &str = "Tribune has no \"exec\", which would let whoever writes a key run programs \
    on all nodes: use ssh, or \"event\" with a watch";

/// The name of a missing command that the words begin with.
pub(crate) fn find(words: &[String]) -> Option<&'static str> {
    MISSING.iter().copied().find(|name| {
        let count = name.split(' ').count();
        words.get(..count).is_some_and(|words| name.split(' ').eq(words))
    })
}

pub(crate) fn refusal(program: &str, name: &str) -> String {
    match name {
        "exec" => NO_EXEC.to_owned(),
        // Source: transcripts/cli/operator.txt.
        "operator utilization" => messages::UTILIZATION_ENTERPRISE.to_owned(),
        _ => format!(
            "{name:?} is a Consul command that Tribune does not have yet; see {program} --help \
             for the available commands"
        ),
    }
}

/// The error for a word that is not a command below `parent`, which is empty for the program.
pub(crate) fn unknown(word: &str, parent: &str) -> String {
    let what = if parent.is_empty() { "command" } else { "subcommand" };
    let below = if parent.is_empty() { String::new() } else { format!("{parent} ") };
    // A whole word of another command, as in `get a`, is meant more likely than a similar one.
    let elsewhere = COMMANDS.iter().map(|command| command.name);
    let elsewhere =
        elsewhere.filter(|name| name.rsplit_once(' ').is_some_and(|(_, last)| last == word));
    let depth = |name: &&str| name.split(' ').count();
    let shortest = elsewhere.clone().map(|name| depth(&name)).min();
    let elsewhere = elsewhere.filter(|name| Some(depth(name)) == shortest);
    let mut meant: Vec<String> = elsewhere.map(|name| format!("\"{name}\"")).collect();
    if meant.is_empty() {
        let known = COMMANDS.iter().filter_map(|command| command.name.strip_prefix(&below));
        let known = nearest(word, known.filter(|name| !name.contains(' ')));
        meant.extend(known.first().map(|name| format!("\"{below}{name}\"")));
    }
    match meant.as_slice() {
        _ if word.starts_with('-') && parent.is_empty() => {
            format!("\nUnknown option {word:?}; write the options of a command after its name")
        }
        [] => format!("\nUnknown {what} {word:?}"),
        names => format!("\nUnknown {what} {word:?}; did you mean {}?", names.join(" or ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_similar_commands_are_suggested() {
        let check = |word, parent, expected: &str| assert_eq!(unknown(word, parent), expected);
        check("wacth", "", "\nUnknown command \"wacth\"; did you mean \"watch\"?");
        check("Agent", "", "\nUnknown command \"Agent\"; did you mean \"agent\"?");
        check("frobnicate", "", "\nUnknown command \"frobnicate\"");
        check("gett", "kv", "\nUnknown subcommand \"gett\"; did you mean \"kv get\"?");
        check("x", "kv", "\nUnknown subcommand \"x\"");
        check(
            "get",
            "",
            "\nUnknown command \"get\"; did you mean \"intention get\" or \"kv get\"?",
        );
        check(
            "list",
            "kv",
            "\nUnknown subcommand \"list\"; did you mean \"config list\" or \"intention list\" or \
             \"session list\"?",
        );
    }

    #[test]
    fn unsupported_commands_do_not_exist() {
        for name in MISSING {
            assert!(COMMANDS.iter().all(|command| command.name != *name), "{name}");
        }
    }
}
