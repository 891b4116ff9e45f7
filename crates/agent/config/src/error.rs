//! Collects the mistakes in a configuration, so that one run reports all of them. The messages
//! match Consul's wherever we have a recording; those about unknown keys and wrong types add a
//! position.
//! Source: transcripts/config/validate.txt.

use std::fmt;

use tribune_api::visible;

/// One mistake, described for the user. Line breaks in the text that it quotes are escaped.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ConfigError {
    /// A file or argument cannot be read or parsed. Validation stops, because settings are missing.
    #[error("{}", visible::line(.0))]
    Source(String),
    /// Unknown keys or wrong types in a file, one per line. The string is already escaped.
    #[error("{0}")]
    Keys(String),
    /// A value that is invalid by itself, such as a port of 70000.
    #[error("{}", visible::line(.0))]
    Value(String),
    /// A value that a rule forbids, possibly in combination with other values.
    #[error("{}", visible::line(.0))]
    Rule(String),
    /// `data_dir` is not set. This mistake is typical of a new user's first start, so the program
    /// recognises this variant and also prints advice on how to start an agent.
    #[error("data_dir cannot be empty")]
    NoDataDir,
}

/// Everything that is wrong with a configuration, in the order of reading.
#[derive(Clone, Debug, Default, PartialEq, thiserror::Error)]
pub struct ConfigErrors(pub Vec<ConfigError>);

/// The errors and warnings of a configuration. The agent starts despite warnings.
#[derive(Debug, Default)]
pub struct Findings {
    pub errors: Vec<ConfigError>,
    pub warnings: Vec<String>,
    /// Informational messages about the configuration, such as how many servers it expects. Unlike
    /// warnings, they do not ask the operator to fix anything.
    pub remarks: Vec<String>,
    /// The number of unknown keys found so far, across all files.
    pub unknown_keys: usize,
}

impl Findings {
    /// Records that a file or argument cannot be read or parsed.
    pub fn source(&mut self, text: impl Into<String>) {
        self.errors
            .push(ConfigError::Source(shortened(text.into(), TEXT_CHARS_MAX)));
    }

    /// Records an error about a value that is invalid whatever the other settings are, such as a
    /// port of 70000.
    pub fn value(&mut self, text: impl Into<String>) {
        self.errors
            .push(ConfigError::Value(shortened(text.into(), TEXT_CHARS_MAX)));
    }

    /// Records a value, or a combination of values, that a rule forbids.
    pub fn rule(&mut self, text: impl Into<String>) {
        self.errors
            .push(ConfigError::Rule(shortened(text.into(), TEXT_CHARS_MAX)));
    }

    pub fn warn(&mut self, text: impl Into<String>) {
        self.warnings.push(shortened(text.into(), TEXT_CHARS_MAX));
    }

    /// Returns the warnings.
    ///
    /// # Errors
    /// Returns all collected errors, if there are any.
    pub fn finish(self) -> Result<Vec<String>, ConfigErrors> {
        if self.errors.is_empty() {
            Ok(self.warnings)
        } else {
            Err(ConfigErrors(self.errors))
        }
    }
}

/// The length limit for one message. A message may quote a value that is as long as a whole file.
pub const TEXT_CHARS_MAX: usize = 2_000;

/// Cuts out the middle of a string that is longer than `chars_max`. The end is kept because it
/// often says what to do.
pub fn shortened(text: String, chars_max: usize) -> String {
    // A string has no more characters than bytes, so a short one need not be counted.
    if text.len() <= chars_max {
        return text;
    }
    let count = text.chars().count();
    if count <= chars_max {
        return text;
    }
    let half = chars_max / 2;
    let start: String = text.chars().take(half).collect();
    let end: String = text.chars().skip(count - half).collect();
    format!("{start}[{} characters left out]{end}", count - 2 * half)
}

/// Formats the errors like Consul's messages. If the only error is a `Rule` or `NoDataDir`, just
/// its message is printed. Otherwise, each `Source` or `Keys` error gets its own paragraph, and the
/// other errors follow in a list under a heading such as "2 errors occurred".
impl fmt::Display for ConfigErrors {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [rule @ (ConfigError::Rule(_) | ConfigError::NoDataDir)] = self.0.as_slice() {
            return rule.fmt(out);
        }

        let mut paragraphs = Vec::new();
        let mut list_items = Vec::new();
        for error in &self.0 {
            match error {
                ConfigError::Source(_) | ConfigError::Keys(_) => paragraphs.push(error.to_string()),
                _ => list_items.push(error.to_string()),
            }
        }
        if !list_items.is_empty() {
            paragraphs.push(error_list(&list_items));
        }
        out.write_str(&paragraphs.join("\n"))
    }
}

/// Formats several errors as Go programs do: a count, then one line per error.
pub fn error_list(texts: &[String]) -> String {
    let noun = if texts.len() == 1 { "error" } else { "errors" };
    let lines: Vec<_> = texts.iter().map(|text| visible::line(text)).collect();
    format!(
        "{} {noun} occurred:\n\t* {}",
        lines.len(),
        lines.join("\n\t* ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_text_cannot_add_a_line() {
        let forged = "a\nforged";
        let mut findings = Findings::default();
        findings.source(forged);
        findings.value(forged);
        findings.rule(forged);
        for text in [r#"{"a\nforged": 1}"#, r#"{"ports": {"http": "a\nforged"}}"#] {
            let root = crate::json::parse(text).unwrap();
            crate::type_check::read(
                forged,
                &root,
                &mut crate::Settings::new(false),
                &mut findings,
            );
        }
        assert_eq!(findings.errors.len(), 5);
        let shown = ConfigErrors(findings.errors).to_string();
        assert!(
            shown.contains("a\\nforged") && !shown.contains("\nforged"),
            "{shown}"
        );
    }

    #[test]
    fn a_long_text_keeps_its_start_and_its_end() {
        for (text, expected) in [
            ("", ""),
            ("äöüß", "äöüß"),
            ("äöüßé", "äö[1 characters left out]ßé"),
            ("ab345678yz", "ab[6 characters left out]yz"),
        ] {
            assert_eq!(shortened(text.to_owned(), 4), expected);
        }
    }
}
