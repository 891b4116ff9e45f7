//! Answers the RPC `ACL.GetPolicy` with all rules of a token, in the form of Consul before 1.4.
//!
//! An agent older than 1.11 calls this after it starts, until it notices that the servers are
//! newer. The legacy form has only prefix rules. A rule for an exact name therefore becomes a
//! prefix rule, and each prefix that is one byte longer gets a rule that restores the access that
//! it would have without the exact rule. For example, a rule for exactly `web` becomes one for
//! the prefix `web`, and the prefixes `weba`, `webb` and so on undo it for longer names.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};
use tribune_ordering::Order as _;
use tribune_state::Permissions;
use tribune_state::acl::{Access, Authorizer, Denial, NamedRules, Resource, TokenRules};

use crate::msgpack::RawBytes;
use crate::{Reply, RpcError};

/// The most exact-name rules that a token may have to be converted to the ACL format of Consul
/// before 1.4, which has only prefix rules. An exact rule becomes a prefix rule for its name, plus
/// 256 rules that undo it for longer names, one for each possible next byte. These rules together
/// take about 10 KiB.
const EXACT_RULES_MAX: usize = 256;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RulesReply {
    e_tag: String,
    /// The base policy that the Consul agent applies when no rule in `policy` matches. `policy`
    /// covers every name of each resource that the legacy format knows. That format has no rule for
    /// managing ACLs, so this is `manage` if the token may manage ACLs, and `deny` otherwise.
    parent: &'static str,
    policy: LegacyPolicy,
    #[serde(rename = "TTL")]
    ttl_ns: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct LegacyPolicy {
    #[serde(rename = "ID")]
    id: String,
    keyring: String,
    operator: String,
    agents: Vec<PrefixRule>,
    events: Vec<PrefixRule>,
    keys: Vec<PrefixRule>,
    nodes: Vec<PrefixRule>,
    prepared_queries: Vec<PrefixRule>,
    services: Vec<PrefixRule>,
    sessions: Vec<PrefixRule>,
}

/// Builds the reply to the RPC `ACL.GetPolicy`, with which an old Consul agent asks for the rules
/// of a token. `ttl` tells that agent how long it may cache the rules.
///
/// # Errors
/// Fails if access control is off, or if the token has more than `EXACT_RULES_MAX` rules for exact
/// names, which would make the reply too large.
pub fn reply(permissions: &Permissions, ttl: Duration) -> Result<Reply, RpcError> {
    let verdicts = Verdicts::new(permissions.rules().ok_or(Denial::Disabled)?)?;
    let id = format!("{:016x}", permissions.fingerprint());
    let access_to = |resource| highest_access(&verdicts.by_all_rules, resource, b"").to_string();
    let policy = LegacyPolicy {
        id: id.clone(),
        keyring: access_to(Resource::Keyring),
        operator: access_to(Resource::Operator),
        agents: verdicts.rules(Resource::Agent),
        events: verdicts.rules(Resource::Event),
        keys: verdicts.rules(Resource::Key),
        nodes: verdicts.rules(Resource::Node),
        prepared_queries: verdicts.rules(Resource::Query),
        services: verdicts.rules(Resource::Service),
        sessions: verdicts.rules(Resource::Session),
    };
    let ttl_ns = u64::try_from(ttl.as_nanos()).unwrap_or_default();
    let parent = if permissions.allows(Resource::Acl.write("")) {
        "manage"
    } else {
        "deny"
    };
    Reply::of(&RulesReply {
        e_tag: id,
        parent,
        policy,
        ttl_ns,
    })
}

/// Decides which access each prefix gets when a token's ACL policies are converted to the format of
/// Consul before 1.4, which has only prefix rules.
struct Verdicts<'a> {
    policies: &'a [NamedRules],
    /// Evaluates both the exact and the prefix rules of the token. It is used for a name such as
    /// `web` that has an exact rule, because `by_prefixes` would miss that rule.
    by_all_rules: Authorizer,
    /// Evaluates only the token's prefix rules. It decides the access for the names that start with
    /// a given prefix. The token's exact rules are left out, because an exact rule for `web` must
    /// not apply to a longer name such as `weba`.
    by_prefixes: Authorizer,
}

impl<'a> Verdicts<'a> {
    fn new(token: &'a TokenRules) -> Result<Verdicts<'a>, RpcError> {
        let rules = token.policies.iter().flat_map(|policy| policy.rules.iter());
        if rules.filter(|rule| !rule.is_prefix).count() > EXACT_RULES_MAX {
            return Err(RpcError::failed(format!(
                "this token has more than {EXACT_RULES_MAX} rules for single names, and the agent \
                 has just started: try again in 30 seconds"
            )));
        }

        let prefix_policies: Vec<_> = token.policies.iter().map(only_prefix_rules).collect();
        Ok(Verdicts {
            policies: &token.policies,
            by_all_rules: Authorizer::new(&token.policies, token.allows_by_default),
            by_prefixes: Authorizer::new(&prefix_policies, token.allows_by_default),
        })
    }

    /// Converts the token's rules for one kind of resource to prefix rules, sorted by prefix.
    fn rules(&self, resource: Resource) -> Vec<PrefixRule> {
        // The empty prefix matches every name, so its rule states the default access.
        let mut prefixes = vec![Vec::new()];
        let mut exact_names = HashSet::new();
        let token_rules = self.policies.iter().flat_map(|policy| policy.rules.iter());
        for rule in token_rules.filter(|rule| rule.resource == resource) {
            let name = rule.name.as_bytes();
            prefixes.push(name.to_vec());
            if rule.is_prefix {
                continue;
            }
            let is_new = exact_names.insert(name);
            if is_new {
                let one_byte_longer = (0..=u8::MAX).map(|byte| [name, &[byte]].concat());
                prefixes.extend(one_byte_longer);
            }
        }
        prefixes.order();
        prefixes.dedup();

        let mut rules = Vec::with_capacity(prefixes.len());
        for prefix in prefixes {
            // Legacy ACLs have only prefix rules, so a rule for exactly `web` becomes a rule for
            // the prefix `web`. To keep that rule from applying to longer names, the code above has
            // added the prefixes `weba`, `webb` and so on. Their access must come from the original
            // prefix rules alone, without the rule for exactly `web`.
            let authorizer = if exact_names.contains(prefix.as_slice()) {
                &self.by_all_rules
            } else {
                &self.by_prefixes
            };
            let access = highest_access(authorizer, resource, &prefix);
            let intentions = if resource == Resource::Service {
                Some(highest_access(authorizer, Resource::Intention, &prefix))
            } else {
                None
            };
            rules.push(PrefixRule {
                resource,
                prefix: prefix.into(),
                access,
                intentions,
            });
        }
        rules
    }
}

fn only_prefix_rules(policy: &NamedRules) -> NamedRules {
    NamedRules {
        name: policy.name.clone(),
        rules: policy
            .rules
            .iter()
            .filter(|rule| rule.is_prefix)
            .cloned()
            .collect(),
    }
}

/// Returns the highest level of access that `authorizer` grants to `name`.
fn highest_access(authorizer: &Authorizer, resource: Resource, name: &[u8]) -> Access {
    for access in [Access::Write, Access::List, Access::Read] {
        // The `list` level exists only for keys.
        if access == Access::List && resource != Resource::Key {
            continue;
        }
        if authorizer.allows(resource.need(access, name)) {
            return access;
        }
    }
    Access::Deny
}

/// One rule in the legacy form: the access to all names that begin with `prefix`.
struct PrefixRule {
    resource: Resource,
    prefix: Bytes,
    access: Access,
    /// The access to the intentions of these services. `None` for other kinds of resources.
    intentions: Option<Access>,
}

impl Serialize for PrefixRule {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let name_field = match self.resource {
            Resource::Agent | Resource::Session => "Node",
            Resource::Event => "Event",
            Resource::Node | Resource::Service => "Name",
            _ => "Prefix",
        };
        let mut fields = serializer.serialize_map(None)?;
        fields.serialize_entry(name_field, &RawBytes(&self.prefix))?;
        fields.serialize_entry("Policy", &self.access.to_string())?;
        if let Some(intentions) = self.intentions {
            fields.serialize_entry("Intentions", &intentions.to_string())?;
        }
        fields.end()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tribune_state::acl::Rule;

    use super::*;

    fn any_rule() -> impl Strategy<Value = Rule> {
        let access =
            prop::sample::select(&[Access::Read, Access::List, Access::Write, Access::Deny]);
        ("[ab]{0,2}", any::<bool>(), access).prop_map(|(name, is_prefix, access)| Rule {
            resource: Resource::Key,
            is_prefix,
            name,
            access,
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn the_longest_prefix_has_the_verdict_of_the_servers(
            rules in prop::collection::vec(any_rule(), 0..6),
            allows_by_default: bool,
            names in prop::collection::vec("[abé]{0,3}", 8),
        ) {
            let policies = vec![NamedRules { name: "test".into(), rules: rules.into() }];
            let token = TokenRules { policies, ..TokenRules::none(allows_by_default) };
            let verdicts = Verdicts::new(&token).unwrap();
            let sent = verdicts.rules(Resource::Key);
            for name in names.iter().map(String::as_bytes) {
                let longest = sent.iter().rfind(|rule| name.starts_with(&rule.prefix)).unwrap();
                let expected = highest_access(&verdicts.by_all_rules, Resource::Key, name);
                prop_assert_eq!(longest.access, expected);
            }
        }
    }
}
