//! The changes that routes make to headers, in the mesh and in the edge proxy.

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};

/// One change to a message's headers. To set a header, remove it and then append the new value.
#[derive(Clone)]
pub enum HeaderChange {
    Remove(HeaderName),
    Append(HeaderName, HeaderValue),
}

impl HeaderChange {
    pub fn apply(&self, headers: &mut HeaderMap) {
        match self {
            HeaderChange::Remove(name) => {
                headers.remove(name);
            }
            HeaderChange::Append(name, value) => {
                // Appending only fails if the map already contains many thousands of headers.
                let _ = headers.try_append(name, value.clone());
            }
        }
    }
}
