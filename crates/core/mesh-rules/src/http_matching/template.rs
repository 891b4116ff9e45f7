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
    /// A variable that Tribune does not support. Proxies leave it in the header as plain text. It
    /// is deliberately not passed to Envoy as a variable, because the owner of a service could then
    /// use `%ENVIRONMENT()%` to read the secrets of the service's callers.
    Unknown(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Variable {
    Address(Endpoint, AddressPart),
    Protocol,
    HostName,
    /// The time when the request started, with its format. An empty format means RFC 3339. The
    /// built-in proxy supports only the specifiers `%s` and `%3f`. A variable with any other
    /// specifier works only in Envoy.
    StartTime(String),
    /// The value of the first of these headers that is present in the request.
    Header(Vec<String>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// The address of the client that first sent the request. If the request came through a trusted
    /// proxy, this is the client address which that proxy reports. Otherwise, it is the remote
    /// address of the connection.
    Origin,
    /// The direct client, which may be another proxy.
    Client,
    /// The local address on which this proxy accepted the client's connection.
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
    while let Some((before, after_percent)) = rest.split_once('%') {
        text += before;
        let Some((inner, after_variable)) = split_variable(after_percent) else {
            text.push('%');
            rest = after_percent.strip_prefix('%').unwrap_or(after_percent);
            continue;
        };
        parts.push(Part::Text(std::mem::take(&mut text)));
        parts.push(classify(inner));
        rest = after_variable;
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
    let name_length = text.len() - rest.len();
    // A name needs three characters, so that a URL escape such as `%C3` is not taken for a
    // variable.
    if name_length < 3 || !text.starts_with(|c: char| c.is_ascii_uppercase()) {
        return None;
    }
    if rest.starts_with('(') {
        let (_argument, after_argument) = rest.split_once(')')?;
        rest = after_argument;
    }
    if let Some(length) = rest.strip_prefix(':') {
        rest = length.trim_start_matches(|c: char| c.is_ascii_digit());
    }
    let inner = text.strip_suffix(rest)?;
    let after_variable = rest.strip_prefix('%')?;
    Some((inner, after_variable))
}

/// Parses one variable in a header value, such as `%HOSTNAME%`. `inner` is the text between the
/// percent signs. The result says whether the variable works in both Tribune's built-in proxy and
/// Envoy, only in Envoy, or in neither.
fn classify(inner: &str) -> Part {
    const ENVOY_PREFIXES: [&str; 4] = ["DOWNSTREAM_", "UPSTREAM_", "REQ(", "START_TIME("];
    let text = format!("%{inner}%");
    match variable(inner) {
        Some(variable) => Part::Variable(variable, text),
        None if ENVOY_PREFIXES.iter().any(|start| inner.starts_with(start)) => Part::OfEnvoy(text),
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

    match inner {
        "PROTOCOL" => Some(Variable::Protocol),
        "HOSTNAME" => Some(Variable::HostName),
        "START_TIME" => Some(Variable::StartTime(String::new())),
        _ => address_variable(inner),
    }
}

/// Parses a variable such as `DOWNSTREAM_LOCAL_PORT`, which names an endpoint and then a part of
/// its address.
fn address_variable(inner: &str) -> Option<Variable> {
    let endpoints = [
        ("DOWNSTREAM_REMOTE_", Endpoint::Origin),
        ("DOWNSTREAM_DIRECT_REMOTE_", Endpoint::Client),
        ("DOWNSTREAM_LOCAL_", Endpoint::Proxy),
    ];
    let (prefix, endpoint) = endpoints
        .into_iter()
        .find(|(prefix, _)| inner.starts_with(*prefix))?;
    let part = match inner.strip_prefix(prefix)? {
        "ADDRESS" => AddressPart::Whole,
        "ADDRESS_WITHOUT_PORT" => AddressPart::Ip,
        "PORT" => AddressPart::Port,
        _ => return None,
    };
    Some(Variable::Address(endpoint, part))
}

/// Returns `ARGUMENT` if `variable` has the form `name(ARGUMENT)`.
fn argument_of<'a>(variable: &'a str, name: &str) -> Option<&'a str> {
    variable
        .strip_prefix(name)?
        .strip_prefix('(')?
        .strip_suffix(')')
}

/// Escapes a header value for Envoy. Variables that Tribune supports, such as `%HOSTNAME%`, stay as
/// they are. All other percent signs are doubled, so that Envoy treats them as text.
pub fn for_envoy(value: &str) -> String {
    let escape = |part| match part {
        Part::Text(text) | Part::Unknown(text) => text.replace('%', "%%"),
        Part::Variable(_, text) | Part::OfEnvoy(text) => text,
    };
    parse(value).into_iter().map(escape).collect()
}
