//! Keepers: client agents that store services for other agents to use while no server is reachable.
//! Every agent asks them through its `Keepers`. Only a keeper also has a `Keeper`, which answers.
//!
//! Nobody has to trust a keeper. Servers sign each list of instances (a `Seal`), and a `Note` for
//! each agent that may take part. Two agents connect over TLS with self-signed certificates, and
//! each agent's note contains the hash of its certificate. An agent's *credentials* are its
//! certificate and its note together. The field `Keepers::pass` holds them.
//!
//! Invariant: no token is sent to a keeper, and no list is sent to an agent without a note.

mod ask;
mod credentials;
mod hold;
mod own_permissions;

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
use super::store::CacheStore;
use crate::cache_file;
use crate::keepers::credentials::KeeperCredentials;
use crate::server_connection::Dialer;

/// The file in the data directory with the last known addresses of the keepers: the client agents
/// that store services for others to use during a server outage.
const ADDRESSES_FILE: &str = "keepers.bin";
const FILE_BYTES_MAX: u64 = 4 << 20;

/// How often an agent renews the credentials with which it fetches service instances from other
/// agents during a server outage. Only a server can renew them, so they should be far from expiry
/// when an outage begins.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_TIME: Duration = Duration::from_secs(1);
/// An agent needs credentials to fetch service instances from other agents during a server outage.
/// If a server refuses to issue them, the agent waits this long before it asks again.
const REFUSED_RETRY_TIME: Duration = Duration::from_secs(30);
/// The minimum pause between scans of the gossip pool. In a large pool, members change constantly.
const POOL_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub struct KeeperConfig {
    pub members: watch::Receiver<Members>,
    pub tokens: watch::Receiver<AgentTokens>,
    pub data_dir: Option<PathBuf>,
    /// The socket on which other agents can fetch cached service instances from this agent during a
    /// server outage. `None` if this agent does not offer that.
    pub listener: Option<TcpListener>,
}

/// Runs this agent's tasks for keepers, the client agents that store services for others to use
/// during a server outage:
/// - `follow_pool` tracks the live keepers.
/// - `renew_credentials` renews this agent's credentials for connecting to them.
/// - If this agent is a keeper itself, `Keeper` stores and serves the services assigned to it.
pub(super) async fn run(
    agent: &dyn Cluster,
    store: &Arc<CacheStore>,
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
        && let Some(saved) = KeeperCredentials::load(data_dir)
    {
        // During a server outage, this agent must apply ACLs itself to the instances that it
        // fetches from other agents. For that, it saves the rules of its DNS token and its default
        // token when it renews `saved`, its permit to fetch those instances. If the permit has
        // expired, the rules are just as old and may be outdated, so do not load them.
        let is_still_valid = wall_ms() < saved.note.until_ms;
        if is_still_valid {
            own_permissions::load(store, &tokens.borrow(), data_dir);
        }
        // With the saved credentials, this agent can ask keepers for service instances even if it
        // restarts during a server outage. Expired credentials do no harm here, because the peer
        // checks the expiry time on each connection.
        keepers.pass.store(Some(Arc::new(saved)));
    }
    let is_keeper = listener.is_some();
    // A keeper is a client agent that serves cached service instances to other agents during a
    // server outage. Both sides need credentials from a server for that. This agent requests them
    // only if it is a keeper itself, or once it has seen one in the gossip pool.
    let needs_credentials = watch::Sender::new(is_keeper);
    let keeping = async {
        if let Some(listener) = listener {
            let keeper = Keeper {
                store: store.clone(),
                keepers: keepers.clone(),
            };
            tokio::join!(keeper.hold(agent, &tokens), keeper.serve(listener));
        }
    };
    let renewing = renew_credentials(
        agent,
        store,
        keepers,
        needs_credentials.subscribe(),
        tokens.clone(),
        data_dir.clone(),
    );
    let following = follow_pool(
        keepers,
        &store.link.dialer,
        members,
        &needs_credentials,
        data_dir,
    );
    tokio::join!(following, renewing, keeping);
}

/// Watches the gossip pool for live keepers, and puts their addresses in `keepers.living`. While
/// this agent knows of a server, a non-empty list also goes to `keepers.remembered` and to disk, as
/// a fallback for when gossip shows no keeper.
async fn follow_pool(
    keepers: &Keepers,
    dialer: &Dialer,
    mut members: watch::Receiver<Members>,
    needs_credentials: &watch::Sender<bool>,
    data_dir: Option<PathBuf>,
) {
    let Dialer {
        own_cluster,
        greeting,
        ..
    } = dialer;
    let file = data_dir.map(|dir| dir.join(ADDRESSES_FILE));
    let saved = file
        .as_ref()
        .and_then(|file| cache_file::read(file, FILE_BYTES_MAX));
    keepers
        .remembered
        .store(Arc::new(saved.unwrap_or_default()));

    loop {
        let cluster_id = own_cluster.borrow().id().map(|cluster| cluster.id);
        let living = agents::keepers(
            &members.borrow_and_update(),
            &greeting.datacenter,
            cluster_id,
        );
        if !living.is_empty() {
            needs_credentials.send_if_modified(|needs_credentials| {
                let is_first_keeper = !*needs_credentials;
                *needs_credentials = true;
                is_first_keeper
            });
        }
        let living = Arc::new(living);
        keepers.living.store(living.clone());

        // An outage that hides the servers from gossip may also hide the keepers, just when their
        // addresses are needed. So update the remembered addresses only while this agent knows of a
        // server.
        let has_server = !own_cluster.borrow().servers.is_empty();
        if has_server && !living.is_empty() {
            let previous = keepers.remembered.swap(living.clone());
            if previous != living
                && let Some(file) = file.clone()
            {
                let _ = spawn_blocking(move || cache_file::write(&file, &*living)).await;
            }
        }

        sleep(POOL_PAUSE).await;
        if members.changed().await.is_err() {
            return;
        }
    }
}

/// Periodically asks a server for new credentials, with which client agents authenticate each other
/// when they share cached service instances during a server outage. Starts only once
/// `needs_credentials` is true.
async fn renew_credentials(
    agent: &dyn Cluster,
    store: &Arc<CacheStore>,
    keepers: &Keepers,
    mut needs_credentials: watch::Receiver<bool>,
    mut tokens: watch::Receiver<AgentTokens>,
    data_dir: Option<PathBuf>,
) {
    let mut has_logged_refusal = false;
    // The wait cannot fail, because `run` holds the sender for longer than this function runs.
    let _ = needs_credentials
        .wait_for(|needs_credentials| *needs_credentials)
        .await
        .map(drop);
    loop {
        let agent_tokens = tokens.borrow_and_update().clone();
        let caller = agent_tokens.agent.or(&agent_tokens.default);
        let began = Instant::now();
        let pause = match KeeperCredentials::request(agent, caller, data_dir.clone()).await {
            Ok(renewed) => {
                keepers.pass.store(Some(Arc::new(renewed)));
                own_permissions::renew(store, &agent_tokens, data_dir.as_deref()).await;
                has_logged_refusal = false;
                RENEWAL_INTERVAL
            }
            Err(error @ (ClusterError::Denied(_) | ClusterError::UnknownRequest)) => {
                // The server has denied this agent's ACL token, so the agent may not exchange
                // cached service instances with other agents. Delete the credentials that it has
                // for that.
                if matches!(error, ClusterError::Denied(_)) {
                    keepers.pass.store(None);
                    if let Some(data_dir) = &data_dir {
                        KeeperCredentials::remove(data_dir);
                    }
                }
                if !has_logged_refusal {
                    has_logged_refusal = true;
                    tracing::info!(
                        %error,
                        "this agent can neither act as a keeper nor ask one for services during \
                         an outage: acl.tokens.agent must be able to read all services and nodes, \
                         and the servers must run this version or a later one"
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
