//! A profile in the files `~/.aws/config` and `~/.aws/credentials`.
//!
//! Source: the shared files as botocore 1.45, AWS's library for Python, reads them.

use std::collections::BTreeMap;

use tribune_client::outside::variable;

use crate::error::CloudError;
use crate::http::read_file;

#[derive(Default)]
pub(super) struct Profile(BTreeMap<String, String>);

impl Profile {
    pub fn current() -> Result<Profile, CloudError> {
        Profile::named(variable("AWS_PROFILE").as_deref().unwrap_or("default"))
    }

    pub fn named(name: &str) -> Result<Profile, CloudError> {
        let mut profile = Profile::default();
        for (setting, file) in
            [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")]
        {
            let usual = std::env::home_dir().map(|home| format!("{}/.aws/{file}", home.display()));
            if let Some(path) =
                variable(setting).or(usual).filter(|it| std::path::Path::new(it).exists())
            {
                profile.read(&read_file(&path)?, name);
            }
        }
        if profile.0.is_empty() && name != "default" {
            return Err(CloudError::settings(format!("there is no AWS profile named {name:?}")));
        }
        Ok(profile)
    }

    pub fn value(&self, key: &str) -> Option<String> {
        self.0.get(key).cloned()
    }

    fn read(&mut self, text: &str, name: &str) {
        let mut is_inside = false;
        for line in text.lines().map(str::trim).filter(|it| !it.starts_with(['#', ';'])) {
            if let Some((title, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
                is_inside = title.trim().trim_start_matches("profile ").trim() == name;
            } else if is_inside && let Some((key, value)) = line.split_once(['=', ':']) {
                // None of the values has a space, so a comment may follow one.
                let value =
                    value.split_whitespace().next().map(|it| it.trim_matches('"').to_owned());
                self.0.extend(value.map(|it| (key.trim().to_lowercase(), it)));
            }
        }
    }
}
