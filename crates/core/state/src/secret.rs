//! A value that must never be printed: its `Debug` hides it, and it has no `Display`.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The placeholder that is shown instead of a token that the caller may not see.
pub const HIDDEN: &str = "<hidden>";

/// Holds key material. The value is serialised unchanged, because the log must store it. Answers to
/// queries contain a [`HiddenText`] in its place.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret<T>(T);

impl<T> Secret<T> {
    pub fn new(value: T) -> Secret<T> {
        Secret(value)
    }

    /// Returns the secret value. The method's name makes every use easy to search for.
    pub fn expose(&self) -> &T {
        &self.0
    }
}

impl<T> fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

/// Takes the place of a secret string in the answer to a query, and is encoded as an empty string.
/// A server of an earlier version may send the real secret instead, which decoding discards.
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
