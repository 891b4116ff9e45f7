//! Decodes request bodies. Clients of Consul send whatever Go's decoder accepts, and serde has
//! other rules. So one deserializer applies Go's rules to every type, which needs only serde's
//! `Deserialize` with `#[serde(default)]`.
//!
//! Names match in any case, an unknown name is an error unless the caller ignores them, and `null`
//! leaves the default.
//! Invariant: any bytes give a value or a `DecodeError`. Its text is short, names the path and may
//! be shown to clients.

pub mod parse;
mod path;
#[doc(hidden)]
pub mod shared;
pub mod text;
mod value;

use serde::de::{self, DeserializeOwned};
use serde_json::Value;

use self::parse::{ParseError, shown};
use self::path::ValuePath;
use self::value::GoValue;

/// What to do with a field the type does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unknown {
    Refuse,
    Ignore,
}

/// Why a body is refused. The texts are Go's. The path in a list or map, which Go leaves out, is
/// appended.
///
/// Source: transcripts agent/registration.txt, agent/types.txt, txn/more.txt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error(transparent)]
    Syntax(#[from] ParseError),
    #[error("json: cannot unmarshal {found} into Go {at}")]
    WrongType {
        /// The kind of the value, a number with its digits.
        found: String,
        /// The field as Go names it, and the type it has.
        at: String,
    },
    /// [`DecodeError::WrongType`] from a type's own `Deserialize`, which does not know its path.
    #[error("json: cannot unmarshal {found} into Go value of type {wanted}")]
    Misfit { found: String, wanted: String },
    #[error("{0}")]
    Other(String),
}

impl DecodeError {
    /// Adds the path to an error without one.
    fn at(self, path: &ValuePath<'_>) -> DecodeError {
        match self {
            DecodeError::Misfit { found, wanted } => path.wrong_type(found, &wanted),
            other => other,
        }
    }
}

impl de::Error for DecodeError {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        DecodeError::Other(shown(&message.to_string()))
    }

    fn invalid_type(found: de::Unexpected<'_>, wanted: &dyn de::Expected) -> Self {
        let found = match found {
            de::Unexpected::Bool(_) => "bool".to_owned(),
            de::Unexpected::Unsigned(number) => format!("number {number}"),
            de::Unexpected::Signed(number) => format!("number {number}"),
            de::Unexpected::Float(number) => format!("number {number}"),
            de::Unexpected::Str(_) => "string".to_owned(),
            de::Unexpected::Unit => "null".to_owned(),
            de::Unexpected::Seq => "array".to_owned(),
            de::Unexpected::Map => "object".to_owned(),
            other => other.to_string(),
        };
        DecodeError::Misfit {
            found,
            wanted: wanted.to_string(),
        }
    }

    fn invalid_value(found: de::Unexpected<'_>, wanted: &dyn de::Expected) -> Self {
        Self::invalid_type(found, wanted)
    }
}

/// The first JSON value of `body` as a `T`; `null` is the default.
///
/// # Errors
/// When the body is not JSON, has a field unknown to `T`, or a value of another type.
pub fn decode<T: DeserializeOwned + Default>(
    body: &[u8],
    unknown: Unknown,
) -> Result<T, DecodeError> {
    from_value(parse::parse(body)?, unknown)
}

/// As [`decode`], from a value that is already parsed.
///
/// # Errors
/// As [`decode`], but for the syntax.
pub fn from_value<T: DeserializeOwned + Default>(
    value: Value,
    unknown: Unknown,
) -> Result<T, DecodeError> {
    match value {
        Value::Null => Ok(T::default()),
        value => T::deserialize(GoValue {
            value,
            unknown,
            at: ValuePath::Body,
        }),
    }
}
