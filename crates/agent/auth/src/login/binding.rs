//! Binding rules. A rule's selector chooses which logins get its grant, and the name of the grant
//! is a template into which claims are substituted.
//!
//! A *claim* is a fact about the user from the identity provider, and a *grant* is a role, policy
//! or identity that the login's token gets. An auth method *maps* the provider's claims to the
//! names that rules use, such as `value.email`. A claim without a value is one of three kinds:
//! - *Unmapped*: the auth method does not map it. A selector that uses it matches nobody.
//! - *Unknown*: it was not sent, but the user may have it. A rule that uses it does not apply.
//! - *Absent*: the user does not have it. It reads as empty.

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

/// Describes the fields of `Claims` to the parser of selectors. The closure gives a field's path in
/// the serialised claims, which is just its name.
static CLAIMS: Model = Model::new::<Claims>("claims", |field| vec![field]);
/// The fields of `Claims` that are maps, whose keys a selector can refer to.
const MAPS: &[&str] = &["value", "list"];

/// The facts about a login that the selectors and name templates of binding rules can refer to.
///
/// Invariant: a claim is only data. It is substituted once, and the result must be a plain name.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Claims {
    /// The claims that have a single value, by their mapped names.
    pub value: BTreeMap<String, String>,
    /// The claims that have a list of values, by their mapped names.
    pub list: BTreeMap<String, Vec<String>>,
    /// Set only for a login from Kubernetes.
    pub serviceaccount: ServiceAccount,
    /// The claims that are missing from this login, although the user may have them. This happens
    /// if the OIDC userinfo request has failed, or if the JWT says that a claim must be fetched
    /// separately. Each claim is given by its path in a selector, such as `["list", "groups"]`.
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
    /// Extracts the claims of a JWT that the method's `ClaimMappings` and `ListClaimMappings` list.
    ///
    /// A missing or null claim is added to `unknown` if `has_all_claims` is false, or if the JWT
    /// says that it must be fetched separately, as Entra ID does for a user with many groups.
    pub fn mapped(
        method: &Method,
        jwt_claims: &Value,
        has_all_claims: bool,
    ) -> Result<Claims, LoginError> {
        let mut claims = Claims {
            unknown: unknown_claims(&method.config, jwt_claims, has_all_claims),
            ..Claims::default()
        };
        let MethodConfig {
            claim_mappings,
            list_claim_mappings,
            ..
        } = &method.config;

        for (claim_name, mapped_name) in claim_mappings {
            let Some(value) = find_claim(jwt_claims, claim_name) else {
                continue;
            };
            claims
                .value
                .insert(mapped_name.clone(), claim_to_string(claim_name, value)?);
        }
        for (claim_name, mapped_name) in list_claim_mappings {
            let Some(values) = find_claim(jwt_claims, claim_name) else {
                continue;
            };
            let strings = jwt::list(Some(values))
                .iter()
                .map(|value| claim_to_string(claim_name, value))
                .collect::<Result<_, _>>()?;
            claims.list.insert(mapped_name.clone(), strings);
        }
        Ok(claims)
    }

    /// Returns a copy in which every mapped claim that is absent has an empty value.
    fn with_absent_as_empty(&self, method: &Method) -> Claims {
        let mut filled = self.clone();
        for name in method.config.claim_mappings.values() {
            filled.value.entry(name.clone()).or_default();
        }
        for name in method.config.list_claim_mappings.values() {
            filled.list.entry(name.clone()).or_default();
        }
        filled
    }

    /// Returns true if these claims match a binding rule's selector, such as `value.team == "ops"`.
    ///
    /// A claim that is missing from the login normally reads as empty, so that a user without a
    /// team does not match `value.team != ""`. But the login's claims may be incomplete, for
    /// example because the OIDC userinfo request has failed. The user may then have a missing claim
    /// after all, so a selector that uses that claim does not match.
    fn matches_selector(&self, method: &Method, filter: &Filter) -> bool {
        let paths = filter.selectors(MAPS);
        if paths.iter().any(|path| self.covers_unknown_claim(path)) {
            return false;
        }
        let filled = self.with_absent_as_empty(method);
        // `filled` is a copy of the user's claims in which missing claims have been added with
        // empty values. That suits a selector that compares a value, such as `value.team != ""`.
        // But `team in value` tests whether the claim exists, so it must see the original claims.
        // Such a test is recognised by its field path, `value`, which has only one segment.
        filter.matches_by_depth(
            |path_length| {
                let tests_whole_map = path_length == 1;
                if tests_whole_map { self } else { &filled }
            },
            &Budget::default(),
        )
    }

    /// Returns true if `path`, such as `list.groups`, refers to a claim that the user may have but
    /// that the identity provider has not sent. A path to the whole map of such a claim, such as
    /// `list`, counts too.
    fn covers_unknown_claim(&self, path: &[String]) -> bool {
        self.unknown
            .iter()
            .any(|unknown| unknown.starts_with(path) || path.starts_with(unknown.as_slice()))
    }

    /// Returns true if the name template uses a claim that the user may have, but that the identity
    /// provider has not sent. Substituting an empty string would be unsafe, because the result
    /// could name a different role, policy or identity.
    fn template_uses_unknown_claim(&self, template: &str) -> bool {
        let variables = template
            .split("${")
            .skip(1)
            .filter_map(|rest| rest.split_once('}'));
        let mut names = variables.map(|(name, _)| name.trim());
        names.any(|name| self.unknown.iter().any(|path| path.join(".") == name))
    }

    /// Returns sample claims for validating the name template of a binding rule. Every variable
    /// that a template can use is set to `a`, which is a valid name.
    pub fn example(method: &Method) -> Claims {
        const NAME: &str = "a";
        let value = method
            .config
            .claim_mappings
            .values()
            .map(|mapped_name| (mapped_name.clone(), NAME.to_owned()))
            .collect_map();
        Claims {
            value,
            serviceaccount: ServiceAccount {
                namespace: NAME.to_owned(),
                name: NAME.to_owned(),
                uid: NAME.to_owned(),
            },
            ..Claims::default()
        }
    }

    /// Replaces each `${variable}` in the template by its value, converted by `convert`.
    pub fn fill_in(
        &self,
        method: &Method,
        template: &str,
        convert: fn(&str) -> String,
    ) -> Result<String, TemplateError> {
        let values = self.with_absent_as_empty(method).value;
        let is_kubernetes = method.details.kind == "kubernetes";
        let account = &self.serviceaccount;

        let mut text = String::new();
        let mut rest = template;
        while let Some((before, after)) = rest.split_once("${") {
            let column = template.len() - after.len() + 1;
            let (name, after_variable) = after
                .split_once('}')
                .ok_or(TemplateError::Unclosed { column })?;
            let value = match name.trim() {
                "auth_method_name" => Some(&method.name),
                "auth_method_type" => Some(&method.details.kind),
                "serviceaccount.namespace" if is_kubernetes => Some(&account.namespace),
                "serviceaccount.name" if is_kubernetes => Some(&account.name),
                "serviceaccount.uid" if is_kubernetes => Some(&account.uid),
                name => name
                    .strip_prefix("value.")
                    .and_then(|name| values.get(name)),
            };
            let value = value.ok_or_else(|| TemplateError::UnknownVariable {
                column,
                name: name.to_owned(),
            })?;
            text.push_str(before);
            text.push_str(&convert(value));
            rest = after_variable;
        }
        Ok(text + rest)
    }
}

/// Returns the claims that the auth method uses, but whose values for this user are unknown. A
/// claim that the JWT lacks is unknown if `has_all_claims` is false, or if the JWT says that the
/// claim must be fetched separately. Each claim is named as in a binding rule, for example
/// `["list", "groups"]` for `list.groups`.
fn unknown_claims(
    config: &MethodConfig,
    jwt_claims: &Value,
    has_all_claims: bool,
) -> Vec<[String; 2]> {
    let mut unknown = Vec::new();
    for (kind, mappings) in [
        ("value", &config.claim_mappings),
        ("list", &config.list_claim_mappings),
    ] {
        for (claim_name, mapped_name) in mappings {
            let is_missing = find_claim(jwt_claims, claim_name).is_none();
            if is_missing && (!has_all_claims || is_distributed_claim(jwt_claims, claim_name)) {
                unknown.push([kind.to_owned(), mapped_name.clone()]);
            }
        }
    }
    unknown
}

/// Looks up a claim by its name, or by a JSON pointer if `name` starts with a slash. A null claim
/// counts as absent.
fn find_claim<'a>(jwt_claims: &'a Value, name: &str) -> Option<&'a Value> {
    let claim = if name.starts_with('/') {
        jwt_claims.pointer(name)
    } else {
        jwt_claims.get(name)
    };
    claim.filter(|claim| !claim.is_null())
}

/// Returns true if the JWT lists the claim in `_claim_names`, as one to be fetched separately.
fn is_distributed_claim(jwt_claims: &Value, name: &str) -> bool {
    jwt_claims
        .get("_claim_names")
        .and_then(|names| names.get(name.trim_start_matches('/')))
        .is_some()
}

fn claim_to_string(name: &str, value: &Value) -> Result<String, LoginError> {
    match value {
        Value::Null => Ok(String::new()),
        Value::String(text) => Ok(text.clone()),
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
        _ => Err(LoginError::ClaimNotScalar(name.to_owned())),
    }
}

/// Validates a binding rule before it is stored.
///
/// # Errors
/// If the selector, the bind type or the bind name is invalid.
///
/// Source: Consul's responses, in the test recording `acl/login`.
pub fn check_rule(method: &Method, rule: &BindingDetails) -> Result<(), RuleError> {
    if let Some(filter) = selector(rule)?
        && let Some(claim) = unmapped_field(method, &filter)
    {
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
    let no_datacenter = "";
    grant(method, rule, &Claims::example(method), no_datacenter).map_err(RuleError::Binding)?;
    Ok(())
}

/// Returns what a binding rule grants to a login, or `None` if the rule does not apply to it.
pub(super) fn bind(
    method: &Method,
    rule: &BindingDetails,
    claims: &Claims,
    datacenter: &str,
) -> Result<Option<Grant>, BindError> {
    if !rule.method.eq_ignore_ascii_case(&method.name) {
        return Ok(None);
    }
    if claims.template_uses_unknown_claim(&rule.bind_name) {
        return Ok(None);
    }
    if let Some(template) = &rule.variable
        && claims.template_uses_unknown_claim(template)
    {
        return Ok(None);
    }
    if let Some(filter) = selector(rule)? {
        let matches =
            unmapped_field(method, &filter).is_none() && claims.matches_selector(method, &filter);
        if !matches {
            return Ok(None);
        }
    }
    grant(method, rule, claims, datacenter).map(Some)
}

/// Parses the selector of a rule. Returns `None` if it is empty, and so matches every login.
fn selector(rule: &BindingDetails) -> Result<Option<Filter>, InvalidSelector> {
    if rule.selector.is_empty() {
        return Ok(None);
    }
    Ok(Some(Filter::new(&rule.selector, &CLAIMS)?))
}

/// Finds a field in a selector that the auth method never sets. Such a selector must not be
/// evaluated, because with `!=` or `not in` it would match every login.
fn unmapped_field(method: &Method, filter: &Filter) -> Option<String> {
    filter
        .selectors(MAPS)
        .into_iter()
        .find(|path| !is_mapped(method, path))
        .map(|path| path.join("."))
}

/// Returns true if logins through this auth method can provide the field at `path`, such as
/// `value.email`, which a binding rule's selector refers to.
fn is_mapped(method: &Method, path: &[String]) -> bool {
    let mappings = match path.first().map(String::as_str) {
        Some("value") => &method.config.claim_mappings,
        Some("list") => &method.config.list_claim_mappings,
        _ => return method.details.kind == "kubernetes",
    };
    path.get(1)
        .is_none_or(|name| mappings.values().any(|mapped_name| mapped_name == name))
}

/// Builds the grant of a binding rule, with the claims substituted into its names.
fn grant(
    method: &Method,
    rule: &BindingDetails,
    claims: &Claims,
    datacenter: &str,
) -> Result<Grant, BindError> {
    let identity_name = |template| bound_name(method, rule, claims, template, &is_identity_name);
    if rule.bind_type == "templated-policy" {
        return template_grant(method, rule, claims);
    }
    if rule.variable.is_some() {
        return Err(BindError::UnexpectedVariables);
    }
    match rule.bind_type.as_str() {
        "service" => Ok(Grant::Service {
            name: identity_name(&rule.bind_name)?,
            datacenters: Vec::new(),
        }),
        "node" => Ok(Grant::Node {
            name: identity_name(&rule.bind_name)?,
            datacenter: datacenter.to_owned(),
        }),
        "role" => link_grant(method, rule, claims, AclKind::Role),
        "policy" => link_grant(method, rule, claims, AclKind::Policy),
        other => Err(BindError::UnknownType(other.to_owned())),
    }
}

/// Builds the grant of the policy template that a rule's `bind_name` names. If that template takes
/// a parameter, such as the name of a service, the rule's `variable` supplies it.
fn template_grant(
    method: &Method,
    rule: &BindingDetails,
    claims: &Claims,
) -> Result<Grant, BindError> {
    let is_known = |name: &str| Template::named(name).is_some();
    let policy = bound_name(method, rule, claims, &rule.bind_name, &is_known)?;
    let needs_name = Template::named(&policy).is_some_and(|found| found.needs_name);
    let name = if needs_name {
        let variable = rule.variable.as_deref().unwrap_or_default();
        Some(bound_name(
            method,
            rule,
            claims,
            variable,
            &is_identity_name,
        )?)
    } else {
        None
    };
    Ok(Grant::Template {
        template: policy,
        name,
        datacenters: Vec::new(),
    })
}

/// Builds the link to a role or policy that a binding rule gives to a login's token. The link
/// refers to its target by name, not by id.
fn link_grant(
    method: &Method,
    rule: &BindingDetails,
    claims: &Claims,
    kind: AclKind,
) -> Result<Grant, BindError> {
    let is_valid = |name: &str| is_name(kind, name);
    Ok(Grant::Link {
        kind,
        id: String::new(),
        name: bound_name(method, rule, claims, &rule.bind_name, &is_valid)?,
    })
}

/// Substitutes the claims, in lower case, into a name template, and validates the result.
fn bound_name(
    method: &Method,
    rule: &BindingDetails,
    claims: &Claims,
    template: &str,
    is_valid: &dyn Fn(&str) -> bool,
) -> Result<String, BindError> {
    match claims.fill_in(method, template, str::to_ascii_lowercase) {
        Ok(name) if is_valid(&name) => Ok(name),
        Ok(_) => Err(BindError::InvalidName {
            bind_type: rule.bind_type.clone(),
            template: template.to_owned(),
        }),
        Err(error) => Err(BindError::Template {
            bind_type: rule.bind_type.clone(),
            error,
        }),
    }
}
