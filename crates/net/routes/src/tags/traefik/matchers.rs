//! What the matchers of a rule mean. Unless a router names its syntax, each matcher is read in the
//! version that its form belongs to.
//!
//! Source: Traefik 2.11, "Routers"; Traefik 3.7, "Rules & Priority".

use tribune_balancer_core::limits::parse_network;

use super::names::Protocol;
use super::rule::{Call, Rule};
use crate::model::{Condition, PathMatch, Pattern, Problem, ValueMatch, is_token};
use crate::tags::reader::{Reader, invalid, is_host_name, shortened};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    V2,
    V3,
}

/// Turns one rule into a condition.
pub(super) struct Translator<'a> {
    pub reader: &'a Reader<'a>,
    /// The key of the rule's tag.
    pub option: String,
    pub protocol: Protocol,
    pub syntax: Option<Syntax>,
    /// Parts that match nothing, as in Traefik.
    pub oddities: Vec<Problem>,
    /// A part that Traefik may be able to test, and we are not. The condition then matches at least
    /// the requests that the rule matches.
    pub untested: Option<Problem>,
}

/// Why a matcher has no condition.
enum Failure {
    /// Traefik refuses the rule too.
    Invalid(Problem),
    Untested(Problem),
}

impl Translator<'_> {
    /// # Errors
    /// If the rule has no meaning.
    pub fn translate(&mut self, text: &str) -> Result<Condition, Problem> {
        let rule = Rule::parse(text).map_err(|error| invalid(&self.option, error.to_string()))?;
        self.condition(&rule, false)
    }

    fn condition(&mut self, rule: &Rule, is_negated: bool) -> Result<Condition, Problem> {
        let mut each = |parts: &[Rule]| -> Result<Vec<Condition>, Problem> {
            parts
                .iter()
                .map(|part| self.condition(part, is_negated))
                .collect()
        };
        match rule {
            Rule::All(parts) => Ok(Condition::all(each(parts)?)),
            Rule::Any(parts) => {
                let parts = each(parts)?;
                let is_always = parts.contains(&Condition::ALWAYS);
                Ok(if is_always {
                    Condition::ALWAYS
                } else {
                    Condition::any(parts)
                })
            }
            Rule::Not(inner) => Ok(match self.condition(inner, !is_negated)? {
                never if never == NEVER => Condition::ALWAYS,
                inner => Condition::Not(Box::new(inner)),
            }),
            Rule::Call(call) => match self.call(call) {
                Ok(condition) => Ok(condition),
                Err(Failure::Invalid(problem)) => Err(problem),
                Err(Failure::Untested(problem)) => {
                    self.untested.get_or_insert(problem);
                    Ok(if is_negated { NEVER } else { Condition::ALWAYS })
                }
            },
        }
    }

    fn call(&mut self, Call { matcher, values }: &Call) -> Result<Condition, Failure> {
        let name = matcher.to_ascii_lowercase();
        match (self.protocol, name.as_str(), values.as_slice()) {
            (_, "clientip", _) => {
                let all: Option<_> = values.iter().map(|text| parse_network(text).ok()).collect();
                all.map(Condition::Client)
                    .ok_or_else(|| self.needs(matcher, "addresses"))
            }
            (Protocol::Http, "host" | "hostheader", _) | (Protocol::Tcp, "hostsni", _) => {
                any_of(values, |host| self.host(host))
            }
            (Protocol::Http, "hostregexp", _) | (Protocol::Tcp, "hostsniregexp", _) => {
                any_of(values, |text| self.host_pattern(text))
            }
            (Protocol::Tcp, "alpn", _) => {
                Err(Failure::Untested(Problem::Unsupported(matcher.clone())))
            }
            (Protocol::Http, "path", _) => any_of(values, |path| self.path(matcher, path, true)),
            (Protocol::Http, "pathprefix", _) => {
                any_of(values, |path| self.path(matcher, path, false))
            }
            (Protocol::Http, "pathregexp", [regex]) => self.path_pattern(regex),
            (Protocol::Http, "method", _) => any_of(values, |method| {
                Ok(Condition::Method(method.to_ascii_uppercase()))
            }),
            (Protocol::Http, "header" | "headers", [name, value]) if is_token(name) => {
                let value = ValueMatch::Exact(value.clone());
                Ok(Condition::Header {
                    name: name.to_ascii_lowercase(),
                    value,
                })
            }
            (Protocol::Http, "headerregexp" | "headersregexp", [name, regex]) if is_token(name) => {
                let value = ValueMatch::Regex(self.pattern(regex)?);
                Ok(Condition::Header {
                    name: name.to_ascii_lowercase(),
                    value,
                })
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

    fn host(&mut self, host: &str) -> Result<Condition, Failure> {
        if host == "*" && self.protocol == Protocol::Tcp {
            return Ok(Condition::ALWAYS);
        }
        if is_host_name(host) {
            return Ok(Condition::host(host.trim_end_matches('.')));
        }
        if let Some(domain) = host
            .strip_prefix("*.")
            .filter(|domain| is_host_name(domain))
        {
            // Here, the star stands for one label.
            let regex = format!(r"^[^.]+\.{}$", regex::escape(&domain.to_ascii_lowercase()));
            let one_label = Condition::HostRegex(self.pattern(&regex)?);
            return Ok(Condition::all([Condition::host(host), one_label]));
        }
        let reason = format!(
            "{:?} matches nothing; use a host name without a port",
            shortened(host)
        );
        self.oddities.push(invalid(&self.option, reason));
        Ok(NEVER)
    }

    fn host_pattern(&self, text: &str) -> Result<Condition, Failure> {
        let regex = if self.is_template(text) || self.syntax == Some(Syntax::V2) {
            format!("(?i)^{}$", self.template(text, "[^.]+")?)
        } else {
            text.to_owned()
        };
        self.pattern(&regex).map(Condition::HostRegex)
    }

    fn path(&self, matcher: &str, path: &str, is_exact: bool) -> Result<Condition, Failure> {
        if !path.starts_with('/') {
            return Err(self.needs(matcher, "a path that starts with a slash"));
        }
        if self.is_template(path) {
            let end = if is_exact { "$" } else { "" };
            return self.path_pattern(&format!("^{}{end}", self.template(path, "[^/]+")?));
        }
        Ok(if is_exact {
            Condition::path_exact(path)
        } else {
            Condition::path_prefix(path)
        })
    }

    fn path_pattern(&self, regex: &str) -> Result<Condition, Failure> {
        // Traefik tests the decoded path, and we test the one with escapes.
        if !regex.bytes().all(|byte| byte.is_ascii_graphic()) {
            let reason = "in a pattern for paths, write a space as %20, and escape non-ASCII too";
            return Err(Failure::Untested(invalid(&self.option, reason)));
        }
        Ok(Condition::Path(PathMatch::Regex(self.pattern(regex)?)))
    }

    fn query(&self, matcher: &str, values: &[String]) -> Result<Condition, Failure> {
        let has_pairs = values.first().is_some_and(|first| first.contains('='));
        let exact = |name: &str, value: &str| Condition::Query {
            name: name.to_owned(),
            value: ValueMatch::Exact(value.to_owned()),
        };
        let pair = |text: &String| match text.split_once('=') {
            None => Err(self.needs(matcher, "values such as `name=value`")),
            Some((name, "")) => Ok(Condition::Query {
                name: name.to_owned(),
                value: ValueMatch::Present,
            }),
            Some((name, value)) if self.is_template(value) => {
                let pattern = self.pattern(&format!("^{}$", self.template(value, ".*")?))?;
                Ok(Condition::Query {
                    name: name.to_owned(),
                    value: ValueMatch::Regex(pattern),
                })
            }
            Some((name, value)) => Ok(exact(name, value)),
        };
        match values {
            _ if self.syntax.map_or(has_pairs, |syntax| syntax == Syntax::V2) => values
                .iter()
                .map(pair)
                .collect::<Result<Vec<_>, _>>()
                .map(Condition::all),
            [name] => Ok(exact(name, "")),
            [name, value] => Ok(exact(name, value)),
            _ => Err(self.needs(matcher, "a name and a value")),
        }
    }

    /// True if it has `{name}` or `{name:regex}`, and not only `a{2}` or `\p{L}`.
    fn is_template(&self, text: &str) -> bool {
        let starts_variable = |(position, _)| {
            let (before, after) = text.split_at(position);
            let is_escape = [r"\", r"\p", r"\P", r"\x"]
                .iter()
                .any(|end| before.ends_with(end));
            let first = after.chars().nth(1);
            !is_escape && first.is_some_and(|first| first.is_alphabetic() || "_:".contains(first))
        };
        self.syntax != Some(Syntax::V3) && text.match_indices('{').any(starts_variable)
    }

    /// The regular expression for a template. `usual` is for a variable without one.
    fn template(&self, mut text: &str, usual: &str) -> Result<String, Failure> {
        let mut regex = String::new();
        while let Some((literal, rest)) = text.split_once('{') {
            let mut depth = 1_usize;
            let closes = |letter: char| {
                depth = depth + usize::from(letter == '{') - usize::from(letter == '}');
                depth == 0
            };
            let found = rest.split_once(closes);
            let (variable, rest) = found.ok_or_else(|| self.needs("{", "a closing brace"))?;
            let inner = variable.split_once(':').map_or(usual, |(_, inner)| inner);
            regex += &format!("{}(?:{inner})", regex::escape(literal));
            text = rest;
        }
        Ok(regex + &regex::escape(text))
    }

    fn pattern(&self, regex: &str) -> Result<Pattern, Failure> {
        self.reader
            .pattern(&self.option, regex)
            .map_err(Failure::Untested)
    }

    fn needs(&self, matcher: &str, what: &str) -> Failure {
        Failure::Invalid(invalid(&self.option, format!("{matcher} needs {what}")))
    }
}

fn any_of(
    values: &[String],
    mut each: impl FnMut(&str) -> Result<Condition, Failure>,
) -> Result<Condition, Failure> {
    values
        .iter()
        .map(|value| each(value))
        .collect::<Result<Vec<_>, _>>()
        .map(Condition::any)
}

const NEVER: Condition = Condition::Any(Vec::new());
