//! Reads the steps of a route or of a named middleware from the configuration. A step is one thing
//! that is done to a request or its response. Whatever the order of the keys, the steps run in this
//! order: address lists, the redirect, the steps that shape the response, limits, authentication,
//! rewrites, and headers.

use std::time::Duration;

use serde_json::Value;
use tribune_sorted::SortedMap;

use super::block::{Block, Setting, SettingsError, WHOLE_BLOCK};
use super::response_steps;
use crate::model::{
    AddressSource, AuthServer, BackendKey, BasicAuth, ForwardAuth, HeaderAction, HeaderEdit,
    InFlightLimit, LimitKey, RateLimit, Redirect, RedirectStatus, RedirectTarget, Rewrite, Step,
    User, is_token,
};

/// The name of a header, in lower case.
struct HeaderName(String);

/// Reads the configuration block `middlewares`, and returns the steps of each middleware by its
/// name. A middleware is a list of steps that routes can refer to.
pub(super) fn read_named(
    top: &mut Block<'_>,
    https_port: Option<u16>,
) -> Result<SortedMap<String, Vec<Step>>, SettingsError> {
    let mut named = SortedMap::new();
    for (name, mut block) in top.named_blocks("middlewares")? {
        let route_path = None;
        named.insert(name.to_owned(), read(&mut block, route_path, https_port)?);
        block.finish()?;
    }
    Ok(named)
}

/// Reads the key `middlewares` of a route or a listener, which lists names from `named`. Returns
/// the steps of those middlewares, in order.
pub(super) fn read_references(
    block: &mut Block<'_>,
    named: &SortedMap<String, Vec<Step>>,
) -> Result<Vec<Step>, SettingsError> {
    let mut steps = Vec::new();
    for name in block.list::<String>("middlewares")? {
        let Some(named_steps) = named.get(&name) else {
            return Err(block.error("middlewares", format!("has {name:?}, which is unknown")));
        };
        steps.extend_from_slice(named_steps);
    }
    Ok(steps)
}

/// Reads the steps that a configuration block sets up, such as allow lists, limits and rewrites.
///
/// `path` is the value of the route's key `path`, which `strip_prefix` and `replace_prefix` refer
/// to. It is `None` for a named middleware or a route without that key.
pub(super) fn read(
    block: &mut Block<'_>,
    path: Option<&str>,
    https_port: Option<u16>,
) -> Result<Vec<Step>, SettingsError> {
    let mut steps = Vec::new();
    // An empty `allow` list refuses every client, so it must not be treated like a missing one.
    if block.value("allow").is_some() {
        steps.push(Step::Allow(block.list("allow")?, AddressSource::Client));
    }
    if block.value("allow_peers").is_some() {
        steps.push(Step::Allow(block.list("allow_peers")?, AddressSource::Peer));
    }
    let denied = block.list("deny")?;
    if !denied.is_empty() {
        steps.push(Step::Deny(denied));
    }

    if block.flag("redirect_to_https")? {
        let Some(port) = https_port else {
            return Err(block.error("redirect_to_https", "needs listen_https"));
        };
        let target = RedirectTarget::Https { port };
        steps.push(Step::Redirect(Redirect {
            target,
            status: RedirectStatus::Permanent,
        }));
    }

    steps.extend(response_steps::read(block)?);
    if let Some(inner) = block.block("rate_limit")? {
        steps.push(rate_limit(inner)?);
    }
    if let Some(requests_max) = block.optional("max_in_flight")? {
        steps.push(Step::InFlightLimit(InFlightLimit {
            requests_max,
            per: LimitKey::Route,
        }));
    }
    if let Some(bytes_max) = block.optional("max_body_bytes")? {
        steps.push(Step::BodyLimit { bytes_max });
    }

    if let Some(inner) = block.block("basic_auth")? {
        steps.push(basic_auth(inner)?);
    }
    if let Some(inner) = block.block("forward_auth")? {
        steps.push(forward_auth(inner)?);
    }

    steps.extend(rewrites(block, path)?.into_iter().map(Step::Rewrite));
    if let Some(inner) = block.block("request_headers")? {
        steps.push(Step::RequestHeaders(header_edits(inner)?));
    }
    if let Some(inner) = block.block("response_headers")? {
        steps.push(Step::ResponseHeaders(header_edits(inner)?));
    }
    Ok(steps)
}

fn rate_limit(mut block: Block<'_>) -> Result<Step, SettingsError> {
    let requests = block.required("requests")?;
    let limit = RateLimit {
        requests,
        period: block.optional("period")?.unwrap_or(Duration::from_secs(1)),
        burst: block.optional("burst")?.unwrap_or(requests),
        per: block
            .optional("per")?
            .unwrap_or(LimitKey::Address(AddressSource::Client)),
    };
    block.finish()?;
    Ok(Step::RateLimit(limit))
}

fn basic_auth(mut block: Block<'_>) -> Result<Step, SettingsError> {
    let auth = BasicAuth {
        realm: block
            .text("realm")?
            .unwrap_or_else(|| "Restricted".to_owned()),
        users: block.list("users")?,
        users_file: block.text("users_file")?,
        removes_header: block.flag("remove_header")?,
        user_header: block.optional("user_header")?.map(|HeaderName(name)| name),
    };
    // Build the error now, because `finish` consumes the block.
    let no_users = block.error(WHOLE_BLOCK, "needs users or users_file");
    block.finish()?;
    if auth.users.is_empty() && auth.users_file.is_none() {
        Err(no_users)
    } else {
        Ok(Step::BasicAuth(auth))
    }
}

fn forward_auth(mut block: Block<'_>) -> Result<Step, SettingsError> {
    let url = block.text("url")?;
    let service = block.text("service")?;
    let path = block.text("path")?;
    let server = match (url, service, path) {
        (Some(url), None, None) => {
            block.check_url("url", &url)?;
            AuthServer::Url(url)
        }
        (None, Some(service), path) => {
            let path = path.unwrap_or_else(|| "/".to_owned());
            if !path.starts_with('/') || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(block.error("path", "must start with a slash, and have no spaces"));
            }
            AuthServer::Service {
                backend: BackendKey::of(&service),
                path,
            }
        }
        _ => {
            return Err(block.error(
                WHOLE_BLOCK,
                "needs either url, or service with an optional path",
            ));
        }
    };
    let names = |list: Vec<HeaderName>| list.into_iter().map(|HeaderName(name)| name).collect();
    let auth = ForwardAuth {
        server,
        request_headers: names(block.list("request_headers")?),
        response_headers: names(block.list("response_headers")?),
        response_headers_pattern: None,
        response_cookies: block.list("response_cookies")?,
        skips_verify: block.flag("skip_verify")?,
    };
    block.finish()?;
    Ok(Step::ForwardAuth(auth))
}

fn rewrites(block: &mut Block<'_>, path: Option<&str>) -> Result<Vec<Rewrite>, SettingsError> {
    let mut rewrites = Vec::new();
    let mut prefixes_to_strip = match block.value("strip_prefix") {
        None | Some(Value::Bool(false)) => Vec::new(),
        Some(Value::Bool(true)) => vec![route_prefix(block, "strip_prefix", path)?],
        Some(_) => block.list("strip_prefix")?,
    };
    if let Some(replacement) = block.text("replace_prefix")? {
        if !prefixes_to_strip.is_empty() {
            return Err(block.error("replace_prefix", "cannot be combined with strip_prefix"));
        }
        let prefix = route_prefix(block, "replace_prefix", path)?;
        rewrites.push(Rewrite::ReplacePrefix {
            prefix,
            replacement,
        });
    }
    // Trailing slashes are trimmed from a route's path, so the path `/` yields an empty prefix.
    // Stripping an empty prefix would do nothing, so skip it.
    prefixes_to_strip.retain(|prefix| !prefix.is_empty());
    if !prefixes_to_strip.is_empty() {
        rewrites.push(Rewrite::StripPrefix(prefixes_to_strip));
    }

    if let Some(mut inner) = block.block("rewrite")? {
        let pattern = inner.required("regex")?;
        let replacement = inner.required("replacement")?;
        rewrites.push(Rewrite::ReplaceRegex {
            pattern,
            replacement,
        });
        inner.finish()?;
    }
    if let Some(path) = block.text("replace_path")? {
        rewrites.push(Rewrite::ReplacePath(path));
    }
    if let Some(prefix) = block.text("add_prefix")? {
        rewrites.push(Rewrite::AddPrefix(prefix));
    }
    Ok(rewrites)
}

/// Returns the route's path without trailing slashes. If the route has no path, returns an error
/// that names `key`, the setting that needs one.
fn route_prefix(block: &Block<'_>, key: &str, path: Option<&str>) -> Result<String, SettingsError> {
    match path {
        Some(path) => Ok(path.trim_end_matches('/').to_owned()),
        None => Err(block.error(key, "needs the path of a route")),
    }
}

fn header_edits(mut block: Block<'_>) -> Result<Vec<HeaderEdit>, SettingsError> {
    let mut edits = Vec::new();
    for name in block.list::<String>("remove")? {
        edits.push(header_edit(
            &block,
            "remove",
            HeaderAction::Remove,
            &name,
            "",
        )?);
    }
    for (key, action) in [("set", HeaderAction::Set), ("add", HeaderAction::Add)] {
        for (name, value) in block.pairs(key)? {
            edits.push(header_edit(&block, key, action, name, &value)?);
        }
    }
    block.finish()?;
    Ok(edits)
}

fn header_edit(
    block: &Block<'_>,
    key: &str,
    action: HeaderAction,
    name: &str,
    value: &str,
) -> Result<HeaderEdit, SettingsError> {
    HeaderEdit::new(action, name, value).ok_or_else(|| {
        let reason = format!("cannot change {name:?}, or its value has a control character");
        block.error(key, reason)
    })
}

impl Setting for HeaderName {
    const EXPECTED: &'static str = "the name of a header";

    fn read(value: &Value) -> Option<HeaderName> {
        value
            .as_str()
            .filter(|name| is_token(name))
            .map(str::to_ascii_lowercase)
            .map(HeaderName)
    }
}

impl Setting for User {
    const EXPECTED: &'static str = "a name and a hash, as htpasswd prints them";

    fn read(value: &Value) -> Option<User> {
        User::parse(value.as_str()?)
    }
}

impl Setting for LimitKey {
    const EXPECTED: &'static str = "client, host, route or header:NAME";

    fn read(value: &Value) -> Option<LimitKey> {
        match value.as_str()? {
            "client" => Some(LimitKey::Address(AddressSource::Client)),
            "host" => Some(LimitKey::Host),
            "route" => Some(LimitKey::Route),
            other => {
                let name = other
                    .strip_prefix("header:")
                    .filter(|name| is_token(name))?;
                Some(LimitKey::Header(name.to_ascii_lowercase()))
            }
        }
    }
}
