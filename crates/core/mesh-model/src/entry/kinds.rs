//! Lists all kinds of configuration entries, such as `service-defaults`. Each kind has its own
//! struct. From the list near the end of this file, a macro generates the enum `Entry`, which has
//! one variant for each struct, and the methods that must match on every variant.

use std::marker::PhantomData;

use serde_json::Value;

use super::*;
use crate::codec::{Decoder, DurationForm, Field, Shape};
use crate::kind;

/// Implemented by the struct for each kind of configuration entry.
pub trait EntryKind: Field + Default {
    /// The value of the entry's `Kind` field, such as `service-defaults`.
    const KIND: &'static str;
}

/// Defines `Entry` from two lists of `Struct = kind` pairs. The structs in `regular` have the
/// fields `name` and `meta`. Those in `special` lack one of them, so their match arms for these
/// fields are written by hand.
macro_rules! entry_kinds {
    (
        regular: [$($regular:ident = $regular_kind:expr,)+]
        special: [$($special:ident = $special_kind:expr,)+]
    ) => {
        entry_enum!($($regular = $regular_kind,)+ $($special = $special_kind,)+);

        impl Entry {
            pub fn name(&self) -> &str {
                match self {
                    $(Entry::$regular(entry) => &entry.name,)+
                    Entry::Mesh(_) => kind::MESH,
                    Entry::ExportResource(entry) => &entry.name,
                }
            }

            /// Returns the entry's `Meta`, or `None` if entries of this kind have no such field.
            pub fn meta(&self) -> Option<&StringMap> {
                match self {
                    $(Entry::$regular(entry) => Some(&entry.meta),)+
                    Entry::Mesh(entry) => Some(&entry.meta),
                    Entry::ExportResource(_) => None,
                }
            }
        }
    };
}

/// Defines the enum `Entry` from `Struct = kind` pairs, with the code that is alike for all kinds.
macro_rules! entry_enum {
    ($($name:ident = $kind:expr,)+) => {
        /// An entry of any kind that the API accepts.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Entry {
            $($name(Box<$name>),)+
        }

        impl Entry {
            pub const KINDS: &[&str] = &[$($kind),+];

            /// Returns an entry of this kind in which no field is set.
            ///
            /// # Errors
            /// Fails if the kind is unknown.
            pub fn empty(kind: &str) -> Result<Entry, DecodeError> {
                $(if kind == $kind {
                    return Ok(Entry::$name(Box::default()));
                })+
                Err(DecodeError::UnknownKind(kind.to_owned()))
            }

            pub fn kind(&self) -> &'static str {
                match self {
                    $(Entry::$name(_) => $kind,)+
                }
            }

            /// Returns the entry's struct as a `Field`, the trait that encodes and decodes it.
            pub fn as_field(&self) -> &dyn Field {
                match self {
                    $(Entry::$name(entry) => &**entry,)+
                }
            }

            pub(super) fn as_field_mut(&mut self) -> &mut dyn Field {
                match self {
                    $(Entry::$name(entry) => &mut **entry,)+
                }
            }
        }

        $(
            impl EntryKind for $name {
                const KIND: &'static str = $kind;
            }

            impl From<$name> for Entry {
                fn from(entry: $name) -> Entry {
                    Entry::$name(entry.into())
                }
            }
        )+
    };
}

entry_kinds! {
    regular: [
        ServiceDefaults = kind::DEFAULTS,
        ProxyDefaults = kind::PROXY_DEFAULTS,
        ServiceIntentions = kind::INTENTIONS,
        ServiceResolver = kind::RESOLVER,
        ServiceSplitter = kind::SPLITTER,
        ServiceRouter = kind::ROUTER,
        IngressGateway = kind::INGRESS,
        TerminatingGateway = kind::TERMINATING,
        ExportedServices = kind::EXPORTS,
        SamenessGroup = "sameness-group",
        ApiGateway = "api-gateway",
        BoundApiGateway = "bound-api-gateway",
        HttpRoute = "http-route",
        TcpRoute = "tcp-route",
        InlineCertificate = "inline-certificate",
        FileSystemCertificate = "file-system-certificate",
        JwtProvider = "jwt-provider",
        InferenceGateway = "inference-gateway",
        RateLimit = "rate-limit",
    ]
    // These two kinds are special: `Mesh` has no `Name`, and `ExportResource` has no `Meta`.
    special: [
        Mesh = kind::MESH,
        ExportResource = kind::EXPORT_RESOURCE,
    ]
}

/// The `Kind` field of a configuration entry of type `T`. It stores nothing, because its value is
/// always `T::KIND`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KindOf<T>(PhantomData<T>);

impl<T: EntryKind> Field for KindOf<T> {
    fn decode(&mut self, _: &Value, _: &mut Decoder) {}

    fn encode(&self, _: DurationForm) -> Value {
        T::KIND.into()
    }

    fn is_set(&self) -> bool {
        true
    }

    fn shape(&self) -> Shape {
        Shape::Keyword(vec![T::KIND])
    }
}
