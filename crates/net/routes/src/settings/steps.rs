//! Reads the steps of a route or of a named middleware. Their order is fixed, whatever the order of
//! the keys: addresses, the redirect, limits, authentication, rewrites, and headers.

use std::time::Duration;

use serde_json::Value;
use tribune_sorted::SortedMap;

use super::block::{Block, Setting, SettingsError};
use crate::model::{
    AuthServer, BackendKey, BasicAuth, ForwardAuth, HeaderAction, HeaderEdit, InFlightLimit,
    LimitKey, RateLimit, Redirect, RedirectStatus, RedirectTarget, Rewrite, Step, User, is_token,
};

/// The name of a header, in lower case.
struct HeaderName(String);

pub(super) fn read_named(
    top: &mut Block<'_>,
    https_port: Option<u16>,
) -> Result<SortedMap<String, Vec<Step>>, SettingsError> {
    let mut named = SortedMap::new();
    let Some(mut all) = top.block("middlewares")? else {
        return Ok(named);
    };
    for name in all.keys() {
        let mut block = all
            .block(name)?
            .ok_or_else(|| all.error(name, "must be a block"))?;
        named.insert(name.to_owned(), read(&mut block, None, https_port)?);
        block.finish()?;
    }
    Ok(named)
}

/// `path` is the route's path, if it has one.
pub(super) fn read(
    block: &mut Block<'_>,
    path: Option<&str>,
    https_port: Option<u16>,
) -> Result<Vec<Step>, SettingsError> {
    let mut steps = Vec::new();
    // An empty list allows nobody.
    if block.value("allow").is_some() {
        steps.push(Step::Allow(block.list("allow")?));
    }
    let denied = block.list("deny")?;
    steps.extend((!denied.is_empty()).then_some(Step::Deny(denied)));
    if block.flag("redirect_to_https")? {
        let port = https_port.ok_or_else(|| block.error("redirect_to_https", "needs listen_https"));
        let target = RedirectTarget::Https { port: port? };
        steps.push(Step::Redirect(Redirect {
            target,
            status: RedirectStatus::Permanent,
        }));
    }
    steps.extend(block.block("rate_limit")?.map(rate_limit).transpose()?);
    steps.extend(block.optional("max_in_flight")?.map(|requests_max| {
        Step::InFlightLimit(InFlightLimit {
            requests_max,
            per: LimitKey::Route,
        })
    }));
    steps.extend(
        block
            .optional("max_body_bytes")?
            .map(|bytes_max| Step::BodyLimit { bytes_max }),
    );
    steps.extend(block.block("basic_auth")?.map(basic_auth).transpose()?);
    steps.extend(block.block("forward_auth")?.map(forward_auth).transpose()?);
    steps.extend(rewrites(block, path)?.into_iter().map(Step::Rewrite));
    steps.extend(
        block
            .block("request_headers")?
            .map(edits)
            .transpose()?
            .map(Step::RequestHeaders),
    );
    let response = block.block("response_headers")?.map(edits).transpose()?;
    steps.extend(response.map(Step::ResponseHeaders));
    Ok(steps)
}

fn rate_limit(mut block: Block<'_>) -> Result<Step, SettingsError> {
    let requests = block.required("requests")?;
    let limit = RateLimit {
        requests,
        period: block.optional("period")?.unwrap_or(Duration::from_secs(1)),
        burst: block.optional("burst")?.unwrap_or(requests),
        per: block.optional("per")?.unwrap_or(LimitKey::Client),
    };
    block.finish().map(|()| Step::RateLimit(limit))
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
    let no_users = block.error("", "needs users or users_file");
    block.finish()?;
    if auth.users.is_empty() && auth.users_file.is_none() {
        Err(no_users)
    } else {
        Ok(Step::BasicAuth(auth))
    }
}

fn forward_auth(mut block: Block<'_>) -> Result<Step, SettingsError> {
    let server = match (
        block.text("url")?,
        block.text("service")?,
        block.text("path")?,
    ) {
        (Some(url), None, None) => block
            .check_url("url", &url)
            .map(|()| AuthServer::Url(url))?,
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
        _ => return Err(block.error("", "needs either url, or service with an optional path")),
    };
    let names = |list: Vec<HeaderName>| list.into_iter().map(|HeaderName(name)| name).collect();
    let auth = ForwardAuth {
        server,
        request_headers: names(block.list("request_headers")?),
        response_headers: names(block.list("response_headers")?),
        response_headers_pattern: None,
        skips_verify: block.flag("skip_verify")?,
    };
    block.finish().map(|()| Step::ForwardAuth(auth))
}

fn rewrites(block: &mut Block<'_>, path: Option<&str>) -> Result<Vec<Rewrite>, SettingsError> {
    let own_path = |block: &Block<'_>, key| {
        let path = path.map(|path| path.trim_end_matches('/').to_owned());
        path.ok_or_else(|| block.error(key, "needs the path of a route"))
    };
    let mut rewrites = Vec::new();
    let stripped = match block.value("strip_prefix") {
        None | Some(Value::Bool(false)) => Vec::new(),
        Some(Value::Bool(true)) => vec![own_path(block, "strip_prefix")?],
        Some(_) => block.list("strip_prefix")?,
    };
    if let Some(replacement) = block.text("replace_prefix")? {
        if !stripped.is_empty() {
            return Err(block.error("replace_prefix", "cannot be combined with strip_prefix"));
        }
        let prefix = own_path(block, "replace_prefix")?;
        rewrites.push(Rewrite::ReplacePrefix {
            prefix,
            replacement,
        });
    }
    // The path `/` leaves nothing to strip.
    let stripped: Vec<_> = stripped
        .into_iter()
        .filter(|prefix| !prefix.is_empty())
        .collect();
    rewrites.extend((!stripped.is_empty()).then_some(Rewrite::StripPrefix(stripped)));
    if let Some(mut inner) = block.block("rewrite")? {
        let pattern = inner.required("regex")?;
        let replacement = inner.required("replacement")?;
        rewrites.push(Rewrite::ReplaceRegex {
            pattern,
            replacement,
        });
        inner.finish()?;
    }
    rewrites.extend(block.text("replace_path")?.map(Rewrite::ReplacePath));
    rewrites.extend(block.text("add_prefix")?.map(Rewrite::AddPrefix));
    Ok(rewrites)
}

fn edits(mut block: Block<'_>) -> Result<Vec<HeaderEdit>, SettingsError> {
    let mut edits = Vec::new();
    let mut push = |block: &Block<'_>, key: &str, action, name: &str, value: &str| {
        let reason = || format!("cannot change {name:?}, or its value has a control character");
        edits.push(HeaderEdit::new(action, name, value).ok_or_else(|| block.error(key, reason()))?);
        Ok::<(), SettingsError>(())
    };
    for name in block.list::<String>("remove")? {
        push(&block, "remove", HeaderAction::Remove, &name, "")?;
    }
    for (key, action) in [("set", HeaderAction::Set), ("add", HeaderAction::Add)] {
        for (name, value) in block.pairs(key)? {
            push(&block, key, action, name, &value)?;
        }
    }
    block.finish().map(|()| edits)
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
            "client" => Some(LimitKey::Client),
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
