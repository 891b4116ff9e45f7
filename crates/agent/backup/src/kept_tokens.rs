//! Finds the ACL tokens that must survive a restore, so that it locks out no agent or operator.
//!
//! A restore replaces the cluster's current tokens with those of the backup. Some current tokens
//! are kept only if an agent uses them. If there are such tokens, all agents are asked to report
//! their tokens to the leader, and the restore waits for those reports. A report identifies a token
//! by its fingerprint, which is a hash of its secret.
//!
//! Invariant: if a restore removes a token that an agent without a fresh report may be using, the
//! restore's result lists that agent.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_api::operator::backup::{TokenChanges, UnreportedAgent};
use tribune_auth::agent_tokens::AgentAccess;
use tribune_cluster::server_call::{CallOutcome, CopyCall, CopyOutcome, ServerCall};
use tribune_cluster::{Cluster, ClusterError, Read, Signal, SignalOutcome};
use tribune_state::acl::{AclKind, AclQuery, AclTables, Denial};
use tribune_state::backup::tokens::{TokenUse, at_risk, fingerprint, keep_needed};
use tribune_state::{Caller, Index, query};

/// The longest time that a restore waits for the agents to report which ACL tokens they use. The
/// restore keeps the reported tokens, so that it does not lock those agents out. The time is longer
/// than gossip takes to reach every agent of a large cluster.
const TOKEN_REPORT_WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A restore keeps the ACL tokens that agents report as in use. A leader that runs an older version
/// of Tribune cannot say which agents have yet to report, so the restore waits for this fixed time
/// instead. That lets an agent that has only just connected send its report.
pub(crate) const BLIND_WAIT: Duration = Duration::from_millis(2500);

/// Copies the current ACL tokens that agents and operators still need into `restored`, the ACL rows
/// of a backup. Returns `None` if the backup contains no tokens, or access control is disabled.
///
/// `saved_at` is the Raft index of the backup. The copied tokens get higher indexes, so that
/// replication to other datacenters treats them as new writes.
pub(crate) async fn keep(
    cluster: &dyn Cluster,
    access: &AgentAccess,
    caller: &Caller,
    restored: &mut AclTables,
    saved_at: Index,
) -> Result<Option<TokenChanges>, ClusterError> {
    if restored.list(AclKind::Token).next().is_none() {
        return Ok(None);
    }
    let mut current = match read_tables(cluster, caller).await {
        Err(ClusterError::Denied(Denial::Disabled)) => return Ok(None),
        tables => tables?,
    };
    // A secondary datacenter need not keep the global tokens that replication brings back from the
    // primary. But replication stops if the backup's ACL data was first created by another cluster
    // than the current data, which `origin` tells.
    let has_same_origin = current.origin() == restored.origin();
    let primary = if has_same_origin {
        find_primary(cluster, caller).await
    } else {
        None
    };
    let copied_ids = |tables: &AclTables| match &primary {
        Some(primary) => primary.copied_token_ids(tables),
        None => BTreeSet::new(),
    };
    let mut usage = TokenUse {
        of_caller: fingerprint(caller.expose()),
        copied: copied_ids(&current),
        ..TokenUse::default()
    };

    // Find the current tokens that the restore would remove or take permissions from, unless an
    // agent reports that it uses them.
    let tokens_at_risk = at_risk(&current, restored, &usage);
    let mut unreported = Unreported::Agents(Vec::new());
    if !tokens_at_risk.is_empty() {
        unreported = await_reports(
            cluster,
            access,
            caller,
            &tokens_at_risk,
            &mut usage.of_agents,
        )
        .await?;
        add_tokens_known_to_leader(cluster, caller, &mut usage.of_agents).await?;
        // The restore has just waited for the agents to report which ACL tokens they use. Read the
        // tokens again, so that it can also keep one that was created and put to use meanwhile.
        current = read_tables(cluster, caller).await?;
        usage.copied = copied_ids(&current);
    }

    // The restore keeps the tokens that agents have reported as in use. Check whether it would
    // still remove or weaken any other token, because an agent that did not answer may be using it.
    let may_lose_used_tokens = endangers_tokens(&current, restored, &usage);
    let mut changes = keep_needed(&current, (restored, saved_at), &usage);
    if may_lose_used_tokens {
        changes.has_older_servers = matches!(unreported, Unreported::Unknown);
        changes.unreported_agents = match unreported {
            Unreported::Agents(agents) => agents,
            Unreported::Unknown => Vec::new(),
        };
    }
    changes.copied_from = primary.map(|primary| primary.datacenter);
    Ok(Some(changes))
}

/// Adds the fingerprints of all tokens that the leader knows to be in use. These are the agents'
/// tokens, and the tokens with which other datacenters replicate from this one.
async fn add_tokens_known_to_leader(
    cluster: &dyn Cluster,
    caller: &Caller,
    in_use: &mut BTreeSet<u64>,
) -> Result<(), ClusterError> {
    match cluster.signal(Signal::Tokens, caller.clone()).await {
        Ok(SignalOutcome::Tokens(tokens)) => in_use.extend(tokens),
        // An older server does not know this request.
        Ok(_) | Err(ClusterError::UnknownRequest) => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Returns true if the restore would remove or weaken an ACL token that is not known to be in use.
/// The agents are asked which tokens they use, but an agent that did not answer could still depend
/// on that token.
fn endangers_tokens(current: &AclTables, restored: &AclTables, usage: &TokenUse) -> bool {
    // `at_risk` returns the tokens that the restore would remove or weaken, as fingerprints (hashes
    // of their secrets). Leave out the tokens in `usage.copied`, because replication brings them
    // back from the primary datacenter.
    let mut tokens_still_at_risk = at_risk(current, restored, usage);
    let copied = usage
        .copied
        .iter()
        .filter_map(|id| current.get(AclKind::Token, id)?.token());
    for token in copied {
        tokens_still_at_risk.remove(&fingerprint(token.secret.expose()));
    }
    !tokens_still_at_risk.is_empty()
}

/// After a restore, warns of agents that did not report their ACL tokens, and of tokens that have
/// lost their auth method. The restore's result has the same facts, but not every HTTP client asks
/// for it.
pub(crate) fn log_warnings(changes: &TokenChanges) {
    const NAMED_MAX: usize = 20;
    if !changes.unreported_agents.is_empty() {
        let nodes: Vec<_> = changes
            .unreported_agents
            .iter()
            .take(NAMED_MAX)
            .map(|agent| &*agent.node)
            .collect();
        tracing::warn!(
            count = changes.unreported_agents.len(),
            nodes = nodes.join(", "),
            "agents did not report their tokens before a restore: check that their tokens work"
        );
    }
    for token in changes.without_method.iter().take(NAMED_MAX) {
        tracing::warn!(
            token,
            "a restore removed the auth method of a token that still works: replace and delete it"
        );
    }
}

/// Reads the cluster's current tokens, roles, policies and auth methods.
async fn read_tables(cluster: &dyn Cluster, caller: &Caller) -> Result<AclTables, ClusterError> {
    let mut tables = AclTables::default();
    for kind in [
        AclKind::Token,
        AclKind::Role,
        AclKind::Policy,
        AclKind::Method,
    ] {
        let rows = cluster
            .read(query::acl(AclQuery::List(kind)), Read::of(caller))
            .await?;
        for row in rows.iter() {
            tables.put(Arc::new(row.clone()));
        }
    }
    Ok(tables)
}

/// The agents that were asked which ACL tokens they use, but have not answered.
enum Unreported {
    Agents(Vec<UnreportedAgent>),
    /// The servers run an older version of Tribune, which does not track which agents have reported
    /// their ACL tokens.
    Unknown,
}

/// Asks all agents which ACL tokens they use, and adds their fingerprints to `reported`.
/// Stops when all `wanted` ones are there, all agents have answered, or the time is up.
async fn await_reports(
    cluster: &dyn Cluster,
    access: &AgentAccess,
    caller: &Caller,
    wanted: &BTreeSet<u64>,
    reported: &mut BTreeSet<u64>,
) -> Result<Unreported, ClusterError> {
    match cluster.signal(Signal::AskForTokens, caller.clone()).await {
        Err(ClusterError::UnknownRequest) => {
            sleep(BLIND_WAIT).await;
            return Ok(Unreported::Unknown);
        }
        outcome => outcome?,
    };
    // `AskForTokens` reaches the agents by a gossip event. Ask this agent directly too, because it
    // receives no events if gossip is disabled.
    access.report_request.notify_one();
    let mut deadline = Instant::now() + TOKEN_REPORT_WAIT_MAX;
    let first_term = cluster.status().term;
    let mut has_restarted_timeout = false;
    loop {
        let SignalOutcome::TokenReports(reports) =
            cluster.signal(Signal::TokenReports, caller.clone()).await?
        else {
            return Ok(Unreported::Unknown);
        };
        // Collect the ACL tokens that agents have reported as in use, so that the restore keeps
        // them. Add to the results of earlier iterations instead of replacing them, because a newly
        // elected leader has no reports from agents that have become unreachable.
        reported.extend(reports.tokens);
        // After an election, the agents must report their tokens again to the new leader, so
        // restart the timeout. Do this only once, so that repeated elections cannot delay a restore
        // forever.
        if !has_restarted_timeout && first_term != cluster.status().term {
            has_restarted_timeout = true;
            deadline = Instant::now() + TOKEN_REPORT_WAIT_MAX;
        }
        if reports.missing.is_empty() || wanted.is_subset(reported) || Instant::now() >= deadline {
            let missing = reports
                .missing
                .into_iter()
                .map(|(node, has_earlier_report)| UnreportedAgent {
                    node: node.to_string(),
                    has_earlier_report,
                });
            return Ok(Unreported::Agents(missing.collect()));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The primary datacenter from which a secondary copies its global tokens.
struct Primary {
    datacenter: String,
    /// The accessor ids of the global tokens that exist in this secondary datacenter but not in the
    /// primary. If a restore removes one of them, replication cannot bring it back.
    only_in_secondary: BTreeSet<String>,
}

impl Primary {
    /// Returns the accessor ids of those global tokens in `current` that also exist in the primary
    /// datacenter.
    fn copied_token_ids(&self, current: &AclTables) -> BTreeSet<String> {
        let global = current.list(AclKind::Token).filter(|row| row.is_global());
        global
            .map(|row| row.id.clone())
            .filter(|id| !self.only_in_secondary.contains(id))
            .collect()
    }
}

/// Finds out which global tokens this datacenter would get back from the primary datacenter after a
/// restore. Returns `None` if it has never replicated ACL data, or if the answer cannot be
/// determined.
async fn find_primary(cluster: &dyn Cluster, caller: &Caller) -> Option<Primary> {
    let status = match cluster.call(ServerCall::Replication, caller.clone()).await {
        Ok(CallOutcome::Replication(status)) => status,
        _ => return None,
    };
    let has_ever_replicated = status.last_success_ms > 0;
    if !has_ever_replicated {
        return None;
    }
    let call = ServerCall::Copies(Box::new(CopyCall::Differences));
    let differences = match cluster.call(call, caller.clone()).await {
        Ok(CallOutcome::Copies(CopyOutcome::Differences(differences))) => differences,
        _ => return None,
    };
    let is_complete = differences.count == differences.rows.len();
    if !is_complete {
        return None;
    }
    // A row without `source_content` does not exist in the primary datacenter.
    let only_in_secondary = differences
        .rows
        .into_iter()
        .filter(|row| row.kind == "token" && row.source_content.is_none())
        .map(|row| row.name)
        .collect();
    Some(Primary {
        datacenter: status.primary,
        only_in_secondary,
    })
}
