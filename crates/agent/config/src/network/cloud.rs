//! An entry of `retry_join` that asks a cloud for addresses, such as `provider=aws tag_key=role`.
//!
//! Invariant: no error and no printed form contains a secret.
//! Source: Consul 1.21 documentation, "Automatically join clusters to a cloud provider".

use std::collections::BTreeMap;
use std::fmt;

use regex::Regex;

/// Each provider with its keys. The value of a key with a `!` is secret.
const PROVIDERS: [(&str, Provider, &str); 4] = [
    (
        "aws",
        Provider::Aws,
        "region tag_key tag_value addr_type service ecs_cluster ecs_family endpoint page_size \
         !access_key_id !secret_access_key !session_token",
    ),
    (
        "gce",
        Provider::Gce,
        "project_name zone_pattern tag_value label_key label_value credentials_file endpoint",
    ),
    (
        "azure",
        Provider::Azure,
        "tenant_id client_id subscription_id tag_name tag_value resource_group vm_scale_set \
         endpoint !secret_access_key",
    ),
    (
        "k8s",
        Provider::Kubernetes,
        "kubeconfig namespace label_selector field_selector host_network",
    ),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    Aws,
    Gce,
    Azure,
    Kubernetes,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloudJoinError {
    #[error("word {0} is not KEY=VALUE: put a value with spaces in double quotes")]
    NotAPair(usize),
    #[error("the quotes of word {0} are not closed")]
    OpenQuote(usize),
    #[error("word {0} repeats an earlier key")]
    Repeated(usize),
    #[error("provider={0:.20} is not supported: use aws, gce, azure or k8s, or list addresses")]
    Unsupported(String),
    #[error("it needs {0}")]
    Missing(&'static str),
    #[error("zone_pattern is not a regular expression")]
    ZonePattern,
    #[error("page_size must be a number from 5 to 1000")]
    PageSize,
    #[error("{0} must be one of {1:?}")]
    Choice(&'static str, &'static [&'static str]),
}

pub struct CloudJoin {
    pub provider: Provider,
    keys: &'static str,
    values: BTreeMap<String, String>,
}

impl CloudJoin {
    /// False for an address or a name.
    pub fn is_meant(entry: &str) -> bool {
        entry.contains('=')
    }

    /// # Errors
    /// If the entry is malformed or incomplete, or names another provider.
    pub fn parse(entry: &str) -> Result<CloudJoin, CloudJoinError> {
        let values = pairs(entry)?;
        let name = values.get("provider").ok_or(CloudJoinError::Missing("a provider"))?;
        let unsupported = || {
            CloudJoinError::Unsupported(
                name.chars().take_while(char::is_ascii_alphanumeric).collect(),
            )
        };
        let (_, provider, keys) =
            PROVIDERS.into_iter().find(|it| it.0 == name).ok_or_else(unsupported)?;
        let join = CloudJoin { provider, keys, values };
        join.check()?;
        Ok(join)
    }

    /// Any entry of `retry_join`, without its secrets.
    pub fn shown(entry: &str) -> String {
        match CloudJoin::parse(entry) {
            _ if !CloudJoin::is_meant(entry) => entry.to_owned(),
            Ok(join) => join.to_string(),
            Err(_) => "hidden".to_owned(),
        }
    }

    /// None if it is missing or empty.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str).filter(|it| !it.is_empty())
    }

    /// Matches the whole name of each zone to search.
    ///
    /// # Errors
    /// If it is not a regular expression.
    pub fn zone_pattern(&self) -> Result<Regex, CloudJoinError> {
        let pattern = self.value("zone_pattern").unwrap_or(".*");
        Regex::new(&format!("^(?:{pattern})$")).map_err(|_| CloudJoinError::ZonePattern)
    }

    /// These cause only a warning, so that an entry written for Consul still works.
    pub(crate) fn unknown_keys(&self) -> impl Iterator<Item = &str> {
        let is_known = |key: &str| {
            key == "provider" || self.keys.split(' ').any(|it| it.trim_start_matches('!') == key)
        };
        // A secret without its key may end with `=`.
        let is_word =
            |key: &str| key.bytes().all(|it| it.is_ascii_lowercase() || b"_-".contains(&it));
        self.values
            .keys()
            .filter(move |key| !is_known(key))
            .map(move |key| if is_word(key) { key } else { "hidden" })
    }

    fn check(&self) -> Result<(), CloudJoinError> {
        // It would be shown as a part of that value.
        for key in self.keys.split(' ').filter_map(|it| it.strip_prefix('!')) {
            if self.values.values().any(|value| value.contains(&format!("{key}="))) {
                return Err(CloudJoinError::Missing("spaces between its keys"));
            }
        }
        let has = |keys: &[&str]| keys.iter().all(|key| self.value(key).is_some());
        let (is_complete, needed) = match self.provider {
            Provider::Aws if has(&["access_key_id"]) != has(&["secret_access_key"]) => {
                (false, "both access_key_id and secret_access_key, or neither")
            }
            Provider::Aws => (has(&["tag_key", "tag_value"]), "tag_key and tag_value"),
            Provider::Gce if has(&["label_key"]) != has(&["label_value"]) => {
                (false, "both label_key and label_value, or neither")
            }
            Provider::Gce => (
                has(&["tag_value"]) || has(&["label_key", "label_value"]),
                "tag_value, or label_key and label_value",
            ),
            Provider::Azure => (
                has(&["tag_name", "tag_value"]) != has(&["resource_group", "vm_scale_set"]),
                "either tag_name and tag_value, or resource_group and vm_scale_set",
            ),
            Provider::Kubernetes => (true, ""),
        };
        for (key, choices) in [
            ("addr_type", &["private_v4", "public_v4", "public_v6"][..]),
            ("service", &["ec2", "ecs"]),
            ("host_network", &["true", "false"]),
        ] {
            if self.keys.contains(key) && self.value(key).is_some_and(|it| !choices.contains(&it)) {
                return Err(CloudJoinError::Choice(key, choices));
            }
        }
        self.zone_pattern()?;
        if self.value("page_size").is_some_and(|it| !matches!(it.parse(), Ok(5..=1000_u16))) {
            return Err(CloudJoinError::PageSize);
        }
        if is_complete { Ok(()) } else { Err(CloudJoinError::Missing(needed)) }
    }
}

impl fmt::Display for CloudJoin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "provider={}", self.value("provider").unwrap_or_default())?;
        for marked in self.keys.split(' ') {
            let key = marked.trim_start_matches('!');
            match self.value(key) {
                Some(_) if key != marked => write!(out, " {key}=hidden")?,
                Some(value) if value.contains([' ', '=']) => write!(out, " {key}={value:?}")?,
                Some(value) => write!(out, " {key}={value}")?,
                None => {}
            }
        }
        Ok(())
    }
}

fn pairs(entry: &str) -> Result<BTreeMap<String, String>, CloudJoinError> {
    let (mut all, mut rest) = (BTreeMap::new(), entry.trim());
    while !rest.is_empty() {
        let number = all.len() + 1;
        let (key, after) = word(rest, true).ok_or(CloudJoinError::OpenQuote(number))?;
        let is_spaced = !after.starts_with('=');
        let after = after.trim_start().strip_prefix('=').filter(|_| !key.is_empty());
        let after = after.ok_or(CloudJoinError::NotAPair(number))?;
        let (value, after) = word(if is_spaced { after.trim_start() } else { after }, false)
            .ok_or(CloudJoinError::OpenQuote(number))?;
        if all.insert(key, value).is_some() {
            return Err(CloudJoinError::Repeated(number));
        }
        rest = after.trim_start();
    }
    Ok(all)
}

/// The first word without its quotes, and what follows it. None if a quote stays open.
fn word(text: &str, is_key: bool) -> Option<(String, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        let end = text.find(|it: char| it.is_whitespace() || is_key && it == '=');
        return text
            .split_at_checked(end.unwrap_or(text.len()))
            .map(|(word, rest)| (word.to_owned(), rest));
    };
    let (mut word, mut rest) = (String::new(), quoted.chars());
    loop {
        match rest.next()? {
            '"' => return Some((word, rest.as_str())),
            '\\' if rest.as_str().starts_with(['"', '\\']) => word.extend(rest.next()),
            other => word.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn mistakes_are_named_without_the_secret() {
        for (entry, expected) in [
            ("provider=digitalocean api_token=S3CRET", "provider=digitalocean is not supported"),
            ("provider=aws secret_access_key= S3CRET", "word 3 is not KEY=VALUE"),
            ("provider=aws secret_access_key=\"S3CRET", "the quotes of word 2"),
            ("provider=aws tag_key=a", "it needs tag_key and tag_value"),
            ("provider=k8s host_network=S3CRET", "host_network must be"),
        ] {
            let error = CloudJoin::parse(entry).err().unwrap().to_string();
            assert!(error.starts_with(expected) && !error.contains("S3CRET"), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_quoted_secret_is_read_and_never_shown(secret in r#"[a-zé "\\=]{1,12}"#) {
            let start = "provider=azure tag_name=a tag_value=b secret_access_key";
            let join = CloudJoin::parse(&format!("{start}={secret:?}")).unwrap();
            prop_assert_eq!(join.value("secret_access_key"), Some(&*secret));
            prop_assert_eq!(join.to_string(), format!("{start}=hidden"));
            prop_assert!(CloudJoin::parse(&secret).is_err());
        }
    }
}
