//! The handle through which the rest of the agent uses the gossip pool of its datacenter.
//!
//! The pool is the set of agents that watch each other by gossip. `LanPool` joins it, lists its
//! members, and publishes this agent's tags. If gossip is disabled, the same methods work on a
//! fixed member list that holds only this agent.

#[cfg(test)]
mod tests;

use std::future::pending;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join_all};
use tokio::sync::{broadcast, watch};
use tokio::time::sleep;
use tribune_base::Failure;
use tribune_base::listeners::{ENDING_TIME_MAX, cannot_listen, open_at_start};
use tribune_config::runtime::JoinConfig;
use tribune_config::{GossipPool, RuntimeConfig};
use tribune_gossip::{
    AllowedNetworks, ContactError, Member, MemberStatus, Members, NodeDescription, NodeName,
    PoolConfig, Tags, Timing, UserEvent,
};
use tribune_gossip_driver::keys::PoolKeys;
use tribune_gossip_driver::known_agents::LAN;
use tribune_gossip_driver::{Gossip, GossipSockets, PoolHandle, Stopped, known_agents};
use tribune_replica::agents::server_address;
use tribune_replica::cluster_identity::ClusterTag;
use tribune_replica::disk_health::{DISK, DiskHealth};
use tribune_replica::{agents, cluster_identity};
use tribune_send_sync::SendSync;
use tribune_server::Identity;
use tribune_sorted::SortedSet;

use crate::gossip_keys::keyring;
use crate::joining::{JoinError, join_one, keep_joining_agent};
use crate::own_tags::OwnTags;
use crate::remembered_agents::{self, use_disk};
use crate::served_agents::ServedAgents;
use crate::unanswered_calls::UnansweredCalls;
use crate::{consul_agents, own_cluster, refused_agents, self_registration};

/// The protocol versions that an agent without gossip reports for itself. A normal member reports
/// the same ones. They are the minimum, maximum and current version for memberlist, and then the
/// same three for Serf.
const VERSIONS: [u8; 6] = [1, 5, 2, 2, 5, 4];
/// The Lamport time of the first user event if gossip is disabled. It matches the time that the
/// gossip protocol gives to its first event.
const EVENT_TIME_FIRST: u64 = 2;
/// The minimum pause between two gossip push/pulls in `LanPool::refresh`. That method contacts the
/// servers for which the pool has outdated tags, so that they announce their current ones.
const REFRESH_PAUSE: Duration = Duration::from_secs(1);
/// The capacity of the channel that broadcasts the names of agents that have answered a join.
const FOUND_WAITING_MAX: usize = 64;

/// The gossip pool of the datacenter.
#[derive(Debug, SendSync)]
pub struct LanPool {
    /// The running gossip protocol, or `None` if gossip is disabled.
    pub(crate) gossip: Option<Gossip>,
    pub(crate) members: watch::Receiver<Members>,
    pub(crate) name: String,
    /// The tags of this agent. The lock keeps their changes in order.
    pub(crate) tags: tokio::sync::Mutex<OwnTags>,
    /// The data directory, or `None` if the agent stores nothing on disk or gossip is disabled.
    pub(crate) data_dir: Option<PathBuf>,
    rejoins_after_leave: bool,
    is_leaving: AtomicBool,
    /// The Lamport time of the next user event. It is used only if gossip is disabled.
    event_time: AtomicU64,
    /// True once a join has been answered, whether it came from `retry_join` or from an operator's
    /// `join` command.
    pub(crate) has_answer: watch::Sender<bool>,
    /// Broadcasts within this process the name of each agent that this agent has joined.
    found: broadcast::Sender<NodeName>,
    /// True while this server may answer the RPCs of Consul's agents. It is false while those
    /// agents should use Consul's own servers instead, for example before a migration has copied
    /// Consul's data.
    pub(crate) answers_consul_agents: watch::Sender<bool>,
    /// True if this server's cluster has taken over from Consul's servers, and all other servers of
    /// the cluster are alive in the gossip pool. `consul_agents::follow_pool` sets it.
    ///
    /// `retry_join` is paused while this is true, because it may still list the old Consul servers.
    /// If they were restarted to roll the migration back, a join would pull them into the pool
    /// before their data is restored.
    pub(crate) is_settled: watch::Sender<bool>,
    /// The Consul agents whose requests this server has refused recently.
    pub refused: refused_agents::RefusedAgents,
    /// The addresses of the Consul agents that have successfully called this server.
    pub served: ServedAgents,
    /// The methods that Consul's agents have called on this server, and that Tribune lacks.
    pub unanswered: UnansweredCalls,
}

impl LanPool {
    /// Opens the gossip port, and starts a pool with this agent as its only member.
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

    /// Starts a pool with this agent as its only member. Without `sockets`, gossip is disabled.
    ///
    /// # Errors
    /// If a setting cannot be used.
    pub fn start(
        config: &RuntimeConfig,
        identity: &Identity,
        sockets: Option<(SocketAddr, GossipSockets)>,
    ) -> Result<LanPool, Failure> {
        let name = config.node.name.clone();
        let mut own_tags = self_registration::tags(config, identity);
        let cluster = own_cluster::first_tag(config, identity);
        if let Some(value) = cluster.value() {
            own_tags.insert(cluster_identity::CLUSTER.to_owned(), value);
        }
        // Consul's agents can join a pool that has no gossip label, and send requests to any member
        // with the tag `role=consul`. So even a server starts without that tag, until it is ready
        // for them.
        if config.join.label.is_empty() && sockets.is_some() {
            consul_agents::hide(&mut own_tags, config);
        }
        let asks_for_standby = own_tags.contains_key(agents::ASKS_FOR_STANDBY);
        let tags = Tags::new(&own_tags)?;
        let (gossip, members) = if let Some((bind, sockets)) = sockets {
            let gossip = start_gossip(config, name, tags, bind, sockets)?;
            let members = gossip.watch();
            (Some(gossip), members)
        } else {
            (None, members_without_gossip(config, &name, tags))
        };
        let data_dir = if gossip.is_some() {
            config.persistent_dir().map(Path::to_owned)
        } else {
            None
        };
        Ok(LanPool {
            data_dir,
            gossip,
            refused: refused_agents::RefusedAgents::new(members.clone()),
            served: ServedAgents::default(),
            unanswered: UnansweredCalls::default(),
            members,
            name: config.node.name.clone(),
            tags: OwnTags::new(own_tags).into(),
            rejoins_after_leave: config.join.rejoins_after_leave,
            is_leaving: AtomicBool::new(false),
            event_time: AtomicU64::new(EVENT_TIME_FIRST),
            has_answer: watch::Sender::default(),
            found: broadcast::Sender::new(FOUND_WAITING_MAX),
            // A server with the setting `start_in_standby` may still have to receive its data. It
            // does not answer Consul's agents at first, because they could read an empty catalog.
            answers_consul_agents: watch::Sender::new(!asks_for_standby),
            is_settled: watch::Sender::default(),
        })
    }

    /// Returns the members sorted by name, including this agent and any that recently failed or
    /// left.
    pub fn members(&self) -> Vec<Member> {
        self.members.borrow().values().cloned().collect()
    }

    /// Returns a receiver of the member list, which is notified of every change.
    pub fn watch(&self) -> watch::Receiver<Members> {
        self.members.clone()
    }

    /// Joins the agents in `retry_join`, and those that were in the pool before a restart. The
    /// `retry_join` addresses are joined again whenever no other server answers.
    ///
    /// Returns only on failure, when none of the addresses has answered within `retry_max`
    /// intervals.
    pub fn keep_joining<'a>(
        &'a self,
        config: &'a JoinConfig,
        datacenter: &'a str,
    ) -> LocalBoxFuture<'a, Failure> {
        Box::pin(self.join_until_given_up(config, datacenter))
    }

    /// Keeps the `retry_join` attempts and the rejoining of remembered agents running, until
    /// `await_giving_up` returns.
    async fn join_until_given_up(&self, config: &JoinConfig, datacenter: &str) -> Failure {
        let Some(gossip) = &self.gossip else {
            return pending().await;
        };
        let interval = config.retry_interval;
        let has_server = |members: &Members| agents::has_server(members, datacenter, &self.name);
        let loss_message = format!("no other server of datacenter {datacenter:?} answers");

        // The `retry_join` entries that have not turned out to be this agent itself. The set is
        // kept when the attempts are paused and started again.
        let other_agents: SortedSet<&str> = config.agents.iter().map(String::as_str).collect();
        let other_agents = &Mutex::new(other_agents);
        let join = |agent| {
            let on_answer = move |names: Vec<NodeName>| {
                self.on_retry_join_answer(gossip, other_agents, agent, names);
            };
            keep_joining_agent(
                gossip,
                GossipPool::Lan,
                agent,
                interval,
                &has_server,
                Box::new(on_answer),
                &loss_message,
            )
        };
        let joins = consul_agents::join_until_settled(self, || {
            join_all(config.agents.iter().map(|agent| join(agent)))
        });
        let rejoins = self.rejoin_and_remember(gossip, interval);
        let endless_joining = async { tokio::join!(joins, rejoins) };
        tokio::select! {
            _ = endless_joining => {}
            () = self.await_giving_up(config) => {}
        }
        let retry_max = config.retry_max;
        format!("no address in retry_join answered within retry_max = {retry_max} intervals").into()
    }

    /// Records that `agent`, an entry of `retry_join`, has answered. `names` lists who answered,
    /// and is empty if the entry leads to this agent itself. That counts as an answer too.
    ///
    /// `other_agents` holds the entries that have not turned out to be this agent. If none remains,
    /// and no agent is remembered from before a restart, this agent knows that it is alone.
    fn on_retry_join_answer(
        &self,
        gossip: &Gossip,
        other_agents: &Mutex<SortedSet<&str>>,
        agent: &str,
        names: Vec<NodeName>,
    ) {
        let mut other_agents = other_agents.lock().unwrap_or_else(PoisonError::into_inner);
        let is_this_agent = names.is_empty();
        if is_this_agent {
            let was_last_entry = other_agents.remove(agent) && other_agents.is_empty();
            if was_last_entry && !self.knew_other_agents() {
                gossip.mark_alone();
            }
        }
        self.record_answer(names);
    }

    /// Joins the agents known from before a restart, then keeps their list on disk. Never returns.
    async fn rejoin_and_remember(&self, gossip: &Gossip, interval: Duration) {
        remembered_agents::rejoin(gossip, self.data_dir.clone(), interval).await;
        remembered_agents::record(self.watch(), &self.name, self.data_dir.clone()).await;
        pending::<()>().await;
    }

    /// Returns after `retry_max` intervals if no address in `retry_join` has answered by then, and
    /// this agent is still alone in the gossip pool. Otherwise this never returns, and neither does
    /// it if `retry_max` is 0 or `retry_join` is empty.
    async fn await_giving_up(&self, config: &JoinConfig) {
        sleep(config.retry_interval.saturating_mul(config.retry_max)).await;
        let retries_forever = config.retry_max == 0;
        if retries_forever || config.agents.is_empty() || self.has_answer_or_other_member() {
            pending::<()>().await;
        }
    }

    /// True if a join has been answered, or the gossip pool has a member besides this agent.
    fn has_answer_or_other_member(&self) -> bool {
        *self.has_answer.borrow() || self.members.borrow().len() > 1
    }

    /// Returns a receiver of the address of another living agent that has this agent's name, if
    /// any.
    pub fn name_holder(&self) -> watch::Receiver<Option<SocketAddr>> {
        if let Some(gossip) = &self.gossip {
            return gossip.name_holder();
        }
        let (_sender, always_none) = watch::channel(None);
        always_none
    }

    /// Returns the pool's encryption keys, or `None` if gossip is disabled.
    pub fn keys(&self) -> Option<&PoolKeys> {
        self.gossip.as_ref().map(|gossip| &gossip.keys)
    }

    /// Returns a handle to the pool, or `None` if gossip is disabled.
    pub fn handle(&self) -> Option<&PoolHandle> {
        self.gossip.as_ref().map(|gossip| &gossip.handle)
    }

    /// Whether this agent has a gossip key, either from its configuration or its data directory.
    pub fn has_key(&self) -> bool {
        self.keys()
            .is_some_and(|keys| !keys.keyring.borrow().keys.is_empty())
    }

    /// Whether gossip is enabled. Without it, this agent is the only possible member of its pool.
    pub fn has_gossip(&self) -> bool {
        self.gossip.is_some()
    }

    /// Subscribes to the names of the agents through which this agent joins the gossip pool,
    /// whether by `retry_join` or by an operator's `join` command.
    pub fn found(&self) -> broadcast::Receiver<NodeName> {
        self.found.subscribe()
    }

    /// Records that a join has been answered, and sends the names of the agents that answered to
    /// the subscribers of `found`.
    fn record_answer(&self, names: Vec<NodeName>) {
        self.has_answer.send_replace(true);
        for name in names {
            // Sending fails if nobody has subscribed, which is normal on a server.
            let _ = self.found.send(name);
        }
    }

    /// True if the data directory lists other members of the gossip pool, which this agent knew
    /// before it restarted.
    fn knew_other_agents(&self) -> bool {
        let remembered = self
            .data_dir
            .as_deref()
            .and_then(|dir| known_agents::read(dir, LAN).ok());
        remembered.is_some_and(|addresses| !addresses.is_empty())
    }

    /// Returns a flag that becomes true once this agent has received another agent's member list,
    /// or knows that it is alone. Until then, it may know only a few of the members. Without
    /// gossip, the flag stays false.
    pub fn knows_pool(&self) -> watch::Receiver<bool> {
        if let Some(gossip) = &self.gossip {
            return gossip.knows_pool();
        }
        let (_sender, always_false) = watch::channel(false);
        always_false
    }

    /// Waits until a join has been answered, whether it came from `retry_join` or from an operator.
    /// A `retry_join` entry that turns out to be this agent counts too.
    pub async fn answered(&self) {
        // The wait fails only if the pool has been dropped.
        let _ = self
            .has_answer
            .subscribe()
            .wait_for(|has_answer| *has_answer)
            .await;
    }

    /// Writes the known agents to disk immediately, for an agent that is about to restart.
    pub async fn record_agents_now(&self) {
        let others = known_agents::others(&self.members.borrow(), &self.name);
        use_disk(self.data_dir.clone(), move |dir| {
            known_agents::write(dir, LAN, &others)
        })
        .await;
    }

    /// Publishes in this agent's tags which cluster it belongs to, and the health of its disk.
    ///
    /// # Errors
    /// If this agent has left the pool.
    pub async fn describe(&self, cluster: ClusterTag, disk: DiskHealth) -> Result<(), Stopped> {
        self.set_tags([
            (cluster_identity::CLUSTER, cluster.value().as_deref()),
            (DISK, disk.tag()),
        ])
        .await
    }

    /// Changes some of this agent's tags. A value of `None` removes the tag.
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

    /// Returns a flag that says whether this server may answer the calls of Consul's agents.
    pub fn answers_consul_agents(&self) -> watch::Receiver<bool> {
        self.answers_consul_agents.subscribe()
    }

    /// Explains why this agent finds no server, if the only other servers in its pool are Consul's.
    pub fn why_only_consul(&self) -> Option<String> {
        consul_agents::why_only_consul(&self.members.borrow(), &self.name)
    }

    /// Explains why this agent knows no other agent. Returns `None` if it does know some, or if no
    /// attempt to join has failed.
    pub fn why_alone(&self) -> Option<String> {
        self.join_failure().map(|failure| failure.reason)
    }

    /// Like [`LanPool::why_alone`], but also says what kind of failure it is.
    pub fn join_failure(&self) -> Option<ContactError> {
        let (agent, ContactError { kind, reason }) = self.handle()?.join_failure()?;
        let is_alone = self.members.borrow().len() < 2;
        let advice = if is_datacenter_mismatch(&reason) {
            ". All agents of a pool need the same datacenter: correct it, or retry_join".to_owned()
        } else if let Some(advice) = GossipPool::Lan.port_advice(&agent) {
            format!("; {advice}")
        } else {
            String::new()
        };
        let reason = format!("this agent cannot join {agent}: {reason}{advice}");
        is_alone.then_some(ContactError { kind, reason })
    }

    /// Joins the pool of another agent.
    ///
    /// # Errors
    /// If gossip is disabled, or the agent does not answer or belongs to another cluster.
    pub async fn join(&self, address: SocketAddr) -> Result<(), JoinError> {
        let gossip = self.gossip.as_ref().ok_or(JoinError::NoLanPool)?;
        let Some(name) = join_one(gossip, address).await? else {
            // The address is this agent's own, so nobody was joined.
            return Ok(());
        };
        let different_clusters =
            cluster_identity::apart(&self.members.borrow(), [&self.name, &name]);
        // The gossip join itself has succeeded, even if the two agents are in different clusters.
        self.record_answer(vec![name.clone()]);
        let Some([own_cluster, other]) = different_clusters else {
            return Ok(());
        };
        Err(JoinError::OtherCluster {
            name,
            own: own_cluster,
            other,
        })
    }

    /// Does a gossip push/pull with each server that `servers` reports as having outdated tags.
    ///
    /// If a server restarts quickly and without its data, the pool may keep the tags from its
    /// previous run. The push/pull shows the server those old tags, which makes it announce its
    /// current ones.
    pub async fn refresh(self: Arc<Self>, mut servers: watch::Receiver<Option<SocketAddr>>) {
        let Some(gossip) = &self.gossip else { return };
        while servers.changed().await.is_ok() {
            // The address of the server whose gossip tags are outdated. It is never `None` here:
            // that is only the channel's initial value, and the loop has waited for a change.
            let server = *servers.borrow_and_update();
            let members = self.members();
            if let Some(member) = members
                .iter()
                .find(|member| server_address(member) == server)
            {
                // Joining the server performs a push/pull with it. An error can be ignored: if its
                // tags stay outdated, this agent notices that at its next connection to the server,
                // and tries again.
                let _ = join_one(gossip, member.address).await;
            }
            sleep(REFRESH_PAUSE).await;
        }
    }

    /// Marks a failed member as having left, and removes it from the member list if `prune` is set.
    /// If the member is in fact still running, it refutes the message, and so becomes an alive
    /// member again.
    ///
    /// # Errors
    /// If this agent has left the pool.
    pub async fn force_leave(&self, name: &str, prune: bool) -> Result<(), Stopped> {
        match &self.gossip {
            Some(gossip) => gossip.force_leave(name, prune).await.map(drop),
            None => Ok(()),
        }
    }

    /// Sends a user event of at most `EVENT_BYTES_MAX` to all other agents, and returns its Lamport
    /// time.
    ///
    /// # Errors
    /// If this agent has left the pool.
    pub async fn send_event(&self, name: String, payload: Vec<u8>) -> Result<u64, Stopped> {
        match &self.gossip {
            Some(gossip) => gossip.send_event(name, payload).await,
            None => Ok(self.event_time.fetch_add(1, Ordering::Relaxed)),
        }
    }

    /// Subscribes to the user events of other agents. Returns `None` if gossip is disabled.
    pub fn events(&self) -> Option<broadcast::Receiver<UserEvent>> {
        self.gossip.as_ref().map(Gossip::events)
    }

    /// Leaves the pool gracefully, so that others do not consider this agent failed. This takes a
    /// few seconds. Unless `rejoin_after_leave` is set, the agent forgets the other members, and
    /// its next start joins only the configured agents.
    pub async fn leave(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
        let Some(gossip) = &self.gossip else { return };
        // Leaving fails only if another caller has already made this agent leave.
        let has_left = gossip.leave().await.is_ok();
        if has_left && !self.rejoins_after_leave {
            use_disk(self.data_dir.clone(), |dir| {
                known_agents::write::<SocketAddr>(dir, LAN, &[])
            })
            .await;
        }
    }

    /// True once this agent has begun to leave the pool.
    pub fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Relaxed)
    }
}

/// Starts the gossip protocol on `sockets`, which are bound to the address `bind`.
fn start_gossip(
    config: &RuntimeConfig,
    name: String,
    tags: Tags,
    bind: SocketAddr,
    sockets: GossipSockets,
) -> Result<Gossip, Failure> {
    let (keyring, key_file) = keyring(config, "lan")?;
    let settings = PoolConfig {
        name,
        address: SocketAddr::new(config.network.advertise, bind.port()),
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
    Ok(gossip)
}

/// Returns a member list that holds only this agent, and never changes.
fn members_without_gossip(
    config: &RuntimeConfig,
    name: &str,
    tags: Tags,
) -> watch::Receiver<Members> {
    let no_port = 0;
    let description = NodeDescription {
        name: name.into(),
        address: SocketAddr::new(config.network.advertise, no_port),
        tags,
        versions: VERSIONS,
    };
    let own_member = Member {
        description: description.into(),
        status: MemberStatus::Alive,
    };
    let members = Members::from([(own_member.name.clone(), own_member)]);
    let (_sender, receiver) = watch::channel(members);
    receiver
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

/// Whether a join failed because the other agent is in another datacenter. The other agent's
/// refusal arrives over the network as text, which names the tag that differs.
fn is_datacenter_mismatch(reason: &str) -> bool {
    reason.contains(" dc=")
}
