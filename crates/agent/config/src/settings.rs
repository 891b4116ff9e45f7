//! Values by key, and how values from several sources merge: lists append, maps merge by name, any
//! other value replaces the earlier one. It reads no files and checks only the types of values.
//! Invariant: each value has the type of its row, or is null if a file had a value of another type.

use std::fmt;

use serde_json::Value as Json;
use tribune_sorted::{SortedMap, SortedSet};

use super::table::values::FromSetting;
use super::table::{self, Row, parse};

/// The settings of one source or of all.
#[derive(Clone, Default, PartialEq)]
pub struct Settings {
    values: SortedMap<&'static str, Json>,
    /// How and where the user wrote each value, for messages about it.
    origins: SortedMap<&'static str, String>,
    /// The names in maps whose value a different one has replaced, with the key of the map.
    overridden: SortedSet<(&'static str, String)>,
    dev: bool,
}

/// Values may be tokens and keys, so only their names are shown.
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

    /// Adds a value of the same source or of a later one.
    pub fn set(&mut self, key: &'static str, later: Json) {
        match (self.values.entry(key).or_default(), later) {
            (Json::Array(items), Json::Array(more)) => items.extend(more),
            (Json::Object(map), Json::Object(more)) => {
                for (name, value) in more {
                    if map
                        .insert(name.clone(), value.clone())
                        .is_some_and(|old| differs(&old, &value))
                    {
                        self.overridden.insert((key, name));
                    }
                }
            }
            (earlier, later) => *earlier = later,
        }
    }

    /// Adds a value that the user wrote as `origin` says: `encrypt at a.json:1:3`, or `-encrypt`.
    pub fn set_from(&mut self, key: &'static str, later: Json, origin: String) {
        self.set(key, later);
        self.origins.insert(key, origin);
    }

    /// How and where the user wrote the value of a key.
    pub fn origin(&self, key: &str) -> String {
        self.origins
            .get(key)
            .cloned()
            .unwrap_or_else(|| key.to_owned())
    }

    /// Sets a value in place of the earlier one, also for a list.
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

    /// The names of a map that were set several times, to different values.
    pub fn overridden_names(&self, key: &str) -> impl Iterator<Item = &str> {
        self.overridden
            .iter()
            .filter(move |(map, _)| *map == key)
            .map(|(_, name)| name.as_str())
    }

    pub fn is_set(&self, key: &str) -> bool {
        self.values.contains_key(key)
    }

    /// Whether a file has a value of a wrong type. Rules ignore it.
    pub fn has_wrong_type(&self, key: &str) -> bool {
        self.values.get(key) == Some(&Json::Null)
    }

    /// The values that are set, in the order of the keys.
    pub fn rows(&self) -> impl Iterator<Item = (&'static Row, &Json)> {
        self.values
            .iter()
            .filter_map(|(key, value)| Some((table::find(key)?, value)))
    }

    /// The value of a key, or its default; without one it is empty, zero or false.
    pub fn get<T: FromSetting + Default>(&self, key: &str) -> T {
        let default = || {
            let row = table::find(key);
            assert!(row.is_some(), "the table lacks {key}");
            let row = row?;
            let text = row.dev_default.filter(|_| self.dev).unwrap_or(row.default);
            // A test of the table checks that every default is a value of its kind, or empty.
            parse(row.kind, text).ok()?
        };
        let value = self
            .values
            .get(key)
            .filter(|value| !value.is_null())
            .cloned()
            .or_else(default);
        value
            .and_then(|value| T::from_setting(&value))
            .unwrap_or_default()
    }

    /// Moves values under old names to the new ones, unless those have a value of their own.
    /// Returns a warning for each, unless the new name has the same value already.
    pub fn resolve_aliases(&mut self) -> Vec<String> {
        let mut warnings = Vec::new();
        let old: Vec<_> = self
            .rows()
            .filter_map(|(row, _)| Some((row, row.alias_of?)))
            .collect();
        for (row, new) in old {
            let value = self.values.remove(row.key).unwrap_or_default();
            let origin = self
                .origins
                .remove(row.key)
                .unwrap_or_else(|| row.key.to_owned());
            if let Some(implied) = row.implies.filter(|key| !self.is_set(key) && value != "") {
                self.set_from(implied, true.into(), origin.clone());
            }
            if self.values.get(new) == Some(&value) {
                continue;
            }
            warnings.push(format!(
                "The '{}' field is deprecated. Use the '{new}' field instead.",
                row.key
            ));
            if value.is_array() || !self.is_set(new) {
                self.set_from(new, value, origin);
            }
        }
        warnings
    }

    /// Restores the old values of keys that a reload does not apply. Returns the restored keys that
    /// have a new value and an effect.
    pub fn keep_what_needs_a_restart(&mut self, running: &Settings) -> Vec<&'static str> {
        let mut changed = Vec::new();
        for row in table::rows().filter(|row| !row.reloadable) {
            let value = running.values.get(row.key);
            if self.values.get(row.key) == value {
                continue;
            }
            match value {
                Some(value) => self.values.insert(row.key, value.clone()),
                None => self.values.remove(row.key),
            };
            changed.extend(row.used.then_some(row.key));
        }
        changed
    }
}

/// The case does not count, as in the name of a datacenter.
fn differs(one: &Json, other: &Json) -> bool {
    !one.to_string().eq_ignore_ascii_case(&other.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn settings(values: Json) -> Settings {
        let mut settings = Settings::new(false);
        for (key, value) in values.as_object().unwrap() {
            settings.set(table::find(key).unwrap().key, value.clone());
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
