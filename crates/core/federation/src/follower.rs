//! Replicates one *scope* (ACLs, configuration entries or a key prefix) from another datacenter,
//! the *source*. `Follower::step` does no I/O: it returns an action, and gets the result in the
//! next call. The Raft state holds a `Stream` for each scope, whose *cursor* says how far the
//! source's log has been copied. A *lineage* records which writes a datacenter has seen.
//!
//! Every server runs a `Follower` for each scope, to report the status. Only the leader fetches
//! rows. The others only ask whether anything has changed, unless the leader fails to store it.
//!
//! Names with *earlier* belong to a fallback for rolling upgrades. It reads all rows, stores the
//! differences, and compares again until none is left.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_state::acl::{AclKind, Resource};
use tribune_state::copies::{
    CopyDetail, CopyQuery, CopyScope, EpochIndex, PartEnd, RowChange, RowId, SourceChanges, Stream,
};
use tribune_state::history::{HistoryCommand, Limits};
use tribune_state::{Caller, Command, Index, Permissions, kv};

use crate::differences::{abbreviated_list, may_name};
use crate::parts::Parts;
use crate::plan::CopyPlan;
use crate::status::{allows, allows_in};
use crate::{EarlierRows, FederationStatus, ServerContext, logins, rolling_upgrade};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a server waits for its Raft leader to store changes from another datacenter. After
/// that, the server fetches and submits the changes itself.
///
/// If only the leader can proceed, for example while replication is being set up, the server
/// reports `CopyError::LeaderIdle` instead.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(5);

/// Why replication from another datacenter (the source) is failing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopyError {
    #[error("acl.tokens.replication is not set")]
    NoToken,
    #[error(
        "it has copied with the new primary's replication token, which is gone: set \
         acl.tokens.replication"
    )]
    NoBorrowedToken,
    #[error("acl.tokens.replication needs acl:write to copy tokens")]
    HiddenSecrets,
    #[error("the source datacenter refuses acl.tokens.replication: {0}")]
    Denied(String),
    /// A read from the other datacenter has failed, or a write in this datacenter has.
    #[error("{0}")]
    Request(String),
    #[error(
        "copying has stopped, because datacenter {0} copies these keys from this one. Set the \
         same source for the prefix in kv_replication on all servers"
    )]
    Circle(String),
    #[error(
        "the source datacenter lacks {count} of the rows here, or has other versions: {names}. It \
         may have lost its data. Restore it, or write the rows there, or delete them here",
        count = .0.len(), names = abbreviated_list(.0.iter())
    )]
    OwnRows(BTreeSet<RowId>),
    #[error("the source datacenter runs an earlier version again, or has lost its data")]
    NoLineage,
    #[error("this datacenter's leader does not store the copies: see its settings and its log")]
    LeaderIdle,
}

impl CopyError {
    /// Returns true if replication has failed because of this server's replication token.
    /// Replication may still work on another server that has a different token.
    pub fn is_about_token(&self) -> bool {
        use CopyError::{Denied, HiddenSecrets, NoToken};
        matches!(self, NoToken | HiddenSecrets | Denied(_))
    }

    /// Returns the error message for a caller. The message lists rows by name only if the caller
    /// may read them.
    pub fn text(&self, permissions: Option<&Permissions>) -> String {
        match self {
            CopyError::OwnRows(ids)
                if !permissions.is_some_and(|permissions| may_name(permissions, ids.iter())) =>
            {
                format!(
                    "the source datacenter lacks {} of the rows here: see the log",
                    ids.len()
                )
            }
            error => error.to_string(),
        }
    }
}

/// The status of replicating one set of data from another datacenter, as one server sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyStatus {
    pub source: String,
    /// When replication fell behind, or `None` while it is up to date.
    pub behind_since: Option<Duration>,
    pub error: Option<CopyError>,
    /// The index that the source datacenter had when replication was last up to date.
    pub index: Index,
    /// When replication was last up to date, in milliseconds since 1970, or 0 if it never was.
    pub last_success_ms: u64,
    /// The most recent error, with its time in milliseconds since 1970.
    pub last_error: Option<(u64, CopyError)>,
}

/// The input to `Follower::step`, the state machine that replicates from another datacenter. It
/// reports the result of the action that the previous call asked for.
#[derive(Debug)]
pub enum FollowInput {
    /// No action has produced a result. This is the input for the first call to `Follower::step`,
    /// and after a pause. It is also the input after an action was cancelled because
    /// [`Follower::is_outdated`] returned true.
    Woken,
    /// The changes that the other datacenter has returned for a replication query
    /// (`FollowStep::Ask`). This is `None` if it runs an older version of Tribune that cannot
    /// answer the query.
    Changes(Option<Box<SourceChanges>>),
    /// All rows that are replicated from the other datacenter, read in a way that older versions of
    /// Tribune support. This is the result of `FollowStep::AskEarlier`.
    Earlier(EarlierRows),
    /// The source datacenter's response to `FollowStep::AskStatus`.
    FederationStatus(FederationStatus),
    /// The commands in a `FollowStep::Store` were submitted. The value is false if one of them was
    /// rejected because its precondition did not hold.
    Stored(bool),
    /// The primary datacenter has been asked to delete the tokens that were revoked here
    /// (`FollowStep::Revoke`). There is no result, because successful deletions come back through
    /// normal replication.
    RevocationsSent,
    Failed(CopyError),
}

/// The next action that the server must perform to replicate from another datacenter.
#[derive(Debug)]
pub enum FollowStep {
    /// Send the query to the datacenter that is being replicated, using the replication token. If
    /// an index is given, make it a blocking query that waits for a higher index.
    Ask(CopyQuery, Option<Index>),
    /// Read all rows to replicate from the other datacenter, using queries that older versions of
    /// Tribune understand. If the `bool` is true, block until the rows change there.
    AskEarlier(bool),
    /// The primary datacenter has rejected our replication token. Fetch its `FederationStatus`,
    /// which lists recently deleted tokens, to find out whether the token was revoked.
    AskStatus,
    /// Write the commands in this datacenter, in order, and stop at the first one that fails.
    Store(Vec<Command>),
    /// Send these token deletions to the primary datacenter, all at once and with the replication
    /// token. Wait at most [`logins::REVOCATION_WAIT_MAX`] for their outcomes.
    Revoke(Vec<Command>),
    Pause(Duration),
}

/// When a secondary datacenter revokes a global token, it must get the primary to delete the token
/// too. Until that succeeds, it repeats three phases: send the deletions, replicate the primary's
/// changes, and pause. Taking turns keeps a failing deletion from blocking replication.
#[derive(Clone, Copy)]
enum RevocationTurn {
    Send,
    Read,
    Pause,
}

impl RevocationTurn {
    /// Returns the phase that follows the one whose result is `input`. The order is `Send`, `Read`,
    /// `Pause`, and then `Send` again.
    fn after(input: &FollowInput) -> RevocationTurn {
        match input {
            FollowInput::RevocationsSent => RevocationTurn::Read,
            FollowInput::Changes(_) => RevocationTurn::Pause,
            _ => RevocationTurn::Send,
        }
    }
}

/// The state machine that replicates one set of data (ACLs, configuration entries or a key prefix)
/// from another datacenter. It has nothing to do with a Raft follower.
#[derive(Debug)]
pub struct Follower {
    scope: CopyScope,
    status: CopyStatus,
    /// The values on which the last call to `step` based its decision, such as whether this server
    /// is the leader. `is_outdated` compares them with the current values.
    last_inputs: Option<StepInputs>,
    /// How far replication had got when the last query was sent to the source datacenter.
    queried_cursor: Option<EpochIndex>,
    /// The position in the source datacenter's log that replication must reach to count as up to
    /// date.
    target_position: Option<EpochIndex>,
    /// Set while this server waits for its Raft leader to store replicated changes.
    leader_wait: Option<LeaderWait>,
    /// The progress of replication while either datacenter still runs an older version of Tribune.
    /// Each round then fetches all rows and compares them with the local ones. This is `None`
    /// during normal replication.
    earlier: Option<EarlierRound>,
}

/// A server's wait for its Raft leader to store replicated changes.
#[derive(Clone, Copy, Debug)]
struct LeaderWait {
    since: Duration,
    /// The index of the last change to this datacenter's replicated rows, as of `since`. If that
    /// index moves, the Raft leader is making progress.
    revision: Index,
}

/// The progress of one round of replication during a rolling upgrade. Older versions of Tribune
/// record no write history, so each round reads and compares all rows.
#[derive(Debug)]
enum EarlierRound {
    /// The local rows matched those last read from the source datacenter, and have not changed
    /// since.
    Equal,
    /// The local rows may be out of date, so all rows must be read from the source datacenter
    /// again.
    Due,
    /// The Raft leader has read these rows from the other datacenter, and is storing the ones that
    /// differ here.
    Storing(EarlierRows),
}

/// The facts about this server that determine the next replication action. If one of them changes,
/// the action must be chosen again.
#[derive(Debug, PartialEq, Eq)]
struct StepInputs {
    /// The index of the last change to the replicated rows in this datacenter.
    revision: Index,
    is_leader: bool,
    /// True once this cluster tracks which writes it has made and replicated.
    tracks_writes: bool,
    /// The replication token.
    token: Caller,
}

impl Follower {
    pub fn new(scope: CopyScope, source: &str, now: Duration) -> Follower {
        let status = CopyStatus {
            source: source.to_owned(),
            behind_since: Some(now),
            error: None,
            index: Index(0),
            last_success_ms: 0,
            last_error: None,
        };
        Follower {
            scope,
            status,
            last_inputs: None,
            queried_cursor: None,
            target_position: None,
            leader_wait: None,
            earlier: None,
        }
    }

    pub fn status(&self) -> &CopyStatus {
        &self.status
    }

    /// Returns true if the caller must cancel the action from `step`, such as a blocking query, as
    /// soon as `is_outdated` returns true.
    ///
    /// This is the case while replication is reported as up to date. A snapshot restore can make
    /// that report wrong at any time, and the correction must not wait for a long blocking query.
    pub fn is_interruptible(&self) -> bool {
        self.status.behind_since.is_none()
    }

    /// Returns true if the action that `step` last returned is based on outdated facts, for example
    /// because this server has become the leader.
    ///
    /// If the action is a `FollowStep::Pause`, the caller must then end it early. Other actions
    /// must be cancelled only if `is_interruptible` returns true.
    pub fn is_outdated(&self, context: ServerContext<'_>) -> bool {
        self.last_inputs.as_ref() != Some(&self.step_inputs(context))
    }

    /// Takes the result of the previous action, and returns the next action.
    pub fn step(&mut self, context: ServerContext<'_>, input: FollowInput) -> FollowStep {
        if self.is_outdated(context) && matches!(self.earlier, Some(EarlierRound::Equal)) {
            self.earlier = Some(EarlierRound::Due);
        }
        self.last_inputs = Some(self.step_inputs(context));

        // While revoked tokens await deletion in the primary, a query may have to give way to
        // sending the deletions or to a pause. `input` shows which of the three came last.
        let turn = RevocationTurn::after(&input);
        let step = match input {
            FollowInput::Woken | FollowInput::RevocationsSent => self.ask(context),
            FollowInput::Stored(is_stored) => self.after_store(context, is_stored),
            FollowInput::Changes(Some(answer)) => self.use_changes(context, &answer),
            FollowInput::Changes(None) => self.ask_earlier(context),
            FollowInput::Earlier(rows) => self.use_earlier(context, rows),
            FollowInput::FederationStatus(source_status) => {
                Ok(self.use_status(context, &source_status))
            }
            FollowInput::Failed(error) => Err(error),
        };
        match step {
            Ok(FollowStep::Ask(query, wait)) => interleave_revocations(context, query, wait, turn),
            Ok(step) => step,
            Err(error) => self.fail(context, error),
        }
    }

    /// Returns the stored settings and progress for replicating `self.scope`. Returns `None` if
    /// there are none, or if they are for a different source datacenter than `self.status.source`.
    fn stream<'a>(&self, context: ServerContext<'a>) -> Option<&'a Stream> {
        let stream = context.view.copies().streams().get(&self.scope);
        stream.filter(|stream| stream.settings.source == self.status.source)
    }

    fn step_inputs(&self, context: ServerContext<'_>) -> StepInputs {
        let view = context.view;
        let is_leader = context.is_leader;
        let token = context.token();
        let revision = match self.stream(context) {
            Some(stream) => stream.revision,
            None => match &self.scope {
                CopyScope::Access | CopyScope::Policies => view.acl().index(),
                CopyScope::Entries => view.entries().indexes.all,
                CopyScope::Keys(prefix) => kv::list_index(view.kv(), prefix),
            },
        };
        StepInputs {
            revision,
            is_leader,
            tracks_writes: view.copies().has_begun(),
            token,
        }
    }

    /// Updates the replication status, and returns the next query to send to the source datacenter.
    fn ask(&mut self, context: ServerContext<'_>) -> Result<FollowStep, CopyError> {
        self.require_token(context)?;
        let tracks_writes = context.view.copies().has_begun();
        if !tracks_writes {
            return self.ask_earlier(context);
        }
        // If the Raft state has no record of this replication yet, the leader is about to create
        // one.
        let Some(stream) = self.stream(context) else {
            return self.await_leader(context);
        };

        if let Some(cursor) = stream.cursor
            && self.has_reached_target(cursor)
        {
            self.succeed(context, cursor.index);
        } else if stream.cursor.is_none() && self.earlier.is_none() {
            self.status.behind_since.get_or_insert(context.now);
        }

        // Changes alone suffice only if the copy has a cursor, and has past writes in common with
        // the source (it is not foreign).
        let detail = if !context.is_leader && !self.is_leader_idle(context) {
            CopyDetail::Position
        } else if stream.cursor.is_some() && !stream.is_foreign {
            CopyDetail::Changes
        } else {
            CopyDetail::All
        };
        self.queried_cursor = stream.cursor;
        // Use a blocking query only if replication is up to date. Otherwise the response is needed
        // at once.
        let wait_index = if self.status.behind_since.is_none() {
            stream.cursor.map(|cursor| cursor.index)
        } else {
            None
        };
        let query = CopyQuery {
            scope: self.scope.clone(),
            after: stream.cursor,
            detail,
        };
        Ok(FollowStep::Ask(query, wait_index))
    }

    /// Fails if replication needs a token, and this server has none.
    fn require_token(&self, context: ServerContext<'_>) -> Result<(), CopyError> {
        // A former primary datacenter may have no replication token of its own, and borrow the new
        // primary's. Return a specific error if the borrowed token has been deleted.
        let has_borrowed_token =
            context.was_primary() && context.claim().is_some_and(|claim| claim.token.is_some());
        if has_borrowed_token
            && context.token().is_anonymous()
            && !matches!(self.scope, CopyScope::Keys(_))
        {
            return Err(CopyError::NoBorrowedToken);
        }
        if self.scope == CopyScope::Access && context.token().is_anonymous() {
            return Err(CopyError::NoToken);
        }
        Ok(())
    }

    fn has_reached_target(&self, cursor: EpochIndex) -> bool {
        self.target_position
            .is_some_and(|target| target.epoch == cursor.epoch && target.index <= cursor.index)
    }

    /// Handles the source datacenter's list of changes, and returns the action that stores them.
    fn use_changes(
        &mut self,
        context: ServerContext<'_>,
        answer: &SourceChanges,
    ) -> Result<FollowStep, CopyError> {
        self.earlier = None;
        let Some(stream) = self.stream(context) else {
            return self.ask(context);
        };
        // Discard the response if replication has moved to another position since the query was
        // sent.
        if stream.cursor != self.queried_cursor {
            return self.ask(context);
        }
        let source_copies_from_here = answer
            .head
            .upstream
            .iter()
            .any(|name| name == context.name());
        if matches!(self.scope, CopyScope::Keys(_)) && source_copies_from_here {
            return Err(CopyError::Circle(self.status.source.clone()));
        }
        if !answer.has_news
            && let Some(cursor) = stream.cursor
        {
            self.succeed(context, cursor.index);
            return self.ask(context);
        }

        self.status.behind_since.get_or_insert(context.now);
        let position = answer.head.position;
        if answer.is_only_position {
            // The leader fetches the rows. Keep the first target while waiting for it: if the
            // target moved with every answer, a busy source would never count as reached.
            let has_comparable_target = self
                .target_position
                .is_some_and(|target| target.epoch == position.epoch);
            if !has_comparable_target {
                self.target_position = Some(position);
            }
            self.note_wait(context);
            return Ok(FollowStep::Pause(RETRY_PAUSE));
        }

        self.target_position = Some(position);
        let plan = CopyPlan::new(context, &self.scope, &self.status.source, answer)?;
        let commands = store_commands(context, &self.scope, plan, answer);
        Ok(FollowStep::Store(commands))
    }

    /// Returns the action that follows a write. During a rolling upgrade, one write may store only
    /// some of the differences, so the rows that were read are compared again.
    fn after_store(
        &mut self,
        context: ServerContext<'_>,
        is_stored: bool,
    ) -> Result<FollowStep, CopyError> {
        if let Some(round) = &mut self.earlier {
            let finished_round = std::mem::replace(round, EarlierRound::Due);
            if is_stored && let EarlierRound::Storing(rows) = finished_round {
                return self.use_earlier(context, rows);
            }
        }
        self.ask(context)
    }

    /// Returns the action that reads all rows from the other datacenter, using queries that older
    /// versions of Tribune understand.
    ///
    /// The rows are later stored with ordinary writes. So this fails if normal replication has
    /// already made the local rows read-only.
    fn ask_earlier(&mut self, context: ServerContext<'_>) -> Result<FollowStep, CopyError> {
        let is_read_only = context.view.copies().guarded(&self.scope).is_some();
        if is_read_only {
            return Err(CopyError::NoLineage);
        }
        let round = self.earlier.get_or_insert(EarlierRound::Due);
        let wait_for_change = matches!(round, EarlierRound::Equal);
        Ok(FollowStep::AskEarlier(wait_for_change))
    }

    /// Compares `rows`, a full listing from the other datacenter, with the local rows. If they
    /// differ, the Raft leader stores the differences, while other servers wait for it.
    fn use_earlier(
        &mut self,
        context: ServerContext<'_>,
        rows: EarlierRows,
    ) -> Result<FollowStep, CopyError> {
        self.earlier = Some(EarlierRound::Due);
        let commands = rolling_upgrade::plan(context, &self.scope, &self.status.source, &rows)?;
        if commands.is_empty() {
            self.succeed(context, rows.index);
            self.earlier = Some(EarlierRound::Equal);
            return self.ask(context);
        }
        self.status.behind_since.get_or_insert(context.now);
        if !context.is_leader {
            return self.await_leader(context);
        }
        self.earlier = Some(EarlierRound::Storing(rows));
        Ok(FollowStep::Store(commands))
    }

    fn await_leader(&mut self, context: ServerContext<'_>) -> Result<FollowStep, CopyError> {
        self.status.behind_since.get_or_insert(context.now);
        self.note_wait(context);
        if self.is_leader_idle(context) {
            Err(CopyError::LeaderIdle)
        } else {
            Ok(FollowStep::Pause(RETRY_PAUSE))
        }
    }

    /// Records when this server began to wait for the Raft leader to store replicated changes. The
    /// wait starts over whenever the replicated rows change, because the leader is then making
    /// progress.
    fn note_wait(&mut self, context: ServerContext<'_>) {
        let revision = self.step_inputs(context).revision;
        if self
            .leader_wait
            .is_none_or(|wait| wait.revision != revision)
        {
            self.leader_wait = Some(LeaderWait {
                since: context.now,
                revision,
            });
        }
    }

    fn is_leader_idle(&self, context: ServerContext<'_>) -> bool {
        self.leader_wait.is_some_and(|wait| {
            wait.revision == self.step_inputs(context).revision
                && context.now >= wait.since + LEADER_WAIT_MAX
        })
    }

    /// Decides what to do after the primary datacenter has rejected our replication token.
    ///
    /// If `source_status` shows that the primary has deleted the token, we delete our copy of it
    /// too. Replication cannot deliver that deletion, because it needs the token to work.
    fn use_status(
        &self,
        context: ServerContext<'_>,
        source_status: &FederationStatus,
    ) -> FollowStep {
        let Some(id) = self.replication_token_id(context) else {
            return FollowStep::Pause(RETRY_PAUSE);
        };
        if !self.is_revoked_at_source(context, source_status, &id) {
            return FollowStep::Pause(RETRY_PAUSE);
        }
        let mut parts = Parts::new(context, &self.scope);
        parts.add(vec![RowChange::Delete(id)], PartEnd::Apply);
        FollowStep::Store(parts.commands)
    }

    /// Returns true if the primary datacenter rejects the token `id` because it was revoked there.
    /// Returns false if the primary's write history shows that it has merely lost the token, for
    /// example in a restore.
    fn is_revoked_at_source(
        &self,
        context: ServerContext<'_>,
        source_status: &FederationStatus,
        id: &RowId,
    ) -> bool {
        // If the primary lists the token as recently deleted, that settles it. The last test below
        // would miss some deletions, because a restore can make the primary forget that it created
        // the token.
        if source_status.has_revoked(id) {
            return true;
        }
        // Older versions replicated without recording writes, so a lost token cannot be told from a
        // revoked one. Assume a revocation, which is the choice that removes access.
        let was_copied_without_lineage =
            !context.view.copies().has_learned(&self.scope) && !context.was_primary();
        if was_copied_without_lineage {
            return true;
        }
        let token = context.view.copied_row(id);
        token.is_some_and(|token| source_status.lineage.knows(id, token.version.created))
    }

    /// Returns the row id of our replication token, so that the token can be deleted here if the
    /// primary datacenter has revoked it.
    ///
    /// Returns `None` unless the token is global and has `acl:read`. The primary rejects other
    /// tokens even if they were never revoked.
    fn replication_token_id(&self, context: ServerContext<'_>) -> Option<RowId> {
        let row = context.view.acl().token(&context.token().expose().into())?;
        let is_copied = self.scope == CopyScope::Access && self.stream(context).is_some();
        let may_copy = row.is_global() && allows(context, row, Resource::Acl.read(""));
        if !is_copied || !may_copy {
            return None;
        }
        Some(RowId::acl(AclKind::Token, &row.id))
    }

    /// Records in the status that replication is up to date with the source's `index`.
    fn succeed(&mut self, context: ServerContext<'_>, index: Index) {
        self.target_position = None;
        self.leader_wait = None;
        let status = &mut self.status;
        status.behind_since = None;
        status.index = index;
        // The rows are current, but warn now if the next write of a token cannot be copied.
        let will_fail = self.scope == CopyScope::Access && cannot_read_secrets(context);
        status.error = will_fail.then_some(CopyError::HiddenSecrets);
        status.last_success_ms = context.wall_ms;
    }

    fn fail(&mut self, context: ServerContext<'_>, error: CopyError) -> FollowStep {
        let is_denied = matches!(error, CopyError::Denied(_));
        self.target_position = None;
        self.earlier = None;
        self.status.behind_since.get_or_insert(context.now);
        self.status.last_error = Some((context.wall_ms, error.clone()));
        self.status.error = Some(error);
        if is_denied && context.is_leader && self.replication_token_id(context).is_some() {
            FollowStep::AskStatus
        } else {
            FollowStep::Pause(RETRY_PAUSE)
        }
    }
}

/// Returns the next replication action, which is normally to send `query`.
///
/// If tokens were revoked here and the primary datacenter still has them, the leader instead
/// rotates through three actions: ask the primary to delete them, send `query`, and pause. `turn`
/// says which one is due.
fn interleave_revocations(
    context: ServerContext<'_>,
    query: CopyQuery,
    wait: Option<Index>,
    turn: RevocationTurn,
) -> FollowStep {
    if query.scope != CopyScope::Access || !context.is_leader {
        return FollowStep::Ask(query, wait);
    }
    let revocations = logins::revocations(context);
    if revocations.is_empty() {
        return FollowStep::Ask(query, wait);
    }
    match turn {
        RevocationTurn::Send => FollowStep::Revoke(revocations),
        // Do not use a blocking query. It would delay the next attempt to delete the revoked tokens
        // in the primary datacenter.
        RevocationTurn::Read => FollowStep::Ask(query, None),
        RevocationTurn::Pause => FollowStep::Pause(RETRY_PAUSE),
    }
}

/// Returns true if all tokens are replicated, but the replication token may not read their secrets.
/// Replication then fails as soon as a token is written in the primary datacenter.
fn cannot_read_secrets(context: ServerContext<'_>) -> bool {
    let row = context.view.acl().token(&context.token().expose().into());
    !context.lacks_tokens()
        && row
            .is_some_and(|row| !allows_in(context, context.primary(), row, Resource::Acl.write("")))
}

/// Returns the Raft commands that store the replicated changes in `plan`.
///
/// If the source datacenter has turned off or purged the KV history of some keys, the commands do
/// that here too. History is turned off before the changes are stored, and purged afterwards.
fn store_commands(
    context: ServerContext<'_>,
    scope: &CopyScope,
    plan: CopyPlan,
    answer: &SourceChanges,
) -> Vec<Command> {
    let seen_writes = context.view.copies().seen(scope);
    // `learned` is `None` if the source has lost its data, or is another cluster.
    let is_source_related = plan.learned.is_some();
    let mut parts = Parts::new(context, scope);
    let mut purges = Vec::new();
    if is_source_related {
        for (target, write) in &answer.purges {
            if !seen_writes.knows(&RowId::Key(target.key.clone()), *write) {
                purges.push(Command::History(HistoryCommand::Purge(target.clone())));
            }
        }

        let no_history = Limits {
            changes: 0,
            ..Limits::default()
        };
        for prefix in &answer.history_off {
            if !context.view.is_history_off(&prefix.0) {
                let turn_off = HistoryCommand::Limit(prefix.clone(), Some(no_history));
                parts.commands.push(Command::History(turn_off));
            }
        }
    }

    let (mut changes, progress) = plan.finish(&answer.head);
    if !purges.is_empty() {
        parts.add(std::mem::take(&mut changes), PartEnd::Apply);
        parts.commands.extend(purges);
    }
    parts.add(changes, PartEnd::Finish(progress));
    parts.commands
}
