//! Which hosts the tags of a service may claim. The entry `*` is for all services, except where an
//! entry for one service names a narrower part of it: that part is reserved.

use tribune_balancer_core::matcher::host;
use tribune_sorted::SortedMap;

use super::block::{Block, SettingsError};
use crate::model::Condition;

/// Each pattern is a name, `*.` and the end of names, or `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedHosts {
    /// The names of services are in lower case.
    by_service: SortedMap<String, Vec<String>>,
    shared: Vec<String>,
    reserved: Vec<String>,
}

/// How much of a host pattern a service may claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    Whole,
    Part,
    Nothing,
}

impl AllowedHosts {
    /// `pattern` comes from a [`Condition::Host`].
    pub fn claim(&self, service: &str, pattern: &str) -> Claim {
        let pattern = host::name(pattern);
        let is_in = |list: &[String]| list.iter().any(|allowed| covers(allowed, pattern));
        let meets = |list: &[String]| list.iter().any(|allowed| overlaps(allowed, pattern));
        let own = self.own(service);
        if is_in(own) || is_in(&self.shared) && !meets(&self.reserved) {
            Claim::Whole
        } else if meets(own) || meets(&self.shared) && !is_in(&self.reserved) {
            Claim::Part
        } else {
            Claim::Nothing
        }
    }

    /// A service whose own entry has the whole pattern.
    pub fn owner(&self, pattern: &str) -> Option<&str> {
        let has = |list: &[String]| {
            list.iter()
                .any(|allowed| covers(allowed, host::name(pattern)))
        };
        self.by_service
            .iter()
            .find(|(_, list)| has(list))
            .map(|(service, _)| service.as_str())
    }

    /// Matches the hosts that a service may claim. None if there are none.
    pub fn condition(&self, service: &str) -> Option<Condition> {
        let any = |list: &[String]| Condition::any(list.iter().map(|name| Condition::host(name)));
        let own = self.own(service);
        let unreserved =
            (!self.reserved.is_empty()).then(|| Condition::Not(Box::new(any(&self.reserved))));
        let shared = Condition::all([any(&self.shared)].into_iter().chain(unreserved));
        (!own.is_empty() || !self.shared.is_empty()).then(|| Condition::any([any(own), shared]))
    }

    pub fn patterns(&self) -> impl Iterator<Item = &String> {
        self.by_service.values().flatten().chain(&self.shared)
    }

    /// A plain list of hosts, as a flag gives it, is for all services.
    pub(super) fn read(top: &mut Block<'_>) -> Result<Option<AllowedHosts>, SettingsError> {
        const KEY: &str = "allowed_hosts";
        let is_list = top
            .value(KEY)
            .is_some_and(|value| value.get(0).unwrap_or(value).is_string());
        let mut by_service = SortedMap::<String, Vec<String>>::new();
        if is_list {
            by_service.insert("*".to_owned(), top.list(KEY)?);
        } else if let Some(mut block) = top.block(KEY)? {
            for service in block.keys() {
                if service != "*" && service.contains('*') {
                    return Err(block.error(service, "must be the name of a service, or \"*\""));
                }
                let patterns = by_service.entry(service.to_ascii_lowercase()).or_default();
                patterns.extend(block.list::<String>(service)?);
            }
        } else {
            return Ok(None);
        }
        for pattern in by_service.values_mut().flatten() {
            pattern.make_ascii_lowercase();
            let name = pattern.strip_prefix("*.").unwrap_or(pattern);
            let is_name = host::is_valid(name.as_bytes()) && host::name(name) == name;
            if pattern != "*" && (!is_name || name.is_empty() || name.contains('*')) {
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

    fn own(&self, service: &str) -> &[String] {
        self.by_service
            .get(&service.to_ascii_lowercase())
            .map_or(&[], Vec::as_slice)
    }
}

/// True if every host that fits the pattern fits `allowed`.
fn covers(allowed: &str, pattern: &str) -> bool {
    match allowed.strip_prefix('*') {
        Some(end) => pattern.len() > end.len() && pattern.ends_with(end) || end.is_empty(),
        None => allowed == pattern,
    }
}

/// True if some host may fit both.
fn overlaps(allowed: &str, pattern: &str) -> bool {
    match (allowed.strip_prefix('*'), pattern.split_once('*')) {
        (Some(one), Some((_, other))) => one.ends_with(other) || other.ends_with(one),
        (None, Some(_)) => host::matches(pattern, allowed),
        (_, None) => covers(allowed, pattern),
    }
}
