//! Normalizes a request before any rule sees it, as the `mesh` configuration entry specifies.
//!
//! Invariant: the application gets the same path that the rules have seen, and only the proxy can
//! set the header that identifies the caller.

use std::borrow::Cow;

use hyper::header::{HeaderName, HeaderValue, LOCATION};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use tribune_balancer::matcher::path;
use tribune_balancer::proxy::{Refusal, Reply, is_spelling_of, set_path};
use tribune_mesh_model::entry::{EscapedSlashesAction, MeshHttp, UnderscoresAction};

/// The header in which the proxy tells the application which service is calling.
const CLIENT_CERTIFICATE: &str = "x-forwarded-client-cert";

pub(crate) struct Normalizer {
    /// True if the proxy sets the header that identifies the calling service.
    identifies_caller: bool,
    merges_slashes: bool,
    /// What happens to a path that contains `%2F` or `%5C`.
    escaped_slashes: Treatment,
    /// What happens to a header whose name contains an underscore.
    underscores: Treatment,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Treatment {
    Keep,
    /// The sidecar repairs the request and forwards it. As the treatment for escaped slashes, this
    /// decodes `%2F` and `%5C` in the path. As the treatment for header names with an underscore,
    /// it removes those headers.
    Clean,
    /// The sidecar redirects the client to the normalized path.
    Redirect,
    Reject,
}

impl Normalizer {
    pub fn new(http: &MeshHttp) -> Normalizer {
        use EscapedSlashesAction::{UnescapeAndForward, UnescapeAndRedirect};
        let settings = http.normalization();
        Normalizer {
            identifies_caller: !http.sanitizes_client_cert,
            merges_slashes: settings.merge_slashes,
            escaped_slashes: match settings.escaped_slashes.known() {
                Some(EscapedSlashesAction::Reject) => Treatment::Reject,
                Some(UnescapeAndForward) => Treatment::Clean,
                Some(UnescapeAndRedirect) => Treatment::Redirect,
                Some(EscapedSlashesAction::Keep | EscapedSlashesAction::Default) | None => {
                    Treatment::Keep
                }
            },
            underscores: match settings.underscores.known() {
                Some(UnderscoresAction::Reject) => Treatment::Reject,
                Some(UnderscoresAction::DropHeader) => Treatment::Clean,
                Some(UnderscoresAction::Allow) | None => Treatment::Keep,
            },
        }
    }

    /// Cleans a request from another service, and sets the header that identifies `caller`.
    /// Returns a redirect if the client must repeat the request with the clean path.
    pub fn apply(&self, head: &mut Parts, caller: &HeaderValue) -> Result<Option<Reply>, Refusal> {
        let refused = |what| {
            Err(Refusal::new(
                StatusCode::BAD_REQUEST,
                format!("the mesh rejects {what}"),
            ))
        };
        let had_underscores = self.underscores != Treatment::Keep
            && remove_all(&mut head.headers, |name| name.contains('_'));
        if had_underscores && self.underscores == Treatment::Reject {
            return refused("headers with underscores");
        }

        remove_identity(&mut head.headers);
        if self.identifies_caller {
            head.headers.insert(
                const { HeaderName::from_static(CLIENT_CERTIFICATE) },
                caller.clone(),
            );
        }

        if self.escaped_slashes != Treatment::Keep
            && let Some(unescaped) = path::with_slashes(head.uri.path())
        {
            if self.escaped_slashes == Treatment::Reject {
                return refused("escaped slashes");
            }
            // The decoded slashes may have formed new `.` or `..` segments, so resolve those.
            set_path(head, path::normalized(&unescaped).into_owned())?;
            if self.escaped_slashes == Treatment::Redirect {
                // The redirect must name the final path, so merge its slashes first if required.
                self.normalize_path(head)?;
                return redirect_to(head).map(Some);
            }
        }
        // Merging repeated slashes is part of `normalize_path`, so call that method if the settings
        // ask for merging. Otherwise the path need not be rewritten here. `Connection::authorize`
        // still normalizes it later if an intention has HTTP rules to match against it.
        if self.merges_slashes {
            self.normalize_path(head)?;
        }
        Ok(None)
    }

    /// Decodes unnecessary escapes in the path, and resolves `.` and `..`. Also merges repeated
    /// slashes if the settings ask for that.
    pub fn normalize_path(&self, head: &mut Parts) -> Result<(), Refusal> {
        match path::normalized(head.uri.path()) {
            // `path::normalized` borrows a path only if it is already in its normal form and
            // contains no `//`. So there are no slashes to merge either.
            Cow::Borrowed(_) => Ok(()),
            Cow::Owned(path) if self.merges_slashes => set_path(head, path::merged(&path)),
            Cow::Owned(path) => set_path(head, path),
        }
    }
}

fn location_of(head: &Parts) -> String {
    let target = head
        .uri
        .path_and_query()
        .map_or("", |target| target.as_str());
    // Keep only one leading slash: a client would read `//name` as the address of another host.
    format!("/{}", target.trim_start_matches('/'))
}

/// Builds a redirect to the path and the query of this request.
fn redirect_to(head: &Parts) -> Result<Reply, Refusal> {
    let location = HeaderValue::try_from(location_of(head).into_bytes())
        .map_err(|_| Refusal::new(StatusCode::BAD_REQUEST, "the mesh rejects escaped slashes"))?;
    let text = "the path has escaped slashes: repeat the request at its Location\n";
    Ok(Reply::text(StatusCode::TEMPORARY_REDIRECT, text).with_header(LOCATION, location))
}

/// Removes the `x-forwarded-client-cert` header in every spelling, so that a client cannot claim an
/// identity.
pub(crate) fn remove_identity(headers: &mut HeaderMap) {
    remove_all(headers, |name| is_spelling_of(name, CLIENT_CERTIFICATE));
}

/// Removes all headers with an unwanted name. Returns true if there were any.
fn remove_all(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) -> bool {
    let names: Vec<_> = headers
        .keys()
        .filter(|name| is_unwanted(name.as_str()))
        .cloned()
        .collect();
    for name in &names {
        headers.remove(name);
    }
    !names.is_empty()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The path and the names of the headers that the application gets.
    fn cleaned(settings: serde_json::Value, path: &str) -> Option<String> {
        let http = json!({ "Incoming": { "RequestNormalization": settings } });
        let normalizer = Normalizer::new(&serde_json::from_value(http).unwrap());
        let request = hyper::Request::get(path)
            .header("a_b", "1")
            .header("X_Forwarded_Client_Cert", "x");
        let (mut head, ()) = request.body(()).unwrap().into_parts();
        let redirect = normalizer
            .apply(&mut head, &HeaderValue::from_static("web"))
            .ok()?;
        assert!(redirect.is_none());
        assert_eq!(head.headers[CLIENT_CERTIFICATE], "web");
        Some(format!("{} {}", head.uri.path(), head.headers.len()))
    }

    #[test]
    fn a_path_with_escaped_slashes_is_redirected_within_its_host() {
        let settings = json!({ "PathWithEscapedSlashesAction": "UNESCAPE_AND_REDIRECT" });
        let http = json!({ "Incoming": { "RequestNormalization": settings } });
        let normalizer = Normalizer::new(&serde_json::from_value(http).unwrap());
        for (sent, location) in [
            ("/a%2Fb?c=%2F", "/a/b?c=%2F"),
            ("/%2Fexample.org", "/example.org"),
        ] {
            let (mut head, ()) = hyper::Request::get(sent).body(()).unwrap().into_parts();
            let redirect = normalizer
                .apply(&mut head, &HeaderValue::from_static("web"))
                .unwrap()
                .unwrap();
            assert_eq!(redirect.status(), StatusCode::TEMPORARY_REDIRECT);
            assert_eq!(location_of(&head), location);
        }
    }

    #[test]
    fn a_request_is_changed_only_as_the_mesh_entry_asks() {
        for (settings, expected) in [
            (json!({}), Some("//a%2Fb 2")),
            (json!({ "MergeSlashes": true }), Some("/a%2Fb 2")),
            (
                json!({ "PathWithEscapedSlashesAction": "UNESCAPE_AND_FORWARD" }),
                Some("//a/b 2"),
            ),
            (
                json!({ "PathWithEscapedSlashesAction": "REJECT_REQUEST" }),
                None,
            ),
            (
                json!({ "HeadersWithUnderscoresAction": "DROP_HEADER" }),
                Some("//a%2Fb 1"),
            ),
            (
                json!({ "HeadersWithUnderscoresAction": "REJECT_REQUEST" }),
                None,
            ),
        ] {
            assert_eq!(
                cleaned(settings.clone(), "http://db//a%2Fb").as_deref(),
                expected,
                "{settings}"
            );
        }
    }
}
