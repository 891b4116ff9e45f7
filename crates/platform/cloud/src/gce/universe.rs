//! Keeps the credentials of a separate installation of Google Cloud, a universe, away from the
//! public one.
//!
//! Source: google-auth 2.63.

use hyper::Uri;

use crate::error::SettingsError;

const PUBLIC_DOMAIN: &str = "googleapis.com";

/// Whether credentials of the universe `domain` may go to `url`. An empty domain is the public one.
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
