//! The gossip pool of the servers of all datacenters, on `ports.serf_wan`. It shows which servers
//! there are, and how far away.
//!
//! The servers of one datacenter join each other here too. So a join with any server of another
//! datacenter connects all.
//!
//! `WanPool::open` starts the pool, and recalls the servers that were saved on disk. After that,
//! `keep_joining` runs the background work: it joins servers, and saves them for the next start.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join_all};
use tokio::sync::watch;
use tokio::time::sleep;
use tribune_base::Failure;
use tribune_base::listeners::{ENDING_TIME_MAX, ENDING_TIME_OPTIONAL, open_at_start};
use tribune_base::task::Task;
use tribune_config::runtime::JoinConfig;
use tribune_config::{GossipPool, RuntimeConfig};
use tribune_gossip::{
    AllowedNetworks, Member, MemberStatus, Members, PoolConfig, TagRules, Tags, Timing,
};
use tribune_gossip_driver::keys::PoolKeys;
use tribune_gossip_driver::known_agents::{KnownServer, WAN};
use tribune_gossip_driver::{Gossip, GossipSockets, PoolHandle, known_agents};
use tribune_replica::agents::{PRIMARY, PROMOTION, is_server};
use tribune_server::{Identity, Server, federation_driver};
use tribune_sorted::SortedSet;

use crate::joining::{JoinError, join_one, keep_joining_agent};
use crate::remembered_agents::use_disk;
use crate::{LanPool, keyring, removed_datacenters, self_registration};

/// This server's membership in the WAN gossip pool.
#[derive(Debug, Default)]
pub struct WanPool {
    /// The running pool. This is `None` on client agents, and if the pool is disabled or its port
    /// is in use.
    gossip: Option<Gossip>,
    /// The data directory, or `None` if the agent stores nothing on disk.
    data_dir: Option<PathBuf>,
    /// The servers of other datacenters that were read from disk at startup.
    saved_servers: Vec<KnownServer>,
    /// The datacenters whose servers have all disappeared from the WAN pool. This server lists them
    /// in a gossip tag. A server that was down when a datacenter was removed learns from the tag
    /// that it should forget that datacenter.
    removed: watch::Sender<Vec<String>>,
}

/// How often the agent checks that all servers of its datacenter are also in the WAN pool.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);
/// The first pause between attempts to join other servers, which then doubles. It is short because
/// a change of the gossip keys reaches only the current members of the WAN pool, so a new server
/// that joins late could miss one.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

impl WanPool {
    /// Opens the WAN pool with this server as its only member. If the port is in use, the agent
    /// runs without the pool, unless `retry_join_wan` is set.
    ///
    /// # Errors
    /// If a setting cannot be used.
    pub async fn open(config: &RuntimeConfig, identity: &Identity) -> Result<WanPool, Failure> {
        if !config.role.server {
            return Ok(WanPool::default());
        }
        let Some(bind) = config.network.serf_wan else {
            return Ok(WanPool::default());
        };
        let is_optional = config.join.wan_agents.is_empty();
        // An earlier agent process may still be ending, and about to release the port. Wait for it,
        // but only briefly if the agent can run without the pool.
        let port_wait_max = if is_optional {
            ENDING_TIME_OPTIONAL
        } else {
            ENDING_TIME_MAX
        };
        let open = async || GossipSockets::bind(bind);
        let sockets = match open_at_start(&bind, "Serf-WAN", port_wait_max, open).await {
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
        let data_dir = config.persistent_dir().map(Path::to_owned);
        let gossip = Gossip::start(sockets, settings, key_file)?;
        let saved_servers = use_disk(data_dir.clone(), known_agents::read_servers).await;
        let saved_servers = saved_servers.unwrap_or_default();
        for server in &saved_servers {
            gossip.handle.recall(server).await;
        }
        let removed = use_disk(data_dir.clone(), known_agents::read_removed).await;
        let removed = watch::Sender::new(removed.unwrap_or_default());
        Ok(WanPool {
            gossip: Some(gossip),
            data_dir,
            saved_servers,
            removed,
        })
    }

    /// Returns the pool's encryption keys, or `None` if this agent is not in a WAN pool.
    pub fn keys(&self) -> Option<&PoolKeys> {
        self.gossip.as_ref().map(|gossip| &gossip.keys)
    }

    /// Returns a handle to the pool, or `None` if this agent is not in a WAN pool.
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

    /// Keeps this server joined, in the WAN pool, to the servers in `retry_join_wan` and to the
    /// other servers of its own datacenter. Also saves the known servers, and warns if they
    /// disagree on the primary datacenter. Never returns.
    pub fn keep_joining<'a>(
        &'a self,
        config: &'a JoinConfig,
        datacenter: &'a str,
        lan: &'a LanPool,
    ) -> LocalBoxFuture<'a, ()> {
        Box::pin(self.run_background_work(config, datacenter, lan))
    }

    /// Runs all background work of the pool concurrently.
    async fn run_background_work(&self, config: &JoinConfig, datacenter: &str, lan: &LanPool) {
        let Some(gossip) = &self.gossip else {
            return pending().await;
        };
        tokio::join!(
            join_configured_servers(gossip, config, datacenter, lan),
            self.join_own_datacenter(gossip, lan),
            self.rejoin_after_restart(gossip, datacenter, config.retry_interval_wan),
            self.record_servers(gossip, datacenter),
            removed_datacenters::follow(gossip, self.data_dir.clone(), &self.removed),
            warn_of_several_primaries(gossip)
        );
    }

    /// Keeps joining the servers that are in the LAN pool but not yet in the WAN pool.
    async fn join_own_datacenter(&self, gossip: &Gossip, lan: &LanPool) {
        let mut pause = FIRST_PAUSE;
        loop {
            for address in missing_from_wan(&lan.members(), &self.members()) {
                // If the join fails, the server is still missing in the next round of this loop,
                // and is tried again.
                let _ = join_one(gossip, address).await;
            }
            sleep(pause).await;
            pause = COMPARE_INTERVAL.min(pause * 2);
        }
    }

    /// After a restart, reconnects this server to the other datacenters. It keeps trying to join
    /// the remote servers that it knew before the restart, until the WAN pool lists a live server
    /// of another datacenter.
    ///
    /// `open` has already loaded those servers from disk into the member list.
    async fn rejoin_after_restart(&self, gossip: &Gossip, datacenter: &str, pause_max: Duration) {
        // Older versions of Tribune saved the WAN servers as a list of addresses, without names and
        // tags. Read that format too.
        let old_format = use_disk(self.data_dir.clone(), |dir| known_agents::read(dir, WAN)).await;
        let old_format = old_format.unwrap_or_default();
        let longest_pause = pause_max.max(FIRST_PAUSE);
        let mut pause = FIRST_PAUSE;
        while !has_other_datacenter(&gossip.watch().borrow(), datacenter) {
            let servers = KnownServer::outside(&gossip.watch().borrow(), datacenter);
            let addresses = servers
                .iter()
                .map(|server| &server.address)
                .chain(&old_format);
            let addresses: Vec<_> = addresses.map(SocketAddr::to_string).collect();
            // `join` returns an error only if this server has left the pool.
            if addresses.is_empty() || gossip.join(&addresses).await.is_err() {
                break;
            }
            sleep(pause).await;
            pause = (pause * 2).min(longest_pause);
        }
    }

    /// Saves the names, addresses and tags of other datacenters' servers whenever they change, so
    /// that this server still knows them after a restart.
    async fn record_servers(&self, gossip: &Gossip, datacenter: &str) {
        let mut members = gossip.watch();
        let mut written = self.saved_servers.clone();
        members.mark_changed();
        while members.changed().await.is_ok() {
            let servers = KnownServer::outside(&members.borrow_and_update(), datacenter);
            if servers != written {
                written.clone_from(&servers);
                self.save_servers(servers).await;
            }
        }
    }

    async fn save_servers(&self, servers: Vec<KnownServer>) {
        use_disk(self.data_dir.clone(), move |dir| {
            known_agents::write(dir, WAN, &servers)
        })
        .await;
    }

    /// Returns a task that announces this server's cluster id and primary datacenter in its WAN
    /// gossip tags. The task also warns if several clusters share a datacenter name.
    pub fn describe(self: Arc<Self>, server: Server) -> Task {
        Box::pin(async move {
            if let Some(gossip) = &self.gossip {
                crate::wan_clusters::run(
                    gossip,
                    server.watch_cluster(),
                    federation_driver::state(&server).announcement(),
                    self.removed.subscribe(),
                )
                .await;
            }
        })
    }

    /// Joins the server of another datacenter.
    ///
    /// # Errors
    /// If this agent has no WAN pool, or the server does not answer.
    pub async fn join(&self, address: SocketAddr) -> Result<(), JoinError> {
        let gossip = self.gossip.as_ref();
        join_one(gossip.ok_or(JoinError::NoWanPool)?, address).await?;
        Ok(())
    }

    /// Marks a failed server as having left, and removes it from the member list if `prune` is set.
    /// `name` may omit the datacenter suffix. Returns false if there is no such server.
    pub async fn force_leave(&self, name: &str, datacenter: &str, prune: bool) -> bool {
        let Some(gossip) = &self.gossip else {
            return false;
        };
        let full_name = format!("{name}.{datacenter}");
        // `force_leave` fails only if this server has left the pool, which counts as not found.
        gossip.force_leave(name, prune).await.unwrap_or_default()
            || gossip
                .force_leave(&full_name, prune)
                .await
                .unwrap_or_default()
    }

    /// Leaves the pool gracefully, so that others do not consider this server failed. This takes a
    /// few seconds.
    pub async fn leave(&self) {
        if let Some(gossip) = &self.gossip {
            // Leaving fails only if another caller has already made this server leave.
            let _ = gossip.leave().await;
            self.save_servers(Vec::new()).await;
        }
    }
}

/// Joins the servers in `retry_join_wan`, and does so again whenever no server of another
/// datacenter is alive.
async fn join_configured_servers(
    gossip: &Gossip,
    config: &JoinConfig,
    datacenter: &str,
    lan: &LanPool,
) {
    // Do not join the WAN pool while Consul's servers still run in this datacenter, because other
    // Consul datacenters would mistake this server for one of them. We need not wait if the LAN
    // pool has a gossip label. Consul's agents send no label in their gossip packets, so they
    // cannot be members of such a pool.
    if config.label.is_empty() && !config.wan_agents.is_empty() {
        crate::consul_agents::await_no_consul_server(lan, datacenter).await;
    }
    let is_complete = |members: &Members| has_other_datacenter(members, datacenter);
    let interval = config.retry_interval_wan;
    let loss_message = "no server of another datacenter answers";
    let joins = config.wan_agents.iter().map(|agent| {
        keep_joining_agent(
            gossip,
            GossipPool::Wan,
            agent,
            interval,
            &is_complete,
            Box::new(|_answered| ()),
            loss_message,
        )
    });
    join_all(joins).await;
}

/// The name of this server in the pool.
pub fn name(config: &RuntimeConfig) -> String {
    format!("{}.{}", config.node.name, config.node.datacenter)
}

/// Returns this server's initial tags in the WAN pool.
pub fn tags(config: &RuntimeConfig, identity: &Identity) -> BTreeMap<String, String> {
    let mut tags = self_registration::tags(config, identity);
    // The tag `wan_join_port` tells members of the LAN pool where to join the WAN pool, so it has
    // no use in the WAN pool itself.
    tags.remove("wan_join_port");
    if config.security.acl_enabled {
        tags.insert(PRIMARY.to_owned(), config.node.primary_datacenter.clone());
    }
    tags
}

fn is_alive(member: &Member) -> bool {
    member.status == MemberStatus::Alive
}

/// Whether the pool contains a living server of a datacenter other than `datacenter`.
fn has_other_datacenter(members: &Members, datacenter: &str) -> bool {
    let mut living = members.values().filter(|member| is_alive(member));
    living.any(|member| member.tags.get("dc").is_some_and(|tag| tag != datacenter))
}

/// Collects the distinct values that living members have for `tag`.
fn tag_values(members: &Members, tag: &str) -> BTreeSet<String> {
    let living = members.values().filter(|member| is_alive(member));
    living
        .filter_map(|member| member.tags.get(tag).map(String::from))
        .collect()
}

/// Warns if running servers name different primary datacenters. The warning is repeated only when
/// the set of names changes.
///
/// Servers disagree briefly while `tribune operator promote` changes the primary, so the check is
/// delayed if any server announces such a change.
async fn warn_of_several_primaries(gossip: &Gossip) {
    let mut members = gossip.watch();
    let mut previous = BTreeSet::new();
    while members.changed().await.is_ok() {
        let is_promoting = !tag_values(&members.borrow_and_update(), PROMOTION).is_empty();
        if is_promoting {
            sleep(COMPARE_INTERVAL).await;
        }
        let named = tag_values(&members.borrow_and_update(), PRIMARY);
        if named.len() > 1 && named != previous {
            let primaries: Vec<_> = named.iter().map(String::as_str).collect();
            tracing::warn!(
                primaries = primaries.join(", "),
                "there are several primary datacenters, or they name each other: set the same \
                 primary_datacenter on all servers, or choose one with `tribune operator promote`"
            );
        }
        previous = named;
    }
}

/// Returns the WAN addresses of the servers that are alive in the LAN pool but not in the WAN pool.
fn missing_from_wan(lan: &[Member], wan: &[Member]) -> Vec<SocketAddr> {
    let wan_names: SortedSet<&str> = wan
        .iter()
        .filter(|member| is_alive(member))
        .map(|member| &*member.name)
        .collect();
    let servers = lan
        .iter()
        .filter(|member| is_alive(member) && is_server(member));
    let missing = servers.filter_map(|member| {
        let name = format!("{}.{}", member.name, member.tags.get("dc")?);
        let port = member.tags.get("wan_join_port")?.parse().ok()?;
        (!wan_names.contains(&*name)).then(|| SocketAddr::new(member.address.ip(), port))
    });
    missing.collect()
}

/// Returns the WAN pool's timing. It has its own settings, because messages between datacenters
/// take longer, and wrongly declaring a server failed costs more than noticing a failure late.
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
