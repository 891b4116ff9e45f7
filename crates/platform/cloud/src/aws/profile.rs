//! A profile in the files `~/.aws/config` and `~/.aws/credentials`.
//!
//! Source: the shared files as botocore 1.45, AWS's library for Python, reads them.

use std::collections::BTreeMap;
use std::env;
use std::path::PathBuf;

use tribune_client::outside::variable;

use super::keys::{Keys, PartialKeys};
use crate::error::SettingsError;
use crate::settings::read_file;

/// The settings that Tribune reads. Each has the name of its key.
#[derive(Default)]
pub(super) struct Profile {
    pub region: Option<String>,
    aws_access_key_id: Option<String>,
    aws_secret_access_key: Option<String>,
    aws_session_token: Option<String>,
    pub role_arn: Option<String>,
    pub role_session_name: Option<String>,
    pub source_profile: Option<String>,
    pub external_id: Option<String>,
    pub web_identity_token_file: Option<String>,
    credential_process: Option<String>,
    sso_account_id: Option<String>,
}

impl Profile {
    pub fn current() -> Result<Profile, SettingsError> {
        Profile::named(variable("AWS_PROFILE").as_deref().unwrap_or("default"))
    }

    pub fn named(name: &str) -> Result<Profile, SettingsError> {
        let in_home = |file| Some(env::home_dir()?.join(".aws").join(file));
        let config = variable("AWS_CONFIG_FILE").map(PathBuf::from).or_else(|| in_home("config"));
        let credentials = variable("AWS_SHARED_CREDENTIALS_FILE")
            .map(PathBuf::from)
            .or_else(|| in_home("credentials"));
        Profile::read(name, &Vec::from_iter(config.into_iter().chain(credentials)))
    }

    pub fn keys(&self) -> Option<Keys> {
        let keys = PartialKeys {
            id: self.aws_access_key_id.clone(),
            secret: self.aws_secret_access_key.clone(),
            session_token: self.aws_session_token.clone(),
        };
        keys.complete()
    }

    /// The key of a source of credentials that cannot stand in for stored keys. That includes a
    /// role, because roles are not chained.
    pub fn unsupported_source(&self) -> Option<&'static str> {
        if self.credential_process.is_some() {
            Some("credential_process")
        } else if self.sso_account_id.is_some() {
            Some("sso_account_id")
        } else if self.role_arn.is_some() {
            Some("role_arn")
        } else {
            None
        }
    }

    /// A later file overrides an earlier one. Only the default profile may be missing.
    fn read(name: &str, paths: &[PathBuf]) -> Result<Profile, SettingsError> {
        let mut values = BTreeMap::new();
        for path in paths.iter().filter(|path| path.exists()) {
            values.extend(parse_section(&read_file(path)?, name));
        }
        if values.is_empty() && name != "default" {
            return Err(SettingsError::NoProfile(name.to_owned()));
        }
        Ok(Profile {
            region: values.remove("region"),
            aws_access_key_id: values.remove("aws_access_key_id"),
            aws_secret_access_key: values.remove("aws_secret_access_key"),
            aws_session_token: values.remove("aws_session_token"),
            role_arn: values.remove("role_arn"),
            role_session_name: values.remove("role_session_name"),
            source_profile: values.remove("source_profile"),
            external_id: values.remove("external_id"),
            web_identity_token_file: values.remove("web_identity_token_file"),
            credential_process: values.remove("credential_process"),
            sso_account_id: values.remove("sso_account_id"),
        })
    }
}

/// The values in the sections `[NAME]` and `[profile NAME]`, by their keys in lower case.
fn parse_section(text: &str, name: &str) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    let mut is_in_section = false;
    for line in text.lines().map(str::trim) {
        if line.starts_with(['#', ';']) {
            continue;
        }
        if let Some(title) = section_title(line) {
            is_in_section = title == name;
        } else if is_in_section
            && let Some((key, rest)) = line.split_once(['=', ':'])
            // None of the values has a space, so a comment may follow one.
            && let Some(value) = rest.split_whitespace().next()
        {
            values.insert(key.trim().to_lowercase(), value.trim_matches('"').to_owned());
        }
    }
    values
}

fn section_title(line: &str) -> Option<&str> {
    let (title, _) = line.strip_prefix('[')?.split_once(']')?;
    Some(title.trim().trim_start_matches("profile ").trim())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CONFIG: &str = "\
[profile join] # the agents
Region: eu-west-1 ; a comment
# external_id = old
role_arn = \"arn:aws:iam::1:role/join\"
aws_access_key_id = replaced
aws_session_token =

[default]
region = us-east-1
credential_process = /bin/get keys
";
    const CREDENTIALS: &str = "[join]\naws_access_key_id=id\naws_secret_access_key = a/b+c=\n";

    fn read(name: &str, contents: &[&str]) -> Result<Profile, SettingsError> {
        let directory = tempfile::tempdir().unwrap();
        let mut paths = vec![directory.path().join("absent")];
        for (number, content) in contents.iter().enumerate() {
            let path = directory.path().join(number.to_string());
            std::fs::write(&path, content).unwrap();
            paths.push(path);
        }
        Profile::read(name, &paths)
    }

    #[test]
    fn both_files_are_merged_with_any_line_ends() {
        let windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
        for files in [[CONFIG, CREDENTIALS], [&windows(CONFIG), &windows(CREDENTIALS)]] {
            let profile = read("join", &files).unwrap();
            assert_eq!(profile.region.as_deref(), Some("eu-west-1"));
            assert_eq!(profile.role_arn.as_deref(), Some("arn:aws:iam::1:role/join"));
            assert_eq!(profile.external_id, None);
            let keys = profile.keys().unwrap();
            assert_eq!([keys.id, keys.secret], ["id", "a/b+c="]);
            assert_eq!(keys.session_token, None);
        }
    }

    #[test]
    fn only_the_default_profile_may_be_missing() {
        assert!(read("default", &[CREDENTIALS]).unwrap().keys().is_none());
        let error = read("other", &[CONFIG]).err().unwrap();
        assert_eq!(error.to_string(), "there is no AWS profile named \"other\"");
    }

    #[test]
    fn a_credential_process_is_recognised() {
        let profile = read("default", &[CONFIG]).unwrap();
        assert_eq!(profile.unsupported_source(), Some("credential_process"));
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
            prop_assert_eq!(parse_section(&text, "join"), values);
        }
    }
}
