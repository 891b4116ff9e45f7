//! Checks the syntax of configuration files, and "spreads" a file: turns each value in it into a
//! key of its own. For example, `app.json` with `{"db": {"hosts": ["x"]}}` becomes the key
//! `app/db/hosts/0` with the value `x`. Numbers keep their spelling, because `1.10` may be a
//! version.

mod error;
mod json;
mod properties;
mod yaml;
mod yaml_syntax;

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use toml::de::{DeTable, DeValue};
use tribune_api::push::{PUSH_BYTES_MAX, PUSH_KEYS_MAX};
use tribune_config::value::{Data, Value};

pub(super) use self::error::FormatError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Json,
    /// JSON in which trailing commas are allowed. This format is used for a `.json` file whose name
    /// contains "settings", such as `appsettings.json`.
    Settings,
    Yaml,
    Toml,
    Properties,
    Hcl,
}

/// The deepest nesting of objects and lists that a JSON file may have for `-spread`, which stores
/// each value of the file as a KV key of its own.
const DEPTH_MAX: usize = 128;

/// The scalar values of a file, each with the path of names that leads to it.
#[derive(Clone, Debug, Default)]
struct Leaves {
    /// Pairs of a path and the value at that path.
    all: Vec<(Vec<String>, String)>,
    /// The total size of the paths and values.
    bytes: usize,
}

impl Leaves {
    fn add(&mut self, path: Vec<String>, value: String) -> Result<(), FormatError> {
        self.bytes += value.len() + path.iter().map(String::len).sum::<usize>();
        self.all.push((path, value));
        if self.all.len() > PUSH_KEYS_MAX || self.bytes > 2 * PUSH_BYTES_MAX {
            Err(FormatError::TooManyValues)
        } else {
            Ok(())
        }
    }

    /// Turns each value of the parsed file into a KV pair. The key is `stem` (the file's name
    /// without its extension) followed by the value's path within the file, such as `app/db/host`.
    /// Fails if a part of a key is empty or starts with a dot.
    fn into_keys(self, stem: &str) -> Result<Vec<(String, Vec<u8>)>, FormatError> {
        let mut keys = Vec::new();
        for (path, value) in self.all {
            let key = [vec![stem.to_owned()], path].concat().join("/");
            let has_invalid_part = key
                .split('/')
                .any(|part| part.is_empty() || part.starts_with('.'));
            if has_invalid_part {
                return Err(FormatError::InvalidKey(key));
            }
            keys.push((key, value.into_bytes()));
        }
        Ok(keys)
    }
}

/// Returns `path` with `name` appended.
fn child_path(path: &[String], name: impl ToString) -> Vec<String> {
    path.iter().cloned().chain([name.to_string()]).collect()
}

impl Format {
    /// Returns a file's name without its extension, and the format that the extension stands for.
    pub fn of(name: &str) -> Option<(&str, Format)> {
        let (stem, extension) = name.rsplit_once('.')?;
        let format = match extension.to_ascii_lowercase().as_str() {
            "json" if stem.to_ascii_lowercase().contains("settings") => Format::Settings,
            "json" => Format::Json,
            "yaml" | "yml" => Format::Yaml,
            "toml" => Format::Toml,
            "properties" => Format::Properties,
            "hcl" => Format::Hcl,
            _ => return None,
        };
        Some((stem, format))
    }

    pub fn check(self, content: &[u8]) -> Result<(), FormatError> {
        let text = self.text(content)?;
        match self {
            // Parsing into a `Value` gives clearer errors, but rejects valid JSON with huge numbers
            // or deep nesting. It therefore runs only after parsing into `IgnoredAny` has failed.
            Format::Json | Format::Settings => parse_json::<IgnoredAny>(&text)
                .map(drop)
                .or_else(|_| parse_json::<serde_json::Value>(&text).map(drop)),
            Format::Yaml => yaml::check(&text),
            Format::Toml => parse_toml(&text).map(drop),
            Format::Properties => properties::parse(&text).map(drop),
            Format::Hcl => parse_hcl(&text).map(drop),
        }
    }

    /// Converts a file into key-value pairs, one for each scalar value in it. Each key is `stem`
    /// (the file's name without its extension) followed by the value's path in the file.
    pub fn spread(self, stem: &str, content: &[u8]) -> Result<Vec<(String, Vec<u8>)>, FormatError> {
        self.check(content)?;
        let text = self.text(content)?;
        let mut leaves = Leaves::default();
        match self {
            Format::Json | Format::Settings => {
                spread_json(parse_json(&text)?, Vec::new(), &mut leaves)?
            }
            Format::Yaml => leaves = yaml::spread(&text)?,
            Format::Toml => spread_toml(&parse_toml(&text)?, Vec::new(), &mut leaves)?,
            Format::Hcl => {
                let root = parse_hcl(&text)?;
                let lines: Vec<&str> = text.lines().collect();
                spread_hcl(&root, &lines, Vec::new(), &mut leaves)?;
            }
            Format::Properties if properties::has_several_documents(&text) => {
                return Err(FormatError::SeveralDocuments);
            }
            Format::Properties => {
                for (name, value) in properties::parse(&text)? {
                    leaves.add(name.split('.').map(str::to_owned).collect(), value)?;
                }
            }
        }
        leaves.into_keys(stem)
    }

    /// Returns the text to parse: without a byte-order mark, with Unix line endings, and for JSON
    /// without comments.
    fn text(self, content: &[u8]) -> Result<String, FormatError> {
        let text = self
            .decode(content)?
            .replace("\r\n", "\n")
            .replace('\r', "\n");
        Ok(match self {
            Format::Json | Format::Settings => {
                let is_settings = self == Format::Settings;
                json::to_strict(&text, is_settings)
            }
            _ => text,
        })
    }

    /// Decodes a file in any encoding that the usual parsers of its format accept.
    fn decode(self, content: &[u8]) -> Result<String, FormatError> {
        // These are the byte-order marks of little-endian and big-endian UTF-16.
        let is_utf16 = content.starts_with(b"\xff\xfe") || content.starts_with(b"\xfe\xff");
        if is_utf16 {
            // Accept UTF-16 only for formats that a widely used parser reads in that encoding:
            // libyaml does so for YAML, and .NET for JSON.
            if !matches!(self, Format::Json | Format::Settings | Format::Yaml) {
                return Err(FormatError::Utf16);
            }
            let text = tribune_api::text::read(content).map_err(|_| FormatError::Utf16)?;
            return Ok(text.into_owned());
        }
        match str::from_utf8(content) {
            Ok(text) => Ok(text.trim_start_matches('\u{feff}').to_owned()),
            // Java reads a properties file as Latin-1 if it is not valid UTF-8.
            Err(_) if self == Format::Properties => {
                Ok(content.iter().copied().map(char::from).collect())
            }
            Err(error) => Err(FormatError::NotUtf8 {
                byte: error.valid_up_to() + 1,
            }),
        }
    }
}

fn parse_json<'a, T: serde::Deserialize<'a>>(text: &'a str) -> Result<T, FormatError> {
    serde_json::from_str(text).map_err(|error| FormatError::Json(error.to_string()))
}

/// Adds the scalar values in `raw`, which is found at `path`, to `leaves`. The JSON is parsed one
/// level at a time, so that numbers remain text.
fn spread_json(raw: &RawValue, path: Vec<String>, leaves: &mut Leaves) -> Result<(), FormatError> {
    if path.len() > DEPTH_MAX {
        return Err(FormatError::TooDeep(DEPTH_MAX));
    }
    match raw.get() {
        text if text.starts_with('{') => {
            let members: BTreeMap<String, &RawValue> = parse_json(text)?;
            for (name, member) in members {
                spread_json(member, child_path(&path, name), leaves)?;
            }
            Ok(())
        }
        text if text.starts_with('[') => {
            let items: Vec<&RawValue> = parse_json(text)?;
            for (index, item) in items.into_iter().enumerate() {
                spread_json(item, child_path(&path, index), leaves)?;
            }
            Ok(())
        }
        text if text.starts_with('"') => leaves.add(path, parse_json(text)?),
        "null" => leaves.add(path, String::new()),
        text => leaves.add(path, text.to_owned()),
    }
}

fn parse_toml(text: &str) -> Result<DeValue<'_>, FormatError> {
    DeTable::parse(text)
        .map(|table| DeValue::Table(table.into_inner()))
        .map_err(|error| {
            let error_offset = error.span().map_or(0, |span| span.start);
            let before_error = text.get(..error_offset).unwrap_or_default();
            let line = before_error.matches('\n').count() + 1;
            FormatError::Syntax {
                message: error.message().to_owned(),
                line,
            }
        })
}

fn spread_toml(
    value: &DeValue<'_>,
    path: Vec<String>,
    leaves: &mut Leaves,
) -> Result<(), FormatError> {
    match value {
        DeValue::Table(members) => {
            for (name, member) in members {
                spread_toml(member.get_ref(), child_path(&path, name.get_ref()), leaves)?;
            }
            Ok(())
        }
        DeValue::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                spread_toml(item.get_ref(), child_path(&path, index), leaves)?;
            }
            Ok(())
        }
        DeValue::String(text) => leaves.add(path, text.to_string()),
        DeValue::Integer(number) => {
            // Integers are stored in decimal, unless they are too large to be converted.
            let text = match i128::from_str_radix(number.as_str(), number.radix()) {
                Ok(integer) => integer.to_string(),
                Err(_) => number.to_string(),
            };
            leaves.add(path, text)
        }
        DeValue::Float(number) => leaves.add(path, number.as_str().to_owned()),
        DeValue::Boolean(truth) => leaves.add(path, truth.to_string()),
        DeValue::Datetime(time) => leaves.add(path, time.to_string()),
    }
}

fn parse_hcl(text: &str) -> Result<Value, FormatError> {
    let parsed = tribune_config::hcl::parse(text);
    parsed.map_err(|error| FormatError::Syntax {
        message: error.message.to_string(),
        line: error.position.line,
    })
}

fn spread_hcl(
    Value { data, position }: &Value,
    lines: &[&str],
    path: Vec<String>,
    leaves: &mut Leaves,
) -> Result<(), FormatError> {
    match data {
        Data::Object(members) => {
            for member in members {
                spread_hcl(&member.value, lines, child_path(&path, &member.key), leaves)?;
            }
            Ok(())
        }
        Data::List(items) => {
            for (index, item) in items.iter().enumerate() {
                spread_hcl(item, lines, child_path(&path, index), leaves)?;
            }
            Ok(())
        }
        Data::Null => leaves.add(path, String::new()),
        Data::Text(text) => leaves.add(path, text.clone()),
        Data::Int(number) => leaves.add(path, number.to_string()),
        Data::Float(_) => {
            // The parsed number has lost its spelling, so the digits are taken from the source.
            let line = lines.get(position.line - 1).unwrap_or(&"");
            let from_number = line.chars().skip(position.column - 1);
            let spelling = from_number
                .take_while(|symbol| symbol.is_ascii_digit() || "+-.eE".contains(*symbol));
            leaves.add(path, spelling.collect())
        }
        Data::Bool(truth) => leaves.add(path, truth.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spread(name: &str, text: &str) -> Result<String, FormatError> {
        let (stem, format) = Format::of(name).unwrap();
        let mut all = format.spread(stem, text.as_bytes())?;
        all.sort();
        Ok(all
            .iter()
            .map(|(key, value)| format!("{key}={} ", String::from_utf8_lossy(value)))
            .collect())
    }

    #[test]
    fn all_formats_give_the_same_keys_whatever_their_line_ends() {
        for (name, text) in [
            (
                "a.json",
                "{\"db\": {\"hosts\": [\"x\", \"é\"],\n \"port\": 5432}, \"on\": true}\n",
            ),
            (
                "a.YML",
                "db:\n  <<: {port: 5432, hosts: [z, z, z]}\n  hosts:\n  - x\n  - é\non: true\n",
            ),
            (
                "a.toml",
                "on = true\n[db]\nhosts = ['x', 'é']\nport = 5432\n",
            ),
            (
                "a.hcl",
                "on = true\ndb {\n hosts = [\"x\", \"é\"]\n}\ndb { port = 5432 }\n",
            ),
            (
                "a.properties",
                "# c\non true\ndb.hosts.0=x\ndb.hosts.1 : \\u00e9\ndb.port=54\\\n  32\n",
            ),
        ] {
            for text in [
                text.to_owned(),
                format!("\u{feff}{}", text.replace('\n', "\r\n")),
            ] {
                let expected = "a/db/hosts/0=x a/db/hosts/1=é a/db/port=5432 a/on=true ";
                assert_eq!(spread(name, &text).as_deref(), Ok(expected), "{name}");
            }
        }
    }

    #[test]
    fn a_version_keeps_its_digits() {
        for (name, text) in [
            ("a.json", r#"{"é": "", "v": [1.10, 16]}"#),
            ("a.yaml", "é: ''\nv: [1.10, 16]"),
            ("a.toml", "'é' = ''\nv = [1.10, 0x10]"),
            ("a.hcl", "# c\n\"é\" = \"\", v = [1.10, 0x10]"),
        ] {
            assert_eq!(
                spread(name, text).as_deref(),
                Ok("a/v/0=1.10 a/v/1=16 a/é= "),
                "{name}"
            );
        }
    }

    #[test]
    fn a_mistake_is_named_with_its_line() {
        let laughs = (1..20).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}, *a{0}]\n", n - 1));
        for (name, text, expected) in [
            ("a.json", "{\n\"a\": }", "line 2"),
            ("a.yaml", "a: 1\nb: [\n", "unclosed bracket '[' at line 2"),
            ("a.yaml", "a: 1\n---\nb: 2\n", "several documents"),
            (
                "a.yaml",
                &format!("a0: &a0 x\n{}", String::from_iter(laughs)),
                "more values",
            ),
            ("a.properties", "a=1\n#---\na=2\n", "several documents"),
            ("a.json", "[1,]", "trailing comma"),
            ("appsettings.json", "[,]", "line 1"),
            ("a.toml", "a = 1\nb = \n", "line 2"),
            ("a.hcl", "a = 1\nb = ]\n", "line 2"),
            ("a.properties", "a=1\nb=\\u12\n", "line 2"),
            ("a.json", "{\"..\": 1}", "begins with a dot"),
        ] {
            let error = spread(name, text).unwrap_err().to_string();
            assert!(error.contains(expected), "{name} {text}: {error}");
        }
    }

    #[test]
    fn files_are_accepted_as_their_programs_read_them() {
        let large = "9".repeat(50);
        for (name, text, expected) in [
            (
                "a.yaml",
                "b:\n  c: &x [\n    1\n  ]\nd: *x",
                "a/b/c/0=1 a/d/0=1 ",
            ),
            ("a.yaml", "b:\n  c: \"x\ny\"\n", "a/b/c=x y "),
            ("a.json", "{\"b\": 1e999, // c\n}", "a/b=1e999 "),
            ("settings.json", "[1,]", "settings/0=1 "),
            ("a.toml", &format!("b = {large}"), &format!("a/b={large} ")),
            (
                "a.properties",
                "#---\nb=1\n# title\n#---\nc=2",
                "a/b=1 a/c=2 ",
            ),
        ] {
            assert_eq!(spread(name, text).as_deref(), Ok(expected), "{text}");
        }
        assert_eq!(Format::Json.check(b"\xff\xfe[\0]\0"), Ok(()));
    }
}
