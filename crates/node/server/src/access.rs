//! Access control for everything other than commands and queries: signals, backups, and the rows
//! that a transaction returns.
//!
//! A signal is a request about data that only the leader's memory holds, such as a session's TTL.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_cluster::{Cluster, ClusterError, Consistency, Read, Signal, SignalOutcome};
use tribune_replica::blocking_reads::ServerAccess as _;
use tribune_state::acl::{Resource, RowFilter};
use tribune_state::config_entry::WILDCARD;
use tribune_state::session::SessionQuery;
use tribune_state::txn::TxnOutcome;
use tribune_state::{Caller, Key, NodeName, Outcome, Permissions, Source, level, query};

use super::Server;

/// Resolves a caller's permissions from this server's own state, which may be behind the leader's.
pub(super) fn known_permissions(server: &Server, caller: &Caller) -> Option<Permissions> {
    let shared = &server.shared;
    shared
        .acl()
        .permissions(&shared.view(), caller, || shared.wall_ms())
        .ok()
}

// The results of `check_signal`.
const ALLOWED: bool = true;
const NO_SUCH_SESSION: bool = false;

/// Resolves a caller's permissions, with the help of the leader if this server may be behind.
pub(super) async fn permissions(
    server: &Server,
    caller: Caller,
    consistency: Consistency,
) -> Result<Permissions, ClusterError> {
    let role = server.shared.role();
    let is_up_to_date = role.caught_up && !role.is_stuck();
    let has_no_leader = role.leader == 0;
    // A server that is behind may have outdated ACL data. If there is a leader, the server asks it
    // for the caller's permissions, even if the caller accepts a stale result.
    let should_ask_leader = !is_up_to_date && !has_no_leader;
    let may_use_local_state = consistency == Consistency::Stale && !should_ask_leader;

    // This server's copy of the ACL data may lag behind the leader's, so use it only if a stale
    // result is acceptable. The exception is `Permissions::All`. That result does not depend on any
    // stored token, so newer ACL data could not change it.
    if let Some(permissions) = known_permissions(server, &caller)
        && (may_use_local_state || permissions == Permissions::All)
    {
        return Ok(permissions);
    }

    let read = Read {
        consistency,
        source: Source::Agent,
        ..Read::of(&caller)
    };
    let rules = <dyn Cluster>::read(server, query::own_rules(), read).await?;
    // The default ACL policy is a setting of each server, and `rules` carries that of the server
    // that answered. Replace it with this server's own, so that the permissions do not depend on
    // which server looked up the token.
    Ok(server.shared.acl().with_own_default(&caller, rules.clone()))
}

/// Waits until the cluster may write the data format `level`, and returns false on a timeout. A new
/// format is enabled shortly after the last server is upgraded to a version that can read it.
pub(super) async fn await_level(server: &Server, level: level::Level) -> bool {
    let deadline = Instant::now() + LEVEL_WAIT_MAX;
    while server.view().system().level < level {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(LEVEL_WAIT_MAX / 100).await;
    }
    true
}

const LEVEL_WAIT_MAX: Duration = Duration::from_secs(5);

/// Checks that the caller's token allows `signal`, a request for data that only the leader holds in
/// memory. Returns `ALLOWED` (true), or `NO_SUCH_SESSION` (false) for the renewal of a session that
/// was looked up and does not exist. The request should then be answered with "not found".
///
/// # Errors
/// If the token does not allow the request, or the token or the session cannot be looked up.
pub(super) async fn check_signal(
    server: &Server,
    signal: &Signal,
    caller: Caller,
) -> Result<bool, ClusterError> {
    let permissions = permissions(server, caller, Consistency::Stale).await?;

    // Renewing a session requires a permission for the session's node, so look that node up. The
    // name stays empty for other kinds of request, and for a caller with unrestricted permissions,
    // because the check does not use it then.
    let mut node_of_session = NodeName::default();
    if let (Signal::SessionRenew(id), Permissions::Of(_)) = (signal, &permissions) {
        let mut node = server
            .shared
            .view()
            .sessions()
            .get(*id)
            .map(|row| row.node.clone());
        if node.is_none() {
            // The session to renew is not in this server's state. The state may be out of date, so
            // ask the leader.
            let read = Read {
                source: Source::Agent,
                ..Read::of(&Caller::Server)
            };
            let found =
                <dyn Cluster>::read(server, query::sessions(SessionQuery::Info(*id)), read).await?;
            node = found.first().map(|row| row.node.clone());
        }
        let Some(node) = node else {
            return Ok(NO_SUCH_SESSION);
        };
        node_of_session = node;
    }
    if let Some(permission) = signal.need(&node_of_session) {
        permissions.require(permission)?;
    }
    Ok(ALLOWED)
}

/// Removes the nodes and services that the caller may not read from `outcome`. This is the leader's
/// answer to a request for its in-memory data, such as the traffic between services.
pub(super) async fn filter_reports(
    server: &Server,
    caller: Caller,
    outcome: &mut SignalOutcome,
) -> Result<(), ClusterError> {
    let permissions = permissions(server, caller, Consistency::Stale).await?;
    let filter = RowFilter::new(&permissions);
    // The leader counts the calls between each pair of services, but tracks only a limited number
    // of pairs. It adds the calls of all further pairs to entries that have `WILDCARD` in place of
    // a service name. That placeholder reveals no real name, so anyone may see it.
    let is_visible = |name: &str| name == WILDCARD || filter.shows(Resource::Service, name);
    match outcome {
        SignalOutcome::Reports(reports, _) => {
            let any_prefix = Key::default();
            reports.retain_mut(|report| report.keep(&any_prefix, &filter))
        }
        SignalOutcome::Applications(statuses) => statuses.retain(|status| {
            filter.shows(Resource::Key, &status.key) && filter.shows(Resource::Node, &status.node)
        }),
        SignalOutcome::Traffic(pairs) => {
            pairs.retain(|(to, from, _)| is_visible(to) && is_visible(from))
        }
        SignalOutcome::Calls(list) => {
            let count_before = list.pairs.len();
            list.pairs
                .retain(|pair| is_visible(&pair.destination) && is_visible(&pair.source));
            list.is_filtered = list.pairs.len() < count_before;
        }
        _ => {}
    }
    Ok(())
}

/// Removes the results of a transaction that its caller may not read.
pub(super) async fn filter_txn_results(
    server: &Server,
    caller: Caller,
    mut outcome: Box<TxnOutcome>,
) -> Outcome {
    match server.permissions(caller, Consistency::Stale).await {
        Ok(permissions) => RowFilter::new(&permissions).filter_results(&mut outcome),
        // The caller's permissions cannot be looked up, so hide all results. Returning an error
        // would be misleading, because the transaction may already have been applied.
        Err(_) => outcome.results.clear(),
    }
    Outcome::Txn(outcome)
}
