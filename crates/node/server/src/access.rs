//! Access control for what is neither a command nor a query: signals, backups, and the rows that a
//! transaction returns.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_cluster::{Cluster, ClusterError, Consistency, Read, Signal, SignalOutcome};
use tribune_replica::requests::ServerAccess as _;
use tribune_state::acl::{Resource, RowFilter};
use tribune_state::config_entry::WILDCARD;
use tribune_state::session::SessionQuery;
use tribune_state::txn::TxnOutcome;
use tribune_state::{Caller, Key, NodeName, Outcome, Rights, Source, level, query};

use super::Server;

/// The permissions of a caller by the state of this server.
pub(super) fn known_rights(server: &Server, caller: &Caller) -> Option<Rights> {
    let shared = &server.shared;
    shared
        .acl()
        .rights(&shared.view(), caller, || shared.wall_ms())
        .ok()
}

/// The same, with the help of the leader if this server may be behind.
pub(super) async fn rights(
    server: &Server,
    caller: Caller,
    consistency: Consistency,
) -> Result<Rights, ClusterError> {
    let role = server.shared.role();
    let is_current = consistency == Consistency::Stale
        && (role.leader == 0 || role.caught_up && !role.is_stuck());
    match known_rights(server, &caller) {
        Some(rights) if is_current || rights == Rights::All => return Ok(rights),
        _ => {}
    }
    let read = Read {
        consistency,
        source: Source::Agent,
        ..Read::of(&caller)
    };
    let rules = <dyn Cluster>::read(server, query::own_rules(), read).await?;
    Ok(server.shared.acl().with_own_default(&caller, rules.clone()))
}

/// False if the cluster stays below a level. It rises a moment after the last server is upgraded.
pub(super) async fn await_level(server: &Server, level: level::Level) -> bool {
    let until = Instant::now() + LEVEL_WAIT_MAX;
    while server.view().system().level < level {
        if Instant::now() >= until {
            return false;
        }
        sleep(LEVEL_WAIT_MAX / 100).await;
    }
    true
}

const LEVEL_WAIT_MAX: Duration = Duration::from_secs(5);

/// False if the signal is for a session that does not exist.
pub(super) async fn check_signal(
    server: &Server,
    signal: &Signal,
    caller: Caller,
) -> Result<bool, ClusterError> {
    let rights = rights(server, caller, Consistency::Stale).await?;
    let mut node = Some(NodeName::default());
    if let (Signal::SessionRenew(id), Rights::Of(_)) = (signal, &rights) {
        node = server
            .shared
            .view()
            .sessions()
            .get(*id)
            .map(|row| row.node.clone());
        if node.is_none() {
            let read = Read {
                source: Source::Agent,
                ..Read::of(&Caller::Server)
            };
            let found =
                <dyn Cluster>::read(server, query::sessions(SessionQuery::Info(*id)), read).await?;
            node = found.first().map(|row| row.node.clone());
        }
    }
    let Some(node) = node else { return Ok(false) };
    signal
        .need(&node)
        .map_or(Ok(()), |need| rights.require(need))?;
    Ok(true)
}

/// Leaves out the nodes and services that a caller may not read.
pub(super) async fn filter_reports(
    server: &Server,
    caller: Caller,
    outcome: &mut SignalOutcome,
) -> Result<(), ClusterError> {
    let rights = rights(server, caller, Consistency::Stale).await?;
    let filter = RowFilter::new(&rights);
    // A wildcard says only that there are more pairs than the leader counts.
    let shows = |name: &str| name == WILDCARD || filter.shows(Resource::Service, name);
    match outcome {
        SignalOutcome::Reports(reports, _) => {
            reports.retain_mut(|held| held.keep(&Key::default(), &filter))
        }
        SignalOutcome::Traffic(pairs) => pairs.retain(|(to, from, _)| shows(to) && shows(from)),
        SignalOutcome::Calls(list) => {
            let count = list.pairs.len();
            list.pairs
                .retain(|pair| shows(&pair.destination) && shows(&pair.source));
            list.is_filtered = list.pairs.len() < count;
        }
        _ => {}
    }
    Ok(())
}

/// Leaves out the results of a transaction that its caller may not read.
pub(super) async fn filtered(
    server: &Server,
    caller: Caller,
    mut outcome: Box<TxnOutcome>,
) -> Outcome {
    match server.rights(caller, Consistency::Stale).await {
        Ok(rights) => RowFilter::new(&rights).filter_results(&mut outcome),
        // The write is done, so it must not fail.
        Err(_) => outcome.results.clear(),
    }
    Outcome::Txn(outcome)
}
