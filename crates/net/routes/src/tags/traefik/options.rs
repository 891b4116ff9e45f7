//! The tags below one key, such as one router's tags. Keys ignore case.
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
use crate::tags::reader::{ROUTING_TAG_BYTES_MAX, Reader, invalid, shortened, too_long};

pub(super) struct Options<'a> {
    /// The key that all entries start with, for messages.
    parent: String,
    entries: Vec<Entry<'a>>,
}

struct Entry<'a> {
    /// The rest of the key; empty for the tag that has the parent's own key.
    key: &'a str,
    /// None if the tag is too long.
    value: Option<&'a str>,
}

impl<'a> Options<'a> {
    pub fn of_tags(reader: &Reader<'_>, tags: &'a [String]) -> Options<'a> {
        let parent = reader.settings.traefik_prefix.clone();
        let mut by_key = SortedMap::new();
        for tag in tags {
            let Some(rest) = without_prefix(tag, reader.settings) else {
                continue;
            };
            let (key, value) = rest.split_once('=').unwrap_or((rest, ""));
            if !rest.contains('=') {
                // A secret value may follow another separator, so the warning stops there.
                let option = key.split([':', ' ']).next().unwrap_or_default();
                let reason = "it has no value, so add an equals sign and the value";
                reader.warn(
                    "",
                    invalid(&format!("{parent}.{option}"), reason),
                    Effect::Served,
                );
            }
            let entry = Entry {
                key,
                value: Some(value).filter(|_| tag.len() <= ROUTING_TAG_BYTES_MAX),
            };
            let new_value = entry.value;
            let earlier = by_key.insert(key.to_ascii_lowercase(), entry);
            if earlier.is_some_and(|earlier| earlier.value != new_value) {
                let reason = "it is set more than once, and only the last value counts";
                reader.warn(
                    "",
                    invalid(&format!("{parent}.{key}"), reason),
                    Effect::Served,
                );
            }
        }
        Options {
            parent,
            entries: by_key.into_values().collect(),
        }
    }

    /// The whole key of an option; the parent's key for an empty one.
    pub fn name(&self, key: &str) -> String {
        shortened(format!("{}.{key}", self.parent).trim_end_matches('.'))
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// True if it has this key, or any below it.
    pub fn has(&self, key: &str) -> bool {
        self.entries
            .iter()
            .any(|entry| below(entry.key, key).is_some())
    }

    /// Removes this key and all below it.
    pub fn take_below(&mut self, key: &str) -> Options<'a> {
        let mut entries = Vec::new();
        self.entries.retain(|entry| {
            let rest = below(entry.key, key);
            entries.extend(rest.map(|key| Entry {
                key,
                value: entry.value,
            }));
            rest.is_none()
        });
        Options {
            parent: self.name(key),
            entries,
        }
    }

    /// Groups the entries by the first word of their keys. Of several spellings of that word, the
    /// first in the order of bytes counts.
    pub fn into_named(mut self) -> SortedMap<String, Options<'a>> {
        self.entries.order_by_key(|entry| entry.key);
        let mut groups = SortedMap::new();
        // The keys of `groups` are in lower case, and each value keeps the first spelling.
        for Entry { key, value } in std::mem::take(&mut self.entries) {
            let (name, key) = key.split_once('.').unwrap_or((key, ""));
            let (_, group) = groups.entry(name.to_ascii_lowercase()).or_insert_with(|| {
                (
                    name.to_owned(),
                    Options {
                        parent: self.name(name),
                        entries: Vec::new(),
                    },
                )
            });
            group.entries.push(Entry { key, value });
        }
        groups.into_values().collect()
    }

    /// Removes the keys that end in `NAME.last`, and returns each name with its problem.
    pub fn take_unknown(&mut self, last: &str) -> Vec<(String, Problem)> {
        let mut found = Vec::new();
        for entry in std::mem::take(&mut self.entries) {
            let mut words = entry.key.rsplit('.');
            if words
                .next()
                .is_some_and(|word| word.trim().eq_ignore_ascii_case(last))
            {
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
        let pair = |entry: Entry<'a>| Ok((entry.key, entry.value.ok_or_else(too_long)?));
        self.entries.drain(..).map(pair).collect()
    }

    /// An empty value counts as none.
    pub fn text(&mut self, key: &str) -> Result<Option<&'a str>, Problem> {
        let position = self
            .entries
            .iter()
            .position(|entry| entry.key.eq_ignore_ascii_case(key));
        let Some(entry) = position.map(|position| self.entries.remove(position)) else {
            return Ok(None);
        };
        Ok(Some(entry.value.ok_or_else(too_long)?).filter(|value| !value.is_empty()))
    }

    pub fn required(&mut self, key: &str) -> Result<&'a str, Problem> {
        self.text(key)?
            .ok_or_else(|| self.invalid(key, "it is missing, so add this tag"))
    }

    /// `expected` describes the values that `parse` accepts.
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

    pub fn expected(&self, key: &str, what: &str) -> Problem {
        self.invalid(key, &format!("set it to {what}"))
    }

    /// A missing or invalid option. The problem shows an unread tag that may be its misspelling.
    pub fn invalid(&self, key: &str, reason: &str) -> Problem {
        let option = self.name(key);
        match self.entries.iter().find(|entry| resembles(entry.key, key)) {
            Some(typo) if !self.has(key) => invalid(
                &option,
                format!("{reason}; is {:?} a typo?", self.name(typo.key)),
            ),
            _ => invalid(&option, reason),
        }
    }

    pub fn optional_flag(&mut self, key: &str) -> Result<Option<bool>, Problem> {
        let is_present = self
            .entries
            .iter()
            .any(|entry| entry.key.eq_ignore_ascii_case(key));
        match self.text(key)?.map(str::to_ascii_lowercase).as_deref() {
            Some("true" | "t" | "1") => Ok(Some(true)),
            Some("false" | "f" | "0") => Ok(Some(false)),
            None if !is_present => Ok(None),
            _ => Err(self.expected(key, "true or false")),
        }
    }

    pub fn flag(&mut self, key: &str) -> Result<bool, Problem> {
        Ok(self.optional_flag(key)?.unwrap_or(false))
    }

    pub fn number<T: FromStr>(&mut self, key: &str) -> Result<Option<T>, Problem> {
        self.parsed(key, "a whole number", |text| text.parse().ok())
    }

    pub fn port(&mut self, key: &str) -> Result<Option<u16>, Problem> {
        self.parsed(key, "a port", |text| text.parse().ok().map(NonZeroU16::get))
    }

    /// A number without a unit counts seconds.
    pub fn duration(&mut self, key: &str) -> Result<Option<Duration>, Problem> {
        self.parsed(key, "a duration, such as 10s", |text| {
            let parsed = text.parse().or_else(|_| format!("{text}s").parse());
            parsed.ok().map(GoDuration::to_std)
        })
    }

    /// The items between commas.
    pub fn list(&mut self, key: &str) -> Result<Vec<&'a str>, Problem> {
        let items = self.text(key)?.into_iter().flat_map(|text| text.split(','));
        Ok(items
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .collect())
    }

    /// In lower case.
    pub fn header_name(&mut self, key: &str) -> Result<Option<String>, Problem> {
        self.parsed(key, "the name of a header", header_name)
    }

    pub fn header_names(&mut self, key: &str) -> Result<Vec<String>, Problem> {
        let names: Option<Vec<_>> = self.list(key)?.into_iter().map(header_name).collect();
        names.ok_or_else(|| self.expected(key, "names of headers, with commas between them"))
    }

    /// Warns about these options, which Traefik has and which protect nothing.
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

    /// Fails if it has one of these options, which Traefik has and which may protect something.
    pub fn refuse(&self, keys: &[&str]) -> Result<(), Problem> {
        let found = keys.iter().find(|key| self.has(key));
        found.map_or(Ok(()), |key| Err(Problem::Unsupported(self.name(key))))
    }

    /// One for each option that nothing has read.
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        self.entries
            .iter()
            .map(|entry| Problem::UnknownOption(self.name(entry.key)))
    }

    /// Fails if an option remains, since an unknown one may protect something.
    pub fn finish(self) -> Result<(), Problem> {
        self.problems().next().map_or(Ok(()), Err)
    }
}

pub fn without_prefix<'a>(tag: &'a str, settings: &TagSettings) -> Option<&'a str> {
    let (prefix, rest) = tag.split_at_checked(settings.traefik_prefix.len())?;
    rest.strip_prefix('.')
        .filter(|_| prefix.eq_ignore_ascii_case(&settings.traefik_prefix))
}

/// The rest of a key that is `parent` or below it.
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
