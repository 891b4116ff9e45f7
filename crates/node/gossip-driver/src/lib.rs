//! Runs this agent's part in the gossip pool, on a thread of its own: other agents take one that
//! does not answer in time for failed, however much work it has.
//!
//! [`tribune_gossip::Pool`] decides. One UDP and one TCP socket have the same port.
//! Invariant: a change is in [`Gossip::members`] before the request that made it is answered.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod driver;
mod handle;
pub mod keys;
pub mod known_agents;
pub mod log;
pub mod own_cluster;
mod streams;

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::thread::JoinHandle;

use tokio::net::lookup_host;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tribune_base::entropy::random_bytes;
use tribune_base::task::{BoxFuture, boxed, spawn_thread};
use tribune_gossip::{
    ConfigError, Input, JoinResult, Member, Members, Pool, PoolConfig, Tags, UserEvent,
};
use tribune_ordering::CollectOrdered as _;

use self::driver::{Driver, Published, Request};
pub use self::handle::PoolHandle;
use self::keys::PoolKeys;

/// This agent's part in the pool. It ends when this is dropped. The others then see this agent as
/// failed, unless [`Gossip::leave`] was called before.
#[derive(Debug)]
pub struct Gossip {
    pub keys: PoolKeys,
    pub handle: PoolHandle,
    port: u16,
    name_holder: watch::Receiver<Option<SocketAddr>>,
    knows_pool: watch::Sender<bool>,
    stop: Option<DropGuard>,
    thread: Option<JoinHandle<()>>,
}

/// The sockets of a pool, with the same address and port.
#[derive(Debug)]
pub struct GossipSockets {
    udp: UdpSocket,
    tcp: TcpListener,
}

/// Why gossip cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("cannot start gossip: {0}")]
    Io(#[from] io::Error),
}

/// The pool does not exist any more: this agent has left it or is shutting down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this agent is no longer in the gossip pool")]
pub struct Stopped;

/// The most requests of this agent that wait for the pool.
const REQUESTS_MAX: usize = 64;
/// The most events of other agents that wait for a reader. The oldest are dropped first.
const EVENTS_WAITING_MAX: usize = 256;

impl GossipSockets {
    /// Binds both sockets. With port 0 the system selects one.
    ///
    /// # Errors
    /// If the address is in use, or is not one of this machine.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let (tcp, udp) = tribune_os::net::sockets::listen_with_udp(address)?;
        tcp.set_nonblocking(true)?;
        udp.set_nonblocking(true)?;
        Ok(Self { udp, tcp })
    }

    /// The address of both sockets.
    ///
    /// # Errors
    /// If the system does not know it.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.udp.local_addr()
    }
}

impl Gossip {
    /// Starts a pool with only this agent. Changed keys are saved in `key_file`.
    ///
    /// # Errors
    /// If the configuration cannot be used, or the system has no thread or file descriptor left.
    pub fn start(
        sockets: GossipSockets,
        config: PoolConfig,
        key_file: Option<PathBuf>,
    ) -> Result<Gossip, StartError> {
        let port = config.address.port();
        let keyring = watch::Sender::new(config.keyring.clone());
        let pool = Pool::new(config, std::time::Duration::ZERO, random_bytes())?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
        let members = pool
            .members()
            .map(|member| (member.name.clone(), member.clone()));
        let (publisher, members) = watch::channel(members.collect_map());
        let events = broadcast::Sender::new(EVENTS_WAITING_MAX);
        let (holder, name_holder) = watch::channel(None);
        let knows_pool = watch::Sender::new(false);
        let keys = PoolKeys {
            requests: requests.clone(),
            members: members.clone(),
            keyring,
        };
        let (key_requests, own_key_requests) = mpsc::channel(REQUESTS_MAX);
        runtime.spawn(boxed(keys::serve(keys.clone(), key_file, own_key_requests)));
        let keyring = keys.keyring.subscribe();
        let name = pool.name().clone();
        let driver = {
            let _context = runtime.enter();
            let events = events.clone();
            let knows_pool = knows_pool.clone();
            let published = Published {
                members: publisher,
                events,
                name_holder: holder,
                knows_pool,
            };
            Driver::new(pool, sockets.udp, published, key_requests)?
        };
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let thread = spawn_thread("gossip", move || {
            let work = driver.run(sockets.tcp, inbox, keyring);
            runtime.block_on(stopped.run_until_cancelled(work));
            // Connections are cancelled: nothing else is left.
            runtime.shutdown_background();
        })?;
        let stop = Some(stop.drop_guard());
        let thread = Some(thread);
        let join_failure = watch::Sender::default();
        Ok(Gossip {
            keys,
            handle: PoolHandle {
                name,
                requests,
                members,
                events,
                join_failure,
            },
            port,
            name_holder,
            knows_pool,
            stop,
            thread,
        })
    }

    /// All members as they are now, in the order of their names.
    pub fn members(&self) -> Vec<Member> {
        self.handle.members.borrow().values().cloned().collect()
    }

    /// The members, and each change of them. A reader that is late sees only the last one. Do not
    /// hold a borrowed value for long, since the pool waits for it.
    pub fn watch(&self) -> watch::Receiver<Members> {
        self.handle.members.clone()
    }

    /// True once this agent has the state of another one, or there is no other. Before, it may know
    /// only a few members.
    pub fn knows_pool(&self) -> watch::Receiver<bool> {
        self.knows_pool.subscribe()
    }

    /// There is no other agent to join: this one knows its whole pool.
    pub fn is_alone(&self) {
        self.knows_pool.send_replace(true);
    }

    /// The living agent that has the name of this one in the pool, which ignores this one until
    /// then; none if there is no such agent.
    pub fn name_holder(&self) -> watch::Receiver<Option<SocketAddr>> {
        self.name_holder.clone()
    }

    /// Joins the pool of other agents, each a host with or without a port. All are tried.
    ///
    /// # Errors
    /// If this agent has left the pool.
    pub fn join<'a>(&'a self, agents: &'a [String]) -> BoxFuture<'a, Result<JoinResult, Stopped>> {
        Box::pin(async move {
            let mut addresses = Vec::new();
            let mut failures = Vec::new();
            for agent in agents {
                match resolve(agent, self.port).await {
                    Ok(found) => addresses.extend(found),
                    Err(error) => failures.push((agent.clone(), error.to_string())),
                }
            }
            let mut result = self.send(|answer| Request::Join(addresses, answer)).await?;
            result.failures.splice(..0, failures);
            if let Some(failure) = result.failures.first() {
                self.handle.join_failure.send_replace(Some(failure.clone()));
            }
            Ok(result)
        })
    }

    /// Keeps the reason for whoever asks why this agent is alone.
    pub fn note_join_failure(&self, agent: String, why: String) {
        self.handle.join_failure.send_replace(Some((agent, why)));
    }

    /// Leaves the pool: the others see this agent as left, not as failed. It takes a few seconds.
    /// Then this agent is no longer in the pool.
    ///
    /// # Errors
    /// If this agent has left the pool already.
    pub async fn leave(&self) -> Result<(), Stopped> {
        self.send(Request::Leave).await
    }

    /// Removes a failed member, from the list too if `prune`. A living one comes back. False if
    /// there is no such member.
    ///
    /// # Errors
    /// If this agent has left the pool.
    pub async fn force_leave(&self, name: &str, prune: bool) -> Result<bool, Stopped> {
        if !self.handle.members.borrow().contains_key(name) {
            return Ok(false);
        }
        self.handle
            .force_leave(name, prune)
            .await
            .map(|()| true)
            .ok_or(Stopped)
    }

    /// Sends an event to all other agents, of at most [`EVENT_BYTES_MAX`], and returns its time.
    ///
    /// # Errors
    /// If this agent has left the pool.
    pub async fn send_event(&self, name: String, payload: Vec<u8>) -> Result<u64, Stopped> {
        let input = Input::SendEvent { name, payload };
        self.send(|answer| Request::SendEvent(input, answer)).await
    }

    /// The events of other agents from now on.
    pub fn events(&self) -> broadcast::Receiver<UserEvent> {
        self.handle.events.subscribe()
    }

    /// Replaces the tags of this agent.
    ///
    /// # Errors
    /// If this agent has left the pool.
    pub async fn set_tags(&self, tags: Tags) -> Result<(), Stopped> {
        self.send(|answer| Request::Step(Input::SetTags(tags), answer))
            .await
    }

    /// The same, and tells every member at once.
    ///
    /// # Errors
    /// If this agent has left the pool.
    pub async fn announce_tags(&self, tags: Tags) -> Result<(), Stopped> {
        self.send(|answer| Request::Step(Input::AnnounceTags(tags), answer))
            .await
    }

    /// The same, after Consul's agents have seen this agent fail. The tags change a moment later.
    ///
    /// # Errors
    /// If this agent has left the pool.
    pub async fn reappear(&self, tags: Tags) -> Result<(), Stopped> {
        self.send(|answer| Request::Step(Input::Reappear(tags), answer))
            .await
    }

    async fn send<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> Request,
    ) -> Result<T, Stopped> {
        self.handle.send(request).await.ok_or(Stopped)
    }
}

impl Drop for Gossip {
    /// Waits for the end of the thread, after which the port is free.
    fn drop(&mut self) {
        self.stop.take();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The addresses of a host, which may have a port.
async fn resolve(agent: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = agent.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let has_port = agent
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let found = if has_port {
        lookup_host(agent).await?.collect()
    } else {
        lookup_host((agent, port)).await?.collect()
    };
    Ok(found)
}
