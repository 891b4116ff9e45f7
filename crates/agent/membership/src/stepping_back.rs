//! A server that has left Consul's agents to another Tribune cluster stays back until that cluster
//! has left the pool. Its servers stop offering themselves at each restart, but keep the data.

use tribune_gossip::{Member, MemberStatus, Members};
use tribune_replica::agents::SERVES_CONSUL;
use tribune_replica::clusters::ClusterTag;

use crate::LanPool;
use crate::pool_marks::{self, STEPPED_BACK};

pub(crate) struct SteppingBack {
    is_back: bool,
}

impl SteppingBack {
    pub fn recall(pool: &LanPool) -> SteppingBack {
        let is_back = pool.data_dir.as_ref().is_some_and(|dir| dir.join(STEPPED_BACK).exists());
        SteppingBack { is_back }
    }

    /// True while this server must not offer itself. `yields` is true if another cluster has the
    /// agents just now, and `knows_pool` if the members are complete.
    pub async fn update(&mut self, pool: &LanPool, yields: bool, knows_pool: bool) -> bool {
        let stays = || !knows_pool || has_other_cluster(&pool.members.borrow(), &pool.name);
        let is_back = yields || (self.is_back && stays());
        if is_back != std::mem::replace(&mut self.is_back, is_back) {
            if is_back {
                tracing::warn!(
                    "this server leaves Consul's agents to another cluster in its gossip pool, \
                     until all servers of that cluster have left: `tribune force-leave` removes \
                     a stopped one"
                );
            }
            pool_marks::note(pool, STEPPED_BACK, is_back).await;
        }
        is_back
    }
}

/// A server that does not name its cluster yet may be of another one.
fn has_other_cluster(members: &Members, own_name: &str) -> bool {
    let cluster = |member: &Member| ClusterTag::of(member).cluster().map(|cluster| cluster.id);
    let own = members.get(own_name).and_then(cluster);
    members.values().any(|member| {
        member.status != MemberStatus::Left
            && member.tags.get(SERVES_CONSUL).is_some()
            && (own.is_none() || cluster(member) != own)
    })
}
