//! The gossip pool of the servers of all datacenters, on `ports.serf_wan`. It shows which servers
//! there are, and how far away.
//!
//! The servers of one datacenter join each other here too. So a join with any server of another
//! datacenter connects all.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join_all};
use tokio::sync::watch;
use tokio::time::sleep;
use tribune_base::Failure;
use tribune_base::listeners::{ENDING_TIME_MAX, ENDING_TIME_OPTIONAL, open_at_start};
use tribune_base::task::Task;
use tribune_config::RuntimeConfig;
use tribune_config::runtime::JoinConfig;
use tribune_gossip::{
    AllowedNetworks, Member, MemberStatus, Members, PoolConfig, TagRules, Tags, Timing,
};
use tribune_gossip_driver::keys::PoolKeys;
use tribune_gossip_driver::known_agents::{KnownServer, WAN};
use tribune_gossip_driver::{Gossip, GossipSockets, PoolHandle, known_agents};
use tribune_replica::agents::{PRIMARY, PROMOTION, is_server};
use tribune_server::{Identity, Server, copies};
use tribune_sorted::SortedSet;

use crate::joining::{JoinError, join_one, keep_joining_agent};
use crate::remembered_agents::use_disk;
use crate::{LanPool, keyring, removed_datacenters, self_registration};

/// This server's part in the pool.
#[derive(Debug, Default)]
pub struct WanPool {
    /// None on client agents, and if the pool is disabled or its port in use.
    gossip: Option<Gossip>,
    /// None if the agent stores nothing.
    data_dir: Option<PathBuf>,
    /// The servers of other datacenters that the disk had at the start.
    recalled: Vec<KnownServer>,
    /// The datacenters that this server has seen vanish.
    removed: watch::Sender<Vec<String>>,
}

/// How often the servers of the own datacenter are compared with the pool.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);
/// A new server joins sooner, or it would miss a change of keys. The pause doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

impl WanPool {
    /// Starts with only this server. If the port is in use, the agent works without the pool, as
    /// long as it does not have to join another datacenter.
    ///
    /// # Errors
    /// If a setting cannot be used.
    pub async fn open(config: &RuntimeConfig, identity: &Identity) -> Result<WanPool, Failure> {
        let Some(bind) = config.network.serf_wan.filter(|_| config.role.server) else {
            return Ok(WanPool::default());
        };
        let is_optional = config.join.wan_agents.is_empty();
        let time_max = if is_optional {
            ENDING_TIME_OPTIONAL
        } else {
            ENDING_TIME_MAX
        };
        let open = async || GossipSockets::bind(bind);
        let sockets = match open_at_start(&bind, "Serf-WAN", time_max, open).await {
            Ok(sockets) => sockets,
            Err(error) if is_optional => {
                tracing::warn!(
                    address = %bind, %error,
                    "cannot listen for servers of other datacenters: set ports.serf_wan to a free \
                     port, or to -1 if there are none"
                );
                return Ok(WanPool::default());
            }
            Err(error) => {
                return Err(format!("cannot listen on {bind} for Serf-WAN: {error}").into());
            }
        };
        let (keyring, key_file) = keyring(config, "wan")?;
        let settings = PoolConfig {
            name: name(config),
            address: SocketAddr::new(config.network.advertise_wan, bind.port()),
            tags: Tags::new(&tags(config, identity))?,
            label: config.join.label.clone(),
            keyring,
            tag_rules: TagRules {
                same: None,
                unique: Some("id"),
            },
            allowed_networks: AllowedNetworks {
                networks: config.join.wan_allowed_networks.clone(),
                setting: "serf_wan_allowed_cidrs",
            },
            timing: timing(&config.join),
        };
        let data_dir = config.role.data_dir.clone().filter(|_| !config.dev);
        let gossip = Gossip::start(sockets, settings, key_file)?;
        let recalled = use_disk(data_dir.clone(), known_agents::read_servers).await;
        let recalled = recalled.unwrap_or_default();
        for server in &recalled {
            gossip.handle.recall(server).await;
        }
        let removed = use_disk(data_dir.clone(), known_agents::read_removed).await;
        let removed = watch::Sender::new(removed.unwrap_or_default());
        Ok(WanPool {
            gossip: Some(gossip),
            data_dir,
            recalled,
            removed,
        })
    }

    /// None without the pool.
    pub fn keys(&self) -> Option<&PoolKeys> {
        self.gossip.as_ref().map(|gossip| &gossip.keys)
    }

    /// None without the pool.
    pub fn handle(&self) -> Option<&PoolHandle> {
        self.gossip.as_ref().map(|gossip| &gossip.handle)
    }

    /// The servers of all datacenters, named `node.datacenter`.
    pub fn members(&self) -> Vec<Member> {
        self.gossip
            .as_ref()
            .map(Gossip::members)
            .unwrap_or_default()
    }

    /// Joins the configured servers and this datacenter's servers. Never returns.
    pub fn keep_joining<'a>(
        &'a self,
        config: &'a JoinConfig,
        datacenter: &'a str,
        lan: &'a LanPool,
    ) -> LocalBoxFuture<'a, ()> {
        Box::pin(self.join_and_follow(config, datacenter, lan))
    }

    async fn join_and_follow(&self, config: &JoinConfig, datacenter: &str, lan: &LanPool) {
        let Some(gossip) = &self.gossip else {
            return pending().await;
        };
        let has_other = |members: &Members| {
            let mut living = members
                .values()
                .filter(|member| member.status == MemberStatus::Alive);
            living.any(|member| member.tags.get("dc").is_some_and(|tag| tag != datacenter))
        };
        let interval = config.retry_interval_wan;
        let loss = "no server of another datacenter answers";
        let join =
            |agent| keep_joining_agent(gossip, agent, interval, &has_other, Box::new(|_| ()), loss);
        let joins = async {
            if config.label.is_empty() && !config.wan_agents.is_empty() {
                crate::consul_agents::await_no_consul_server(lan, datacenter).await;
            }
            join_all(config.wan_agents.iter().map(|agent| join(agent))).await
        };
        let follow = async {
            let mut pause = FIRST_PAUSE;
            loop {
                for address in missing(&lan.members(), &self.members()) {
                    // The next comparison tries again.
                    let _ = join_one(gossip, address).await;
                }
                sleep(pause).await;
                pause = COMPARE_INTERVAL.min(pause * 2);
            }
        };
        let rejoin = async {
            // The file of an earlier version has only addresses.
            let earlier = use_disk(self.data_dir.clone(), |dir| known_agents::read(dir, WAN)).await;
            let earlier = earlier.unwrap_or_default();
            let mut pause = FIRST_PAUSE;
            while !has_other(&gossip.watch().borrow()) {
                let known = KnownServer::outside(&gossip.watch().borrow(), datacenter);
                let addresses = known.iter().map(|server| &server.address).chain(&earlier);
                let addresses: Vec<_> = addresses.map(SocketAddr::to_string).collect();
                if addresses.is_empty() || gossip.join(&addresses).await.is_err() {
                    break;
                }
                sleep(pause).await;
                pause = interval.max(FIRST_PAUSE).min(pause * 2);
            }
        };
        let record = self.record_servers(gossip, datacenter);
        let removals = removed_datacenters::follow(gossip, self.data_dir.clone(), &self.removed);
        tokio::join!(
            joins,
            follow,
            rejoin,
            record,
            removals,
            warn_of_primaries(gossip)
        );
    }

    /// Keeps the servers of other datacenters on disk, for the next start.
    async fn record_servers(&self, gossip: &Gossip, datacenter: &str) {
        let mut members = gossip.watch();
        let mut written = self.recalled.clone();
        members.mark_changed();
        while members.changed().await.is_ok() {
            let servers = KnownServer::outside(&members.borrow_and_update(), datacenter);
            if servers != written {
                written.clone_from(&servers);
                self.write(servers).await;
            }
        }
    }

    async fn write(&self, servers: Vec<KnownServer>) {
        use_disk(self.data_dir.clone(), move |dir| {
            known_agents::write(dir, WAN, &servers)
        })
        .await;
    }

    /// Tells the others the cluster and the primary of this server, and warns if several clusters
    /// share a name.
    pub fn describe(self: Arc<Self>, server: Server) -> Task {
        Box::pin(async move {
            if let Some(gossip) = &self.gossip {
                crate::wan_clusters::run(
                    gossip,
                    server.watch_cluster(),
                    copies::state(&server).announcement(),
                    self.removed.subscribe(),
                )
                .await;
            }
        })
    }

    /// Joins the server of another datacenter.
    ///
    /// # Errors
    /// The reason, if it does not answer.
    pub async fn join(&self, address: SocketAddr) -> Result<(), JoinError> {
        let gossip = self.gossip.as_ref();
        join_one(gossip.ok_or(JoinError::NoWanPool)?, address).await?;
        Ok(())
    }

    /// Removes a failed server, from the list too if `prune`. Its name may lack the datacenter.
    /// False if there is no such server.
    pub async fn force_leave(&self, name: &str, datacenter: &str, prune: bool) -> bool {
        let Some(gossip) = &self.gossip else {
            return false;
        };
        let whole = format!("{name}.{datacenter}");
        // It fails only if this server has left.
        gossip.force_leave(name, prune).await.unwrap_or_default()
            || gossip.force_leave(&whole, prune).await.unwrap_or_default()
    }

    /// Leaves the pool, so that others do not take this server for failed. It takes a few seconds.
    pub async fn leave(&self) {
        if let Some(gossip) = &self.gossip {
            // It has left already if somebody else called this.
            let _ = gossip.leave().await;
            self.write(Vec::new()).await;
        }
    }
}

/// The name of this server in the pool.
pub fn name(config: &RuntimeConfig) -> String {
    format!("{}.{}", config.node.name, config.node.datacenter)
}

/// The tags with which it starts.
pub fn tags(config: &RuntimeConfig, identity: &Identity) -> BTreeMap<String, String> {
    let mut tags = self_registration::tags(config, identity);
    tags.remove("wan_join_port");
    if config.security.acl_enabled {
        tags.insert(PRIMARY.to_owned(), config.node.primary_datacenter.clone());
    }
    tags
}

/// Warns if running servers name several primary datacenters, once for each set of names. During a
/// promotion, they do so for a moment.
async fn warn_of_primaries(gossip: &Gossip) {
    let mut members = gossip.watch();
    let mut known = BTreeSet::new();
    let primaries = |members: &Members, tag| {
        let living = members
            .values()
            .filter(|member| member.status == MemberStatus::Alive);
        living
            .filter_map(|it| it.tags.get(tag).map(String::from))
            .collect::<BTreeSet<_>>()
    };
    while members.changed().await.is_ok() {
        if !primaries(&members.borrow_and_update(), PROMOTION).is_empty() {
            sleep(COMPARE_INTERVAL).await;
        }
        let named = primaries(&members.borrow_and_update(), PRIMARY);
        if named.len() > 1 && named != known {
            tracing::warn!(
                primaries = Vec::from_iter(named.clone()).join(", "),
                "there are several primary datacenters, or they name each other: set the same \
                 primary_datacenter on all servers, or choose one with `tribune operator promote`"
            );
        }
        known = named;
    }
}

/// The addresses in this pool of the living servers of the own datacenter that are not in it.
fn missing(lan: &[Member], wan: &[Member]) -> Vec<SocketAddr> {
    let is_alive = |member: &&Member| member.status == MemberStatus::Alive;
    let known: SortedSet<&str> = wan
        .iter()
        .filter(is_alive)
        .map(|member| &*member.name)
        .collect();
    let servers = lan.iter().filter(is_alive);
    let servers = servers.filter(|member| is_server(member));
    let missing = servers.filter_map(|member| {
        let name = format!("{}.{}", member.name, member.tags.get("dc")?);
        let port = member.tags.get("wan_join_port")?.parse().ok()?;
        (!known.contains(&*name)).then(|| SocketAddr::new(member.address.ip(), port))
    });
    missing.collect()
}

/// Messages between datacenters take longer, and a wrong failure costs more than a late one.
fn timing(config: &JoinConfig) -> Timing {
    Timing {
        gossip_interval: config.wan_gossip_interval,
        gossip_nodes: usize::try_from(config.wan_gossip_nodes).unwrap_or(usize::MAX),
        probe_interval: config.wan_probe_interval,
        probe_timeout: config.wan_probe_timeout.min(config.wan_probe_interval),
        suspicion_mult: config.wan_suspicion_mult,
        retransmit_mult: config.wan_retransmit_mult,
        reconnect_timeout: config.wan_reconnect_timeout,
        push_pull_interval: Duration::from_secs(60),
        ..Timing::default()
    }
}
