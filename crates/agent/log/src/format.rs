//! One event as a line: `2026-11-23T09:00:00.000Z [INFO]  agent: message: key=value`, or as JSON.
//! Each format is rendered at most once per event, when the first reader needs it.

use std::cell::OnceCell;
use std::fmt;
use std::fmt::Write as _;

use bytes::Bytes;
use jiff::Timestamp;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Level};
use tribune_api::visible;
use tribune_os::clock::unix_time;

use crate::module_name::module_name;
use crate::request_id::{self, RequestId};

/// One event, ready to be written.
#[derive(Debug)]
pub(super) struct Line {
    pub level: Level,
    unix_ms: u64,
    module: String,
    message: String,
    fields: Vec<(&'static str, Value)>,
    /// The line as text, once it has been rendered.
    text: OnceCell<Bytes>,
    /// The line as JSON, once it has been rendered.
    json: OnceCell<Bytes>,
}

impl Line {
    pub fn new(event: &Event<'_>) -> Line {
        let metadata = event.metadata();
        let mut line = Line::of(
            *metadata.level(),
            module_name(metadata.target()),
            String::new(),
        );
        // This fills in the message and the fields, through the `Visit` methods below.
        event.record(&mut line);
        if let Some(RequestId(id)) = request_id::current() {
            line.fields.push(("request", id.into()));
        }
        line
    }

    /// A line without fields.
    pub fn of(level: Level, module: String, message: String) -> Line {
        Line {
            level,
            unix_ms: now_ms(),
            module,
            message,
            fields: Vec::new(),
            text: OnceCell::new(),
            json: OnceCell::new(),
        }
    }

    /// Creates the warning that `count` earlier lines were dropped.
    pub fn dropped(count: u64) -> Line {
        let message = "log lines were dropped, since the reader is too slow";
        let mut line = Line::of(Level::WARN, "agent.log".to_owned(), message.to_owned());
        line.fields.push(("dropped_count", count.into()));
        line
    }

    /// Returns the line as JSON or as text, ending with a newline.
    pub fn bytes(&self, is_json: bool) -> Bytes {
        if is_json {
            self.json.get_or_init(|| self.as_json()).clone()
        } else {
            self.text.get_or_init(|| self.as_text()).clone()
        }
    }

    /// Returns the line as text without a timestamp, because the syslog daemon adds its own.
    pub fn syslog_text(&self) -> String {
        let mut text = format!("[{}] {}: ", self.level, self.module);
        self.write_message(&mut text);
        text
    }

    fn as_text(&self) -> Bytes {
        let time = utc(self.unix_ms);
        let level = format!("[{}]", self.level);
        let mut text = format!("{time} {level:<7} {}: ", self.module);
        self.write_message(&mut text);
        text.push('\n');
        Bytes::from(text)
    }

    fn write_message(&self, text: &mut String) {
        // A line break within a message would look like another line, perhaps a forged one.
        text.push_str(&visible::line(&self.message));
        for (position, (name, value)) in self.fields.iter().enumerate() {
            text.push_str(if position == 0 { ": " } else { " " });
            text.push_str(name);
            text.push('=');
            match value {
                // Quote a value only if it is empty or contains a space or a quote. In particular,
                // `=` does not cause quoting, because people search for `url=/v1/kv/a?dc=dc1`.
                Value::String(value) if value.is_empty() || value.contains([' ', '"']) => {
                    text.push_str(&visible::line(&format!("{value:?}")));
                }
                Value::String(value) => text.push_str(&visible::line(value)),
                other => {
                    let _ = write!(text, "{other}");
                }
            }
        }
    }

    fn as_json(&self) -> Bytes {
        let mut object = Map::new();
        object.insert("@level".into(), self.level.as_str().to_lowercase().into());
        object.insert("@message".into(), self.message.as_str().into());
        object.insert("@module".into(), self.module.as_str().into());
        object.insert("@timestamp".into(), utc(self.unix_ms).into());
        for (name, value) in &self.fields {
            object.insert((*name).to_owned(), value.clone());
        }
        let text = Value::Object(object).to_string();
        Bytes::from(format!("{}\n", visible::json(&text)))
    }

    /// Stores one field of the event. The field named `message` becomes the line's message.
    fn put(&mut self, field: &Field, mut value: Value) {
        if let Value::String(text) = &mut value {
            shorten(text);
        }
        match (field.name(), value) {
            ("message", Value::String(text)) => self.message = text,
            ("message", other) => self.message = other.to_string(),
            (name, value) => self.fields.push((name, value)),
        }
    }
}

pub(super) fn now_ms() -> u64 {
    u64::try_from(unix_time().as_millis()).unwrap_or(u64::MAX)
}

/// Formats a time in UTC as RFC 3339, with milliseconds.
fn utc(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok());
    format!("{:.3}", time.unwrap_or_default())
}

/// The length limit of a message or field value. These can contain names that come from outside,
/// and thousands of lines may be queued for a slow terminal.
const TEXT_BYTES_MAX: usize = 2 << 10;

fn shorten(text: &mut String) {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push_str("...");
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field, format!("{value:?}").into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, value.into());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn line(message: &str, fields: Vec<(&'static str, Value)>) -> Line {
        let line = Line::of(Level::INFO, "agent".into(), message.into());
        Line {
            unix_ms: 1_795_424_523_004,
            fields,
            ..line
        }
    }

    #[test]
    fn a_line_has_the_form_that_readers_of_consuls_logs_know() {
        let line = line(
            "started",
            vec![("a", 1.into()), ("b", "x y".into()), ("c", "z".into())],
        );
        assert_eq!(
            line.bytes(false),
            "2026-11-23T09:02:03.004Z [INFO]  agent: started: a=1 b=\"x y\" c=z\n"
        );
        let json: Value = serde_json::from_slice(&line.bytes(true)).unwrap();
        assert_eq!(json["@level"], "info");
        assert_eq!(json["@timestamp"], "2026-11-23T09:02:03.004Z");
        assert_eq!(
            (&json["@message"], &json["b"]),
            (&"started".into(), &"x y".into())
        );
    }

    #[test]
    fn a_long_text_is_cut() {
        let mut text = "ü".repeat(TEXT_BYTES_MAX);
        shorten(&mut text);
        assert_eq!(text.len(), TEXT_BYTES_MAX + 3);
        assert!(text.ends_with("ü..."));
    }

    #[test]
    fn days_are_those_of_the_calendar() {
        for (unix_s, expected) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400, "2000-02-29T00:00:00.000Z"),
            (4_107_542_399, "2100-02-28T23:59:59.000Z"),
            (4_107_542_400, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(utc(unix_s * 1000), expected);
        }
    }

    proptest! {
        #[test]
        fn a_message_always_stays_on_one_line(message: String, value: String) {
            let line = line(&message, vec![("a", value.into())]);
            for json in [false, true] {
                let bytes = line.bytes(json);
                prop_assert_eq!(bytes.iter().filter(|byte| **byte == b'\n').count(), 1);
            }
        }
    }
}
