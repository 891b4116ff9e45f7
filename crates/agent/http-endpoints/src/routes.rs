//! The table of routes. A route for an unsupported feature responds as Consul does when that
//! feature is disabled, or with status 501.
//! Invariant: each path pattern has exactly one row. To add a route, add a row here, a handler
//! function to the module of its resource, and a description to a file in `openapi/`.

use std::sync::Arc;

use hyper::Method;
use tribune_http_api::route::Permission::{Named, Needs, OfPath, Open, Rows, Token};
use tribune_http_api::route::{Action, Cost, ReplyFuture, Route};
use tribune_http_api::{Api, Call, HttpError};
use tribune_state::acl::Access::{Read, Write};
use tribune_state::acl::AclKind;
use tribune_state::acl::Resource::*;

use crate::agent::services_and_checks as local;
use crate::{
    acl, agent, any_node, catalog, coordinate, event, feed, health, internal_ui as internal, kv,
    list, load_balancers, mesh, openapi, operator, prepared_query, session, status, txn,
    unsupported,
};

/// Turns a handler function, or the name of an unsupported feature, into a function pointer. The
/// macro defines a named function, because closures would all belong to the body of `ROUTES`, and
/// the compiler is slow to check such a large body.
macro_rules! handler {
    ($feature:literal) => {{
        fn start(_: Arc<Api>, _: Call) -> ReplyFuture {
            reply_unsupported($feature)
        }
        start
    }};
    ($function:path $(, $kind:ident)?) => {{
        fn start(api: Arc<Api>, call: Call) -> ReplyFuture {
            Box::pin($function(api, call $(, AclKind::$kind)?))
        }
        start
    }};
}

fn reply_unsupported(feature: &'static str) -> ReplyFuture {
    Box::pin(async move { Err(HttpError::not_yet(feature)) })
}

/// Defines `ROUTES` from rows of the form `"path" Cost [METHODS: permission => handler, ...]`.
///
/// - A path that ends with a slash also matches all paths below it.
/// - The cost is `Quick`, or `Long` for handlers that run on a separate runtime.
/// - The handler is a function, or a string that names an unsupported feature. In `list(Token)`,
///   `Token` is `AclKind::Token`, not the permission `Token`. The function gets it as its last
///   argument.
///
/// The permission is one of these:
/// - `Open`: none. `Token`: any valid token.
/// - `Needs`: this permission, which is checked before the handler runs.
/// - `OfPath`: like `Needs`, but for the name in the request's path.
/// - `Named`: access to one of these resources. It is checked later, by the server or agent that
///   stores the data.
/// - `Rows`: none, but the response omits the rows that the token may not read.
macro_rules! routes {
    ($(
        $pattern:literal $cost:ident [$(
            $($method:ident)+: $permission:expr
                // `acl::read::list(Token)` splits into `acl`, `::read::list` and `(Token)`. The
                // first part is a `tt`, so that it can also be a string.
                => $handler:tt $(:: $rest:ident)* $(($kind:ident))?
        ),*],
    )*) => {
        pub static ROUTES: &[Route] = &[$(Route {
            pattern: $pattern,
            cost: Cost::$cost,
            actions: &[$(Action {
                methods: &[$(Method::$method),+],
                permission: $permission,
                handler: handler!($handler $(:: $rest)* $(, $kind)?),
            }),*],
        }),*];
    };
}

routes! {
    "/robots.txt" Quick [GET: Open => unsupported::robots],
    "/debug/pprof/" Quick [GET: Needs(Operator, Read) => agent::pprof::serve],
    "/ui/" Long [GET: Rows(Service) => tribune_http_api::serve_ui::serve],
    "/v1/openapi.json" Quick [GET: Open => openapi::document],
    "/v1/kv/" Quick [
        GET: Named(&[Key], Read) => kv::read,
        PUT: Named(&[Key], Write) => kv::put,
        DELETE: Named(&[Key], Write) => kv::delete
    ],
    "/v1/kv-undo/" Quick [PUT: Named(&[Key], Write) => kv::history::undo],
    "/v1/kv-purge/" Quick [PUT: Named(&[Key], Write) => kv::history::purge],
    "/v1/kv-copies/" Quick [GET: Named(&[Key], Read) => kv::history::unreached_copies],
    "/v1/kv-limits/" Quick [
        GET: Needs(Operator, Read) => kv::history::limits,
        PUT DELETE: Needs(Operator, Write) => kv::history::limit
    ],
    "/v1/kv-push/" Long [
        GET: Rows(Key) => kv::push::rollouts,
        PUT: Named(&[Key], Write) => kv::push::push,
        DELETE: Named(&[Key], Write) => kv::push::stop
    ],
    "/v1/dry-run/kv/" Long [PUT DELETE: Named(&[Key], Write) => kv::dry_run::run],
    "/v1/dry-run/kv-undo/" Long [PUT: Named(&[Key], Write) => kv::history::try_undo],
    "/v1/dry-run/kv-push/" Long [PUT: Named(&[Key], Write) => kv::push::try_push],
    "/v1/dry-run/snapshot" Quick [PUT: Needs(Acl, Write) => operator::snapshot::dry_run],
    "/v1/agent/kv/" Long [GET: Named(&[Key], Read) => kv::node::keys],
    "/v1/agent/sync" Quick [
        GET: Rows(Key) => kv::node::statuses,
        PUT: Named(&[Service, Node], Write) => kv::node::report
    ],
    // Some transactions contain only reads, so this check requires only `Read`. Write permissions
    // are checked later, once the operations have been parsed.
    "/v1/txn" Quick [PUT: Named(&[Key, Node, Service], Read) => txn::run],
    "/v1/session/create" Quick [PUT: Named(&[Session], Write) => session::create],
    "/v1/session/destroy/" Quick [PUT: Named(&[Session], Write) => session::destroy],
    "/v1/session/renew/" Quick [PUT: Named(&[Session], Write) => session::renew],
    "/v1/session/info/" Quick [GET: Rows(Session) => session::info],
    "/v1/session/node/" Quick [GET: Rows(Session) => session::of_node],
    "/v1/session/list" Long [GET: Rows(Session) => session::list],
    "/v1/status/leader" Quick [GET: Open => status::leader],
    "/v1/status/peers" Quick [GET: Open => status::peers],
    "/v1/status/connection" Quick [GET: Open => status::connection],
    "/v1/status/cluster" Quick [GET: Open => status::cluster],
    "/v1/status/ready" Quick [GET: Open => status::ready],
    "/v1/status/problems" Quick [GET: Rows(Service) => status::problems::list],
    "/v1/status/activity" Quick [GET: Rows(Service) => status::activity::list],
    "/v1/status/mutes" Quick [GET: Needs(Operator, Read) => status::mutes::list],
    "/v1/status/mute" Quick [
        PUT: Needs(Operator, Write) => status::mutes::set,
        DELETE: Needs(Operator, Write) => status::mutes::end
    ],
    "/v1/feed" Long [GET: Rows(Service) => feed::stream],
    "/v1/list/services" Long [GET: Rows(Service) => list::services],
    "/v1/list/known-services" Long [GET: Rows(Service) => list::known_services],
    "/v1/list/instances" Long [GET: Rows(Service) => list::instances],
    "/v1/list/nodes" Long [GET: Rows(Node) => list::nodes],
    "/v1/list/checks" Long [GET: Rows(Service) => list::checks],
    "/v1/list/keys" Long [GET: Rows(Key) => list::keys],
    "/v1/list/folder" Long [GET: Rows(Key) => list::folder],
    "/v1/node/maintenance/" Quick [PUT: Named(&[Node, Service], Write) => any_node::maintain],
    "/v1/node/drain/" Quick [PUT: Named(&[Service], Write) => any_node::drain],
    "/v1/node/deregister/" Quick [PUT: Named(&[Service], Write) => any_node::deregister],
    "/v1/node/connection/" Quick [
        GET: Named(&[Service], Read) => mesh::connection::inspect,
        POST: Named(&[Service], Write) => mesh::connection::inspect
    ],
    "/v1/node/runs/" Quick [GET: Named(&[Node], Read) => any_node::runs],
    "/v1/node/load-balancers/" Quick [GET: OfPath(Agent, Read) => any_node::load_balancers],
    "/v1/load-balancers/routes" Long [GET: Rows(Agent) => load_balancers::routes],
    "/v1/load-balancers/why-url" Long [GET: Rows(Agent) => load_balancers::why_url],
    "/v1/event/fire/" Quick [PUT: OfPath(Event, Write) => event::fire],
    "/v1/event/list" Quick [GET: Rows(Event) => event::list],
    "/v1/catalog/register" Quick [PUT: Named(&[Service, Node], Write) => catalog::register],
    "/v1/catalog/deregister" Quick [PUT: Named(&[Service, Node], Write) => catalog::deregister],
    "/v1/catalog/datacenters" Quick [GET: Open => catalog::datacenters],
    "/v1/catalog/nodes" Long [GET: Rows(Node) => catalog::nodes],
    "/v1/catalog/services" Long [GET: Rows(Service) => catalog::services],
    "/v1/catalog/service/" Quick [GET: Rows(Service) => catalog::service],
    "/v1/catalog/connect/" Quick [GET: Rows(Service) => catalog::connect],
    "/v1/catalog/node/" Quick [GET: Rows(Node) => catalog::node],
    "/v1/catalog/node-services/" Quick [GET: Rows(Node) => catalog::node_services],
    "/v1/catalog/gateway-services/" Long [GET: OfPath(Service, Read) => mesh::gateway::services],
    "/v1/health/node/" Quick [GET: Rows(Node) => health::node],
    "/v1/health/checks/" Quick [GET: Rows(Service) => health::checks_of],
    "/v1/health/state/" Long [GET: Rows(Service) => health::state],
    "/v1/health/service/" Quick [GET: Rows(Service) => health::service],
    "/v1/health/connect/" Quick [GET: OfPath(Service, Read) => health::connect],
    "/v1/health/ingress/" Quick [GET: OfPath(Service, Read) => health::ingress],
    "/v1/health/trend/" Quick [GET: OfPath(Service, Read) => operator::trends::service],
    "/v1/connect/ca/roots" Quick [GET: Open => mesh::ca::roots],
    "/v1/connect/ca/configuration" Quick [
        GET: Needs(Operator, Write) => mesh::ca::configuration,
        PUT: Needs(Operator, Write) => mesh::ca::configure
    ],
    "/v1/connect/intentions" Long [
        GET: Rows(Intention) => mesh::intention::list,
        POST: Named(&[Intention], Write) => mesh::intention::create
    ],
    "/v1/connect/intentions/" Long [
        GET: Named(&[Intention], Read) => mesh::intention::by_id,
        PUT DELETE: Named(&[Intention], Write) => mesh::intention::by_id
    ],
    "/v1/connect/intentions/check" Quick [GET: Named(&[Service], Read) => mesh::intention::check],
    "/v1/connect/intentions/exact" Long [
        GET: Named(&[Intention], Read) => mesh::intention::exact,
        PUT DELETE: Named(&[Intention], Write) => mesh::intention::exact
    ],
    "/v1/connect/intentions/match" Long [
        GET: Named(&[Intention], Read) => mesh::intention::matches
    ],
    "/v1/connect/traffic" Long [GET: Rows(Service) => mesh::traffic::list],
    "/v1/config" Long [PUT: Named(&[Service, Mesh, Intention], Write) => mesh::config::put],
    "/v1/config/" Long [
        GET: Named(&[Service, Mesh], Read) => mesh::config::read,
        DELETE: Named(&[Service, Mesh, Intention], Write) => mesh::config::delete
    ],
    "/v1/dry-run/config" Long [
        PUT: Named(&[Service, Mesh, Intention], Write) => mesh::dry_run::run
    ],
    "/v1/discovery-chain/" Long [GET POST: OfPath(Service, Read) => mesh::chain::read],
    "/v1/exported-services" Quick [GET: Needs(Mesh, Read) => mesh::config::exported_services],
    "/api/multicluster/v2/exportedservices/" Long [
        GET: Needs(Mesh, Read) => mesh::resource::exported_services,
        PUT DELETE: Needs(Mesh, Write) => mesh::resource::exported_services
    ],
    "/v1/imported-services" Quick [GET: Needs(Mesh, Read) => mesh::config::imported_services],
    "/v1/peering/token" Quick [POST: Needs(Peering, Write) => "peering"],
    "/v1/peering/establish" Quick [POST: Needs(Peering, Write) => "peering"],
    "/v1/peering/" Quick [
        GET: Needs(Peering, Read) => "peering",
        DELETE: Needs(Peering, Write) => "peering"
    ],
    "/v1/peerings" Quick [GET: Needs(Peering, Read) => "peering"],
    "/v1/query" Long [
        GET: Rows(Query) => prepared_query::list,
        POST: Named(&[Query], Write) => prepared_query::create
    ],
    "/v1/query/" Quick [
        GET: Named(&[Query], Read) => prepared_query::read,
        PUT: Named(&[Query], Write) => prepared_query::update,
        DELETE: Named(&[Query], Write) => prepared_query::delete
    ],
    "/v1/coordinate/datacenters" Quick [GET: Open => coordinate::datacenters],
    "/v1/coordinate/nodes" Long [GET: Rows(Node) => coordinate::nodes],
    "/v1/coordinate/node/" Quick [GET: Named(&[Node], Read) => coordinate::node],
    "/v1/coordinate/update" Quick [PUT: Named(&[Node], Write) => coordinate::update],
    "/v1/operator/raft/configuration" Quick [
        GET: Needs(Operator, Read) => operator::raft_configuration
    ],
    "/v1/operator/raft/election" Quick [GET: Needs(Operator, Read) => operator::election],
    "/v1/operator/trend" Quick [GET: Needs(Operator, Read) => operator::trends::cluster],
    "/v1/operator/raft/peer" Quick [DELETE: Needs(Operator, Write) => operator::remove_peer],
    "/v1/operator/raft/transfer-leader" Quick [
        POST PUT: Needs(Operator, Write) => operator::transfer_leader
    ],
    "/v1/operator/keyring" Quick [
        GET: Needs(Keyring, Read) => operator::keyring::run,
        POST PUT DELETE: Needs(Keyring, Write) => operator::keyring::run
    ],
    "/v1/operator/certificates" Quick [GET: Needs(Operator, Read) => operator::certificates::list],
    "/v1/operator/certificates/rotate" Quick [
        PUT: Needs(Operator, Write) => operator::certificates::rotate
    ],
    "/v1/operator/autopilot/configuration" Quick [
        GET: Needs(Operator, Read) => operator::autopilot::configuration,
        PUT: Needs(Operator, Write) => operator::autopilot::configure
    ],
    "/v1/operator/autopilot/health" Quick [
        GET: Needs(Operator, Read) => operator::autopilot::health
    ],
    "/v1/operator/autopilot/state" Quick [GET: Needs(Operator, Read) => operator::autopilot::state],
    "/v1/operator/mode" Quick [
        GET: Needs(Operator, Read) => operator::mode::read,
        PUT: Needs(Operator, Write) => operator::mode::change
    ],
    "/v1/operator/consul-agents" Quick [
        GET: Needs(Operator, Read) => operator::mode::served_agents
    ],
    "/v1/operator/consul-agents/unanswered" Quick [
        GET: Needs(Operator, Read) => operator::mode::unanswered_methods
    ],
    "/v1/operator/features" Quick [GET: Needs(Operator, Read) => operator::feature::list],
    "/v1/operator/feature/" Quick [
        GET: Needs(Operator, Read) => operator::feature::read,
        PUT: Needs(Operator, Write) => operator::feature::set
    ],
    "/v1/operator/datacenters" Quick [GET: Open => operator::datacenter::list],
    "/v1/operator/datacenter/" Quick [
        GET: Needs(Operator, Read) => operator::datacenter::test,
        DELETE: Needs(Operator, Write) => operator::datacenter::remove
    ],
    "/v1/operator/copies" Quick [
        GET: Needs(Operator, Read) => operator::copies::differences,
        PUT: Needs(Operator, Write) => operator::copies::settle
    ],
    "/v1/operator/promote/" Quick [PUT: Needs(Operator, Write) => operator::copies::promote],
    "/v1/dry-run/operator/promote/" Quick [
        PUT: Needs(Operator, Write) => operator::copies::try_promotion
    ],
    "/v1/operator/usage" Long [GET: Needs(Operator, Read) => operator::usage::usage],
    "/v1/operator/utilization" Quick [GET: Needs(Operator, Read) => unsupported::utilization],
    "/v1/operator/backup" Quick [GET: Needs(Operator, Read) => operator::snapshot::schedule],
    "/v1/snapshot" Quick [
        GET: Needs(Acl, Write) => operator::snapshot::save,
        PUT: Needs(Acl, Write) => operator::snapshot::restore
    ],
    "/v1/snapshot/acl" Quick [PUT: Needs(Acl, Write) => operator::snapshot::restore_acl],
    "/v1/snapshot/keys" Quick [PUT: Needs(Acl, Write) => operator::snapshot::restore_keys],
    "/v1/internal/federation-states" Quick [GET: Needs(Operator, Read) => "federation states"],
    "/v1/internal/federation-states/mesh-gateways" Quick [
        GET: Needs(Operator, Read) => "federation states"
    ],
    "/v1/internal/federation-state/" Quick [GET: Needs(Operator, Read) => "federation states"],
    "/v1/internal/service-virtual-ip" Quick [
        PUT: Needs(Mesh, Write) => mesh::config::assign_addresses
    ],
    "/v1/internal/ui/nodes" Long [GET: Rows(Node) => internal::nodes],
    "/v1/internal/ui/node/" Quick [GET: Rows(Node) => internal::node],
    "/v1/internal/ui/services" Long [GET: Rows(Service) => internal::services],
    "/v1/internal/ui/catalog-overview" Long [
        GET: Needs(Operator, Read) => internal::catalog_overview
    ],
    "/v1/internal/ui/exported-services" Quick [GET: Rows(Service) => internal::exported_services],
    "/v1/internal/ui/gateway-services-nodes/" Long [
        GET: OfPath(Service, Read) => mesh::gateway::summary
    ],
    "/v1/internal/ui/gateway-intentions/" Long [
        GET: OfPath(Service, Read) => mesh::gateway::intentions
    ],
    "/v1/internal/ui/service-topology/" Long [
        GET: OfPath(Service, Read) => internal::service_topology
    ],
    "/v1/internal/ui/metrics-proxy/" Quick [GET: Needs(Operator, Read) => internal::metrics_proxy],
    "/v1/acl/bootstrap" Quick [PUT: Open => acl::bootstrap],
    "/v1/acl/replication" Quick [GET: Open => acl::replication],
    "/v1/acl/login" Quick [POST: Open => acl::login::login],
    "/v1/acl/logout" Quick [POST: Token => acl::login::logout],
    "/v1/acl/tokens" Long [GET: Needs(Acl, Read) => acl::read::list(Token)],
    "/v1/acl/token" Quick [PUT: Needs(Acl, Write) => acl::write::create(Token)],
    "/v1/acl/token/self" Quick [GET: Token => acl::read::own_token],
    "/v1/acl/token/" Quick [
        GET: Needs(Acl, Read) => acl::read::one(Token),
        PUT: Needs(Acl, Write) => acl::write::update(Token),
        DELETE: Needs(Acl, Write) => acl::write::delete(Token)
    ],
    "/v1/acl/policies" Long [GET: Needs(Acl, Read) => acl::read::list(Policy)],
    "/v1/acl/policy" Long [PUT: Needs(Acl, Write) => acl::write::create(Policy)],
    "/v1/acl/policy/" Long [
        GET: Needs(Acl, Read) => acl::read::one(Policy),
        PUT: Needs(Acl, Write) => acl::write::update(Policy),
        DELETE: Needs(Acl, Write) => acl::write::delete(Policy)
    ],
    "/v1/acl/policy/name/" Quick [GET: Needs(Acl, Read) => acl::read::named(Policy)],
    "/v1/acl/roles" Long [GET: Needs(Acl, Read) => acl::read::list(Role)],
    "/v1/acl/role" Quick [PUT: Needs(Acl, Write) => acl::write::create(Role)],
    "/v1/acl/role/" Quick [
        GET: Needs(Acl, Read) => acl::read::one(Role),
        PUT: Needs(Acl, Write) => acl::write::update(Role),
        DELETE: Needs(Acl, Write) => acl::write::delete(Role)
    ],
    "/v1/acl/role/name/" Quick [GET: Needs(Acl, Read) => acl::read::named(Role)],
    "/v1/acl/binding-rules" Quick [GET: Needs(Acl, Read) => acl::read::list(BindingRule)],
    "/v1/acl/binding-rule" Quick [PUT: Needs(Acl, Write) => acl::write::create(BindingRule)],
    "/v1/acl/binding-rule/" Quick [
        GET: Needs(Acl, Read) => acl::read::one(BindingRule),
        PUT: Needs(Acl, Write) => acl::write::update(BindingRule),
        DELETE: Needs(Acl, Write) => acl::write::delete(BindingRule)
    ],
    "/v1/acl/auth-methods" Quick [GET: Needs(Acl, Read) => acl::read::list(Method)],
    "/v1/acl/auth-method" Quick [PUT: Needs(Acl, Write) => acl::write::create(Method)],
    "/v1/acl/auth-method/" Quick [
        GET: Needs(Acl, Read) => acl::read::one(Method),
        PUT: Needs(Acl, Write) => acl::write::update(Method),
        DELETE: Needs(Acl, Write) => acl::write::delete(Method)
    ],
    "/v1/acl/templated-policies" Quick [GET: Needs(Acl, Read) => acl::templates::list],
    "/v1/acl/templated-policy/name/" Quick [GET: Needs(Acl, Read) => acl::templates::read],
    "/v1/acl/templated-policy/preview/" Quick [POST: Needs(Acl, Read) => acl::templates::preview],
    "/v1/acl/oidc/methods" Quick [GET: Open => acl::login::methods],
    "/v1/acl/oidc/auth-url" Quick [POST: Open => acl::login::begin],
    "/v1/acl/oidc/callback" Quick [POST: Open => acl::login::finish],
    "/v1/acl/explain" Long [GET: Token => acl::insight::explain],
    "/v1/acl/who-can" Long [GET: Needs(Acl, Read) => acl::insight::who_can],
    "/v1/acl/usage" Long [GET: Needs(Acl, Read) => acl::insight::usage],
    "/v1/internal/acl/authorize" Quick [POST: Token => acl::insight::authorize],
    "/v1/agent/token/" Quick [PUT: Needs(Agent, Write) => acl::set_agent_token],
    "/v1/agent/self" Quick [GET: Needs(Agent, Read) => agent::self_],
    "/v1/agent/host" Quick [GET: Needs(Operator, Read) => agent::host],
    "/v1/agent/version" Quick [GET: Open => agent::version],
    "/v1/agent/members" Long [GET: Rows(Node) => agent::members],
    "/v1/agent/join/" Quick [PUT: Needs(Agent, Write) => agent::control::join],
    "/v1/agent/leave" Quick [PUT: Needs(Agent, Write) => agent::control::leave],
    "/v1/agent/reload" Quick [PUT: Needs(Agent, Write) => agent::control::reload],
    "/v1/agent/force-leave/" Quick [PUT: Needs(Operator, Write) => agent::control::force_leave],
    "/v1/agent/maintenance" Quick [PUT: Needs(Node, Write) => local::maintain_node],
    "/v1/agent/metrics" Long [GET: Needs(Agent, Read) => agent::metrics::read],
    "/v1/agent/metrics/stream" Quick [GET: Needs(Agent, Read) => agent::metrics::stream],
    "/v1/agent/monitor" Quick [GET: Needs(Agent, Read) => agent::monitor::stream],
    "/v1/agent/why/service/" Long [GET: OfPath(Service, Read) => agent::why_service::service],
    "/v1/agent/why/url" Long [GET: Needs(Agent, Read) => agent::why_url],
    "/v1/agent/xds" Quick [GET: Needs(Agent, Read) => mesh::proxy::xds_clients],
    "/v1/agent/load-balancers" Long [GET: Needs(Agent, Read) => agent::load_balancers],
    "/v1/agent/load-balancers/routes" Long [GET: Needs(Agent, Read) => agent::balancer_routes],
    "/v1/agent/load-balancers/report" Quick [PUT: Named(&[Key], Write) => load_balancers::report],
    "/v1/agent/load-balancers/answer/" Long [PUT: Needs(Node, Read) => load_balancers::answer],
    "/v1/agent/services" Long [GET: Rows(Service) => local::services],
    "/v1/agent/service/" Quick [GET: Named(&[Service], Read) => local::service],
    "/v1/agent/checks" Long [GET: Rows(Service) => local::checks],
    "/v1/agent/health/service/id/" Quick [
        GET: Named(&[Service], Read) => local::health_by_id
    ],
    "/v1/agent/health/service/name/" Long [
        GET: OfPath(Service, Read) => local::health_by_name
    ],
    "/v1/agent/service/register" Quick [
        PUT: Named(&[Service], Write) => local::register_service
    ],
    "/v1/agent/service/deregister/" Quick [
        PUT: Named(&[Service], Write) => local::deregister_service
    ],
    "/v1/agent/service/maintenance/" Quick [
        PUT: Named(&[Service], Write) => local::maintain_service
    ],
    "/v1/agent/check/register" Quick [
        PUT: Named(&[Service, Node], Write) => local::register_check
    ],
    "/v1/agent/check/deregister/" Quick [
        PUT: Named(&[Service, Node], Write) => local::deregister_check
    ],
    "/v1/agent/check/pass/" Quick [PUT: Named(&[Service, Node], Write) => local::pass],
    "/v1/agent/check/warn/" Quick [PUT: Named(&[Service, Node], Write) => local::warn],
    "/v1/agent/check/fail/" Quick [PUT: Named(&[Service, Node], Write) => local::fail],
    "/v1/agent/check/update/" Quick [PUT: Named(&[Service, Node], Write) => local::update],
    "/v1/agent/connect/authorize" Quick [
        POST: Named(&[Service], Write) => mesh::intention::authorize
    ],
    "/v1/agent/connect/updates" Quick [GET: Named(&[Service], Write) => mesh::proxy::updates],
    "/v1/agent/connect/report" Quick [PUT: Named(&[Service], Write) => mesh::proxy::report],
    "/v1/agent/connect/ca/roots" Quick [GET: Open => mesh::ca::agent_roots],
    "/v1/agent/connect/ca/leaf/" Quick [GET: OfPath(Service, Write) => mesh::ca::leaf],
}
