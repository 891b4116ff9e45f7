//! Validates a resolver, a splitter or a router without regard to other entries.
//!
//! Each function checks the entry, or the part of one, that it is named after. `require!` returns
//! an error with the given message unless its condition holds.

use std::collections::BTreeSet;

use tribune_mesh_model::WILDCARD;
use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::entry::{
    Balancing, Failover, ServiceResolver, ServiceRouter, ServiceSplitter, Subset,
};
use tribune_state::filter::{Filter, INSTANCE};

use super::error::{InvalidEntry, NO_SAMENESS, require};
use super::http::{header_edits, route_match};
use crate::discovery_chain::hundredths;
use crate::or;

/// A subset's name must be a DNS label, which has at most this length.
const SUBSET_NAME_BYTES_MAX: usize = 63;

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
    let timeouts = [
        ("ConnectTimeout", entry.connect_timeout),
        ("RequestTimeout", entry.request_timeout),
    ];
    for (name, time) in timeouts {
        require!(time.0 >= 0, "Bad {name} '{time}', must be >= 0");
    }
    if let Some(settings) = &entry.load_balancer {
        balancing(settings)?;
    }
    Ok(())
}

fn subset(name: &str, definition: &Subset) -> Result<(), InvalidEntry> {
    let has_valid_characters = name
        .bytes()
        .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    let has_valid_length = (1..=SUBSET_NAME_BYTES_MAX).contains(&name.len());
    let has_outer_hyphen = name.starts_with('-') || name.ends_with('-');
    require!(
        has_valid_characters && has_valid_length && !has_outer_hyphen,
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

fn failover(name: &str, definition: &Failover) -> Result<(), InvalidEntry> {
    require!(
        definition.is_set(),
        "Bad Failover[{name:?}]: one of Service, ServiceSubset, Namespace, Targets, SamenessGroup, \
         or Datacenters is required"
    );
    require!(definition.sameness_group.is_empty(), "{NO_SAMENESS}");
    let names_target = definition.service.is_set()
        || definition.subset.is_set()
        || definition.datacenters.is_set();
    require!(
        definition.targets.is_empty() || !names_target,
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
    for (index, policy) in settings.hash_policies.iter().enumerate() {
        let has_field = policy.field.known().is_some() && policy.field_value.is_set();
        require!(
            has_field != policy.source_ip,
            "HashPolicies[{index}] needs either SourceIP, or a FieldValue with the Field header, \
             cookie or query_parameter"
        );
    }
    Ok(())
}

pub(super) fn splitter(entry: &ServiceSplitter) -> Result<(), InvalidEntry> {
    require!(!entry.splits.is_empty(), "no splits configured");
    let mut destinations = BTreeSet::new();
    let mut sum_hundredths = 0_u32;
    for split in entry.splits.iter() {
        // A split that names no service leads to the splitter's own.
        let service = or(&split.service, &entry.name);
        let is_new_destination = destinations.insert((service, split.subset.as_str()));
        require!(
            is_new_destination,
            "split destination occurs more than once: service={service:?}, subset={:?}, \
             namespace=\"\", partition=\"\"",
            split.subset
        );
        let weight = split.weight.as_f64();
        require!(
            weight.is_sign_positive(),
            "the weight of a split cannot be negative"
        );
        sum_hundredths = sum_hundredths.saturating_add(hundredths(weight));
        header_edits(&split.request_headers)?;
        header_edits(&split.response_headers)?;
    }
    require!(
        sum_hundredths == hundredths(100.0),
        "the sum of all split weights must be 100, not {:.6}",
        f64::from(sum_hundredths) / 100.0
    );
    Ok(())
}

pub(super) fn router(entry: &ServiceRouter) -> Result<(), InvalidEntry> {
    for (index, route) in entry.routes.iter().enumerate() {
        let http = route.http_match();
        route_match(&http, format!("Route[{index}]"))?;
        let Some(destination) = &route.destination else {
            continue;
        };
        require!(
            destination.prefix_rewrite.is_empty()
                || http.path_exact.is_set()
                || http.path_prefix.is_set(),
            "Route[{index}] PrefixRewrite needs PathExact or PathPrefix"
        );
        for condition in &destination.retry_on {
            require!(
                condition.known().is_some(),
                "Route[{index}] contains an invalid retry condition: {:?}",
                condition.as_str()
            );
        }
        header_edits(&destination.request_headers)?;
        header_edits(&destination.response_headers)?;
    }
    Ok(())
}
