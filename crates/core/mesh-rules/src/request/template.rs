//! Parses the values that routes set in headers: text with Envoy's variables, such as `%HOSTNAME%`.
//!
//! Source: Envoy 1.39 documentation, "Custom request/response headers" and "Access logging".

/// A piece of a header value. Each variable keeps its original text, including both percent signs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    Text(String),
    Variable(Variable, String),
    /// A variable that Envoy substitutes, but the built-in proxy does not.
    OfEnvoy(String),
    /// A variable that no proxy substitutes. If proxies did substitute variables such as
    /// `%ENVIRONMENT()%`, the owner of a service could use them to read the secrets of its callers.
    Unknown(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Variable {
    Address(Endpoint, AddressPart),
    Protocol,
    HostName,
    /// The time when the request started, with a format that uses no specifiers other than `%s` and
    /// `%3f`. An empty format means RFC 3339.
    StartTime(String),
    /// The value of the first of these headers that is present in the request.
    Header(Vec<String>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// The original client: the address that a trusted proxy reports, or else the direct client.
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

/// Splits a header value into text and variables. `%%` stands for one percent sign. Any other
/// percent sign that does not start a variable is kept as text, as in `a%20b`.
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
        parts.push(Part::Text(std::mem::take(&mut text)));
        parts.push(part(inner));
        rest = after;
    }
    parts.push(Part::Text(text + rest));
    parts.retain(|part| *part != Part::Text(String::new()));
    parts
}

/// Parses the `text` after a percent sign. If it starts with `NAME[(ARGUMENT)][:LENGTH]%`, returns
/// the variable without its percent signs, and the text that follows it.
fn split_variable(text: &str) -> Option<(&str, &str)> {
    let is_name_char = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
    let mut rest = text.trim_start_matches(is_name_char);
    // A name needs three characters, so that a URL escape such as `%C3` is not taken for a
    // variable.
    if text.len() - rest.len() < 3 || !text.starts_with(|c: char| c.is_ascii_uppercase()) {
        return None;
    }
    if rest.starts_with('(') {
        rest = rest.split_once(')')?.1;
    }
    if let Some(length) = rest.strip_prefix(':') {
        rest = length.trim_start_matches(|c: char| c.is_ascii_digit());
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
    if let Some(names) = argument_of(inner, "REQ") {
        return Some(Variable::Header(
            names.split('?').map(str::to_lowercase).collect(),
        ));
    }
    if let Some(format) = argument_of(inner, "START_TIME") {
        let is_known = !format.replace("%s", "").replace("%3f", "").contains('%');
        if !is_known {
            return None;
        }
        return Some(Variable::StartTime(format.to_owned()));
    }

    let endpoints = [
        ("DOWNSTREAM_REMOTE_", Endpoint::Origin),
        ("DOWNSTREAM_DIRECT_REMOTE_", Endpoint::Client),
        ("DOWNSTREAM_LOCAL_", Endpoint::Proxy),
    ];
    let address = endpoints
        .into_iter()
        .find_map(|(prefix, endpoint)| Some((endpoint, inner.strip_prefix(prefix)?)));
    Some(match (inner, address) {
        ("PROTOCOL", _) => Variable::Protocol,
        ("HOSTNAME", _) => Variable::HostName,
        ("START_TIME", _) => Variable::StartTime(String::new()),
        (_, Some((endpoint, "ADDRESS"))) => Variable::Address(endpoint, AddressPart::Whole),
        (_, Some((endpoint, "ADDRESS_WITHOUT_PORT"))) => {
            Variable::Address(endpoint, AddressPart::Ip)
        }
        (_, Some((endpoint, "PORT"))) => Variable::Address(endpoint, AddressPart::Port),
        _ => return None,
    })
}

/// Returns `ARGUMENT` if `variable` has the form `name(ARGUMENT)`.
fn argument_of<'a>(variable: &'a str, name: &str) -> Option<&'a str> {
    variable
        .strip_prefix(name)?
        .strip_prefix('(')?
        .strip_suffix(')')
}

/// Escapes a header value for Envoy, so that Envoy substitutes only the variables known here.
pub fn for_envoy(value: &str) -> String {
    let written = |part| match part {
        Part::Text(text) | Part::Unknown(text) => text.replace('%', "%%"),
        Part::Variable(_, text) | Part::OfEnvoy(text) => text,
    };
    parse(value).into_iter().map(written).collect()
}
