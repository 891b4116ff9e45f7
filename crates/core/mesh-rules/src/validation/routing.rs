//! Validates a resolver, a splitter or a router without regard to other entries.

use std::collections::BTreeSet;

use tribune_mesh_model::WILDCARD;
use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::entry::{
    Balancing, Failover, ServiceResolver, ServiceRouter, ServiceSplitter, Subset,
};
use tribune_state::filter::{Filter, INSTANCE};

use super::error::{InvalidEntry, NO_SAMENESS, require};
use super::http::{header_edits, route_match};
use crate::chain::hundredths;
use crate::or;

pub(super) fn resolver(entry: &ServiceResolver) -> Result<(), InvalidEntry> {
    let ServiceResolver {
        subsets,
        default_subset,
        ..
    } = entry;
    for (name, definition) in subsets {
        subset(name, definition)?;
    }
    require!(
        default_subset.is_empty() || subsets.contains_key(default_subset),
        "DefaultSubset {default_subset:?} is not a valid subset"
    );
    if let Some(redirect) = &entry.redirect {
        require!(redirect.is_set(), "Redirect is empty");
        require!(
            !entry.failover.is_set(),
            "Redirect and Failover cannot both be set"
        );
        require!(redirect.sameness_group.is_empty(), "{NO_SAMENESS}");
    }
    for (name, definition) in &entry.failover {
        require!(
            name == WILDCARD || subsets.contains_key(name),
            "Bad Failover[{name:?}]: not a valid subset"
        );
        failover(name, definition)?;
    }
    let times = [
        ("ConnectTimeout", entry.connect_timeout),
        ("RequestTimeout", entry.request_timeout),
    ];
    for (name, time) in times {
        require!(time.0 >= 0, "Bad {name} '{time}', must be >= 0");
    }
    entry.load_balancer.as_ref().map_or(Ok(()), balancing)
}

fn subset(name: &str, definition: &Subset) -> Result<(), InvalidEntry> {
    let is_label = name
        .bytes()
        .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    require!(
        is_label && (1..=63).contains(&name.len()) && name.trim_matches('-') == name,
        "Subset {name:?} is invalid: must be 63 characters or fewer, begin or end with lower case \
         alphanumeric characters, and contain lower case alphanumeric characters or '-' in between"
    );
    if !definition.filter.is_empty()
        && let Err(error) = Filter::new(&definition.filter, &INSTANCE)
    {
        let message = format!("Filter for subset {name:?} is not a valid expression: {error}");
        return Err(InvalidEntry(message));
    }
    Ok(())
}

fn failover(name: &str, to: &Failover) -> Result<(), InvalidEntry> {
    require!(
        to.is_set(),
        "Bad Failover[{name:?}]: one of Service, ServiceSubset, Namespace, Targets, SamenessGroup, \
         or Datacenters is required"
    );
    require!(to.sameness_group.is_empty(), "{NO_SAMENESS}");
    let names_target = to.service.is_set() || to.subset.is_set() || to.datacenters.is_set();
    require!(
        to.targets.is_empty() || !names_target,
        "Bad Failover[{name:?}]: Targets excludes Service, ServiceSubset and Datacenters"
    );
    Ok(())
}

fn balancing(settings: &Balancing) -> Result<(), InvalidEntry> {
    require!(
        !settings.policy.is_unknown(),
        "Bad LoadBalancer policy: {:?} is not supported",
        settings.policy.as_str()
    );
    require!(
        settings.uses_hash() || settings.hash_policies.is_empty(),
        "HashPolicies need the Policy ring_hash or maglev"
    );
    for (at, policy) in settings.hash_policies.iter().enumerate() {
        let has_field = policy.field.known().is_some() && policy.field_value.is_set();
        require!(
            has_field != policy.source_ip,
            "HashPolicies[{at}] needs either SourceIP, or a FieldValue with the Field header, \
             cookie or query_parameter"
        );
    }
    Ok(())
}

pub(super) fn splitter(entry: &ServiceSplitter) -> Result<(), InvalidEntry> {
    require!(!entry.splits.is_empty(), "no splits configured");
    let mut seen = BTreeSet::new();
    let mut sum = 0_u32;
    for split in entry.splits.iter() {
        let service = or(&split.service, &entry.name);
        require!(
            seen.insert((service, split.subset.as_str())),
            "split destination occurs more than once: service={service:?}, subset={:?}, \
             namespace=\"\", partition=\"\"",
            split.subset
        );
        let weight = split.weight.as_f64();
        require!(
            weight.is_sign_positive(),
            "the weight of a split cannot be negative"
        );
        sum = sum.saturating_add(hundredths(weight));
        header_edits(&split.request_headers)?;
        header_edits(&split.response_headers)?;
    }
    require!(
        sum == hundredths(100.0),
        "the sum of all split weights must be 100, not {:.6}",
        f64::from(sum) / 100.0
    );
    Ok(())
}

pub(super) fn router(entry: &ServiceRouter) -> Result<(), InvalidEntry> {
    for (at, route) in entry.routes.iter().enumerate() {
        let http = route.http_match();
        route_match(&http, format!("Route[{at}]"))?;
        let Some(to) = &route.destination else {
            continue;
        };
        require!(
            to.prefix_rewrite.is_empty() || http.path_exact.is_set() || http.path_prefix.is_set(),
            "Route[{at}] PrefixRewrite needs PathExact or PathPrefix"
        );
        for condition in &to.retry_on {
            require!(
                condition.known().is_some(),
                "Route[{at}] contains an invalid retry condition: {:?}",
                condition.as_str()
            );
        }
        header_edits(&to.request_headers)?;
        header_edits(&to.response_headers)?;
    }
    Ok(())
}
