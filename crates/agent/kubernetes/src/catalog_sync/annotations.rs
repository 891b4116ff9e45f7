//! The annotations with which a Kubernetes service controls its registration.
//!
//! Source: Consul 2.1 documentation, "Service sync for Consul on Kubernetes".

use std::mem;

use tribune_api::catalog::TextMap;
use tribune_api::metadata;

use super::problem::{Remark, ServiceError};
use crate::objects::Annotations;

/// The known annotations, apart from those that start with `META_PREFIX`.
const KNOWN_NAMES: [&str; 5] = [
    "service-sync",
    "service-name",
    "service-port",
    "service-tags",
    "service-weight",
];
const META_PREFIX: &str = "service-meta-";

pub(super) struct ServiceAnnotations<'a>(pub &'a Annotations);

impl<'a> ServiceAnnotations<'a> {
    /// Returns the value of `service-sync`, or `None` if it is unset and the sync's default
    /// applies.
    pub fn sync(&self) -> Result<Option<bool>, ServiceError> {
        match self
            .trimmed("service-sync")
            .map(str::to_lowercase)
            .as_deref()
        {
            None => Ok(None),
            Some("true" | "t" | "1") => Ok(Some(true)),
            Some("false" | "f" | "0") => Ok(Some(false)),
            Some(_) => Err(ServiceError::SyncNotBoolean),
        }
    }

    pub fn name(&self) -> Option<&str> {
        self.trimmed("service-name")
    }

    /// Returns the name or the number of the port that the service wants to have registered.
    pub fn port(&self) -> Option<&'a str> {
        self.trimmed("service-port")
    }

    pub fn tags(&self) -> Vec<String> {
        split_tags(self.0.get("service-tags").unwrap_or_default())
    }

    pub fn weight(&self) -> Weight {
        let Some(text) = self.0.get("service-weight").filter(|text| !text.is_empty()) else {
            return Weight {
                value: 1,
                is_valid: true,
            };
        };
        // Text that is not a number counts as 0, which is out of range and therefore invalid.
        let given: u64 = text.parse().unwrap_or(0);
        let value = u16::try_from(given).unwrap_or(u16::MAX).max(1);
        Weight {
            value,
            is_valid: u64::from(value) == given,
        }
    }

    /// Returns the metadata from the `service-meta-` annotations. An invalid pair is left out with
    /// a remark, because the catalog would otherwise refuse the whole instance.
    pub fn meta(&self, remarks: &mut Vec<Remark>) -> TextMap {
        let mut meta = TextMap::new();
        for (name, value) in self.0.iter() {
            let Some(key) = name.strip_prefix(META_PREFIX) else {
                continue;
            };
            let pair = TextMap::from([(key.to_owned(), value.clone())]);
            match metadata::complaint(&pair) {
                None => meta.extend(pair),
                Some(_) => remarks.push(Remark::InvalidMeta {
                    key: key.to_owned(),
                }),
            }
        }
        meta
    }

    /// Returns a remark for each annotation whose name is not known.
    pub fn unknown(&self) -> impl Iterator<Item = Remark> {
        let names = self.0.iter().map(|(name, _)| name);
        names
            .filter(|name| !KNOWN_NAMES.contains(&name.as_str()) && !name.starts_with(META_PREFIX))
            .map(|name| Remark::UnknownAnnotation { name: name.clone() })
    }

    /// Returns the trimmed value of an annotation, or `None` if it is missing or blank.
    fn trimmed(&self, name: &str) -> Option<&'a str> {
        self.0
            .get(name)
            .map(str::trim)
            .filter(|value| !value.is_empty())
    }
}

pub(super) struct Weight {
    /// The number in the `service-weight` annotation, clamped to the range 1 to 65535. It is 1 if
    /// the annotation is missing or cannot be parsed.
    pub value: u16,
    /// False if the annotation is set, but is not a number from 1 to 65535.
    pub is_valid: bool,
}

/// Splits a comma-separated list of tags. `\,` stands for a comma within a tag.
fn split_tags(list: &str) -> Vec<String> {
    let mut tags = Vec::new();
    let mut tag = String::new();
    let mut characters = list.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '\\' if characters.peek() == Some(&',') => {
                characters.next();
                tag.push(',');
            }
            ',' => tags.push(mem::take(&mut tag)),
            other => tag.push(other),
        }
    }
    tags.push(tag);
    tags.iter()
        .map(|tag| tag.trim().to_owned())
        .filter(|tag| !tag.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn blank_tags_are_dropped() {
        assert_eq!(split_tags(" v2 ,, a\\,b,c\\d,\r\n"), ["v2", "a,b", "c\\d"]);
    }

    proptest! {
        #[test]
        fn escaped_tags_are_read_back(
            tags in prop::collection::vec(r"[aé,]([a ,\\]{0,4}[b,])?", 0..5),
            separator in " ?, ?",
        ) {
            let escaped = Vec::from_iter(tags.iter().map(|tag| tag.replace(',', "\\,")));
            prop_assert_eq!(split_tags(&escaped.join(&separator)), tags);
        }
    }
}
