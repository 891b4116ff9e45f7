//! Keeps the copies of a secondary datacenter current. Every server follows the primary, so that
//! each knows the status and a new leader goes on at once. Only the leader writes.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_replica::requests::ServerAccess as _;
use tribune_state::acl::copies::{self, CopyError, CopyRules};
use tribune_state::acl::{AclCommand, AclKind, AclQuery, AclRow};
use tribune_state::{Command, Index, Outcome, Refusal, View, query};

use super::Secondary;
use crate::cluster::{ClusterError, Read, Wait, Write};
use crate::server::Server;
use crate::server::datacenters::{CopyReport, SourceError};
use crate::task::{Task, boxed};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Without a change in the primary, the copies are compared this often.
const QUIET_TIME_MAX: Duration = Duration::from_secs(60);
/// A follower reports an error if the leader has stored nothing within this time.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(5);
/// How soon the leader notices copies that a restore or a late lookup has changed.
const DRIFT_INTERVAL: Duration = Duration::from_millis(250);

/// Why a round of copying has failed.
#[derive(Debug, thiserror::Error)]
enum ReplicationError {
    #[error("acl.tokens.replication is not set")]
    NoToken,
    #[error(transparent)]
    Source(SourceError),
    #[error(transparent)]
    Copy(#[from] CopyError),
    #[error(transparent)]
    Write(ClusterError),
    #[error("all servers of this datacenter need this version: {0}")]
    Refused(Refusal),
    #[error("this datacenter's leader does not store the copies: see its log")]
    LeaderIdle,
}

impl From<ClusterError> for ReplicationError {
    fn from(error: ClusterError) -> ReplicationError {
        ReplicationError::Source(error.into())
    }
}

/// Runs until it is dropped; in the primary datacenter it returns at once.
pub fn run(server: Server) -> Task {
    boxed(keep_copying(server))
}

async fn keep_copying(server: Server) {
    let Some(secondary) = server.profile.calls.secondary.clone() else { return };
    if !server.shared.acl().settings.is_enabled {
        return;
    }
    let report = CopyReport::new(&server.profile.calls.datacenters, "", &secondary.primary);
    loop {
        let Err(error) = follow(&server, &secondary, &report).await;
        let why = error.to_string();
        {
            let mut status = secondary.status();
            (status.last_error_ms, status.error) = (server.shared.wall_ms(), why.clone());
        }
        if report.set_failed(&why) {
            let primary = &secondary.primary;
            tracing::warn!(
                primary,
                why,
                "cannot copy tokens and policies from the primary datacenter: the server will retry"
            );
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn follow(
    server: &Server,
    secondary: &Secondary,
    report: &CopyReport<'_>,
) -> Result<Infallible, ReplicationError> {
    let (mut index, mut rows, mut tokens) = (Index(0), Vec::new(), secondary.tokens.clone());
    loop {
        let token = tokens.borrow_and_update().replication.clone();
        if token.is_anonymous() {
            return Err(ReplicationError::NoToken);
        }
        let primary = secondary.cluster(server).await?;
        let wait = (index.0 > 0).then_some(Wait { index, max: QUIET_TIME_MAX });
        // Its index moves with every row of access control.
        let change = primary.read(query::own_rules(), Read { wait, ..Read::of(&token) });
        tokio::select! {
            change = change => index = change?.shared().answer().index,
            () = drift(server, secondary, &rows), if wait.is_some() => {}
            Ok(()) = tokens.changed() => {
                index = Index(0);
                continue;
            }
        }
        let (began, before, mut indexes) = (Instant::now(), server.view(), [0; 3]);
        rows.clear();
        // In this order, no row links to one that is newer than its list.
        let kinds = [AclKind::Token, AclKind::Role, AclKind::Policy];
        for (kind, index) in kinds.into_iter().zip(&mut indexes) {
            let list = primary.read(query::acl(AclQuery::List(kind)), Read::of(&token));
            let list = list.await?;
            *index = list.shared().answer().index.0;
            rows.extend(list.iter().cloned());
        }
        let commands = plan(server, secondary, &before, &rows)?;
        let took = began.elapsed();
        if !commands.is_empty() {
            report.set_behind();
        }
        if server.shared.role().is_leader {
            store(server, commands).await?;
        } else if !commands.is_empty() && !await_leader(server, secondary, &rows, commands).await? {
            index = Index(0);
            continue;
        }
        succeeded(server, secondary, indexes);
        report.set_current();
        // A primary that changes all the time takes half of this task's time at most.
        sleep(took).await;
    }
}

async fn store(server: &Server, commands: Vec<AclCommand>) -> Result<(), ReplicationError> {
    for command in commands {
        let written = server.write_here(Command::Acl(command), Write::of_server(), None).await;
        if let Outcome::Refused(why) = written.map_err(ReplicationError::Write)? {
            return Err(ReplicationError::Refused(why));
        }
    }
    Ok(())
}

/// Waits until the leader has made progress with these commands. False if this server becomes the
/// leader first.
async fn await_leader(
    server: &Server,
    secondary: &Secondary,
    rows: &[AclRow],
    commands: Vec<AclCommand>,
) -> Result<bool, ReplicationError> {
    let until = Instant::now() + LEADER_WAIT_MAX;
    while !server.shared.role().is_leader {
        let view = server.view();
        // The built-in rows of a new datacenter change the plan too, but are not copies.
        if view.has_acl_copies() && plan(server, secondary, &view, rows).as_ref() != Ok(&commands) {
            return Ok(true);
        }
        if Instant::now() >= until {
            return Err(ReplicationError::LeaderIdle);
        }
        sleep(DRIFT_INTERVAL).await;
    }
    Ok(false)
}

fn succeeded(server: &Server, secondary: &Secondary, [tokens, roles, policies]: [u64; 3]) {
    let mut status = secondary.status();
    if !status.is_running() {
        tracing::info!(
            primary = secondary.primary,
            "this server now follows the primary datacenter's tokens and policies"
        );
    }
    status.token_index = if secondary.has_all_tokens { tokens } else { 0 };
    (status.role_index, status.policy_index) = (roles, policies);
    status.last_success_ms = server.shared.wall_ms();
}

/// Returns once this server leads, and its copies differ from the last rows of the primary.
async fn drift(server: &Server, secondary: &Secondary, rows: &[AclRow]) {
    let mut compared = None;
    loop {
        sleep(DRIFT_INTERVAL).await;
        let view = server.view();
        let index = view.acl().index();
        if server.shared.role().is_leader
            && compared.replace(index) != Some(index)
            && plan(server, secondary, &view, rows) != Ok(Vec::new())
        {
            return;
        }
    }
}

fn plan(
    server: &Server,
    secondary: &Secondary,
    view: &View,
    rows: &[AclRow],
) -> Result<Vec<AclCommand>, CopyError> {
    let rules = CopyRules {
        has_all_tokens: secondary.has_all_tokens,
        initial_management: &server.shared.acl().settings.initial_management,
        wall_ms: server.shared.wall_ms(),
    };
    copies::plan(view, rows, rules)
}
