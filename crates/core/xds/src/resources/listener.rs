//! Builds Envoy's listeners from a plan, which is the configuration that the agent has computed for
//! one proxy. Routes and HTTP intentions are resources of their own, because Envoy drains the
//! connections of a listener that changes.
//!
//! A site is one service behind a listener, and gets a filter chain. The snapshot collects all
//! resources for the proxy. A resource's fallback is sent if Envoy rejects the resource itself.
//! `message!` builds a protobuf message from some of its fields, and `packed` wraps it in an `Any`.

use std::time::Duration;

use tribune_balancer_core::limits::IpNet;
use tribune_mesh_model::entry::{EscapedSlashesAction, UnderscoresAction};
use tribune_mesh_model::plan::{Listener, Plan, Role, Site, Split};
use tribune_mesh_model::{Protocol, ProxyKind};
use tribune_sorted::SortedSet;

use super::lifetime::Lifetimes;
use super::{rbac, route, tls};
use crate::messages::{
    self, Any, CertDetails, ConnectionSourceType, Filter, FilterChain, ForwardClientCertDetails,
    HeadersWithUnderscoresAction, HttpManager, PathWithEscapedSlashesAction, Percent, Rbac, Router,
    TcpHashPolicy, TcpHashSource, TlsInspector, TrafficDirection, address, ads, duration, message,
    split_address,
};
use crate::snapshot::{INBOUND, Resource, Snapshot};

const HTTP_RBAC: &str = "envoy.filters.http.rbac";
/// The start of the name of a listener that exposes one HTTP path outside the mesh.
const EXPOSED: &str = "exposed_path_";

/// The empty prefix, which matches the name of every listener.
const ALL_LISTENERS: &str = "";
/// How often a TCP proxy tries to connect. One attempt is not enough, because the chosen instance
/// may have died a moment ago.
const CONNECT_ATTEMPTS: u32 = 3;

/// Adds the Envoy clusters for one branch of a traffic split to the snapshot. Returns the name of
/// the cluster to route that branch to, which is an aggregate cluster if there are failover
/// targets.
type AddSplit<'a> = &'a dyn Fn(&Site, &Split, &mut Snapshot) -> Option<String>;

pub(super) struct Listeners<'a> {
    pub plan: &'a Plan,
    pub trust_domain: &'a str,
    pub lifetimes: Lifetimes,
    pub access_log: &'a [messages::AccessLog],
}

impl Listeners<'_> {
    /// Adds a listener to `snapshot`, together with its route tables and clusters.
    pub fn add(&self, planned: &Listener, snapshot: &mut Snapshot, add_split: AddSplit<'_>) {
        let name = format!("{}:{}", label(planned), planned.address);
        let mut listener = self.build(&name, planned, snapshot, add_split);
        // A draining listener is left out, so that its port closes. It was still built above,
        // because its open connections need the routes and clusters that `build` adds to the
        // snapshot.
        if planned.is_draining {
            return;
        }
        if !self.access_log.is_empty() {
            // Envoy rejects the listener if it cannot open the log file, so prepare a fallback
            // without the access log.
            let without_log = Listeners {
                access_log: &[],
                ..*self
            };
            let fallback = without_log.build(&name, planned, snapshot, add_split);
            listener.fallback = Some(fallback.into());
        }
        snapshot.add(&name, listener);
    }

    /// Builds the xDS resource of a listener, and adds the listener's route tables and clusters to
    /// `snapshot`. A second call for the same listener leaves `snapshot` unchanged.
    fn build(
        &self,
        name: &str,
        planned: &Listener,
        snapshot: &mut Snapshot,
        add_split: AddSplit<'_>,
    ) -> Resource {
        let mut listener = self.without_filters(name, planned);
        // The listener is not sent until Envoy has the clusters to which it forwards TCP
        // connections.
        let mut tcp_clusters = Vec::new();
        // Only an ingress gateway's listener gets an extra filter chain for trusted proxies. Such a
        // listener has a single entry in `planned.sites`, so the loop sets this variable at most
        // once.
        let mut trusted_chain = None;
        for site in &planned.sites {
            let is_inbound = planned.role == Role::Inbound;
            let table_name = route_table_name(name, planned.role, site);
            // An inbound TCP service gets a route table too. If its protocol has just changed from
            // HTTP to TCP, Envoy still needs routes for the HTTP connections that remain open.
            if site.protocol.is_http() || is_inbound {
                let table = self.route_table(&table_name, planned.role, site, &mut |split| {
                    add_split(site, split, snapshot)
                });
                snapshot.add(&table_name, table);
            }
            let filters = if site.protocol.is_http() {
                let manager = self.connection_manager(planned, site, &table_name);
                trusted_chain = self.trusted_chain(planned, site, &manager);
                vec![filter("http_connection_manager", manager.packed())]
            } else {
                let split = site.routes.first().and_then(|route| route.splits.first());
                let Some(cluster) = split.and_then(|split| add_split(site, split, snapshot)) else {
                    continue;
                };
                let filters = self.tcp_filters(planned, site, &cluster);
                tcp_clusters.push(cluster);
                filters
            };
            listener
                .filter_chains
                .push(self.chain(planned, site, filters));
        }
        if let Some(chain) = trusted_chain {
            listener.filter_chains.push(chain);
        }

        if selects_site_by_sni(planned) {
            let name = "envoy.filters.listener.tls_inspector";
            let typed_config = TlsInspector {}.packed();
            listener
                .listener_filters
                .push(message!(ListenerFilter { name, typed_config }));
        }
        listener.default_filter_chain = self.default_chain(planned, &listener.filter_chains);
        Resource {
            clusters: tcp_clusters,
            ..listener.packed().into()
        }
    }

    /// Builds a listener that has its address and socket options, but no filters yet.
    fn without_filters(&self, name: &str, planned: &Listener) -> messages::Listener {
        let is_outbound = matches!(
            planned.role,
            Role::Upstream | Role::Ingress | Role::TlsIngress
        );
        let mut listener = message!(Listener {
            name,
            address: address(&planned.address.replace("localhost:", "127.0.0.1:")),
            traffic_direction: if is_outbound {
                TrafficDirection::Outbound
            } else {
                TrafficDirection::Inbound
            },
        });
        if let Some(address) = &mut listener.address
            && let Some(socket) = &mut address.socket_address
        {
            let dual_stack_addresses = &self.plan.envoy.addresses_for_both_families;
            socket.ipv4_compat = dual_stack_addresses.contains(&planned.address);
        }
        if planned.role == Role::Upstream {
            // With `SO_REUSEPORT`, two sidecars could listen on the same upstream port. An
            // application's call might then go through the wrong sidecar, and be sent with another
            // service's certificate.
            listener.enable_reuse_port = Some(false);
        }
        listener
    }

    /// Returns the filter chain for the connections that match none of `chains`.
    fn default_chain(&self, planned: &Listener, chains: &[FilterChain]) -> Option<FilterChain> {
        match chains.first() {
            // Even if the listener has no site to route to, its port must be open so that the
            // proxy's health check passes. A filter chain without filters closes each connection.
            None => Some(FilterChain::default()),
            // If a terminating gateway presents the certificate of only one service, connections
            // without a matching SNI name go to that service.
            Some(first) if selects_site_by_sni(planned) && self.plan.identities.len() == 1 => {
                Some(FilterChain {
                    filter_chain_match: None,
                    ..first.clone()
                })
            }
            Some(_) => None,
        }
    }

    /// Builds the filter chain that passes the connections for `site`, one service behind the
    /// listener, through `filters`.
    fn chain(&self, planned: &Listener, site: &Site, mut filters: Vec<Filter>) -> FilterChain {
        let max_connections = planned.connections_max;
        let has_limit = max_connections > 0;
        if has_limit {
            let limit = message!(ConnectionLimit {
                stat_prefix: "inbound_connection_limit",
                max_connections
            });
            filters.insert(0, filter("connection_limit", limit.packed()));
        }
        let filter_chain_match = if planned.role == Role::ExposedCheck {
            Some(message!(ChainMatch {
                source_type: ConnectionSourceType::SameIpOrLoopback
            }))
        } else if selects_site_by_sni(planned) {
            let server_names = [format!("{}{}", site.server_name, self.trust_domain)];
            Some(message!(ChainMatch { server_names }))
        } else {
            None
        };
        let transport_socket = tls::of_listener(planned, site, self.trust_domain);
        FilterChain {
            filter_chain_match,
            filters,
            transport_socket,
        }
    }

    /// Builds an ingress gateway's filter chain for connections from trusted proxies, such as a
    /// load balancer in front of the gateway.
    ///
    /// The chain sets `xff_num_trusted_hops` to 1. That makes Envoy keep the `X-Forwarded-Proto`
    /// header, and take the client's address from `X-Forwarded-For` instead of from the connection.
    fn trusted_chain(
        &self,
        planned: &Listener,
        site: &Site,
        manager: &HttpManager,
    ) -> Option<FilterChain> {
        let networks: SortedSet<IpNet> =
            self.plan.trusted_proxies.iter().map(IpNet::trunc).collect();
        if networks.is_empty() || !planned.role.is_ingress() {
            return None;
        }
        let range = |network: IpNet| {
            let prefix_len = u32::from(network.prefix_len());
            message!(CidrRange {
                address_prefix: network.addr().to_string(),
                prefix_len
            })
        };
        let source_prefix_ranges: Vec<_> = networks.into_iter().map(range).collect();
        let manager = HttpManager {
            xff_num_trusted_hops: 1,
            ..manager.clone()
        };
        let chain = self.chain(
            planned,
            site,
            vec![filter("http_connection_manager", manager.packed())],
        );
        Some(FilterChain {
            filter_chain_match: Some(message!(ChainMatch {
                source_prefix_ranges
            })),
            ..chain
        })
    }

    fn merges_slashes(&self) -> bool {
        self.plan.http.normalization().merge_slashes
    }

    fn tcp_filters(&self, planned: &Listener, site: &Site, cluster: &str) -> Vec<Filter> {
        let proxy = message!(TcpProxy {
            stat_prefix: stat_prefix(planned, site),
            cluster,
            idle_timeout: self.local_idle_timeout(planned.role),
            access_log: self.access_log.to_vec(),
            max_connect_attempts: CONNECT_ATTEMPTS,
            max_downstream_connection_duration: self.lifetimes.for_streams(),
            hash_policy: self.tcp_hash_policy(site),
        });
        let mut filters = Vec::new();
        if planned.role == Role::Inbound {
            let rules = rbac::rules(site, self.trust_domain);
            let intentions = message!(NetworkRbac {
                rules,
                stat_prefix: "connect_authz"
            });
            filters.push(filter("rbac", intentions.packed()));
        }
        filters.push(filter("tcp_proxy", proxy.packed()));
        filters
    }

    /// Hashes on the client's address if any target has a hash policy. A TCP connection offers
    /// nothing else to hash.
    fn tcp_hash_policy(&self, site: &Site) -> Vec<TcpHashPolicy> {
        let splits = site.routes.iter().flat_map(|route| &route.splits);
        let mut targets = splits.flat_map(|split| self.plan.targets_of(split));
        if targets.all(|target| target.balancing.hash_policies.is_empty()) {
            return Vec::new();
        }
        vec![message!(TcpHashPolicy {
            source_ip: TcpHashSource {}
        })]
    }

    /// Builds the resource with the HTTP routes for `site`, one service behind a listener.
    fn route_table(
        &self,
        name: &str,
        role: Role,
        site: &Site,
        cluster_of: route::ClusterOf<'_>,
    ) -> Resource {
        let (mut table, clusters) = route::table(name, &site.routes, self.plan, cluster_of);
        if role != Role::Upstream {
            route::remove_claimed_identities(&mut table);
        }
        // Unless Envoy merges repeated slashes, `//admin` does not match an ingress gateway's route
        // for `/admin`, although the application may treat both paths alike. Refuse such requests.
        if role.is_ingress() && !self.merges_slashes() {
            route::refuse_hidden_routes(&mut table);
        }
        // Envoy may reject the route table because of a regular expression in an intention. In the
        // fallback table, every intention that uses one denies all requests.
        let fallback = rbac::without_expressions(site)
            .map(|safe| self.encode_table(&table, role, &safe).into());
        Resource {
            clusters,
            fallback,
            ..self.encode_table(&table, role, site)
        }
    }

    /// Encodes a copy of a route table as an xDS resource. For an inbound listener, the copy also
    /// gets the service's intentions as RBAC rules, and the proxy's `local_idle_timeout_ms`.
    fn encode_table(&self, table: &messages::RouteTable, role: Role, site: &Site) -> Resource {
        let mut table = table.clone();
        if role == Role::Inbound {
            for host in &mut table.virtual_hosts {
                let rbac = message!(HttpRbac {
                    rules: rbac::rules(site, self.trust_domain)
                });
                let value = message!(RouteRbac { rbac }).packed();
                host.typed_per_filter_config.push(message!(FilterConfig {
                    key: HTTP_RBAC,
                    value
                }));
                for action in host
                    .routes
                    .iter_mut()
                    .filter_map(|route| route.route.as_mut())
                {
                    action.idle_timeout = self.local_idle_timeout(role);
                }
            }
        }
        Resource::from(table.packed())
    }

    /// Returns the configured idle timeout of an inbound listener. A value of 0 is passed on,
    /// because it turns Envoy's default timeout off.
    fn local_idle_timeout(&self, role: Role) -> Option<messages::Duration> {
        if role != Role::Inbound {
            return None;
        }
        let time_ms = self.plan.envoy.local_idle_timeout_ms?;
        Some(duration(Duration::from_millis(time_ms).into()).unwrap_or_default())
    }

    /// Builds the filter that handles HTTP for `site`, one service behind the listener. The filter
    /// uses the route table `table_name`.
    fn connection_manager(&self, planned: &Listener, site: &Site, table_name: &str) -> HttpManager {
        let mut manager = HttpManager {
            access_log: self.access_log.to_vec(),
            upgrade_configs: vec![message!(Upgrade {
                upgrade_type: "websocket"
            })],
            // Sample 0% of requests. If a tracer is configured in Envoy's bootstrap file, Envoy
            // then takes part in traces that a caller has started, but starts none itself.
            tracing: Some(message!(Tracing {
                random_sampling: Percent {}
            })),
            ..http_manager(&stat_prefix(planned, site), table_name)
        };
        if site.protocol == Protocol::Grpc {
            let typed_config = message!(GrpcStats {
                stats_for_all_methods: true
            })
            .packed();
            manager.http_filters.insert(
                0,
                message!(HttpFilter {
                    name: "envoy.filters.http.grpc_stats",
                    typed_config
                }),
            );
        }
        match planned.role {
            Role::Inbound => self.enforce_intentions(&mut manager),
            Role::Ingress | Role::TlsIngress => {
                manager.normalize_path = Some(true);
                manager.merge_slashes = self.merges_slashes();
                manager.use_remote_address = Some(true);
            }
            _ => {}
        }
        self.lifetimes.limit(&mut manager, planned.role);
        manager
    }

    /// Adds the RBAC filter to an inbound listener, and normalizes requests before intentions see
    /// them.
    fn enforce_intentions(&self, manager: &mut HttpManager) {
        // This RBAC filter has no rules, so by default it denies every request. The real rules come
        // from the service's intentions, and are set for each virtual host in the route table.
        let typed_config = message!(HttpRbac {
            rules: Rbac::default()
        })
        .packed();
        manager.http_filters.insert(
            0,
            message!(HttpFilter {
                name: HTTP_RBAC,
                typed_config
            }),
        );
        if !self.plan.http.sanitizes_client_cert {
            manager.set_forward_client_cert_details(ForwardClientCertDetails::SanitizeSet);
            manager.set_current_client_cert_details = Some(CertDetails { uri: true });
        }
        let settings = self.plan.http.normalization();
        manager.normalize_path = Some(true);
        manager.merge_slashes = self.merges_slashes();
        manager.set_path_with_escaped_slashes_action(escaped_slashes(
            settings.escaped_slashes.known(),
        ));
        let headers_with_underscores_action = match settings.underscores.known() {
            Some(UnderscoresAction::Reject) => HeadersWithUnderscoresAction::RejectRequest,
            Some(UnderscoresAction::DropHeader) => HeadersWithUnderscoresAction::DropHeader,
            Some(UnderscoresAction::Allow) | None => HeadersWithUnderscoresAction::Allow,
        };
        manager.common_http_protocol_options = Some(message!(HttpOptions {
            headers_with_underscores_action
        }));
    }
}

/// Returns the name of the route table for `site`, one service behind a listener.
///
/// The name of an inbound table ends with `INBOUND` instead of the listener's name. The xDS session
/// looks for that suffix, because it must empty an inbound table whose listener has been removed.
/// Otherwise, open connections would keep using outdated intentions.
fn route_table_name(listener_name: &str, role: Role, site: &Site) -> String {
    let suffix = if role == Role::Inbound {
        INBOUND
    } else {
        listener_name
    };
    site.server_name.clone() + suffix
}

fn escaped_slashes(action: Option<EscapedSlashesAction>) -> PathWithEscapedSlashesAction {
    use EscapedSlashesAction as Given;
    use PathWithEscapedSlashesAction as OfEnvoy;
    match action {
        Some(Given::Reject) => OfEnvoy::RejectRequest,
        Some(Given::UnescapeAndRedirect) => OfEnvoy::UnescapeAndRedirect,
        Some(Given::UnescapeAndForward) => OfEnvoy::UnescapeAndForward,
        Some(Given::Keep | Given::Default) | None => OfEnvoy::KeepUnchanged,
    }
}

/// Builds an HTTP connection manager whose only filter is the router.
pub(super) fn http_manager(stat_prefix: &str, route_config_name: &str) -> HttpManager {
    let router = message!(HttpFilter {
        name: "envoy.filters.http.router",
        typed_config: Router {}.packed()
    });
    let rds = message!(Rds {
        config_source: ads(),
        route_config_name
    });
    message!(HttpManager {
        stat_prefix,
        rds,
        http_filters: [router]
    })
}

fn filter(name: &str, typed_config: Any) -> Filter {
    message!(Filter {
        name: format!("envoy.filters.network.{name}"),
        typed_config
    })
}

/// Returns true if the listener chooses among the services behind it (its `sites`) by TLS server
/// name (SNI), as a terminating gateway does. The listener's role does not show this, because it is
/// `Inbound` for sidecars too.
///
/// The result is also true if `sites` is empty, since no service then lacks a server name.
fn selects_site_by_sni(listener: &Listener) -> bool {
    listener
        .sites
        .iter()
        .all(|site| !site.server_name.is_empty())
}

/// Returns the name prefixes of the old listeners that Envoy should remove if a partial plan lacks
/// them. The agent sends a partial plan if it is short of memory or the proxy's ACL token is
/// revoked, so other listeners that are missing from it may still be wanted.
///
/// The prefix of a sidecar's inbound listeners is always included. Otherwise, such a listener could
/// stay open on an old port, and would never receive new intentions that deny a caller. A
/// terminating gateway's prefix, "default:", is included only if the plan has such a listener.
pub(super) fn replaced_by(plan: &Plan) -> Vec<String> {
    let labels = plan.listeners.iter().map(label).chain([INBOUND.to_owned()]);
    let mut prefixes: Vec<_> = labels.map(|label| label + ":").collect();
    // `is_draining` means that the proxy has been deregistered from its agent, and must stop
    // accepting incoming calls. So add the name prefix of the further listeners that Envoy must
    // close.
    if plan.is_draining {
        prefixes.push(prefix_to_close_when_draining(plan));
    }
    prefixes
}

/// Returns the name prefix of the listeners that a deregistered proxy closes in addition to its
/// inbound ones, so that it stops accepting incoming calls.
///
/// If `plan` lists a service identity, as for a sidecar, the proxy closes the listeners for its
/// exposed HTTP paths, but keeps those for its upstreams. Otherwise it closes all listeners. That
/// includes an ingress gateway whose ACL token was revoked, because its `plan` is empty.
fn prefix_to_close_when_draining(plan: &Plan) -> String {
    if plan.identities.is_empty() {
        ALL_LISTENERS.to_owned()
    } else {
        EXPOSED.to_owned()
    }
}

/// Returns the name prefixes of the listeners on which a proxy of this kind accepts incoming calls.
/// Only a sidecar has other listeners, which are those for its upstreams.
pub(super) fn for_incoming_calls(kind: ProxyKind) -> Vec<String> {
    match kind {
        ProxyKind::Sidecar => vec![format!("{INBOUND}:"), EXPOSED.to_owned()],
        ProxyKind::IngressGateway | ProxyKind::TerminatingGateway => vec![ALL_LISTENERS.to_owned()],
    }
}

/// Returns the part of a listener's name that precedes its address.
fn label(listener: &Listener) -> String {
    let site = match listener.sites.first() {
        Some(site) if !selects_site_by_sni(listener) => site,
        // A listener is normally named after the service behind it (its `site`). Use a fixed name
        // if it has none, or if it chooses its service by TLS server name, as a terminating gateway
        // does.
        _ => return "default".to_owned(),
    };
    match listener.role {
        Role::Inbound => INBOUND.to_owned(),
        Role::Upstream => site.service.clone(),
        Role::Ingress | Role::TlsIngress => site.protocol.to_string(),
        Role::ExposedPath | Role::ExposedCheck | Role::Metrics => {
            let path = site
                .routes
                .first()
                .map_or("", |route| &route.condition.path_exact);
            let plain_path = path.replace(|character: char| !character.is_ascii_alphanumeric(), "");
            format!("{EXPOSED}{plain_path}")
        }
    }
}

/// Returns the prefix of the names of Envoy's statistics for one site of a listener.
fn stat_prefix(listener: &Listener, site: &Site) -> String {
    let Site {
        service,
        datacenter,
        ..
    } = site;
    match listener.role {
        Role::Ingress | Role::TlsIngress => {
            let (_, port) = split_address(&listener.address);
            format!("ingress_upstream_{port}")
        }
        // A terminating gateway's listener has the role `Inbound`, but like an upstream listener it
        // forwards to another service.
        role if role == Role::Upstream || selects_site_by_sni(listener) => {
            format!("upstream.{service}.default.default.{datacenter}")
        }
        // The statistics of a sidecar's inbound listener, or of a listener for an exposed HTTP
        // path, are named after the listener itself.
        _ => label(listener),
    }
}
