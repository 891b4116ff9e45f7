//! Keeps the credentials in a URL's query out of logs and spans.

/// Gives `write` the URL in pieces, with `REDACTED` for the value of each parameter whose name
/// suggests a secret.
pub(crate) fn redact(url: &[u8], write: &mut dyn FnMut(&[u8])) {
    let start = url.iter().position(|byte| *byte == b'?').map_or(url.len(), |mark| mark + 1);
    let (path, query) = url.split_at(start);
    write(path);
    // A value may be another URL, with its own query.
    for parameter in query.split_inclusive(|byte| matches!(byte, b'&' | b'?')) {
        let name = parameter.split_inclusive(|byte| *byte == b'=').next().unwrap_or_default();
        if !name.strip_suffix(b"=").is_some_and(is_secret) {
            write(parameter);
            continue;
        }
        write(name);
        write(b"REDACTED");
        match parameter.last() {
            Some(b'&') => write(b"&"),
            // The rest may belong to the secret.
            Some(b'?') => return,
            _ => {}
        }
    }
}

fn is_secret(name: &[u8]) -> bool {
    let ends_with = |ending: &&str| {
        let start = name.len().saturating_sub(ending.len());
        name.split_at(start).1.eq_ignore_ascii_case(ending.as_bytes())
    };
    SECRET_ENDINGS.iter().any(ends_with)
        || SECRET_NAMES.iter().any(|secret| name.eq_ignore_ascii_case(secret.as_bytes()))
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
mod tests {
    use super::*;

    #[test]
    fn only_the_values_of_secrets_are_hidden() {
        for (url, expected) in [
            ("/key=1", "/key=1"),
            ("/?", "/?"),
            ("/?token&keyword=a&zipcode=1&", "/?token&keyword=a&zipcode=1&"),
            ("/a?Access_Token=x=y&b=2&code=c", "/a?Access_Token=REDACTED&b=2&code=REDACTED"),
            ("/?next=/b?X-Amz-Signature=s&c=1", "/?next=/b?X-Amz-Signature=REDACTED&c=1"),
            ("/?password=a?b", "/?password=REDACTED"),
        ] {
            let mut shown = Vec::new();
            redact(url.as_bytes(), &mut |piece| shown.extend_from_slice(piece));
            assert_eq!(String::from_utf8(shown).unwrap(), expected);
        }
    }
}
