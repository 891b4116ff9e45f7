//! What a server does for operators of several datacenters: it reports on its own, tests the links
//! to others, copies their keys, and removes one that is dead.

pub mod keys;
pub(super) mod links;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Semaphore;
use tokio::time::Instant;
use tribune_api::operator::datacenter::{DatacenterReport, Replication};
use tribune_gossip::MemberStatus;
use tribune_state::acl::{Denial, Resource};
use tribune_state::{Rights, View};

use crate::clock::whole_ms;
use crate::cluster::{Cluster, ClusterError};
use crate::federation::Federation;
use crate::gossip::PoolHandle;
use crate::rpc::PortAccess;

/// So many tests of links run at once. Any agent may ask for one.
const LINK_TESTS_MAX: usize = 32;

/// A server, for the work that concerns other datacenters.
pub(super) struct Home<'a> {
    pub cluster: &'a dyn Cluster,
    pub datacenter: &'a str,
    /// None without access control.
    pub primary: Option<&'a str>,
    pub raft_id: u64,
    pub view: View,
    /// The pool of all servers, and the way to their ports.
    pub wan: Option<&'a (PoolHandle, Arc<PortAccess>)>,
    pub federation: Option<Arc<Federation>>,
    pub state: &'a DatacenterState,
}

#[derive(Debug)]
pub struct DatacenterState {
    /// By prefix; the empty one stands for tokens and policies.
    copies: Mutex<BTreeMap<String, CopyProgress>>,
    link_tests: Semaphore,
}

#[derive(Debug)]
struct CopyProgress {
    source: String,
    /// None while the copy is current.
    behind_since: Option<Instant>,
    error: String,
}

impl Default for DatacenterState {
    fn default() -> DatacenterState {
        DatacenterState { copies: Mutex::default(), link_tests: Semaphore::new(LINK_TESTS_MAX) }
    }
}

impl DatacenterState {
    fn copies(&self) -> MutexGuard<'_, BTreeMap<String, CopyProgress>> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why the source of a copy cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error("the source datacenter refuses acl.tokens.replication: {0}")]
    Denied(Denial),
    #[error("the source datacenter is not in the WAN pool")]
    Unknown,
    #[error("the source datacenter does not answer, or has no leader")]
    Silent,
    #[error("cannot read from the source datacenter: {0}")]
    Other(ClusterError),
}

impl From<ClusterError> for SourceError {
    fn from(error: ClusterError) -> SourceError {
        match error {
            ClusterError::Denied(why) => SourceError::Denied(why),
            ClusterError::NoPathToDatacenter => SourceError::Unknown,
            ClusterError::NoLeader | ClusterError::LeadershipLost => SourceError::Silent,
            error => SourceError::Other(error),
        }
    }
}

/// The row of one copy in the server's report. It is removed when this is dropped.
pub(super) struct CopyReport<'a> {
    state: &'a DatacenterState,
    prefix: &'a str,
}

impl<'a> CopyReport<'a> {
    pub fn new(state: &'a DatacenterState, prefix: &'a str, source: &str) -> CopyReport<'a> {
        let source = source.to_owned();
        let row = CopyProgress { source, behind_since: Some(Instant::now()), error: String::new() };
        state.copies().insert(prefix.to_owned(), row);
        CopyReport { state, prefix }
    }

    /// The copy is current. Returns true if the last attempt had failed.
    pub fn set_current(&self) -> bool {
        self.change(|row| {
            row.behind_since = None;
            !std::mem::take(&mut row.error).is_empty()
        })
    }

    /// The source has changed. Returns the lag in milliseconds.
    pub fn set_behind(&self) -> u64 {
        self.change(|row| whole_ms(row.behind_since.get_or_insert_with(Instant::now).elapsed()))
    }

    /// Returns true if the error is a new one.
    pub fn set_failed(&self, error: &impl Display) -> bool {
        self.set_behind();
        self.change(|row| std::mem::replace(&mut row.error, error.to_string()) != row.error)
    }

    fn change<T: Default>(&self, change: impl FnOnce(&mut CopyProgress) -> T) -> T {
        self.state.copies().get_mut(self.prefix).map(change).unwrap_or_default()
    }
}

impl Drop for CopyReport<'_> {
    fn drop(&mut self) {
        self.state.copies().remove(self.prefix);
    }
}

/// A caller without rights sees what `/v1/acl/replication` shows to everybody.
pub(super) fn report(home: &Home<'_>, wanted: &str, rights: Option<&Rights>) -> DatacenterReport {
    let may_see = |prefix: &str| {
        let needs = [Resource::Operator.read(""), Resource::Key.read(prefix.max(wanted))];
        prefix.is_empty() || rights.is_some_and(|it| needs.into_iter().any(|need| it.allows(need)))
    };
    let copies = home.state.copies();
    let overlapping = copies
        .iter()
        .filter(|(prefix, _)| prefix.starts_with(wanted) || wanted.starts_with(*prefix));
    let shown = overlapping.clone().filter(|(prefix, _)| may_see(prefix));
    let replication = Vec::from_iter(shown.map(|(prefix, row)| Replication {
        prefix: prefix.clone(),
        source: row.source.clone(),
        lag_ms: row.behind_since.map_or(0, |since| whole_ms(since.elapsed()).max(1)),
        error: row.error.clone(),
    }));
    DatacenterReport {
        has_leader: home.cluster.contact().known_leader,
        primary: home.primary.unwrap_or_default().to_owned(),
        incomplete: replication.len() < overlapping.count(),
        replication,
    }
}

/// Why a datacenter stays.
#[derive(Debug, thiserror::Error)]
pub(super) enum RemovalError {
    #[error("it is this agent's own datacenter")]
    Own,
    #[error("it is the primary datacenter: make another one the primary first")]
    Primary,
    #[error("there is no such datacenter")]
    Unknown,
    #[error(
        "its server {0} is alive. Stop its servers, and wait until `tribune operator \
         datacenters` counts none as alive"
    )]
    Alive(String),
    #[error("this server is stopping")]
    Stopping,
}

/// Removes all servers of a dead datacenter from the WAN pool, in every datacenter.
pub(super) async fn remove(home: &Home<'_>, name: &str) -> Result<(), RemovalError> {
    if name == home.datacenter {
        return Err(RemovalError::Own);
    }
    if home.primary == Some(name) {
        return Err(RemovalError::Primary);
    }
    let (pool, _) = home.wan.ok_or(RemovalError::Unknown)?;
    let members = pool.members_in(name);
    if members.is_empty() {
        return Err(RemovalError::Unknown);
    }
    if let Some(member) = members.iter().find(|member| member.status == MemberStatus::Alive) {
        return Err(RemovalError::Alive(member.name.to_string()));
    }
    for member in members {
        pool.force_leave(&member.name, true).await.ok_or(RemovalError::Stopping)?;
    }
    tracing::info!(datacenter = name, "removed a datacenter");
    Ok(())
}
