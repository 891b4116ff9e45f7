//! Converts help texts, which are written for a terminal, to Markdown.

use tribune_command_line::command_table::COMMANDS;
use tribune_testkit::reference::anchor;

use super::PROGRAM;

/// A word with one of these characters is code, or would be mistaken for Markdown or HTML.
const CODE_SYMBOLS: [char; 11] = ['_', '*', '<', '>', '@', '$', '=', '{', '[', '|', '\\'];

/// Converts a help text to Markdown blocks. An indented paragraph holds examples.
pub fn blocks(help: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    for paragraph in help.split("\n\n") {
        if paragraph.starts_with(' ') {
            blocks.push(examples(paragraph));
        } else {
            blocks.push(prose(paragraph));
        }
    }
    blocks
}

fn examples(paragraph: &str) -> String {
    let lines: Vec<&str> = paragraph
        .lines()
        .map(|line| line.strip_prefix("    ").unwrap_or(line))
        .collect();
    format!("```console\n{}\n```", lines.join("\n"))
}

/// Puts flags, keys and the like into code spans, and links the commands that `text` mentions.
pub fn prose(text: &str) -> String {
    let mut markdown = String::new();
    for (index, part) in text.split('`').enumerate() {
        let is_in_backticks = index % 2 == 1;
        if is_in_backticks {
            markdown.push_str(&code_span(&part.replace('\n', " ")));
        } else {
            markdown.extend(part.split_inclusive([' ', '\n']).map(marked_word));
        }
    }
    markdown
}

/// Returns a link to the entry of the command with this name, such as `kv get`.
pub fn command_link(name: &str) -> String {
    let title = format!("`{PROGRAM} {name}`");
    format!("[{title}](#{})", anchor(&title))
}

fn code_span(code: &str) -> String {
    match code.strip_prefix(&format!("{PROGRAM} ")) {
        Some(name) if COMMANDS.iter().any(|command| command.name == name) => command_link(name),
        _ => format!("`{code}`"),
    }
}

/// Puts a word into a code span if it is code. Punctuation around the word stays outside.
fn marked_word(word: &str) -> String {
    let core = word
        .trim_start_matches(['(', '"'])
        .trim_end_matches([' ', '\n', '.', ',', ';', ':', ')', '"']);
    let is_code =
        core.starts_with(['-', '/']) || core.contains(CODE_SYMBOLS) || core.contains(":/");
    if is_code {
        word.replacen(core, &format!("`{core}`"), 1)
    } else {
        word.to_owned()
    }
}

#[test]
fn code_in_a_help_text_is_marked() {
    for (help, expected) in [
        (
            "Use -keys, or - for stdin.",
            "Use `-keys`, or `-` for stdin.",
        ),
        ("A file (@FILE) or *.org.", "A file (`@FILE`) or `*.org`."),
        ("Set `a = b` or retry_join.", "Set `a = b` or `retry_join`."),
        ("See `tribune kv`.", "See [`tribune kv`](#tribune-kv)."),
        ("A built-in key/value store.", "A built-in key/value store."),
    ] {
        assert_eq!(prose(help), expected);
    }
}
