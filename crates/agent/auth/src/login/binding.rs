//! Binding rules: a selector chooses who gets a grant, and claims may fill in its name.
//!
//! Invariant: a claim is data. It is filled in once, and the result must be a plain name.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tribune_ordering::CollectOrdered as _;
use tribune_state::acl::templates::Template;
use tribune_state::acl::{AclKind, BindingDetails, Grant, is_identity_name, is_name};
use tribune_state::filter::{Budget, Filter, Model};

use super::error::{BindError, InvalidSelector, LoginError, RuleError, TemplateError};
use super::method::MethodConfig;
use super::{Method, jwt};

static CLAIMS: Model = Model::new::<Claims>("claims", |name| vec![name]);
const MAPS: &[&str] = &["value", "list"];

/// What selectors and names can use.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Claims {
    pub value: BTreeMap<String, String>,
    pub list: BTreeMap<String, Vec<String>>,
    pub serviceaccount: ServiceAccount,
    /// The paths of the claims that the person may have, but the provider has not sent.
    #[serde(skip)]
    pub unknown: Vec<[String; 2]>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ServiceAccount {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl Claims {
    /// The claims of a JWT that the method names. A null claim is absent. It is unknown if the
    /// JWT may be incomplete, or says that it is elsewhere, as Entra ID does for many groups.
    pub fn mapped(method: &Method, all: &Value, is_complete: bool) -> Result<Claims, LoginError> {
        let find = |name: &str| {
            let found = if name.starts_with('/') {
                all.pointer(name)
            } else {
                all.get(name)
            };
            found.filter(|it| !it.is_null())
        };
        let text = |name: &str, value: &Value| match value {
            Value::Null => Ok(String::new()),
            Value::String(text) => Ok(text.clone()),
            Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
            _ => Err(LoginError::ClaimNotScalar(name.to_owned())),
        };
        let mut claims = Claims::default();
        let MethodConfig {
            claim_mappings,
            list_claim_mappings,
            ..
        } = &method.config;
        for (kind, mappings) in [("value", claim_mappings), ("list", list_claim_mappings)] {
            let is_unknown = |from: &str| {
                let is_elsewhere = all
                    .get("_claim_names")
                    .and_then(|it| it.get(from.trim_start_matches('/')))
                    .is_some();
                find(from).is_none() && (!is_complete || is_elsewhere)
            };
            let unknown = mappings.iter().filter(|(from, _)| is_unknown(from));
            claims
                .unknown
                .extend(unknown.map(|(_, to)| [kind.to_owned(), to.clone()]));
        }
        for (from, to) in claim_mappings {
            let Some(value) = find(from) else { continue };
            claims.value.insert(to.clone(), text(from, value)?);
        }
        for (from, to) in list_claim_mappings {
            let Some(values) = find(from) else { continue };
            let texts = jwt::list(Some(values))
                .iter()
                .map(|value| text(from, value));
            claims
                .list
                .insert(to.clone(), texts.collect::<Result<_, _>>()?);
        }
        Ok(claims)
    }

    /// With an empty value for each absent claim.
    fn completed(&self, method: &Method) -> Claims {
        let mut all = self.clone();
        for name in method.config.claim_mappings.values() {
            all.value.entry(name.clone()).or_default();
        }
        for name in method.config.list_claim_mappings.values() {
            all.list.entry(name.clone()).or_default();
        }
        all
    }

    /// `x in value` sees that a claim is absent. For `value.x` it is empty: an absent key of a map
    /// would pass both `matches` and `!= ""`. Nobody passes a filter about an unknown claim.
    fn pass(&self, method: &Method, filter: &Filter) -> bool {
        let is_unknown = |path: &Vec<String>| {
            self.unknown
                .iter()
                .any(|it| it.iter().zip(path).all(|(one, other)| one == other))
        };
        let all = self.completed(method);
        !filter.selectors(MAPS).iter().any(is_unknown)
            && filter.matches_by_depth(
                |depth| if depth == 1 { self } else { &all },
                &Budget::default(),
            )
    }

    /// An unknown claim must not be filled in as empty: that could be the name of another grant.
    fn lacks_variable_of(&self, template: &str) -> bool {
        let variables = template
            .split("${")
            .skip(1)
            .filter_map(|rest| rest.split_once('}'));
        let mut names = variables.map(|(name, _)| name.trim());
        names.any(|name| self.unknown.iter().any(|path| path.join(".") == name))
    }

    /// Has a valid name for each variable.
    pub fn example(method: &Method) -> Claims {
        let [namespace, name, uid] = ["a"; 3].map(str::to_owned);
        let value = method
            .config
            .claim_mappings
            .values()
            .map(|to| (to.clone(), name.clone()))
            .collect_map();
        Claims {
            value,
            serviceaccount: ServiceAccount {
                namespace,
                name,
                uid,
            },
            ..Claims::default()
        }
    }

    /// Replaces each `${variable}`.
    pub fn fill_in(
        &self,
        method: &Method,
        template: &str,
        form: fn(&str) -> String,
    ) -> Result<String, TemplateError> {
        let values = self.completed(method).value;
        let mut text = String::new();
        let mut rest = template;
        while let Some((before, after)) = rest.split_once("${") {
            let column = template.len() - after.len() + 1;
            let (name, after) = after
                .split_once('}')
                .ok_or(TemplateError::Unclosed { column })?;
            let account =
                Some(&self.serviceaccount).filter(|_| method.details.kind == "kubernetes");
            let value = match name.trim() {
                "auth_method_name" => Some(&method.name),
                "auth_method_type" => Some(&method.details.kind),
                "serviceaccount.namespace" => account.map(|account| &account.namespace),
                "serviceaccount.name" => account.map(|account| &account.name),
                "serviceaccount.uid" => account.map(|account| &account.uid),
                name => name
                    .strip_prefix("value.")
                    .and_then(|name| values.get(name)),
            };
            let value = value.ok_or_else(|| TemplateError::UnknownVariable {
                column,
                name: name.to_owned(),
            })?;
            text = text + before + &form(value);
            rest = after;
        }
        Ok(text + rest)
    }
}

/// # Errors
/// What is wrong with the rule. Source: recording acl/login.
pub fn check_rule(method: &Method, rule: &BindingDetails) -> Result<(), RuleError> {
    if let Some(claim) = selector(rule)?.and_then(|filter| unmapped(method, &filter)) {
        tracing::warn!(
            method = method.name,
            claim,
            "a binding rule matches nobody until its auth method maps the claim of its selector"
        );
    }
    for (field, value) in [("BindType", &rule.bind_type), ("BindName", &rule.bind_name)] {
        if value.is_empty() {
            return Err(RuleError::MissingField(field));
        }
    }
    let example = grant(method, rule, &Claims::example(method), "");
    example.map(drop).map_err(RuleError::Binding)
}

/// What a rule gives to a login; none if it does not concern it.
pub(super) fn bind(
    method: &Method,
    rule: &BindingDetails,
    claims: &Claims,
    datacenter: &str,
) -> Result<Option<Grant>, BindError> {
    let applies = rule.method.eq_ignore_ascii_case(&method.name)
        && !claims.lacks_variable_of(&rule.bind_name)
        && !rule
            .variable
            .as_ref()
            .is_some_and(|name| claims.lacks_variable_of(name))
        && selector(rule)?.is_none_or(|filter| {
            unmapped(method, &filter).is_none() && claims.pass(method, &filter)
        });
    applies
        .then(|| grant(method, rule, claims, datacenter))
        .transpose()
}

fn selector(rule: &BindingDetails) -> Result<Option<Filter>, InvalidSelector> {
    let filter = (!rule.selector.is_empty()).then(|| Filter::new(&rule.selector, &CLAIMS));
    filter.transpose().map_err(InvalidSelector::from)
}

/// A field that the method never fills. With `!=` or `not in`, everybody would match.
fn unmapped(method: &Method, filter: &Filter) -> Option<String> {
    let is_mapped = |path: &Vec<String>| {
        let mappings = match path.first().map(String::as_str) {
            Some("value") => &method.config.claim_mappings,
            Some("list") => &method.config.list_claim_mappings,
            _ => return method.details.kind == "kubernetes",
        };
        path.get(1)
            .is_none_or(|name| mappings.values().any(|to| to == name))
    };
    filter
        .selectors(MAPS)
        .into_iter()
        .find(|path| !is_mapped(path))
        .map(|path| path.join("."))
}

fn grant(
    method: &Method,
    rule: &BindingDetails,
    claims: &Claims,
    datacenter: &str,
) -> Result<Grant, BindError> {
    let kind = rule.bind_type.as_str();
    let name = |template: &str, is_valid: &dyn Fn(&str) -> bool| {
        let name = claims.fill_in(method, template, str::to_ascii_lowercase);
        let bind_type = kind.to_owned();
        match name {
            Ok(name) if is_valid(&name) => Ok(name),
            Ok(_) => Err(BindError::InvalidName {
                bind_type,
                template: template.to_owned(),
            }),
            Err(why) => Err(BindError::Template { bind_type, why }),
        }
    };
    let link = |kind| {
        name(&rule.bind_name, &|name| is_name(kind, name)).map(|name| Grant::Link {
            kind,
            id: String::new(),
            name,
        })
    };
    let datacenter = datacenter.to_owned();
    let datacenters = Vec::new();
    Ok(match kind {
        "templated-policy" => {
            let template = name(&rule.bind_name, &|name| Template::named(name).is_some())?;
            let needs_name = Template::named(&template).is_some_and(|found| found.needs_name);
            let name = needs_name
                .then(|| {
                    name(
                        rule.variable.as_deref().unwrap_or_default(),
                        &is_identity_name,
                    )
                })
                .transpose()?;
            Grant::Template {
                template,
                name,
                datacenters,
            }
        }
        _ if rule.variable.is_some() => return Err(BindError::UnexpectedVariables),
        "service" => Grant::Service {
            name: name(&rule.bind_name, &is_identity_name)?,
            datacenters,
        },
        "node" => Grant::Node {
            name: name(&rule.bind_name, &is_identity_name)?,
            datacenter,
        },
        "role" => link(AclKind::Role)?,
        "policy" => link(AclKind::Policy)?,
        _ => return Err(BindError::UnknownType(kind.to_owned())),
    })
}
