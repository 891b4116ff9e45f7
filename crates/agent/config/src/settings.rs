//! The agent's configuration values by key, and how values from several sources merge: lists
//! append, maps merge by name, and any other value replaces the earlier one. This module reads no
//! files. Each key is described by a `Row` of the `keys_and_defaults` module, which gives its type
//! and default.
//!
//! Invariant: each value has the type of its row, or is null if a file had a value of another type.

use std::fmt;

use serde_json::Value as Json;
use tribune_sorted::{SortedMap, SortedSet};

use crate::keys_and_defaults;
use crate::keys_and_defaults::values::FromSetting;
use crate::keys_and_defaults::{Row, parse};

/// Configuration values by key, either from a single source or merged from all sources.
#[derive(Clone, Default, PartialEq)]
pub struct Settings {
    values: SortedMap<&'static str, Json>,
    /// Where the user set each key, such as `-bind` or `encrypt at a.json:1:3`, for error messages.
    origins: SortedMap<&'static str, String>,
    /// The map entries that the configuration sets more than once, to different values. Only the
    /// last value counts, so validation reports such entries of `kv_replication`. Each pair is the
    /// key of the map setting and the name of the entry.
    overridden: SortedSet<(&'static str, String)>,
    /// True with `-dev`, under which some keys have other defaults.
    dev: bool,
}

/// Prints only the names of the settings, because their values may be secrets such as tokens.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: SortedSet<_> = self.values.keys().collect();
        fmt::Debug::fmt(&names, f)
    }
}

impl Settings {
    pub fn new(dev: bool) -> Self {
        Settings {
            dev,
            ..Settings::default()
        }
    }

    pub fn is_dev(&self) -> bool {
        self.dev
    }

    pub(crate) fn unset(&mut self, key: &str) {
        self.values.remove(key);
        self.origins.remove(key);
    }

    /// Merges in a later value: a list is appended, a map is merged, and anything else is replaced.
    pub fn set(&mut self, key: &'static str, later: Json) {
        match (self.values.entry(key).or_default(), later) {
            (Json::Array(items), Json::Array(more)) => items.extend(more),
            (Json::Object(map), Json::Object(more)) => {
                for (name, value) in more {
                    let previous = map.insert(name.clone(), value.clone());
                    if previous.is_some_and(|previous| differs_ignoring_case(&previous, &value)) {
                        self.overridden.insert((key, name));
                    }
                }
            }
            (earlier, later) => *earlier = later,
        }
    }

    /// Merges in a value and records its origin, such as `encrypt at a.json:1:3` or `-encrypt`.
    pub fn set_from(&mut self, key: &'static str, later: Json, origin: String) {
        self.set(key, later);
        self.origins.insert(key, origin);
    }

    /// Returns the flag or the file position that set a key, or the key itself if that is unknown.
    pub fn origin(&self, key: &str) -> String {
        self.origins
            .get(key)
            .cloned()
            .unwrap_or_else(|| key.to_owned())
    }

    /// Replaces the value of a key. Unlike `set`, this does not append to a list or merge a map.
    pub fn replace(&mut self, key: &'static str, value: Json) {
        self.values.insert(key, value);
    }

    /// Adds the values of a later source.
    pub fn merge(&mut self, later: Settings) {
        for (key, value) in later.values {
            self.set(key, value);
        }
        self.origins.extend(later.origins);
        self.overridden.extend(later.overridden);
    }

    /// Returns the entries of the map under `key` that were set several times, to different values.
    pub fn overridden_names(&self, key: &str) -> impl Iterator<Item = &str> {
        self.overridden
            .iter()
            .filter(move |(map_key, _)| *map_key == key)
            .map(|(_, name)| name.as_str())
    }

    pub fn is_set(&self, key: &str) -> bool {
        self.values.contains_key(key)
    }

    /// Returns true if a configuration file gave this key a value of the wrong type. Later
    /// validation skips such a key, because the mistake has already been reported.
    pub fn has_wrong_type(&self, key: &str) -> bool {
        self.values.get(key) == Some(&Json::Null)
    }

    /// The values that are set, in the order of the keys.
    pub fn rows(&self) -> impl Iterator<Item = (&'static Row, &Json)> {
        self.values
            .iter()
            .filter_map(|(key, value)| Some((keys_and_defaults::find(key)?, value)))
    }

    /// Returns the value of a key, or else its default. If the key has neither, the result is
    /// empty, zero or false.
    pub fn get<T: FromSetting + Default>(&self, key: &str) -> T {
        self.value_or_default(key)
            .and_then(|value| T::from_setting(&value))
            .unwrap_or_default()
    }

    fn value_or_default(&self, key: &str) -> Option<Json> {
        // A value of the wrong type is stored as null, and the default is used in its place.
        if let Some(value) = self.values.get(key)
            && !value.is_null()
        {
            return Some(value.clone());
        }

        let row = keys_and_defaults::find(key);
        assert!(row.is_some(), "the table lacks {key}");
        let row = row?;
        let default = match row.dev_default {
            Some(dev_default) if self.dev => dev_default,
            _ => row.default,
        };
        // Parsing cannot fail, because a test checks that the default of every key is empty or has
        // the key's type.
        parse(row.kind, default).ok()?
    }

    /// Moves the values of deprecated keys to the keys that replace them, unless those are set too.
    /// Returns a warning for each deprecated key, unless its replacement already has the same
    /// value.
    pub fn resolve_aliases(&mut self) -> Vec<String> {
        let mut warnings = Vec::new();
        let deprecated: Vec<_> = self
            .rows()
            .filter_map(|(row, _)| Some((row, row.alias_of?)))
            .collect();
        for (row, new_key) in deprecated {
            let value = self.values.remove(row.key).unwrap_or_default();
            let origin = self
                .origins
                .remove(row.key)
                .unwrap_or_else(|| row.key.to_owned());
            // Some deprecated keys also turn on a boolean key, unless that is set explicitly.
            if let Some(implied) = row.implies
                && !self.is_set(implied)
                && value != ""
            {
                self.set_from(implied, true.into(), origin.clone());
            }
            let has_same_value = self.values.get(new_key) == Some(&value);
            if has_same_value {
                continue;
            }
            warnings.push(format!(
                "The '{}' field is deprecated. Use the '{new_key}' field instead.",
                row.key
            ));
            // If both the deprecated key and its replacement are set, the replacement wins. Lists
            // are the exception: they are concatenated.
            if value.is_array() || !self.is_set(new_key) {
                self.set_from(new_key, value, origin);
            }
        }
        warnings
    }

    /// During a reload, resets every key that needs a restart to its value in `running`. Returns
    /// the keys whose change was undone, leaving out those that have no effect anyway.
    pub fn keep_what_needs_a_restart(&mut self, running: &Settings) -> Vec<&'static str> {
        let mut changed = Vec::new();
        for row in keys_and_defaults::rows().filter(|row| !row.reloadable) {
            let running_value = running.values.get(row.key);
            if self.values.get(row.key) == running_value {
                continue;
            }
            match running_value {
                Some(value) => self.values.insert(row.key, value.clone()),
                None => self.values.remove(row.key),
            };
            if row.used {
                changed.push(row.key);
            }
        }
        changed
    }
}

/// Compares two values without regard to case, because names such as a datacenter's ignore case.
fn differs_ignoring_case(one: &Json, other: &Json) -> bool {
    !one.to_string().eq_ignore_ascii_case(&other.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn settings(values: Json) -> Settings {
        let mut settings = Settings::new(false);
        for (key, value) in values.as_object().unwrap() {
            settings.set(keys_and_defaults::find(key).unwrap().key, value.clone());
        }
        settings
    }

    #[test]
    fn a_reload_applies_reloadable_keys_and_returns_the_others() {
        let running = settings(json!({ "datacenter": "one", "log_level": "INFO" }));
        let mut changed = settings(json!({ "log_level": "DEBUG", "node_name": "other" }));
        let named = changed.keep_what_needs_a_restart(&running);
        assert_eq!(named, ["node_name", "datacenter"]);
        assert_eq!(changed.get::<String>("log_level"), "DEBUG");
        assert_eq!(changed.get::<String>("datacenter"), "one");
        assert!(!changed.is_set("node_name"));
    }

    #[test]
    fn scalars_replace_lists_append_and_maps_merge() {
        let mut merged = settings(json!({
            "datacenter": "one", "recursors": ["a"], "node_meta": { "k": "1", "l": "1" },
        }));
        merged.merge(settings(json!({
            "datacenter": "two", "recursors": ["b"], "node_meta": { "l": "2", "m": "2" },
        })));
        let expected = settings(json!({
            "datacenter": "two",
            "recursors": ["a", "b"],
            "node_meta": { "k": "1", "l": "2", "m": "2" },
        }));
        assert_eq!(merged.values, expected.values);
        assert_eq!(Vec::from_iter(merged.overridden_names("node_meta")), ["l"]);
    }

    #[test]
    fn dev_has_its_own_defaults() {
        assert_eq!(Settings::new(false).get::<String>("log_level"), "INFO");
        assert_eq!(Settings::new(true).get::<String>("log_level"), "DEBUG");
        assert_eq!(Settings::new(true).get::<i64>("ports.http"), 8500);
        assert_eq!(Settings::new(true).get::<i64>("ports.grpc_tls"), 0);
    }

    #[test]
    fn an_old_name_applies_if_the_new_one_is_not_set() {
        let mut settings = settings(json!({
            "ca_file": "old",
            "acl_default_policy": "deny",
            "acl.default_policy": "allow",
            "start_join": ["a"],
            "retry_join": ["b"],
        }));
        let warnings = settings.resolve_aliases();
        assert_eq!(settings.get::<String>("tls.defaults.ca_file"), "old");
        assert_eq!(settings.get::<String>("acl.default_policy"), "allow");
        assert_eq!(settings.get::<Vec<String>>("retry_join"), ["b", "a"]);
        assert!(!settings.is_set("ca_file"));
        assert_eq!(warnings.len(), 3);
        assert!(warnings[0].starts_with("The 'acl_default_policy' field is deprecated."));
    }
}
