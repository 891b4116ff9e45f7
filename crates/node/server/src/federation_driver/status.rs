//! Computes the status of replication between datacenters, for the datacenter reports (`report`),
//! the diagnosis (`states`), `/v1/acl/replication` (`of_tokens`) and the metrics. All four get the
//! lag and the main failure from `condition`, and add what their format has room for.
//!
//! A *copy* is a set of rows that this datacenter replicates from another one, its *source*. The
//! copy's *scope* says which rows: ACL data (`Access`, or `Policies` if tokens are left out), the
//! mesh's configuration entries, or the keys with one prefix.
//!
//! A row that differs from the source's is a *difference*, which the state calls a conflict. It is
//! either for an operator *to settle*, or a *revocation* that the primary has yet to apply.

use std::time::Duration;

use tribune_api::operator::datacenter::{DatacenterReport, MESH_ENTRIES, Replication};
use tribune_base::clock::{wall_ms, whole_ms};
use tribune_cluster::ClusterStatus as _;
use tribune_cluster::server_call::ReplicationStatus;
use tribune_diagnosis::facts::CopyState;
use tribune_federation::differences;
use tribune_gossip::MemberStatus;
use tribune_metrics::{ComputedGauge, Registry, count_as_f64};
use tribune_replica::agents::{PRIMARY, has_acl};
use tribune_state::Permissions;
use tribune_state::acl::Resource;
use tribune_state::replication::CopyScope;

use super::{CurrentContext, lock, reconcile, state};
use crate::Server;

/// The `Prefix` that stands for ACL data in a replication status.
const ACL_PREFIX: &str = "";

/// The health of one copy of replicated rows, as this server sees it.
struct Condition {
    /// How long replication has been lagging behind the other datacenter, or `None` while it is up
    /// to date.
    lag: Option<Duration>,
    /// Why replication fails, or `None` if it works.
    failure: Option<String>,
}

/// Whether a datacenter's report includes the replication status of one set of rows, such as the
/// keys below a prefix.
enum Inclusion {
    Included,
    /// The caller has asked about other data.
    NotAskedFor,
    /// The caller lacks permission to read the replicated keys. Their status is left out of the
    /// datacenter's report, which is marked as incomplete.
    Forbidden,
}

/// Whether the other datacenters agree with this one about which is the primary.
#[derive(PartialEq, Eq)]
enum Agreement {
    /// No other datacenter names a primary, or this one has no use for a primary.
    Unknown,
    Agreed,
    Disputed,
}

/// Returns how far the replication of `scope` from the datacenter `source` lags, and why it fails
/// if it does. `permissions` limit what the error text reveals, and are `None` if no token is
/// known.
fn condition(
    server: &Server,
    current: &CurrentContext,
    scope: &CopyScope,
    source: &str,
    permissions: Option<&Permissions>,
) -> Condition {
    let status = state(server)
        .status(scope)
        .filter(|status| status.source == source);
    // If the replication task has not started yet, nothing shows that the rows are up to date.
    // Treat them as lagging from this moment on.
    let behind_since = match &status {
        Some(status) => status.behind_since,
        None => Some(current.now),
    };
    let follows_primary = follows_primary(scope);
    let copy_error = status.and_then(|status| status.error).map(|error| {
        let text = error.text(permissions);
        // Tell the operator what to do if the setting `primary_datacenter` names this datacenter,
        // but is ignored because another one has since been promoted.
        match current.context().ignored_setting() {
            Some(advice) if follows_primary => format!("{text}; {advice}"),
            _ => text,
        }
    });

    // Report only one failure, the first of these: why this datacenter cannot become the primary as
    // configured, why replication fails, or why the primary's CA roots are missing.
    let obstacle = if follows_primary {
        promotion_obstacle(server)
    } else {
        None
    };
    let root_error = || match scope {
        CopyScope::Entries => server.profile.calls.mesh.root_error(),
        _ => None,
    };
    let failure = obstacle.or(copy_error).or_else(root_error);
    Condition {
        lag: behind_since.map(|since| current.now.saturating_sub(since)),
        failure,
    }
}

/// Returns why this datacenter cannot become the primary as configured, if that is the case.
fn promotion_obstacle(server: &Server) -> Option<String> {
    let reconciler = lock(&state(server).reconciler);
    reconciler.obstacle().map(str::to_owned)
}

/// True if the rows in `scope` can be replicated only from the primary datacenter.
fn follows_primary(scope: &CopyScope) -> bool {
    !matches!(scope, CopyScope::Keys(_))
}

/// Returns a status message about the rows in `scope` that differ between this datacenter and the
/// one that it replicates from. It covers both conflicts that an operator must resolve, and tokens
/// that were revoked here but still exist in the primary. The message names the rows only if the
/// caller may read them.
fn differences_summary(
    current: &CurrentContext,
    scope: &CopyScope,
    permissions: Option<&Permissions>,
) -> Option<String> {
    let ids = current.view.copies().conflicts(scope).map(|(id, _)| id);
    let may_name = permissions.is_some_and(|permissions| differences::may_name(permissions, ids));
    differences::summary(&current.view, scope, may_name)
}

/// Returns the `Prefix` field that identifies `scope` in a replication status: the key prefix for
/// KV keys, an empty string for ACL data, and a reserved name for configuration entries.
fn reported_prefix(scope: &CopyScope) -> String {
    match scope {
        CopyScope::Access | CopyScope::Policies => ACL_PREFIX.to_owned(),
        CopyScope::Entries => MESH_ENTRIES.to_owned(),
        CopyScope::Keys(prefix) => prefix.to_string(),
    }
}

/// Describes a set of replicated rows in words, for logs and metrics.
pub(super) fn subject(scope: &CopyScope) -> String {
    Replication {
        prefix: reported_prefix(scope),
        ..Replication::default()
    }
    .subject()
    .to_owned()
}

/// Reports the state of this datacenter, and of its replication from other datacenters.
/// `wanted_prefix` limits the report to some keys, and is empty to report everything. A caller
/// without `permissions` sees only what `/v1/acl/replication` shows to everybody.
///
/// Each kind of replicated data has an `error` text. It says why replication is failing, and
/// summarises the rows that differ between the two datacenters.
pub fn report(
    server: &Server,
    wanted_prefix: &str,
    permissions: Option<&Permissions>,
) -> DatacenterReport {
    let current = CurrentContext::of(server);
    let mut replication = Vec::new();
    let mut incomplete = false;
    let is_operator =
        permissions.is_some_and(|permissions| permissions.allows(Resource::Operator.read("")));
    let mut bad_token_failure = bad_token_on_other_servers(server, is_operator);
    for (scope, source) in current.context().sources() {
        let prefix = reported_prefix(&scope);
        let may_read = |keys: &str| {
            is_operator
                || permissions
                    .is_some_and(|permissions| permissions.allows(Resource::Key.read(keys)))
        };
        match inclusion(&scope, &prefix, wanted_prefix, &may_read) {
            Inclusion::Included => {}
            Inclusion::NotAskedFor => continue,
            Inclusion::Forbidden => {
                incomplete = true;
                continue;
            }
        }

        let Condition { lag, failure } = condition(server, &current, &scope, &source, permissions);
        // `bad_token_failure` is a message that other servers have a broken replication token. It
        // should appear only once in the report, so `take` moves it to the first entry that has no
        // failure of its own to show.
        let failure = failure.or_else(|| bad_token_failure.take());
        let problems: Vec<String> = failure
            .into_iter()
            .chain(differences_summary(&current, &scope, permissions))
            .collect();
        // A lag of 0 means up to date, so any real lag is at least 1 ms.
        let lag_ms = lag.map_or(0, |lag| whole_ms(lag).max(1));
        replication.push(Replication {
            prefix,
            source,
            lag_ms,
            error: problems.join("; "),
        });
    }
    DatacenterReport {
        has_leader: server.contact().known_leader,
        primary: if should_report_primary(server, &current) {
            current.context().primary().to_owned()
        } else {
            String::new()
        },
        replication,
        incomplete,
    }
}

/// Decides whether the replication status of the rows in `scope` belongs in a report about the keys
/// under `wanted_prefix`. If those rows are KV keys, `prefix` is their common prefix. `may_read`
/// tells whether the caller may see the status of a key prefix.
fn inclusion(
    scope: &CopyScope,
    prefix: &str,
    wanted_prefix: &str,
    may_read: &dyn Fn(&str) -> bool,
) -> Inclusion {
    let is_about_keys = !wanted_prefix.is_empty();
    match scope {
        CopyScope::Entries if is_about_keys => Inclusion::NotAskedFor,
        CopyScope::Entries | CopyScope::Access | CopyScope::Policies => Inclusion::Included,
        CopyScope::Keys(_) => {
            let overlaps = prefix.starts_with(wanted_prefix) || wanted_prefix.starts_with(prefix);
            if !overlaps {
                return Inclusion::NotAskedFor;
            }
            // The caller must be allowed to see the keys that are under both prefixes. One prefix
            // starts with the other, so `max` returns the longer.
            let longer_prefix = prefix.max(wanted_prefix);
            if may_read(longer_prefix) {
                Inclusion::Included
            } else {
                Inclusion::Forbidden
            }
        }
    }
}

/// Returns the status of each kind of data that this datacenter replicates (ACLs, configuration
/// entries, and each KV prefix), for diagnosing the cluster. The error messages do not name
/// individual rows.
///
/// The `failure` of a status describes the first of these problems that applies:
///
/// 1. Replication of that data is failing.
/// 2. Another server of this datacenter has a replication token that does not work. This is
///    reported in only one status.
/// 3. Tokens were revoked here, and the primary datacenter has not deleted them yet.
pub(crate) fn states(server: &Server) -> Vec<CopyState> {
    let current = CurrentContext::of(server);
    let now_ms = wall_ms();
    let names_servers = true;
    let mut bad_token_failure = bad_token_on_other_servers(server, names_servers);
    let mut states = Vec::new();
    for (scope, source) in current.context().sources() {
        let Condition { lag, failure } = condition(server, &current, &scope, &source, None);
        // The primary may not have deleted some tokens yet that were revoked here. Report those in
        // `CopyState::failure`. They do not belong in `CopyState::differences`, which is for rows
        // that an operator must resolve, because revocations are retried automatically.
        let revocations = differences::summary_of_revocations(&current.view, &scope);
        states.push(CopyState {
            subject: subject(&scope),
            source,
            follows_primary: follows_primary(&scope),
            behind_since_ms: lag.map(|lag| now_ms.saturating_sub(whole_ms(lag))),
            failure: failure.or_else(|| bad_token_failure.take()).or(revocations),
            differences: differences::unsettled(&current.view, &scope),
        });
    }
    states
}

pub(crate) fn is_primary_disputed(server: &Server) -> bool {
    agreement(server, &CurrentContext::of(server)) == Agreement::Disputed
}

/// Returns a message for the replication status if other servers of this datacenter have a
/// replication token that does not work. Replication depends on the leader's token, so it would
/// stop if one of those servers became the leader.
fn bad_token_on_other_servers(server: &Server, may_name: bool) -> Option<String> {
    let names = reconcile::servers_with_bad_token(server);
    if names.is_empty() {
        return None;
    }
    let servers = if may_name {
        names.join(", ")
    } else {
        "another server".to_owned()
    };
    Some(format!(
        "acl.tokens.replication does not work on {servers}: see the log there"
    ))
}

/// Decides whether this datacenter's status report should name the primary datacenter.
///
/// With ACLs it does, because the primary owns the ACL data. Without ACLs, only the service mesh
/// uses a primary, and the name is of interest only if the role has moved or is disputed.
fn should_report_primary(server: &Server, current: &CurrentContext) -> bool {
    if current.settings.has_acl {
        return true;
    }
    if !current.settings.has_mesh {
        return false;
    }
    // A claim is the record of a promotion of some datacenter to primary.
    let has_moved = current.context().was_primary() || current.context().claim().is_some();
    has_moved || agreement(server, current) == Agreement::Disputed
}

/// Compares the primary that this datacenter follows with the one that other datacenters name. This
/// reads the gossip tags of the live remote servers that have the same `acl.enabled` setting as
/// this server.
fn agreement(server: &Server, current: &CurrentContext) -> Agreement {
    if !current.settings.has_acl && !current.settings.has_mesh {
        return Agreement::Unknown;
    }
    let any_differs = reconcile::other_members(server)
        .iter()
        .filter(|member| member.status == MemberStatus::Alive)
        .filter(|member| has_acl(member) == current.settings.has_acl)
        .filter_map(|member| member.tags.get(PRIMARY))
        .map(|primary| primary != current.context().primary())
        .reduce(|any_differs, differs| any_differs || differs);
    match any_differs {
        None => Agreement::Unknown,
        Some(false) => Agreement::Agreed,
        Some(true) => Agreement::Disputed,
    }
}

/// Returns the name of the datacenter that owns the ACL data, which is the primary datacenter.
/// Returns `None` if ACLs are disabled, because there is no ACL data to own then.
pub fn primary(current: &CurrentContext) -> Option<String> {
    current
        .settings
        .has_acl
        .then(|| current.context().primary().to_owned())
}

/// Returns the status of ACL replication, for `/v1/acl/replication`.
///
/// A token or policy may conflict with the primary's version, and wait for an operator to choose
/// between them. Replication still counts as running then, because all other ACL objects are
/// replicated.
///
/// The error text is the first of these that exists: the current failure, the differences from the
/// primary, or the last error from which replication has recovered.
pub fn of_tokens(server: &Server, permissions: Option<&Permissions>) -> ReplicationStatus {
    let current = CurrentContext::of(server);
    let scope = CopyScope::Access;
    let context = current.context();
    if context.is_primary() {
        return ReplicationStatus::default();
    }
    let primary = context.primary().to_owned();
    let has_all_tokens = !context.lacks_tokens();
    let mut response = ReplicationStatus {
        primary,
        has_all_tokens,
        ..Default::default()
    };
    let status = state(server)
        .status(&scope)
        .filter(|status| status.source == response.primary);
    let Some(status) = status else {
        return response;
    };
    // Policies, roles and tokens are replicated together, so they share one index.
    response.policy_index = status.index.0;
    response.role_index = status.index.0;
    response.token_index = if has_all_tokens { status.index.0 } else { 0 };
    response.last_success_ms = status.last_success_ms;
    // Keep the last error even if replication has recovered, so that the operator can see what went
    // wrong. A current problem replaces its text below.
    if let Some((at_ms, reason)) = status.last_error {
        response.last_error_ms = at_ms;
        response.error = reason.text(permissions);
    }

    let differences = differences_summary(&current, &scope, permissions);
    let is_primary_foreign = current
        .view
        .copies()
        .streams()
        .get(&scope)
        .is_some_and(|stream| stream.is_foreign);
    let mut failure = condition(server, &current, &scope, &status.source, permissions).failure;
    // Differing ACL rows count as a failure of replication only if the primary is foreign: a
    // cluster that has no history in common with this datacenter.
    if failure.is_none() && is_primary_foreign {
        failure = differences.clone();
    }
    show_current_problem(&mut response, failure, differences);
    response
}

/// Sets the error text of `status` to the current `failure` of ACL replication, or else to the
/// description of the `differences` from the primary's rows.
///
/// Clients assume that replication works if its last success is more recent than its last error. So
/// the time of the last error is moved to match: to at least that of the last success if there is a
/// failure, and to before it otherwise.
fn show_current_problem(
    status: &mut ReplicationStatus,
    failure: Option<String>,
    differences: Option<String>,
) {
    if let Some(reason) = failure {
        status.last_error_ms = status.last_error_ms.max(status.last_success_ms);
        status.error = reason;
    } else {
        let before_success_ms = status.last_success_ms.saturating_sub(1);
        status.last_error_ms = status.last_error_ms.min(before_success_ms);
        if let Some(differences) = differences {
            status.error = differences;
        }
    }
}

pub(super) fn register_gauges(server: &Server, registry: &Registry) {
    let server = server.clone();
    registry.compute(move |gauges| {
        let current = CurrentContext::of(&server);
        let agreement = agreement(&server, &current);
        if agreement != Agreement::Unknown {
            let is_disputed = agreement == Agreement::Disputed;
            gauges.push(ComputedGauge {
                name: "copies.primary_disputed",
                labels: Vec::new(),
                value: is_disputed.into(),
            });
        }
        for (scope, source) in current.context().sources() {
            let Condition { lag, failure } = condition(&server, &current, &scope, &source, None);
            let labels = vec![("copy", subject(&scope)), ("source", source)];
            let mut add_gauge = |name, value| {
                gauges.push(ComputedGauge {
                    name,
                    labels: labels.clone(),
                    value,
                })
            };
            add_gauge("copies.lag", lag.unwrap_or_default().as_secs_f64());
            add_gauge("copies.failing", failure.is_some().into());
            add_gauge(
                "copies.differences",
                count_as_f64(current.view.copies().conflicts(&scope).count()),
            );
        }
    });
}
