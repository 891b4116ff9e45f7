//! Escapes characters in the first request line of a new connection that hyper refuses and Go
//! accepts: people paste a `filter=` with quotes into curl. Only the first line is certainly a
//! request line, and not part of a body, without parsing any header.
//! Invariant: the meaning of the target does not change, however its bytes are split.

/// The position of the next byte in the line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// Before the line, where empty lines are ignored.
    Leading,
    /// In the method, before the first blank.
    Method,
    /// In the target, before the second blank.
    Within,
    /// After the target: nothing is changed any more.
    Beyond,
}

impl Target {
    /// Processes the next bytes. Returns them with the target escaped, if it needs escapes.
    pub fn escape(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut escaped: Option<Vec<u8>> = None;
        for (at, byte) in bytes.iter().enumerate() {
            let is_target = *self == Target::Within;
            *self = match (*self, byte) {
                (Target::Beyond, _) => {
                    if let Some(escaped) = &mut escaped {
                        escaped.extend_from_slice(bytes.get(at..).unwrap_or_default());
                    }
                    break;
                }
                (Target::Leading, b'\r' | b'\n') => Target::Leading,
                (Target::Leading, _) => Target::Method,
                (_, b'\r' | b'\n') | (Target::Within, b' ') => Target::Beyond,
                (Target::Method, b' ') => Target::Within,
                (place, _) => place,
            };
            if is_target && is_refused(*byte) {
                let escaped =
                    escaped.get_or_insert_with(|| bytes.get(..at).unwrap_or_default().to_vec());
                escaped.extend_from_slice(format!("%{byte:02X}").as_bytes());
            } else if let Some(escaped) = &mut escaped {
                escaped.push(*byte);
            }
        }
        escaped
    }
}

/// True for bytes that are invalid in a target but that Go accepts. `#` is an ordinary character
/// for Go, because clients do not send fragments.
fn is_refused(byte: u8) -> bool {
    matches!(byte, b'"' | b'#' | b'<' | b'>' | b'\\' | b'^' | b'`' | b'{' | b'|' | b'}' | 0x80..)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::params::decode_percent;
    use super::*;

    fn check(line: &str, expected: &str) {
        let escaped = Target::Leading.escape(line.as_bytes());
        let found = escaped.unwrap_or_else(|| line.as_bytes().to_vec());
        assert_eq!(String::from_utf8(found).unwrap(), expected, "{line:?}");
    }

    #[test]
    fn only_the_target_is_escaped() {
        check("GET /a?f=b>1 HTTP/1.1\r\nX: <>\r\n", "GET /a?f=b%3E1 HTTP/1.1\r\nX: <>\r\n");
        check("\r\nGET /\"ü\"#x HTTP/1.1", "\r\nGET /%22%C3%BC%22%23x HTTP/1.1");
        check("GET /a%3E HTTP/1.1\r\n", "GET /a%3E HTTP/1.1\r\n");
        check("G<T /\r\n>", "G<T /\r\n>");
    }

    #[test]
    fn nothing_is_changed_after_the_line() {
        let mut target = Target::Leading;
        assert!(
            target
                .escape(b"GET /> HTTP/1.1\r\n\r\nbo>dy")
                .is_some_and(|all| all.ends_with(b"bo>dy"))
        );
        assert_eq!(target.escape(b"GET /> HTTP/1.1\r\n"), None);
    }

    proptest! {
        #[test]
        fn splits_do_not_change_the_result(target in "\\PC{0,20}", cut in 1..9_usize) {
            let target = target.replace(' ', "");
            let line = format!("PUT /{target} HTTP/1.1\r\nA: \"b\"\r\n\r\n");
            let whole = Target::Leading.escape(line.as_bytes());
            let whole = whole.unwrap_or_else(|| line.clone().into_bytes());
            let mut place = Target::Leading;
            let parts = line.as_bytes().chunks(cut);
            let parts: Vec<u8> = parts
                .flat_map(|part| place.escape(part).unwrap_or_else(|| part.to_vec()))
                .collect();
            prop_assert_eq!(&parts, &whole);
            prop_assert_eq!(decode_percent(&whole), decode_percent(line.as_bytes()));
            prop_assert!(whole.len() <= line.len() * 3);
        }

        #[test]
        fn no_bytes_make_it_panic(parts: Vec<Vec<u8>>) {
            let mut target = Target::Leading;
            for part in parts {
                let _ = target.escape(&part);
            }
        }
    }
}
