//! Every route: its pattern, its methods and their handlers. A route of a missing feature answers
//! as Consul does with that feature disabled, or with 501.
//! Invariant: one row per pattern; adding a route is one row here and one function in its noun.

use std::fmt::Write as _;

use hyper::Method;

use super::error::HttpError;
use super::{
    Call, Handler, agent, catalog, connect, coordinate, event, health, internal, kv, operator,
    session, status, txn, unsupported,
};

#[derive(Debug)]
pub struct Route {
    /// A pattern of Go's ServeMux. One that ends with a slash also matches all paths below it.
    pub pattern: &'static str,
    handlers: &'static [(&'static [Method], Handler)],
}

impl Route {
    pub fn handler(&self, method: &Method) -> Option<Handler> {
        self.handlers
            .iter()
            .find(|(methods, _)| methods.contains(method))
            .map(|(_, handler)| *handler)
    }

    /// True if the work for a request grows with the stored data, or with an expression in the
    /// request. It then runs on the threads for long work.
    pub fn takes_long(&self, call: &Call) -> bool {
        let given = |name: &&str| !call.params.get(name).is_empty();
        LISTS.contains(&self.pattern)
            || given(&"filter")
            || call.params.all("tag").nth(1).is_some()
            || ["recurse", "keys"].iter().any(|name| call.params.has(name))
            || self.pattern == EVENT_PATTERN && ["node", "service", "tag"].iter().any(given)
    }

    /// The Allow header: OPTIONS first, then the others in the order of the table.
    pub fn allow(&self) -> String {
        let mut allow = "OPTIONS".to_owned();
        for method in self.handlers.iter().flat_map(|(methods, _)| *methods) {
            let _ = write!(allow, ",{method}");
        }
        allow
    }
}

/// The pattern of the UI, which is served at `ui_config.content_path`.
pub const UI_PATTERN: &str = "/ui/";

/// Events have regular expressions that select their recipients.
const EVENT_PATTERN: &str = "/v1/event/fire/";

/// The routes that list or search all rows of a kind.
const LISTS: [&str; 14] = [
    UI_PATTERN,
    "/v1/agent/checks",
    "/v1/agent/health/service/name/",
    "/v1/agent/services",
    "/v1/agent/why/service/",
    "/v1/catalog/nodes",
    "/v1/catalog/services",
    "/v1/coordinate/nodes",
    "/v1/health/state/",
    "/v1/internal/ui/catalog-overview",
    "/v1/internal/ui/nodes",
    "/v1/internal/ui/service-topology/",
    "/v1/internal/ui/services",
    "/v1/session/list",
];

/// A handler is a function, or the name of a missing feature.
macro_rules! handler {
    ($feature:literal) => {
        |_, _| Box::pin(async { Err(HttpError::not_yet($feature)) })
    };
    ($function:path) => {
        |api, call| Box::pin($function(api, call))
    };
}

macro_rules! routes {
    ($(
        $pattern:literal [$($($method:ident)+ => $handler:tt $(:: $rest:ident)*),*],
    )*) => {
        pub static ROUTES: &[Route] = &[$(Route {
            pattern: $pattern,
            handlers: &[$((&[$(Method::$method),+], handler!($handler $(:: $rest)*))),*],
        }),*];
    };
}

routes! {
    "/robots.txt" [GET => unsupported::robots],
    "/debug/pprof/" [GET => agent::pprof::serve],
    "/ui/" [GET => crate::ui::page],
    "/v1/kv/" [GET => kv::read, PUT => kv::put, DELETE => kv::delete],
    "/v1/txn" [PUT => txn::run],
    "/v1/session/create" [PUT => session::create],
    "/v1/session/destroy/" [PUT => session::destroy],
    "/v1/session/renew/" [PUT => session::renew],
    "/v1/session/info/" [GET => session::info],
    "/v1/session/node/" [GET => session::of_node],
    "/v1/session/list" [GET => session::list],
    "/v1/status/leader" [GET => status::leader],
    "/v1/status/peers" [GET => status::peers],
    "/v1/event/fire/" [PUT => event::fire],
    "/v1/event/list" [GET => event::list],
    "/v1/catalog/register" [PUT => catalog::register],
    "/v1/catalog/deregister" [PUT => catalog::deregister],
    "/v1/catalog/datacenters" [GET => catalog::datacenters],
    "/v1/catalog/nodes" [GET => catalog::nodes],
    "/v1/catalog/services" [GET => catalog::services],
    "/v1/catalog/service/" [GET => catalog::service],
    "/v1/catalog/connect/" [GET => catalog::connect],
    "/v1/catalog/node/" [GET => catalog::node],
    "/v1/catalog/node-services/" [GET => catalog::node_services],
    "/v1/catalog/gateway-services/" [GET => catalog::gateway_services],
    "/v1/health/node/" [GET => health::node],
    "/v1/health/checks/" [GET => health::checks_of],
    "/v1/health/state/" [GET => health::state],
    "/v1/health/service/" [GET => health::service],
    "/v1/health/connect/" [GET => health::connect],
    "/v1/health/ingress/" [GET => health::ingress],
    "/v1/connect/ca/roots" [GET => connect::roots],
    "/v1/connect/ca/configuration" [GET PUT => "CA configuration"],
    "/v1/connect/intentions" [GET POST => "intentions"],
    "/v1/connect/intentions/" [GET PUT DELETE => "intentions"],
    "/v1/connect/intentions/check" [GET => "intentions"],
    "/v1/connect/intentions/exact" [GET PUT DELETE => "intentions"],
    "/v1/connect/intentions/match" [GET => "intentions"],
    "/v1/config" [PUT => "config entries"],
    "/v1/config/" [GET DELETE => "config entries"],
    "/v1/discovery-chain/" [GET POST => "discovery chains"],
    "/v1/exported-services" [GET => "exported services"],
    "/v1/imported-services" [GET => connect::imported_services],
    "/v1/peering/token" [POST => "peering"],
    "/v1/peering/establish" [POST => "peering"],
    "/v1/peering/" [GET DELETE => "peering"],
    "/v1/peerings" [GET => "peering"],
    "/v1/query" [GET POST => "prepared queries"],
    "/v1/query/" [GET PUT DELETE => "prepared queries"],
    "/v1/coordinate/datacenters" [GET => coordinate::datacenters],
    "/v1/coordinate/nodes" [GET => coordinate::nodes],
    "/v1/coordinate/node/" [GET => coordinate::node],
    "/v1/coordinate/update" [PUT => coordinate::update],
    "/v1/operator/raft/configuration" [GET => operator::raft_configuration],
    "/v1/operator/raft/peer" [DELETE => operator::remove_peer],
    "/v1/operator/raft/transfer-leader" [POST PUT => operator::transfer_leader],
    "/v1/operator/keyring" [GET POST PUT DELETE => "the keyring"],
    "/v1/operator/autopilot/configuration" [
        GET => operator::autopilot::configuration,
        PUT => operator::autopilot::configure
    ],
    "/v1/operator/autopilot/health" [GET => operator::autopilot::health],
    "/v1/operator/autopilot/state" [GET => operator::autopilot::state],
    "/v1/operator/features" [GET => operator::feature::list],
    "/v1/operator/feature/" [GET => operator::feature::read, PUT => operator::feature::set],
    "/v1/operator/usage" [GET => operator::usage::usage],
    "/v1/operator/utilization" [GET => unsupported::utilization],
    "/v1/operator/backup" [GET => operator::snapshot::schedule],
    "/v1/snapshot" [GET => operator::snapshot::save, PUT => operator::snapshot::restore],
    "/v1/snapshot/keys" [PUT => operator::snapshot::restore_keys],
    "/v1/internal/federation-states" [GET => "federation states"],
    "/v1/internal/federation-states/mesh-gateways" [GET => "federation states"],
    "/v1/internal/federation-state/" [GET => "federation states"],
    "/v1/internal/service-virtual-ip" [PUT => "virtual addresses"],
    "/v1/internal/ui/nodes" [GET => internal::nodes],
    "/v1/internal/ui/node/" [GET => internal::node],
    "/v1/internal/ui/services" [GET => internal::services],
    "/v1/internal/ui/catalog-overview" [GET => internal::catalog_overview],
    "/v1/internal/ui/exported-services" [GET => internal::exported_services],
    "/v1/internal/ui/gateway-services-nodes/" [GET => internal::of_gateway],
    "/v1/internal/ui/gateway-intentions/" [GET => internal::of_gateway],
    "/v1/internal/ui/service-topology/" [GET => internal::service_topology],
    "/v1/internal/ui/metrics-proxy/" [GET => internal::metrics_proxy],
    "/v1/acl/bootstrap" [PUT => unsupported::acl_off],
    "/v1/acl/replication" [GET => unsupported::acl_off],
    "/v1/acl/login" [POST => unsupported::acl_off],
    "/v1/acl/logout" [POST => unsupported::acl_off],
    "/v1/acl/tokens" [GET => unsupported::acl_off],
    "/v1/acl/token" [PUT => unsupported::acl_off],
    "/v1/acl/token/self" [GET => unsupported::acl_off],
    "/v1/acl/token/" [GET PUT DELETE => unsupported::acl_off],
    "/v1/acl/policies" [GET => unsupported::acl_off],
    "/v1/acl/policy" [PUT => unsupported::acl_off],
    "/v1/acl/policy/" [GET PUT DELETE => unsupported::acl_off],
    "/v1/acl/policy/name/" [GET => unsupported::acl_off],
    "/v1/acl/roles" [GET => unsupported::acl_off],
    "/v1/acl/role" [PUT => unsupported::acl_off],
    "/v1/acl/role/" [GET PUT DELETE => unsupported::acl_off],
    "/v1/acl/role/name/" [GET => unsupported::acl_off],
    "/v1/acl/binding-rules" [GET => unsupported::acl_off],
    "/v1/acl/binding-rule" [PUT => unsupported::acl_off],
    "/v1/acl/binding-rule/" [GET PUT DELETE => unsupported::acl_off],
    "/v1/acl/auth-methods" [GET => unsupported::acl_off],
    "/v1/acl/auth-method" [PUT => unsupported::acl_off],
    "/v1/acl/auth-method/" [GET PUT DELETE => unsupported::acl_off],
    "/v1/acl/templated-policies" [GET => unsupported::acl_off],
    "/v1/acl/templated-policy/name/" [GET => unsupported::acl_off],
    "/v1/acl/templated-policy/preview/" [POST => unsupported::acl_off],
    "/v1/internal/acl/authorize" [POST => unsupported::acl_off],
    "/v1/agent/token/" [PUT => unsupported::acl_off],
    "/v1/agent/self" [GET => agent::self_],
    "/v1/agent/host" [GET => agent::host],
    "/v1/agent/version" [GET => agent::version],
    "/v1/agent/members" [GET => agent::members],
    "/v1/agent/join/" [PUT => agent::control::join],
    "/v1/agent/leave" [PUT => agent::control::leave],
    "/v1/agent/reload" [PUT => agent::control::reload],
    "/v1/agent/force-leave/" [PUT => agent::control::force_leave],
    "/v1/agent/maintenance" [PUT => agent::local::maintain_node],
    "/v1/agent/metrics" [GET => agent::metrics::read],
    "/v1/agent/metrics/stream" [GET => agent::metrics::stream],
    "/v1/agent/monitor" [GET => agent::monitor::stream],
    "/v1/agent/why/service/" [GET => agent::why::service],
    "/v1/agent/load-balancers" [GET => agent::load_balancers],
    "/v1/agent/services" [GET => agent::local::services],
    "/v1/agent/service/" [GET => agent::local::service],
    "/v1/agent/checks" [GET => agent::local::checks],
    "/v1/agent/health/service/id/" [GET => agent::local::health_by_id],
    "/v1/agent/health/service/name/" [GET => agent::local::health_by_name],
    "/v1/agent/service/register" [PUT => agent::local::register_service],
    "/v1/agent/service/deregister/" [PUT => agent::local::deregister_service],
    "/v1/agent/service/maintenance/" [PUT => agent::local::maintain_service],
    "/v1/agent/check/register" [PUT => agent::local::register_check],
    "/v1/agent/check/deregister/" [PUT => agent::local::deregister_check],
    "/v1/agent/check/pass/" [PUT => agent::local::pass],
    "/v1/agent/check/warn/" [PUT => agent::local::warn],
    "/v1/agent/check/fail/" [PUT => agent::local::fail],
    "/v1/agent/check/update/" [PUT => agent::local::update],
    "/v1/agent/connect/authorize" [POST => "mesh authorisation"],
    "/v1/agent/connect/ca/roots" [GET => agent::ca_roots],
    "/v1/agent/connect/ca/leaf/" [GET => "leaf certificates"],
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn patterns_are_unique() {
        let patterns: BTreeSet<_> = ROUTES.iter().map(|route| route.pattern).collect();
        assert_eq!(patterns.len(), ROUTES.len());
    }

    #[test]
    fn the_list_of_long_routes_has_only_known_patterns() {
        for pattern in LISTS.iter().chain([&EVENT_PATTERN]) {
            assert!(ROUTES.iter().any(|route| route.pattern == *pattern), "{pattern}");
        }
    }

    #[test]
    fn every_route_is_in_the_compatibility_table() {
        let listed = include_str!("../../../../docs/compat.md");
        for route in ROUTES {
            assert!(listed.contains(&format!("| `{}` |", route.pattern)), "{}", route.pattern);
        }
    }

    #[test]
    fn allowed_methods_have_the_order_of_consul() {
        for (pattern, expected) in [
            ("/v1/kv/", "OPTIONS,GET,PUT,DELETE"),
            ("/v1/txn", "OPTIONS,PUT"),
            ("/v1/discovery-chain/", "OPTIONS,GET,POST"),
            ("/v1/connect/intentions/exact", "OPTIONS,GET,PUT,DELETE"),
            ("/v1/snapshot", "OPTIONS,GET,PUT"),
        ] {
            let route = ROUTES.iter().find(|route| route.pattern == pattern);
            assert_eq!(route.map(Route::allow).as_deref(), Some(expected), "{pattern}");
        }
    }
}
