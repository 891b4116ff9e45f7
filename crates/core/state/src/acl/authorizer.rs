//! Decides whether a set of policies allows an access. A rule for the exact name wins, then the
//! rule with the longest matching prefix, then the default policy. Prefix rules are sorted, and
//! each points to the longest other prefix that it starts with. A decision is therefore a binary
//! search followed by a few steps along those pointers.
//!
//! A `Need` is a requested access to one name, or to all names with a prefix. The rules *below* a
//! prefix are those whose names start with it. A *scope* is the name or prefix that a rule is for.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_sorted::SortedMap;

use super::rules::{Access, Need, Resource, Rule};

/// The rules of one policy or identity, with a name that identifies it in explanations.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, DeserializePositional)]
pub struct NamedRules {
    pub name: Arc<str>,
    pub rules: Arc<[Rule]>,
}

/// The rules of several policies, merged and sorted for fast decisions.
#[derive(Debug)]
pub struct Authorizer {
    allows_by_default: bool,
    exact: Vec<CompiledRule>,
    prefixes: Vec<CompiledRule>,
}

#[derive(Debug)]
struct CompiledRule {
    rule: Rule,
    /// The name of the policy or identity that the rule comes from.
    source: Arc<str>,
    /// The position in `prefixes` of the longest other prefix that this rule's name starts with. If
    /// a prefix rule does not match a requested name, the search for a matching rule continues
    /// there.
    parent: Option<usize>,
}

impl CompiledRule {
    fn key(&self) -> (Resource, &[u8]) {
        (self.rule.resource, self.rule.name.as_bytes())
    }
}

/// The name of a resource, such as a KV key, or a prefix of such names. `narrowed_to` builds a
/// policy that allows only what a token has used, and decides for each `Scope` whether that policy
/// needs a rule for it.
struct Scope<'a> {
    /// A resource type, with a name or prefix. The field `access` of this `Rule` is ignored.
    pattern: &'a Rule,
    /// The accesses that a token has made to exactly the name or prefix in `pattern`. Each is
    /// stored as the ACL rule that would allow it.
    uses: Vec<&'a Rule>,
}

impl<'a> Scope<'a> {
    fn unused(pattern: &'a Rule) -> Scope<'a> {
        Scope {
            pattern,
            uses: Vec::new(),
        }
    }
}

/// Whether a scope is a prefix or one exact name. A prefix sorts first, because it covers the name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Extent {
    Prefix,
    Exact,
}

/// The names and prefixes for which a generated ACL policy may need rules. They are sorted so that
/// `app/` comes before `app/db`, because whether `app/db` needs a rule depends on what it inherits
/// from `app/`.
type Scopes<'a> = SortedMap<(Resource, &'a String, Extent), Scope<'a>>;

impl Authorizer {
    pub fn new(policies: &[NamedRules], allows_by_default: bool) -> Authorizer {
        let mut merged = merge_rules(policies);
        add_implied_rules(&mut merged);

        // The rules are added in sorted order, so the shorter prefixes of a rule's name have
        // already been added when `longest_prefix` looks for its parent.
        let mut authorizer = Authorizer {
            allows_by_default,
            exact: Vec::new(),
            prefixes: Vec::new(),
        };
        for ((resource, name, is_prefix), (access, source)) in merged {
            let rule = Rule {
                resource,
                is_prefix,
                name: name.clone(),
                access,
            };
            let parent = authorizer.longest_prefix(rule.need());
            let list = if is_prefix {
                &mut authorizer.prefixes
            } else {
                &mut authorizer.exact
            };
            list.push(CompiledRule {
                rule,
                source: source.clone(),
                parent,
            });
        }
        authorizer
    }

    pub fn allows(&self, need: Need<'_>) -> bool {
        self.rule_allows(self.deciding_rule(need), need)
    }

    /// True if this access is allowed for at least one name of the resource.
    pub fn allows_any(&self, resource: Resource, access: Access) -> bool {
        // The empty prefix covers every name of the resource.
        let every_name = resource.need(access, "").and_below();
        self.rule_allows(self.matching_rule(every_name), every_name)
            || self
                .rules_below(every_name)
                .any(|compiled| compiled.rule.access.includes(access))
    }

    /// Explains a decision by naming the rule that made it, or the rule that is missing.
    pub fn reason(&self, need: Need<'_>) -> String {
        match self.deciding_rule(need) {
            Some(CompiledRule { rule, source, .. }) => format!("{source} has the rule {rule}"),
            None if self.allows(need) => "no rule matches, and the default is allow".to_owned(),
            None => format!("no rule matches: add {}", need.rule()),
        }
    }

    /// Returns a minimal policy for a token that has used the permissions in `used`, each given as
    /// the rule that would grant it. Any part of `used` that this authorizer denies stays denied in
    /// the result. The result assumes that the default policy is deny.
    ///
    /// For example, the token has read the prefix `app/` and the key `app/db`, and a current rule
    /// denies `app/secret`. The scopes are visited in sorted order:
    ///
    /// 1. `app/` needs read but inherits deny, so it gets a rule.
    /// 2. `app/db` needs read and inherits that from `app/`, so it gets none.
    /// 3. `app/secret` must stay denied but inherits read, so it gets a deny rule.
    pub fn narrowed_to(&self, used: &[Rule]) -> Vec<Rule> {
        let scopes = self.scopes_of(used);

        let mut rules: Vec<Rule> = Vec::new();
        // The loop visits names and prefixes in sorted order. These two lists hold what applies to
        // the current name, as `app/` applies to `app/db`: the permissions that the token has used,
        // and the rules generated so far. Names with the same prefix are adjacent, so an item can
        // be dropped at the first name to which it does not apply.
        let mut covering_uses: Vec<&Rule> = Vec::new();
        let mut covering_rules: Vec<Rule> = Vec::new();
        for Scope { pattern, uses } in scopes.into_values() {
            covering_uses.retain(|rule| covers(rule, pattern));
            covering_uses.extend(uses);
            covering_rules.retain(|rule| covers(rule, pattern));

            let access = self.highest_allowed_use(pattern, &covering_uses);
            let inherited = covering_rules
                .last()
                .map_or(Access::Deny, |rule| rule.access);
            // A name inherits the access of the longest prefix rule that matches it, so it needs a
            // rule of its own only for a different access.
            if access != inherited {
                let rule = Rule {
                    access,
                    ..pattern.clone()
                };
                covering_rules.push(rule.clone());
                rules.push(rule);
            }
        }
        rules
    }

    /// Chooses the access to grant on one name or prefix, given by `pattern`, in a policy that
    /// allows only what a token has used. `uses` lists the token's past accesses there. Returns the
    /// highest of them that the current policies still allow, or `Deny` if they allow none. The
    /// accesses are read, list and write, in rising order.
    ///
    /// For a prefix, only the rule that matches the prefix itself is checked. So `app/` can be
    /// allowed even though another rule denies `app/secret`.
    fn highest_allowed_use(&self, pattern: &Rule, uses: &[&Rule]) -> Access {
        let is_allowed = |access: &Access| {
            let need = Need {
                access: *access,
                ..pattern.need()
            };
            self.rule_allows(self.matching_rule(need), need)
        };
        let allowed = uses.iter().map(|rule| rule.access).filter(is_allowed);
        // Take the highest access that the token has used and is still allowed. `Access::Deny`
        // sorts above the other values, but cannot be in `allowed`, because a used access is a
        // read, a list or a write.
        allowed.max().unwrap_or(Access::Deny)
    }

    /// Collects the names and prefixes that may need a rule in a minimal policy for the permissions
    /// in `used`.
    fn scopes_of<'a>(&'a self, used: &'a [Rule]) -> Scopes<'a> {
        let mut scopes: Scopes<'a> = SortedMap::new();
        for rule in used {
            let key = scope_key(rule);
            let scope = scopes.entry(key).or_insert(Scope::unused(rule));
            scope.uses.push(rule);
        }
        // Add the names of the current rules below each used prefix, because the new policy must
        // not allow more than they do. If `app/secret` is denied now, a new rule that allows `app/`
        // needs an exception for it.
        for prefix in used.iter().filter(|rule| rule.is_prefix) {
            for CompiledRule { rule, .. } in self.rules_below(prefix.need()) {
                let key = scope_key(rule);
                scopes.entry(key).or_insert(Scope::unused(rule));
            }
        }
        scopes
    }

    /// The approximate memory that the compiled rules use, in bytes.
    pub fn bytes(&self) -> usize {
        let rules = self.exact.iter().chain(&self.prefixes);
        rules
            .map(|compiled| size_of_val(compiled) + compiled.rule.name.len())
            .sum()
    }

    /// True if the rule `compiled` allows `need`. Without a rule, the default policy decides.
    fn rule_allows(&self, compiled: Option<&CompiledRule>, need: Need<'_>) -> bool {
        match compiled {
            Some(compiled) => compiled.rule.access.includes(need.access),
            // A default policy of "allow" never covers ACLs, or anybody could create a token.
            // Source: Consul's behaviour, as recorded in transcripts/random/acl4.
            None => self.allows_by_default && need.resource != Resource::Acl,
        }
    }

    /// Returns the rule that allows or denies the requested permission `need`. For one name, that
    /// is its `matching_rule`. A request for a whole prefix is also denied by any rule below that
    /// prefix that allows too little.
    fn deciding_rule(&self, need: Need<'_>) -> Option<&CompiledRule> {
        let matching = self.matching_rule(need);
        if !need.is_prefix || !self.rule_allows(matching, need) {
            return matching;
        }
        self.rules_below(need)
            .find(|inner| !inner.rule.access.includes(need.access))
            .or(matching)
    }

    /// Returns the rule for the exact name in `need`, or else the rule with the longest matching
    /// prefix. If `need` asks for access to a whole prefix, rules for exact names are ignored.
    fn matching_rule(&self, need: Need<'_>) -> Option<&CompiledRule> {
        let exact_match = self
            .exact
            .binary_search_by(|compiled| compiled.key().cmp(&(need.resource, need.name)));
        match exact_match {
            Ok(position) if !need.is_prefix => self.exact.get(position),
            _ => self.prefixes.get(self.longest_prefix(need)?),
        }
    }

    /// Returns the position in `prefixes` of the longest prefix that the name starts with.
    fn longest_prefix(&self, Need { resource, name, .. }: Need<'_>) -> Option<usize> {
        // Start at the last prefix that does not sort after the name. Any prefix of the name is
        // either that one, or is reached from it through `parent`.
        let mut position = self
            .prefixes
            .partition_point(|compiled| compiled.key() <= (resource, name))
            .checked_sub(1)?;
        loop {
            let compiled = self.prefixes.get(position)?;
            if compiled.rule.resource != resource {
                return None;
            }
            if name.starts_with(compiled.rule.name.as_bytes()) {
                return Some(position);
            }
            position = compiled.parent?;
        }
    }

    /// Returns the rules for `name`, and for every longer name that starts with `name`. The result
    /// has both exact rules and prefix rules, but only those for the resource type `resource`.
    fn rules_below(
        &self,
        Need { resource, name, .. }: Need<'_>,
    ) -> impl Iterator<Item = &CompiledRule> {
        [&self.exact, &self.prefixes]
            .into_iter()
            .flat_map(move |list| {
                let start = list.partition_point(|compiled| compiled.key() < (resource, name));
                list.iter().skip(start).take_while(move |compiled| {
                    compiled.rule.resource == resource
                        && compiled.rule.name.as_bytes().starts_with(name)
                })
            })
    }
}

/// Maps a rule's resource, its name and whether that is a prefix, to the access that the rule gives
/// and the name of the policy that it comes from. Exact and prefix rules end up in separate lists,
/// so their order relative to each other does not matter.
type MergedRules<'a> = SortedMap<(Resource, &'a String, bool), (Access, &'a Arc<str>)>;

/// Merges the rules of all policies. If several rules have the same resource and name, `Deny` wins,
/// and otherwise the one that allows most. That is the order of `Access`: `Read`, `List`, `Write`,
/// `Deny`.
fn merge_rules(policies: &[NamedRules]) -> MergedRules<'_> {
    let mut merged = SortedMap::new();
    for NamedRules { name, rules } in policies {
        for rule in rules.iter() {
            let key = (rule.resource, &rule.name, rule.is_prefix);
            let candidate = (rule.access, name);
            let winner = merged.entry(key).or_insert(candidate);
            *winner = candidate.max(*winner);
        }
    }
    merged
}

/// Extends an operator rule to mesh and peering, and a service rule to the service's intentions,
/// unless those have explicit rules.
fn add_implied_rules(merged: &mut MergedRules<'_>) {
    for ((resource, name, is_prefix), (access, source)) in merged.clone() {
        let (implied, access): (&[Resource], _) = match resource {
            Resource::Operator => (&[Resource::Mesh, Resource::Peering], access),
            Resource::Service if access == Access::Deny => (&[Resource::Intention], access),
            Resource::Service => (&[Resource::Intention], Access::Read),
            _ => continue,
        };
        for resource in implied {
            merged
                .entry((*resource, name, is_prefix))
                .or_insert((access, source));
        }
    }
}

/// Returns a key that sorts rules by resource, then by name, and then a prefix before an exact
/// name.
fn scope_key(rule: &Rule) -> (Resource, &String, Extent) {
    let extent = if rule.is_prefix {
        Extent::Prefix
    } else {
        Extent::Exact
    };
    (rule.resource, &rule.name, extent)
}

/// True if the rule `outer` applies to every name that `scope` applies to.
fn covers(outer: &Rule, scope: &Rule) -> bool {
    if outer.resource != scope.resource {
        return false;
    }
    if outer.is_prefix {
        scope.name.starts_with(&outer.name)
    } else {
        !scope.is_prefix && scope.name == outer.name
    }
}
