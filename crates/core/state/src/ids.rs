//! Identifiers and indexes. Each has its own type, so that they cannot be confused.

use std::fmt;

use bytes::Bytes;
use ecow::EcoString;
use serde::{Deserialize, Serialize};

/// The position of an entry in the Raft log.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct LogIndex(pub u64);

/// The index that clients see, for example in `X-Consul-Index`. It is a position in the Raft log
/// plus a cluster-wide offset (`index_base`). An index is always less than 2^53.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Index(pub u64);

impl Index {
    /// The modify index of a key that does not exist. A check-and-set write with this index
    /// succeeds only if it creates the key.
    pub const ABSENT: Index = Index(0);
}

/// The interned id of a namespace and partition. Only the default exists today.
/// docs/adr/0007-tenancy-seam.md explains where it belongs in stored data and in the tables.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Tenancy(pub u32);

/// A KV key or prefix. It is stored as bytes, because keys in real use are not always valid UTF-8.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Key(pub Bytes);

impl Key {
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// True for the empty key, which is a prefix of every key.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<&[u8]> for Key {
    fn from(bytes: &[u8]) -> Key {
        Key(Bytes::copy_from_slice(bytes))
    }
}

impl From<&str> for Key {
    fn from(text: &str) -> Key {
        Key(Bytes::copy_from_slice(text.as_bytes()))
    }
}

impl AsRef<[u8]> for Key {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Prints the key as a string, replacing any bytes that are not valid UTF-8.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&String::from_utf8_lossy(&self.0), f)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({:?})", String::from_utf8_lossy(&self.0))
    }
}

/// A session's id.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct SessionId(pub uuid::Uuid);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// Defines a newtype for a name or an id, backed by a string that is cheap to clone.
macro_rules! name_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(EcoString);

        impl $name {
            #[inline]
            pub fn as_str(&self) -> &str {
                &self.0
            }

            #[inline]
            pub fn is_empty(&self) -> bool {
                self.0.is_empty()
            }

            /// Makes this name share the allocation of `other` if the two are equal, to save
            /// memory.
            pub fn share(&mut self, other: &$name) {
                if self == other {
                    self.clone_from(other);
                }
            }

            /// Returns the name in lower case, which is the form that the tables use for lookups.
            #[must_use]
            pub fn folded(&self) -> $name {
                if has_upper_case(&self.0) {
                    $name(self.as_str().to_lowercase().into())
                } else {
                    self.clone()
                }
            }
        }

        impl From<&str> for $name {
            fn from(text: &str) -> $name {
                $name(text.into())
            }
        }

        impl From<String> for $name {
            fn from(text: String) -> $name {
                $name(text.into())
            }
        }

        impl AsRef<[u8]> for $name {
            fn as_ref(&self) -> &[u8] {
                self.0.as_bytes()
            }
        }

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:?}", &*self.0)
            }
        }
    };
}

name_type! {
    /// A node's name. The catalog compares node names case-insensitively.
    NodeName
}
name_type! {
    /// A service's name.
    ServiceName
}
name_type! {
    /// A service instance's id, unique on its node.
    ServiceId
}
name_type! {
    /// A check's id, unique on its node.
    CheckId
}

impl ServiceId {
    /// Returns the id as a service name, without copying the string to a new allocation.
    pub(crate) fn as_service_name(&self) -> ServiceName {
        ServiceName(self.0.clone())
    }
}

/// Returns true if a name contains an upper-case letter. For speed, the name is decoded as UTF-8
/// only in the rare case that it is not ASCII.
fn has_upper_case(name: &str) -> bool {
    for byte in name.as_bytes() {
        match byte {
            b'A'..=b'Z' => return true,
            // A byte of 0x80 or more belongs to a character that is not ASCII.
            0x80.. => return name.chars().any(char::is_uppercase),
            _ => {}
        }
    }
    false
}

/// Compares two datacenter names case-insensitively. An agent stores the name of its datacenter in
/// lower case, but clients send the name as it is spelled in their configuration.
pub fn is_same_datacenter(one: &str, other: &str) -> bool {
    one.eq_ignore_ascii_case(other)
}
