//! Keeps the credentials in URLs out of logs and spans.

use std::borrow::Cow;

use tribune_balancer_core::matcher::url::{Url, replace_login};

/// Gives `write` the URL in pieces, with `REDACTED` for the value of each parameter whose name
/// suggests a secret.
pub(crate) fn redact(url: &[u8], write: &mut dyn FnMut(&[u8])) {
    let query_start = url
        .iter()
        .position(|byte| *byte == b'?')
        .map_or(url.len(), |mark| mark + 1);
    let (path, query) = url.split_at(query_start);
    write(path);
    // Split at `?` as well, because a parameter's value may be another URL with its own query.
    for parameter in query.split_inclusive(|byte| matches!(byte, b'&' | b'?')) {
        let name_with_equals = parameter
            .split_inclusive(|byte| *byte == b'=')
            .next()
            .unwrap_or_default();
        let has_secret_value = name_with_equals.strip_suffix(b"=").is_some_and(is_secret);
        if !has_secret_value {
            write(parameter);
            continue;
        }
        write(name_with_equals);
        write(b"REDACTED");
        match parameter.last() {
            Some(b'&') => write(b"&"),
            // The loop splits the query at `?` as well as `&`, to find secrets in nested URLs. But
            // this `?` may just be a character in the secret value. What follows would then be
            // secret too, so the remainder of the URL is left out.
            Some(b'?') => return,
            _ => {}
        }
    }
}

/// Replaces the user and password in a `Referer` or `Host` value with `REDACTED`. A value without a
/// login is returned unchanged.
///
/// A login ends with `@`, but a secret in the query may contain an `@` too. So those secrets are
/// redacted first, to keep a part of one from being mistaken for the host.
pub(crate) fn without_login(url: &[u8]) -> Cow<'_, [u8]> {
    if !url.contains(&b'@') {
        return url.into();
    }
    let text = String::from_utf8_lossy(url);
    let parts = Url::split(&text);
    let is_at_sign_in_path_or_query = parts.login.is_none() && parts.has_valid_host();
    if is_at_sign_in_path_or_query {
        return url.into();
    }
    let mut redacted_bytes = Vec::new();
    redact(url, &mut |piece| redacted_bytes.extend_from_slice(piece));
    let redacted = String::from_utf8_lossy(&redacted_bytes);
    let safe_url = if redacted.contains('@') {
        replace_login(&redacted, "REDACTED@")
    } else {
        // The `@` that ends the login is gone. This happens if the password contains something like
        // `?token=`, because `redact` takes what follows for a secret and removes it. The start of
        // the password remains but cannot be located, so hide the whole URL.
        "REDACTED".into()
    };
    safe_url.into_owned().into_bytes().into()
}

/// True if the name of a query parameter suggests that its value is a secret.
fn is_secret(name: &[u8]) -> bool {
    let has_secret_ending = SECRET_ENDINGS.iter().any(|ending| {
        let (_, tail) = name.split_at(name.len().saturating_sub(ending.len()));
        tail.eq_ignore_ascii_case(ending.as_bytes())
    });
    has_secret_ending
        || SECRET_NAMES
            .iter()
            .any(|secret| name.eq_ignore_ascii_case(secret.as_bytes()))
}

const SECRET_ENDINGS: [&str; 10] = [
    "token",
    "secret",
    "password",
    "passwd",
    "key",
    "keyid",
    "signature",
    "credential",
    "auth",
    "authorization",
];
const SECRET_NAMES: [&str; 7] = ["code", "jwt", "pass", "pwd", "session", "sig", "ticket"];

#[cfg(test)]
mod tests;
