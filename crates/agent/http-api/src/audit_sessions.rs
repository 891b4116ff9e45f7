//! Names the keys that are deleted with their sessions in the audit log.
//!
//! The line of a request names those that it has deleted by the time of its response. But many
//! sessions end later, or without any request, so each server also writes a line for each end.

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
use crate::audit_notes::AuditNotes;
use crate::dispatch::audit::AuditLine;

/// The routes for an agent's own services and checks must answer without a server too.
const READ_TIME_MAX: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The sessions that a request may end. It is empty without an audit log, or if no server answers.
pub struct EndingSessions(Option<Box<Ending>>);

struct Ending {
    notes: AuditNotes,
    read: Read,
    /// The index of the sessions before the request.
    since: Index,
    cause: EndCause,
}

impl EndingSessions {
    /// `cause` returns none if the request can end no session.
    pub fn before(
        api: &Api,
        notes: &AuditNotes,
        caller: &Caller,
        cause: impl FnOnce() -> Option<EndCause>,
    ) -> impl Future<Output = EndingSessions> + Send {
        EndingSessions::read(api, notes, caller, notes.0.as_ref().and_then(|_| cause()))
    }

    async fn read(
        api: &Api,
        notes: &AuditNotes,
        caller: &Caller,
        cause: Option<EndCause>,
    ) -> EndingSessions {
        let Some(cause) = cause else {
            return EndingSessions(None);
        };
        // A client agent can read only the keys that the caller can.
        let has_state = api.config.role.server && !api.membership.is_remote;
        let read = stale_read(if has_state { &Caller::Server } else { caller });
        let sessions = api
            .cluster
            .read(query::sessions(SessionQuery::None), read.clone());
        let Ok(Ok(sessions)) = Box::pin(timeout(READ_TIME_MAX, sessions)).await else {
            return EndingSessions(None);
        };
        let notes = notes.clone();
        let since = index_of(&sessions);
        EndingSessions(Some(Box::new(Ending {
            notes,
            read,
            since,
            cause,
        })))
    }

    /// To be called after the write.
    pub fn name_keys(self, api: &Api) -> impl Future<Output = ()> + Send {
        async move {
            let Some(ending) = self.0 else { return };
            let Ending {
                notes,
                read,
                since,
                cause,
            } = *ending;
            let deletions = api
                .cluster
                .read(query::session_deletions(since, cause), read);
            if let Ok(Ok(deletions)) = Box::pin(timeout(READ_TIME_MAX, deletions)).await {
                deletions.iter().for_each(|deletion| name(&notes, deletion));
            }
        }
    }
}

/// Writes a line whenever the end of a session deletes keys. For a server; it never returns.
pub async fn audit_session_ends(api: Arc<Api>) {
    let mut index = Index(0);
    loop {
        match next_deletions(&api, index).await {
            Ok(deletions) => {
                deletions
                    .iter()
                    .for_each(|deletion| write_line(&api, deletion));
                index = index_of(&deletions);
            }
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}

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
    api.cluster
        .read(query::sessions(SessionQuery::None), blocking)
        .await?;
    api.cluster
        .read(query::session_deletions(index, EndCause::Any), read)
        .await
}

fn write_line(api: &Api, deletion: &SessionDeletion) {
    let notes = AuditNotes(Some(Arc::default()));
    name(&notes, deletion);
    let line = AuditLine {
        wall_ms: deletion.wall_ms,
        accessor: None,
        from: SocketAddr::new(api.config.network.advertise, 0),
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

fn name(notes: &AuditNotes, deletion: &SessionDeletion) {
    notes.name("end session", &deletion.session.to_string());
    deletion
        .keys
        .iter()
        .for_each(|key| notes.name("delete key", &key.to_string()));
}

/// Any server shows an agent its own writes.
fn stale_read(caller: &Caller) -> Read {
    Read {
        source: Source::Agent,
        ..Read::stale(caller)
    }
}

fn index_of<T>(rows: &Rows<T>) -> Index {
    rows.shared().answer().index
}
