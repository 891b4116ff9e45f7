//! `event`: fires a user event.

use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};

pub const COMMAND: Command = Command {
    name: "event",
    synopsis: "Fires a user event",
    arguments: "[options] [payload]",
    help: "
Sends a small message to every agent, or to those that match the filters.
Each agent remembers the latest events that it received. The servers do not
store them.

    $ {program} event -name=deploy 1.2.3
",
    flags: &[
        Flag::text("name", "The event's name; required."),
        Flag::text(
            "node",
            "Only nodes whose name matches this regular expression.",
        ),
        Flag::text(
            "service",
            "Only nodes with a service that matches this expression.",
        ),
        Flag::text(
            "tag",
            "Only services with a tag that matches this expression; needs -service.",
        ),
    ],
    word_rule: WordRule::CountedByCommand,
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// Source: transcripts/cli/event.txt.
fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let name = flags.text_or("name", "");
    if name.is_empty() {
        return Err(Failure::with_usage("Event name must be specified"));
    }
    let filters = ["node", "service", "tag"].map(|name| (name, flags.text_or(name, "")));
    for (name, expression) in filters {
        if let Some(why) = unclosed_group_error(expression) {
            return Err(Failure::text(format!(
                "Failed to compile {name} filter regexp: {why}"
            )));
        }
    }
    if !flags.text_or("tag", "").is_empty() && flags.text_or("service", "").is_empty() {
        return Err(Failure::text(
            "Cannot provide tag filter without service filter.",
        ));
    }
    let payload = match flags.words.as_slice() {
        [] => "",
        [payload] => payload,
        _ => return Err(Failure::with_usage("Too many command line arguments.")),
    };
    let client = console.client(flags)?;
    let mut fire = client.event().fire(name, payload.to_string());
    for (name, expression) in filters {
        if !expression.is_empty() {
            fire = fire.option(name, expression);
        }
    }
    let event = console.wait(fire, "Error firing event")?;
    console.line(&format!("Event ID: {}", event.id));
    Ok(())
}

/// Returns Consul's error message if a regular expression has a `(` that is never closed. No other
/// syntax error is detected here.
pub(super) fn unclosed_group_error(expression: &str) -> Option<String> {
    let mut depth = 0_u32;
    let mut symbols = expression.chars();
    let mut in_class = false;
    while let Some(symbol) = symbols.next() {
        match symbol {
            '\\' => {
                symbols.next();
            }
            '[' => in_class = true,
            ']' => in_class = false,
            '(' if !in_class => depth += 1,
            ')' if !in_class => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    let text = format!("error parsing regexp: missing closing ): `{expression}`");
    (depth > 0).then_some(text)
}
