//! Lists the rows in which this datacenter's copies differ, and settles them for an operator.

use std::collections::BTreeSet;
use std::fmt::Display;

use tokio::time::timeout;
use tribune_agent_core::client_agent::DIAL_LONGEST;
use tribune_api::operator::copies::{Differences, Settlement, Side};
use tribune_base::task::join_all;
use tribune_cluster::{Cluster as _, ClusterError, Write, WriteNote};
use tribune_federation::settle::{self, SettleError};
use tribune_federation::{CopyError, differences};
use tribune_state::acl::Denial;
use tribune_state::copies::{CopyDetail, CopyQuery, CopyScope, RowId, SourceHead};
use tribune_state::{Caller, Command, Outcome, Refusal, Rights, Source};

use super::arrange::{self, ATTEMPTS_MAX};
use super::{CallError, SiteNow, await_end_of, follow, link, source_error, store};
use crate::Server;

pub(super) fn list(
    server: &Server,
    rights: &Rights,
    is_wanted: &dyn Fn(&RowId) -> bool,
) -> Differences {
    let datacenter = server.profile.datacenter.clone();
    Differences {
        datacenter,
        ..differences::list(&server.view(), rights, is_wanted)
    }
}

/// Returns the differences that it has settled.
pub(super) async fn settle(
    server: &Server,
    (caller, rights): (&Caller, &Rights),
    settlement: &Settlement,
) -> Result<Differences, CallError> {
    let (mut now, mut chosen) = choose(server, rights, settlement)?;
    if settlement.keep == Side::Copy {
        let mut heads = Vec::new();
        let is_unnamed = settlement.names.is_empty();
        // Without a known difference, the copy may not have compared its rows yet.
        let is_concerned = |scope| chosen.is_empty() || has_any(scope, &chosen);
        for (scope, stream) in now
            .view
            .copies()
            .streams()
            .iter()
            .filter(|it| is_concerned(it.0))
        {
            let source = stream.settings.source.clone();
            let of_peers = if is_unnamed {
                heads_of_other_copies(server, scope, &source, caller).await
            } else {
                Ok(Vec::new())
            };
            let of_source = await_changes(server, scope, &source).await?;
            heads.push((scope.clone(), source, of_source, of_peers));
        }
        (now, chosen) = choose(server, rights, settlement)?;
        heads.retain(|(scope, ..)| is_unnamed && has_any(scope, &chosen));
        for (scope, source, of_source, of_peers) in heads {
            settle::check_source(now.site(), (&scope, &chosen), (&source, &of_source))?;
            for (peer, head) in of_peers? {
                settle::check_peer(now.site(), (&scope, &chosen), (&peer, &head))?;
            }
        }
        settle::check_links(now.site(), &chosen)?;
        settle::check_entries(now.site(), &chosen)?;
    } else {
        settle::check_users(now.site(), &chosen)?;
    }
    let settled = list(server, rights, &|id| chosen.contains(id));
    for (scope, stream) in now.view.copies().streams() {
        let source = &stream.settings.source;
        if settlement.keep == Side::Copy {
            adopt(
                server,
                source,
                settle::for_source(now.site(), scope, &chosen),
                caller,
            )
            .await?;
        }
        settle_here(server, scope, source, &chosen, settlement.keep).await?;
    }
    await_end_of(|| {
        chosen
            .iter()
            .any(|id| server.view().copies().conflict(id).is_some())
    })
    .await;
    if settled.count > 0 {
        let rows = settled.count;
        let keep = settlement.keep;
        let accessor = rights.accessor();
        tracing::info!(
            rows,
            ?keep,
            accessor,
            "an operator has settled differences of the copies"
        );
    }
    Ok(settled)
}

fn choose(
    server: &Server,
    rights: &Rights,
    settlement: &Settlement,
) -> Result<(SiteNow, BTreeSet<RowId>), SettleError> {
    let now = SiteNow::of(server);
    settle::choose(now.site(), rights, settlement).map(|chosen| (now, chosen))
}

fn has_any(scope: &CopyScope, chosen: &BTreeSet<RowId>) -> bool {
    chosen.iter().any(|id| scope.has(id))
}

impl From<SettleError> for CallError {
    fn from(error: SettleError) -> CallError {
        match error {
            SettleError::Denied(why) => why.into(),
            why => why.to_string().into(),
        }
    }
}

/// A copy that is behind would undo what its source has changed since, such as a revocation.
async fn await_changes(
    server: &Server,
    scope: &CopyScope,
    source: &str,
) -> Result<SourceHead, CallError> {
    let cursor = || {
        server
            .view()
            .copies()
            .streams()
            .get(scope)
            .and_then(|stream| stream.cursor)
    };
    let refusal = |why: &dyn Display| {
        format!(
            "this copy may lack changes of {source}, which -keep=copy would undo: {why}. Nothing \
             was changed"
        )
    };
    let query = CopyQuery {
        scope: scope.clone(),
        after: cursor(),
        detail: CopyDetail::Position,
    };
    let token = SiteNow::of(server).site().token();
    let answer = follow::changes(server, source, query, &token, None).await;
    let way_out = match scope {
        CopyScope::Keys(_) => "",
        _ => ". If it is lost, `tribune operator promote -force` keeps this copy's rows",
    };
    let answer = answer.map_err(|why| refusal(&format!("{}{way_out}", source_error(why))))?;
    let answer = answer.ok_or_else(|| refusal(&CopyError::NoLineage))?;
    let wanted = answer.head.position;
    let has_arrived = || cursor().is_some_and(|at| at.epoch == wanted.epoch && at >= wanted);
    if await_end_of(|| answer.has_news && !has_arrived()).await {
        Ok(answer.head)
    } else {
        Err(refusal(&"it is behind, see `tribune operator datacenters`").into())
    }
}

/// What the other datacenters have seen of these rows, unless they can have no copy with a lineage.
async fn heads_of_other_copies(
    server: &Server,
    scope: &CopyScope,
    source: &str,
    caller: &Caller,
) -> Result<Vec<(String, SourceHead)>, SettleError> {
    let mut names = arrange::known_datacenters(server);
    names.remove(source);
    let ask = |name: String| async move {
        let query = CopyQuery {
            scope: scope.clone(),
            after: None,
            detail: CopyDetail::Position,
        };
        match timeout(
            DIAL_LONGEST,
            follow::changes(server, &name, query, caller, None),
        )
        .await
        {
            Ok(Ok(answer)) => Ok(answer.map(|answer| (name, answer.head))),
            Ok(Err(ClusterError::Denied(Denial::Disabled))) => Ok(None),
            Ok(Err(ClusterError::Denied(why))) => Err(SettleError::Token(name, why)),
            _ => Err(SettleError::Unchecked(name)),
        }
    };
    let answers = join_all(names.into_iter().map(ask)).await;
    answers.into_iter().filter_map(Result::transpose).collect()
}

async fn adopt(
    server: &Server,
    source: &str,
    commands: Vec<Command>,
    caller: &Caller,
) -> Result<(), CallError> {
    let reason = format!(
        "taken from the copy in datacenter {}",
        server.profile.datacenter
    );
    let note = Some(Box::new(WriteNote {
        address: None,
        reason,
    }));
    let write = Write {
        caller: caller.clone(),
        note,
        ..Source::Http.into()
    };
    for command in commands {
        let send = async {
            link(server, source)
                .await?
                .propose(command, write.clone())
                .await
        };
        let why = match send.await {
            Ok(Outcome::Refused(Refusal::NotOwner(owner))) => format!("its primary is {owner}"),
            Ok(Outcome::Refused(why)) => why.to_string(),
            Ok(_) => continue,
            Err(ClusterError::Denied(why)) => format!("{why}. Use a token that works in {source}"),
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
        if store(server, source, commands)
            .await
            .map_err(|why| why.to_string())?
        {
            return Ok(());
        }
    }
    Err("the copies were changed at the same time: try again".into())
}
