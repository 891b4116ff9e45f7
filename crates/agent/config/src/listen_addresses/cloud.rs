//! Parses and validates a cloud auto-join entry: an entry of `retry_join` that asks a cloud for
//! addresses, such as `provider=aws tag_key=role`.
//!
//! `CloudJoin::parse` splits the entry into pairs, looks up its provider in `PROVIDERS`, and
//! rejects an entry that cannot work. `warnings` lists the mistakes that are tolerated.
//!
//! Invariant: no error and no printed form contains a secret.
//!
//! Source: Consul 1.21 documentation, "Automatically join clusters to a cloud provider"; the
//! requests that Consul 1.8.7 sends for an entry.

use std::collections::BTreeMap;
use std::fmt;

use regex::Regex;
use tribune_api::flags::parse_bool;

use crate::address_templates::go_string;

/// Each provider's name and the keys that it accepts. A `!` marks a key whose value is secret.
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

/// The AWS keys that have a fixed set of values. As in Consul, any other value means the first one.
const AWS_CHOICES: [(&str, &[&str]); 2] = [
    ("addr_type", &["private_v4", "public_v4", "public_v6"]),
    ("service", &["ec2", "ecs"]),
];

/// Keys of an entry that have an effect only if both of the `required` ones are set.
struct KeyGroup {
    required: [&'static str; 2],
    optional: &'static [&'static str],
}

const AWS_CREDENTIALS: KeyGroup = KeyGroup {
    required: ["access_key_id", "secret_access_key"],
    optional: &["session_token"],
};
const AZURE_TAG: KeyGroup = KeyGroup {
    required: ["tag_name", "tag_value"],
    optional: &[],
};
const AZURE_SCALE_SET: KeyGroup = KeyGroup {
    required: ["resource_group", "vm_scale_set"],
    optional: &[],
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    Aws,
    Gce,
    Azure,
    Kubernetes,
}

/// Why an entry is invalid. A faulty pair is named by its position, counted from 1, because its
/// text may be a secret.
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

/// A parsed and validated cloud auto-join entry.
pub struct CloudJoin {
    pub provider: Provider,
    /// The keys that the provider accepts, separated by spaces. A leading `!` marks a secret.
    marked_keys: &'static str,
    values: BTreeMap<String, String>,
}

impl CloudJoin {
    /// Whether an entry of `retry_join` is a cloud auto-join entry rather than an address or host
    /// name.
    pub fn is_cloud_entry(entry: &str) -> bool {
        entry.contains('=')
    }

    /// # Errors
    /// If the entry is malformed or incomplete, or its provider is not supported.
    pub fn parse(entry: &str) -> Result<CloudJoin, CloudJoinError> {
        let values = parse_pairs(entry)?;
        let name = values
            .get("provider")
            .ok_or(CloudJoinError::Missing("a provider"))?;
        let supported = PROVIDERS
            .into_iter()
            .find(|(known_name, ..)| known_name == name);
        let Some((_, provider, marked_keys)) = supported else {
            // Quote only the first word, since the rest of a malformed value may be a secret.
            let first_word = name
                .chars()
                .take_while(char::is_ascii_alphanumeric)
                .collect();
            return Err(CloudJoinError::Unsupported(first_word));
        };

        let join = CloudJoin {
            provider,
            marked_keys,
            values,
        };
        join.check()?;
        Ok(join)
    }

    /// Formats any entry of `retry_join` for display, with its secrets hidden.
    pub fn shown(entry: &str) -> String {
        if !CloudJoin::is_cloud_entry(entry) {
            return entry.to_owned();
        }
        match CloudJoin::parse(entry) {
            Ok(join) => join.to_string(),
            Err(_) => "hidden".to_owned(),
        }
    }

    /// Returns the value of a key, or `None` if the key is missing or its value is empty.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.values
            .get(key)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    pub fn is_true(&self, key: &str) -> bool {
        self.value(key).and_then(parse_bool) == Some(true)
    }

    /// Compiles `zone_pattern` to a regular expression that must match a zone's whole name.
    ///
    /// # Errors
    /// If the pattern is not a valid regular expression.
    pub fn zone_pattern(&self) -> Result<Regex, CloudJoinError> {
        let pattern = self.value("zone_pattern").unwrap_or(".*");
        Regex::new(&format!("^(?:{pattern})$")).map_err(|_| CloudJoinError::ZonePattern)
    }

    /// Returns warnings about the mistakes in this entry that Consul tolerates too. Each string is
    /// a sentence without its subject, such as "has no tag_value".
    pub(crate) fn warnings(&self) -> Vec<String> {
        let unknown = |name| format!("has no key {name:?}, so it is ignored");
        let mut warnings: Vec<String> = self.unknown_keys().map(unknown).collect();
        if let Some(group) = self.ignored_key_group() {
            let [first, second] = group.required;
            let keys = group.required.iter().chain(group.optional);
            for key in keys.filter(|key| self.has(key)) {
                warnings.push(format!(
                    "ignores {key}, because it does not have both {first} and {second}"
                ));
            }
        }
        if self.provider == Provider::Aws {
            if !self.values.contains_key("tag_value") {
                warnings.push("has no tag_value, so it finds only tags with an empty value".into());
            }
            for (key, choices) in AWS_CHOICES {
                if self
                    .value(key)
                    .is_some_and(|value| !choices.contains(&value))
                {
                    warnings.push(format!("uses the default {key}: choose one of {choices:?}"));
                }
            }
        }
        warnings
    }

    /// Some keys of a `retry_join` entry form a group that works only if two of them are both set,
    /// such as AWS's `access_key_id` and `secret_access_key`. Returns the group that this entry
    /// does not complete, so that the caller can warn that its keys are ignored.
    fn ignored_key_group(&self) -> Option<KeyGroup> {
        match self.provider {
            Provider::Aws if !self.has_all(&AWS_CREDENTIALS.required) => Some(AWS_CREDENTIALS),
            // An Azure entry selects either by scale set or by tag. `check` rejects one with both.
            Provider::Azure if self.has_all(&AZURE_SCALE_SET.required) => Some(AZURE_TAG),
            Provider::Azure => Some(AZURE_SCALE_SET),
            _ => None,
        }
    }

    /// Whether the entry gives `key` a value that is not empty.
    fn has(&self, key: &str) -> bool {
        self.value(key).is_some()
    }

    /// Whether the entry gives each of `keys` a value that is not empty.
    fn has_all(&self, keys: &[&str]) -> bool {
        keys.iter().all(|key| self.has(key))
    }

    fn unknown_keys(&self) -> impl Iterator<Item = &str> {
        self.values
            .keys()
            .filter(|key| !self.is_known_key(key))
            .map(|key| key_to_show(key))
    }

    fn is_known_key(&self, key: &str) -> bool {
        key == "provider"
            || self
                .marked_keys
                .split(' ')
                .any(|marked| marked.trim_start_matches('!') == key)
    }

    /// Detects a missing space before a key whose value is secret, as in
    /// `region=xsecret_access_key=...`. The secret would become part of the previous value, and
    /// would be printed with it.
    fn has_secret_inside_value(&self) -> bool {
        let mut secret_keys = self
            .marked_keys
            .split(' ')
            .filter_map(|marked| marked.strip_prefix('!'));
        secret_keys.any(|key| {
            self.values
                .values()
                .any(|value| value.contains(&format!("{key}=")))
        })
    }

    fn check(&self) -> Result<(), CloudJoinError> {
        if self.has_secret_inside_value() {
            return Err(CloudJoinError::Missing("spaces between its keys"));
        }
        if self.provider == Provider::Kubernetes
            && self
                .value("host_network")
                .is_some_and(|value| parse_bool(value).is_none())
        {
            return Err(CloudJoinError::Choice("host_network", &["true", "false"]));
        }
        self.zone_pattern()?;
        if self
            .value("page_size")
            .is_some_and(|size| !matches!(size.parse(), Ok(5..=1000_u16)))
        {
            return Err(CloudJoinError::PageSize);
        }
        match self.missing_keys() {
            Some(missing) => Err(CloudJoinError::Missing(missing)),
            None => Ok(()),
        }
    }

    /// If the entry does not say properly which instances to select, returns a description of the
    /// keys that it needs, for an error message. An Azure entry must select either by tag or by
    /// scale set, so it is also wrong if it does both.
    fn missing_keys(&self) -> Option<&'static str> {
        let (is_complete, needed) = match self.provider {
            // A missing `tag_value` only causes a warning, and finds the tags with an empty value.
            Provider::Aws => (self.has("tag_key"), "tag_key and tag_value"),
            Provider::Gce => {
                let has_label = self.has_name_and_any_value("label_key", "label_value");
                let has_label_part = self.has("label_key") || self.has("label_value");
                if has_label_part && !has_label {
                    return Some("both label_key and label_value, or neither");
                }
                (
                    self.has("tag_value") || has_label,
                    "tag_value, or label_key and label_value",
                )
            }
            Provider::Azure => {
                let has_one_selector = if self.has_all(&AZURE_SCALE_SET.required) {
                    !self.has_all(&AZURE_TAG.required)
                } else {
                    self.has_name_and_any_value("tag_name", "tag_value")
                };
                (
                    has_one_selector,
                    "either tag_name and tag_value, or resource_group and vm_scale_set",
                )
            }
            Provider::Kubernetes => return None,
        };
        if is_complete { None } else { Some(needed) }
    }

    /// Whether the entry gives both the name and the value of a tag or label. The value may be
    /// empty.
    fn has_name_and_any_value(&self, name_key: &str, value_key: &str) -> bool {
        self.has(name_key) && self.values.contains_key(value_key)
    }
}

impl fmt::Display for CloudJoin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "provider={}",
            self.value("provider").unwrap_or_default()
        )?;
        let needs_quotes = |symbol: char| symbol.is_whitespace() || symbol == '=';
        for marked in self.marked_keys.split(' ') {
            let is_secret = marked.starts_with('!');
            let key = marked.trim_start_matches('!');
            match self.value(key) {
                Some(_) if is_secret => write!(out, " {key}=hidden")?,
                Some(value) if value.contains(needs_quotes) => write!(out, " {key}={value:?}")?,
                Some(value) => write!(out, " {key}={value}")?,
                None => {}
            }
        }
        Ok(())
    }
}

/// Returns an unknown key for use in messages, or `hidden` unless it looks like an ordinary word. A
/// base64 secret that stands alone and ends with `=` is parsed as a key, and must not be shown.
fn key_to_show(key: &str) -> &str {
    let is_word = key
        .bytes()
        .all(|byte| byte.is_ascii_lowercase() || b"_-".contains(&byte));
    if is_word { key } else { "hidden" }
}

/// Splits a `retry_join` entry, such as `provider=aws tag_key=role`, into its `key=value` pairs.
fn parse_pairs(entry: &str) -> Result<BTreeMap<String, String>, CloudJoinError> {
    let mut pairs = BTreeMap::new();
    let mut rest = entry.trim();
    while !rest.is_empty() {
        let position = pairs.len() + 1;
        let (key, after_key) = split_key(rest).ok_or(CloudJoinError::OpenQuote(position))?;
        let has_space_before_equals = !after_key.starts_with('=');
        if key.is_empty() {
            return Err(CloudJoinError::NotAPair(position));
        }
        let after_equals = after_key
            .trim_start()
            .strip_prefix('=')
            .ok_or(CloudJoinError::NotAPair(position))?;
        let value_start = start_of_value(after_equals, has_space_before_equals);
        let (value, after_value) =
            split_value(value_start).ok_or(CloudJoinError::OpenQuote(position))?;
        let is_repeated = pairs.insert(key, value).is_some();
        if is_repeated {
            return Err(CloudJoinError::Repeated(position));
        }
        rest = after_value.trim_start();
    }
    Ok(pairs)
}

/// Returns the text from where the value of a `key=value` pair starts. Spaces after `=` are
/// skipped, unless they separate an empty value from the next pair:
///
/// - `a= b` gives `a` the value `b`.
/// - `a= b=c` leaves `a` empty, and `b=c` is the next pair.
/// - `a = b=c`, with a space before `=` too, gives `a` the value `b=c`.
fn start_of_value(after_equals: &str, has_space_before_equals: bool) -> &str {
    if has_space_before_equals || !starts_with_key(after_equals) {
        after_equals.trim_start()
    } else {
        after_equals
    }
}

fn starts_with_key(text: &str) -> bool {
    split_key(text.trim_start()).is_some_and(|(_, rest)| rest.trim_start().starts_with('='))
}

fn split_key(text: &str) -> Option<(String, &str)> {
    split_word(text, |symbol| symbol.is_whitespace() || symbol == '=')
}

fn split_value(text: &str) -> Option<(String, &str)> {
    split_word(text, char::is_whitespace)
}

/// Returns the first word without its quotes, and the text after it. An unquoted word ends where
/// `ends_word` is true. Returns `None` if a quote is not closed.
fn split_word(text: &str, ends_word: fn(char) -> bool) -> Option<(String, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        let end = text.find(ends_word).unwrap_or(text.len());
        let (word, rest) = text.split_at_checked(end)?;
        return Some((word.to_owned(), rest));
    };
    if let Ok(parts) = go_string(quoted) {
        return Some(parts);
    }
    // The quoted text is not valid under Go's escaping rules. It may be a regular expression such
    // as `"us-\w+"`, so keep its backslashes, and unescape only `\"` and `\\`.
    let mut word = String::new();
    let mut rest = quoted.chars();
    loop {
        match rest.next()? {
            '"' => return Some((word, rest.as_str())),
            '\\' if rest.as_str().starts_with(['"', '\\']) => word.push(rest.next()?),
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
            (
                "provider=digitalocean api_token=S3CRET",
                "provider=digitalocean is not supported",
            ),
            (
                "provider=aws secret_access_key=a S3CRET",
                "word 3 is not KEY=VALUE",
            ),
            (
                "provider=aws secret_access_key=\"S3CRET",
                "the quotes of word 2",
            ),
            ("provider=aws tag_value=a", "it needs tag_key and tag_value"),
            ("provider=k8s host_network=S3CRET", "host_network must be"),
        ] {
            let error = CloudJoin::parse(entry).err().unwrap().to_string();
            assert!(
                error.starts_with(expected) && !error.contains("S3CRET"),
                "{error}"
            );
        }
    }

    #[test]
    fn values_are_read_as_consul_reads_them() {
        for (keys, expected) in [
            ("tag_value= server", Some("server")),
            ("tag_value= \"a=b\" region= r", Some("a=b")),
            ("tag_value = a=b", Some("a=b")),
            ("tag_value=a\r\n", Some("a")),
            (r#"tag_value="x\ty\u00e9\x41\101""#, Some("x\tyéAA")),
            (r#"tag_value="\t\.\"""#, Some(r#"\t\.""#)),
            (r"tag_value=x\ty", Some(r"x\ty")),
            ("tag_value=\"\"", None),
            ("tag_value=", None),
            ("tag_value= region=r", None),
            ("tag_value= region = r", None),
        ] {
            let join = CloudJoin::parse(&format!("provider=aws tag_key= role {keys}")).unwrap();
            assert_eq!(
                [join.value("tag_key"), join.value("tag_value")],
                [Some("role"), expected]
            );
            assert_eq!(join.warnings(), [""; 0], "{keys}");
        }
        for (value, expected) in [("True", true), ("1", true), ("F", false), ("\"\"", false)] {
            let join = CloudJoin::parse(&format!("provider=k8s host_network={value}")).unwrap();
            assert_eq!(join.is_true("host_network"), expected, "{value}");
        }
    }

    #[test]
    fn a_mistake_that_consul_accepts_is_a_warning() {
        for (entry, expected) in [
            ("aws tag_key=a", "has no tag_value"),
            (
                "aws tag_key=a tag_value=b addr_type=public",
                "uses the default addr_type",
            ),
            (
                "aws tag_key=a tag_value=b service=eks",
                "uses the default service",
            ),
            (
                "aws tag_key=a tag_value=b secret_access_key=S3CRET",
                "ignores secret_access_key",
            ),
            (
                "azure tag_name=a tag_value=\"\" resource_group=g",
                "ignores resource_group",
            ),
            (
                "azure tag_name=a resource_group=g vm_scale_set=s",
                "ignores tag_name",
            ),
        ] {
            let warnings = CloudJoin::parse(&format!("provider={entry}"))
                .unwrap()
                .warnings();
            assert!(
                warnings.len() == 1 && warnings[0].starts_with(expected),
                "{warnings:?}"
            );
        }
    }

    proptest! {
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
