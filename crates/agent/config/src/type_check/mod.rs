//! Checks a parsed configuration file against the table of known settings: each key must be known,
//! and each value must have the right type. Valid values are stored as JSON in `Settings`. The
//! `validation` module later checks whether the values make sense.
//!
//! A path names a key with its enclosing blocks, such as `ports.http`. The `Reader` walks the file,
//! and the `ErrorCollector` converts values and records the mistakes ("complaints").
//!
//! Invariant: every unknown key and every wrong type in the file is reported with its position, up
//! to a hundred of each.

pub(crate) mod advice;

use serde_json::{Value as Json, json};
use tribune_api::visible;

use super::definitions;
use super::error::{ConfigError, Findings, TEXT_CHARS_MAX, error_list, shortened};
use super::settings::Settings;
use super::validation::load_balancers;
use super::value::{Data, Member, Position, Value};
use crate::keys_and_defaults;
use crate::keys_and_defaults::{KeyType, Row};

/// The path of the top level of a file.
const ROOT_PATH: &str = "";

/// The number of mistakes of each kind that are reported per file. Without a limit, a file that is
/// meant for another program would cause an error for every key.
const COMPLAINTS_MAX: usize = 100;

/// An unknown key above this length is shortened and gets no suggestion. Every known key is
/// shorter, even with its full path.
const KEY_CHARS_MAX: usize = 100;

/// Adds the settings of one file to `settings`, and its mistakes to `findings`.
pub fn read(file: &str, root: &Value, settings: &mut Settings, findings: &mut Findings) {
    let complaints = ErrorCollector {
        file: file.into(),
        earlier_unknown_keys: findings.unknown_keys,
        ..ErrorCollector::default()
    };
    let mut reader = Reader {
        settings,
        complaints,
    };
    match &root.data {
        Data::Object(members) => reader.read_members(ROOT_PATH, ROOT_PATH, members),
        other => reader
            .complaints
            .wrong(root.position, not_a_map(ROOT_PATH, other)),
    }
    report(reader.complaints, findings);
}

/// Adds the mistakes of one file to `findings`: one error for all unknown keys, and one for all
/// values of the wrong type.
fn report(complaints: ErrorCollector, findings: &mut Findings) {
    let ErrorCollector {
        file,
        earlier_unknown_keys,
        unknown,
        wrong,
    } = complaints;
    findings.unknown_keys = earlier_unknown_keys + unknown.len();
    let file = visible::line(&file);
    let errors = &mut findings.errors;
    if !unknown.is_empty() {
        let keys = error_list(&unknown);
        errors.push(ConfigError::Keys(format!("failed to parse {file}: {keys}")));
    }
    if !wrong.is_empty() {
        let wrong: Vec<_> = wrong.iter().map(|text| visible::line(text)).collect();
        errors.push(ConfigError::Keys(format!(
            "failed to parse {file}: decoding failed due to the following error(s):\n\n{}",
            wrong.join("\n")
        )));
    }
}

/// Walks the blocks of one file, and stores the values of its known keys in `settings`.
struct Reader<'a> {
    settings: &'a mut Settings,
    complaints: ErrorCollector,
}

impl Reader<'_> {
    /// Reads the members of a block. `spelled_path` is the block's path as the file spells it, and
    /// `path` is that path in lower case.
    fn read_members(&mut self, spelled_path: &str, path: &str, members: &[Member]) {
        for member in members {
            let spelled_path = join(spelled_path, &member.key);
            let path = join(path, &member.key.to_lowercase());
            if let Some(row) = keys_and_defaults::find(&path) {
                self.read_key(row, &spelled_path, &path, member);
            } else if keys_and_defaults::is_block(&path) {
                self.read_block(&spelled_path, &path, &member.value);
            } else {
                let advice = || advice::unknown_key(&path);
                self.complaints
                    .unknown(spelled_path, member.position, advice);
            }
        }
    }

    fn read_block(&mut self, spelled_path: &str, path: &str, value: &Value) {
        match &value.data {
            Data::Null => {}
            Data::Object(members) => self.read_members(spelled_path, path, members),
            // JSON writes a repeated block as a list.
            Data::List(items) => {
                for item in items {
                    self.read_block(spelled_path, path, item);
                }
            }
            other => self
                .complaints
                .wrong(value.position, not_a_map(path, other)),
        }
    }

    /// Stores the value of a known key, which `row` describes, in the settings.
    fn read_key(&mut self, row: &'static Row, spelled_path: &str, path: &str, member: &Member) {
        let value = &member.value;
        if value.data == Data::Null {
            return;
        }

        let complaints_before = self.complaints.count();
        let mut converted = self.convert(row.kind, path, value);
        let is_invalid = self.complaints.count() != complaints_before;
        if is_invalid {
            // Store an invalid value as null, so that later validation does not report the same
            // mistake again.
            converted = None;
        }

        // A map is stored twice: entry by entry to detect repeated names, and below as a whole to
        // record where it was set.
        if row.kind == KeyType::Map && converted.is_some() {
            self.set_map_entries(row, path, value);
        }
        let origin = format!(
            "{spelled_path} at {}:{}",
            self.complaints.file, member.position
        );
        self.settings
            .set_from(row.key, converted.unwrap_or_default(), origin);
    }

    /// Stores a map setting one entry at a time, so that `Settings` can record a repeated name,
    /// such as a prefix in `kv_replication`. Converting the whole map to JSON would silently keep
    /// only the last value.
    fn set_map_entries(&mut self, row: &'static Row, path: &str, map: &Value) {
        let members = self
            .complaints
            .object_members(path, map)
            .unwrap_or_default();
        for Member { key, value, .. } in members {
            if let Data::Text(text) = &value.data {
                self.settings.set(row.key, json!({ key: text }));
            }
        }
    }

    /// Converts a value to the JSON form of its key's type. Returns `None` if it has another type.
    fn convert(&mut self, kind: KeyType, path: &str, value: &Value) -> Option<Json> {
        let complaints = &mut self.complaints;
        Some(match kind {
            KeyType::Bool => complaints.scalar(GoType::Bool, path, value)?,
            KeyType::Int | KeyType::Count | KeyType::Bytes => {
                complaints.scalar(GoType::Int, path, value)?
            }
            KeyType::Float => complaints.scalar(GoType::Float, path, value)?,
            KeyType::Text
            | KeyType::Path
            | KeyType::Level
            | KeyType::Secret
            | KeyType::Duration => complaints.scalar(GoType::Text, path, value)?,
            KeyType::List | KeyType::Cidrs => complaints.list(path, value)?,
            KeyType::Map | KeyType::Durations => complaints.map(path, value)?,
            KeyType::Object => {
                let (_, last_object) = complaints.objects(path, value)?.pop()?;
                last_object.to_json()
            }
            KeyType::Objects => complaints
                .objects(path, value)?
                .iter()
                .map(|(_, object)| object_to_json(path, object))
                .collect(),
            KeyType::Services => {
                let mut services = Vec::new();
                for (path, value) in complaints.objects(path, value)? {
                    let source = format!("{}:{}", complaints.file, value.position);
                    let definition = definitions::service(&path, value, complaints);
                    services.push(json!({ "source": source, "definition": definition }));
                }
                Json::Array(services)
            }
            KeyType::Checks => {
                let objects = complaints.objects(path, value)?.into_iter();
                objects
                    .map(|(path, value)| definitions::check(&path, value, complaints))
                    .collect()
            }
        })
    }
}

/// Converts one block of a setting to JSON. The last value of a repeated key normally wins.
/// Configuration entries and load balancers with a routing table write lists as repeated inner
/// blocks, so for them the values are collected into a list.
fn object_to_json(path: &str, object: &Value) -> Json {
    if path.starts_with("config_entries") {
        object.to_json_with_blocks()
    } else if path == "load_balancer" {
        load_balancers::to_json(object)
    } else {
        object.to_json()
    }
}

/// Collects the mistakes in one file. Its methods convert values, and record those of the wrong
/// type.
#[derive(Default)]
pub struct ErrorCollector {
    file: String,
    /// The number of unknown keys in the files that were read before this one.
    earlier_unknown_keys: usize,
    /// One message for each unknown key.
    unknown: Vec<String>,
    /// One message for each value of the wrong type.
    wrong: Vec<String>,
}

impl ErrorCollector {
    /// The mistakes in order, unknown keys first.
    #[cfg(test)]
    pub fn texts(&self) -> Vec<String> {
        [self.unknown.as_slice(), &self.wrong].concat()
    }

    fn count(&self) -> usize {
        self.unknown.len() + self.wrong.len()
    }

    /// Records an unknown key. `advice` compares the key with all known keys, which takes
    /// milliseconds, so it is called only for the first `COMPLAINTS_MAX` keys of all files, and not
    /// for long keys.
    pub fn unknown(&mut self, key: String, position: Position, advice: impl FnOnce() -> String) {
        if self.unknown.len() >= COMPLAINTS_MAX {
            return;
        }
        let unknown_in_all_files = self.earlier_unknown_keys + self.unknown.len();
        let advice = if unknown_in_all_files >= COMPLAINTS_MAX {
            String::new()
        } else if key.chars().count() > KEY_CHARS_MAX {
            format!("; {}", advice::NONE)
        } else {
            format!("; {}", advice())
        };
        let key = shortened(key, KEY_CHARS_MAX);
        let file = &self.file;
        self.unknown.push(format!(
            "invalid config key {key}, at {file}:{position}{advice}"
        ));
    }

    /// Records a value of the wrong type.
    pub fn wrong(&mut self, position: Position, complaint: String) {
        if self.wrong.len() < COMPLAINTS_MAX {
            let complaint = shortened(complaint, TEXT_CHARS_MAX);
            self.wrong
                .push(format!("{complaint}, at {}:{position}", self.file));
        }
    }

    /// Converts a scalar to JSON. If it is not of type `go_type`, records a mistake and returns
    /// `None`.
    pub fn scalar(&mut self, go_type: GoType, path: &str, value: &Value) -> Option<Json> {
        match (go_type, &value.data) {
            (GoType::Bool, Data::Bool(_))
            | (GoType::Text, Data::Text(_))
            | (GoType::Int | GoType::Float, Data::Int(_))
            | (GoType::Float, Data::Float(_)) => return Some(value.to_json()),
            // JSON writes some whole numbers as 1e3 or 1.0.
            (GoType::Int, Data::Float(number)) if number.fract() == 0.0 => {
                if let Ok(whole) = format!("{number:.0}").parse::<i64>() {
                    return Some(whole.into());
                }
            }
            _ => {}
        }
        let expected = match go_type {
            GoType::Bool => "bool",
            GoType::Int => "int",
            GoType::Float => "float64",
            GoType::Text => "string",
        };
        let got = value.data.type_name();
        let complaint =
            format!("'{path}' expected type '{expected}', got unconvertible type '{got}'");
        self.wrong(value.position, complaint);
        None
    }

    /// Converts a list whose items must be strings.
    pub fn list(&mut self, path: &str, value: &Value) -> Option<Json> {
        let Data::List(items) = &value.data else {
            let got = value.data.type_name();
            self.wrong(
                value.position,
                format!("'{path}': source data must be an array or slice, got {got}"),
            );
            return None;
        };
        let mut strings = Vec::new();
        for (index, item) in items.iter().enumerate() {
            if let Some(string) = self.scalar(GoType::Text, &format!("{path}[{index}]"), item) {
                strings.push(string);
            }
        }
        Some(Json::Array(strings))
    }

    /// Converts an object whose values must be strings. Null values are skipped.
    pub fn map(&mut self, path: &str, value: &Value) -> Option<Json> {
        let mut strings = serde_json::Map::new();
        for member in self.object_members(path, value)? {
            if member.value.data == Data::Null {
                continue;
            }
            let path = format!("{path}[{}]", member.key);
            if let Some(string) = self.scalar(GoType::Text, &path, &member.value) {
                strings.insert(member.key.clone(), string);
            }
        }
        Some(Json::Object(strings))
    }

    /// Returns the members of an object. For a list, which is how JSON writes a repeated block,
    /// returns the members of all its objects.
    pub fn object_members<'v>(&mut self, path: &str, value: &'v Value) -> Option<Vec<&'v Member>> {
        let mut all_members = Vec::new();
        for (_, object) in self.objects(path, value)? {
            if let Data::Object(members) = &object.data {
                all_members.extend(members);
            }
        }
        Some(all_members)
    }

    /// Accepts a single object or a list of objects, and returns each object with its path.
    pub fn objects<'v>(
        &mut self,
        path: &str,
        value: &'v Value,
    ) -> Option<Vec<(String, &'v Value)>> {
        let items = match &value.data {
            Data::List(items) => items.as_slice(),
            Data::Object(_) => return Some(vec![(path.to_owned(), value)]),
            other => {
                self.wrong(value.position, not_a_map(path, other));
                return None;
            }
        };
        let mut objects = Vec::new();
        for (index, item) in items.iter().enumerate() {
            let path = format!("{path}[{index}]");
            match &item.data {
                Data::Null => {}
                Data::Object(_) => objects.push((path, item)),
                other => self.wrong(item.position, not_a_map(&path, other)),
            }
        }
        Some(objects)
    }
}

/// The expected type of a scalar. Error messages use Go's name for it, as Consul's do.
#[derive(Clone, Copy)]
pub enum GoType {
    Bool,
    Int,
    Float,
    Text,
}

fn not_a_map(path: &str, got: &Data) -> String {
    format!("'{path}' expected a map, got '{}'", got.type_name())
}

pub fn join(path: &str, key: &str) -> String {
    if path.is_empty() {
        key.to_owned()
    } else {
        format!("{path}.{key}")
    }
}
