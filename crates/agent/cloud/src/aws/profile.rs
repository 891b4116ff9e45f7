//! Parses the profiles in `~/.aws/config` and `~/.aws/credentials`. These files have sections such
//! as `[profile NAME]`, with lines of the form `key = value`.
//!
//! Source: AWS SDKs and Tools Reference Guide, "Using shared config and credentials files"; the
//! shared files as botocore 1.45, AWS's library for Python, reads them.

use std::collections::{BTreeMap, HashMap};

use super::keys::{Keys, PartialKeys};
use crate::environment::Environment;
use crate::error::SettingsError;
use crate::log::SearchLog;
use crate::settings::read_file;

/// The merged sections of `~/.aws/config` and `~/.aws/credentials`, keyed by titles such as
/// `default`, `my-profile` or `services local`.
#[derive(Default)]
pub(super) struct SharedFiles {
    sections: HashMap<String, Profile>,
}

impl SharedFiles {
    /// Reads AWS's `config` and `credentials` files. An unreadable file causes only a warning,
    /// because the region and the credentials may come from elsewhere.
    pub fn read(environment: &Environment, log: &mut SearchLog) -> SharedFiles {
        let mut files = SharedFiles::default();
        for (variable, default_path) in [
            ("AWS_CONFIG_FILE", ".aws/config"),
            ("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"),
        ] {
            let in_home = || {
                environment
                    .in_home(default_path)
                    .filter(|path| path.exists())
            };
            let Some(path) = environment.path(variable).or_else(in_home) else {
                continue;
            };
            match read_file(path) {
                Ok(text) => files.add(&text),
                Err(cause) if environment.value(variable).is_some() => log.ignore(variable, cause),
                Err(cause) => log.ignore(format!("~/{default_path}"), cause),
            }
        }
        files
    }

    pub fn section(&self, title: &str) -> Option<&Profile> {
        self.sections.get(title)
    }

    /// The profile that the environment chooses, or else the default one.
    pub fn current(&self, environment: &Environment, log: &mut SearchLog) -> Profile {
        for variable in ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"] {
            let Some(name) = environment.value(variable) else {
                continue;
            };
            if let Some(profile) = self.section(name) {
                return profile.clone();
            }
            if name != "default" {
                log.ignore(variable, SettingsError::NoProfile(name.to_owned()));
            }
            // `AWS_PROFILE` asks for that profile and no other, so a missing profile counts as
            // empty. Some AWS tools ignore `AWS_DEFAULT_PROFILE`, so if its profile is missing, use
            // the profile `default`, as they would.
            if variable == "AWS_PROFILE" {
                return Profile::default();
            }
        }
        self.section("default").cloned().unwrap_or_default()
    }

    /// Parses one file and merges in its sections. Its values override those of earlier files.
    pub fn add(&mut self, text: &str) {
        // Settings before the first section go into a profile that is thrown away.
        let mut profile = &mut Profile::default();
        // A key without a value opens a group. The keys that are indented further below it are
        // stored as `group.key`.
        let mut group: Option<Group> = None;
        // A file that was concatenated from several files can have a byte-order mark on any line.
        for whole_line in text.lines().map(|line| line.trim_start_matches('\u{feff}')) {
            let line = whole_line.trim();
            if line.starts_with(COMMENT_MARKS) {
                continue;
            }
            if let Some(name) = section_title(line) {
                let empty = Profile {
                    name: name.clone(),
                    values: BTreeMap::new(),
                };
                profile = self.sections.entry(name).or_insert(empty);
                group = None;
                continue;
            }
            let Some((key, value)) = line.split_once(['=', ':']) else {
                continue;
            };
            let mut key = key.trim().to_lowercase();
            let value = value.trim();
            let indent = whole_line.len() - whole_line.trim_start().len();
            let has_no_value = value.is_empty() || value.starts_with(COMMENT_MARKS);
            if let Some(parent) = &group
                && indent > parent.indent
            {
                key = format!("{}.{key}", parent.key);
            } else if has_no_value {
                group = Some(Group {
                    key: key.clone(),
                    indent,
                });
            } else {
                group = None;
            }
            // The value of `credential_process` is a shell command, so quotes and `#` are kept.
            let value = if key == "credential_process" {
                value
            } else {
                plain_value(value)
            };
            if !value.is_empty() {
                profile.values.insert(key, value.to_owned());
            }
        }
    }
}

/// One section of the AWS configuration files. This type does not implement `Debug`, so that no log
/// line can show the access keys in it.
#[derive(Clone, Default)]
pub(super) struct Profile {
    pub name: String,
    /// The settings, with keys in lower case. A nested key has the form `s3.region`.
    values: BTreeMap<String, String>,
}

impl Profile {
    pub fn value(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    pub fn keys(&self) -> Option<Keys> {
        let value = |key| self.value(key).map(str::to_owned);
        let keys = PartialKeys {
            id: value("aws_access_key_id"),
            secret: value("aws_secret_access_key"),
            session_token: value("aws_session_token").or_else(|| value("aws_security_token")),
        };
        keys.complete()
    }
}

/// A key without a value, such as `s3 =`. The keys that are indented below it belong to it.
struct Group {
    key: String,
    indent: usize,
}

/// Returns the title if the line starts a section. `[NAME]` and `[profile NAME]` both yield `NAME`.
fn section_title(line: &str) -> Option<String> {
    let (title, _) = line.strip_prefix('[')?.split_once(']')?;
    let words: Vec<&str> = title
        .split_whitespace()
        .map(|word| word.trim_matches(QUOTES))
        .collect();
    Some(match words.as_slice() {
        ["profile", name @ ..] if !name.is_empty() => name.join(" "),
        _ => words.join(" "),
    })
}

/// Removes a trailing comment and surrounding quotes from a value.
fn plain_value(text: &str) -> &str {
    // A comment mark starts a comment only after whitespace.
    let mut texts_before_marks = text
        .match_indices(COMMENT_MARKS)
        .filter_map(|(start, _)| text.get(..start));
    let before_comment = texts_before_marks.find(|before| before.ends_with(char::is_whitespace));
    before_comment
        .unwrap_or(text)
        .trim_end()
        .trim_matches(QUOTES)
}

const COMMENT_MARKS: [char; 2] = ['#', ';'];
const QUOTES: [char; 2] = ['"', '\''];

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::mock_machine::Machine;

    const CONFIG: &str = "\
[profile  \"join\"] # the agents
Region: eu-west-1 ; a comment
# external_id = old
s3 = # for uploads
  region = us-east-1

  use_dualstack_endpoint = true
role_arn = \"arn:aws:iam::1:role/join\"
  ca_bundle = '/etc/our roots.pem'
aws_access_key_id = replaced
aws_session_token =

[default]
region = us-east-1
credential_process = \"/bin/get keys\" ; true
";
    const CREDENTIALS: &str = "[join]\n\taws_access_key_id=id\n\taws_secret_access_key = a/b+c=\n";

    #[tokio::test]
    async fn both_files_are_merged_with_any_line_ends() {
        let machine = Machine::start("provider=k8s").await;
        let windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let joined = windows("[other]\n") + &windows(CREDENTIALS);
        for (config, credentials) in [(CONFIG, CREDENTIALS), (&windows(CONFIG), &joined)] {
            machine.write(".aws/config", config);
            machine.write(".aws/credentials", credentials);
            let files = SharedFiles::read(&machine.environment, &mut machine.log());
            let profile = files.section("join").unwrap();
            let expected = [
                ("aws_access_key_id", "id"),
                ("aws_secret_access_key", "a/b+c="),
                ("ca_bundle", "/etc/our roots.pem"),
                ("region", "eu-west-1"),
                ("role_arn", "arn:aws:iam::1:role/join"),
                ("s3.region", "us-east-1"),
                ("s3.use_dualstack_endpoint", "true"),
            ];
            let mut values = profile.values.clone();
            values.remove("s3");
            assert_eq!(
                values,
                expected
                    .map(|(key, value)| (key.into(), value.into()))
                    .into()
            );
            let command = files
                .section("default")
                .unwrap()
                .value("credential_process");
            assert_eq!(command, Some("\"/bin/get keys\" ; true"));
        }
    }

    proptest! {
        #[test]
        fn a_section_is_read_back_whatever_surrounds_it(
            values in prop::collection::btree_map("[a-z_]{1,6}", "[a-zA-Z0-9/+=:#]{1,8}", 0..4),
            title in r"\[ ?(profile )?join ?\]",
            separator in " ?[=:] ?",
            line_end in "( [#;] note)?\r?\n",
            noise in r#"[\[\]=:#;"aé \t\r\n]{0,24}"#,
        ) {
            let mut text = format!("{noise}\n{title}{line_end}");
            for (key, value) in &values {
                text += &format!("{key}{separator}{value}{line_end}");
            }
            text += &format!("[joined]\n{noise}");
            let mut files = SharedFiles::default();
            files.add(&text);
            prop_assert_eq!(&files.section("join").unwrap().values, &values);
        }
    }
}
