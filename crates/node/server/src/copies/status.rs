//! One status for every kind of copy, for the reports, `/v1/acl/replication` and the metrics.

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
use tribune_state::Rights;
use tribune_state::acl::Resource;
use tribune_state::copies::CopyScope;

use super::{SiteNow, arrange, lock, state};
use crate::Server;

/// How a copy stands on this server.
struct Condition {
    /// None while it is current.
    lag: Option<Duration>,
    /// Why it does not follow its source.
    failure: Option<String>,
}

fn condition(
    server: &Server,
    now: &SiteNow,
    (scope, source): (&CopyScope, &str),
    rights: Option<&Rights>,
) -> Condition {
    let status = state(server)
        .status(scope)
        .filter(|status| status.source == source);
    // A follower that has not started has checked nothing.
    let since = status
        .as_ref()
        .map_or(Some(now.now), |status| status.behind_since);
    let error = status.and_then(|status| status.error).map(|why| {
        let advice = now
            .site()
            .ignored_setting()
            .filter(|_| !matches!(scope, CopyScope::Keys(_)));
        [why.text(rights)]
            .into_iter()
            .chain(advice)
            .collect::<Vec<_>>()
            .join("; ")
    });
    let of_primary = || match scope {
        CopyScope::Keys(_) => None,
        _ => lock(&state(server).arranger).obstacle().map(str::to_owned),
    };
    let of_roots = || {
        server
            .profile
            .calls
            .mesh
            .root_error()
            .filter(|_| *scope == CopyScope::Entries)
    };
    Condition {
        lag: since.map(|since| now.now.saturating_sub(since)),
        failure: of_primary().or(error).or_else(of_roots),
    }
}

fn summary(now: &SiteNow, scope: &CopyScope, rights: Option<&Rights>) -> Option<String> {
    let ids = now.view.copies().conflicts(scope).map(|(id, _)| id);
    differences::summary(
        &now.view,
        scope,
        rights.is_some_and(|it| differences::may_name(it, ids)),
    )
}

/// The `Prefix` of a copy in a report.
fn prefix(scope: &CopyScope) -> String {
    match scope {
        CopyScope::Access | CopyScope::Policies => String::new(),
        CopyScope::Entries => MESH_ENTRIES.to_owned(),
        CopyScope::Keys(prefix) => prefix.to_string(),
    }
}

/// The rows of a copy, in words.
pub(super) fn subject(scope: &CopyScope) -> String {
    Replication {
        prefix: prefix(scope),
        ..Replication::default()
    }
    .subject()
    .to_owned()
}

/// The state of this datacenter, and of its copies that overlap the prefix `wanted`. A caller
/// without rights sees what `/v1/acl/replication` shows to everybody.
pub fn report(server: &Server, wanted: &str, rights: Option<&Rights>) -> DatacenterReport {
    let now = SiteNow::of(server);
    let allows = |need| rights.is_some_and(|rights| rights.allows(need));
    let mut replication = Vec::new();
    let mut incomplete = false;
    let mut others_failure = failure_of_others(server, allows(Resource::Operator.read("")));
    for (scope, source) in now.site().sources() {
        let prefix = prefix(&scope);
        let is_operator = allows(Resource::Operator.read(""));
        match scope {
            CopyScope::Entries if !wanted.is_empty() => continue,
            CopyScope::Keys(_) if !prefix.starts_with(wanted) && !wanted.starts_with(&prefix) => {
                continue;
            }
            CopyScope::Keys(_) => {
                let need = Resource::Key.read(prefix.as_str().max(wanted));
                if !is_operator && !rights.is_some_and(|rights| rights.allows(need)) {
                    incomplete = true;
                    continue;
                }
            }
            _ => {}
        }
        let Condition { lag, failure } = condition(server, &now, (&scope, &source), rights);
        let failure = failure.or_else(|| others_failure.take());
        let problems = failure.into_iter().chain(summary(&now, &scope, rights));
        let lag_ms = lag.map_or(0, |lag| whole_ms(lag).max(1));
        let error = Vec::from_iter(problems);
        replication.push(Replication {
            prefix,
            source,
            lag_ms,
            error: error.join("; "),
        });
    }
    DatacenterReport {
        has_leader: server.contact().known_leader,
        primary: if names_primary(server, &now) {
            now.site().primary().to_owned()
        } else {
            String::new()
        },
        replication,
        incomplete,
    }
}

/// How all copies stand, for the diagnosis. No text names a row.
pub(crate) fn states(server: &Server) -> Vec<CopyState> {
    let now = SiteNow::of(server);
    let now_ms = wall_ms();
    let mut others_failure = failure_of_others(server, true);
    let state = |(scope, source): (CopyScope, String)| {
        let Condition { lag, failure } = condition(server, &now, (&scope, &source), None);
        let revocations = differences::summary_of_revocations(&now.view, &scope);
        CopyState {
            subject: subject(&scope),
            source,
            follows_primary: !matches!(scope, CopyScope::Keys(_)),
            behind_since_ms: lag.map(|lag| now_ms.saturating_sub(whole_ms(lag))),
            failure: failure.or_else(|| others_failure.take()).or(revocations),
            differences: differences::summary_to_settle(&now.view, &scope, false),
        }
    };
    now.site().sources().into_iter().map(state).collect()
}

pub(crate) fn is_primary_disputed(server: &Server) -> bool {
    is_disputed(server, &SiteNow::of(server)) == Some(true)
}

/// The copies are late while one of these servers leads.
fn failure_of_others(server: &Server, may_name: bool) -> Option<String> {
    let names = Some(arrange::servers_with_bad_token(server)).filter(|it| !it.is_empty())?;
    let place = if may_name {
        names.join(", ")
    } else {
        "another server".to_owned()
    };
    Some(format!(
        "acl.tokens.replication does not work on {place}: see the log there"
    ))
}

/// Without access control, datacenters may each be their own primary. There, it matters only after
/// a move, or if another names a different one.
fn names_primary(server: &Server, now: &SiteNow) -> bool {
    let has_moved = now.site().was_primary() || now.site().claim().is_some();
    now.settings.has_acl
        || now.settings.has_mesh && (has_moved || is_disputed(server, now) == Some(true))
}

/// None if no comparable server of another datacenter names a primary.
fn is_disputed(server: &Server, now: &SiteNow) -> Option<bool> {
    let others = arrange::other_members(server);
    let living = others
        .iter()
        .filter(|member| member.status == MemberStatus::Alive);
    let alike = living.filter(|member| has_acl(member) == now.settings.has_acl);
    let named = alike.filter_map(|member| member.tags.get(PRIMARY));
    let disputes = named.map(|name| name != now.site().primary()).max();
    disputes.filter(|_| now.settings.has_acl || now.settings.has_mesh)
}

/// None without access control.
pub fn primary(now: &SiteNow) -> Option<String> {
    now.settings
        .has_acl
        .then(|| now.site().primary().to_owned())
}

/// Rows that differ leave it running, because all others are copied.
pub fn of_tokens(server: &Server, rights: Option<&Rights>) -> ReplicationStatus {
    let now = SiteNow::of(server);
    let scope = CopyScope::Access;
    let site = now.site();
    if site.is_primary() {
        return ReplicationStatus::default();
    }
    let primary = site.primary().to_owned();
    let has_all_tokens = !site.lacks_tokens();
    let mut shown = ReplicationStatus {
        primary,
        has_all_tokens,
        ..Default::default()
    };
    let status = state(server)
        .status(&scope)
        .filter(|status| status.source == shown.primary);
    let Some(status) = status else { return shown };
    shown.policy_index = status.index.0;
    shown.role_index = status.index.0;
    shown.token_index = if has_all_tokens { status.index.0 } else { 0 };
    shown.last_success_ms = status.last_success_ms;
    if let Some((at_ms, why)) = status.last_error {
        shown.last_error_ms = at_ms;
        shown.error = why.text(rights);
    }
    let differences = summary(&now, &scope, rights);
    let is_foreign = now
        .view
        .copies()
        .streams()
        .get(&scope)
        .is_some_and(|it| it.is_foreign);
    let failure = condition(server, &now, (&scope, &status.source), rights).failure;
    match failure.or(differences.clone().filter(|_| is_foreign)) {
        Some(why) => {
            shown.last_error_ms = shown.last_error_ms.max(shown.last_success_ms);
            shown.error = why;
        }
        None => {
            shown.last_error_ms = shown
                .last_error_ms
                .min(shown.last_success_ms.saturating_sub(1));
            shown.error = differences.unwrap_or(shown.error);
        }
    }
    shown
}

pub(super) fn register_gauges(server: &Server, registry: &Registry) {
    let server = server.clone();
    registry.compute(move |gauges| {
        let now = SiteNow::of(&server);
        if let Some(is_disputed) = is_disputed(&server, &now) {
            let labels = Vec::new();
            let value = is_disputed.into();
            gauges.push(ComputedGauge {
                name: "copies.primary_disputed",
                labels,
                value,
            });
        }
        for (scope, source) in now.site().sources() {
            let Condition { lag, failure } = condition(&server, &now, (&scope, &source), None);
            let labels = vec![("copy", subject(&scope)), ("source", source)];
            let mut put = |name, value| {
                gauges.push(ComputedGauge {
                    name,
                    labels: labels.clone(),
                    value,
                })
            };
            put("copies.lag", lag.unwrap_or_default().as_secs_f64());
            put("copies.failing", failure.is_some().into());
            put(
                "copies.differences",
                count_as_f64(now.view.copies().conflicts(&scope).count()),
            );
        }
    });
}
