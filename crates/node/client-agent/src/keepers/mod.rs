//! Keepers: client agents that hold services for others, for the time without a server.
//!
//! Nobody has to trust a keeper. Servers sign each list (`Seal`), and a note for each agent that
//! may take part. Two agents meet over TLS with certificates of their own, which their notes name.
//! Invariant: no token goes to a keeper, and no list to an agent without a note.

mod ask;
mod credentials;
mod hold;
mod own_rights;

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tribune_base::clock::wall_ms;
use tribune_base::task::spawn_blocking;
use tribune_cluster::{Cluster, ClusterError};
use tribune_gossip::Members;
use tribune_replica::agents;
use tribune_state::acl::AgentTokens;

pub(super) use self::ask::Keepers;
pub(super) use self::hold::Keeper;
use super::link::Dialer;
use super::store::CopyStore;
use crate::cache_file;
use crate::keepers::credentials::Pass;

const FILE: &str = "keepers.bin";
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A note is renewed this often. So it outlasts the servers by most of its life.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_TIME: Duration = Duration::from_secs(1);
/// The same after a refusal.
const REFUSED_RETRY_TIME: Duration = Duration::from_secs(30);
/// In a large pool, members change all the time.
const POOL_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub struct KeeperConfig {
    pub members: watch::Receiver<Members>,
    pub tokens: watch::Receiver<AgentTokens>,
    pub data_dir: Option<PathBuf>,
    /// Only a keeper has one.
    pub listener: Option<TcpListener>,
}

pub(super) async fn run(
    agent: &dyn Cluster,
    store: &Arc<CopyStore>,
    keepers: &Arc<Keepers>,
    config: KeeperConfig,
) {
    let KeeperConfig {
        members,
        tokens,
        data_dir,
        listener,
    } = config;
    if let Some(data_dir) = &data_dir
        && let Some(pass) = Pass::load(data_dir)
    {
        if wall_ms() < pass.note.until_ms {
            own_rights::load(store, &tokens.borrow(), data_dir);
        }
        keepers.pass.store(Some(Arc::new(pass)));
    }
    let has_keepers = watch::Sender::new(listener.is_some());
    let keep = async {
        if let Some(listener) = listener {
            let keeper = Keeper {
                store: store.clone(),
                keepers: keepers.clone(),
            };
            tokio::join!(keeper.hold(agent, &tokens), keeper.serve(listener));
        }
    };
    let renew = renew(
        agent,
        store,
        keepers,
        has_keepers.subscribe(),
        tokens.clone(),
        data_dir.clone(),
    );
    let follow = follow_pool(keepers, &store.link.dialer, members, &has_keepers, data_dir);
    tokio::join!(follow, renew, keep);
}

async fn follow_pool(
    keepers: &Keepers,
    Dialer {
        own_cluster,
        greeting,
        ..
    }: &Dialer,
    mut members: watch::Receiver<Members>,
    has_keepers: &watch::Sender<bool>,
    data_dir: Option<PathBuf>,
) {
    let file = data_dir.map(|dir| dir.join(FILE));
    let saved = file
        .as_ref()
        .and_then(|file| cache_file::read(file, FILE_BYTES_MAX));
    keepers
        .remembered
        .store(Arc::new(saved.unwrap_or_default()));
    loop {
        let cluster = own_cluster.borrow().id().map(|cluster| cluster.id);
        let living = agents::keepers(&members.borrow_and_update(), &greeting.datacenter, cluster);
        has_keepers.send_if_modified(|has| !living.is_empty() && !std::mem::replace(has, true));
        let living = Arc::new(living);
        keepers.living.store(living.clone());
        let has_server = !own_cluster.borrow().servers.is_empty();
        if has_server
            && !living.is_empty()
            && keepers.remembered.swap(living.clone()) != living
            && let Some(file) = file.clone()
        {
            let _ = spawn_blocking(move || cache_file::write(&file, &*living)).await;
        }
        sleep(POOL_PAUSE).await;
        if members.changed().await.is_err() {
            return;
        }
    }
}

/// Keeps the note of this agent valid, once the pool has a keeper.
async fn renew(
    agent: &dyn Cluster,
    store: &Arc<CopyStore>,
    keepers: &Keepers,
    mut has_keepers: watch::Receiver<bool>,
    mut tokens: watch::Receiver<AgentTokens>,
    data_dir: Option<PathBuf>,
) {
    let mut is_reported = false;
    // The sender outlives this.
    let _ = has_keepers.wait_for(|has| *has).await.map(drop);
    loop {
        let own = tokens.borrow_and_update().clone();
        let began = Instant::now();
        let pause = match Pass::request(agent, own.agent.or(&own.default), data_dir.clone()).await {
            Ok(pass) => {
                keepers.pass.store(Some(Arc::new(pass)));
                own_rights::renew(store, &own, data_dir.as_deref()).await;
                is_reported = false;
                RENEWAL_INTERVAL
            }
            Err(error @ (ClusterError::Denied(_) | ClusterError::UnknownRequest)) => {
                if matches!(error, ClusterError::Denied(_)) {
                    keepers.pass.store(None);
                    data_dir.as_deref().into_iter().for_each(Pass::remove);
                }
                if !std::mem::replace(&mut is_reported, true) {
                    tracing::info!(
                        %error,
                        "this agent cannot be or ask a keeper: acl.tokens.agent must read all \
                         services and nodes, and the servers need this version"
                    );
                }
                REFUSED_RETRY_TIME
            }
            Err(_) => RETRY_TIME,
        };
        tokio::select! {
            () = sleep_until(began + pause) => {}
            Ok(()) = tokens.changed() => {}
        }
    }
}
