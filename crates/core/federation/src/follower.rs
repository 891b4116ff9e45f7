//! Keeps one scope equal to its source, and knows whether it is.
//!
//! Every server runs one for each scope, so that each can answer for the status. Only the leader
//! fetches rows. The others ask only whether there are news, unless the leader stores none.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_state::acl::{AclKind, Resource};
use tribune_state::copies::{
    CopyDetail, CopyQuery, CopyScope, EpochIndex, PartEnd, RowChange, RowId, SourceChanges, Stream,
};
use tribune_state::history::{HistoryCommand, Limits};
use tribune_state::{Caller, Command, Index, Key, Rights, kv};

use crate::differences::{may_name, some_names};
use crate::parts::Parts;
use crate::plan::CopyPlan;
use crate::standing::{allows, allows_in};
use crate::{EarlierRows, Site, Standing, logins, rolling_upgrade};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// If the leader stores nothing for this long, another server does, or reports it.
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
        count = .0.len(), names = some_names(.0.iter())
    )]
    OwnRows(BTreeSet<RowId>),
    #[error("the source datacenter runs an earlier version again, or has lost its data")]
    NoLineage,
    #[error("this datacenter's leader does not store the copies: see its settings and its log")]
    LeaderIdle,
}

impl CopyError {
    /// True if another server may succeed, because it has another token.
    pub fn is_about_token(&self) -> bool {
        use CopyError::{Denied, HiddenSecrets, NoToken};
        matches!(self, NoToken | HiddenSecrets | Denied(_))
    }

    /// The text for a caller. It names only rows that the caller may read.
    pub fn text(&self, rights: Option<&Rights>) -> String {
        match self {
            CopyError::OwnRows(ids) if !rights.is_some_and(|it| may_name(it, ids.iter())) => {
                format!(
                    "the source datacenter lacks {} of the rows here: see the log",
                    ids.len()
                )
            }
            error => error.to_string(),
        }
    }
}

/// How a copy stands, as one server has seen it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyStatus {
    pub source: String,
    /// None while the copy has all that the source has sent.
    pub behind_since: Option<Duration>,
    pub error: Option<CopyError>,
    /// The source's index when the copy was last current.
    pub index: Index,
    /// In milliseconds since 1970, or 0.
    pub last_success_ms: u64,
    pub last_error: Option<(u64, CopyError)>,
}

#[derive(Debug)]
pub enum FollowInput {
    /// The follower is new, its pause is over, or [`Follower::is_outdated`] has ended its step.
    Woken,
    /// None if the source records no lineage.
    Changes(Option<Box<SourceChanges>>),
    Earlier(EarlierRows),
    Standing(Standing),
    /// False if the condition of a command did not hold.
    Stored(bool),
    /// The deletions were sent. Only the source's next changes tell whether it has made them.
    RevocationsSent,
    Failed(CopyError),
}

#[derive(Debug)]
pub enum FollowStep {
    /// Read from the source, with the site's token. With an index, wait for a higher one.
    Ask(CopyQuery, Option<Index>),
    /// Read all rows with the queries of earlier versions. With true, wait for a change first.
    AskEarlier(bool),
    AskStanding,
    /// Write these here, in order, until one fails.
    Store(Vec<Command>),
    /// Send these deletions to the source, all at once and with the site's token. Wait for their
    /// outcomes for at most [`logins::REVOCATION_WAIT_MAX`].
    Revoke(Vec<Command>),
    Pause(Duration),
}

/// While the source must delete tokens, a follower sends the deletions, reads, and pauses in turn.
/// So a source that refuses them does not stop the copying.
#[derive(Clone, Copy)]
enum RevocationTurn {
    Send,
    Read,
    Pause,
}

impl RevocationTurn {
    /// The turn that follows an input.
    fn after(input: &FollowInput) -> RevocationTurn {
        match input {
            FollowInput::RevocationsSent => RevocationTurn::Read,
            FollowInput::Changes(_) => RevocationTurn::Pause,
            _ => RevocationTurn::Send,
        }
    }
}

#[derive(Debug)]
pub struct Follower {
    scope: CopyScope,
    status: CopyStatus,
    /// What the step under way depends on.
    basis: Option<Basis>,
    /// The stream's cursor when it asked.
    asked_after: Option<EpochIndex>,
    /// The source's position that the stream must reach.
    awaited: Option<EpochIndex>,
    /// Since when the leader has had something to store, and the revision here at that time.
    idle_since: Option<(Duration, Index)>,
    /// None unless it copies without lineage.
    earlier: Option<EarlierRound>,
}

#[derive(Debug)]
enum EarlierRound {
    /// The copy was equal to the last rows, and has not changed since.
    Equal,
    /// All rows must be read again.
    Due,
    Storing(EarlierRows),
}

#[derive(Debug, PartialEq, Eq)]
struct Basis {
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
        let basis = None;
        let asked_after = None;
        let awaited = None;
        let idle_since = None;
        let earlier = None;
        Follower {
            scope,
            status,
            basis,
            asked_after,
            awaited,
            idle_since,
            earlier,
        }
    }

    pub fn status(&self) -> &CopyStatus {
        &self.status
    }

    /// True if the step under way must end once the follower is outdated. A restore can replace the
    /// rows at any time, so no step may hold on to a status which says that they are current.
    pub fn is_interruptible(&self) -> bool {
        self.status.behind_since.is_none()
    }

    /// True if a pause or an interruptible step must end.
    pub fn is_outdated(&self, site: Site<'_>) -> bool {
        self.basis.as_ref() != Some(&self.basis(site))
    }

    pub fn step(&mut self, site: Site<'_>, input: FollowInput) -> FollowStep {
        if self.is_outdated(site) && matches!(self.earlier, Some(EarlierRound::Equal)) {
            self.earlier = Some(EarlierRound::Due);
        }
        self.basis = Some(self.basis(site));
        let turn = RevocationTurn::after(&input);
        let step = match input {
            FollowInput::Woken | FollowInput::RevocationsSent => self.ask(site),
            FollowInput::Stored(is_stored) => self.after_store(site, is_stored),
            FollowInput::Changes(Some(answer)) => self.use_changes(site, &answer),
            FollowInput::Changes(None) => self.ask_earlier(site),
            FollowInput::Earlier(rows) => self.use_earlier(site, rows),
            FollowInput::Standing(standing) => Ok(self.use_standing(site, &standing)),
            FollowInput::Failed(error) => Err(error),
        };
        match step {
            Ok(FollowStep::Ask(query, wait)) => take_turn(site, query, wait, turn),
            Ok(step) => step,
            Err(error) => self.fail(site, error),
        }
    }

    fn stream<'a>(&self, site: Site<'a>) -> Option<&'a Stream> {
        let stream = site.view.copies().streams().get(&self.scope);
        stream.filter(|stream| stream.settings.source == self.status.source)
    }

    fn basis(&self, site: Site<'_>) -> Basis {
        let view = site.view;
        let is_leader = site.is_leader;
        let token = site.token();
        let revision = self.stream(site).map_or_else(
            || match &self.scope {
                CopyScope::Access | CopyScope::Policies => view.acl().index(),
                CopyScope::Entries => view.entries().indexes.all,
                CopyScope::Keys(prefix) => kv::list_index(view.kv(), prefix),
            },
            |stream| stream.revision,
        );
        Basis {
            revision,
            is_leader,
            has_begun: view.copies().has_begun(),
            token,
        }
    }

    fn ask(&mut self, site: Site<'_>) -> Result<FollowStep, CopyError> {
        let has_borrowed = site.was_primary() && site.claim().is_some_and(|it| it.token.is_some());
        if has_borrowed && site.token().is_anonymous() && !matches!(self.scope, CopyScope::Keys(_))
        {
            return Err(CopyError::NoBorrowedToken);
        }
        if self.scope == CopyScope::Access && site.token().is_anonymous() {
            return Err(CopyError::NoToken);
        }
        if !site.view.copies().has_begun() {
            return self.ask_earlier(site);
        }
        // The leader is about to add it.
        let Some(stream) = self.stream(site) else {
            return self.await_leader(site);
        };
        let has_reached = |cursor: EpochIndex| {
            self.awaited
                .is_some_and(|it| it.epoch == cursor.epoch && it.index <= cursor.index)
        };
        if let Some(cursor) = stream.cursor.filter(|cursor| has_reached(*cursor)) {
            self.succeed(site, cursor.index);
        } else if stream.cursor.is_none() && self.earlier.is_none() {
            self.status.behind_since.get_or_insert(site.now);
        }
        let detail = match stream.cursor {
            _ if !site.is_leader && !self.is_leader_idle(site) => CopyDetail::Position,
            Some(_) if !stream.is_foreign => CopyDetail::Changes,
            _ => CopyDetail::All,
        };
        self.asked_after = stream.cursor;
        let wait = stream.cursor.filter(|_| self.status.behind_since.is_none());
        let query = CopyQuery {
            scope: self.scope.clone(),
            after: stream.cursor,
            detail,
        };
        Ok(FollowStep::Ask(query, wait.map(|cursor| cursor.index)))
    }

    fn use_changes(
        &mut self,
        site: Site<'_>,
        answer: &SourceChanges,
    ) -> Result<FollowStep, CopyError> {
        self.earlier = None;
        let Some(stream) = self.stream(site).filter(|it| it.cursor == self.asked_after) else {
            return self.ask(site);
        };
        if matches!(self.scope, CopyScope::Keys(_))
            && answer.head.upstream.iter().any(|name| name == site.name())
        {
            return Err(CopyError::Circle(self.status.source.clone()));
        }
        if let Some(cursor) = stream.cursor.filter(|_| !answer.has_news) {
            self.succeed(site, cursor.index);
            return self.ask(site);
        }
        self.status.behind_since.get_or_insert(site.now);
        let position = answer.head.position;
        if self
            .awaited
            .is_none_or(|awaited| awaited.epoch != position.epoch)
        {
            self.awaited = Some(position);
        }
        if answer.is_only_position {
            self.note_wait(site);
            return Ok(FollowStep::Pause(RETRY_PAUSE));
        }
        self.awaited = Some(position);
        let plan = CopyPlan::new(site, &self.scope, &self.status.source, answer)?;
        Ok(FollowStep::Store(commands(site, &self.scope, plan, answer)))
    }

    fn after_store(&mut self, site: Site<'_>, is_stored: bool) -> Result<FollowStep, CopyError> {
        if let Some(round) = &mut self.earlier
            && let EarlierRound::Storing(rows) = std::mem::replace(round, EarlierRound::Due)
            && is_stored
        {
            return self.use_earlier(site, rows);
        }
        self.ask(site)
    }

    fn ask_earlier(&mut self, site: Site<'_>) -> Result<FollowStep, CopyError> {
        if site.view.copies().guarded(&self.scope).is_some() {
            return Err(CopyError::NoLineage);
        }
        let round = self.earlier.get_or_insert(EarlierRound::Due);
        Ok(FollowStep::AskEarlier(matches!(round, EarlierRound::Equal)))
    }

    fn use_earlier(&mut self, site: Site<'_>, rows: EarlierRows) -> Result<FollowStep, CopyError> {
        self.earlier = Some(EarlierRound::Due);
        let commands = rolling_upgrade::plan(site, &self.scope, &self.status.source, &rows)?;
        if commands.is_empty() {
            self.succeed(site, rows.index);
            self.earlier = Some(EarlierRound::Equal);
            return self.ask(site);
        }
        self.status.behind_since.get_or_insert(site.now);
        if !site.is_leader {
            return self.await_leader(site);
        }
        self.earlier = Some(EarlierRound::Storing(rows));
        Ok(FollowStep::Store(commands))
    }

    fn await_leader(&mut self, site: Site<'_>) -> Result<FollowStep, CopyError> {
        self.status.behind_since.get_or_insert(site.now);
        self.note_wait(site);
        if self.is_leader_idle(site) {
            Err(CopyError::LeaderIdle)
        } else {
            Ok(FollowStep::Pause(RETRY_PAUSE))
        }
    }

    fn note_wait(&mut self, site: Site<'_>) {
        let revision = self.basis(site).revision;
        if self.idle_since.is_none_or(|(_, known)| known != revision) {
            self.idle_since = Some((site.now, revision));
        }
    }

    fn is_leader_idle(&self, site: Site<'_>) -> bool {
        self.idle_since.is_some_and(|(since, revision)| {
            revision == self.basis(site).revision && site.now >= since + LEADER_WAIT_MAX
        })
    }

    /// After a restore, the source may have deleted the token without having its version.
    fn use_standing(&self, site: Site<'_>, standing: &Standing) -> FollowStep {
        let Some(id) = self.own_token(site).filter(|id| standing.has_revoked(id)) else {
            return self.drop_own_token(site, standing);
        };
        let mut parts = Parts::new(site, &self.scope);
        parts.add(vec![RowChange::Delete(id)], PartEnd::Apply);
        FollowStep::Store(parts.commands)
    }

    /// The source cannot send the revocation of the token that reads from it. So the copy of that
    /// token goes if the source refuses it, unless the lineage shows that the source has lost it.
    fn drop_own_token(&self, site: Site<'_>, standing: &Standing) -> FollowStep {
        let is_unrecorded = !site.view.copies().has_learned(&self.scope) && !site.was_primary();
        let revoked = self.own_token(site).filter(|id| {
            let token = site.view.copied_row(id);
            is_unrecorded || token.is_some_and(|it| standing.lineage.knows(id, it.version.created))
        });
        let Some(id) = revoked else {
            return FollowStep::Pause(RETRY_PAUSE);
        };
        let mut parts = Parts::new(site, &self.scope);
        parts.add(vec![RowChange::Delete(id)], PartEnd::Apply);
        FollowStep::Store(parts.commands)
    }

    /// None for one that cannot have copied anything: the refusal says nothing new about it.
    fn own_token(&self, site: Site<'_>) -> Option<RowId> {
        let row = site.view.acl().token(&site.token().expose().into())?;
        let is_copied = self.scope == CopyScope::Access && self.stream(site).is_some();
        let may_copy = row.is_global() && allows(site, row, Resource::Acl.read(""));
        (is_copied && may_copy).then(|| RowId::acl(AclKind::Token, &row.id))
    }

    fn succeed(&mut self, site: Site<'_>, index: Index) {
        self.awaited = None;
        self.idle_since = None;
        let status = &mut self.status;
        status.behind_since = None;
        status.index = index;
        let will_fail = self.scope == CopyScope::Access && cannot_read_secrets(site);
        status.error = will_fail.then_some(CopyError::HiddenSecrets);
        status.last_success_ms = site.wall_ms;
    }

    fn fail(&mut self, site: Site<'_>, error: CopyError) -> FollowStep {
        let is_denied = matches!(error, CopyError::Denied(_));
        self.awaited = None;
        self.earlier = None;
        self.status.behind_since.get_or_insert(site.now);
        self.status.last_error = Some((site.wall_ms, error.clone()));
        self.status.error = Some(error);
        if is_denied && site.is_leader && self.own_token(site).is_some() {
            FollowStep::AskStanding
        } else {
            FollowStep::Pause(RETRY_PAUSE)
        }
    }
}

/// Returns the read, unless revocations are due and it is the turn to send them or to pause.
fn take_turn(
    site: Site<'_>,
    query: CopyQuery,
    wait: Option<Index>,
    turn: RevocationTurn,
) -> FollowStep {
    if query.scope != CopyScope::Access || !site.is_leader {
        return FollowStep::Ask(query, wait);
    }
    let revocations = logins::revocations(site);
    if revocations.is_empty() {
        return FollowStep::Ask(query, wait);
    }
    match turn {
        RevocationTurn::Send => FollowStep::Revoke(revocations),
        RevocationTurn::Read => FollowStep::Ask(query, None),
        RevocationTurn::Pause => FollowStep::Pause(RETRY_PAUSE),
    }
}

/// True if the replication token serves only until the next token is written in the source.
fn cannot_read_secrets(site: Site<'_>) -> bool {
    let row = site.view.acl().token(&site.token().expose().into());
    !site.lacks_tokens()
        && row.is_some_and(|row| !allows_in(site, site.primary(), row, Resource::Acl.write("")))
}

/// The history is turned off before the rows arrive, and purged after them.
fn commands(
    site: Site<'_>,
    scope: &CopyScope,
    plan: CopyPlan,
    answer: &SourceChanges,
) -> Vec<Command> {
    let seen = site.view.copies().seen(scope);
    let is_followed = plan.learned.is_some();
    let purges = answer.purges.iter().filter(|(target, write)| {
        is_followed && !seen.knows(&RowId::Key(target.key.clone()), *write)
    });
    let purges = purges.map(|(target, _)| Command::History(HistoryCommand::Purge(target.clone())));
    let purges = Vec::from_iter(purges);
    let off = Limits {
        changes: 0,
        ..Limits::default()
    };
    let mut parts = Parts::new(site, scope);
    let is_due = |prefix: &&Key| is_followed && !site.view.is_history_off(&prefix.0);
    for prefix in answer.history_off.iter().filter(is_due) {
        parts.commands.push(Command::History(HistoryCommand::Limit(
            prefix.clone(),
            Some(off),
        )));
    }
    let (mut changes, progress) = plan.finish(&answer.head);
    if !purges.is_empty() {
        parts.add(std::mem::take(&mut changes), PartEnd::Apply);
        parts.commands.extend(purges);
    }
    parts.add(changes, PartEnd::Finish(progress));
    parts.commands
}
