//! What routes do to headers, in the mesh and at a front door.

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};

/// To set a header is to remove it, and then to append the new value.
#[derive(Clone)]
pub enum HeaderChange {
    Remove(HeaderName),
    Append(HeaderName, HeaderValue),
}

impl HeaderChange {
    pub fn apply(&self, headers: &mut HeaderMap) {
        match self {
            HeaderChange::Remove(name) => drop(headers.remove(name)),
            // This fails only beyond many thousands of headers.
            HeaderChange::Append(name, value) => drop(headers.try_append(name, value.clone())),
        }
    }
}
