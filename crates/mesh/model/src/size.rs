//! Estimates of the memory that entries and plans take. Their JSON says little about it: `{}`
//! becomes a route of several hundred bytes, and a plan repeats one route for many hosts.

use crate::Registration;
use crate::codec::{Field, json_heap_bytes};
use crate::plan::{HeaderRules, Listener, Plan, Route, Rule, Site, Split, Target};

/// For Envoy, a permission becomes several matchers with regular expressions.
const PERMISSION_BYTES: usize = 1 << 10;

/// An entry, or a part of one.
pub fn of_field<T: Field>(field: &T) -> usize {
    size_of::<T>() + field.heap_bytes()
}

/// The number of strings, numbers, lists and objects in JSON, before it is parsed. An empty list or
/// object counts twice.
pub fn count_values(json: &[u8]) -> usize {
    let mut count = 1;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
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
    let sites: usize = listeners.iter().map(|listener| listener.sites.len()).sum();
    let direct = plan.direct.iter().flat_map(|direct| &direct.routes);
    let parts = (listeners
        .iter()
        .map(|listener| of_listener(listener, targets)))
    .chain(direct.map(|route| of_route(route, targets)))
    .chain(targets.iter().map(of_target))
    .chain([&plan.identities, &plan.host_names, &plan.warnings].map(Field::heap_bytes));
    let log_bytes = envoy.log_text_format.len() + envoy.log_json_format.len();
    size_of::<Plan>() + parts.sum::<usize>() + sites * log_bytes
}

/// `targets` are the plan's targets, here and below.
pub fn of_listener(listener: &Listener, targets: &[Target]) -> usize {
    let of_site = |site: &Site| {
        let routes = site.routes.iter().map(|route| of_route(route, targets));
        size_of::<Site>() + of_rules(&site.intentions) + routes.sum::<usize>()
    };
    size_of::<Listener>() + listener.sites.iter().map(of_site).sum::<usize>()
}

pub fn of_rules(rules: &[Rule]) -> usize {
    let of_rule = |Rule {
                       source,
                       name,
                       permissions,
                       ..
                   }: &Rule| {
        let own = source.heap_bytes() + name.heap_bytes() + permissions.heap_bytes();
        size_of::<Rule>() + own + permissions.len() * PERMISSION_BYTES
    };
    rules.iter().map(of_rule).sum()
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
    let splits = route.splits.iter().map(|split| of_split(split, targets));
    size_of::<Route>()
        + fields
            .map(Field::heap_bytes)
            .into_iter()
            .chain(splits)
            .sum::<usize>()
}

/// For Envoy, each split repeats the names and the hash policies of its targets.
pub fn of_split(split: &Split, targets: &[Target]) -> usize {
    let own = split
        .targets
        .iter()
        .filter_map(|position| targets.get(*position));
    let repeated =
        own.map(|target| target.server_name.heap_bytes() + target.balancing.heap_bytes());
    size_of::<Split>()
        + repeated
            .chain(split.headers.iter().map(of_headers))
            .sum::<usize>()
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
