//! Estimates how much memory configuration entries and plans use. The size of their JSON is a poor
//! guide: `{}` becomes a route of several hundred bytes, and a plan repeats a route for many hosts.
//!
//! A plan is the configuration of one proxy. Its listeners have sites, whose routes split calls
//! among targets. Each `of_` function returns the bytes of one such part, with all that it holds.

use crate::Registration;
use crate::codec::{Field, json_heap_bytes};
use crate::plan::{HeaderRules, Listener, Plan, Route, Rule, Site, Split, Target};

/// The extra memory for one permission, which becomes several regex matchers in Envoy's config.
const PERMISSION_BYTES: usize = 1024;

/// Estimates the memory of a configuration entry, or of a part of one, in bytes.
pub fn of_field<T: Field>(field: &T) -> usize {
    size_of::<T>() + field.heap_bytes()
}

/// Estimates the number of strings, numbers, lists and objects in a JSON document without parsing
/// it. The result may be too high, because the scan assumes that each list or object has at least
/// one element.
pub fn count_values(json: &[u8]) -> usize {
    // The document is one value. Every other value follows an opening bracket or a comma.
    let mut count = 1;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => {
                // Skip the escaped byte, which may be a quote.
                bytes.next();
            }
            b'[' | b'{' | b',' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

pub fn of_registration(registration: &Registration) -> usize {
    serde_json::to_value(registration).map_or(0, |json| json_heap_bytes(&json))
}

pub fn of_plan(plan: &Plan) -> usize {
    let Plan {
        listeners,
        targets,
        envoy,
        ..
    } = plan;
    let site_count: usize = listeners.iter().map(|listener| listener.sites.len()).sum();
    let direct_routes = plan.direct.iter().flat_map(|direct| &direct.routes);
    let listener_bytes: usize = listeners
        .iter()
        .map(|listener| of_listener(listener, targets))
        .sum();
    let route_bytes: usize = direct_routes.map(|route| of_route(route, targets)).sum();
    let target_bytes: usize = targets.iter().map(of_target).sum();
    let string_bytes =
        plan.identities.heap_bytes() + plan.host_names.heap_bytes() + plan.warnings.heap_bytes();
    // The access log's format strings are repeated for each service behind a listener, so their
    // size is multiplied by `site_count` below.
    let log_bytes = envoy.log_text_format.len() + envoy.log_json_format.len();
    size_of::<Plan>()
        + listener_bytes
        + route_bytes
        + target_bytes
        + string_bytes
        + site_count * log_bytes
}

/// Estimates the memory of a listener in bytes. `targets` must be `Plan::targets`, because the
/// listener's routes refer to their destinations by index into that list.
pub fn of_listener(listener: &Listener, targets: &[Target]) -> usize {
    let site_bytes = listener.sites.iter().map(|site| of_site(site, targets));
    size_of::<Listener>() + site_bytes.sum::<usize>()
}

fn of_site(site: &Site, targets: &[Target]) -> usize {
    let route_bytes = site.routes.iter().map(|route| of_route(route, targets));
    size_of::<Site>() + of_rules(&site.intentions) + route_bytes.sum::<usize>()
}

pub fn of_rules(rules: &[Rule]) -> usize {
    rules.iter().map(of_rule).sum()
}

fn of_rule(rule: &Rule) -> usize {
    let heap_bytes =
        rule.source.heap_bytes() + rule.name.heap_bytes() + rule.permissions.heap_bytes();
    size_of::<Rule>() + heap_bytes + rule.permissions.len() * PERMISSION_BYTES
}

pub fn of_route(route: &Route, targets: &[Target]) -> usize {
    let fields: [&dyn Field; 6] = [
        &route.host,
        &route.condition,
        &route.prefix_rewrite,
        &route.retry_statuses,
        &route.service,
        &route.destination,
    ];
    let field_bytes: usize = fields.into_iter().map(Field::heap_bytes).sum();
    let split_bytes = route.splits.iter().map(|split| of_split(split, targets));
    size_of::<Route>() + field_bytes + split_bytes.sum::<usize>()
}

/// Estimates the memory of a split in bytes. In Envoy's configuration, each split repeats the names
/// and the hash policies of its targets, so those count too.
pub fn of_split(split: &Split, targets: &[Target]) -> usize {
    let repeated_bytes: usize = split
        .targets
        .iter()
        .filter_map(|position| targets.get(*position))
        .map(|target| target.server_name.heap_bytes() + target.balancing.heap_bytes())
        .sum();
    let header_bytes: usize = split.headers.iter().map(of_headers).sum();
    size_of::<Split>() + repeated_bytes + header_bytes
}

pub fn of_headers(HeaderRules { request, response }: &HeaderRules) -> usize {
    of_field(request) + of_field(response)
}

pub fn of_target(target: &Target) -> usize {
    let fields: [&dyn Field; 9] = [
        &target.source.name,
        &target.source.datacenter,
        &target.source.filter,
        &target.server_name,
        &target.subset,
        &target.balancing,
        &target.files.ca,
        &target.files.cert,
        &target.files.key,
    ];
    size_of::<Target>() + fields.map(Field::heap_bytes).into_iter().sum::<usize>()
}
