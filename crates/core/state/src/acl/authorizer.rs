//! Decides by the rules of a set of policies. The rule for the exact name wins, then the longest
//! prefix, then the default policy. Prefixes are sorted, and each knows the next shorter one that
//! it begins with, so a decision is a binary search and a few steps up.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_sorted::SortedMap;

use super::rules::{Access, Need, Resource, Rule};

/// The rules of a policy or an identity, and what people call it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, DeserializePositional)]
pub struct NamedRules {
    pub name: Arc<str>,
    pub rules: Arc<[Rule]>,
}

/// Compiled rules.
#[derive(Debug)]
pub struct Authorizer {
    allows_by_default: bool,
    exact: Vec<CompiledRule>,
    prefixes: Vec<CompiledRule>,
}

#[derive(Debug)]
struct CompiledRule {
    rule: Rule,
    source: Arc<str>,
    /// The position of the longest other prefix that this one begins with.
    parent: Option<usize>,
}

impl CompiledRule {
    fn key(&self) -> (Resource, &[u8]) {
        (self.rule.resource, self.rule.name.as_bytes())
    }
}

impl Authorizer {
    pub fn new(policies: &[NamedRules], allows_by_default: bool) -> Authorizer {
        let mut merged = SortedMap::new();
        for NamedRules { name, rules } in policies {
            for rule in rules.iter() {
                let key = (rule.resource, &rule.name, rule.is_prefix);
                let value = (rule.access, name);
                let known = merged.entry(key).or_insert(value);
                *known = value.max(*known);
            }
        }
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
        let mut all = Authorizer {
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
            let parent = all.longest_prefix(rule.need());
            let list = if is_prefix {
                &mut all.prefixes
            } else {
                &mut all.exact
            };
            list.push(CompiledRule {
                rule,
                source: source.clone(),
                parent,
            });
        }
        all
    }

    pub fn allows(&self, need: Need<'_>) -> bool {
        self.grants(self.deciding(need), need)
    }

    /// True if it allows this for at least one name.
    pub fn allows_any(&self, resource: Resource, access: Access) -> bool {
        let need = resource.need(access, "").and_below();
        self.grants(self.matching(need), need)
            || self
                .below(need)
                .any(|found| found.rule.access.includes(access))
    }

    /// The rule that decides, or the one that is missing.
    pub fn reason(&self, need: Need<'_>) -> String {
        match self.deciding(need) {
            Some(CompiledRule { rule, source, .. }) => format!("{source} has the rule {rule}"),
            None if self.allows(need) => "no rule matches, and the default is allow".to_owned(),
            None => format!("no rule matches: add {}", need.rule()),
        }
    }

    /// The fewest rules that allow these uses as far as this authorizer does, and nothing else.
    pub fn narrowed_to(&self, used: &[Rule]) -> Vec<Rule> {
        let inner = used
            .iter()
            .filter(|rule| rule.is_prefix)
            .flat_map(|rule| self.below(rule.need()));
        // Each place has a rule that names it, and the uses of exactly that place.
        let mut places: SortedMap<_, (&Rule, Vec<&Rule>)> = SortedMap::new();
        for rule in used {
            let key = (rule.resource, &rule.name, !rule.is_prefix);
            places.entry(key).or_insert((rule, Vec::new())).1.push(rule);
        }
        for rule in inner.map(|found| &found.rule) {
            let key = (rule.resource, &rule.name, !rule.is_prefix);
            places.entry(key).or_insert((rule, Vec::new()));
        }
        let covers = |outer: &Rule, place: &Rule| {
            outer.resource == place.resource
                && if outer.is_prefix {
                    place.name.starts_with(&outer.name)
                } else {
                    !place.is_prefix && place.name == outer.name
                }
        };
        let mut rules: Vec<Rule> = Vec::new();
        // The places are sorted, so a rule that does not cover one place covers no later one.
        let mut covering_uses: Vec<&Rule> = Vec::new();
        let mut covering_rules: Vec<Rule> = Vec::new();
        for (place, uses) in places.into_values() {
            covering_uses.retain(|rule| covers(rule, place));
            covering_uses.extend(uses);
            covering_rules.retain(|rule| covers(rule, place));
            let is_granted = |access: &Access| {
                let need = Need {
                    access: *access,
                    ..place.need()
                };
                self.grants(self.matching(need), need)
            };
            let wanted = covering_uses.iter().map(|rule| rule.access);
            let access = wanted.filter(is_granted).max().unwrap_or(Access::Deny);
            if access
                != covering_rules
                    .last()
                    .map_or(Access::Deny, |rule| rule.access)
            {
                let rule = Rule {
                    access,
                    ..place.clone()
                };
                covering_rules.push(rule.clone());
                rules.push(rule);
            }
        }
        rules
    }

    /// Its approximate memory.
    pub fn bytes(&self) -> usize {
        let all = self.exact.iter().chain(&self.prefixes);
        all.map(|found| size_of_val(found) + found.rule.name.len())
            .sum()
    }

    fn grants(&self, found: Option<&CompiledRule>, need: Need<'_>) -> bool {
        match found {
            Some(found) => found.rule.access.includes(need.access),
            // Otherwise anybody could make a token. Source: recording random/acl4.
            None => self.allows_by_default && need.resource != Resource::Acl,
        }
    }

    fn deciding(&self, need: Need<'_>) -> Option<&CompiledRule> {
        let found = self.matching(need);
        if !need.is_prefix || !self.grants(found, need) {
            return found;
        }
        self.below(need)
            .find(|inner| !inner.rule.access.includes(need.access))
            .or(found)
    }

    fn matching(&self, need: Need<'_>) -> Option<&CompiledRule> {
        match self
            .exact
            .binary_search_by(|found| found.key().cmp(&(need.resource, need.name)))
        {
            Ok(at) if !need.is_prefix => self.exact.get(at),
            _ => self.prefixes.get(self.longest_prefix(need)?),
        }
    }

    fn longest_prefix(&self, Need { resource, name, .. }: Need<'_>) -> Option<usize> {
        let mut at = self
            .prefixes
            .partition_point(|found| found.key() <= (resource, name))
            .checked_sub(1)?;
        loop {
            let found = self
                .prefixes
                .get(at)
                .filter(|found| found.rule.resource == resource)?;
            if name.starts_with(found.rule.name.as_bytes()) {
                return Some(at);
            }
            at = found.parent?;
        }
    }

    /// The rules whose names begin with that of `need`.
    fn below(&self, Need { resource, name, .. }: Need<'_>) -> impl Iterator<Item = &CompiledRule> {
        [&self.exact, &self.prefixes]
            .into_iter()
            .flat_map(move |list| {
                let from = list
                    .iter()
                    .skip(list.partition_point(|found| found.key() < (resource, name)));
                from.take_while(move |found| {
                    found.key().0 == resource && found.key().1.starts_with(name)
                })
            })
    }
}
