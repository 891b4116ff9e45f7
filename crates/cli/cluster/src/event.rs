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
            "Deliver the event only to nodes whose name matches this regular expression.",
        ),
        Flag::text(
            "service",
            "Deliver the event only to nodes with a service that matches this regular expression.",
        ),
        Flag::text(
            "tag",
            "With -service: the service must also have a tag that matches this regular expression.",
        ),
    ],
    word_rule: WordRule::CountedByCommand,
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// Validates the flags, and fires the user event. The messages follow those of `consul event`.
///
/// Source: Consul's responses, as recorded in transcripts/cli/event.txt.
fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let name = flags.text_or("name", "");
    if name.is_empty() {
        return Err(Failure::with_usage("Event name must be specified"));
    }
    let filters = ["node", "service", "tag"].map(|flag| (flag, flags.text_or(flag, "")));
    for (flag, expression) in filters {
        if let Some(why) = unclosed_group_error(expression) {
            return Err(Failure::text(format!(
                "Failed to compile {flag} filter regexp: {why}"
            )));
        }
    }
    let has_tag_filter = !flags.text_or("tag", "").is_empty();
    let has_service_filter = !flags.text_or("service", "").is_empty();
    if has_tag_filter && !has_service_filter {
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
    let mut request = client.event().fire(name, payload.to_string());
    for (flag, expression) in filters {
        if !expression.is_empty() {
            request = request.option(flag, expression);
        }
    }
    let event = console.wait(request, "Error firing event")?;
    console.line(&format!("Event ID: {}", event.id));
    Ok(())
}

/// Returns Consul's error message if a regular expression has a `(` that is never closed. No other
/// syntax error is detected here.
pub(super) fn unclosed_group_error(expression: &str) -> Option<String> {
    let mut open_groups = 0_u32;
    let mut symbols = expression.chars();
    let mut in_brackets = false;
    while let Some(symbol) = symbols.next() {
        match symbol {
            '\\' => {
                // Skip the escaped character.
                symbols.next();
            }
            '[' => in_brackets = true,
            ']' => in_brackets = false,
            '(' if !in_brackets => open_groups += 1,
            ')' if !in_brackets => open_groups = open_groups.saturating_sub(1),
            _ => {}
        }
    }
    let text = format!("error parsing regexp: missing closing ): `{expression}`");
    (open_groups > 0).then_some(text)
}
