//! A restore has two halves. First this agent reads and checks the whole archive, and keeps its
//! rows in temporary files. Only then does it write them to the log.
//!
//! Invariant: the files have no name, so that nothing is left of them after a crash.

use std::io::{self, BufWriter, Read, Seek as _, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use tribune_api::operator::backup::RestoreReport;
use tribune_api::operator::mode::Mode;
use tribune_auth::agent_tokens::AgentAccess;
use tribune_base::entropy::random_u64;
use tribune_base::task::{BoxFuture, spawn_blocking};
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{Cluster, ClusterError, Read as ReadOptions, Write};
use tribune_sorted::SortedMap;
use tribune_state::acl::{AclCommand, AclKind, AclRow, AclTables};
use tribune_state::backup::{BackupCommand, RestoreScope, Row, is_interruption};
use tribune_state::level::{LEVEL_COPIES, LEVEL_HISTORY, LEVEL_MESH, LEVEL_QUERIES, Level};
use tribune_state::{Caller, Command, Index, Outcome, Refusal, query};

use crate::{before_restore, kept_tokens};

/// The bytes of one entry. Other writes pass between two of them.
const PART_BYTES: usize = 256 << 10;
/// So many bytes of each rank need no file.
const MEMORY_BYTES_MAX: usize = 2 << 20;
/// How long one entry is repeated while the cluster has no leader or is overloaded.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
/// How long the level may take to rise after the last server is upgraded.
const LEVEL_TIME_MAX: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const EARLIER_VERSION: &str = "a server runs an older version, which cannot restore: upgrade it";

/// The rows of an archive that has passed its checks.
pub struct CheckedArchive {
    pub report: RestoreReport,
    scope: RestoreScope,
    /// True if it has rows that only servers with access control can read.
    has_acl: bool,
    /// True if it says which of its writes other datacenters have copied.
    has_lineage: bool,
    /// The level that all servers need for its other rows, if they need one.
    level: Option<Level>,
    /// The tokens, policies and so on. They are sent last, with the tokens that must stay.
    acl: AclTables,
    rows: Box<dyn Read + Send>,
    /// Refuses to replace the data of a cluster that serves.
    pub needs_standby: bool,
}

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The cluster could not take the restore now. The same archive may succeed later.
    #[error("{0}. Nothing was changed")]
    Unchanged(String),
    /// The rows do not fit together, so the same archive would fail again.
    #[error("{0}. Nothing was changed")]
    Refused(String),
    #[error(
        "{0}. The cluster has either its old data or that of the snapshot: compare them with \
         `tribune snapshot diff`"
    )]
    Unknown(String),
}

impl CheckedArchive {
    /// Reads an archive; of its rows, those in the scope. This blocks.
    pub fn read(
        input: &mut dyn Read,
        mut scope: RestoreScope,
        folder: &Path,
        datacenter: &str,
    ) -> io::Result<Self> {
        let unwritable = |error: io::Error| {
            let folder = folder.display();
            io::Error::other(format!("cannot unpack the snapshot in {folder}: {error}"))
        };
        let new = || BufWriter::new(tempfile::spooled_tempfile_in(MEMORY_BYTES_MAX, folder));
        let mut ranks = SortedMap::new();
        let mut bytes = Vec::new();
        let mut count = 0;
        let mut has_acl = false;
        let mut level = None;
        let mut unusable = 0;
        let mut acl = AclTables::default();
        let mut origin = tribune_archive::Origin::default();
        let mut has_lineage = false;
        let contents = tribune_archive::read(input, &mut |row| {
            origin.add(&row);
            match (&scope, &row) {
                (RestoreScope::Keys(prefix), Row::Key(row)) if row.key().starts_with(&prefix.0) => {
                }
                (RestoreScope::Acl(_), row) if row.is_acl() => {}
                (RestoreScope::All(_), _) => {}
                _ => return Ok(()),
            }
            has_acl |= row.is_secret();
            has_lineage |= matches!(row, Row::Lineage(_));
            level = level.max(match row {
                Row::History(_) => Some(LEVEL_HISTORY),
                Row::Prepared(_) => Some(LEVEL_QUERIES),
                Row::Entry(_) | Row::MeshCa(_) => Some(LEVEL_MESH),
                Row::Lineage(_) => Some(LEVEL_COPIES),
                _ => None,
            });
            if let Row::Acl(row) = row {
                unusable += u64::from(!add_acl_row(&mut acl, row)?);
                return Ok(());
            }
            count += 1;
            row.put(&mut bytes);
            let file = ranks.entry(row.rank()).or_insert_with(new);
            file.write_all(bytes.drain(..).as_slice())
                .map_err(unwritable)
        })?;
        let mut rows: Box<dyn Read + Send> = Box::new(io::empty());
        for file in ranks.into_values() {
            let mut file = file
                .into_inner()
                .map_err(|error| unwritable(error.into()))?;
            file.rewind()?;
            rows = Box::new(rows.chain(file));
        }
        let mut report = contents.report;
        report.other_datacenter = origin.other_than(datacenter);
        if unusable > 0 {
            report
                .taken
                .insert(tribune_archive::UNUSABLE_AUTH_METHODS.to_owned(), unusable);
        }
        match &scope {
            RestoreScope::All(_) => {}
            RestoreScope::Acl(_) => report.keep_acl().map_err(io::Error::other)?,
            RestoreScope::Keys(prefix) => report
                .keep_keys(&prefix.to_string(), count)
                .map_err(io::Error::other)?,
        }
        if let RestoreScope::All(index) | RestoreScope::Acl(index) = &mut scope {
            *index = Index(report.index);
        }
        Ok(Self {
            report,
            scope,
            has_acl,
            has_lineage,
            level,
            acl,
            rows,
            needs_standby: false,
        })
    }

    /// Treats a whole backup as complete up to this index, so that later indexes are above it.
    ///
    /// # Errors
    /// If other datacenters may have copied writes after the backup's own index. They would then
    /// not notice that the restore has lost them.
    pub fn continue_above(&mut self, lowest: Index) -> Result<(), RestoreError> {
        let RestoreScope::All(index) = &mut self.scope else {
            return Ok(());
        };
        if self.has_lineage && lowest > *index {
            let why = "the parameter above is not for a backup of a datacenter that shares rows \
                       with others";
            return Err(RestoreError::Unchanged(why.to_owned()));
        }
        *index = lowest.max(*index);
        Ok(())
    }

    /// What a restore would do now.
    pub fn dry_run<'a>(
        mut self,
        cluster: &'a dyn Cluster,
        access: &'a AgentAccess,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<RestoreReport, ClusterError>> {
        Box::pin(async move {
            let restored = (&mut self.acl, Index(self.report.index));
            self.report.tokens = kept_tokens::keep(cluster, access, caller, restored).await?;
            Ok(self.report)
        })
    }

    /// Writes the rows to the log, and puts them in place. With `saves`, a server first saves the
    /// current data.
    pub fn restore<'a>(
        self,
        cluster: &'a dyn Cluster,
        access: &'a AgentAccess,
        options: &'a Write,
        saves: bool,
    ) -> BoxFuture<'a, Result<RestoreReport, RestoreError>> {
        Box::pin(self.send_and_finish(cluster, access, options, saves))
    }

    async fn send_and_finish(
        mut self,
        cluster: &dyn Cluster,
        access: &AgentAccess,
        options: &Write,
        saves: bool,
    ) -> Result<RestoreReport, RestoreError> {
        let id = random_u64();
        let caller = &options.caller;
        if self.has_acl {
            // The leader refuses this unless all servers can read such rows.
            write(cluster, options, Command::Acl(AclCommand::RemoveExpired)).await?;
        }
        if let Some(level) = self.level {
            await_level(cluster, caller, level).await?;
        }
        if saves {
            self.report.previous = before_restore::request(cluster, caller, id).await?;
        }
        let send = async {
            let offset = send_parts(cluster, options, (id, 0), self.rows).await?;
            let restored = (&mut self.acl, Index(self.report.index));
            let kept = kept_tokens::keep(cluster, access, caller, restored).await;
            self.report.tokens = kept.map_err(|why| RestoreError::Unchanged(why.to_string()))?;
            let mut rows = Vec::new();
            self.acl
                .all()
                .for_each(|row| Row::Acl(row.clone()).put(&mut rows));
            let rows = Box::new(io::Cursor::new(rows));
            let bytes = send_parts(cluster, options, (id, offset), rows).await?;
            if self.needs_standby {
                // The end of standby cancels a staged restore, so no later change can be missed.
                require_standby(cluster, caller).await?;
            }
            Ok(bytes)
        };
        match send.await {
            Ok(bytes) => {
                let finish = BackupCommand::Finish {
                    id,
                    bytes,
                    scope: self.scope,
                };
                write(cluster, options, Command::Backup(finish)).await?
            }
            Err(error) => {
                // If this fails too, the leader does it later.
                let cancel = Command::Backup(BackupCommand::Cancel { id });
                let _ = cluster.propose(cancel, options.clone()).await;
                // `Finish` was never sent, so the data is unchanged whatever became of the parts.
                return Err(match error {
                    RestoreError::Unknown(why) => RestoreError::Unchanged(why),
                    error => error,
                });
            }
        }
        self.report
            .tokens
            .iter()
            .for_each(kept_tokens::log_warnings);
        // The restore has succeeded, even if the caller may not read the mode.
        self.report.is_in_standby =
            !self.needs_standby && is_in_standby(cluster, caller).await.unwrap_or(false);
        Ok(self.report)
    }
}

/// False for an auth method that allows no login.
fn add_acl_row(tables: &mut AclTables, mut row: Arc<AclRow>) -> io::Result<bool> {
    let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
    let compiled = tribune_config::policy::compile(Arc::make_mut(&mut row));
    compiled.map_err(|why| invalid(format!("policy {:?}: {why}", row.name)))?;
    if tables.rival(&row).is_some() {
        return Err(invalid(format!(
            "two of its rows have the name or secret of {:?}",
            row.id
        )));
    }
    tables.put(row.clone());
    if row.kind() == AclKind::Method
        && let Err(why) = tribune_auth::login::Method::of(&row)
    {
        let why = why.to_string();
        tracing::warn!(
            method = row.name,
            why,
            "nobody can log in with this auth method"
        );
        return Ok(false);
    }
    Ok(true)
}

async fn require_standby(cluster: &dyn Cluster, caller: &Caller) -> Result<(), RestoreError> {
    match is_in_standby(cluster, caller).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(RestoreError::Unchanged(
            "the cluster is not in standby".to_owned(),
        )),
        Err(why) => Err(RestoreError::Unchanged(why.to_string())),
    }
}

async fn is_in_standby(cluster: &dyn Cluster, caller: &Caller) -> Result<bool, ClusterError> {
    Ok(
        match cluster.call(ServerCall::Mode(None), caller.clone()).await? {
            CallOutcome::Mode(report) => report.has_leader && report.mode != Mode::Serving,
            _ => false,
        },
    )
}

/// Waits until all servers can read the rows of a level.
async fn await_level(
    cluster: &dyn Cluster,
    caller: &Caller,
    level: Level,
) -> Result<(), RestoreError> {
    let began = Instant::now();
    loop {
        let (why, time_max) = match cluster.read(query::system(), ReadOptions::of(caller)).await {
            Ok(info) if info.servers.iter().all(|it| it.level >= level) => return Ok(()),
            Ok(_) => (EARLIER_VERSION.to_owned(), LEVEL_TIME_MAX),
            Err(why) => (why.to_string(), RETRY_TIME_MAX),
        };
        if began.elapsed() >= time_max {
            return Err(RestoreError::Unchanged(why));
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Returns the offset after these rows.
async fn send_parts(
    cluster: &dyn Cluster,
    options: &Write,
    (id, mut offset): (u64, u64),
    mut rows: Box<dyn Read + Send>,
) -> Result<u64, RestoreError> {
    loop {
        let read = spawn_blocking(move || {
            let mut part = Vec::with_capacity(PART_BYTES);
            rows.by_ref()
                .take(PART_BYTES as u64)
                .read_to_end(&mut part)?;
            Ok((Bytes::from(part), rows))
        });
        let read = read.await.map_err(io::Error::from).flatten();
        let (bytes, rest) = read.map_err(|error| RestoreError::Unchanged(error.to_string()))?;
        if bytes.is_empty() {
            return Ok(offset);
        }
        let next = offset + bytes.len() as u64;
        write(
            cluster,
            options,
            Command::Backup(BackupCommand::Part { id, offset, bytes }),
        )
        .await?;
        offset = next;
        rows = rest;
    }
}

async fn write(
    cluster: &dyn Cluster,
    options: &Write,
    command: Command,
) -> Result<(), RestoreError> {
    use ClusterError::{LeadershipLost, NoLeader, Overloaded, RateLimited};
    let began = Instant::now();
    loop {
        let why = match cluster.propose(command.clone(), options.clone()).await {
            Ok(Outcome::Refused(why @ Refusal::Level { .. }))
                if began.elapsed() < LEVEL_TIME_MAX =>
            {
                why.to_string()
            }
            Ok(Outcome::Refused(Refusal::Level { .. })) | Err(ClusterError::UnknownRequest) => {
                return Err(RestoreError::Unchanged(EARLIER_VERSION.to_owned()));
            }
            Ok(Outcome::Refused(why @ Refusal::ResultUnknown)) => why.to_string(),
            Ok(Outcome::Refused(Refusal::Restore(why))) if !is_interruption(&why) => {
                return Err(RestoreError::Refused(why));
            }
            Ok(Outcome::Refused(why)) => return Err(RestoreError::Unchanged(why.to_string())),
            Ok(_) => return Ok(()),
            Err(why @ (NoLeader | LeadershipLost | Overloaded | RateLimited)) => why.to_string(),
            Err(why) => return Err(RestoreError::Unknown(why.to_string())),
        };
        if began.elapsed() >= RETRY_TIME_MAX {
            return Err(RestoreError::Unknown(why));
        }
        sleep(RETRY_PAUSE).await;
    }
}
