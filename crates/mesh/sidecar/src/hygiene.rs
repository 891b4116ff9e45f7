//! Cleans a request before any rule sees it, as the entry `mesh` asks.
//!
//! Invariant: the application gets the path that the rules have seen, and only the proxy names the
//! caller.

use std::borrow::Cow;

use hyper::header::{HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use serde_json::Value;
use tribune_balancer::matcher::path;
use tribune_balancer::proxy::{Refusal, is_spelling_of, set_path};
use tribune_mesh::Fields;

const CLIENT_CERTIFICATE: &str = "x-forwarded-client-cert";

pub(crate) struct Hygiene {
    names_caller: bool,
    merges_slashes: bool,
    escaped_slashes: Treatment,
    underscores: Treatment,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Treatment {
    Keep,
    Clean,
    Reject,
}

impl Hygiene {
    pub fn new(http: &Value) -> Hygiene {
        let settings = http.at("Incoming.RequestNormalization");
        let treatment = |name| match settings.text(name) {
            "REJECT_REQUEST" => Treatment::Reject,
            "DROP_HEADER" | "UNESCAPE_AND_FORWARD" | "UNESCAPE_AND_REDIRECT" => Treatment::Clean,
            _ => Treatment::Keep,
        };
        Hygiene {
            names_caller: !http.has("SanitizeXForwardedClientCert"),
            merges_slashes: settings.has("MergeSlashes"),
            escaped_slashes: treatment("PathWithEscapedSlashesAction"),
            underscores: treatment("HeadersWithUnderscoresAction"),
        }
    }

    /// For a request from another service.
    pub fn apply(&self, head: &mut Parts, caller: &HeaderValue) -> Result<(), Refusal> {
        let refused =
            |what| Err(Refusal::new(StatusCode::BAD_REQUEST, format!("the mesh rejects {what}")));
        if self.underscores != Treatment::Keep
            && remove_all(&mut head.headers, |name| name.contains('_'))
            && self.underscores == Treatment::Reject
        {
            return refused("headers with underscores");
        }
        remove_identity(&mut head.headers);
        if self.names_caller {
            head.headers
                .insert(const { HeaderName::from_static(CLIENT_CERTIFICATE) }, caller.clone());
        }
        if self.escaped_slashes != Treatment::Keep
            && let Some(path) = path::with_slashes(head.uri.path())
        {
            if self.escaped_slashes == Treatment::Reject {
                return refused("escaped slashes");
            }
            set_path(head, path::normalized(&path).into_owned())?;
        }
        if self.merges_slashes { self.normalize_path(head) } else { Ok(()) }
    }

    pub fn normalize_path(&self, head: &mut Parts) -> Result<(), Refusal> {
        match path::normalized(head.uri.path()) {
            Cow::Borrowed(_) => Ok(()),
            Cow::Owned(path) if self.merges_slashes => set_path(head, path::merged(&path)),
            Cow::Owned(path) => set_path(head, path),
        }
    }
}

/// Removes what a client says of its certificate, in any spelling.
pub(crate) fn remove_identity(headers: &mut HeaderMap) {
    remove_all(headers, |name| is_spelling_of(name, CLIENT_CERTIFICATE));
}

/// False if there was none.
fn remove_all(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) -> bool {
    let names = Vec::from_iter(headers.keys().filter(|name| is_unwanted(name.as_str())).cloned());
    for name in &names {
        headers.remove(name);
    }
    !names.is_empty()
}
