//! Lists the rows in which this datacenter's copies differ, and settles them for an operator.

use std::collections::BTreeSet;
use std::fmt::Display;

use futures_util::future::join_all;
use tokio::time::timeout;
use tribune_agent_core::client_agent::DIAL_LONGEST;
use tribune_api::operator::copies::{Differences, Settlement, Side};
use tribune_federation::settle::{self, SettleError};
use tribune_federation::{CopyError, differences};
use tribune_state::copies::{CopyDetail, CopyQuery, CopyScope, RowId, SourceHead};
use tribune_state::{Caller, Command, Outcome, Refusal, Rights, Source};

use super::arrange::{self, ATTEMPTS_MAX};
use super::{CallError, SiteNow, await_end_of, follow, link, source_error, store};
use crate::cluster::{Cluster as _, Write, WriteNote};
use crate::server::Server;

pub(super) fn list(
    server: &Server,
    rights: &Rights,
    is_wanted: &dyn Fn(&RowId) -> bool,
) -> Differences {
    let datacenter = server.profile.datacenter.clone();
    Differences { datacenter, ..differences::list(&server.view(), rights, is_wanted) }
}

/// Returns the differences that it has settled.
pub(super) async fn settle(
    server: &Server,
    (caller, rights): (&Caller, &Rights),
    settlement: &Settlement,
) -> Result<Differences, CallError> {
    let choose = || {
        let now = SiteNow::of(server);
        match settle::choose(now.site(), rights, settlement) {
            Ok(chosen) => Ok((now, chosen)),
            Err(SettleError::Denied(why)) => Err(CallError::from(why)),
            Err(why) => Err(why.to_string().into()),
        }
    };
    let (mut now, mut chosen) = choose()?;
    if settlement.keep == Side::Copy {
        for (scope, stream) in now.view.copies().streams() {
            if chosen.iter().any(|id| scope.has(id)) {
                await_changes(server, scope, &stream.settings.source).await?;
            }
        }
        let is_unnamed = settlement.names.is_empty();
        let scopes = now.site().owned_scopes();
        let scopes = scopes.filter(|scope| is_unnamed && chosen.iter().any(|id| scope.has(id)));
        let heads = heads_of_other_copies(server, &Vec::from_iter(scopes), caller).await;
        (now, chosen) = choose()?;
        for (peer, scope, head) in &heads {
            let checked = settle::check_peer(now.site(), (scope, &chosen), (peer, head));
            checked.map_err(|why| why.to_string())?;
        }
        settle::check_links(now.site(), &chosen).map_err(|why| why.to_string())?;
        settle::check_entries(now.site(), &chosen).map_err(|why| why.to_string())?;
    }
    let settled = list(server, rights, &|id| chosen.contains(id));
    for (scope, stream) in now.view.copies().streams() {
        let source = &stream.settings.source;
        if settlement.keep == Side::Copy {
            adopt(server, source, settle::for_source(now.site(), scope, &chosen), caller).await?;
        }
        settle_here(server, scope, source, &chosen, settlement.keep).await?;
    }
    await_end_of(|| chosen.iter().any(|id| server.view().copies().conflict(id).is_some())).await;
    if settled.count > 0 {
        let (rows, keep, accessor) = (settled.count, settlement.keep, rights.accessor());
        tracing::info!(rows, ?keep, accessor, "an operator has settled differences of the copies");
    }
    Ok(settled)
}

/// A copy that is behind would undo what its source has changed since, such as a revocation.
async fn await_changes(server: &Server, scope: &CopyScope, source: &str) -> Result<(), CallError> {
    let cursor = || server.view().copies().streams().get(scope).and_then(|stream| stream.cursor);
    let refusal = |why: &dyn Display| {
        format!(
            "this copy may lack changes of {source}, which -keep=copy would undo: {why}. Nothing \
             was changed"
        )
    };
    let query = CopyQuery { scope: scope.clone(), after: cursor(), detail: CopyDetail::Position };
    let token = SiteNow::of(server).site().token();
    let answer = follow::changes(server, source, query, &token, None).await;
    let answer = answer.map_err(|why| refusal(&source_error(why)))?;
    let answer = answer.ok_or_else(|| refusal(&CopyError::NoLineage))?;
    let wanted = answer.head.position;
    let has_arrived = || cursor().is_some_and(|at| at.epoch == wanted.epoch && at >= wanted);
    match await_end_of(|| answer.has_news && !has_arrived()).await {
        true => Ok(()),
        false => Err(refusal(&"it is behind, see `tribune operator datacenters`").into()),
    }
}

/// What the other secondaries have seen, as far as they answer.
async fn heads_of_other_copies(
    server: &Server,
    scopes: &[CopyScope],
    caller: &Caller,
) -> Vec<(String, CopyScope, SourceHead)> {
    let mut names = arrange::other_datacenters(server);
    names.remove(SiteNow::of(server).site().primary());
    let ask = |name: String, scope: CopyScope| async move {
        let query = CopyQuery { scope: scope.clone(), after: None, detail: CopyDetail::Position };
        let answer = timeout(DIAL_LONGEST, follow::changes(server, &name, query, caller, None));
        let head = answer.await.ok()?.ok()??.head;
        Some((name, scope, head))
    };
    let pairs = names.iter().flat_map(|name| scopes.iter().map(move |scope| (name, scope)));
    let asked = Vec::from_iter(pairs.map(|(name, scope)| ask(name.clone(), scope.clone())));
    join_all(asked).await.into_iter().flatten().collect()
}

async fn adopt(
    server: &Server,
    source: &str,
    commands: Vec<Command>,
    caller: &Caller,
) -> Result<(), CallError> {
    let reason = format!("taken from the copy in datacenter {}", server.profile.datacenter);
    let note = Some(Box::new(WriteNote { address: None, reason }));
    let write = Write { caller: caller.clone(), note, ..Source::Http.into() };
    for command in commands {
        let send = async { link(server, source).await?.propose(command, write.clone()).await };
        let why = match send.await {
            Ok(Outcome::Refused(Refusal::NotOwner(owner))) => format!("its primary is {owner}"),
            Ok(Outcome::Refused(why)) => why.to_string(),
            Ok(_) => continue,
            Err(why) => why.to_string(),
        };
        return Err(format!("{source} has not taken all rows: {why}").into());
    }
    Ok(())
}

async fn settle_here(
    server: &Server,
    scope: &CopyScope,
    source: &str,
    chosen: &BTreeSet<RowId>,
    keep: Side,
) -> Result<(), CallError> {
    for _ in 0..ATTEMPTS_MAX {
        let commands = settle::for_copy(SiteNow::of(server).site(), scope, chosen, keep);
        if store(server, source, commands).await.map_err(|why| why.to_string())? {
            return Ok(());
        }
    }
    Err("the copies were changed at the same time: try again".into())
}
