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

/// The index that clients see: the log position plus the replicated `index_base`, below 2^53.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Index(pub u64);

/// A namespace and partition, interned; only the default exists today. Its place in stored data and
/// in other tables: docs/adr/0007-tenancy-seam.md.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Tenancy(pub u32);

/// A KV key or prefix: bytes, since real keys are not always UTF-8.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Key(pub Bytes);

impl Key {
    /// The key's bytes.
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

/// Keys print as text, with bytes that are not UTF-8 replaced.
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

macro_rules! name_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(EcoString);

        impl $name {
            /// The name as text.
            #[inline]
            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// True for the empty name.
            #[inline]
            pub fn is_empty(&self) -> bool {
                self.0.is_empty()
            }

            /// Uses the memory of another name, if that is equal.
            pub fn share(&mut self, other: &$name) {
                if self == other {
                    self.clone_from(other);
                }
            }

            /// The name in lower case, the form in which rows are found.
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
    /// A node's name; compared without regard to case in the catalog.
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
    /// The same text as the name of a service, in the same memory.
    pub(crate) fn as_service_name(&self) -> ServiceName {
        ServiceName(self.0.clone())
    }
}

/// True if a name has an upper-case letter. Only the rare names beyond ASCII are decoded.
fn has_upper_case(name: &str) -> bool {
    for byte in name.as_bytes() {
        match byte {
            b'A'..=b'Z' => return true,
            0x80.. => return name.chars().any(char::is_uppercase),
            _ => {}
        }
    }
    false
}

/// Datacenters are the same in any case: an agent keeps the name of its own in lower case, and
/// clients send it as their configuration has it.
pub fn is_same_datacenter(one: &str, other: &str) -> bool {
    one.eq_ignore_ascii_case(other)
}
