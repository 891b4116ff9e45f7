//! The work of a keeper: it keeps views of its share of the services, and hands them out.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tribune_agent_core::views::keepers::holders;
use tribune_base::task::boxed;
use tribune_cluster::{Cluster, Read, Wait};
use tribune_os::net::tcp::is_client_gone;
use tribune_rpc::agent_message;
use tribune_sorted::SortedSet;
use tribune_state::acl::AgentTokens;
use tribune_state::feed::FeedTopic;
use tribune_state::{Index, ServiceName, Source, query};

use super::super::store::CopyStore;
use super::ask::Keepers;
use super::credentials;
use super::credentials::SHORT_BYTES_MAX;

/// The shortest time between two reads of the names of all services.
const NAMES_PAUSE: Duration = Duration::from_secs(1);
/// Its share follows a change of the keepers within this time.
const NAMES_WAIT: Duration = Duration::from_secs(3);

/// The most agents that it answers at a time. Others wait.
const ASKERS_MAX: usize = 1024;
/// The time for one of them, which does not wait longer either.
const ASKER_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Keeper {
    pub store: Arc<CopyStore>,
    pub keepers: Arc<Keepers>,
}

impl Keeper {
    fn name(&self) -> &str {
        &self.store.link.dialer.greeting.node
    }

    pub async fn hold(&self, agent: &dyn Cluster, tokens: &watch::Receiver<AgentTokens>) {
        let mut index = Index(0);
        let mut held = SortedSet::<FeedTopic>::new();
        loop {
            let own = tokens.borrow().clone();
            let caller = own.agent.or(&own.default);
            let wait = Some(Wait {
                index,
                max: NAMES_WAIT,
            });
            let read = Read {
                wait,
                source: Source::Agent,
                ..Read::stale(&caller)
            };
            let names = agent.read(query::services(), read).await;
            // Without a server it could not get another share, so it keeps its own.
            let may_hold = self.keepers.pass.load().is_some() && agent.contact().known_leader;
            if let (Ok(names), true) = (names, may_hold) {
                index = names.shared().answer().index;
                let living = self.keepers.living.load_full();
                let is_own = |name: &&ServiceName| {
                    holders(name, living.keys().map(String::as_str)).contains(&self.name())
                };
                let share = names
                    .keys()
                    .filter(is_own)
                    .map(|name| FeedTopic::Service(name.folded()));
                let before = std::mem::replace(&mut held, share.collect());
                self.store.step(|state, moment| {
                    let views = &mut state.copies.views;
                    let now = moment.now;
                    held.iter()
                        .for_each(|topic| views.want(now, topic.clone(), &caller));
                    for topic in before.iter().filter(|topic| !held.contains(*topic)) {
                        views.revoke(Some(topic), &caller);
                    }
                });
            }
            sleep(NAMES_PAUSE).await;
        }
    }

    /// The number of services that it would hand out now.
    pub fn held_count(&self) -> usize {
        let living = self.keepers.living.load_full();
        let own_name = self.name();
        let views = &self.store.lock().copies.views;
        let is_held = |topic: &&FeedTopic| {
            let FeedTopic::Service(name) = topic else {
                return false;
            };
            views
                .hand_out(name, own_name, living.keys().map(String::as_str))
                .is_some()
        };
        views
            .topics()
            .filter(is_held)
            .collect::<SortedSet<_>>()
            .len()
    }

    pub async fn serve(&self, listener: std::net::TcpListener) {
        let listener = listener
            .set_nonblocking(true)
            .and_then(|()| TcpListener::from_std(listener));
        let listener = match listener {
            Ok(listener) => listener,
            Err(error) => return tracing::error!(%error, "this keeper cannot listen: restart it"),
        };
        let mut askers = JoinSet::new();
        loop {
            while askers.try_join_next().is_some() {}
            if askers.len() >= ASKERS_MAX {
                askers.join_next().await;
            }
            let (socket, address) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) if is_client_gone(&error) => continue,
                Err(_) => {
                    sleep(NAMES_PAUSE).await;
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

    async fn answer(self, socket: TcpStream) -> io::Result<()> {
        let pass = self
            .keepers
            .pass
            .load_full()
            .ok_or_else(|| io::Error::other("it has no signed note from the servers"))?;
        let mut stream = pass.accept(socket).await?;
        let service: ServiceName = credentials::read(&mut stream, SHORT_BYTES_MAX).await?;
        let living = self.keepers.living.load_full();
        let names = living.keys().map(String::as_str);
        let sealed = self
            .store
            .lock()
            .copies
            .views
            .hand_out(&service, self.name(), names)
            .cloned();
        let bytes = agent_message::encode(&sealed);
        stream
            .write_u32_le(u32::try_from(bytes.len()).map_err(io::Error::other)?)
            .await?;
        stream.write_all(&bytes).await?;
        stream.shutdown().await
    }
}
