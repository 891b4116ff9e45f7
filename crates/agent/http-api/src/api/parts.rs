//! The parts of an agent that start before its API, and that routes report on or control.

use std::sync::Arc;

use tribune_auth::agent_tokens::AgentAccess;
use tribune_certificates::AgentTls;
use tribune_client_agent::federation::{Datacenter, Federation};
use tribune_config::runtime::ListenAddress;
use tribune_gossip::Member;
use tribune_log::Log;
use tribune_log::audit::AuditLog;
use tribune_membership::LanPool;
use tribune_membership::wan_pool::WanPool;
use tribune_reporting::Outcomes;
use tribune_telemetry::Telemetry;

use super::balancers::Observers;
use super::lifecycle::{Lifecycle, LongWork};
use super::separate_balancers::SeparateBalancers;
use super::xds::XdsClients;

/// The arguments of [`Api::new`](super::Api::new).
pub struct AgentParts {
    pub membership: Membership,
    pub security: Security,
    pub monitoring: Monitoring,
    pub lifecycle: Lifecycle,
    pub long_work: LongWork,
}

/// This agent's identity, and the gossip pools that it belongs to.
#[derive(Clone, Debug)]
pub struct Membership {
    pub node_id: String,
    pub lan: Arc<LanPool>,
    /// The WAN gossip pool, which contains the servers of all datacenters.
    pub wan: Arc<WanPool>,
    /// The connections to other datacenters. This field is filled in after construction, because
    /// the connections start later than the gossip pools.
    pub federation: Option<Arc<Federation>>,
    /// True while handling a request that is addressed to another datacenter, as with `?dc=`. The
    /// agents of that datacenter are not in `lan`.
    pub is_remote: bool,
}

impl Membership {
    pub fn new(node_id: String, lan: Arc<LanPool>, wan: Arc<WanPool>) -> Membership {
        Membership {
            node_id,
            lan,
            wan,
            federation: None,
            is_remote: false,
        }
    }

    /// Returns the members of this agent's LAN gossip pool. Returns an empty list if the request is
    /// addressed to another datacenter, whose agents are not known here.
    pub fn agents(&self) -> Vec<Member> {
        if self.is_remote {
            Vec::new()
        } else {
            self.lan.members()
        }
    }

    /// Lists the datacenters, this agent's first and then by distance. The list is empty without
    /// the WAN pool.
    pub async fn datacenters(&self) -> Arc<[Datacenter]> {
        match &self.federation {
            Some(federation) => federation.datacenters().await,
            None => Arc::default(),
        }
    }
}

/// The agent's tokens, certificates and audit log.
#[derive(Clone, Debug, Default)]
pub struct Security {
    pub access: Arc<AgentAccess>,
    pub tls: Arc<AgentTls>,
    pub audit: Arc<AuditLog>,
}

/// The agent's log and metrics, and the state of its load balancers and xDS clients.
#[derive(Clone, Debug)]
pub struct Monitoring {
    pub log: Log,
    pub telemetry: Arc<Telemetry>,
    /// What has recently happened to the agent's requests and jobs.
    pub outcomes: Outcomes,
    pub load_balancers: Observers,
    pub separate_balancers: SeparateBalancers,
    /// Asks a client agent to compare its clock with the leader's.
    pub clock_comparison_request: Arc<tokio::sync::Notify>,
    pub xds: XdsClients,
    /// The gRPC addresses on which the agent listens. The cell is unset while the agent starts.
    pub grpc_addresses: Arc<std::sync::OnceLock<Vec<ListenAddress>>>,
}

impl Monitoring {
    pub fn new(log: Log, telemetry: Telemetry) -> Monitoring {
        let load_balancers = Observers::default();
        load_balancers.register(telemetry.registry());
        let xds = XdsClients::default();
        xds.register(telemetry.registry());
        Monitoring {
            log,
            telemetry: telemetry.into(),
            outcomes: load_balancers.outcomes().clone(),
            load_balancers,
            separate_balancers: SeparateBalancers::default(),
            clock_comparison_request: Arc::default(),
            xds,
            grpc_addresses: Arc::default(),
        }
    }
}
