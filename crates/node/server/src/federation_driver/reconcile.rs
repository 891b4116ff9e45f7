//! The loop that keeps this datacenter's replication from other datacenters set up correctly.
//!
//! The `OwnershipReconciler` decides which datacenter is the primary, and what this one copies. It
//! does no I/O, so this file carries out its steps: asking the other datacenters for their status
//! (a *survey*), fetching their last changes before a promotion (*catching up*), and writing.
//!
//! The loop also runs one *follower* task for each *scope*, a set of rows that is copied together.
//! A *promotion* makes a datacenter the primary, and its *claim* is the record that announces this.
//! The state's *ownership* record holds the primary's name and the latest claim.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tribune_agent_core::server_failover::DIAL_LONGEST;
use tribune_base::task::{boxed, join_all};
use tribune_cluster::server_call::{CallOutcome, CopyCall, CopyOutcome, ServerCall};
use tribune_cluster::{Cluster as _, ClusterError};
use tribune_federation::{
    CopyError, FederationStatus, NoStatus, Peer, ReconcileStep, ServerContext, promotion,
};
use tribune_gossip::{Member, MemberStatus, NodeName};
use tribune_ordering::CollectOrdered as _;
use tribune_replica::agents::{BAD_TOKEN, PROMOTION};
use tribune_state::Caller;
use tribune_state::replication::CopyScope;

use super::{Announcement, CurrentContext, POLL_INTERVAL, follow, link, lock, state, store};
use crate::Server;

/// How often the replication setup is checked while there are no other datacenters. A change of the
/// settings or of the WAN gossip pool triggers a check at once.
const ALONE_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of attempts at a conditional write. The write is rebuilt from the current
/// state and tried again whenever a concurrent write has broken its precondition.
pub(super) const ATTEMPTS_MAX: usize = 8;

pub(super) async fn run(server: Server) {
    let mut followers = Followers::default();
    let mut logger = ChangeLogger::default();
    let mut previously_alive = HashSet::new();
    let mut pool_changes = wan(&server).map(|pool| pool.watch());
    loop {
        let current = CurrentContext::of(&server);
        followers.update(&server, current.context());
        announce(&server, current.context());

        let mut alive_members = other_members(&server);
        alive_members.retain(|member| member.status == MemberStatus::Alive);
        let alive_names: HashSet<NodeName> = alive_members
            .iter()
            .map(|member| member.name.clone())
            .collect();
        let has_new_members = !alive_names.is_subset(&previously_alive);
        previously_alive = alive_names;

        let step = lock(&state(&server).reconciler).step(
            current.context(),
            newest_promotion(&alive_members),
            has_new_members,
        );
        logger.report(&server, current.context());
        // Without other datacenters there is little to do, so the loop pauses longer between
        // passes. During a rolling upgrade it keeps the short pause. It must set up replication
        // once the last server is upgraded, and nothing wakes it when that happens.
        let are_all_upgraded = current.view.copies().has_begun();
        let is_quiet = are_all_upgraded && is_alone(&server, current.context());
        drop(current);
        let has_changed_state = carry_out(&server, step).await;
        if has_changed_state {
            continue;
        }

        let pause = if is_quiet {
            ALONE_INTERVAL
        } else {
            POLL_INTERVAL
        };
        let has_pool_changed = async {
            match &mut pool_changes {
                Some(changes) if is_quiet => changes.changed().await.is_ok(),
                _ => false,
            }
        };
        tokio::select! {
            () = sleep(pause) => {}
            () = state(&server).changed.notified() => {}
            // A change in the WAN pool may mean that another datacenter has joined. If the pool is
            // not watched, the future returns false, and `select!` ignores this branch.
            true = has_pool_changed => {}
        }
    }
}

/// Returns the newest promotion that `members` announce in their gossip tags: its term, which rises
/// with each promotion, and the name of the promoted datacenter.
fn newest_promotion(members: &[Member]) -> Option<(u64, &str)> {
    let promotions = members.iter().filter_map(|member| {
        let (term, primary) = member.tags.get(PROMOTION)?.split_once('/')?;
        Some((term.parse::<u64>().ok()?, primary))
    });
    promotions.max()
}

/// Carries out the reconciler's steps, starting with `step`, until it is idle or asks for a write
/// to the Raft log. Returns true if there was such a write and it succeeded.
async fn carry_out(server: &Server, mut step: ReconcileStep) -> bool {
    let reconciler = &state(server).reconciler;
    loop {
        step = match step {
            ReconcileStep::Idle => return false,
            ReconcileStep::Write(command) => {
                // This write is not replicated from another datacenter, so it has no source.
                let no_source = "";
                let stored = store(server, no_source, vec![command]).await;
                if let Err(error) = &stored {
                    tracing::debug!(why = %error, "cannot record what this datacenter copies");
                }
                // `Ok(false)` means that the command's precondition no longer holds.
                return stored == Ok(true);
            }
            ReconcileStep::Survey => {
                let peers = survey(server).await;
                lock(reconciler).surveyed(CurrentContext::of(server).context(), &peers)
            }
            ReconcileStep::CatchUp(names) => {
                let mut is_complete = true;
                let token = CurrentContext::of(server).context().token();
                for name in &names {
                    is_complete &= catch_up(server, name, &token).await;
                }
                lock(reconciler).caught_up(CurrentContext::of(server).context(), is_complete)
            }
        };
    }
}

/// Fetches and stores the ACL data and configuration entries that the datacenter `peer` has and
/// this one lacks. This runs before this datacenter becomes the primary. Returns false if it fails.
pub(super) async fn catch_up(server: &Server, peer: &str, token: &Caller) -> bool {
    let scopes = CurrentContext::of(server).context().owned_scopes();
    let results = join_all(scopes.map(|scope| catch_up_scope(server, peer, scope, token))).await;
    for error in results.iter().filter_map(|result| result.as_ref().err()) {
        tracing::warn!(
            source = peer,
            why = %error,
            "cannot fetch the last changes of the old primary before the promotion. Changes that \
             never arrive stay in the old primary, and `tribune operator copies` lists them \
             afterwards"
        );
    }

    // This datacenter is about to become the primary. If the mesh is enabled, it also needs the old
    // primary's CA roots, or it would start a new trust domain. That does not apply if it has been
    // the primary before, because its own roots then belong to the existing trust domain.
    let current = CurrentContext::of(server);
    let context = current.context();
    let has_primary_roots = context.view.mesh_ca().primary.is_some();
    let has_roots = !context.settings.has_mesh || context.was_primary() || has_primary_roots;
    has_roots && results.iter().all(Result::is_ok)
}

/// Replicates the outstanding changes to the data in `scope`, such as ACLs, from the datacenter
/// `peer`. Starts over if a concurrent local write prevents storing them.
async fn catch_up_scope(
    server: &Server,
    peer: &str,
    scope: CopyScope,
    token: &Caller,
) -> Result<(), CatchUpError> {
    for _ in 0..ATTEMPTS_MAX {
        let query = promotion::query(CurrentContext::of(server).context(), &scope, peer);
        let no_wait = None;
        let fetched = follow::changes(server, peer, query.clone(), token, no_wait).await;
        let answer = fetched
            .map_err(super::source_error)?
            .ok_or(CatchUpError::EarlierVersion)?;
        let commands = promotion::catch_up(
            CurrentContext::of(server).context(),
            (peer, &query),
            &answer,
        )?;
        let is_stored = store(server, peer, commands).await?;
        if is_stored {
            return Ok(());
        }
    }
    Err(CatchUpError::Overtaken)
}

#[derive(Debug, thiserror::Error)]
enum CatchUpError {
    #[error(transparent)]
    Copy(#[from] CopyError),
    #[error("it runs an earlier version")]
    EarlierVersion,
    #[error("the copies were changed at the same time")]
    Overtaken,
}

/// Asks every other datacenter which primary it follows and which writes it has seen.
pub(super) async fn survey(server: &Server) -> Vec<Peer> {
    let ask = |name: String| async {
        Peer {
            status: federation_status(server, &name).await,
            name,
        }
    };
    join_all(other_datacenters(server).into_iter().map(ask)).await
}

/// Asks the datacenter `name` which datacenter it considers the primary, and how far it has
/// replicated the writes of other datacenters. The answers of different datacenters can disagree,
/// for example if one was unreachable while a new primary was promoted.
pub(super) async fn federation_status(
    server: &Server,
    name: &str,
) -> Result<FederationStatus, NoStatus> {
    let call = ServerCall::Copies(Box::new(CopyCall::FederationStatus));
    let ask = async {
        link(server, name)
            .await?
            .call(call, Caller::Anonymous)
            .await
    };
    match timeout(DIAL_LONGEST, ask).await {
        Ok(Ok(CallOutcome::Copies(CopyOutcome::FederationStatus(Some(status))))) => Ok(*status),
        // The other datacenter cannot report its status until all its servers have been upgraded.
        // An upgraded server there answers without a status in the meantime, and a server that
        // still runs an older version of Tribune fails with `UnknownRequest`.
        Ok(Ok(_) | Err(ClusterError::UnknownRequest)) => Err(NoStatus::EarlierVersion),
        _ => Err(NoStatus::Unanswered),
    }
}

fn wan(server: &Server) -> Option<&tribune_gossip_driver::PoolHandle> {
    server.profile.calls.wan.as_ref().map(|(pool, _)| pool)
}

/// The servers of other datacenters in the WAN pool.
pub(super) fn other_members(server: &Server) -> Vec<Member> {
    wan(server)
        .map(|pool| pool.members_outside(&server.profile.datacenter))
        .unwrap_or_default()
}

/// The other running servers of this datacenter whose replication token does not work.
pub(super) fn servers_with_bad_token(server: &Server) -> Vec<String> {
    let Some(pool) = wan(server) else {
        return Vec::new();
    };
    let members = pool.members_in(&server.profile.datacenter);
    members
        .iter()
        .filter(|member| {
            member.status == MemberStatus::Alive
                && member.name != *pool.name()
                && member.tags.get(BAD_TOKEN).is_some()
        })
        .map(|member| member.name.to_string())
        .collect()
}

/// The names of all other datacenters, including those that have left the WAN pool and may return.
pub(crate) fn known_datacenters(server: &Server) -> BTreeSet<String> {
    let mut names = wan(server)
        .map(|pool| pool.known_datacenters())
        .unwrap_or_default();
    names.remove(&server.profile.datacenter);
    names
}

pub(super) fn other_datacenters(server: &Server) -> BTreeSet<String> {
    let members = other_members(server);
    members
        .iter()
        .filter_map(|member| member.tags.get("dc"))
        .map(str::to_owned)
        .collect_set()
}

/// True if this datacenter is its own primary, has never followed another, copies nothing, and sees
/// no other datacenter in the WAN pool.
pub(super) fn is_alone(server: &Server, context: ServerContext<'_>) -> bool {
    context.settings.primary == context.name()
        && context.view.copies().ownership().is_none()
        && context.sources().is_empty()
        && other_members(server).is_empty()
}

/// Updates what this server announces in its WAN gossip tags.
fn announce(server: &Server, context: ServerContext<'_>) {
    let statuses = lock(&state(server).statuses);
    let mut errors = statuses.values().filter_map(|status| status.error.as_ref());
    let has_bad_token = errors.any(CopyError::is_about_token);
    drop(statuses);
    // The primary's name is gossiped so that a disagreement about it can be detected. That matters
    // only if rows are replicated from the primary: ACL data, or the configuration entries of a
    // federated mesh.
    let shares_entries = context.settings.has_mesh && context.view.copies().ownership().is_some();
    let has_shared_rows = context.settings.has_acl || shares_entries;
    let announcement = Announcement {
        has_bad_token,
        primary: has_shared_rows.then(|| context.primary().to_owned()),
        promotion: context
            .claim()
            .map(|claim| format!("{}/{}", claim.term, claim.primary)),
    };
    state(server).announcement.send_if_modified(|published| {
        let is_new = *published != announcement;
        *published = announcement;
        is_new
    });
}

/// The running replication tasks. There is one for each kind of data that is replicated from
/// another datacenter: ACLs, configuration entries, and each KV prefix.
#[derive(Default)]
struct Followers {
    by_scope: HashMap<CopyScope, Follower>,
}

struct Follower {
    /// The datacenter that the task replicates from.
    source: String,
    /// Stops the task when it is dropped.
    _task: AbortOnDropHandle<()>,
}

impl Followers {
    /// Starts and stops replication tasks to match `context`, which says what data to replicate
    /// from which datacenter. If data has to come from a different datacenter than before, its task
    /// is restarted.
    fn update(&mut self, server: &Server, context: ServerContext<'_>) {
        let sources = context.sources();
        self.by_scope
            .retain(|scope, follower| sources.get(scope) == Some(&follower.source));
        let mut statuses = lock(&state(server).statuses);
        statuses.retain(|scope, status| sources.get(scope) == Some(&status.source));
        for (scope, source) in sources {
            self.by_scope.entry(scope.clone()).or_insert_with(|| {
                let task = boxed(follow::run(server.clone(), scope, source.clone()));
                Follower {
                    source,
                    _task: AbortOnDropHandle::new(tokio::spawn(task)),
                }
            });
        }
    }
}

/// What was last logged about the primary, so that only changes are logged.
#[derive(Default)]
struct ChangeLogger {
    primary: Option<String>,
    /// The reason that was last logged for why this datacenter cannot become the primary, although
    /// its configuration names it.
    obstacle: Option<String>,
}

impl ChangeLogger {
    fn report(&mut self, server: &Server, context: ServerContext<'_>) {
        self.report_primary(context);
        self.report_obstacle(server, context);
    }

    fn report_primary(&mut self, context: ServerContext<'_>) {
        let primary = context.primary();
        if self.primary.as_deref() == Some(primary) {
            return;
        }
        let configured = &context.settings.primary;
        let is_moved_by_promotion = context.claim().is_some() && primary != configured;
        if is_moved_by_promotion {
            tracing::info!(
                primary,
                configured,
                "a promotion has moved the primary datacenter: update primary_datacenter at \
                 your next change of the configuration"
            );
            if context.is_primary() && !context.settings.initial_management.is_anonymous() {
                tracing::warn!(
                    "acl.tokens.initial_management becomes a management token of all \
                     datacenters once primary_datacenter names this one: remove it unless you \
                     want that"
                );
            }
        } else if self.primary.is_some() {
            tracing::info!(primary, "the primary datacenter has changed");
        }
        self.primary = Some(primary.to_owned());
    }

    fn report_obstacle(&mut self, server: &Server, context: ServerContext<'_>) {
        let obstacle = lock(&state(server).reconciler)
            .obstacle()
            .map(str::to_owned);
        // The setting `primary_datacenter` is ignored if another datacenter has since been
        // promoted.
        let obstacle = obstacle.or_else(|| context.ignored_setting());
        if let Some(reason) = &obstacle
            && obstacle != self.obstacle
        {
            tracing::error!(why = reason, "this datacenter cannot become the primary");
        }
        self.obstacle = obstacle;
    }
}
