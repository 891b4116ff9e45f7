//! Rewrites the path of a request, for the proxy and for `explain` alike.
//! Invariant: a rewritten path starts with a slash, is valid in a request, and cannot climb out of
//! the prefix that it was given.

use std::borrow::Cow;
use std::fmt;

use tribune_balancer_core::matcher::path;

use super::pattern::TooLong;
use super::{Pattern, joined};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rewrite {
    /// Removes the first of these that the path starts with, and names it in `X-Forwarded-Prefix`.
    StripPrefix(Vec<String>),
    /// The same, for the first of these that matches at the start of the path.
    StripRegex(Vec<Pattern>),
    AddPrefix(String),
    /// Replaces whole segments at the start of the path.
    ReplacePrefix {
        prefix: String,
        replacement: String,
    },
    /// Replaces the whole path, and names the old one in `X-Replaced-Path`.
    ReplacePath(String),
    /// The same, for each match in the path.
    ReplaceRegex {
        pattern: Pattern,
        replacement: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rewritten {
    /// Without the query, which stays as it is.
    pub path: String,
    /// A header to set on the request: its name in lower case, and its value.
    pub header: Option<(&'static str, String)>,
}

/// The client gets 400.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnsafePath {
    #[error("an instance might read a segment of the path as \"..\"")]
    Climbs,
    #[error("the rewritten path would be too long")]
    TooLong,
}

/// The one spelling of a path, with its dots resolved, for a server that decides by the path.
///
/// # Errors
/// If an instance could still read a segment as `..`.
pub fn resolved_path(sent: &str) -> Result<Cow<'_, str>, UnsafePath> {
    let path = canonical(sent);
    if climbs(&path) {
        Err(UnsafePath::Climbs)
    } else {
        Ok(path)
    }
}

impl Rewrite {
    /// None if the path stays as it is.
    ///
    /// # Errors
    /// If the new path is too long, or an instance could read a segment of it as `..`.
    pub fn apply(&self, sent: &str) -> Result<Option<Rewritten>, UnsafePath> {
        let Some(new) = self.unchecked(&canonical(sent)) else {
            return Ok(None);
        };
        let Rewritten { path, header } = new.map_err(|TooLong| UnsafePath::TooLong)?;
        let path = escaped(if path.starts_with('/') {
            path
        } else {
            format!("/{path}")
        });
        if climbs(&path) {
            Err(UnsafePath::Climbs)
        } else {
            Ok(Some(Rewritten { path, header }))
        }
    }

    fn unchecked(&self, old: &str) -> Option<Result<Rewritten, TooLong>> {
        let stripped = |bytes: usize| {
            let (prefix, rest) = old.split_at_checked(bytes)?;
            let header = Some(("x-forwarded-prefix", prefix.to_owned()));
            Some(Ok(Rewritten {
                path: rest.to_owned(),
                header,
            }))
        };
        let replaced = |path| Rewritten {
            path,
            header: Some(("x-replaced-path", old.to_owned())),
        };
        match self {
            Rewrite::StripPrefix(prefixes) => {
                let mut prefixes = prefixes.iter().map(|prefix| comparable(prefix));
                stripped(prefixes.find(|prefix| old.starts_with(&**prefix))?.len())
            }
            Rewrite::StripRegex(patterns) => stripped(
                patterns
                    .iter()
                    .find_map(|pattern| pattern.prefix_bytes(old))?,
            ),
            Rewrite::AddPrefix(prefix) => {
                let path = [prefix.trim_end_matches('/'), old].concat();
                Some(Ok(Rewritten { path, header: None }))
            }
            Rewrite::ReplacePrefix {
                prefix,
                replacement,
            } => {
                let path = match old.strip_prefix(comparable(prefix).trim_end_matches('/'))? {
                    "" => replacement.clone(),
                    rest if rest.starts_with('/') => {
                        [replacement.trim_end_matches('/'), rest].concat()
                    }
                    _ => return None,
                };
                Some(Ok(Rewritten { path, header: None }))
            }
            Rewrite::ReplacePath(path) => Some(Ok(replaced(path.clone()))),
            Rewrite::ReplaceRegex {
                pattern,
                replacement,
            } => Some(pattern.replace(old, replacement).transpose()?.map(replaced)),
        }
    }
}

impl fmt::Display for Rewrite {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Rewrite::StripPrefix(prefixes) => write!(out, "strip {}", joined(prefixes, " or ")),
            Rewrite::StripRegex(patterns) => write!(out, "strip {}", joined(patterns, " or ")),
            Rewrite::AddPrefix(prefix) => write!(out, "add the prefix {prefix}"),
            Rewrite::ReplacePrefix {
                prefix,
                replacement,
            } => {
                write!(out, "replace the prefix {prefix} with {replacement}")
            }
            Rewrite::ReplacePath(path) => write!(out, "replace the path with {path}"),
            Rewrite::ReplaceRegex {
                pattern,
                replacement,
            } => {
                write!(out, "replace {pattern} with {replacement}")
            }
        }
    }
}

/// It allocates only for a path with several spellings.
fn canonical(sent: &str) -> Cow<'_, str> {
    match path::normalized(sent) {
        Cow::Borrowed(plain) => plain.into(),
        Cow::Owned(normal) => path::canonical(&normal).into(),
    }
}

/// A prefix in the spelling of a canonical path.
fn comparable(prefix: &str) -> Cow<'_, str> {
    match path::normalized(prefix) {
        Cow::Borrowed(plain) => plain.into(),
        Cow::Owned(_) => path::canonical_prefix(prefix).into(),
    }
}

/// Escapes what would end the path or the request line.
fn escaped(path: String) -> String {
    escape(path, |byte| {
        byte.is_ascii_graphic() && !b"?#<>`".contains(&byte)
    })
}

pub(super) fn escape(text: String, stays: fn(u8) -> bool) -> String {
    if text.bytes().all(stays) {
        return text;
    }
    let spell = |byte| {
        if stays(byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(spell).collect()
}

/// True if a segment is `..` once an application has decoded the path and dropped its parameters.
fn climbs(path: &str) -> bool {
    if !path.contains("..") && !path.contains('%') {
        return false;
    }
    let escapes = [("%2e", "."), ("%2f", "/"), ("%5c", "/"), ("%3b", ";")];
    let decode = |text: String, (escape, letter): (&str, &str)| text.replace(escape, letter);
    let decoded = escapes.into_iter().fold(path.to_ascii_lowercase(), decode);
    decoded
        .split(['/', '\\'])
        .any(|segment| segment.split(';').next() == Some(".."))
}
