//! Computes the plan of a mesh proxy: its listeners, routes, targets and intentions.
//!
//! A plan depends on cluster data, mainly configuration entries, which arrives asynchronously.
//! `read` subscribes to a piece of that data, and returns `None` until it is there. The planner
//! then returns `None` too, and its caller tries again once more data has arrived.

use std::sync::Arc;

use tribune_mesh_model::plan::Plan;
use tribune_mesh_model::{EntryRow, EntryTables, ProxyKind, Registration, WILDCARD};
use tribune_mesh_rules::proxy_plan::{self, DirectName, PlanInputs};
use tribune_state::Permissions;
use tribune_state::acl::{Access, Resource};
use tribune_state::config_entry::EntryQuery;

use crate::subscriptions::{Reader, Reading, Subscriptions, Topic};

/// The agent's settings that affect the configuration that it computes for its mesh proxies.
#[derive(Clone, Debug, Default)]
pub struct AgentFacts {
    pub datacenter: String,
    pub dns_domain: String,
    /// The value of the agent's setting `enable_central_service_config`. Proxies get the central
    /// defaults even if this is false, so it serves only to warn the user that the setting is
    /// ignored.
    pub merges_defaults: bool,
    /// True if callers reach the node by an IPv6 address.
    pub advertises_ipv6: bool,
    /// The total memory that the agent may use.
    pub memory_bytes: usize,
}

/// Computes a proxy's `Plan`: its listeners, routes, targets and intentions. Each method subscribes
/// to the cluster data that it needs, and returns `None` until all of that data has arrived.
pub(crate) struct Planner<'a> {
    pub subscriptions: &'a mut Subscriptions,
    pub facts: &'a AgentFacts,
    /// Whose ACL token the data is read with: the proxy's or the agent's.
    pub reader: Reader,
}

/// A proxy's computed plan. `forbidden` lists the services that the proxy needs, but for which the
/// ACL token used in the computation lacks permission.
pub(crate) struct Planned {
    pub plan: Plan,
    pub forbidden: Vec<String>,
}

/// The services whose configuration entries must be read to configure a proxy.
#[derive(Default)]
struct Scope {
    services: Vec<String>,
    /// A gateway's own configuration entry. Empty if it has none, and for a sidecar.
    gateway_entry: Vec<Arc<EntryRow>>,
    /// The services that `*` stands for in `gateway_entry`.
    wildcard: Vec<String>,
}

impl Planner<'_> {
    /// Computes a proxy's configuration: its listeners, routes, targets and intentions.
    /// `permissions` says what the proxy's ACL token allows.
    pub fn of_proxy(&mut self, proxy: &Registration, permissions: &Permissions) -> Option<Planned> {
        // A terminating gateway gets the certificates of the services behind it, which lets it act
        // as those services. Its token therefore needs `service:write` on each of them.
        let is_terminating_gateway = proxy.kind == ProxyKind::TerminatingGateway;
        let access = if is_terminating_gateway {
            Access::Write
        } else {
            Access::Read
        };
        let may_use = |name: &str| permissions.allows(Resource::Service.need(access, name));
        self.compute(proxy, &may_use)
    }

    /// Computes only the inbound part of a proxy's plan, which carries its intentions. The agent
    /// uses this when it lacks the memory for the complete plan. It saves memory by not reading the
    /// configuration entries of the proxy's upstreams.
    ///
    /// For a proxy whose ACL token has been revoked, use `of_callers` instead.
    pub fn without_upstreams(
        &mut self,
        proxy: &Registration,
        permissions: &Permissions,
    ) -> Option<Planned> {
        let mut proxy = proxy.clone();
        proxy.proxy.upstreams.take();
        let mut planned = self.of_proxy(&proxy, permissions)?;
        planned.plan.make_partial();
        Some(planned)
    }

    /// Computes a partial plan for a proxy whose token has been revoked or has lost
    /// `service:write`. The proxy may still be accepting calls, so it must learn if an operator
    /// denies a caller. It therefore keeps getting its intentions, but no other updates.
    ///
    /// The data is read with the agent's token, whose `permissions` may go beyond those that the
    /// proxy ever had. So the result is restricted to `services`, the services that the proxy acted
    /// for before it lost its permission.
    pub fn of_callers(
        &mut self,
        proxy: &Registration,
        services: &[String],
        permissions: &Permissions,
    ) -> Option<Planned> {
        // This function returns only an update of the proxy's intentions. An ingress gateway has
        // none, so its update is empty. The update must still be marked as partial, or the gateway
        // would replace its whole configuration with the empty plan.
        if proxy.kind == ProxyKind::IngressGateway {
            let plan = Plan {
                is_partial: true,
                ..Plan::default()
            };
            return Some(Planned {
                plan,
                forbidden: Vec::new(),
            });
        }
        let mut proxy = proxy.clone();
        proxy.proxy.upstreams = None;
        let is_own = |name: &str| services.iter().any(|service| service == name);
        let may_use = |name: &str| is_own(name) && permissions.allows(Resource::Service.read(name));
        let Planned {
            mut plan,
            mut forbidden,
        } = self.compute(&proxy, &may_use)?;
        plan.make_partial();
        forbidden.retain(|name| is_own(name));
        Some(Planned { plan, forbidden })
    }

    /// Reads the data that a proxy needs, and computes the proxy's plan from it. The
    /// services that `may_use` rejects are left out, and are reported as forbidden.
    fn compute(&mut self, proxy: &Registration, may_use: &dyn Fn(&str) -> bool) -> Option<Planned> {
        // `read` starts a subscription, and returns `None` until its data arrives. Do not apply `?`
        // yet, because returning here would delay the subscriptions below.
        let default_policy = self.read(Topic::DefaultPolicy);
        let Scope {
            services,
            gateway_entry,
            wildcard,
        } = self.scope(proxy)?;
        let (allowed, forbidden): (Vec<_>, Vec<_>) =
            services.into_iter().partition(|name| may_use(name));
        // The services for which this proxy accepts calls, and whose intentions it therefore needs.
        let destinations = match proxy.kind {
            // Always ask for the intentions of a sidecar's own service, which it needs to authorize
            // incoming calls. This does not bypass ACLs, because the query still runs with an ACL
            // token.
            ProxyKind::Sidecar => vec![proxy.service.clone()],
            ProxyKind::IngressGateway => Vec::new(),
            ProxyKind::TerminatingGateway => allowed.clone(),
        };
        let related = self.entries(EntryQuery::Related {
            chains: allowed,
            destinations,
        })?;
        let rows = [gateway_entry, related].concat();
        // Return if the default ACL policy has not arrived yet. This check comes last, because an
        // earlier return would have kept the subscriptions above from starting. `default_policy`
        // never holds another variant of `Reading`.
        let Reading::DefaultPolicy { allows } = default_policy? else {
            return None;
        };

        let inputs = PlanInputs {
            entries: &EntryTables::of(&rows),
            datacenter: &self.facts.datacenter,
            domain: &self.facts.dns_domain,
            allows_by_default: allows,
            wildcard: &wildcard,
            forbidden: &forbidden,
            agent_memory_bytes: self.facts.memory_bytes,
        };
        let mut plan = proxy_plan::build(proxy, inputs);
        if self.facts.advertises_ipv6 {
            proxy_plan::open_to_ipv6(&mut plan);
        }
        if !self.facts.merges_defaults {
            plan.warnings
                .push("the proxy ignores enable_central_service_config".to_owned());
        }
        Some(Planned { plan, forbidden })
    }

    /// Computes the routes and targets with which an xDS client reaches the service `name`
    /// directly, without a sidecar.
    pub fn of_service(&mut self, name: &str, permissions: &Permissions) -> Option<Plan> {
        let service = DirectName::parse(name).service.to_owned();
        let may_read = permissions.allows(Resource::Service.read(&service));
        let (allowed, forbidden) = if may_read {
            (vec![service], Vec::new())
        } else {
            (Vec::new(), vec![service])
        };
        let rows = self.entries(EntryQuery::Related {
            chains: allowed,
            destinations: Vec::new(),
        })?;
        let inputs = PlanInputs {
            entries: &EntryTables::of(&rows),
            datacenter: &self.facts.datacenter,
            domain: &self.facts.dns_domain,
            allows_by_default: false,
            wildcard: &[],
            forbidden: &forbidden,
            agent_memory_bytes: self.facts.memory_bytes,
        };
        Some(proxy_plan::direct(name, inputs))
    }

    /// Finds the services that a proxy calls or accepts calls for. For a sidecar, they come from
    /// its registration. For a gateway, they come from its configuration entry.
    fn scope(&mut self, proxy: &Registration) -> Option<Scope> {
        if proxy.kind == ProxyKind::Sidecar {
            return Some(Scope {
                services: proxy_plan::related_services(&proxy.proxy),
                ..Scope::default()
            });
        }
        let name = proxy.service.clone();
        let query = EntryQuery::Get {
            kind: proxy.kind.to_string(),
            name: name.clone(),
        };
        let gateway_entry = self.entries(query)?;
        let mut wildcard = Vec::new();
        if gateway_entry.iter().any(|row| row.links_to(WILDCARD)) {
            let Reading::Wildcard(names) = self.read(Topic::Wildcard(proxy.kind))? else {
                return None;
            };
            wildcard = names;
        }
        let linked = gateway_entry
            .iter()
            .flat_map(|row| &row.links)
            .filter(|link| *link != WILDCARD);
        // Include the gateway's own name, because a `service-defaults` entry with that name may
        // restrict calls to the gateway, for example with a rate limit.
        let services = linked.chain([&name]).chain(&wildcard).cloned().collect();
        Some(Scope {
            services,
            gateway_entry,
            wildcard,
        })
    }

    fn entries(&mut self, query: EntryQuery) -> Option<Vec<Arc<EntryRow>>> {
        match self.read(Topic::Entries(query))? {
            Reading::Entries(rows) => Some(rows),
            _ => None,
        }
    }

    /// Subscribes to `topic`, and returns its data if that has already arrived.
    ///
    /// The variant of the returned `Reading` always corresponds to the variant of `topic`. For
    /// example, `Topic::Entries` yields `Reading::Entries`.
    pub fn read(&mut self, topic: Topic) -> Option<Reading> {
        self.subscriptions.want(self.reader, topic).reading.clone()
    }
}
