//! A value that must never be printed: its `Debug` hides it, and it has no `Display`.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Stands for a token that the caller may not see.
pub const HIDDEN: &str = "<hidden>";

/// Holds key material. It serialises as it is, since the log must keep it. No answer has
/// one: it has [`HiddenText`] instead.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret<T>(T);

impl<T> Secret<T> {
    /// Wraps a value.
    pub fn new(value: T) -> Secret<T> {
        Secret(value)
    }

    /// The value itself; the name makes each use easy to find.
    pub fn expose(&self) -> &T {
        &self.0
    }
}

impl<T> fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

/// Stands in an answer where the state has a secret text. Its encoding is an empty text; that of a
/// server of an earlier version may have the secret, which is dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HiddenText;

impl Serialize for HiddenText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str("")
    }
}

impl<'de> Deserialize<'de> for HiddenText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<HiddenText, D::Error> {
        String::deserialize(deserializer).map(|_| HiddenText)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_never_prints_its_value() {
        let secret = Secret::new("s3cr3t".to_owned());
        assert_eq!(format!("{secret:?}"), "<hidden>");
        assert_eq!(secret.expose(), "s3cr3t");
    }
}
