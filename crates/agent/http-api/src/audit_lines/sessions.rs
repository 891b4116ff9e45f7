//! Records in the audit log which keys are deleted when their session ends. Ending a session can
//! delete the KV keys that it has locked.
//!
//! The audit line of a request lists the keys that were deleted by the time of its response. For
//! that, a handler calls `EndingSessions::before` ahead of its write, and `name_keys` after it.
//! Many sessions end later, or without a request, so each server also runs `audit_session_ends`,
//! which logs a line when a session ends.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::{Method, StatusCode};
use serde_json::Map;
use tokio::time::{sleep, timeout};
use tribune_cluster::shared_answer::Rows;
use tribune_cluster::{ClusterError, Read, Wait};
use tribune_state::session::{EndCause, SessionDeletion, SessionQuery};
use tribune_state::{Caller, Index, Source, query};

use crate::Api;
use crate::audit_lines::AuditLine;
use crate::audit_lines::notes::AuditNotes;

/// The timeout for looking up the KV keys that were deleted with a session. It is short because
/// requests such as `/v1/agent/check/fail` must respond even if no server is reachable.
const READ_TIME_MAX: Duration = Duration::from_secs(1);
/// The longest wait of one blocking query for changes to the sessions.
const WAIT_MAX: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Finds the KV keys that a request deletes by ending sessions, so that its audit line can name
/// them. It does nothing if there is no audit log, or if no server answers.
pub struct EndingSessions(Option<Box<KeyLookup>>);

/// What is needed to look up, after a request, the KV keys that were deleted with their sessions.
struct KeyLookup {
    notes: AuditNotes,
    /// The read options, including the ACL token, for the query that asks which keys were deleted
    /// along with their sessions.
    read: Read,
    /// The index of the session table just before the audited HTTP request ran. The request's audit
    /// line lists only the deleted keys of sessions that ended after this index.
    since: Index,
    /// Describes which sessions the audited HTTP request is able to end, such as one session by its
    /// id, or those that depend on certain nodes. It serves as a filter, to leave out unrelated
    /// sessions that ended at the same time.
    cause: EndCause,
}

impl EndingSessions {
    /// Prepares to find out which KV keys an HTTP request deletes by ending sessions. Call this
    /// before the request writes anything. It saves the current index of the session table, so that
    /// `name_keys` can later ask for the sessions that have ended since.
    ///
    /// The closure `cause` says which sessions the request is able to end, or returns `None` if
    /// there are none. The closure is called only if the audit log is on.
    pub fn before(
        api: &Api,
        notes: &AuditNotes,
        caller: &Caller,
        cause: impl FnOnce() -> Option<EndCause>,
    ) -> impl Future<Output = EndingSessions> + Send {
        let has_audit_log = notes.0.is_some();
        let cause = if has_audit_log { cause() } else { None };
        EndingSessions::read_start_index(api, notes, caller, cause)
    }

    async fn read_start_index(
        api: &Api,
        notes: &AuditNotes,
        caller: &Caller,
        cause: Option<EndCause>,
    ) -> EndingSessions {
        let Some(cause) = cause else {
            return EndingSessions(None);
        };
        // The audit log should name all deleted KV keys, so a server reads its own state with full
        // permissions. A client agent has no such access, and must use the caller's token.
        let has_state = api.config.role.server && !api.membership.is_remote;
        let read = stale_read(if has_state { &Caller::Server } else { caller });
        // A query that matches no session is a cheap way to get the index of the session table.
        let sessions = api
            .cluster
            .read(query::sessions(SessionQuery::None), read.clone());
        // Give up both on a timeout and on a failed read.
        let Ok(Ok(sessions)) = Box::pin(timeout(READ_TIME_MAX, sessions)).await else {
            return EndingSessions(None);
        };
        let notes = notes.clone();
        let since = index_of(&sessions);
        EndingSessions(Some(Box::new(KeyLookup {
            notes,
            read,
            since,
            cause,
        })))
    }

    /// Looks up the KV keys that the request has deleted by ending sessions, and adds them to its
    /// audit line. Call this after the request's write.
    pub fn name_keys(self, api: &Api) -> impl Future<Output = ()> + Send {
        async move {
            let Some(lookup) = self.0 else { return };
            let KeyLookup {
                notes,
                read,
                since,
                cause,
            } = *lookup;
            let deletions = api
                .cluster
                .read(query::session_deletions(since, cause), read);
            if let Ok(Ok(deletions)) = Box::pin(timeout(READ_TIME_MAX, deletions)).await {
                for deletion in deletions.iter() {
                    note_deletion(&notes, deletion);
                }
            }
        }
    }
}

/// Writes an audit line whenever the end of a session deletes keys. Runs on servers, forever.
pub async fn audit_session_ends(api: Arc<Api>) {
    let mut index = Index(0);
    loop {
        match next_deletions(&api, index).await {
            Ok(deletions) => {
                for deletion in deletions.iter() {
                    write_line(&api, deletion);
                }
                index = index_of(&deletions);
            }
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}

/// Waits for the session table to change after `index`. Returns the sessions that have ended since
/// then and thereby deleted KV keys, together with those keys.
async fn next_deletions(
    api: &Api,
    index: Index,
) -> Result<Rows<Vec<SessionDeletion>>, ClusterError> {
    let read = stale_read(&Caller::Server);
    let blocking = Read {
        wait: Some(Wait {
            index,
            max: WAIT_MAX,
        }),
        ..read.clone()
    };
    // Wait until any session is created or ends. This query returns no rows, but its index is that
    // of the whole session table, so it works as a cheap blocking query.
    api.cluster
        .read(query::sessions(SessionQuery::None), blocking)
        .await?;
    api.cluster
        .read(query::session_deletions(index, EndCause::Any), read)
        .await
}

/// Writes an audit line which records that a session has ended, and which KV keys were deleted with
/// it.
///
/// A session can end without an HTTP request, but the format of audit lines requires one. So the
/// line shows a `DELETE` request from this server's own address.
fn write_line(api: &Api, deletion: &SessionDeletion) {
    let notes = AuditNotes(Some(Arc::default()));
    note_deletion(&notes, deletion);
    let no_port = 0;
    let line = AuditLine {
        wall_ms: deletion.wall_ms,
        accessor: None,
        from: SocketAddr::new(api.config.network.advertise, no_port),
        method: &Method::DELETE,
        route: "session",
        path: "session",
        parameters: &Map::new(),
        notes: &notes,
        verdict: Some(("allowed", StatusCode::OK)),
        index: deletion.at.0,
    };
    line.write(api);
}

fn note_deletion(notes: &AuditNotes, deletion: &SessionDeletion) {
    notes.name("end session", &deletion.session.to_string());
    for key in &deletion.keys {
        notes.name("delete key", &key.to_string());
    }
}

/// Returns the options for a stale read. That is enough to see the effects of the audited request,
/// because even a stale read includes all writes that were made through this agent.
fn stale_read(caller: &Caller) -> Read {
    Read {
        source: Source::Agent,
        ..Read::stale(caller)
    }
}

fn index_of<T>(rows: &Rows<T>) -> Index {
    rows.shared().answer().index
}
