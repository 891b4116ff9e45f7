//! The handle through which the rest of the agent uses the gossip pool of its datacenter.

#[cfg(test)]
mod tests;

use std::future::pending;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join_all};
use tokio::sync::{broadcast, watch};
use tokio::time::sleep;
use tribune_base::Failure;
use tribune_base::listeners::{ENDING_TIME_MAX, cannot_listen, open_at_start};
use tribune_config::RuntimeConfig;
use tribune_config::runtime::JoinConfig;
use tribune_gossip::{
    AllowedNetworks, Member, MemberStatus, Members, NodeDescription, NodeName, PoolConfig, Tags,
    Timing, UserEvent,
};
use tribune_gossip_driver::keys::PoolKeys;
use tribune_gossip_driver::known_agents::LAN;
use tribune_gossip_driver::{Gossip, GossipSockets, PoolHandle, Stopped, known_agents};
use tribune_replica::agents::server_address;
use tribune_replica::clusters::ClusterTag;
use tribune_replica::disk_health::{DISK, DiskHealth};
use tribune_replica::{agents, clusters};
use tribune_send_sync::SendSync;
use tribune_server::Identity;
use tribune_sorted::SortedSet;

use crate::gossip_keys::keyring;
use crate::joining::{JoinError, join_one, keep_joining_agent};
use crate::own_tags::OwnTags;
use crate::remembered_agents::{self, use_disk};
use crate::served_agents::ServedAgents;
use crate::{consul_agents, own_cluster, refused_agents, self_registration};

/// The versions of the protocols of an agent without gossip, as others have them.
const VERSIONS: [u8; 6] = [1, 5, 2, 2, 5, 4];
/// The time of a user's first event, as in the pool.
const EVENT_TIME_FIRST: u64 = 2;
/// The pause after an exchange with a server whose tags are outdated.
const REFRESH_PAUSE: Duration = Duration::from_secs(1);

/// The gossip pool of the datacenter.
#[derive(Debug, SendSync)]
pub struct LanPool {
    /// None if gossip is disabled.
    pub(crate) gossip: Option<Gossip>,
    pub(crate) members: watch::Receiver<Members>,
    pub(crate) name: String,
    /// The tags of this agent. The lock keeps their changes in order.
    pub(crate) tags: tokio::sync::Mutex<OwnTags>,
    /// None if the agent stores nothing.
    pub(crate) data_dir: Option<PathBuf>,
    rejoins_after_leave: bool,
    /// The time of the next event without gossip.
    event_time: AtomicU64,
    /// True once an agent of the configuration has answered.
    pub(crate) has_answer: watch::Sender<bool>,
    /// The names of the agents that have answered.
    found: broadcast::Sender<NodeName>,
    pub(crate) answers_consul_agents: watch::Sender<bool>,
    /// True while this server has replaced Consul's, and sees all other servers of its cluster.
    pub(crate) is_settled: watch::Sender<bool>,
    pub refused: refused_agents::RefusedAgents,
    pub served: ServedAgents,
}

/// The most names of found agents that wait for a reader.
const FOUND_WAITING_MAX: usize = 64;

impl LanPool {
    /// Opens the port, and starts with only this agent.
    ///
    /// # Errors
    /// If the port is in use, or a setting cannot be used.
    pub async fn open(config: &RuntimeConfig, identity: &Identity) -> Result<LanPool, Failure> {
        let sockets = match config.network.serf_lan {
            Some(address) => {
                let bind = async || GossipSockets::bind(address);
                let sockets = open_at_start(&address, "Serf-LAN", ENDING_TIME_MAX, bind).await;
                Some((
                    address,
                    sockets.map_err(cannot_listen(&address, "Serf-LAN"))?,
                ))
            }
            None => None,
        };
        LanPool::start(config, identity, sockets)
    }

    /// Starts with only this agent; without sockets, it stays alone.
    ///
    /// # Errors
    /// If a setting cannot be used.
    pub fn start(
        config: &RuntimeConfig,
        identity: &Identity,
        sockets: Option<(SocketAddr, GossipSockets)>,
    ) -> Result<LanPool, Failure> {
        let name = config.node.name.clone();
        let advertise = config.network.advertise;
        let mut own_tags = self_registration::tags(config, identity);
        let cluster = own_cluster::first_tag(config, identity);
        own_tags.extend(
            cluster
                .value()
                .map(|value| (clusters::CLUSTER.to_owned(), value)),
        );
        if config.join.label.is_empty() && sockets.is_some() {
            consul_agents::hide(&mut own_tags, config);
        }
        let asks_for_standby = own_tags.contains_key(agents::ASKS_FOR_STANDBY);
        let tags = Tags::new(&own_tags)?;
        let (gossip, members) = if let Some((bind, sockets)) = sockets {
            let (keyring, key_file) = keyring(config, "lan")?;
            let settings = PoolConfig {
                name,
                address: SocketAddr::new(advertise, bind.port()),
                tags,
                label: config.join.label.clone(),
                keyring,
                tag_rules: agents::TAG_RULES,
                allowed_networks: AllowedNetworks {
                    networks: config.join.allowed_networks.clone(),
                    setting: "serf_lan_allowed_cidrs",
                },
                timing: timing(&config.join),
            };
            let gossip = Gossip::start(sockets, settings, key_file)?;
            let members = gossip.watch();
            (Some(gossip), members)
        } else {
            let name = name.as_str().into();
            let address = SocketAddr::new(advertise, 0);
            let description = NodeDescription {
                name,
                address,
                tags,
                versions: VERSIONS,
            }
            .into();
            let own_member = Member {
                description,
                status: MemberStatus::Alive,
            };
            let members = Members::from([(own_member.name.clone(), own_member)]);
            (None, watch::channel(members).1)
        };
        Ok(LanPool {
            data_dir: config
                .role
                .data_dir
                .clone()
                .filter(|_| !config.dev && gossip.is_some()),
            gossip,
            refused: refused_agents::RefusedAgents::new(members.clone()),
            served: ServedAgents::default(),
            members,
            name: config.node.name.clone(),
            tags: OwnTags::new(own_tags).into(),
            rejoins_after_leave: config.join.rejoins_after_leave,
            event_time: AtomicU64::new(EVENT_TIME_FIRST),
            has_answer: watch::Sender::default(),
            found: broadcast::Sender::new(FOUND_WAITING_MAX),
            answers_consul_agents: watch::Sender::new(!asks_for_standby),
            is_settled: watch::Sender::default(),
        })
    }

    /// The members by their names, with this agent and those that failed or left a short time ago.
    pub fn members(&self) -> Vec<Member> {
        self.members.borrow().values().cloned().collect()
    }

    /// The members, and each change of them.
    pub fn watch(&self) -> watch::Receiver<Members> {
        self.members.clone()
    }

    /// Joins the agents of the configuration, and those that were in the pool before a restart.
    /// Joins them again whenever no other server answers. Returns only if none of the configuration
    /// answers in time, not even this agent itself.
    pub fn keep_joining<'a>(
        &'a self,
        config: &'a JoinConfig,
        datacenter: &'a str,
    ) -> LocalBoxFuture<'a, Failure> {
        Box::pin(self.join_until_given_up(config, datacenter))
    }

    async fn join_until_given_up(&self, config: &JoinConfig, datacenter: &str) -> Failure {
        let agents = &config.agents;
        let interval = config.retry_interval;
        let retry_max = config.retry_max;
        let Some(gossip) = &self.gossip else {
            return pending().await;
        };
        let has_server = |members: &Members| agents::has_server(members, datacenter, &self.name);
        let loss = format!("no other server of datacenter {datacenter:?} answers");
        // The addresses that have not turned out to be this agent itself.
        let others = &Mutex::new(
            agents
                .iter()
                .map(String::as_str)
                .collect::<SortedSet<&str>>(),
        );
        let join = |agent| {
            let answered = move |names: Vec<NodeName>| {
                let mut others = others.lock().unwrap_or_else(PoisonError::into_inner);
                if names.is_empty() && others.remove(agent) && others.is_empty() && !self.knew_any()
                {
                    gossip.is_alone();
                }
                self.has_found(names);
            };
            keep_joining_agent(
                gossip,
                agent,
                interval,
                &has_server,
                Box::new(answered),
                &loss,
            )
        };
        let joins = consul_agents::join_until_settled(self, || {
            join_all(agents.iter().map(|agent| join(agent)))
        });
        let give_up = async {
            sleep(interval.saturating_mul(retry_max)).await;
            let never_ends = retry_max == 0 || agents.is_empty();
            if never_ends || *self.has_answer.borrow() || self.members.borrow().len() > 1 {
                pending::<()>().await;
            }
        };
        let rejoins = async {
            remembered_agents::rejoin(gossip, self.data_dir.clone(), interval).await;
            remembered_agents::record(self.watch(), &self.name, self.data_dir.clone()).await;
            pending::<()>().await;
        };
        tokio::select! {
            _ = async { tokio::join!(joins, rejoins) } => {}
            () = give_up => {}
        }
        format!("no address in retry_join answered within retry_max = {retry_max} intervals").into()
    }

    /// The living agent that has the name of this one, if there is one.
    pub fn name_holder(&self) -> watch::Receiver<Option<SocketAddr>> {
        self.gossip
            .as_ref()
            .map_or_else(|| watch::channel(None).1, Gossip::name_holder)
    }

    /// None without gossip.
    pub fn keys(&self) -> Option<&PoolKeys> {
        self.gossip.as_ref().map(|gossip| &gossip.keys)
    }

    /// None without gossip.
    pub fn handle(&self) -> Option<&PoolHandle> {
        self.gossip.as_ref().map(|gossip| &gossip.handle)
    }

    /// True if this agent has a key, of the configuration or of its data directory.
    pub fn has_key(&self) -> bool {
        self.keys()
            .is_some_and(|keys| !keys.keyring.borrow().keys.is_empty())
    }

    /// False if this agent is the only one that there can be.
    pub fn has_gossip(&self) -> bool {
        self.gossip.is_some()
    }

    /// The agents that the configuration or an operator leads to, from now on.
    pub fn found(&self) -> broadcast::Receiver<NodeName> {
        self.found.subscribe()
    }

    fn has_found(&self, names: Vec<NodeName>) {
        self.has_answer.send_replace(true);
        for name in names {
            // A server needs no names.
            let _ = self.found.send(name);
        }
    }

    /// True if there were other agents before a restart.
    fn knew_any(&self) -> bool {
        let known = self
            .data_dir
            .as_deref()
            .and_then(|dir| known_agents::read(dir, LAN).ok());
        known.is_some_and(|known| !known.is_empty())
    }

    /// True once this agent has the state of another one, or there is no other. Before, it may know
    /// only a few members.
    pub fn knows_pool(&self) -> watch::Receiver<bool> {
        self.gossip
            .as_ref()
            .map_or_else(|| watch::channel(false).1, Gossip::knows_pool)
    }

    /// Waits until an agent of the configuration has answered, or turned out to be this one.
    pub async fn answered(&self) {
        // It fails only after the end of the pool.
        let _ = self
            .has_answer
            .subscribe()
            .wait_for(|has_answer| *has_answer)
            .await;
    }

    /// Writes the known agents to the disk now, because this one is about to start again.
    pub async fn record_agents_now(&self) {
        let others = known_agents::others(&self.members.borrow(), &self.name);
        use_disk(self.data_dir.clone(), move |dir| {
            known_agents::write(dir, LAN, &others)
        })
        .await;
    }

    /// Says in the pool to which cluster this agent belongs, and whether its disk is good.
    ///
    /// # Errors
    /// If this agent has left the pool.
    pub async fn describe(&self, cluster: ClusterTag, disk: DiskHealth) -> Result<(), Stopped> {
        self.set_tags([
            (clusters::CLUSTER, cluster.value().as_deref()),
            (DISK, disk.tag()),
        ])
        .await
    }

    /// Changes some tags of this agent; none removes one.
    ///
    /// # Errors
    /// If this agent has left the pool.
    pub async fn set_tags<const N: usize>(
        &self,
        changes: [(&str, Option<&str>); N],
    ) -> Result<(), Stopped> {
        let mut tags = self.tags.lock().await;
        let update = tags.change(&changes);
        if let Some(shortage) = update.shortage {
            shortage.warn();
        }
        match (update.tags, &self.gossip) {
            (Some(tags), Some(gossip)) => gossip.set_tags(tags).await,
            _ => Ok(()),
        }
    }

    /// Whether this server may answer the calls of Consul's agents, and each change of that.
    pub fn answers_consul_agents(&self) -> watch::Receiver<bool> {
        self.answers_consul_agents.subscribe()
    }

    /// Why this agent finds no server, if Consul's are the only other ones.
    pub fn why_only_consul(&self) -> Option<String> {
        consul_agents::why_only_consul(&self.members.borrow(), &self.name)
    }

    /// Why this agent knows no other; none if it knows some, or has tried none.
    pub fn why_alone(&self) -> Option<String> {
        let (agent, why) = self.handle()?.join_failure()?;
        let is_alone = self.members.borrow().len() < 2;
        // The other agent sends only this text, which names the tag that differs.
        let advice = if why.contains(" dc=") {
            ". All agents of a pool need the same datacenter: correct it, or retry_join"
        } else {
            ""
        };
        is_alone.then(|| format!("this agent cannot join {agent}: {why}{advice}"))
    }

    /// Joins the pool of another agent.
    ///
    /// # Errors
    /// The reason, if it does not answer, or belongs to another cluster.
    pub async fn join(&self, address: SocketAddr) -> Result<(), JoinError> {
        let gossip = self.gossip.as_ref().ok_or(JoinError::NoLanPool)?;
        let Some(name) = join_one(gossip, address).await? else {
            return Ok(());
        };
        let clusters = clusters::apart(&self.members.borrow(), [&self.name, &name]);
        self.has_found(vec![name.clone()]);
        let Some([own_cluster, other]) = clusters else {
            return Ok(());
        };
        Err(JoinError::OtherCluster {
            name,
            own: own_cluster,
            other,
        })
    }

    /// Exchanges states with servers whose tags are outdated. A server that restarts quickly and
    /// without its data replaces its old tags only once it hears of them.
    pub async fn refresh(self: Arc<Self>, mut servers: watch::Receiver<Option<SocketAddr>>) {
        let Some(gossip) = &self.gossip else { return };
        while servers.changed().await.is_ok() {
            let server = *servers.borrow_and_update();
            let members = self.members();
            if let Some(member) = members.iter().find(|it| server_address(it) == server) {
                // The next connection tries again.
                let _ = join_one(gossip, member.address).await;
            }
            sleep(REFRESH_PAUSE).await;
        }
    }

    /// Removes a failed member, from the list too if `prune`. A living one comes back.
    ///
    /// # Errors
    /// If this agent has left the pool.
    pub async fn force_leave(&self, name: &str, prune: bool) -> Result<(), Stopped> {
        match &self.gossip {
            Some(gossip) => gossip.force_leave(name, prune).await.map(drop),
            None => Ok(()),
        }
    }

    /// Sends an event to all other agents, of at most `EVENT_BYTES_MAX`, and returns its time.
    ///
    /// # Errors
    /// If this agent has left the pool.
    pub async fn send_event(&self, name: String, payload: Vec<u8>) -> Result<u64, Stopped> {
        match &self.gossip {
            Some(gossip) => gossip.send_event(name, payload).await,
            None => Ok(self.event_time.fetch_add(1, Ordering::Relaxed)),
        }
    }

    /// The events of other agents from now on; none without gossip.
    pub fn events(&self) -> Option<broadcast::Receiver<UserEvent>> {
        self.gossip.as_ref().map(Gossip::events)
    }

    /// Leaves the pool, so that others do not take this agent for failed. It takes a few seconds.
    /// The next start joins only the agents of the configuration, unless `rejoin_after_leave` is
    /// set.
    pub async fn leave(&self) {
        if let Some(gossip) = &self.gossip
            // It has left already if somebody else called this.
            && gossip.leave().await.is_ok()
            && !self.rejoins_after_leave
        {
            use_disk(self.data_dir.clone(), |dir| {
                known_agents::write::<SocketAddr>(dir, LAN, &[])
            })
            .await;
        }
    }
}

fn timing(config: &JoinConfig) -> Timing {
    Timing {
        gossip_interval: config.gossip_interval,
        gossip_nodes: usize::try_from(config.gossip_nodes).unwrap_or(usize::MAX),
        probe_interval: config.probe_interval,
        probe_timeout: config.probe_timeout.min(config.probe_interval),
        suspicion_mult: config.suspicion_mult,
        retransmit_mult: config.retransmit_mult,
        reconnect_timeout: config.reconnect_timeout,
        ..Timing::default()
    }
}
