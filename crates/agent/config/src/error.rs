//! Mistakes of a configuration, collected so that one run names all of them. Texts are Consul's
//! where a recording shows them; those about unknown keys and wrong types also have a position.
//! Source: transcripts/config/validate.txt.

use std::fmt;

use tribune_api::visible;

/// One mistake, described for the user. Line breaks in the text that it quotes are escaped.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ConfigError {
    /// A source cannot be read. No rules are checked, because its settings are missing.
    #[error("{}", visible::line(.0))]
    Source(String),
    /// Unknown keys or wrong types in a file. Each has a line, which is already escaped.
    #[error("{0}")]
    Keys(String),
    /// A value that is invalid by itself: a port of 70000.
    #[error("{}", visible::line(.0))]
    Value(String),
    /// A value that a rule forbids, perhaps because of others.
    #[error("{}", visible::line(.0))]
    Rule(String),
    /// A rule that somebody who starts an agent for the first time breaks.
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
    /// The unknown keys of all files.
    pub unknown_keys: usize,
}

impl Findings {
    pub fn source(&mut self, text: impl Into<String>) {
        self.errors
            .push(ConfigError::Source(shortened(text.into(), TEXT_CHARS_MAX)));
    }

    pub fn value(&mut self, text: impl Into<String>) {
        self.errors
            .push(ConfigError::Value(shortened(text.into(), TEXT_CHARS_MAX)));
    }

    pub fn rule(&mut self, text: impl Into<String>) {
        self.errors
            .push(ConfigError::Rule(shortened(text.into(), TEXT_CHARS_MAX)));
    }

    pub fn warn(&mut self, text: impl Into<String>) {
        self.warnings.push(shortened(text.into(), TEXT_CHARS_MAX));
    }

    /// # Errors
    /// Everything that is wrong, if anything is.
    pub fn finish(self) -> Result<Vec<String>, ConfigErrors> {
        if self.errors.is_empty() {
            Ok(self.warnings)
        } else {
            Err(ConfigErrors(self.errors))
        }
    }
}

/// The longest message about one mistake. A value in it may be a whole file.
pub const TEXT_CHARS_MAX: usize = 2_000;

/// A string without its middle if it is longer than this: its end may say what to do.
pub fn shortened(text: String, chars_max: usize) -> String {
    let count = if text.len() > chars_max {
        text.chars().count()
    } else {
        0
    };
    if count <= chars_max {
        return text;
    }
    let half = chars_max / 2;
    let start: String = text.chars().take(half).collect();
    let end: String = text.chars().skip(count - half).collect();
    format!("{start}[{} characters left out]{end}", count - 2 * half)
}

/// A single broken rule is only its text. Otherwise values and rules form a list with a count, and
/// other mistakes a paragraph each.
impl fmt::Display for ConfigErrors {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [rule @ (ConfigError::Rule(_) | ConfigError::NoDataDir)] = self.0.as_slice() {
            return rule.fmt(out);
        }
        let is_listed =
            |error: &&ConfigError| !matches!(error, ConfigError::Source(_) | ConfigError::Keys(_));
        let (listed, others): (Vec<_>, Vec<_>) = self.0.iter().partition(is_listed);
        let texts = |errors: Vec<&ConfigError>| errors.iter().map(ToString::to_string).collect();
        let listed: Vec<String> = texts(listed);
        let mut parts: Vec<String> = texts(others);
        if !listed.is_empty() {
            parts.push(error_list(&listed));
        }
        out.write_str(&parts.join("\n"))
    }
}

/// The list that Go programs print: a count, then a line for each.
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
            crate::schema::read(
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
