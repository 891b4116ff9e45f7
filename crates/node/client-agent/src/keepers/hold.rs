//! The work of a keeper: a client agent that stores services for other agents to use while no
//! server is reachable.
//!
//! The services are divided among the live keepers. `hold` keeps a local copy (a view) of each
//! service that is assigned to this agent, and `serve` hands those copies to the agents that ask.
//! Both need this agent's credentials (`Keepers::pass`): its certificate, and a note in which a
//! server vouches for that certificate.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tribune_agent_core::streamed_views::keepers::holders;
use tribune_base::task::boxed;
use tribune_cluster::{Cluster, Read, Wait};
use tribune_os::net::tcp::is_client_gone;
use tribune_rpc::agent_message;
use tribune_sorted::SortedSet;
use tribune_state::acl::AgentTokens;
use tribune_state::feed::FeedTopic;
use tribune_state::{Index, ServiceName, Source, query};

use super::super::store::CacheStore;
use super::ask::Keepers;
use super::credentials;
use super::credentials::SHORT_BYTES_MAX;

/// The shortest time between two queries for the names of all services. From those names, this
/// agent works out which services it must store for other agents.
const NAMES_PAUSE: Duration = Duration::from_secs(1);
/// The longest wait of the blocking query for the names of all services.
///
/// Several agents divide those services among themselves, and store them for use during a server
/// outage. When such an agent joins or leaves, the services must be divided again, but the query
/// does not return. The wait is short so that this agent notices the change soon.
const NAMES_WAIT: Duration = Duration::from_secs(3);

/// The most client agents that can fetch service instances from this agent at the same time.
/// Further agents have to wait.
const ASKERS_MAX: usize = 1024;
/// The time limit for answering another client agent's request for a service's instances. That
/// agent stops waiting after this time anyway.
const ASKER_TIME_MAX: Duration = Duration::from_secs(1);
/// The pause after a failure to accept a connection, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// The part of a client agent that caches the instances of some services, so that other agents can
/// fetch them while no server is reachable.
#[derive(Clone)]
pub(crate) struct Keeper {
    pub store: Arc<CacheStore>,
    pub keepers: Arc<Keepers>,
}

impl Keeper {
    fn name(&self) -> &str {
        &self.store.link.dialer.greeting.node
    }

    fn has_credentials(&self) -> bool {
        self.keepers.pass.load().is_some()
    }

    /// Keeps an up-to-date local copy of each service that is assigned to this agent, so that other
    /// agents can fetch the service's instances from here while no server is reachable.
    pub async fn hold(&self, agent: &dyn Cluster, tokens: &watch::Receiver<AgentTokens>) {
        let mut names_index = Index(0);
        let mut held = SortedSet::<FeedTopic>::new();
        loop {
            let agent_tokens = tokens.borrow().clone();
            let caller = agent_tokens.agent.or(&agent_tokens.default);
            let wait = Some(Wait {
                index: names_index,
                max: NAMES_WAIT,
            });
            let read = Read {
                wait,
                source: Source::Agent,
                ..Read::stale(&caller)
            };
            let names = agent.read(query::services(), read).await;
            // Change which services this agent stores for others only while the cluster has a
            // leader. Otherwise the agent could drop the services that were reassigned to other
            // agents, and then be unable to fetch those that were newly assigned to it.
            let may_change_share = self.has_credentials() && agent.contact().known_leader;
            if may_change_share && let Ok(names) = names {
                names_index = names.shared().answer().index;
                let living = self.keepers.living.load_full();
                let is_assigned = |name: &&ServiceName| {
                    holders(name, living.keys().map(String::as_str)).contains(&self.name())
                };
                let assigned = names
                    .keys()
                    .filter(is_assigned)
                    .map(|name| FeedTopic::Service(name.folded()));
                let held_before = std::mem::replace(&mut held, assigned.collect());
                self.store.step(|state, context| {
                    let views = &mut state.cache.views;
                    let now = context.now;
                    for topic in held.iter() {
                        views.want(now, topic.clone(), &caller);
                    }
                    // Release the local copies of the services that this agent does not have to
                    // store any more. Copies are held on behalf of an ACL token, and `caller` is
                    // the agent's current one. Copies held for an earlier token expire by
                    // themselves once they are idle.
                    for topic in held_before.iter().filter(|topic| !held.contains(*topic)) {
                        views.revoke(Some(topic), &caller);
                    }
                });
            }
            sleep(NAMES_PAUSE).await;
        }
    }

    /// Counts the services whose cached instances this agent could send to other client agents
    /// right now, if they could not reach a server.
    pub fn held_count(&self) -> usize {
        let living = self.keepers.living.load_full();
        let own_name = self.name();
        let views = &self.store.lock().cache.views;
        let is_held = |topic: &&FeedTopic| {
            let FeedTopic::Service(name) = topic else {
                return false;
            };
            views
                .hand_out(name, own_name, living.keys().map(String::as_str))
                .is_some()
        };
        // Count each service once, although the cache has a view of it for each set of ACL
        // permissions.
        views
            .topics()
            .filter(is_held)
            .collect::<SortedSet<_>>()
            .len()
    }

    /// Accepts connections from other agents, and answers each in a task of its own.
    pub async fn serve(&self, listener: std::net::TcpListener) {
        let listener = listener
            .set_nonblocking(true)
            .and_then(|()| TcpListener::from_std(listener));
        let listener = match listener {
            Ok(listener) => listener,
            Err(error) => {
                tracing::error!(%error, "this keeper cannot listen: restart it");
                return;
            }
        };
        let mut askers = JoinSet::new();
        loop {
            // Remove the finished tasks, so that only running ones count towards the limit.
            while askers.try_join_next().is_some() {}
            if askers.len() >= ASKERS_MAX {
                askers.join_next().await;
            }
            let (socket, address) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) if is_client_gone(&error) => continue,
                Err(_) => {
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let answered = timeout(ASKER_TIME_MAX, self.clone().answer(socket));
            askers.spawn(boxed(async move {
                if let Err(error) = answered.await.map_err(io::Error::from).flatten() {
                    tracing::debug!(%address, %error, "this keeper did not answer an agent");
                }
            }));
        }
    }

    /// Answers another client agent's request for the instances of one service. The reply is the
    /// cached list of instances with a server's signature, or `None` if this agent has no signed
    /// list.
    async fn answer(self, socket: TcpStream) -> io::Result<()> {
        let own_credentials = self
            .keepers
            .pass
            .load_full()
            .ok_or_else(|| io::Error::other("it has no signed note from the servers"))?;
        let mut stream = own_credentials.accept(socket).await?;
        let service: ServiceName = credentials::read(&mut stream, SHORT_BYTES_MAX).await?;
        let living = self.keepers.living.load_full();
        // Look up the cached instances that the peer has asked for. `hand_out` returns `None` if
        // storing this service is not this agent's job at present, because instances left over from
        // an earlier assignment may be outdated.
        let keeper_names = living.keys().map(String::as_str);
        let signed_list = self
            .store
            .lock()
            .cache
            .views
            .hand_out(&service, self.name(), keeper_names)
            .cloned();
        let bytes = agent_message::encode(&signed_list);
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        stream.write_u32_le(length).await?;
        stream.write_all(&bytes).await?;
        stream.shutdown().await
    }
}
