//! Fields of configuration entries whose value is one of a few words, such as `allow` or `deny`.
//! `keywords!` declares an enum of the valid words. `Keyword` is the type of such a field, which
//! may also be unset or hold an invalid word.

use std::fmt;

use serde_json::Value;

use super::{Decoder, DurationForm, Field, Shape, decode};

/// Declares enums whose variants each correspond to one string in JSON. A variant is written as
/// `Allow = "allow",`. Each enum implements `Word` and `Display`, and converts into `&str`.
macro_rules! keywords {
    ($(
        $(#[$attribute:meta])*
        pub enum $name:ident {
            $($(#[$variant_attribute:meta])* $variant:ident = $word:literal,)+
        }
    )+) => {$(
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $(#[$attribute])*
        pub enum $name {
            $($(#[$variant_attribute])* $variant,)+
        }

        impl $crate::codec::Word for $name {
            const ALL: &'static [$name] = &[$($name::$variant),+];

            fn as_str(self) -> &'static str {
                match self {
                    $($name::$variant => $word,)+
                }
            }
        }

        impl From<$name> for &'static str {
            fn from(word: $name) -> &'static str {
                $crate::codec::Word::as_str(word)
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                out.write_str((*self).into())
            }
        }
    )+};
}
pub(crate) use keywords;

/// An enum that `keywords!` has declared.
pub trait Word: Copy + Eq + 'static {
    const ALL: &'static [Self];

    fn as_str(self) -> &'static str;

    /// Returns all valid words, separated by commas, for use in an error message.
    fn listed() -> String {
        Self::ALL
            .iter()
            .map(|word| word.as_str())
            .collect::<Vec<_>>()
            .join(", ")
    }
}

/// A field whose value should be one of the words of `T`. An unknown word is kept, so that
/// validation can quote it, and so that an entry from a snapshot is stored unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Keyword<T> {
    #[default]
    Unset,
    Known(T),
    Unknown(String),
}

impl<T: Word> Keyword<T> {
    pub fn parse(text: &str) -> Keyword<T> {
        match T::ALL.iter().find(|word| word.as_str() == text) {
            Some(word) => Keyword::Known(*word),
            None if text.is_empty() => Keyword::Unset,
            None => Keyword::Unknown(text.to_owned()),
        }
    }

    pub fn known(&self) -> Option<T> {
        match self {
            Keyword::Known(word) => Some(*word),
            Keyword::Unset | Keyword::Unknown(_) => None,
        }
    }

    pub fn is_unknown(&self) -> bool {
        matches!(self, Keyword::Unknown(_))
    }

    pub fn as_str(&self) -> &str {
        match self {
            Keyword::Unset => "",
            Keyword::Known(word) => word.as_str(),
            Keyword::Unknown(text) => text,
        }
    }

    pub fn to_lowercase(&self) -> Keyword<T> {
        Keyword::parse(&self.as_str().to_lowercase())
    }

    /// Returns `other` if `self` is `Keyword::Unset`, and a clone of `self` otherwise.
    pub fn or(&self, other: Keyword<T>) -> Keyword<T> {
        if self.is_set() { self.clone() } else { other }
    }
}

impl<T> From<T> for Keyword<T> {
    fn from(word: T) -> Keyword<T> {
        Keyword::Known(word)
    }
}

impl<T: Word> PartialEq<T> for Keyword<T> {
    fn eq(&self, word: &T) -> bool {
        self.known() == Some(*word)
    }
}

impl<T: Word> fmt::Display for Keyword<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.as_str())
    }
}

impl<T: Word> Field for Keyword<T> {
    fn decode(&mut self, value: &Value, decoder: &mut Decoder) {
        *self = Keyword::parse(&decode::<String>(value, decoder));
    }

    fn encode(&self, _: DurationForm) -> Value {
        self.as_str().into()
    }

    fn is_set(&self) -> bool {
        !matches!(self, Keyword::Unset)
    }

    fn shape(&self) -> Shape {
        Shape::Keyword(T::ALL.iter().map(|word| word.as_str()).collect())
    }

    fn heap_bytes(&self) -> usize {
        if let Keyword::Unknown(text) = self {
            text.heap_bytes()
        } else {
            0
        }
    }
}
