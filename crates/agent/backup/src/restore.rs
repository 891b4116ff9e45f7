//! Restores a cluster from a backup archive, in two phases. First `CheckedArchive::read` checks the
//! whole archive, and keeps its rows in temporary files. Only then does `restore` upload them to
//! the Raft log, in *parts*. A last log entry replaces the cluster's data with the uploaded rows.
//!
//! A *level* is a version of the data format. *Standby* is the mode in which a cluster accepts no
//! writes except restores; a migration from Consul requires it.
//!
//! Invariant: the temporary files have no name, so that a crash leaves nothing behind.

use std::io::{self, BufWriter, Read, Seek as _, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tempfile::SpooledTempFile;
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
use tribune_state::backup::{BackupCommand, RestoreRefusal, RestoreScope, Row};
use tribune_state::level::{LEVEL_COPIES, LEVEL_HISTORY, LEVEL_MESH, LEVEL_QUERIES, Level};
use tribune_state::{Caller, Command, Index, Outcome, Refusal, query};

use crate::{before_restore, kept_tokens};

/// The most bytes of rows in one log entry. Other writes can proceed between two such entries.
const PART_BYTES: usize = 256 << 10;
/// A restore sorts rows into groups by `Row::rank`, and restores one group after another. Each
/// group stays in memory up to this many bytes, and moves to a temporary file beyond that.
const MEMORY_BYTES_MAX: usize = 2 << 20;
/// How long a restore retries a write that fails because the cluster has no leader or is
/// overloaded.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
/// How long a restore waits for all servers to announce support for the data format that the
/// archive needs. That announcement can lag behind the upgrade of the last server.
const LEVEL_TIME_MAX: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const OLDER_SERVER: &str = "a server runs an older version, which cannot restore: upgrade it";

/// The rows of an archive that has passed its checks.
pub struct CheckedArchive {
    pub report: RestoreReport,
    scope: RestoreScope,
    /// True if the archive contains ACL rows or the mesh's CA. Some older versions of Tribune
    /// support neither, so the restore first checks that all servers support at least ACLs.
    needs_acl_support: bool,
    /// True if the archive contains rows that record the progress of replication between
    /// datacenters.
    has_lineage: bool,
    /// The version of the data format that all servers must support to read the archive's non-ACL
    /// rows. It is `None` if every version of Tribune can read them.
    level: Option<Level>,
    /// The archive's ACL rows, which are written to the Raft log last. The restore adds some of the
    /// cluster's current tokens to them, so that it locks out no agent or operator.
    acl: AclTables,
    /// The encoded rows other than the ACL rows, in the order in which they are restored.
    rows: Box<dyn Read + Send>,
    /// If true, the restore fails unless the cluster is in standby, a mode in which it accepts no
    /// writes except restores.
    pub needs_standby: bool,
}

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The cluster could not accept the restore now. The same archive may succeed later.
    #[error("{0}. Nothing was changed")]
    Unchanged(String),
    /// The archive's rows are inconsistent, so the same archive would fail again.
    #[error("{0}. Nothing was changed")]
    Refused(String),
    /// It is unknown whether the restore's last Raft entry, which replaces the cluster's data, has
    /// been applied.
    #[error(
        "{0}. The cluster has either its old data or that of the snapshot: compare them with \
         `tribune snapshot diff`"
    )]
    Unknown(String),
}

impl CheckedArchive {
    /// Reads and checks an archive, and keeps the rows that are within `scope`. Temporary files go
    /// into `directory`. This function blocks.
    ///
    /// # Errors
    /// The kind is `InvalidData` if the archive is damaged, or has nothing within `scope`.
    pub fn read(
        input: &mut dyn Read,
        mut scope: RestoreScope,
        directory: &Path,
        datacenter: &str,
    ) -> io::Result<Self> {
        let mut sorter = RowSorter::default();
        let mut origin = tribune_archive::Origin::default();
        let contents = tribune_archive::read(input, &mut |row| {
            origin.add(&row);
            if is_in_scope(&row, &scope) {
                sorter.add(row, directory)?;
            }
            Ok(())
        })?;
        let rows = concatenate(sorter.files_by_rank, directory)?;

        let mut report = contents.report;
        report.other_datacenter = origin.other_than(datacenter);
        if sorter.unusable_methods > 0 {
            // Tribune cannot use some auth methods for logins, such as those of the type `aws-iam`.
            // They are restored anyway, so count them in `taken` with the other restored rows.
            let label = tribune_archive::UNUSABLE_AUTH_METHODS.to_owned();
            report.taken.insert(label, sorter.unusable_methods);
        }
        match &scope {
            RestoreScope::All(_) => {}
            RestoreScope::Acl(_) => report.keep_acl().map_err(invalid)?,
            RestoreScope::Keys(prefix) => report
                .keep_keys(&prefix.to_string(), sorter.non_acl_row_count)
                .map_err(invalid)?,
        }
        // The scopes `All` and `Acl` carry the index at which the backup was saved, which is known
        // only now.
        if let RestoreScope::All(saved_at) | RestoreScope::Acl(saved_at) = &mut scope {
            *saved_at = Index(report.index);
        }
        Ok(Self {
            report,
            scope,
            needs_acl_support: sorter.needs_acl_support,
            has_lineage: sorter.has_lineage,
            level: sorter.level,
            acl: sorter.acl,
            rows,
            needs_standby: false,
        })
    }

    /// Raises the index of a full backup to at least `lowest`, so that all indexes after the
    /// restore are above that value. A migration from Consul uses this so that clients never see an
    /// index go backwards.
    ///
    /// # Errors
    /// If the index would have to rise, but the backup comes from a datacenter that takes part in
    /// replication between datacenters. After a restore, the other datacenters use the backup's
    /// index to work out which writes were lost. If the index were raised, they would wrongly
    /// conclude that the backup includes writes that were made after it.
    pub fn continue_above(&mut self, lowest: Index) -> Result<(), RestoreError> {
        let RestoreScope::All(index) = &mut self.scope else {
            return Ok(());
        };
        if self.has_lineage && lowest > *index {
            // `above` is the name of the HTTP parameter from which `lowest` comes.
            let reason = "the parameter above is not for a backup of a datacenter that shares \
                          rows with others";
            return Err(RestoreError::Unchanged(reason.to_owned()));
        }
        *index = lowest.max(*index);
        Ok(())
    }

    /// Reports what a restore would do now, without changing any data.
    pub fn dry_run<'a>(
        mut self,
        cluster: &'a dyn Cluster,
        access: &'a AgentAccess,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<RestoreReport, ClusterError>> {
        Box::pin(async move {
            let saved_at = Index(self.report.index);
            // Find out which of the cluster's ACL tokens a restore would keep. `keep` only adds
            // them to `self.acl`, the archive's rows in memory, so this dry run changes no data in
            // the cluster.
            self.report.tokens =
                kept_tokens::keep(cluster, access, caller, &mut self.acl, saved_at).await?;
            Ok(self.report)
        })
    }

    /// Writes the archive's rows to the Raft log, and then replaces the cluster's data with them.
    /// If `backs_up_first` is true, a server first saves a backup of the current data.
    pub fn restore<'a>(
        self,
        cluster: &'a dyn Cluster,
        access: &'a AgentAccess,
        options: &'a Write,
        backs_up_first: bool,
    ) -> BoxFuture<'a, Result<RestoreReport, RestoreError>> {
        Box::pin(self.send_and_finish(cluster, access, options, backs_up_first))
    }

    async fn send_and_finish(
        mut self,
        cluster: &dyn Cluster,
        access: &AgentAccess,
        options: &Write,
        backs_up_first: bool,
    ) -> Result<RestoreReport, RestoreError> {
        let id = random_u64();
        let caller = &options.caller;
        if self.needs_acl_support {
            // Use a harmless ACL write to test whether all servers run a version that supports
            // ACLs. If one does not, the leader refuses the write, and the restore stops here.
            let acl_probe = Command::Acl(AclCommand::RemoveExpired);
            propose_with_retries(cluster, options, acl_probe).await?;
        }
        if let Some(level) = self.level {
            await_level(cluster, caller, level).await?;
        }
        if backs_up_first {
            self.report.previous = before_restore::request(cluster, caller, id).await?;
        }

        let upload = async {
            let first_offset = 0;
            let acl_offset = send_parts(cluster, options, id, first_offset, self.rows).await?;

            let saved_at = Index(self.report.index);
            let kept = kept_tokens::keep(cluster, access, caller, &mut self.acl, saved_at).await;
            self.report.tokens =
                kept.map_err(|error| RestoreError::Unchanged(error.to_string()))?;
            let acl_rows = Box::new(io::Cursor::new(encode_acl_rows(&self.acl)));
            let total_bytes = send_parts(cluster, options, id, acl_offset, acl_rows).await?;
            if self.needs_standby {
                // This restore requires standby, the mode in which the cluster refuses ordinary
                // writes. If the cluster leaves standby right after this check, it discards the
                // backup data that was uploaded above, and the restore fails safely.
                require_standby(cluster, caller).await?;
            }
            Ok(total_bytes)
        };
        let total_bytes = match upload.await {
            Ok(total_bytes) => total_bytes,
            Err(error) => {
                // Tell the leader to discard the rows that were uploaded so far. If this request
                // fails, the leader discards them later by itself.
                let cancel = Command::Backup(BackupCommand::Cancel { id });
                let _ = cluster.propose(cancel, options.clone()).await;
                return Err(upload_failure(error));
            }
        };
        let finish = BackupCommand::Finish {
            id,
            bytes: total_bytes,
            scope: self.scope,
        };
        propose_with_retries(cluster, options, Command::Backup(finish)).await?;

        if let Some(changes) = &self.report.tokens {
            kept_tokens::log_warnings(changes);
        }
        // A restore does not end standby, so warn a user who may not expect that mode. If the mode
        // cannot be read, leave out the warning, because the restore itself has succeeded.
        self.report.is_in_standby =
            !self.needs_standby && is_in_standby(cluster, caller).await.unwrap_or(false);
        Ok(self.report)
    }
}

/// Sorts the rows of an archive into the order in which they are restored. It also notes which
/// features, such as ACLs, the servers must support to read those rows.
#[derive(Default)]
struct RowSorter {
    /// The encoded rows other than the ACL rows, in one temporary file for each `Row::rank`. Lower
    /// ranks are restored first, so that a node, for example, exists before its services.
    files_by_rank: SortedMap<usize, BufWriter<SpooledTempFile>>,
    /// The number of rows in `files_by_rank`.
    non_acl_row_count: u64,
    /// A buffer that is reused for encoding each row.
    encoded_row: Vec<u8>,
    /// The number of auth methods with which nobody can log in.
    unusable_methods: u64,
    acl: AclTables,
    needs_acl_support: bool,
    has_lineage: bool,
    level: Option<Level>,
}

impl RowSorter {
    /// Keeps an ACL row in memory, and writes any other row to a temporary file in `directory`.
    fn add(&mut self, row: Row, directory: &Path) -> io::Result<()> {
        self.needs_acl_support |= row.is_secret();
        self.has_lineage |= matches!(row, Row::Lineage(_));
        self.level = self.level.max(required_level(&row));
        if let Row::Acl(row) = row {
            let is_usable = add_acl_row(&mut self.acl, row)?;
            if !is_usable {
                self.unusable_methods += 1;
            }
            return Ok(());
        }

        self.non_acl_row_count += 1;
        row.put(&mut self.encoded_row);
        let new_file =
            || BufWriter::new(tempfile::spooled_tempfile_in(MEMORY_BYTES_MAX, directory));
        let file = self
            .files_by_rank
            .entry(row.rank())
            .or_insert_with(new_file);
        let written = file.write_all(&self.encoded_row);
        self.encoded_row.clear();
        written.map_err(|error| unwritable(directory, &error))
    }
}

/// Joins the temporary files that hold a backup's rows into one reader.
///
/// `files_by_rank` has one file for each value of `Row::rank`. The files are read in ascending
/// order of rank, which ensures that every row comes after the rows that it refers to.
fn concatenate(
    files_by_rank: SortedMap<usize, BufWriter<SpooledTempFile>>,
    directory: &Path,
) -> io::Result<Box<dyn Read + Send>> {
    let mut rows: Box<dyn Read + Send> = Box::new(io::empty());
    for writer in files_by_rank.into_values() {
        let mut file = writer
            .into_inner()
            .map_err(|error| unwritable(directory, error.error()))?;
        file.rewind()?;
        rows = Box::new(rows.chain(file));
    }
    Ok(rows)
}

/// Describes a fault of the archive, as opposed to a failure of this machine.
fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Describes a failure to write a temporary file in `directory`.
fn unwritable(directory: &Path, error: &io::Error) -> io::Error {
    let directory = directory.display();
    io::Error::other(format!(
        "cannot unpack the snapshot in {directory}: {error}"
    ))
}

fn encode_acl_rows(acl: &AclTables) -> Vec<u8> {
    let mut encoded = Vec::new();
    for row in acl.all() {
        Row::Acl(row.clone()).put(&mut encoded);
    }
    encoded
}

/// Converts the error of an upload to the error of the whole restore. Only `BackupCommand::Finish`
/// replaces the cluster's data, and it is not sent after a failed upload. So the data is unchanged,
/// even if the outcome of the upload is unknown.
fn upload_failure(error: RestoreError) -> RestoreError {
    match error {
        RestoreError::Unknown(reason) => RestoreError::Unchanged(reason),
        error => error,
    }
}

fn is_in_scope(row: &Row, scope: &RestoreScope) -> bool {
    match scope {
        RestoreScope::All(_) => true,
        RestoreScope::Acl(_) => row.is_acl(),
        RestoreScope::Keys(prefix) => {
            matches!(row, Row::Key(row) if row.key().starts_with(&prefix.0))
        }
    }
}

/// Returns the version of the data format that a server must support to read this row, or `None` if
/// the row needs no particular version.
fn required_level(row: &Row) -> Option<Level> {
    match row {
        Row::History(_) => Some(LEVEL_HISTORY),
        Row::Prepared(_) => Some(LEVEL_QUERIES),
        Row::Entry(_) | Row::MeshCa(_) => Some(LEVEL_MESH),
        Row::Lineage(_) => Some(LEVEL_COPIES),
        _ => None,
    }
}

/// Validates an ACL row from a backup, and adds it to `tables`. Returns false if the row is an auth
/// method whose configuration Tribune cannot use, so that nobody can log in with it. Such a method
/// is still added.
fn add_acl_row(tables: &mut AclTables, mut row: Arc<AclRow>) -> io::Result<bool> {
    let compiled = tribune_config::acl_policy_parser::compile(Arc::make_mut(&mut row));
    compiled.map_err(|error| invalid(format!("policy {:?}: {error}", row.name)))?;
    if tables.conflicting_row(&row).is_some() {
        return Err(invalid(format!(
            "two of its rows have the name or secret of {:?}",
            row.id
        )));
    }
    tables.put(row.clone());
    if row.kind() == AclKind::Method
        && let Err(error) = tribune_auth::login::Method::of(&row)
    {
        tracing::warn!(
            method = row.name,
            why = error.to_string(),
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
        Err(error) => Err(RestoreError::Unchanged(error.to_string())),
    }
}

async fn is_in_standby(cluster: &dyn Cluster, caller: &Caller) -> Result<bool, ClusterError> {
    let mode_change = None;
    match cluster
        .call(ServerCall::Mode(mode_change), caller.clone())
        .await?
    {
        CallOutcome::Mode(report) => Ok(report.has_leader && report.mode != Mode::Serving),
        _ => Ok(false),
    }
}

/// Waits until all servers support version `level` of the data format.
async fn await_level(
    cluster: &dyn Cluster,
    caller: &Caller,
    level: Level,
) -> Result<(), RestoreError> {
    let began = Instant::now();
    loop {
        let (reason, time_max) = match cluster.read(query::system(), ReadOptions::of(caller)).await
        {
            Ok(info) if info.servers.iter().all(|server| server.level >= level) => return Ok(()),
            Ok(_) => (OLDER_SERVER.to_owned(), LEVEL_TIME_MAX),
            Err(error) => (error.to_string(), RETRY_TIME_MAX),
        };
        if began.elapsed() >= time_max {
            return Err(RestoreError::Unchanged(reason));
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Writes `rows` to the log in parts, starting at byte `offset` of the restore with this `id`.
/// Returns the offset after the last part.
async fn send_parts(
    cluster: &dyn Cluster,
    options: &Write,
    id: u64,
    mut offset: u64,
    mut rows: Box<dyn Read + Send>,
) -> Result<u64, RestoreError> {
    loop {
        // The blocking task takes the reader, and hands it back together with the next part.
        let reading = spawn_blocking(move || {
            let mut part = Vec::with_capacity(PART_BYTES);
            rows.by_ref()
                .take(PART_BYTES as u64)
                .read_to_end(&mut part)?;
            Ok((Bytes::from(part), rows))
        });
        let read = reading.await.map_err(io::Error::from).flatten();
        let (bytes, remaining_rows) =
            read.map_err(|error| RestoreError::Unchanged(error.to_string()))?;
        if bytes.is_empty() {
            return Ok(offset);
        }
        let next_offset = offset + bytes.len() as u64;
        propose_with_retries(
            cluster,
            options,
            Command::Backup(BackupCommand::Part { id, offset, bytes }),
        )
        .await?;
        offset = next_offset;
        rows = remaining_rows;
    }
}

/// Proposes one command of a restore, and retries it while the failure may be temporary.
///
/// Retrying is safe even if an earlier attempt was applied: once a restore has finished, the
/// servers accept its repeated commands without an effect.
async fn propose_with_retries(
    cluster: &dyn Cluster,
    options: &Write,
    command: Command,
) -> Result<(), RestoreError> {
    use ClusterError::{LeadershipLost, NoLeader, Overloaded, RateLimited};
    let began = Instant::now();
    loop {
        // Each arm either returns, or yields the reason for another attempt.
        let retry_reason = match cluster.propose(command.clone(), options.clone()).await {
            // The servers' announcement that they support a data format can lag a little behind an
            // upgrade.
            Ok(Outcome::Refused(refusal @ Refusal::Level { .. }))
                if began.elapsed() < LEVEL_TIME_MAX =>
            {
                refusal.to_string()
            }
            Ok(Outcome::Refused(refusal @ Refusal::ResultUnknown)) => refusal.to_string(),
            Ok(Outcome::Refused(refusal)) => return Err(final_refusal(refusal)),
            Ok(_) => return Ok(()),
            Err(error @ (NoLeader | LeadershipLost | Overloaded | RateLimited)) => {
                error.to_string()
            }
            Err(ClusterError::UnknownRequest) => {
                return Err(RestoreError::Unchanged(OLDER_SERVER.to_owned()));
            }
            Err(error) => return Err(RestoreError::Unknown(error.to_string())),
        };
        if began.elapsed() >= RETRY_TIME_MAX {
            return Err(RestoreError::Unknown(retry_reason));
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Converts a refusal that is not retried into the error of the restore.
fn final_refusal(refusal: Refusal) -> RestoreError {
    match refusal {
        Refusal::Level { .. } => RestoreError::Unchanged(OLDER_SERVER.to_owned()),
        Refusal::Restore(reason) if RestoreRefusal::decode(&reason) == RestoreRefusal::Rejected => {
            RestoreError::Refused(reason)
        }
        refusal => RestoreError::Unchanged(refusal.to_string()),
    }
}
