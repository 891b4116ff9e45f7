//! Redirects, with the body and headers of Go's server.

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, LOCATION};
use hyper::{Method, StatusCode};
use tribune_http_server::Reply;
use tribune_http_server::reply::TYPE_HTML;

use crate::Call;

/// Builds a redirect as Go's server does: it keeps the query string, and has a body only for GET.
///
/// Source: Consul's behaviour, as recorded in transcripts/kv/errors.txt,
/// transcripts/status/paths.txt.
pub(crate) fn redirect(status: StatusCode, to: &str, call: &Call) -> Reply {
    let query = &call.query;
    let location = if query.is_empty() {
        to.to_owned()
    } else {
        format!("{to}?{query}")
    };
    let mut reply = Reply::status(status).with_text(LOCATION, &location);
    if call.method == Method::GET {
        let reason = status.canonical_reason().unwrap_or_default();
        let href = crate::serve_ui::escape(&location);
        reply.headers.insert(CONTENT_TYPE, TYPE_HTML);
        reply.body = Bytes::from(format!("<a href=\"{href}\">{reason}</a>.\n"));
    }
    reply
}
