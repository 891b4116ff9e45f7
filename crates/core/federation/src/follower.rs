//! Keeps one scope of copied rows equal to its source, and tracks whether the copy is current.
//!
//! Every server runs a `Follower` for each scope, so that every server can report the status. Only
//! the leader fetches rows. The other servers only ask whether anything has changed, unless the
//! leader fails to store the changes.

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
/// If the leader stores no pending changes for this long, another server stores them instead, or
/// reports that the leader is idle.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(5);

/// Why a copy does not follow its source.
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
    /// The source cannot be read, or this datacenter cannot write.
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
    /// Returns true if the replication token is the problem. Another server may then succeed,
    /// because it may have a different token.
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

/// The status of a copy, as one server sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyStatus {
    pub source: String,
    /// When the copy fell behind, or `None` while it has everything that the source has sent.
    pub behind_since: Option<Duration>,
    pub error: Option<CopyError>,
    /// The source's index when the copy was last current.
    pub index: Index,
    /// When the copy was last current, in milliseconds since 1970, or 0 if it never was.
    pub last_success_ms: u64,
    pub last_error: Option<(u64, CopyError)>,
}

/// The result of the previous `FollowStep`, which the driver passes back to the follower.
#[derive(Debug)]
pub enum FollowInput {
    /// The follower is new, its pause is over, or its step was interrupted because
    /// [`Follower::is_outdated`] returned true.
    Woken,
    /// The source's answer to `FollowStep::Ask`, or `None` if the source records no lineage.
    Changes(Option<Box<SourceChanges>>),
    Earlier(EarlierRows),
    FederationStatus(FederationStatus),
    /// The result of `FollowStep::Store`: false if the precondition of a command did not hold.
    Stored(bool),
    /// The token deletions were sent to the source. Only the source's next changes show whether it
    /// has carried them out.
    RevocationsSent,
    Failed(CopyError),
}

/// What the driver of a `Follower` must do next.
#[derive(Debug)]
pub enum FollowStep {
    /// Send the query to the source with the replication token. If an index is given, block until
    /// the source's index is higher.
    Ask(CopyQuery, Option<Index>),
    /// Read all rows with the queries that earlier versions of Tribune understand. If the flag is
    /// true, wait for a change first.
    AskEarlier(bool),
    AskStatus,
    /// Write the commands in this datacenter, in order, and stop at the first one that fails.
    Store(Vec<Command>),
    /// Send these token deletions to the source, all at once and with the replication token. Wait
    /// at most [`logins::REVOCATION_WAIT_MAX`] for their outcomes.
    Revoke(Vec<Command>),
    Pause(Duration),
}

/// While revocations are pending, a follower cycles through three turns: it sends the deletions,
/// reads changes, and pauses. Copying thus continues even if the source refuses the deletions.
#[derive(Clone, Copy)]
enum RevocationTurn {
    Send,
    Read,
    Pause,
}

impl RevocationTurn {
    /// Returns the turn that comes after the follower has received `input`.
    fn after(input: &FollowInput) -> RevocationTurn {
        match input {
            FollowInput::RevocationsSent => RevocationTurn::Read,
            FollowInput::Changes(_) => RevocationTurn::Pause,
            _ => RevocationTurn::Send,
        }
    }
}

/// The state machine that copies one scope from its source datacenter.
#[derive(Debug)]
pub struct Follower {
    scope: CopyScope,
    status: CopyStatus,
    /// The state on which the current step is based. The step is outdated once that state changes.
    basis: Option<StepInputs>,
    /// The stream's cursor at the time of the last query to the source.
    queried_cursor: Option<EpochIndex>,
    /// The position in the source that the stream must reach for the copy to be current.
    target_position: Option<EpochIndex>,
    /// When this server began to wait for the leader to store changes, and the local revision at
    /// that time.
    idle_since: Option<(Duration, Index)>,
    /// The progress of copying without lineage, or `None` if the follower is not doing that.
    earlier: Option<EarlierRound>,
}

/// The progress of one round of copying without lineage, as needed during a rolling upgrade.
#[derive(Debug)]
enum EarlierRound {
    /// The copy matched the rows that were last read from the source, and has not changed since.
    Equal,
    /// All rows must be read again.
    Due,
    /// The leader is storing the changes that make the copy equal to these rows.
    Storing(EarlierRows),
}

/// The local state that a follower's step depends on.
#[derive(Debug, PartialEq, Eq)]
struct StepInputs {
    revision: Index,
    is_leader: bool,
    has_begun: bool,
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
            basis: None,
            queried_cursor: None,
            target_position: None,
            idle_since: None,
            earlier: None,
        }
    }

    pub fn status(&self) -> &CopyStatus {
        &self.status
    }

    /// Returns true if the driver must interrupt the current step once the follower is outdated.
    /// A restore can replace the rows at any time, so a long step must not preserve a status which
    /// says that the rows are current.
    pub fn is_interruptible(&self) -> bool {
        self.status.behind_since.is_none()
    }

    /// Returns true if the local state has changed since the last step. The driver must then end a
    /// pause or an interruptible step.
    pub fn is_outdated(&self, context: ServerContext<'_>) -> bool {
        self.basis.as_ref() != Some(&self.basis(context))
    }

    pub fn step(&mut self, context: ServerContext<'_>, input: FollowInput) -> FollowStep {
        if self.is_outdated(context) && matches!(self.earlier, Some(EarlierRound::Equal)) {
            self.earlier = Some(EarlierRound::Due);
        }
        self.basis = Some(self.basis(context));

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

    fn stream<'a>(&self, context: ServerContext<'a>) -> Option<&'a Stream> {
        let stream = context.view.copies().streams().get(&self.scope);
        stream.filter(|stream| stream.settings.source == self.status.source)
    }

    fn basis(&self, context: ServerContext<'_>) -> StepInputs {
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
            has_begun: view.copies().has_begun(),
            token,
        }
    }

    /// Updates the status, and returns the next query for the source.
    fn ask(&mut self, context: ServerContext<'_>) -> Result<FollowStep, CopyError> {
        // A former primary copies with the token that the promotion specifies.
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
        if !context.view.copies().has_begun() {
            return self.ask_earlier(context);
        }
        // If the stream is missing, the leader is about to add it.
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

        let detail = if !context.is_leader && !self.is_leader_idle(context) {
            CopyDetail::Position
        } else if stream.cursor.is_some() && !stream.is_foreign {
            CopyDetail::Changes
        } else {
            CopyDetail::All
        };
        self.queried_cursor = stream.cursor;
        // Only a copy that is current waits for the source's next change.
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

    fn has_reached_target(&self, cursor: EpochIndex) -> bool {
        self.target_position
            .is_some_and(|target| target.epoch == cursor.epoch && target.index <= cursor.index)
    }

    fn use_changes(
        &mut self,
        context: ServerContext<'_>,
        answer: &SourceChanges,
    ) -> Result<FollowStep, CopyError> {
        self.earlier = None;
        let Some(stream) = self.stream(context) else {
            return self.ask(context);
        };
        // The answer is useless if the cursor has moved since the query was sent.
        if stream.cursor != self.queried_cursor {
            return self.ask(context);
        }
        if matches!(self.scope, CopyScope::Keys(_))
            && answer
                .head
                .upstream
                .iter()
                .any(|name| name == context.name())
        {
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
        if self
            .target_position
            .is_none_or(|target| target.epoch != position.epoch)
        {
            self.target_position = Some(position);
        }
        if answer.is_only_position {
            self.note_wait(context);
            return Ok(FollowStep::Pause(RETRY_PAUSE));
        }

        self.target_position = Some(position);
        let plan = CopyPlan::new(context, &self.scope, &self.status.source, answer)?;
        Ok(FollowStep::Store(commands(
            context,
            &self.scope,
            plan,
            answer,
        )))
    }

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

    fn ask_earlier(&mut self, context: ServerContext<'_>) -> Result<FollowStep, CopyError> {
        if context.view.copies().guarded(&self.scope).is_some() {
            return Err(CopyError::NoLineage);
        }
        let round = self.earlier.get_or_insert(EarlierRound::Due);
        Ok(FollowStep::AskEarlier(matches!(round, EarlierRound::Equal)))
    }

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

    /// Starts to time the wait for the leader, and starts again whenever the local rows change.
    fn note_wait(&mut self, context: ServerContext<'_>) {
        let revision = self.basis(context).revision;
        if self.idle_since.is_none_or(|(_, known)| known != revision) {
            self.idle_since = Some((context.now, revision));
        }
    }

    fn is_leader_idle(&self, context: ServerContext<'_>) -> bool {
        self.idle_since.is_some_and(|(since, revision)| {
            revision == self.basis(context).revision && context.now >= since + LEADER_WAIT_MAX
        })
    }

    /// Decides what to do after the source has refused the replication token. The source cannot
    /// send the revocation of the very token that reads from it, so the follower deletes its copy
    /// of that token itself if the source's `source_status` shows that it was revoked.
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

    /// Returns true if the source refuses a token because it has revoked it, and false if the
    /// lineage shows that the source has merely lost the token.
    fn is_revoked_at_source(
        &self,
        context: ServerContext<'_>,
        source_status: &FederationStatus,
        id: &RowId,
    ) -> bool {
        // After a restore, the source may have deleted the token without having seen its version.
        if source_status.has_revoked(id) {
            return true;
        }
        let was_copied_without_lineage =
            !context.view.copies().has_learned(&self.scope) && !context.was_primary();
        if was_copied_without_lineage {
            return true;
        }
        let token = context.view.copied_row(id);
        token.is_some_and(|token| source_status.lineage.knows(id, token.version.created))
    }

    /// Returns the id of the local copy of the replication token. Returns `None` for a token that
    /// could never have copied anything, because a refusal says nothing new about such a token.
    fn replication_token_id(&self, context: ServerContext<'_>) -> Option<RowId> {
        let row = context.view.acl().token(&context.token().expose().into())?;
        let is_copied = self.scope == CopyScope::Access && self.stream(context).is_some();
        let may_copy = row.is_global() && allows(context, row, Resource::Acl.read(""));
        if !is_copied || !may_copy {
            return None;
        }
        Some(RowId::acl(AclKind::Token, &row.id))
    }

    fn succeed(&mut self, context: ServerContext<'_>, index: Index) {
        self.target_position = None;
        self.idle_since = None;
        let status = &mut self.status;
        status.behind_since = None;
        status.index = index;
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

/// Returns the step that sends `query`, unless revocations are pending and it is the turn to send
/// them or to pause.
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
        RevocationTurn::Read => FollowStep::Ask(query, None),
        RevocationTurn::Pause => FollowStep::Pause(RETRY_PAUSE),
    }
}

/// Returns true if the replication token may not read the secrets of tokens. Copying then works
/// only until the next token is written in the source.
fn cannot_read_secrets(context: ServerContext<'_>) -> bool {
    let row = context.view.acl().token(&context.token().expose().into());
    !context.lacks_tokens()
        && row
            .is_some_and(|row| !allows_in(context, context.primary(), row, Resource::Acl.write("")))
}

/// Returns the commands that store a plan. They turn off the history of keys before the rows
/// arrive, and purge it after the rows, wherever the source has done the same.
fn commands(
    context: ServerContext<'_>,
    scope: &CopyScope,
    plan: CopyPlan,
    answer: &SourceChanges,
) -> Vec<Command> {
    let seen = context.view.copies().seen(scope);
    let is_followed = plan.learned.is_some();
    let mut parts = Parts::new(context, scope);
    let mut purges = Vec::new();
    if is_followed {
        for (target, write) in &answer.purges {
            if !seen.knows(&RowId::Key(target.key.clone()), *write) {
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
