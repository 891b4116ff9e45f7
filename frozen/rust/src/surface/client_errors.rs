//! The errors of the client.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::Deref;

use tribune_client as client;

use super::{Auto, Data};

some_variants! { client::Error =>
    Status { status: u16, body: String },
    Transport { method: &'static str, url: String, cause: client::Cause },
    Decode { path: String, cause: client::Cause }, Invalid(String), LockConflict(String),
    SessionLost(String), NoInstance { service: String, cause: String },
    Instance { service: String, address: String, cause: client::Cause }
}
implements! { client::Error => Send + Sync + Unpin + Clone + Debug + Display + std::error::Error }
fn error_kind(this: &client::Error) -> client::ErrorKind {
    this.kind()
}
fn error_is_transient(this: &client::Error) -> bool {
    this.is_transient()
}
fn error_status(this: &client::Error) -> Option<u16> {
    this.status()
}

some_variants! { client::ErrorKind =>
    NoConnection, Timeout, Tls, Disconnected, Unavailable, Refused, Unreadable, Invalid,
    LockConflict, SessionLost, NoInstance, InstanceFailed
}
implements! { client::ErrorKind => Auto + Data + Copy + Eq + Hash }

implements! { client::Cause =>
    Send + Sync + Unpin + Clone + From<String> + for<'a> From<&'a str> + From<serde_json::Error> +
    From<std::io::Error> + From<hyper::Error> + Deref<Target = String> + PartialEq<str> +
    for<'a> PartialEq<&'a str> + PartialEq<String> + Display + Debug
}
implements! { String => From<client::Cause> }
