//! The calls of operators and of other datacenters that concern copies, and the steps of a
//! promotion.

use std::sync::Arc;

use tokio::time::timeout;
use tribune_api::operator::copies::Promotion;
use tribune_base::task::join_all;
use tribune_client_agent::federation::ALL_WAIT_MAX;
use tribune_cluster::server_call::{
    CallOutcome, CopyCall, CopyOutcome, PromoteOptions, ServerCall,
};
use tribune_cluster::{Cluster, ClusterError, Consistency, PendingResult, Read};
use tribune_federation::{Peer, Site, Standing, promotion};
use tribune_state::acl::Resource;
use tribune_state::backup::tokens::fingerprint;
use tribune_state::copies::{Claim, CopyScope};
use tribune_state::{Caller, Query, Rights, Source};

use super::arrange::{self, ATTEMPTS_MAX};
use super::settlement::{list, settle};
use super::{CallError, SiteNow, await_end_of, follow, link, purge_progress, state, store};
use crate::{Server, mesh};

const PRIMARY_CHANGED: &str = "the primary was changed at the same time: try again";

pub fn call(server: &Server, call: CopyCall, caller: Caller) -> PendingResult<'_, CallOutcome> {
    Box::pin(async move {
        match carry_out(server, call, caller).await {
            Ok(outcome) => Ok(CallOutcome::Copies(outcome)),
            Err(CallError::Failed(why)) => Ok(CallOutcome::Failed(why)),
            Err(CallError::Cluster(error)) => Err(error),
        }
    })
}

async fn carry_out(
    server: &Server,
    call: CopyCall,
    caller: Caller,
) -> Result<CopyOutcome, CallError> {
    // The state must have every acknowledged write.
    server
        .ask(
            Query::System,
            Read {
                source: Source::Agent,
                ..Read::of(&Caller::Server)
            },
        )
        .await?;
    let rights = || server.rights(caller.clone(), Consistency::Default);
    let may_promote = |rights: &Rights| {
        rights.require(Resource::Operator.write(""))?;
        rights.require(Resource::Acl.write(""))
    };
    Ok(match call {
        CopyCall::Standing => {
            CopyOutcome::Standing(Standing::of(SiteNow::of(server).site()).map(Box::new))
        }
        CopyCall::AwaitWrite {
            source,
            keys,
            write,
        } => {
            purge_progress::await_write(server, &source, &keys, write).await?;
            CopyOutcome::Done
        }
        CopyCall::Unreached(keys) => {
            rights().await?.require(Resource::Key.read(&keys))?;
            CopyOutcome::Unreached(purge_progress::unreached(server, &keys, &caller).await)
        }
        CopyCall::Differences => {
            let rights = rights().await?;
            rights.require(Resource::Operator.read(""))?;
            CopyOutcome::Differences(list(server, &rights, &|_| true))
        }
        CopyCall::Settle(settlement) => CopyOutcome::Differences(
            settle(server, (&caller, &rights().await?), &settlement).await?,
        ),
        CopyCall::Promote(options) => {
            let rights = rights().await?;
            may_promote(&rights)?;
            CopyOutcome::Promotion(promote(server, (&caller, &rights), options).await?.into())
        }
        CopyCall::HandOver(claim) => {
            may_promote(&rights().await?)?;
            follow_claim(server, &claim).await?;
            CopyOutcome::Done
        }
        CopyCall::TokenFingerprint => {
            rights().await?.require(Resource::Acl.write(""))?;
            CopyOutcome::Fingerprint(fingerprint(SiteNow::of(server).site().token().expose()))
        }
    })
}

/// The fingerprints of the tokens with which other datacenters copy, so that a restore keeps them.
pub async fn replication_tokens(server: &Server, caller: &Caller) -> Vec<u64> {
    let ask = |name: String| async move {
        let call = ServerCall::Copies(Box::new(CopyCall::TokenFingerprint));
        let ask = async { link(server, &name).await?.call(call, caller.clone()).await };
        match timeout(ALL_WAIT_MAX, ask).await {
            Ok(Ok(CallOutcome::Copies(CopyOutcome::Fingerprint(found)))) => Some(found),
            _ => None,
        }
    };
    let all = join_all(arrange::other_datacenters(server).into_iter().map(ask)).await;
    all.into_iter().flatten().collect()
}

/// Checks the promotion of this datacenter, and begins it. The arranger ends a planned one.
async fn promote(
    server: &Server,
    (caller, rights): (&Caller, &Rights),
    options: PromoteOptions,
) -> Result<Promotion, CallError> {
    if !server.view().copies().has_begun() {
        let name = &server.profile.datacenter;
        return Err(format!("{name} has servers before version 0.5: see `tribune members`").into());
    }
    let peers = arrange::survey(server).await;
    let is_due =
        |site: Site<'_>| promotion::is_planned(site, &peers) && promotion::is_comparing(site);
    await_end_of(|| is_due(SiteNow::of(server).site())).await;
    let report = check(server, (caller, rights), &peers).await;
    if options.is_dry_run || !report.obstacles.is_empty() && !options.is_forced {
        return Ok(report);
    }
    let now = SiteNow::of(server);
    if promotion::is_outdated(now.site(), &report) {
        return Err(PRIMARY_CHANGED.into());
    }
    let Some(claim) = promotion::claim(now.site(), &peers) else {
        return Ok(report);
    };
    let previous = &report.previous;
    if promotion::is_planned(now.site(), &peers) {
        match hand_over(server, previous, &claim, caller).await {
            Ok(()) if !options.is_forced => {
                return follow_claim(server, &claim).await.map(|()| report);
            }
            Ok(()) => {
                // The replication token may be why it is forced.
                if !arrange::catch_up(server, previous, &now.site().token()).await {
                    arrange::catch_up(server, previous, caller).await;
                }
            }
            Err(why) if !options.is_forced => return Err(why.to_string().into()),
            Err(why) => tracing::warn!(%why, "the promotion is forced, so it goes on"),
        }
    }
    for _ in 0..ATTEMPTS_MAX {
        let command = promotion::take_over(SiteNow::of(server).site(), Some(claim.clone()));
        if store(server, "", vec![command])
            .await
            .map_err(|why| why.to_string())?
        {
            state(server).changed.notify_one();
            return Ok(report);
        }
    }
    Err(PRIMARY_CHANGED.into())
}

async fn check(server: &Server, (caller, rights): (&Caller, &Rights), peers: &[Peer]) -> Promotion {
    let now = SiteNow::of(server);
    let mut statuses = now
        .site()
        .owned_scopes()
        .filter_map(|scope| state(server).status(&scope));
    let error = statuses.find_map(|status| status.error);
    let mut report = promotion::check(now.site(), peers, error.as_ref());
    let is_planned = promotion::is_planned(now.site(), peers);
    report
        .obstacles
        .extend(mesh::promotion::obstacles(server, caller, is_planned).await);
    let rivals = promotion::rivals(now.site(), peers);
    let scopes = |name| now.site().owned_scopes().map(move |scope| (name, scope));
    let fetch = |(name, scope): (&String, CopyScope)| {
        let (name, query) = (name.clone(), promotion::query(now.site(), &scope, name));
        async move {
            (
                follow::changes(server, &name, query, caller, None).await,
                name,
                scope,
            )
        }
    };
    let fetches: Vec<_> = rivals.iter().flat_map(scopes).map(fetch).collect();
    for (answer, name, scope) in join_all(fetches).await {
        let why = match answer {
            Ok(Some(answer)) => {
                let compared =
                    promotion::compare(now.site(), rights, &mut report, (&name, &scope), &answer);
                compared.err().map(|why| why.to_string())
            }
            Ok(None) => Some("it runs an earlier version".to_owned()),
            Err(why) => Some(why.to_string()),
        };
        let obstacle = why.map(|why| format!("cannot compare with {name}: {why}"));
        if let Some(obstacle) = obstacle.filter(|it| !report.obstacles.contains(it)) {
            report.obstacles.push(obstacle);
        }
    }
    report
}

#[derive(Debug, thiserror::Error)]
#[error("{primary} has not handed over: {why}")]
struct HandOverError {
    primary: String,
    why: String,
}

async fn hand_over(
    server: &Server,
    primary: &str,
    claim: &Claim,
    caller: &Caller,
) -> Result<(), HandOverError> {
    let call = ServerCall::Copies(Box::new(CopyCall::HandOver(claim.clone())));
    let ask = async {
        let there: Arc<dyn Cluster> = link(server, primary).await?;
        there.call(call, caller.clone()).await
    };
    let why = match ask.await {
        Ok(CallOutcome::Copies(CopyOutcome::Done)) => return Ok(()),
        Ok(CallOutcome::Failed(why)) => why,
        Ok(_) => ClusterError::UnknownRequest.to_string(),
        Err(why @ ClusterError::Denied(_)) => why.to_string(),
        Err(why) => format!("{why}. If it has done so after all, the promotion ends by itself"),
    };
    Err(HandOverError {
        primary: primary.to_owned(),
        why,
    })
}

async fn follow_claim(server: &Server, claim: &Claim) -> Result<(), CallError> {
    for _ in 0..ATTEMPTS_MAX {
        let now = SiteNow::of(server);
        if now.site().claim() == Some(claim) {
            state(server).changed.notify_one();
            return Ok(());
        }
        let command = promotion::follow(now.site(), claim).ok_or("another promotion came first")?;
        store(server, "", vec![command])
            .await
            .map_err(|why| why.to_string())?;
    }
    Err(PRIMARY_CHANGED.into())
}
