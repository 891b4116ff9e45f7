//! `kv export`: a tree of keys as JSON for `kv import`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tribune_cli_base::input::one_word;
use tribune_cli_base::output::indented;
use tribune_cli_base::{Command, Console, Failure, Parsed, Run};
use tribune_client::api::kv::KvPair;
use tribune_client::api::visible;

use super::import::Entry;
use super::without_slash;

pub const COMMAND: Command = Command {
    name: "kv export",
    synopsis: "Prints a tree of keys as JSON",
    arguments: "[KEY_OR_PREFIX]",
    help: "
Prints all keys with a prefix as JSON, in the format that `{program} kv import`
reads. Values are encoded in base64.

    $ {program} kv export web/ > web.json
",
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let prefix = without_slash(one_word(&flags.words)?.unwrap_or(""));
    let client = console.client(flags)?;
    let pairs = console.wait(client.kv().list(prefix), "Error querying Consul agent")?;
    let entries: Vec<Entry> = pairs.into_iter().map(to_entry).collect();
    console.write(render(&entries)?.as_bytes());
    Ok(())
}

/// Converts a key to its form in an export. An empty value is `""` there, whereas the HTTP API has
/// `null`.
fn to_entry(pair: KvPair) -> Entry {
    Entry {
        key: pair.key,
        flags: pair.flags,
        value: STANDARD.encode(&pair.value.0),
        ..Entry::default()
    }
}

/// Formats an export as Consul does: indented with tabs, and with Go's escapes for HTML characters.
/// Replacing them in the whole text is safe, because in JSON they can only occur within strings.
/// Source: Consul's behaviour, as recorded in transcripts/cli/kv.txt.
fn render(entries: &[Entry]) -> Result<String, Failure> {
    let mut text = indented(entries, "\t")?;
    for symbol in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
        text = text.replace(symbol, &format!("\\u{:04x}", u32::from(symbol)));
    }
    // Also escape the control characters that a terminal would act on.
    Ok(visible::json(&text).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_export_is_indented_by_tabs_and_escaped_as_go_does() {
        let entry = Entry {
            key: "a<b".into(),
            flags: 3,
            ..Entry::default()
        };
        let expected =
            "[\n\t{\n\t\t\"key\": \"a\\u003cb\",\n\t\t\"flags\": 3,\n\t\t\"value\": \"\"\n\t}\n]\n";
        assert_eq!(render(&[entry]).unwrap(), expected);
        assert_eq!(render(&[]).unwrap(), "[]\n");
    }
}
