//! The load balancer's setting `allowed_hosts`, which limits the hosts for which a service may
//! declare routes in its tags. It maps service names to host patterns, and the key `*` stands for
//! all services. With `"*" = ["*.example.org"]` and `shop = ["pay.example.org"]`, any service may
//! use `a.example.org`, but `pay.example.org` is reserved for `shop`.

use serde_json::Value;
use tribune_balancer_core::matcher::host;
use tribune_sorted::SortedMap;

use super::block::{Block, SettingsError};
use crate::model::Condition;

const KEY: &str = "allowed_hosts";

/// Says which hosts each service may declare routes for in its tags. Hosts are given as patterns: a
/// host name, a wildcard such as `*.example.org`, or `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedHosts {
    /// The host patterns that are allowed for individual services, keyed by the service name in
    /// lower case.
    by_service: SortedMap<String, Vec<String>>,
    /// The host patterns that all services may use. The setting `allowed_hosts` lists them under
    /// the key `*`.
    shared: Vec<String>,
    /// The host patterns that are set aside for one service, although they lie within a wider
    /// pattern that is open to all services. For example, `*.example.org` may be open to all, while
    /// only the service `shop` may declare routes for `pay.example.org`.
    reserved: Vec<String>,
}

/// Whether a service may declare routes for all, some or none of the hosts that a pattern such as
/// `*.example.org` matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    Whole,
    Part,
    Nothing,
}

impl AllowedHosts {
    /// Returns whether `service` may declare routes for all, some or none of the hosts that
    /// `pattern` matches. `pattern` is the value of a `Condition::Host`, such as `*.example.org`.
    pub fn claim(&self, service: &str, pattern: &str) -> Claim {
        let pattern = host::name(pattern);
        let service_patterns = self.patterns_of(service);

        // A service may use its own hosts, and the shared hosts that are not reserved for a
        // particular service.
        let are_all_shared =
            || any_covers(&self.shared, pattern) && !any_overlaps(&self.reserved, pattern);
        let are_some_shared =
            || any_overlaps(&self.shared, pattern) && !any_covers(&self.reserved, pattern);
        if any_covers(service_patterns, pattern) || are_all_shared() {
            return Claim::Whole;
        }
        if any_overlaps(service_patterns, pattern) || are_some_shared() {
            return Claim::Part;
        }
        Claim::Nothing
    }

    /// Returns a service whose own entry in the setting `allowed_hosts` covers every host that
    /// matches `pattern`. If there are several, returns the first in alphabetical order. The entry
    /// `*`, which applies to all services, is not considered.
    pub fn owner(&self, pattern: &str) -> Option<&str> {
        self.by_service
            .iter()
            .find(|(_, list)| any_covers(list, host::name(pattern)))
            .map(|(service, _)| service.as_str())
    }

    /// Returns a condition that matches every host for which `service` may declare routes, or
    /// `None` if there is no such host.
    pub fn condition(&self, service: &str) -> Option<Condition> {
        let service_patterns = self.patterns_of(service);
        if service_patterns.is_empty() && self.shared.is_empty() {
            return None;
        }

        let mut shared_conditions = vec![any_host(&self.shared)];
        if !self.reserved.is_empty() {
            shared_conditions.push(Condition::Not(Box::new(any_host(&self.reserved))));
        }
        Some(Condition::any([
            any_host(service_patterns),
            Condition::all(shared_conditions),
        ]))
    }

    pub fn patterns(&self) -> impl Iterator<Item = &String> {
        self.by_service.values().flatten().chain(&self.shared)
    }

    /// Reads the setting `allowed_hosts`. A plain list of hosts, which is what a command-line flag
    /// produces, applies to all services.
    pub(super) fn read(top: &mut Block<'_>) -> Result<Option<AllowedHosts>, SettingsError> {
        let Some(mut by_service) = read_patterns(top)? else {
            return Ok(None);
        };
        for pattern in by_service.values_mut().flatten() {
            pattern.make_ascii_lowercase();
            if !is_valid_pattern(pattern) {
                let reason =
                    format!("has {pattern:?}: write a name, or one like \"*.example.org\"");
                return Err(top.error(KEY, reason));
            }
        }

        let shared = by_service.remove("*").unwrap_or_default();
        let is_narrower = |pattern: &&String| {
            !shared.contains(pattern) && shared.iter().any(|wide| covers(wide, pattern))
        };
        let reserved = by_service
            .values()
            .flatten()
            .filter(is_narrower)
            .cloned()
            .collect();
        Ok(Some(AllowedHosts {
            by_service,
            shared,
            reserved,
        }))
    }

    fn patterns_of(&self, service: &str) -> &[String] {
        self.by_service
            .get(&service.to_ascii_lowercase())
            .map_or(&[], Vec::as_slice)
    }
}

/// Reads the setting `allowed_hosts` into a map from service names to host patterns. The key `*`
/// stands for all services. Returns `None` if the setting is absent.
fn read_patterns(
    top: &mut Block<'_>,
) -> Result<Option<SortedMap<String, Vec<String>>>, SettingsError> {
    let is_list = top.value(KEY).is_some_and(is_pattern_list);
    let mut by_service = SortedMap::<String, Vec<String>>::new();
    if is_list {
        by_service.insert("*".to_owned(), top.list(KEY)?);
        return Ok(Some(by_service));
    }
    let Some(mut block) = top.block(KEY)? else {
        return Ok(None);
    };
    for service in block.keys() {
        if service != "*" && service.contains('*') {
            return Err(block.error(service, "must be the name of a service, or \"*\""));
        }
        let patterns = by_service.entry(service.to_ascii_lowercase()).or_default();
        patterns.extend(block.list::<String>(service)?);
    }
    Ok(Some(by_service))
}

/// True if the setting `allowed_hosts` is a single pattern or a non-empty list of patterns, rather
/// than a block with patterns for each service.
fn is_pattern_list(value: &Value) -> bool {
    let first_item = value.get(0).unwrap_or(value);
    first_item.is_string()
}

/// True for `*`, and for a host name with or without a leading `*.`.
fn is_valid_pattern(pattern: &str) -> bool {
    if pattern == "*" {
        return true;
    }
    let name = pattern.strip_prefix("*.").unwrap_or(pattern);
    // `host::name` removes a port and trailing dots, which a pattern must not have.
    let is_bare_host = host::is_valid(name.as_bytes()) && host::name(name) == name;
    is_bare_host && !name.is_empty() && !name.contains('*')
}

fn any_host(patterns: &[String]) -> Condition {
    Condition::any(patterns.iter().map(|pattern| Condition::host(pattern)))
}

fn any_covers(list: &[String], pattern: &str) -> bool {
    list.iter().any(|allowed| covers(allowed, pattern))
}

fn any_overlaps(list: &[String], pattern: &str) -> bool {
    list.iter().any(|allowed| overlaps(allowed, pattern))
}

/// True if every host that matches `pattern` also matches `allowed`.
fn covers(allowed: &str, pattern: &str) -> bool {
    match allowed.strip_prefix('*') {
        Some("") => true,
        Some(suffix) => pattern.len() > suffix.len() && pattern.ends_with(suffix),
        None => allowed == pattern,
    }
}

/// True if some host may match both `allowed` and `pattern`.
fn overlaps(allowed: &str, pattern: &str) -> bool {
    match (allowed.strip_prefix('*'), pattern.split_once('*')) {
        // Both have a wildcard.
        (Some(allowed_suffix), Some((_, pattern_suffix))) => {
            allowed_suffix.ends_with(pattern_suffix) || pattern_suffix.ends_with(allowed_suffix)
        }
        // Only `pattern` has a wildcard, so the two overlap if it matches the host `allowed`.
        (None, Some(_)) => host::matches(pattern, allowed),
        // `pattern` is a single host.
        (_, None) => covers(allowed, pattern),
    }
}
