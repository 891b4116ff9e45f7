//! The environment variables for one search for servers at a cloud provider. This is a copy of the
//! process's environment, so that tests can supply their own variables.

use std::collections::BTreeMap;
use std::env;
use std::path::{Path, PathBuf};

#[derive(Clone, Default)]
pub(crate) struct Environment {
    variables: BTreeMap<String, String>,
}

impl Environment {
    pub fn of_process() -> Environment {
        let mut environment = Environment::default();
        for (name, value) in env::vars_os() {
            // A value that is not UTF-8 is converted instead of dropped, so that it causes an error
            // where it is used. Dropping it would silently select a default.
            environment.set(&name.to_string_lossy(), &value.to_string_lossy());
        }
        // A system service may run without `HOME`, although its user has a home directory.
        if let Some(home) = env::home_dir() {
            environment.set("HOME", &home.to_string_lossy());
        }
        environment
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.variables
            .insert(name.to_owned(), value.trim().to_owned());
    }

    /// Returns the value of a variable, or `None` if the variable is missing or blank.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.variables
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Returns the value of the first of these variables that is set and not blank.
    pub fn first(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.value(name))
    }

    /// Returns the value of a variable as a path, with a leading `~/` expanded.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        self.value(name).map(|path| self.expand(path))
    }

    /// Replaces a leading `~/` with the home directory. Unlike a shell, systemd and configuration
    /// files do not expand it.
    pub fn expand(&self, path: &str) -> PathBuf {
        let in_home = path.strip_prefix("~/").and_then(|rest| self.in_home(rest));
        in_home.unwrap_or_else(|| PathBuf::from(path))
    }

    /// Returns a path in the home directory, or `None` if that directory is unknown.
    pub fn in_home(&self, relative_path: &str) -> Option<PathBuf> {
        Some(Path::new(self.value("HOME")?).join(relative_path))
    }
}
