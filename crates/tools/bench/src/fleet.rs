//! Many client agents in this process. They run the shipped code, without gossip and without ports.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tribune_client_agent::{ClientAgent, ClientAgentConfig};
use tribune_metrics::Registry;
use tribune_pki::PortTls;
use tribune_replica::cluster_identity::OwnCluster;
use tribune_rpc::PortAccess;
use tribune_testkit::WAIT_MAX;

pub struct Fleet {
    pub agents: Vec<ClientAgent>,
    _settings: (watch::Sender<Arc<PortTls>>, watch::Sender<OwnCluster>),
    _tasks: JoinSet<()>,
}

impl Fleet {
    pub fn start(count: usize, servers: &[SocketAddr], tls: Arc<PortTls>) -> Fleet {
        let mut cluster = OwnCluster::default();
        cluster.servers.extend(servers);
        let tls = watch::Sender::new(tls);
        let cluster = watch::Sender::new(cluster);
        let mut tasks = JoinSet::new();
        let agent = |number| {
            let keyring = watch::Sender::default();
            let members = watch::Sender::default();
            let config = ClientAgentConfig {
                datacenter: "dc1".to_owned(),
                node: format!("client{number}"),
                server_wait: WAIT_MAX,
                access: PortAccess::new(
                    keyring.subscribe(),
                    tls.subscribe(),
                    members.subscribe(),
                    "dc1",
                ),
                metrics: Registry::new(),
                permissions: Default::default(),
                views: Default::default(),
            };
            let (agent, run) = ClientAgent::start(config, cluster.subscribe());
            tasks.spawn(run);
            agent
        };
        let agents = (0..count).map(agent).collect();
        Fleet {
            agents,
            _settings: (tls, cluster),
            _tasks: tasks,
        }
    }
}
