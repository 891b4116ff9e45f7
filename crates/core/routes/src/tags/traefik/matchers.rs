//! Translates the matchers in a Traefik rule, such as `Host` and `PathPrefix`, into conditions.
//! Unless the router sets `ruleSyntax`, the form of each matcher decides whether it is read as in
//! Traefik 2 or as in Traefik 3. The signs of Traefik 2 are a variable such as `{name}`, and
//! `name=value` in `Query`. A text with such variables is called a template.
//!
//! An invalid matcher makes the whole rule fail. A matcher that Tribune cannot evaluate usually
//! keeps the route and makes it answer 503, so that its requests do not reach a less protected
//! route.
//!
//! Source: Traefik 2.11, "Routers"; Traefik 3.7, "Rules & Priority".

use ipnet::IpNet;
use tribune_balancer_core::limits::parse_network;

use super::names::Protocol;
use super::rule::{Call, Rule};
use crate::model::{
    AddedHeader, AddressSource, Condition, PathMatch, Pattern, Problem, ValueMatch, is_token,
};
use crate::tags::reader::{Reader, invalid, is_host_name, shortened};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    V2,
    V3,
}

/// How much of a request's path a matcher must match.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PathExtent {
    Whole,
    Prefix,
}

/// Returns the stand-in for a matcher that Tribune cannot evaluate. It is the result that lets the
/// rule match: true, or false inside a `!`. A route with such a matcher answers 503 instead of
/// forwarding. It must catch every request that the rule may be meant for, or those requests could
/// reach a less protected route.
fn assume_rule_matches(is_negated: bool) -> Condition {
    if is_negated {
        Condition::NEVER
    } else {
        Condition::ALWAYS
    }
}

fn header_condition(name: &str, value: ValueMatch) -> Condition {
    let name = name.to_ascii_lowercase();
    match AddedHeader::ALL
        .into_iter()
        .find(|header| header.name() == name)
    {
        Some(header) => Condition::AddedHeader { header, value },
        None => Condition::Header { name, value },
    }
}

/// What a variable such as `{name}` matches in a host name: one label.
const HOST_LABEL_REGEX: &str = "[^.]+";
/// What a variable such as `{name}` matches in a path: one segment.
const PATH_SEGMENT_REGEX: &str = "[^/]+";

/// Turns one rule into a condition.
pub(super) struct Translator<'a> {
    pub reader: &'a Reader<'a>,
    /// The full key of the tag that contains the rule, for use in warnings.
    pub option: String,
    pub protocol: Protocol,
    /// The router's `ruleSyntax`, if it sets one.
    pub syntax: Option<Syntax>,
    /// Warnings about parts of the rule that may not do what their author expects.
    pub warnings: Vec<Problem>,
    /// The first matcher in the rule that Tribune cannot evaluate, although Traefik might. Such a
    /// matcher is assumed to have whichever result lets the rule match. The translated condition
    /// may therefore match more requests than the rule does in Traefik.
    pub untested: Option<Problem>,
}

/// Why a matcher cannot be translated into a condition.
enum Failure {
    /// The matcher is not valid in Traefik's rule language, so neither Traefik nor Tribune accepts
    /// the rule that contains it.
    Invalid(Problem),
    /// The matcher may be valid in Traefik, but Tribune cannot evaluate it.
    Unevaluable(Problem),
}

impl Translator<'_> {
    /// # Errors
    /// Fails if the rule has a syntax error or an invalid matcher.
    pub fn translate(&mut self, text: &str) -> Result<Condition, Problem> {
        let rule = Rule::parse(text).map_err(|error| invalid(&self.option, error.to_string()))?;
        let is_negated = false;
        self.condition(&rule, is_negated)
    }

    /// Translates a part of a rule. `is_negated` is true if an odd number of `!` apply to the part.
    fn condition(&mut self, rule: &Rule, is_negated: bool) -> Result<Condition, Problem> {
        match rule {
            Rule::All(parts) => Ok(Condition::all(self.conditions(parts, is_negated)?)),
            Rule::Any(parts) => {
                let parts = self.conditions(parts, is_negated)?;
                let is_always = parts.contains(&Condition::ALWAYS);
                Ok(if is_always {
                    Condition::ALWAYS
                } else {
                    Condition::any(parts)
                })
            }
            Rule::Not(inner) => {
                let inner = self.condition(inner, !is_negated)?;
                Ok(if inner == Condition::NEVER {
                    Condition::ALWAYS
                } else {
                    Condition::Not(Box::new(inner))
                })
            }
            Rule::Call(call) => match self.matcher_condition(call) {
                Ok(condition) => Ok(condition),
                Err(Failure::Invalid(problem)) => Err(problem),
                Err(Failure::Unevaluable(problem)) => {
                    self.untested.get_or_insert(problem);
                    Ok(assume_rule_matches(is_negated))
                }
            },
        }
    }

    fn conditions(&mut self, rules: &[Rule], is_negated: bool) -> Result<Vec<Condition>, Problem> {
        rules
            .iter()
            .map(|rule| self.condition(rule, is_negated))
            .collect()
    }

    /// Translates one matcher with its arguments, such as `Host("example.com")`.
    fn matcher_condition(&mut self, call: &Call) -> Result<Condition, Failure> {
        let Call { matcher, values } = call;
        let lowercase_matcher = matcher.to_ascii_lowercase();
        match (self.protocol, lowercase_matcher.as_str(), values.as_slice()) {
            (_, "clientip", _) => {
                let networks: Option<Vec<_>> =
                    values.iter().map(|text| parse_network(text).ok()).collect();
                let networks = networks.ok_or_else(|| self.needs_error(matcher, "addresses"))?;
                Ok(self.client_ip(networks))
            }
            (Protocol::Http, "host" | "hostheader", _) | (Protocol::Tcp, "hostsni", _) => {
                any_of(values, |host| self.host(host))
            }
            (Protocol::Http, "hostregexp", _) | (Protocol::Tcp, "hostsniregexp", _) => {
                any_of(values, |text| self.host_pattern(text))
            }
            (Protocol::Tcp, "alpn", _) => {
                Err(Failure::Unevaluable(Problem::Unsupported(matcher.clone())))
            }
            (Protocol::Http, "path", _) => {
                any_of(values, |path| self.path(matcher, path, PathExtent::Whole))
            }
            (Protocol::Http, "pathprefix", _) => {
                any_of(values, |path| self.path(matcher, path, PathExtent::Prefix))
            }
            (Protocol::Http, "pathregexp", [regex]) => self.path_pattern(regex),
            (Protocol::Http, "method", _) => any_of(values, |method| {
                Ok(Condition::Method(method.to_ascii_uppercase()))
            }),
            (Protocol::Http, "header" | "headers", [name, value]) if is_token(name) => {
                Ok(header_condition(name, ValueMatch::Exact(value.clone())))
            }
            (Protocol::Http, "headerregexp" | "headersregexp", [name, regex]) if is_token(name) => {
                Ok(header_condition(
                    name,
                    ValueMatch::Regex(self.pattern(regex)?),
                ))
            }
            (Protocol::Http, "query", _) => self.query(matcher, values),
            (Protocol::Http, "queryregexp", [name]) => Ok(Condition::Query {
                name: name.clone(),
                value: ValueMatch::Present,
            }),
            (Protocol::Http, "queryregexp", [name, regex]) => {
                let value = ValueMatch::Regex(self.pattern(regex)?);
                Ok(Condition::Query {
                    name: name.clone(),
                    value,
                })
            }
            _ => {
                let reason =
                    format!("this kind of router has no matcher {matcher} with these values");
                Err(Failure::Invalid(invalid(&self.option, reason)))
            }
        }
    }

    fn client_ip(&mut self, networks: Vec<IpNet>) -> Condition {
        if self.protocol == Protocol::Tcp {
            return Condition::Client(networks);
        }
        let unclear = self.reader.unclear_address(&self.option, &networks);
        self.warnings.extend(unclear);
        match self.reader.default_address() {
            AddressSource::Peer => Condition::Peer(networks),
            _ => Condition::Client(networks),
        }
    }

    fn host(&mut self, host: &str) -> Result<Condition, Failure> {
        // Source for HTTP: Traefik's migration guide for 3.7.7.
        if host == "*" && (self.protocol == Protocol::Tcp || self.syntax != Some(Syntax::V2)) {
            return Ok(Condition::ALWAYS);
        }
        if is_host_name(host) {
            return Ok(Condition::host(host.trim_end_matches('.')));
        }
        if let Some(domain) = host
            .strip_prefix("*.")
            .filter(|domain| is_host_name(domain))
        {
            // In Traefik the `*` stands for exactly one label, which needs an additional test.
            let regex = format!(r"^[^.]+\.{}$", regex::escape(&domain.to_ascii_lowercase()));
            let one_label = Condition::HostRegex(self.pattern(&regex)?);
            return Ok(Condition::all([Condition::host(host), one_label]));
        }
        let reason = format!(
            "{:?} matches nothing; use a host name without a port",
            shortened(host)
        );
        self.warnings.push(invalid(&self.option, reason));
        Ok(Condition::NEVER)
    }

    /// Translates a pattern for the host. In Traefik 2 it is a template, even if it has no
    /// variables. In Traefik 3 it is a regular expression.
    fn host_pattern(&self, text: &str) -> Result<Condition, Failure> {
        let is_version2 = self.is_template(text) || self.syntax == Some(Syntax::V2);
        let regex = if is_version2 {
            format!("(?i)^{}$", self.template_regex(text, HOST_LABEL_REGEX)?)
        } else {
            text.to_owned()
        };
        self.pattern(&regex).map(Condition::HostRegex)
    }

    /// Translates a path or a path prefix. Without variables, Traefik 2 and 3 read it alike, so
    /// only a template needs special handling.
    fn path(&self, matcher: &str, path: &str, extent: PathExtent) -> Result<Condition, Failure> {
        let is_whole = extent == PathExtent::Whole;
        if !path.starts_with('/') {
            return Err(self.needs_error(matcher, "a path that starts with a slash"));
        }
        if self.is_template(path) {
            let end = if is_whole { "$" } else { "" };
            let regex = self.template_regex(path, PATH_SEGMENT_REGEX)?;
            return self.path_pattern(&format!("^{regex}{end}"));
        }
        Ok(if is_whole {
            Condition::path_exact(path)
        } else {
            Condition::path_prefix(path)
        })
    }

    fn path_pattern(&self, regex: &str) -> Result<Condition, Failure> {
        // Traefik matches the decoded path, but Tribune matches the percent-encoded one. A pattern
        // with a space or a non-ASCII character would therefore behave differently.
        if !regex.bytes().all(|byte| byte.is_ascii_graphic()) {
            let reason = "in a pattern for paths, write a space as %20, and escape non-ASCII too";
            return Err(Failure::Unevaluable(invalid(&self.option, reason)));
        }
        Ok(Condition::Path(PathMatch::Regex(self.pattern(regex)?)))
    }

    /// Translates the matcher `Query`. It takes `name=value` pairs in Traefik 2, and a name and a
    /// value as separate arguments in Traefik 3.
    fn query(&self, matcher: &str, values: &[String]) -> Result<Condition, Failure> {
        let has_pairs = values.first().is_some_and(|first| first.contains('='));
        let is_version2 = match self.syntax {
            Some(syntax) => syntax == Syntax::V2,
            None => has_pairs,
        };
        if is_version2 {
            let mut parts = Vec::new();
            for pair in values {
                parts.push(self.query_pair(matcher, pair)?);
            }
            return Ok(Condition::all(parts));
        }

        let (name, value) = match values {
            [name] => (name, ""),
            [name, value] => (name, value.as_str()),
            _ => return Err(self.needs_error(matcher, "a name and a value")),
        };
        Ok(Condition::Query {
            name: name.clone(),
            value: ValueMatch::Exact(value.to_owned()),
        })
    }

    /// Translates one `name=value` argument of the matcher `Query` in the syntax of Traefik 2.
    fn query_pair(&self, matcher: &str, pair: &str) -> Result<Condition, Failure> {
        let Some((name, value)) = pair.split_once('=') else {
            return Err(self.needs_error(matcher, "values such as `name=value`"));
        };
        let value = if value.is_empty() {
            ValueMatch::Present
        } else if self.is_template(value) {
            let regex = format!("^{}$", self.template_regex(value, ".*")?);
            ValueMatch::Regex(self.pattern(&regex)?)
        } else {
            ValueMatch::Exact(value.to_owned())
        };
        Ok(Condition::Query {
            name: name.to_owned(),
            value,
        })
    }

    /// True if `text` contains a variable of Traefik 2, such as `{name}` or `{name:regex}`. Braces
    /// that belong to a regular expression, as in `a{2}` or `\p{L}`, do not count.
    fn is_template(&self, text: &str) -> bool {
        if self.syntax == Some(Syntax::V3) {
            return false;
        }
        text.match_indices('{')
            .any(|(position, _)| starts_variable(text, position))
    }

    /// Converts a template of Traefik 2 to a regular expression. `default_regex` is used for a
    /// variable that has no expression of its own, such as `{name}`.
    fn template_regex(&self, mut text: &str, default_regex: &str) -> Result<String, Failure> {
        let mut regex = String::new();
        while let Some((literal, rest)) = text.split_once('{') {
            let closed = split_at_closing_brace(rest);
            let (variable, after_variable) =
                closed.ok_or_else(|| self.needs_error("{", "a closing brace"))?;
            let inner = variable
                .split_once(':')
                .map_or(default_regex, |(_, inner)| inner);
            regex += &format!("{}(?:{inner})", regex::escape(literal));
            text = after_variable;
        }
        Ok(regex + &regex::escape(text))
    }

    /// Compiles a regular expression from a Traefik rule.
    ///
    /// A failure is `Unevaluable` rather than `Invalid`, because Traefik may accept the expression:
    /// its syntax differs slightly, and Tribune limits the number and size of expressions.
    fn pattern(&self, regex: &str) -> Result<Pattern, Failure> {
        self.reader
            .pattern(&self.option, regex)
            .map_err(Failure::Unevaluable)
    }

    /// Builds the error that says "`matcher` needs `what`".
    fn needs_error(&self, matcher: &str, what: &str) -> Failure {
        Failure::Invalid(invalid(&self.option, format!("{matcher} needs {what}")))
    }
}

/// True if the opening brace at `position` starts a variable such as `{name}`.
fn starts_variable(text: &str, position: usize) -> bool {
    let (before, after) = text.split_at(position);
    let is_escape = [r"\", r"\p", r"\P", r"\x"]
        .iter()
        .any(|end| before.ends_with(end));
    if is_escape {
        return false;
    }
    let after_brace = after.chars().nth(1);
    after_brace.is_some_and(|first| first.is_alphabetic() || "_:".contains(first))
}

/// Splits the text after an opening brace at the matching closing brace, skipping nested pairs.
fn split_at_closing_brace(text: &str) -> Option<(&str, &str)> {
    let mut depth = 1_usize;
    for (position, character) in text.char_indices() {
        match character {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Some((text.get(..position)?, text.get(position + 1..)?));
        }
    }
    None
}

/// Translates each argument of a matcher, and returns the condition that at least one matches.
fn any_of(
    values: &[String],
    mut translate: impl FnMut(&str) -> Result<Condition, Failure>,
) -> Result<Condition, Failure> {
    values
        .iter()
        .map(|value| translate(value))
        .collect::<Result<Vec<_>, _>>()
        .map(Condition::any)
}
