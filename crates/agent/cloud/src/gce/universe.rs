//! Google calls a separate installation of Google Cloud a "universe". This module makes sure that
//! the credentials of such a universe are never sent to the public Google Cloud.
//!
//! Source: google-auth 2.63.

use hyper::Uri;

use crate::error::SettingsError;

const PUBLIC_DOMAIN: &str = "googleapis.com";

/// Fails if `url` belongs to the public Google Cloud, but the credentials belong to a separate
/// installation of Google Cloud (a "universe"). Sending them to `url` would leak them. `domain` is
/// the domain of the credentials' universe, and is empty for the public Google Cloud.
pub(super) fn check(domain: &str, url: &str) -> Result<(), SettingsError> {
    if domain.is_empty() || domain == PUBLIC_DOMAIN || !is_public(url) {
        Ok(())
    } else {
        Err(SettingsError::OtherUniverse(domain.to_owned()))
    }
}

pub(super) fn is_public(url: &str) -> bool {
    let Ok(url) = url.parse::<Uri>() else {
        return false;
    };
    let host = url.host().unwrap_or_default().to_lowercase();
    host.trim_end_matches('.')
        .strip_suffix(PUBLIC_DOMAIN)
        .is_some_and(|rest| rest.ends_with('.'))
}

pub(super) fn is_domain(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-".contains(&byte);
    text.contains('.') && text.bytes().all(is_allowed)
}
