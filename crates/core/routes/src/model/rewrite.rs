//! Rewrites the path of a request. The proxy and the `explain` module both use this code.
//! Invariant: a rewritten path starts with a slash, is valid in a request, and cannot climb out of
//! the prefix that it was given.

use std::borrow::Cow;
use std::fmt;

use tribune_balancer_core::matcher::path;

use super::pattern::TooLong;
use super::{Pattern, joined};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Rewrite {
    /// Removes the first of these prefixes that the path starts with, and reports the removed
    /// prefix in the header `X-Forwarded-Prefix`.
    StripPrefix(Vec<String>),
    /// Removes the match of the first pattern that matches at the start of the path, and reports
    /// the removed prefix in the header `X-Forwarded-Prefix`.
    StripRegex(Vec<Pattern>),
    AddPrefix(String),
    /// Replaces whole segments at the start of the path.
    ReplacePrefix {
        prefix: String,
        replacement: String,
    },
    /// Replaces the whole path, and reports the old path in the header `X-Replaced-Path`.
    ReplacePath(String),
    /// Replaces each match in the path, and reports the old path in the header `X-Replaced-Path`.
    ReplaceRegex {
        pattern: Pattern,
        replacement: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Rewritten {
    /// The new path, without the query. A rewrite never changes the query.
    pub path: String,
    /// A header to set on the request: its name in lower case, and its value.
    pub header: Option<(&'static str, String)>,
}

/// Why a request's path cannot be passed on. The client gets the status 400.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum UnsafePath {
    #[error("an instance might read a segment of the path as \"..\"")]
    Climbs,
    #[error("the rewritten path would be too long")]
    TooLong,
}

/// Returns the canonical form of a path, with its `.` and `..` segments resolved. This form is sent
/// to an external authentication server, so that the server does not take `/public/../admin` for a
/// path under `/public/`.
///
/// # Errors
/// Fails if an instance could still read a segment of the result as `..`.
pub fn resolved_path(sent: &str) -> Result<Cow<'_, str>, UnsafePath> {
    let path = to_canonical_path(sent);
    if climbs(&path) {
        Err(UnsafePath::Climbs)
    } else {
        Ok(path)
    }
}

impl Rewrite {
    /// Rewrites a path. Returns `None` if the rewrite does not apply to it.
    ///
    /// # Errors
    /// Fails if the new path is too long, or an instance could read a segment of it as `..`.
    pub fn apply(&self, sent: &str) -> Result<Option<Rewritten>, UnsafePath> {
        let unchecked = self
            .apply_unchecked(&to_canonical_path(sent))
            .map_err(|TooLong| UnsafePath::TooLong)?;
        let Some(Rewritten { path, header }) = unchecked else {
            return Ok(None);
        };
        let path = escape_path(with_leading_slash(path));
        if climbs(&path) {
            Err(UnsafePath::Climbs)
        } else {
            Ok(Some(Rewritten { path, header }))
        }
    }

    /// Rewrites the path `old`, which the caller has already normalized with `to_canonical_path`.
    /// The result is neither percent-encoded nor checked for `..`.
    fn apply_unchecked(&self, old: &str) -> Result<Option<Rewritten>, TooLong> {
        let without_header = |path| Rewritten { path, header: None };
        let with_old_path_header = |path| Rewritten {
            path,
            header: Some(("x-replaced-path", old.to_owned())),
        };
        Ok(match self {
            Rewrite::StripPrefix(prefixes) => prefixes
                .iter()
                .map(|prefix| to_canonical_prefix(prefix))
                .find(|prefix| old.starts_with(&**prefix))
                .and_then(|prefix| strip_prefix_bytes(old, prefix.len())),
            Rewrite::StripRegex(patterns) => patterns
                .iter()
                .find_map(|pattern| pattern.prefix_bytes(old))
                .and_then(|prefix_bytes| strip_prefix_bytes(old, prefix_bytes)),
            Rewrite::AddPrefix(prefix) => {
                Some(without_header([prefix.trim_end_matches('/'), old].concat()))
            }
            Rewrite::ReplacePrefix {
                prefix,
                replacement,
            } => replace_prefix(old, prefix, replacement).map(without_header),
            Rewrite::ReplacePath(path) => Some(with_old_path_header(path.clone())),
            Rewrite::ReplaceRegex {
                pattern,
                replacement,
            } => pattern.replace(old, replacement)?.map(with_old_path_header),
        })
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

/// Replaces `prefix` at the start of a path. Returns `None` unless it matches whole segments.
fn replace_prefix(path: &str, prefix: &str, replacement: &str) -> Option<String> {
    let rest = path.strip_prefix(to_canonical_prefix(prefix).trim_end_matches('/'))?;
    if rest.is_empty() {
        Some(replacement.to_owned())
    } else if rest.starts_with('/') {
        Some([replacement.trim_end_matches('/'), rest].concat())
    } else {
        None
    }
}

fn with_leading_slash(path: String) -> String {
    if path.starts_with('/') {
        path
    } else {
        format!("/{path}")
    }
}

/// Removes the first bytes of a path, and reports them in the header `X-Forwarded-Prefix`.
fn strip_prefix_bytes(path: &str, prefix_bytes: usize) -> Option<Rewritten> {
    let (prefix, rest) = path.split_at_checked(prefix_bytes)?;
    Some(Rewritten {
        path: rest.to_owned(),
        header: Some(("x-forwarded-prefix", prefix.to_owned())),
    })
}

/// Returns the canonical form of a path: needless percent-escapes are decoded, `.` and `..` are
/// resolved, and the remaining escapes are in upper case. A path that is plain, with nothing to
/// decode or resolve, is returned without a copy.
fn to_canonical_path(sent: &str) -> Cow<'_, str> {
    // If `path::normalized` returns its input borrowed, the path has no percent-escapes and no `.`
    // or `..` segments, so it is already canonical.
    match path::normalized(sent) {
        Cow::Borrowed(plain) => plain.into(),
        Cow::Owned(normal) => path::canonical(&normal).into(),
    }
}

/// Brings a path prefix into the canonical form of paths, so that a prefix and a path can be
/// compared byte by byte.
///
/// Unlike in a path, a `.` or `..` at the very end is kept, because it may be just the start of a
/// segment. For example, the prefix `/.` has to match the path `/.git`.
fn to_canonical_prefix(prefix: &str) -> Cow<'_, str> {
    let is_plain = matches!(path::normalized(prefix), Cow::Borrowed(_));
    if is_plain {
        prefix.into()
    } else {
        path::canonical_prefix(prefix).into()
    }
}

/// Percent-encodes the bytes that would terminate the path or the request line.
fn escape_path(path: String) -> String {
    escape(path, |byte| {
        byte.is_ascii_graphic() && !b"?#<>`".contains(&byte)
    })
}

/// Percent-encodes every byte for which `is_allowed` returns false.
pub(super) fn escape(text: String, is_allowed: fn(u8) -> bool) -> String {
    if text.bytes().all(is_allowed) {
        return text;
    }
    text.bytes()
        .map(|byte| {
            if is_allowed(byte) {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        })
        .collect()
}

/// True if the service behind the load balancer might read a segment of `path` as `..`, and so
/// leave the intended directory. This includes disguised forms: percent-encoded ones such as
/// `%2e%2e`, and `..;x`, in which some web servers ignore everything from the semicolon on.
fn climbs(path: &str) -> bool {
    if !path.contains("..") && !path.contains('%') {
        return false;
    }
    let escapes = [("%2e", "."), ("%2f", "/"), ("%5c", "/"), ("%3b", ";")];
    let mut decoded = path.to_ascii_lowercase();
    for (escape, character) in escapes {
        decoded = decoded.replace(escape, character);
    }
    decoded
        .split(['/', '\\'])
        .any(|segment| segment.split(';').next() == Some(".."))
}
