//! The value that a route gives a header: text with Envoy's variables, such as `%HOSTNAME%`.
//!
//! Source: Envoy 1.39 documentation, "Custom request/response headers" and "Access logging".

/// A piece of a value. Each variable has its text, with both percent signs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    Text(String),
    Variable(Variable, String),
    /// Only Envoy fills it in.
    OfEnvoy(String),
    /// No proxy fills it in. Some, such as `%ENVIRONMENT()%`, would let the owner of a service read
    /// the secrets of its callers.
    Unknown(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Variable {
    Address(Endpoint, AddressPart),
    Protocol,
    HostName,
    /// Its format has no other specifiers than `%s` and `%3f`; empty for RFC 3339.
    StartTime(String),
    /// The first of these headers that the request has.
    Header(Vec<String>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// The client, or the one that a trusted proxy names.
    Origin,
    Client,
    Proxy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressPart {
    Whole,
    Ip,
    Port,
}

/// `%%` is one percent sign. Any other that begins no variable stays, as in `a%20b`.
pub fn parse(value: &str) -> Vec<Part> {
    let mut parts = Vec::new();
    let mut text = String::new();
    let mut rest = value;
    while let Some((before, after)) = rest.split_once('%') {
        text += before;
        let Some((inner, after)) = split_variable(after) else {
            text.push('%');
            rest = after.strip_prefix('%').unwrap_or(after);
            continue;
        };
        parts.extend([Part::Text(std::mem::take(&mut text)), part(inner)]);
        rest = after;
    }
    parts.push(Part::Text(text + rest));
    parts.retain(|part| *part != Part::Text(String::new()));
    parts
}

/// What follows a percent sign, if it is `NAME[(ARGUMENT)][:LENGTH]%`, and the text after that.
fn split_variable(text: &str) -> Option<(&str, &str)> {
    let is_of_name = |sign: char| sign.is_ascii_uppercase() || sign.is_ascii_digit() || sign == '_';
    let mut rest = text.trim_start_matches(is_of_name);
    // Two hexadecimal digits are an escape.
    if text.len() - rest.len() < 3 || !text.starts_with(|sign: char| sign.is_ascii_uppercase()) {
        return None;
    }
    if rest.starts_with('(') {
        rest = rest.split_once(')')?.1;
    }
    if let Some(length) = rest.strip_prefix(':') {
        rest = length.trim_start_matches(|sign: char| sign.is_ascii_digit());
    }
    Some((text.strip_suffix(rest)?, rest.strip_prefix('%')?))
}

fn part(inner: &str) -> Part {
    const OF_ENVOY: [&str; 4] = ["DOWNSTREAM_", "UPSTREAM_", "REQ(", "START_TIME("];
    let text = format!("%{inner}%");
    match variable(inner) {
        Some(variable) => Part::Variable(variable, text),
        None if OF_ENVOY.iter().any(|start| inner.starts_with(start)) => Part::OfEnvoy(text),
        None => Part::Unknown(text),
    }
}

fn variable(inner: &str) -> Option<Variable> {
    let argument = |name: &str| {
        inner
            .strip_prefix(name)?
            .strip_prefix('(')?
            .strip_suffix(')')
    };
    if let Some(names) = argument("REQ") {
        return Some(Variable::Header(
            names.split('?').map(str::to_lowercase).collect(),
        ));
    }
    if let Some(format) = argument("START_TIME") {
        let is_known = !format.replace("%s", "").replace("%3f", "").contains('%');
        return is_known.then(|| Variable::StartTime(format.to_owned()));
    }
    let endpoints = [
        ("DOWNSTREAM_REMOTE_", Endpoint::Origin),
        ("DOWNSTREAM_DIRECT_REMOTE_", Endpoint::Client),
        ("DOWNSTREAM_LOCAL_", Endpoint::Proxy),
    ];
    let address = endpoints
        .into_iter()
        .find_map(|(start, end)| Some((end, inner.strip_prefix(start)?)));
    Some(match (inner, address) {
        ("PROTOCOL", _) => Variable::Protocol,
        ("HOSTNAME", _) => Variable::HostName,
        ("START_TIME", _) => Variable::StartTime(String::new()),
        (_, Some((end, "ADDRESS"))) => Variable::Address(end, AddressPart::Whole),
        (_, Some((end, "ADDRESS_WITHOUT_PORT"))) => Variable::Address(end, AddressPart::Ip),
        (_, Some((end, "PORT"))) => Variable::Address(end, AddressPart::Port),
        _ => return None,
    })
}

/// The value as Envoy must get it.
pub fn for_envoy(value: &str) -> String {
    let written = |part| match part {
        Part::Text(text) | Part::Unknown(text) => text.replace('%', "%%"),
        Part::Variable(_, text) | Part::OfEnvoy(text) => text,
    };
    parse(value).into_iter().map(written).collect()
}
