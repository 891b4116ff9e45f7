//! YAML as libyaml reads it. Most programs use it or a port, and it accepts files that YAML 1.2
//! forbids, such as a closing bracket that is not indented.

use std::collections::BTreeMap;

use libyaml_safer::{EventData, Parser};
use regex_lite::{Captures, Regex};
use saphyr_parser::{Event, ScalarStyle};

/// The library panics on a tag that is followed by a comma.
const TAG_WITH_COMMA: &str = r"!\S*,";
/// Stands in for `!`. It starts a plain string exactly where that would start a tag.
const MARK: &str = "\u{e000}";

/// The events in the form of the other parser; none after an error.
pub(super) fn events(text: &str) -> Option<Vec<Event<'static>>> {
    let mark = |found: &Captures<'_>| found[0].replace('!', MARK);
    let probe = Regex::new(TAG_WITH_COMMA).ok()?.replace_all(text, mark);
    let is_tag = |event: &Event<'_>| match event {
        Event::Scalar(value, ScalarStyle::Plain, ..) => value.starts_with(MARK),
        _ => false,
    };
    if probe != text && parse(&probe)?.iter().any(is_tag) {
        return None;
    }
    parse(text)
}

fn parse(text: &str) -> Option<Vec<Event<'static>>> {
    // It also panics if a block ends without a line end.
    let (mut parser, text) =
        (Parser::new(), format!("{}\n", text.strip_suffix('\n').unwrap_or(text)));
    parser.set_input(text.as_bytes());
    let (mut events, mut anchors) = (Vec::new(), BTreeMap::new());
    for (number, event) in (1..).zip(parser) {
        let mut id = |anchor: Option<String>| {
            anchor.map_or(0, |name| {
                anchors.insert(name, number);
                number
            })
        };
        events.push(match event.ok()?.data {
            EventData::Scalar { anchor, value, style, .. } => {
                let is_plain = style == libyaml_safer::ScalarStyle::Plain;
                let style = if is_plain { ScalarStyle::Plain } else { ScalarStyle::Literal };
                Event::Scalar(value.into(), style, id(anchor), None)
            }
            EventData::SequenceStart { anchor, .. } => Event::SequenceStart(id(anchor), None),
            EventData::MappingStart { anchor, .. } => Event::MappingStart(id(anchor), None),
            EventData::Alias { anchor } => Event::Alias(*anchors.get(&anchor)?),
            EventData::SequenceEnd => Event::SequenceEnd,
            EventData::MappingEnd => Event::MappingEnd,
            _ => continue,
        });
    }
    Some(events)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    #[test]
    fn an_exclamation_mark_in_a_comment_or_a_string_is_not_a_tag() {
        for start in ["# !a, b", "m: \"Hello !name, welcome\"", "m: a !b, c", "m: !Ref a"] {
            assert!(super::events(&format!("{start}\ns:\n  b: [\n  x\n  ]")).is_some(), "{start}");
        }
        for text in ["[!a, b]", "[\"a\"!b, c]", "[&a !b, c]", "[!a !b, c]"] {
            assert!(super::events(text).is_none(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_refused_or_has_balanced_events(
            text in r#"([\[\]{},:?!&*|>%<'"\\#aé1 \n\t\u{85}-]|: |\n  |---){0,24}"#
        ) {
            use super::Event::{MappingEnd, MappingStart, SequenceEnd, SequenceStart};
            let events = super::events(&text).unwrap_or_default();
            let starts =
                events.iter().filter(|it| matches!(it, MappingStart(..) | SequenceStart(..)));
            let ends = events.iter().filter(|it| matches!(it, MappingEnd | SequenceEnd));
            prop_assert_eq!(starts.count(), ends.count());
        }
    }
}
