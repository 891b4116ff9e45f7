//! Finds the tokens that must survive a restore. If that depends on who uses them, all agents are
//! asked, and the restore waits until the leader has their reports.
//!
//! Invariant: if a restore removes a token that an agent without a fresh report may be using, the
//! restore's report lists that agent.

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

/// How long a restore waits for agents to tell the leader which ACL tokens they use, so that it can
/// keep those tokens. The request travels by gossip, which reaches every member of a large pool in
/// less time.
const TOKEN_REPORT_WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Before a restore, agents tell the leader which ACL tokens they use, so that the restore keeps
/// them. Servers of older Tribune versions cannot say which agents have done so, and the restore
/// then waits for this fixed time. It is enough for an agent that has just found the leader.
pub(crate) const BLIND_WAIT: Duration = Duration::from_millis(2500);

/// Adds the tokens that must survive the restore to `restored`, the ACL rows of a backup. Returns
/// `None` if the backup contains no tokens, or access control is disabled.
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
    let mut present = match read_tables(cluster, caller).await {
        Err(ClusterError::Denied(Denial::Disabled)) => return Ok(None),
        tables => tables?,
    };
    // A secondary datacenter normally gets global tokens back from its primary after a restore.
    // That does not hold if the backup comes from a different cluster, because the secondary then
    // stops replicating from its primary.
    let is_related = present.origin() == restored.origin();
    let source = if is_related {
        token_source(cluster, caller).await
    } else {
        None
    };
    let copied = |tables: &AclTables| {
        source
            .as_ref()
            .map(|source| source.tokens(tables))
            .unwrap_or_default()
    };
    let of_caller = fingerprint(caller.expose());
    let mut usage = TokenUse {
        of_caller,
        copied: copied(&present),
        ..TokenUse::default()
    };

    let wanted = at_risk(&present, restored, &usage);
    let mut missing = Some(Vec::new());
    if !wanted.is_empty() {
        missing = await_reports(cluster, access, caller, &wanted, &mut usage.of_agents).await?;
        // Also fetch the leader's full list of tokens in use. It includes the tokens with which
        // other datacenters replicate from this one.
        match cluster.signal(Signal::Tokens, caller.clone()).await {
            Ok(SignalOutcome::Tokens(tokens)) => usage.of_agents.extend(tokens),
            Ok(_) | Err(ClusterError::UnknownRequest) => {}
            Err(error) => return Err(error),
        }
        // Read the ACL tables again. A token may have been created while we waited for the agents
        // to say which tokens they use, and an agent may already be using it.
        present = read_tables(cluster, caller).await?;
        usage.copied = copied(&present);
    }

    // Find the tokens that the restore may remove. Leave out those that replication will bring back
    // from the primary datacenter afterwards.
    let mut lost = at_risk(&present, restored, &usage);
    let returning = usage
        .copied
        .iter()
        .filter_map(|id| present.get(AclKind::Token, id)?.token());
    for token in returning {
        lost.remove(&fingerprint(token.secret.expose()));
    }
    let mut changes = keep_needed(&present, (restored, saved_at), &usage);
    if !lost.is_empty() {
        changes.has_older_servers = missing.is_none();
        changes.unreported_agents = missing.unwrap_or_default();
    }
    changes.copied_from = source.map(|source| source.datacenter);
    Ok(Some(changes))
}

/// Logs the token problems of a restore. A client that did not ask for the restore's report can
/// learn of them only from the log.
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

/// Asks all agents which ACL tokens they use, and adds the hashes of those tokens to `reported`.
/// Stops when all `wanted` hashes are there, all agents have answered, or the time is up.
///
/// Returns the agents that have not answered, or `None` if the servers are too old to track that.
async fn await_reports(
    cluster: &dyn Cluster,
    access: &AgentAccess,
    caller: &Caller,
    wanted: &BTreeSet<u64>,
    reported: &mut BTreeSet<u64>,
) -> Result<Option<Vec<UnreportedAgent>>, ClusterError> {
    match cluster.signal(Signal::AskForTokens, caller.clone()).await {
        Err(ClusterError::UnknownRequest) => {
            sleep(BLIND_WAIT).await;
            return Ok(None);
        }
        outcome => outcome?,
    };
    // Other agents are asked for their tokens by a gossip event. Ask this agent directly, because
    // it receives no events if gossip is disabled.
    access.report_request.notify_one();
    let mut until = Instant::now() + TOKEN_REPORT_WAIT_MAX;
    let mut first_term = Some(cluster.status().term);
    loop {
        let SignalOutcome::TokenReports(reports) =
            cluster.signal(Signal::TokenReports, caller.clone()).await?
        else {
            return Ok(None);
        };
        // Keep the tokens from earlier polls too. After an election, the new leader does not know
        // the tokens of agents that have become unreachable.
        reported.extend(reports.tokens);
        // After an election, the agents must report their tokens again to the new leader, so
        // restart the timeout. Do this only once, so that repeated elections cannot delay a restore
        // forever.
        if first_term.is_some_and(|term| term != cluster.status().term) {
            first_term = None;
            until = Instant::now() + TOKEN_REPORT_WAIT_MAX;
        }
        if reports.missing.is_empty() || wanted.is_subset(reported) || Instant::now() >= until {
            let missing = reports
                .missing
                .into_iter()
                .map(|(node, has_earlier_report)| UnreportedAgent {
                    node: node.to_string(),
                    has_earlier_report,
                });
            return Ok(Some(missing.collect()));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The primary datacenter from which a secondary copies its global tokens.
struct TokenSource {
    datacenter: String,
    /// The accessors of the global tokens that the secondary keeps although the primary lacks them.
    lacking: BTreeSet<String>,
}

impl TokenSource {
    /// Returns the accessor ids of those global tokens in `present` that also exist in the primary
    /// datacenter.
    fn tokens(&self, present: &AclTables) -> BTreeSet<String> {
        let global = present.list(AclKind::Token).filter(|row| row.is_global());
        global
            .map(|row| row.id.clone())
            .filter(|id| !self.lacking.contains(id))
            .collect()
    }
}

/// Finds out which global tokens this datacenter would get back from the primary datacenter, by
/// replication, after a restore. Returns `None` if it does not replicate tokens, or if the answer
/// cannot be determined.
async fn token_source(cluster: &dyn Cluster, caller: &Caller) -> Option<TokenSource> {
    let status = match cluster.call(ServerCall::Replication, caller.clone()).await {
        Ok(CallOutcome::Replication(status)) if status.last_success_ms > 0 => status,
        _ => return None,
    };
    let call = ServerCall::Copies(Box::new(CopyCall::Differences));
    let differences = match cluster.call(call, caller.clone()).await {
        Ok(CallOutcome::Copies(CopyOutcome::Differences(list)))
            if list.count == list.rows.len() =>
        {
            list
        }
        _ => return None,
    };
    let lacking = differences.rows.into_iter();
    let lacking = lacking.filter(|row| row.kind == "token" && row.source_content.is_none());
    Some(TokenSource {
        datacenter: status.primary,
        lacking: lacking.map(|row| row.name).collect(),
    })
}
