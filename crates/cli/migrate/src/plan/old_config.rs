//! Reads the configuration files of a Consul server, and maps old key names to the current ones.
//! Unlike an agent, it accepts settings that Tribune lacks, so that the plan can report them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;
use tribune_cli_base::{Failure, failed};
use tribune_config::keys_and_defaults::{KeyType, Row};
use tribune_config::value::{Data, Position, Value};
use tribune_config::{Environment as _, Machine, hcl, json, keys_and_defaults};
use tribune_ordering::Order as _;
use tribune_sorted::SortedMap;

use crate::directory::EXTRA_FILE;

#[derive(Default)]
pub(crate) struct OldConfig {
    /// The settings by their full key, such as `ports.http`.
    values: SortedMap<&'static str, Json>,
    /// The keys that Tribune does not know.
    pub unknown: BTreeSet<String>,
    /// The settings without the file that `migrate back` has written, if the server has that file.
    without_rollback: Option<Box<OldConfig>>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ParseError {
    /// An invalid value. The message does not show the value, since it may be a secret.
    #[error("invalid value at {0}")]
    Value(Position),
    #[error("{message}, at {position}")]
    Syntax { message: String, position: Position },
}

impl OldConfig {
    /// Reads the files and directories at `paths`. Later files override earlier ones, and the files
    /// of a directory are read in the order of their names.
    pub fn read(paths: &[String]) -> Result<OldConfig, Failure> {
        let mut config = OldConfig::default();
        let mut without_rollback = OldConfig::default();
        let mut has_rollback_file = false;
        for path in paths {
            let files =
                config_files(Path::new(path)).map_err(failed(format!("Cannot read {path}")))?;
            if files.is_empty() {
                return Err(Failure::text(format!(
                    "{path} contains no .hcl or .json file"
                )));
            }
            for file in files {
                let cannot_read = || format!("Cannot read {}", file.display());
                let bytes = Machine.read_file(&file).map_err(failed(cannot_read()))?;
                let text = tribune_api::text::read(&bytes).map_err(failed(cannot_read()))?;
                config.add(&text).map_err(failed(cannot_read()))?;
                if file.ends_with(EXTRA_FILE) {
                    has_rollback_file = true;
                } else {
                    without_rollback.add(&text).map_err(failed(cannot_read()))?;
                }
            }
        }
        config.without_rollback = has_rollback_file.then(|| Box::new(without_rollback));
        Ok(config)
    }

    /// Returns the operator's own settings. They lack the gossip port, the data directory and the
    /// key that `migrate back` has given the server, which new servers must not inherit.
    pub fn of_operator(&self) -> &OldConfig {
        self.without_rollback.as_deref().unwrap_or(self)
    }

    pub fn has_rollback_file(&self) -> bool {
        self.without_rollback.is_some()
    }

    /// Parses the content of one file, and merges it into the settings.
    pub fn add(&mut self, text: &str) -> Result<(), ParseError> {
        let is_json = text.trim_start().starts_with('{');
        let root = if is_json {
            json::parse(text)
        } else {
            hcl::parse(text)
        };
        let root = root.map_err(|error| {
            if error.shows_value {
                ParseError::Value(error.position)
            } else {
                ParseError::Syntax {
                    message: error.message,
                    position: error.position,
                }
            }
        })?;
        self.add_block("", &root);
        Ok(())
    }

    pub fn get(&self, key: &str) -> Option<&Json> {
        self.values.get(key)
    }

    pub fn is_on(&self, key: &str) -> bool {
        self.get(key).is_some_and(|value| *value == true)
    }

    /// Returns each setting with its row in Tribune's table of configuration keys.
    pub fn rows(&self) -> impl Iterator<Item = (&'static Row, &Json)> {
        self.values
            .iter()
            .filter_map(|(key, value)| Some((keys_and_defaults::find(key)?, value)))
    }

    /// Adds the settings in a block, or in a list of blocks. `prefix` is the block's full key with
    /// a trailing dot, or empty at the top level.
    fn add_block(&mut self, prefix: &str, block: &Value) {
        let members = match &block.data {
            Data::Object(members) => members,
            Data::List(items) => {
                for item in items {
                    self.add_block(prefix, item);
                }
                return;
            }
            _ => return,
        };
        for member in members {
            if member.value.data == Data::Null {
                continue;
            }
            let key = format!("{prefix}{}", member.key.to_lowercase());
            match keys_and_defaults::find(&key) {
                Some(row) => self.set(row, &member.value),
                None if keys_and_defaults::is_block(&key) => {
                    self.add_block(&format!("{key}."), &member.value)
                }
                None => {
                    self.unknown.insert(key);
                }
            }
        }
    }

    /// Stores the value of the key that `row` describes. A deprecated key is stored under the name
    /// of its replacement, and may also turn on another key.
    fn set(&mut self, row: &'static Row, value: &Value) {
        if let Some(implied) = row.implies {
            self.values.entry(implied).or_insert(Json::Bool(true));
        }
        let new = match (row.kind, value.to_json_with_blocks()) {
            (KeyType::Objects, single @ Json::Object(_)) => Json::Array(vec![single]),
            (_, new) => new,
        };
        let is_map = matches!(row.kind, KeyType::Map | KeyType::Durations);
        let key = row.alias_of.unwrap_or(row.key);
        let old = self.values.entry(key).or_default();
        // Lists and maps are merged with the value from earlier files. Other values replace it.
        match (old, new) {
            (Json::Array(old), Json::Array(new)) => old.extend(new),
            (Json::Object(old), Json::Object(new)) if is_map => old.extend(new),
            (old, new) => *old = new,
        }
    }
}

/// Returns `path` if it is a file, and otherwise its `.hcl` and `.json` files, sorted by name.
fn config_files(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !Machine.is_dir(path)? {
        return Ok(vec![path.to_owned()]);
    }
    let mut files: Vec<_> = Machine
        .list_dir(path)?
        .into_iter()
        .map(|name| path.join(name))
        .collect();
    files.retain(|file| {
        file.extension()
            .is_some_and(|extension| extension == "hcl" || extension == "json")
    });
    files.order();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_a_rollback_is_in_effect_but_not_the_operators() {
        let directory = tempfile::tempdir().unwrap();
        for (name, port) in [("agent.json", 9301), (EXTRA_FILE, 8311)] {
            let settings = serde_json::json!({ "ports": { "serf_lan": port } });
            std::fs::write(directory.path().join(name), settings.to_string()).unwrap();
        }
        let config = OldConfig::read(&[directory.path().display().to_string()]).unwrap();
        assert_eq!(config.get("ports.serf_lan").unwrap(), 8311);
        assert_eq!(config.of_operator().get("ports.serf_lan").unwrap(), 9301);
    }

    #[test]
    fn a_syntax_error_has_its_line() {
        let error = OldConfig::default().add("server = true\n}").unwrap_err();
        assert!(matches!(error, ParseError::Syntax { position, .. } if position.line == 2));
    }
}
