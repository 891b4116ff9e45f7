//! Follows the gossip pool: connects to the servers in it, even before they are members of the
//! cluster, and passes the list of agents to the replica.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tribune_base::task::boxed;
use tribune_gossip::Members;
use tribune_replica::{Input, agents};
use tribune_rpc::dial::{RETRY_DELAY_MAX, Retry};

use super::inbox::Channel;
use super::peers::Peers;
use crate::job_queue::ReplicaJob;

/// The shortest time between two reads of the gossip pool's member list. In a large pool many
/// members may change at once, and the pause lets one read cover all those changes.
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);

/// Reacts to each change of the gossip pool, until this agent has left the pool. `knows_pool`
/// becomes true once `members` lists the whole pool.
pub(super) async fn follow_pool(
    peers: &Arc<Peers>,
    mut members: watch::Receiver<Members>,
    mut knows_pool: watch::Receiver<bool>,
    datacenter: &str,
) {
    // The task that dials each server, by address. Removing an entry aborts its task.
    let mut dial_tasks = HashMap::new();
    loop {
        // Read `knows_pool` before `members`. It becomes true only after `members` lists the whole
        // pool, so in this order a partial list is never mistaken for a complete one.
        let is_complete = *knows_pool.borrow_and_update();
        let (servers, agents) = {
            let members = members.borrow_and_update();
            (
                agents::servers(&members, datacenter),
                agents::agents(&members, datacenter),
            )
        };
        peers.inbox.replica.send(ReplicaJob::Input(Input::Pool {
            agents,
            is_complete,
        }));
        // The code below connects to every server address in the gossip pool. It does not filter
        // out this server's own address, so the server also connects to itself. If TLS is required,
        // that connection would need a certificate for traffic between servers. A lone server
        // should not need such a certificate, so skip connecting in that case.
        let skips_dialling = servers.len() == 1 && peers.access.needs_tls();
        let servers = if skips_dialling {
            BTreeSet::new()
        } else {
            servers
        };
        peers.keep_found(&servers);
        dial_tasks.retain(|address, _| servers.contains(address));
        for address in servers {
            dial_tasks.entry(address).or_insert_with(|| {
                AbortOnDropHandle::new(tokio::spawn(boxed(dial_until_answered(
                    peers.clone(),
                    address,
                ))))
            });
        }
        sleep(UPDATE_INTERVAL).await;
        tokio::select! {
            changed = members.changed() => {
                let has_left_pool = changed.is_err();
                if has_left_pool {
                    return;
                }
            }
            // Keep waiting if the sender of `knows_pool` is gone. That is normal for an agent
            // without gossip, which never learns of other members.
            Ok(()) = knows_pool.changed() => {}
        }
    }
}

/// Dials `address` until a server there answers and identifies itself. Then adds that server to
/// `peers`, which keeps connections to it open.
async fn dial_until_answered(peers: Arc<Peers>, address: SocketAddr) {
    let address = address.to_string();
    let mut retry = Retry::new(RETRY_DELAY_MAX);
    let may_warn = true;
    loop {
        match peers.introduce(&address, Channel::Requests).await {
            Ok((id, _)) => return peers.add_found(id, &address),
            Err(error) => sleep(retry.failed(&address, &error, may_warn)).await,
        }
    }
}
