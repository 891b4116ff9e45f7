//! The agent's part in the gossip pool of its datacenter, in which agents find each other and
//! notice who has failed.
//!
//! With `ports.serf_lan = -1` the pool has only this agent.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod consul_agents;
pub mod free_space;
pub mod joining;
pub mod own_cluster;
mod own_tags;
pub mod pool_marks;
pub mod refused_agents;
mod removed_datacenters;
pub mod self_registration;
mod stepping_back;
mod wan_clusters;
pub mod wan_pool;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::future::pending;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{broadcast, watch};
use tokio::time::sleep;
use tribune_base::Failure;
use tribune_base::listeners::{ENDING_TIME_MAX, cannot_listen, open_at_start};
use tribune_base::task::spawn_blocking;
use tribune_config::RuntimeConfig;
use tribune_config::runtime::JoinConfig;
use tribune_gossip::{
    AllowedNetworks, GossipKey, Keyring, Member, MemberStatus, Members, NodeDescription, NodeName,
    PoolConfig, Tags, Timing, UserEvent,
};
use tribune_gossip_driver::keys::PoolKeys;
use tribune_gossip_driver::known_agents::LAN;
use tribune_gossip_driver::{Gossip, GossipSockets, PoolHandle, Stopped, keys, known_agents};
use tribune_replica::agents::server_address;
use tribune_replica::clusters::ClusterTag;
use tribune_replica::consul_members::Duty;
use tribune_replica::disk_health::{DISK, DiskHealth};
use tribune_replica::{agents, clusters};
use tribune_server::Identity;

pub use crate::joining::JoinError;
use crate::joining::{RETRY_DELAY_MIN, join_one, keep_joining_agent};
use crate::own_tags::OwnTags;

/// The versions of the protocols of an agent without gossip, as others have them.
const VERSIONS: [u8; 6] = [1, 5, 2, 2, 5, 4];
/// The time of a user's first event, as in the pool.
const EVENT_TIME_FIRST: u64 = 2;
/// How long to wait for more changes of the pool before the known agents are written to the disk.
const RECORD_DELAY: Duration = Duration::from_secs(1);
/// The pause after an exchange with a server whose tags are outdated.
const REFRESH_PAUSE: Duration = Duration::from_secs(1);

/// The gossip pool of the datacenter.
#[derive(Debug)]
pub struct LanPool {
    /// None if gossip is disabled.
    gossip: Option<Gossip>,
    members: watch::Receiver<Members>,
    name: String,
    /// The tags of this agent. The lock keeps their changes in order.
    tags: tokio::sync::Mutex<OwnTags>,
    /// None if the agent stores nothing.
    data_dir: Option<PathBuf>,
    rejoins_after_leave: bool,
    /// The time of the next event without gossip.
    event_time: AtomicU64,
    /// True once an agent of the configuration has answered.
    has_answer: watch::Sender<bool>,
    /// The names of those that have.
    found: broadcast::Sender<NodeName>,
    duty: watch::Sender<Duty>,
    /// True while this server has replaced Consul's, and knows another living server.
    is_settled: watch::Sender<bool>,
    pub refused: refused_agents::RefusedAgents,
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
                Some((address, sockets.map_err(cannot_listen(&address, "Serf-LAN"))?))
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
        let (name, advertise) = (config.node.name.clone(), config.network.advertise);
        let mut own_tags = self_registration::tags(config, identity);
        let cluster = own_cluster::first_tag(config, identity);
        own_tags.extend(cluster.value().map(|value| (clusters::CLUSTER.to_owned(), value)));
        if config.join.label.is_empty() && sockets.is_some() {
            consul_agents::hide(&mut own_tags, config);
        }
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
            let (name, address) = (name.as_str().into(), SocketAddr::new(advertise, 0));
            let description = NodeDescription { name, address, tags, versions: VERSIONS }.into();
            let own_member = Member { description, status: MemberStatus::Alive };
            (None, watch::channel([(own_member.name.clone(), own_member)].into()).1)
        };
        Ok(LanPool {
            data_dir: config.role.data_dir.clone().filter(|_| !config.dev && gossip.is_some()),
            gossip,
            refused: refused_agents::RefusedAgents::new(members.clone()),
            members,
            name: config.node.name.clone(),
            tags: OwnTags::new(own_tags).into(),
            rejoins_after_leave: config.join.rejoins_after_leave,
            event_time: AtomicU64::new(EVENT_TIME_FIRST),
            has_answer: watch::Sender::default(),
            found: broadcast::Sender::new(FOUND_WAITING_MAX),
            duty: watch::Sender::default(),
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
    pub async fn keep_joining(&self, config: &JoinConfig, datacenter: &str) -> Failure {
        let (agents, interval, retry_max) =
            (&config.agents, config.retry_interval, config.retry_max);
        let Some(gossip) = &self.gossip else { return pending().await };
        let has_server = |members: &Members| agents::has_server(members, datacenter, &self.name);
        let loss = format!("no other server of datacenter {datacenter:?} answers");
        // Those that have not led to this agent itself.
        let others = &Mutex::new(agents.iter().map(String::as_str).collect::<BTreeSet<&str>>());
        let join = |agent| {
            let answered = move |names: Vec<NodeName>| {
                let mut others = others.lock().unwrap_or_else(PoisonError::into_inner);
                if names.is_empty() && others.remove(agent) && others.is_empty() && !self.knew_any()
                {
                    gossip.is_alone();
                }
                self.has_found(names);
            };
            keep_joining_agent(gossip, agent, interval, has_server, answered, &loss)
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
            self.rejoin(gossip, interval).await;
            self.record_agents().await;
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
        self.gossip.as_ref().map_or_else(|| watch::channel(None).1, Gossip::name_holder)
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
        self.keys().is_some_and(|keys| !keys.keyring.borrow().keys.is_empty())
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
        let known = self.data_dir.as_deref().and_then(|dir| known_agents::read(dir, LAN).ok());
        known.is_some_and(|known| !known.is_empty())
    }

    /// True once this agent has the state of another one, or there is no other. Before, it may know
    /// only a few members.
    pub fn knows_pool(&self) -> watch::Receiver<bool> {
        self.gossip.as_ref().map_or_else(|| watch::channel(false).1, Gossip::knows_pool)
    }

    /// Waits until an agent of the configuration has answered, or turned out to be this one.
    pub async fn answered(&self) {
        // It fails only after the end of the pool.
        let _ = self.has_answer.subscribe().wait_for(|has_answer| *has_answer).await;
    }

    /// Joins the agents that were in the pool before a restart, until one answers.
    async fn rejoin(&self, gossip: &Gossip, retry_interval: Duration) {
        let earlier = use_disk(self.data_dir.clone(), |dir| known_agents::read(dir, LAN))
            .await
            .unwrap_or_default();
        let earlier: Vec<String> = earlier.iter().map(ToString::to_string).collect();
        let mut delay = RETRY_DELAY_MIN;
        while !earlier.is_empty() && self.members.borrow().len() < 2 {
            if gossip.join(&earlier).await.is_err() {
                return;
            }
            sleep(delay).await;
            delay = (delay * 2).min(retry_interval.max(RETRY_DELAY_MIN));
        }
    }

    /// Keeps the known agents on disk, for the next start.
    async fn record_agents(&self) {
        let mut members = self.members.clone();
        let written = use_disk(self.data_dir.clone(), |dir| known_agents::read(dir, LAN)).await;
        let mut written = written.unwrap_or_default();
        while members.changed().await.is_ok() {
            sleep(RECORD_DELAY).await;
            let others = known_agents::others(&members.borrow_and_update(), &self.name);
            // If all have failed, they may come back.
            if others != written && !others.is_empty() {
                written.clone_from(&others);
                use_disk(self.data_dir.clone(), move |dir| known_agents::write(dir, LAN, &others))
                    .await;
            }
        }
    }

    /// Writes the known agents to the disk now, because this one is about to start again.
    pub async fn record_agents_now(&self) {
        let others = known_agents::others(&self.members.borrow(), &self.name);
        use_disk(self.data_dir.clone(), move |dir| known_agents::write(dir, LAN, &others)).await;
    }

    /// Says in the pool to which cluster this agent belongs, and whether its disk is good.
    ///
    /// # Errors
    /// If this agent has left the pool.
    pub async fn describe(&self, cluster: ClusterTag, disk: DiskHealth) -> Result<(), Stopped> {
        self.set_tags([(clusters::CLUSTER, cluster.value().as_deref()), (DISK, disk.tag())]).await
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

    /// What the cluster of this server does for Consul's agents, and each change of it.
    pub fn duty(&self) -> watch::Receiver<Duty> {
        self.duty.subscribe()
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
        let advice = match why.contains(" dc=") {
            true => ". All agents of a pool need the same datacenter: correct it, or retry_join",
            false => "",
        };
        is_alone.then(|| format!("this agent cannot join {agent}: {why}{advice}"))
    }

    /// Joins the pool of another agent.
    ///
    /// # Errors
    /// The reason, if it does not answer, or belongs to another cluster.
    pub async fn join(&self, address: SocketAddr) -> Result<(), JoinError> {
        let gossip = self.gossip.as_ref().ok_or(JoinError::NoLanPool)?;
        let Some(name) = join_one(gossip, address).await? else { return Ok(()) };
        let clusters = clusters::apart(&self.members.borrow(), [&self.name, &name]);
        self.has_found(vec![name.clone()]);
        let Some([own_cluster, other]) = clusters else { return Ok(()) };
        Err(JoinError::OtherCluster { name, own: own_cluster, other })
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
            use_disk(self.data_dir.clone(), |dir| known_agents::write::<SocketAddr>(dir, LAN, &[]))
                .await;
        }
    }
}

/// The keys with which this agent starts in the pool `lan` or `wan`, and the file for changed ones.
/// Once there is that file, `encrypt` does not count.
///
/// # Errors
/// If the file cannot be read.
pub fn keyring(config: &RuntimeConfig, pool: &str) -> Result<(Keyring, Option<PathBuf>), Failure> {
    let JoinConfig { verifies_incoming, verifies_outgoing, .. } = config.join;
    let folder = config.role.data_dir.as_ref();
    let folder = folder.filter(|_| !config.dev && !config.join.disable_keyring_file);
    let file = folder.map(|folder| folder.join(keyring_file(pool)));
    let saved = file.as_deref().map(keys::read).transpose()?.flatten();
    let configured = GossipKey::new(config.encrypt.expose());
    if saved.as_ref().zip(configured.as_ref()).is_some_and(|(saved, key)| !saved.contains(key)) {
        tracing::warn!(
            pool,
            "encrypt has no effect: gossip uses the keys that `tribune keyring` has set"
        );
    }
    let keys = saved.unwrap_or(Vec::from_iter(configured));
    Ok((Keyring { keys, verifies_incoming, verifies_outgoing }, file))
}

/// The name of that file within the data directory.
pub fn keyring_file(pool: &str) -> String {
    format!("gossip-keys-{pool}.json")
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

/// Reads or writes the known agents. None without a data directory, or if that fails.
async fn use_disk<T: Send + 'static, E: Display + Send + 'static>(
    data_dir: Option<PathBuf>,
    work: impl FnOnce(&Path) -> Result<T, E> + Send + 'static,
) -> Option<T> {
    let dir = data_dir?;
    // Without this, an agent whose directory was removed would make a new one.
    let work = move || dir.is_dir().then(|| work(&dir));
    let done = spawn_blocking(work).await.ok()??;
    done.inspect_err(|error| {
        tracing::warn!(
            %error,
            "cannot read or write the known agents; a restart may need retry_join"
        );
    })
    .ok()
}

#[cfg(test)]
mod tests {
    use tribune_testkit::free_port;

    use super::*;

    /// The agent `node<number>` that joins another one, and its address.
    async fn start(number: u8, joins: &str) -> (LanPool, JoinConfig, SocketAddr) {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let config = tribune_fixtures::config(&format!(
            "node_name = \"node{number}\" bind_addr = \"127.0.0.1\" retry_join = [{joins:?}] \
             retry_interval = \"20ms\" ports {{ serf_lan = {} }}",
            address.port()
        ));
        let pool = LanPool::open(&config, &Identity::fresh(None)).await.unwrap();
        (pool, config.join.clone(), address)
    }

    #[tokio::test]
    async fn an_agent_joins_until_the_other_one_answers() {
        let (one, _, address) = start(1, "127.0.0.1").await;
        let (two, join, _) = start(2, &address.to_string()).await;
        let mut members = one.watch();
        tokio::select! {
            why = two.keep_joining(&join, "dc1") => panic!("{why}"),
            met = members.wait_for(|members| members.len() == 2) => drop(met.unwrap()),
        }
        let names: Vec<String> =
            one.members().iter().map(|member| member.name.to_string()).collect();
        assert_eq!(names, ["node1", "node2"]);
    }

    #[tokio::test]
    async fn a_disk_with_too_little_space_gets_a_tag() {
        let (pool, ..) = start(11, "127.0.0.1").await;
        let mut members = pool.watch();
        let is_tagged = |members: &Members| {
            members.values().any(|member| member.tags.get(agents::LOW_SPACE).is_some())
        };
        tokio::select! {
            () = free_space::announce_below(&pool, Path::new("."), u64::MAX) => panic!("it left"),
            tagged = members.wait_for(is_tagged) => drop(tagged.unwrap()),
        }
    }

    #[tokio::test]
    async fn an_agent_that_joins_itself_is_done() {
        let (one, join, address) = start(4, "127.0.0.1").await;
        assert_eq!(join.agents, [address.to_string()]);
        tokio::select! {
            why = one.keep_joining(&join, "dc1") => panic!("{why}"),
            () = one.answered() => {}
        }
        assert_eq!(one.members().len(), 1);
        assert!(*one.knows_pool().borrow(), "a server need not wait for others");
    }

    #[tokio::test]
    async fn an_agent_that_joins_itself_waits_for_the_others() {
        let (one, mut join, _) = start(10, "127.0.0.1").await;
        join.agents.push("127.0.0.1:1".to_owned());
        tokio::select! {
            why = one.keep_joining(&join, "dc1") => panic!("{why}"),
            () = one.answered() => {}
        }
        assert!(!*one.knows_pool().borrow());
    }

    /// Without another server, the agents of the configuration are joined again and again.
    #[tokio::test]
    async fn an_agent_looks_for_servers_until_one_answers() {
        let (one, _, address) = start(5, "127.0.0.1").await;
        let (two, join, _) = start(6, &address.to_string()).await;
        let (mut answers, mut changes) = (0, two.has_answer.subscribe());
        let count = async {
            while answers < 3 {
                changes.changed().await.unwrap();
                answers += 1;
            }
        };
        tokio::select! {
            // The other agent is a server, but not of this datacenter.
            why = two.keep_joining(&join, "dc2") => panic!("{why}"),
            () = count => {}
        }
        assert_eq!(one.members().len(), 2);
    }

    #[tokio::test]
    async fn a_server_that_has_replaced_consul_joins_only_while_it_is_unsettled() {
        let (pool, ..) = start(12, "127.0.0.1").await;
        let attempts = watch::Sender::new(());
        let join = || {
            let attempt = attempts.subscribe();
            async move {
                pending::<()>().await;
                drop(attempt)
            }
        };
        let mut joins = std::pin::pin!(consul_agents::join_until_settled(&pool, join));
        for (is_settled, running) in [(false, 1), (true, 0), (false, 1)] {
            pool.is_settled.send_replace(is_settled);
            assert!(futures_util::FutureExt::now_or_never(joins.as_mut()).is_none());
            assert_eq!(attempts.receiver_count(), running);
        }
    }

    #[tokio::test]
    async fn an_agent_of_another_datacenter_learns_what_to_correct() {
        let (_one, _, address) = start(7, "127.0.0.1").await;
        let config = tribune_fixtures::config("datacenter = \"dc2\" bind_addr = \"127.0.0.1\"");
        let sockets = GossipSockets::bind(([127, 0, 0, 1], free_port()).into()).unwrap();
        let bind = sockets.address().unwrap();
        let identity = Identity::fresh(None);
        let two = LanPool::start(&config, &identity, Some((bind, sockets))).unwrap();
        two.join(address).await.unwrap_err();
        let why = two.why_alone().unwrap();
        assert!(why.ends_with("need the same datacenter: correct it, or retry_join"), "{why}");
    }

    #[tokio::test]
    async fn an_agent_that_finds_no_other_gives_up() {
        let (one, mut join, _) = start(3, "127.0.0.1:1").await;
        join.retry_max = 3;
        let why = one.keep_joining(&join, "dc1").await.to_string();
        assert_eq!(why, "no address in retry_join answered within retry_max = 3 intervals");
    }
}
