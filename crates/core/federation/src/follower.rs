//! Replicates one *scope* (ACLs, configuration entries or a key prefix) from another datacenter,
//! the *source*. `Follower::step` does no I/O: it returns an action, and gets the result in the
//! next call. The Raft state holds a `Stream` for each scope, whose *cursor* says how far the
//! source's log has been copied. A *lineage* records which writes a datacenter has seen.
//!
//! Every server runs a `Follower` for each scope, to report the status. The leader cycles through
//! `ask`, `use_changes` and `after_store`. The others only ask for the source's position, and wait
//! for the cursor to reach it. `succeed` marks the scope as up to date, and `fail` starts over.
//! Names with *earlier* belong to a fallback for rolling upgrades. It reads all rows, stores the
//! differences, and compares again until none is left.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_state::acl::{AclKind, Resource};
use tribune_state::history::{HistoryCommand, Limits};
use tribune_state::replication::{
    CopyDetail, CopyQuery, CopyScope, EpochIndex, PartEnd, RowChange, RowId, SourceChanges, Stream,
};
use tribune_state::{Caller, Command, Index, Permissions, kv};

use crate::differences::{abbreviated_list, may_name};
use crate::parts::Parts;
use crate::plan::CopyPlan;
use crate::status::{allows, allows_in};
use crate::{EarlierRows, FederationStatus, ServerContext, logins, rolling_upgrade};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a Raft follower waits for its leader to store pending changes from another datacenter.
///
/// Normally only the leader replicates those changes, and the followers monitor its progress. If
/// the leader stores nothing for this long, a follower considers it stuck, and normally fetches and
/// submits the changes itself. If replication is not set up yet, or uses the protocol of older
/// versions, the follower reports `CopyError::LeaderIdle` instead.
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
    /// A request has failed: either a read from the datacenter that we replicate from, or a write
    /// of the replicated rows in this datacenter.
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
    /// There is no result to report, and `Follower::step` should just choose the next action. Pass
    /// this in the first call, and after a pause. Also pass it after cancelling an action because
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
    /// The server has asked the primary datacenter to delete the tokens that were revoked in this
    /// datacenter (`FollowStep::Revoke`). The primary's reply is not needed. If the primary has
    /// deleted the tokens, we will see that when we next replicate its changes.
    RevocationsSent,
    Failed(CopyError),
}

/// The next action that the server must perform to replicate from another datacenter.
#[derive(Debug)]
pub enum FollowStep {
    /// Send the query to the datacenter that is being replicated, using the replication token. If
    /// an index is given, make it a blocking query that waits for a higher index.
    Ask(CopyQuery, Option<Index>),
    /// Fetch the complete set of replicated rows from the other datacenter, using queries that
    /// older versions of Tribune understand. If the `bool` is true, use a blocking query that waits
    /// for those rows to change.
    AskEarlier(bool),
    /// The primary datacenter has rejected our replication token. Fetch its `FederationStatus`,
    /// which lists recently deleted tokens, to find out whether the token was revoked.
    AskStatus,
    /// Write the commands in this datacenter, in order, and stop at the first one that fails.
    Store(Vec<Command>),
    /// Ask the primary datacenter to delete global tokens that were revoked in this datacenter, so
    /// that they stop working everywhere. Send all of these commands at once, using the replication
    /// token, and wait at most [`logins::REVOCATION_WAIT_MAX`] for their outcomes.
    Revoke(Vec<Command>),
    Pause(Duration),
}

/// The phases of a loop that a secondary datacenter runs while it needs the primary to delete
/// tokens.
///
/// A secondary can revoke a global token, for example by deleting the auth method that issued the
/// token. It must then get the primary to delete the token too. Until that succeeds, the secondary
/// sends the deletions, replicates the primary's changes, pauses, and starts again. So replication
/// continues even if the deletions keep failing.
#[derive(Clone, Copy)]
enum RevocationTurn {
    /// Ask the primary to delete the tokens.
    Send,
    /// Fetch the primary's changes.
    Read,
    /// Wait, to avoid a busy loop.
    Pause,
}

impl RevocationTurn {
    /// Returns the next phase of the loop that sends token deletions to the primary datacenter,
    /// fetches its changes, and pauses. `input` is the result of the previous action.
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
    /// The position in the source datacenter's log up to which we must store changes to count as up
    /// to date. It is set when the source reports changes, and cleared when replication catches up
    /// or fails.
    target_position: Option<EpochIndex>,
    /// Set on a Raft follower that has learned of new changes in the source datacenter. Only the
    /// Raft leader can store those changes, and this timer lets the follower notice if the leader
    /// is stuck. It is cleared once this datacenter has caught up with the source.
    leader_wait: Option<LeaderWait>,
    /// The progress of replicating by fetching and comparing all rows, which is necessary while a
    /// server runs an older version of Tribune. `None` during normal replication.
    earlier: Option<EarlierRound>,
}

/// Times how long the Raft leader takes to store the source datacenter's pending changes, so that a
/// Raft follower notices a leader that is stuck.
#[derive(Clone, Copy, Debug)]
struct LeaderWait {
    since: Duration,
    /// The index of the last change to the replicated rows, as of `since`, when this server began
    /// to wait for the Raft leader to store more. If the rows change again, the leader is making
    /// progress, and does not count as stuck.
    revision: Index,
}

/// The state of replication while a server in either datacenter runs an older version of Tribune.
///
/// Older versions keep no history of writes, so we cannot ask for just the changes. Instead,
/// replication proceeds in rounds, each of which fetches all rows, compares them with ours, and
/// stores the differences.
#[derive(Debug)]
enum EarlierRound {
    /// The local rows matched those last read from the source datacenter, and have not changed
    /// since.
    Equal,
    /// It is not known whether the local rows match the source datacenter, for example because they
    /// have changed since the last comparison. The next step is to fetch all of the source's rows
    /// and compare them with ours.
    Due,
    /// The Raft leader is writing changes to make the local rows match these rows of the source
    /// datacenter. They are compared again after the write, to find any remaining differences.
    Storing(EarlierRows),
}

/// The facts about this server that determine the next replication action. If one of them changes,
/// the action must be chosen again.
#[derive(Debug, PartialEq, Eq)]
struct StepInputs {
    /// The index of the last change to the replicated rows in this datacenter.
    revision: Index,
    is_leader: bool,
    /// True once this cluster records which writes it has seen, whether they were made here or in
    /// another datacenter. Replication uses that history to detect conflicts. The recording starts
    /// when all servers run a version of Tribune that supports it.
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

    /// Returns true if the action that `step` last returned, such as a blocking query, must be
    /// cancelled as soon as `is_outdated` returns true.
    ///
    /// This is the case while our status says that replication is up to date, because we then wait
    /// in a long blocking query. Restoring a snapshot here could roll back the replicated rows, and
    /// the status would stay wrong until that query timed out. While replication is behind, queries
    /// do not block, so they need no cancelling.
    pub fn is_interruptible(&self) -> bool {
        self.status.behind_since.is_none()
    }

    /// Returns true if a fact from which `step` chose its last action has changed, such as the
    /// replication token or the Raft leadership.
    ///
    /// The caller must then end a `FollowStep::Pause` early, and call `step` again. It must cancel
    /// any other action, such as a query, only if `is_interruptible` also returns true.
    pub fn is_outdated(&self, context: ServerContext<'_>) -> bool {
        self.last_inputs.as_ref() != Some(&self.step_inputs(context))
    }

    /// Takes the result of the previous action, and returns the next action.
    pub fn step(&mut self, context: ServerContext<'_>, input: FollowInput) -> FollowStep {
        if self.is_outdated(context) && matches!(self.earlier, Some(EarlierRound::Equal)) {
            self.earlier = Some(EarlierRound::Due);
        }
        self.last_inputs = Some(self.step_inputs(context));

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
                // `Access` and `Policies` are both ACL data. Only `Access` includes the global
                // tokens.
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

        self.update_status(context, stream.cursor);
        Ok(self.query_source(context, stream))
    }

    /// Marks replication as up to date or as behind, if the stored `cursor` shows that.
    fn update_status(&mut self, context: ServerContext<'_>, cursor: Option<EpochIndex>) {
        match cursor {
            Some(cursor) if self.has_reached_target(cursor) => self.succeed(context, cursor.index),
            // No position in the source datacenter's log is stored, so all rows have yet to be
            // fetched: mark replication as behind. Skip that while we use the protocol of older
            // versions of Tribune (`self.earlier`), which stores no position even when it is up to
            // date.
            None if self.earlier.is_none() => {
                self.status.behind_since.get_or_insert(context.now);
            }
            _ => {}
        }
    }

    /// Returns the action that asks the source datacenter what has changed since the cursor.
    fn query_source(&mut self, context: ServerContext<'_>, stream: &Stream) -> FollowStep {
        // Normally the Raft leader stores the replicated rows, and a Raft follower needs only the
        // source's log position, to report the status. If the leader seems stuck, the follower
        // fetches and submits the rows itself.
        //
        // A server that fetches rows asks for the changes since the cursor. It asks for all rows if
        // there is no cursor, or if the source has no past writes in common with us (`is_foreign`).
        let detail = if !context.is_leader && !self.is_leader_idle(context) {
            CopyDetail::Position
        } else if stream.cursor.is_some() && !stream.is_foreign {
            CopyDetail::Changes
        } else {
            CopyDetail::All
        };
        self.queried_cursor = stream.cursor;
        // Use a blocking query only if replication is up to date. While the status says that
        // replication is behind, it takes a response from the source datacenter to clear that
        // status, so do not wait for a new change there.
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
        FollowStep::Ask(query, wait_index)
    }

    /// Fails if replication needs a token, and this server has none.
    fn require_token(&self, context: ServerContext<'_>) -> Result<(), CopyError> {
        let comes_from_primary = !matches!(self.scope, CopyScope::Keys(_));
        // A former primary may have no replication token configured, so it borrows one that the new
        // primary has named in its claim, the announcement of its promotion. That token may since
        // have been deleted.
        let has_borrowed_token =
            context.was_primary() && context.claim().is_some_and(|claim| claim.token.is_some());
        if comes_from_primary && has_borrowed_token && context.token().is_anonymous() {
            return Err(CopyError::NoBorrowedToken);
        }
        let is_acl_data = self.scope == CopyScope::Access;
        if is_acl_data && context.token().is_anonymous() {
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
            self.set_target_for_leader(position);
            self.start_leader_wait(context);
            return Ok(FollowStep::Pause(RETRY_PAUSE));
        }

        self.target_position = Some(position);
        let plan = CopyPlan::new(context, &self.scope, &self.status.source, answer)?;
        let commands = store_commands(context, &self.scope, plan, answer);
        Ok(FollowStep::Store(commands))
    }

    /// Called on a Raft follower when the source datacenter reports changes. Remembers the source's
    /// log `position`, so that this server reports replication as up to date once the Raft leader
    /// has stored the changes that far.
    ///
    /// An existing target is kept, because under constant writes the leader might never reach one
    /// that keeps moving. It is replaced only after an election or a restore in the source (a new
    /// `epoch`), which may have dropped the old position.
    fn set_target_for_leader(&mut self, position: EpochIndex) {
        let has_comparable_target = self
            .target_position
            .is_some_and(|target| target.epoch == position.epoch);
        if !has_comparable_target {
            self.target_position = Some(position);
        }
    }

    /// Returns the next action after this server has stored replicated changes, which is normally
    /// to query the source datacenter again.
    ///
    /// While a server runs an older version of Tribune, we replicate by comparing all of the
    /// source's rows with ours. One batch of writes may not cover every difference, so in that case
    /// the rows are compared again first.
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

    /// Falls back on the replication protocol of older versions of Tribune, which fetches all rows.
    ///
    /// That protocol stores rows with ordinary write commands. So this fails once rows have been
    /// replicated with the current protocol, which makes them read-only here.
    fn ask_earlier(&mut self, context: ServerContext<'_>) -> Result<FollowStep, CopyError> {
        let is_read_only = context.view.copies().guarded(&self.scope).is_some();
        if is_read_only {
            return Err(CopyError::NoLineage);
        }
        let round = self.earlier.get_or_insert(EarlierRound::Due);
        let wait_for_change = matches!(round, EarlierRound::Equal);
        Ok(FollowStep::AskEarlier(wait_for_change))
    }

    /// Handles all of the source datacenter's `rows`, fetched with the protocol of older versions
    /// of Tribune. If the local rows differ, the Raft leader updates them, and a Raft follower
    /// waits for it.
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
        self.start_leader_wait(context);
        if self.is_leader_idle(context) {
            Err(CopyError::LeaderIdle)
        } else {
            Ok(FollowStep::Pause(RETRY_PAUSE))
        }
    }

    /// Starts to time the Raft leader, which counts as stuck if it stores no replicated changes for
    /// `LEADER_WAIT_MAX`. A running timer restarts only if the replicated rows have changed since
    /// it began.
    fn start_leader_wait(&mut self, context: ServerContext<'_>) {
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

    /// The primary datacenter rejects our replication token `id`. Returns true if the token counts
    /// as revoked, and false if the primary seems to have merely lost it, for example by restoring
    /// an old snapshot.
    ///
    /// `source_status` lists the writes that the primary has applied. If they include the creation
    /// of the token, the primary must have deleted the token afterwards.
    fn is_revoked_at_source(
        &self,
        context: ServerContext<'_>,
        source_status: &FederationStatus,
        id: &RowId,
    ) -> bool {
        // The primary's list of recently deleted tokens is direct evidence, so it comes first. The
        // tests below only infer a revocation from its history of writes, and can miss one after a
        // restore.
        if source_status.has_revoked(id) {
            return true;
        }
        // The primary rejects our replication token. Either it has revoked the token, or it has
        // lost the token by restoring a snapshot from before the token's creation. To tell which,
        // we need a record of the write that created the token. Older versions of Tribune
        // replicated tokens without that record. For such a token, assume a revocation, so that we
        // delete the token here too. That is safer than keeping a revoked token valid.
        let was_copied_without_lineage =
            !context.view.copies().has_learned(&self.scope) && !context.was_primary();
        if was_copied_without_lineage {
            return true;
        }
        let token = context.view.copied_row(id);
        token.is_some_and(|token| source_status.lineage.knows(id, token.version.created))
    }

    /// Returns the row id of our replication token. If the primary datacenter denies our
    /// replication queries, it may have revoked that token, and we then use the id to delete the
    /// token here too.
    ///
    /// Returns `None` if the token is local or lacks `acl:read`. The primary always denies queries
    /// with such a token, so a denial is no sign of a revocation.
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
        // Replication is up to date at the moment. But if our replication token may not read the
        // secrets of tokens, replication will fail as soon as a token is written in the primary
        // datacenter. Report that error in advance.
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

/// Returns the next replication action, which is normally to send `query` to the source datacenter.
///
/// If this datacenter has revoked tokens that the primary has yet to delete, the Raft leader
/// instead cycles through three actions: ask the primary to delete the tokens, send `query`, and
/// pause. `turn` says which one is next. This way, replication continues even if the deletions keep
/// failing.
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
        // Fetch the primary's changes without blocking. We are also waiting for the primary to
        // delete tokens that were revoked here, and a blocking query would delay our next request
        // to delete them.
        RevocationTurn::Read => FollowStep::Ask(query, None),
        RevocationTurn::Pause => FollowStep::Pause(RETRY_PAUSE),
    }
}

/// Returns true if token replication is enabled, but the replication token lacks `acl:write`, which
/// it needs to read the secrets of other tokens. Replication then fails as soon as a token is
/// written in the primary datacenter.
fn cannot_read_secrets(context: ServerContext<'_>) -> bool {
    let row = context.view.acl().token(&context.token().expose().into());
    let replicates_tokens = !context.lacks_tokens();
    replicates_tokens
        && row
            .is_some_and(|row| !allows_in(context, context.primary(), row, Resource::Acl.write("")))
}

/// Returns the Raft commands that store the replicated changes in `plan`.
///
/// If the source datacenter has turned off or purged the KV history of some keys, the commands do
/// that here too. Storing a change can add a value to the history. So the history is turned off
/// before the changes are stored, and purged only after them, which leaves no unwanted value
/// behind.
fn store_commands(
    context: ServerContext<'_>,
    scope: &CopyScope,
    plan: CopyPlan,
    answer: &SourceChanges,
) -> Vec<Command> {
    let seen_writes = context.view.copies().seen(scope);
    // `plan.learned` is `None` if the source shares no write history with us, because it has lost
    // its data or is an unrelated cluster.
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
