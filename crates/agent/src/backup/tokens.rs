//! Finds the tokens that must survive a restore. Each agent tells the leader which ones it has, and
//! the agent that restores asks the leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_api::operator::backup::TokenChanges;
use tribune_runtime::Cluster;
use tribune_runtime::cluster::{ClusterError, Read, Signal, SignalOutcome};
use tribune_state::acl::{AclKind, AclQuery, AclTables, Denial};
use tribune_state::backup::tokens::{fingerprint, keep_needed};
use tribune_state::{Caller, query};

use crate::http::Api;
use crate::listeners::ApiHandle;

/// How soon the leader learns of a new token, and a new leader of all.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a refusal, for example by servers of an earlier version.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Never returns.
pub async fn report(handle: Arc<ApiHandle>) {
    let (mut reported, began) = (None, Instant::now());
    loop {
        let api = handle.api();
        let (tokens, term) = (own_tokens(&api).await, api.cluster.status().term);
        if reported.replace((tokens.clone(), term)) != reported {
            let signal = Signal::ReportTokens(api.config.node.name.as_str().into(), tokens);
            let sent = api.cluster.signal(signal, api.operation.access.agent_token()).await;
            reported.take_if(|_| sent.is_err());
        }
        let is_refused = reported.is_none() && began.elapsed() > RETRY_INTERVAL;
        sleep(if is_refused { RETRY_INTERVAL } else { CHECK_INTERVAL }).await;
    }
}

async fn own_tokens(api: &Api) -> Vec<u64> {
    let tokens = api.operation.access.tokens.borrow().clone();
    let mut callers = BTreeSet::from([tokens.default, tokens.agent, tokens.files, tokens.dns]);
    callers.extend(api.config.syncs.iter().map(|block| block.token.expose().as_str().into()));
    let watches = crate::watches::of(&api.config).unwrap_or_default();
    callers.extend(watches.iter().map(|watch| watch.token.secret().into()));
    if let Some(local) = &api.local {
        callers.extend(local.registrations().await.into_iter().map(|item| item.caller));
    }
    callers.iter().map(|caller| fingerprint(caller.expose())).collect()
}

/// Adds them to the rows of a backup. None if that has no tokens, or access control is off.
pub(super) async fn keep(
    cluster: &dyn Cluster,
    caller: &Caller,
    restored: &mut AclTables,
) -> Result<Option<TokenChanges>, ClusterError> {
    if restored.list(AclKind::Token).next().is_none() {
        return Ok(None);
    }
    let mut present = AclTables::default();
    for kind in [AclKind::Token, AclKind::Role, AclKind::Policy] {
        match cluster.read(query::acl(AclQuery::List(kind)), Read::of(caller)).await {
            Err(ClusterError::Denied(Denial::Disabled)) => return Ok(None),
            rows => rows?.iter().for_each(|row| present.put(Arc::new(row.clone()))),
        }
    }
    let mut in_use = BTreeSet::from([fingerprint(caller.expose())]);
    match cluster.signal(Signal::Tokens, caller.clone()).await {
        Ok(SignalOutcome::Tokens(of_agents)) => in_use.extend(of_agents),
        Ok(_) | Err(ClusterError::UnknownRequest) => {}
        Err(error) => return Err(error),
    }
    Ok(Some(keep_needed(&present, restored, &in_use)))
}
