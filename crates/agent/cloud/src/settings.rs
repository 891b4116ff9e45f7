//! Reads the endpoints and files that configure a search.

use std::path::Path;

use tribune_client::outside::read_text;

use crate::error::SettingsError;

/// Normalizes an endpoint from the configuration: adds `https://` if it has no scheme, and removes
/// trailing slashes.
pub(crate) fn base_url(endpoint: &str) -> String {
    let scheme = if endpoint.contains("://") {
        ""
    } else {
        "https://"
    };
    format!("{scheme}{}", endpoint.trim_end_matches('/'))
}

/// The text of a file, without a byte-order mark or surrounding white space.
pub(crate) fn read_file(path: impl AsRef<Path>) -> Result<String, SettingsError> {
    let text = read_text(path.as_ref()).map_err(SettingsError::Unreadable)?;
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_uses_https_unless_it_has_a_scheme() {
        assert_eq!(base_url("ec2.test/"), "https://ec2.test");
        assert_eq!(
            base_url("http://ec2.test:81/api//"),
            "http://ec2.test:81/api"
        );
    }

    #[test]
    fn a_token_file_from_windows_has_the_same_token() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for content in [
            &b"ab\n"[..],
            b"\xef\xbb\xbfab\r\n",
            b"\xff\xfea\0b\0\r\0\n\0",
        ] {
            std::fs::write(&file, content).unwrap();
            assert_eq!(read_file(&file).unwrap(), "ab");
        }
    }
}
