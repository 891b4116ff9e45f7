//! A server that has left Consul's agents to another Tribune cluster stays back until that cluster
//! has left the pool. Its servers stop offering themselves at each restart, but keep the data.

use std::path::Path;

use tokio::sync::watch;
use tribune_gossip::{Member, MemberStatus, Members};
use tribune_replica::agents::SERVES_CONSUL;
use tribune_replica::clusters::{ClusterTag, OtherServers};

use crate::pool_marks::{self, STEPPED_BACK};

pub(crate) struct SteppingBack<'a> {
    data_dir: Option<&'a Path>,
    own_name: &'a str,
    is_back: bool,
}

impl<'a> SteppingBack<'a> {
    pub fn recall(data_dir: Option<&'a Path>, own_name: &'a str) -> Self {
        let is_back = data_dir.is_some_and(|dir| dir.join(STEPPED_BACK).exists());
        SteppingBack { data_dir, own_name, is_back }
    }

    /// True while this server must not offer itself. `knows_pool` says that the members are
    /// complete.
    pub async fn update(
        &mut self,
        members: &watch::Receiver<Members>,
        others: &OtherServers,
        knows_pool: bool,
    ) -> bool {
        let stays = || !knows_pool || has_other_cluster(&members.borrow(), self.own_name);
        let is_back = !others.preferred.is_empty() || (self.is_back && stays());
        if is_back != std::mem::replace(&mut self.is_back, is_back) {
            if is_back {
                tracing::warn!(
                    "this server leaves Consul's agents to another cluster in its gossip pool, \
                     until all servers of that cluster have left: `tribune force-leave` removes \
                     a stopped one"
                );
            }
            pool_marks::note(self.data_dir, STEPPED_BACK, is_back).await;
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
