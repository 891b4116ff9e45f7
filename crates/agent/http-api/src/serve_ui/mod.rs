//! Serves the web UI, whose source is in `ui/` at the top of the project. Every path that is not a
//! file gets `index.html`, with the agent's settings filled in. The UI reads all its data from the
//! public API.

mod balancers;
mod files;
mod no_script_page;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, ETAG, HeaderValue, IF_NONE_MATCH, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use serde_json::json;
use tribune_base::manual;
use tribune_config::RuntimeConfig;
use tribune_http_server::Reply;
use tribune_http_server::reply::TYPE_HTML;

pub use self::balancers::page as balancers_page;
pub use crate::serve_ui::no_script_page::escape;
use crate::{Api, Call, HttpError};

/// The header in which a reverse proxy gives the path under which it serves the agent.
pub const PROXY_PREFIX: &str = "x-forwarded-prefix";
const INDEX: &str = "index.html";
/// The directories of the web UI's static files. A request for a missing file in one of them gets a
/// 404. Any other unknown path gets `index.html`, because it may be the URL of a page in the UI.
const DIRECTORIES: [&str; 2] = ["src", "vendor"];
/// The path segments that can follow the datacenter in a page's URL, as in `ui/src/app.js`.
const SECTIONS: [&str; 14] = [
    "",
    "acls",
    "balancers",
    "cluster",
    "config",
    "datacenters",
    "intentions",
    "kv",
    "login",
    "mesh",
    "nodes",
    "overview",
    "queries",
    "services",
];
/// The time limit for building the start page's catalog summary for browsers without JavaScript. It
/// is short, because the UI must open even if no server answers.
const NO_SCRIPT_TIME_MAX: Duration = Duration::from_secs(2);

/// The Content-Security-Policy, which lets the UI load and call nothing but this agent.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; font-src 'self'; \
     connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
);

/// Serves `ui_config.content_path` and all paths below it.
///
/// # Errors
/// 404 for a missing file, 500 if `ui_config.dir` cannot be read.
pub async fn serve(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let dir = &api.config.ui.dir;
    let path = call.rest_text();
    let is_in_static_directory = path
        .split_once('/')
        .is_some_and(|(first, _)| DIRECTORIES.contains(&first));
    let reply = match files::find(dir, &path).await? {
        // `index.html` is a template, and is never served as it is.
        Some((content_type, bytes)) if path != INDEX => file_reply(&call, content_type, bytes),
        None if is_in_static_directory => {
            Reply::text(StatusCode::NOT_FOUND, "the UI has no such file")
        }
        _ => index_page(&api, &call).await?,
    };
    Ok(reply
        .with(CONTENT_SECURITY_POLICY, POLICY)
        .with(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"))
        .with(REFERRER_POLICY, HeaderValue::from_static("no-referrer")))
}

/// Decides whether a path that matches no route belongs to a UI that is served at `/`. If so, this
/// returns the path without its leading slash.
pub fn below_root<'a>(config: &RuntimeConfig, path: &'a [u8]) -> Option<&'a [u8]> {
    if config.ui.content_path != "/" {
        return None;
    }
    let rest = path.strip_prefix(b"/")?;
    let first = rest.split(|byte| *byte == b'/').next()?;
    let has_known_start = first == config.node.datacenter.as_bytes()
        || first == b"oidc"
        || DIRECTORIES.iter().any(|name| name.as_bytes() == first);
    let is_ui_path = has_known_start || is_page_of_datacenter(rest);
    is_ui_path.then_some(rest)
}

/// Returns true for a path of the form `DATACENTER/SECTION`. Datacenters come and go, so any plain
/// name is accepted if a section of the UI follows it.
fn is_page_of_datacenter(path: &[u8]) -> bool {
    let mut parts = path.split(|byte| *byte == b'/');
    let (Some(name), Some(section)) = (parts.next(), parts.next()) else {
        return false;
    };
    let is_reserved = matches!(name, b"" | b"v1" | b"ui");
    let is_name_byte = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    !is_reserved
        && name.iter().all(is_name_byte)
        && SECTIONS.iter().any(|known| known.as_bytes() == section)
}

/// Serves a static file with an ETag. Browsers must revalidate it on every use, so that they never
/// mix the files of two versions.
fn file_reply(call: &Call, content_type: HeaderValue, bytes: Bytes) -> Reply {
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    let tag = format!("W/\"{:016x}\"", hasher.finish());
    let reply = match call.headers.get(IF_NONE_MATCH) {
        Some(cached_tag) if *cached_tag == *tag => Reply::status(StatusCode::NOT_MODIFIED),
        _ => Reply::bytes(StatusCode::OK, content_type, bytes),
    };
    reply
        .with_text(ETAG, &tag)
        .with(CACHE_CONTROL, HeaderValue::from_static("no-cache"))
}

/// Serves `index.html` with its placeholders filled in.
async fn index_page(api: &Api, call: &Call) -> Result<Reply, HttpError> {
    let config = &api.config;
    let Some((_, template)) = files::find(&config.ui.dir, INDEX).await? else {
        let text = format!("ui_config.dir {:?} has no {INDEX}", config.ui.dir);
        return Err(HttpError::internal(text));
    };
    let prefix = proxy_prefix(config, call);
    let base = &public_path(config, call);

    let is_start_page = call.rest.is_empty();
    let no_script_html = if is_start_page {
        let summary = no_script_page::content(api, &call.caller);
        match tokio::time::timeout(NO_SCRIPT_TIME_MAX, summary).await {
            Ok(Ok(html)) => html,
            // Only a caller that sent its own token gets the error. A browser sends none, and needs
            // the page in order to log in.
            Ok(Err(error)) if call.caller != api.security.access.default_token() => {
                return Err(error);
            }
            Ok(Err(error)) => format!("<p>{}</p>", escape(&error.text)),
            Err(_timed_out) => "<p>No server answers this agent.</p>".to_owned(),
        }
    } else {
        format!("<p>This page needs scripts. <a href=\"{base}\">See what fails</a>.</p>")
    };

    // All placeholders are replaced in one pass, so that inserted data is never mistaken for one.
    let mut html = String::new();
    for (position, part) in String::from_utf8_lossy(&template).split("%%").enumerate() {
        // A placeholder has the form `%%name%%`, so every second part is a name. The known names
        // are matched by their text alone. An unknown placeholder gets its `%%` back.
        let is_placeholder = position % 2 == 1;
        match part {
            "base" => html.push_str(base),
            "settings" => html.push_str(&escape(&settings(config, base, prefix))),
            "plain" => html.push_str(&no_script_html),
            _ if is_placeholder => html.push_str(&format!("%%{part}%%")),
            _ => html.push_str(part),
        }
    }
    let reply = Reply::bytes(StatusCode::OK, TYPE_HTML, html.into());
    Ok(reply.with(CACHE_CONTROL, HeaderValue::from_static("no-store")))
}

/// Returns the path of the UI as the browser sees it, including the prefix of a reverse proxy.
pub fn public_path(config: &RuntimeConfig, call: &Call) -> String {
    let prefix = proxy_prefix(config, call);
    let content_path = &config.ui.content_path;
    // The configured path may already include the proxy's prefix, which must not appear twice.
    let includes_prefix = content_path.starts_with(&format!("{prefix}/"));
    if includes_prefix {
        content_path.clone()
    } else {
        format!("{prefix}{content_path}")
    }
}

/// Returns the path prefix from `X-Forwarded-Prefix`. The result is empty if the header is not an
/// absolute path whose segments consist of letters, digits and `-_.~`. This check matters because
/// the UI sends its token to a URL that starts with the prefix.
fn proxy_prefix<'a>(config: &RuntimeConfig, call: &'a Call) -> &'a str {
    let prefix = call
        .headers
        .get(PROXY_PREFIX)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
        .trim_end_matches('/');
    // Ignore `X-Forwarded-Prefix` if it is the UI's own path, such as `/ui`. Otherwise the UI would
    // look for the API at `/ui/v1/`, where it cannot be.
    if prefix == config.ui.content_path.trim_end_matches('/') {
        return "";
    }
    let is_plain = prefix
        .strip_prefix('/')
        .is_some_and(|rest| rest.split('/').all(is_plain_segment));
    if is_plain { prefix } else { "" }
}

fn is_plain_segment(segment: &str) -> bool {
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
    !segment.is_empty() && segment.bytes().all(is_unreserved)
}

/// Returns, as JSON, the settings that the UI needs before it has a token.
fn settings(config: &RuntimeConfig, base: &str, prefix: &str) -> String {
    let dns_port = config.settings.get::<i64>("ports.dns");
    let settings = json!({
        "base": base,
        "api": format!("{prefix}/v1/"),
        "datacenter": config.node.datacenter,
        "node": config.node.name,
        "domain": config.dns.domain.trim_end_matches('.'),
        "dnsPort": dns_port,
        "hasAcl": config.security.acl_enabled,
        "hasMesh": config.security.connect_enabled,
        "isReadOnly": config.ui.is_read_only,
        "dashboards": config.ui.dashboards,
        "manualUrl": manual::site(),
    });
    settings.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_of_another_datacenter_has_a_plain_name_and_a_section() {
        for path in ["west/", "eu-1/services/web", "west/kv/app/"] {
            assert!(is_page_of_datacenter(path.as_bytes()), "{path}");
        }
        for path in ["west", "west/nosuch", "v1/kv", "ui/", "a.b/nodes", "/nodes"] {
            assert!(!is_page_of_datacenter(path.as_bytes()), "{path}");
        }
    }
}
