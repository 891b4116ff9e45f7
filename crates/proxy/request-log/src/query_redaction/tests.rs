//! Tests of the redaction of secrets in URLs.

use super::*;

#[test]
fn a_login_is_hidden_even_if_it_is_not_escaped() {
    for (url, expected) in [
        ("https://ann:sesame@web/a", "https://REDACTED@web/a"),
        ("https://ann:se/sa#me@web/a", "https://REDACTED@web/a"),
        (
            "https://ann:sesame@web/?key=se@same",
            "https://REDACTED@web/?key=REDACTED",
        ),
        ("https://ann:se?key=same@web", "REDACTED"),
        ("ann:sesame@web:80", "REDACTED@web:80"),
        (
            "https://web:8443/@ann?to=a@b",
            "https://web:8443/@ann?to=a@b",
        ),
    ] {
        assert_eq!(
            String::from_utf8_lossy(&without_login(url.as_bytes())),
            expected
        );
    }
}

#[test]
fn only_the_values_of_secrets_are_hidden() {
    for (url, expected) in [
        ("/key=1", "/key=1"),
        ("/?", "/?"),
        (
            "/?token&keyword=a&zipcode=1&",
            "/?token&keyword=a&zipcode=1&",
        ),
        (
            "/a?Access_Token=x=y&b=2&code=c",
            "/a?Access_Token=REDACTED&b=2&code=REDACTED",
        ),
        (
            "/?next=/b?X-Amz-Signature=s&c=1",
            "/?next=/b?X-Amz-Signature=REDACTED&c=1",
        ),
        ("/?password=a?b", "/?password=REDACTED"),
    ] {
        let mut shown = Vec::new();
        redact(url.as_bytes(), &mut |piece| shown.extend_from_slice(piece));
        assert_eq!(String::from_utf8(shown).unwrap(), expected);
    }
}
