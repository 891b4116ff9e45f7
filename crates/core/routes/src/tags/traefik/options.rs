//! A set of Traefik tags that share a key prefix, such as all tags of one router. Keys are compared
//! without regard to case.
//!
//! `of_tags` collects the tags of an instance. `take_below` and `into_named` split them into
//! smaller sets, and methods such as `text`, `flag` and `list` read one option each. At the end,
//! `finish` or `problems` reports the options that were not read.
//!
//! Invariant: reading an option removes it, so whatever remains can be reported.

use std::num::NonZeroU16;
use std::str::FromStr;
use std::time::Duration;

use tribune_api::duration::GoDuration;
use tribune_ordering::Order as _;
use tribune_sorted::SortedMap;

use super::typos::resembles;
use crate::model::{Effect, Problem, is_token};
use crate::settings::TagSettings;
use crate::tags::reader::{self, ROUTING_TAG_BYTES_MAX, Reader, shortened, too_long};

/// The subject of a warning that is about the whole service, not one router or middleware.
const WHOLE_SERVICE: &str = "";

pub(super) struct Options<'a> {
    /// The key prefix that all entries share. It is needed only to show full keys in warnings.
    parent: String,
    entries: Vec<Entry<'a>>,
}

struct Entry<'a> {
    /// The part of the tag's key after `parent`. Empty if the tag's key is `parent` itself.
    key: &'a str,
    /// The tag's value, or `None` if the tag exceeds the length limit.
    value: Option<&'a str>,
}

impl<'a> Options<'a> {
    /// Collects the `key=value` tags that start with the Traefik prefix. If a key occurs several
    /// times, its last value counts.
    pub fn of_tags(reader: &Reader<'_>, tags: &'a [String]) -> Options<'a> {
        let parent = reader.settings.traefik_prefix.clone();
        let mut by_key = SortedMap::new();
        for tag in tags {
            let Some(rest) = without_prefix(tag, reader.settings) else {
                continue;
            };
            let (key, value) = rest.split_once('=').unwrap_or((rest, ""));
            if !rest.contains('=') {
                // The tag may contain a secret value after a wrong separator, such as a colon or a
                // space, so the warning quotes only the text before that.
                let option = key.split([':', ' ']).next().unwrap_or_default();
                let reason = "it has no value, so add an equals sign and the value";
                reader.warn(
                    WHOLE_SERVICE,
                    reader::invalid(&format!("{parent}.{option}"), reason),
                    Effect::Served,
                );
            }
            let is_too_long = tag.len() > ROUTING_TAG_BYTES_MAX;
            let value = if is_too_long { None } else { Some(value) };
            let earlier = by_key.insert(key.to_ascii_lowercase(), Entry { key, value });
            if earlier.is_some_and(|earlier| earlier.value != value) {
                let reason = "it is set more than once, and only the last value counts";
                reader.warn(
                    WHOLE_SERVICE,
                    reader::invalid(&format!("{parent}.{key}"), reason),
                    Effect::Served,
                );
            }
        }
        Options {
            parent,
            entries: by_key.into_values().collect(),
        }
    }

    /// Returns the full tag key of the option `key`, such as `traefik.http.routers.web.rule` for
    /// `rule`, for use in a warning. If `key` is empty, returns only the prefix
    /// (`traefik.http.routers.web`).
    pub fn name(&self, key: &str) -> String {
        shortened(format!("{}.{key}", self.parent).trim_end_matches('.'))
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// True if this set still contains the option `key`, or one nested under it (as `tls.domains`
    /// is under `tls`). Reading an option removes it from the set.
    pub fn has(&self, key: &str) -> bool {
        self.entries
            .iter()
            .any(|entry| below(entry.key, key).is_some())
    }

    /// Removes the tags that have this key or a key below it, and returns them as a new set.
    pub fn take_below(&mut self, key: &str) -> Options<'a> {
        let mut entries = Vec::new();
        self.entries.retain(|entry| {
            let Some(rest) = below(entry.key, key) else {
                return true;
            };
            entries.push(Entry {
                key: rest,
                value: entry.value,
            });
            false
        });
        Options {
            parent: self.name(key),
            entries,
        }
    }

    /// Groups the entries by the first word of their keys, ignoring case. If tags spell that word
    /// in several ways, the group is named after the spelling that sorts first.
    pub fn into_named(mut self) -> SortedMap<String, Options<'a>> {
        self.entries.order_by_key(|entry| entry.key);
        let mut by_lowercase_name = SortedMap::new();
        for Entry { key, value } in std::mem::take(&mut self.entries) {
            let (name, rest) = key.split_once('.').unwrap_or((key, ""));
            let (_spelled_name, group) = by_lowercase_name
                .entry(name.to_ascii_lowercase())
                .or_insert_with(|| {
                    let empty_group = Options {
                        parent: self.name(name),
                        entries: Vec::new(),
                    };
                    (name.to_owned(), empty_group)
                });
            group.entries.push(Entry { key: rest, value });
        }
        by_lowercase_name.into_values().collect()
    }

    /// Removes the tags whose key ends in the word `last`, and reports each as an unknown option.
    /// Call this after all valid tags have been read, to find misspelled ones such as
    /// `https.routers.web.rule`.
    ///
    /// Each problem is returned with the word before `last`, here `web`, which is probably the name
    /// of the router that the tag was meant for.
    pub fn take_unknown(&mut self, last: &str) -> Vec<(String, Problem)> {
        let mut found = Vec::new();
        for entry in std::mem::take(&mut self.entries) {
            let mut words = entry.key.rsplit('.');
            let last_word = words.next();
            if last_word.is_some_and(|word| word.trim().eq_ignore_ascii_case(last)) {
                let name = words.next().unwrap_or_default().to_owned();
                found.push((name, Problem::UnknownOption(self.name(entry.key))));
            } else {
                self.entries.push(entry);
            }
        }
        found
    }

    /// Removes all entries, and returns their keys and values.
    pub fn pairs(&mut self) -> Result<Vec<(&'a str, &'a str)>, Problem> {
        self.entries
            .drain(..)
            .map(|entry| Ok((entry.key, entry.value.ok_or_else(too_long)?)))
            .collect()
    }

    /// Removes an option and returns its value. An empty value is treated as a missing option.
    pub fn text(&mut self, key: &str) -> Result<Option<&'a str>, Problem> {
        let position = self
            .entries
            .iter()
            .position(|entry| entry.key.eq_ignore_ascii_case(key));
        let Some(position) = position else {
            return Ok(None);
        };
        let entry = self.entries.remove(position);
        let value = entry.value.ok_or_else(too_long)?;
        Ok(if value.is_empty() { None } else { Some(value) })
    }

    pub fn required(&mut self, key: &str) -> Result<&'a str, Problem> {
        self.text(key)?
            .ok_or_else(|| self.invalid(key, "it is missing, so add this tag"))
    }

    /// Removes an option and converts its value with `parse`. `expected` describes the valid
    /// values, for the problem that is returned if `parse` fails.
    pub fn parsed<T>(
        &mut self,
        key: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, Problem> {
        let Some(text) = self.text(key)? else {
            return Ok(None);
        };
        parse(text)
            .map(Some)
            .ok_or_else(|| self.expected(key, expected))
    }

    /// Builds the problem for an option with an invalid value. `what` describes the valid values.
    pub fn expected(&self, key: &str, what: &str) -> Problem {
        self.invalid(key, &format!("set it to {what}"))
    }

    /// Builds the error for the option `key`, which is missing or invalid. If the option is missing
    /// and another tag in this set has a similar key, the error suggests that this tag is a typo.
    pub fn invalid(&self, key: &str, reason: &str) -> Problem {
        let option = self.name(key);
        match self.entries.iter().find(|entry| resembles(entry.key, key)) {
            // `typo` is an unread tag whose key resembles `key`. Suggest that it is misspelled only
            // if no unread tag has the key `key`. Otherwise `typo` could be that correctly spelled
            // tag.
            Some(typo) if !self.has(key) => reader::invalid(
                &option,
                format!("{reason}; is {:?} a typo?", self.name(typo.key)),
            ),
            _ => reader::invalid(&option, reason),
        }
    }

    /// Reads a boolean option, and returns `None` if there is no tag for it. A tag with an empty
    /// value is an error, because it says neither true nor false.
    pub fn optional_flag(&mut self, key: &str) -> Result<Option<bool>, Problem> {
        let is_present = self
            .entries
            .iter()
            .any(|entry| entry.key.eq_ignore_ascii_case(key));
        let text = self.text(key)?.map(|text| text.trim().to_ascii_lowercase());
        match text.as_deref() {
            Some("true" | "t" | "1") => Ok(Some(true)),
            Some("false" | "f" | "0") => Ok(Some(false)),
            None if !is_present => Ok(None),
            _ => Err(self.expected(key, "true or false")),
        }
    }

    /// Reads a boolean option, which is false if there is no tag for it.
    pub fn flag(&mut self, key: &str) -> Result<bool, Problem> {
        Ok(self.optional_flag(key)?.unwrap_or(false))
    }

    pub fn number<T: FromStr>(&mut self, key: &str) -> Result<Option<T>, Problem> {
        self.parsed(key, "a whole number", |text| text.parse().ok())
    }

    pub fn port(&mut self, key: &str) -> Result<Option<u16>, Problem> {
        self.parsed(key, "a port", |text| text.parse().ok().map(NonZeroU16::get))
    }

    /// Reads an option that is a Go duration. A number without a unit means seconds.
    pub fn duration(&mut self, key: &str) -> Result<Option<Duration>, Problem> {
        self.parsed(key, "a duration, such as 10s", |text| {
            let parsed = text.parse().or_else(|_| format!("{text}s").parse());
            parsed.ok().map(GoDuration::to_std)
        })
    }

    /// Reads an option that is a comma-separated list. Items are trimmed, and empty ones dropped.
    pub fn list(&mut self, key: &str) -> Result<Vec<&'a str>, Problem> {
        let items = self.text(key)?.into_iter().flat_map(|text| text.split(','));
        Ok(items
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .collect())
    }

    /// Reads an option that is the name of a header, and returns the name in lower case.
    pub fn header_name(&mut self, key: &str) -> Result<Option<String>, Problem> {
        self.parsed(key, "the name of a header", header_name)
    }

    pub fn header_names(&mut self, key: &str) -> Result<Vec<String>, Problem> {
        let names: Option<Vec<_>> = self.list(key)?.into_iter().map(header_name).collect();
        names.ok_or_else(|| self.expected(key, "names of headers, with commas between them"))
    }

    /// Removes the options `keys`, with a warning for each one that is present. Use this for
    /// Traefik options that Tribune does not support and that are safe to ignore.
    pub fn skip(&mut self, reader: &Reader<'_>, subject: &str, keys: &[&str]) {
        for key in keys {
            if !self.take_below(key).is_empty() {
                reader.warn(
                    subject,
                    Problem::Unsupported(self.name(key)),
                    Effect::Served,
                );
            }
        }
    }

    /// Removes the options `keys` without a warning. Use this for Traefik options that change
    /// nothing for clients or instances.
    pub fn ignore(&mut self, keys: &[&str]) {
        for key in keys {
            self.take_below(key);
        }
    }

    /// Fails if any of the options `keys` is present. Use this for Traefik options that Tribune
    /// does not support and that may protect a route, so that ignoring them would be unsafe.
    pub fn refuse(&self, keys: &[&str]) -> Result<(), Problem> {
        match keys.iter().find(|key| self.has(key)) {
            Some(key) => Err(Problem::Unsupported(self.name(key))),
            None => Ok(()),
        }
    }

    /// Returns an "unknown option" problem for each option that has not been read.
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        self.entries
            .iter()
            .map(|entry| Problem::UnknownOption(self.name(entry.key)))
    }

    /// Fails if any option is left that the caller has not consumed. An unknown option might be
    /// meant to restrict access, so it is not safe to ignore it.
    pub fn finish(self) -> Result<(), Problem> {
        match self.problems().next() {
            Some(problem) => Err(problem),
            None => Ok(()),
        }
    }
}

/// Returns the part of `tag` after the Traefik prefix and its dot, or `None` for any other tag.
pub fn without_prefix<'a>(tag: &'a str, settings: &TagSettings) -> Option<&'a str> {
    let (prefix, rest) = tag.split_at_checked(settings.traefik_prefix.len())?;
    let rest = rest.strip_prefix('.')?;
    if !prefix.eq_ignore_ascii_case(&settings.traefik_prefix) {
        return None;
    }
    Some(rest)
}

/// If `key` is `parent` or a key below it, returns the part of `key` after `parent` and its dot.
fn below<'a>(key: &'a str, parent: &str) -> Option<&'a str> {
    let (start, rest) = key.split_at_checked(parent.len())?;
    let rest = if rest.is_empty() {
        rest
    } else {
        rest.strip_prefix('.')?
    };
    start.eq_ignore_ascii_case(parent).then_some(rest)
}

fn header_name(text: &str) -> Option<String> {
    is_token(text).then(|| text.to_ascii_lowercase())
}
