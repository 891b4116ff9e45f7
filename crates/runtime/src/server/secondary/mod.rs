//! Access control on a server of a secondary datacenter. It decides every request with its own
//! copies, so it goes on without the primary. See ADR 29.
//!
//! Invariant: until the first copy has succeeded, the datacenter keeps and changes its own rows.

pub mod replication;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tribune_replica::requests::{ServerAccess as _, check_datacenter};
use tribune_state::acl::{AclCommand, AclKind, AclQuery, AclTables, AgentTokens, Details, copies};
use tribune_state::{Caller, Command, Origin, Outcome, Query, Refusal, query};

use super::Server;
use crate::client_agent::ClientAgent;
use crate::cluster::{Cluster, ClusterError, Read, Write};
use crate::server_call::ReplicationStatus;

/// A request waits this long for the primary to confirm its token, and a write for its copy.
const COPY_WAIT_MAX: Duration = Duration::from_secs(2);
const COPY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// So many unknown tokens are looked up at once. Further ones are refused.
const LOOKUPS_MAX: usize = 256;

#[derive(Debug)]
pub struct Secondary {
    pub(super) primary: String,
    /// False to keep only the tokens that were used here.
    has_all_tokens: bool,
    tokens: watch::Receiver<AgentTokens>,
    status: Mutex<ReplicationStatus>,
    lookups: Semaphore,
}

impl Secondary {
    pub fn new(primary: &str, has_all_tokens: bool, tokens: watch::Receiver<AgentTokens>) -> Self {
        let (primary, lookups) = (primary.to_owned(), Semaphore::new(LOOKUPS_MAX));
        let status =
            ReplicationStatus { primary: primary.clone(), has_all_tokens, ..Default::default() };
        let status = Mutex::new(status);
        Secondary { primary, has_all_tokens, tokens, status, lookups }
    }

    /// The status on this server.
    pub(super) fn status(&self) -> MutexGuard<'_, ReplicationStatus> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// True if a request needs [`Secondary::look_up`] first.
    pub(super) fn lacks_token(server: &Server, caller: &Caller) -> bool {
        let view = server.shared.view();
        matches!(caller, Caller::Token(secret) if view.acl().token(secret).is_none())
            && view.has_acl_copies()
    }

    /// Copies the token of a caller, if the primary has it. Otherwise it stays unknown.
    async fn look_up(&self, server: &Server, caller: &Caller) {
        let work = async {
            let _turn = self.lookups.try_acquire().ok()?;
            let primary = self.cluster(server).await.ok()?;
            let rows = primary.read(query::acl(AclQuery::OwnToken), Read::of(caller)).await.ok()?;
            let token = rows.first().filter(|row| copies::is_global(row))?;
            let command = await_copies(server, |held| copies::copy_token(held, token)).await;
            server.write_here(Command::Acl(command), Write::of_server(), None).await.ok()
        };
        // While copying fails, the primary may be down, or be another cluster.
        if Secondary::lacks_token(server, caller) && self.status().is_running() {
            let _ = timeout(COPY_WAIT_MAX, work).await;
        }
    }

    /// Prepares a read. Returns the primary if only it has the rows.
    pub(super) async fn prepare(
        &self,
        server: &Server,
        query: &Query,
        caller: &Caller,
    ) -> Result<Option<Arc<dyn Cluster>>, ClusterError> {
        if let Query::Acl(AclQuery::Get(AclKind::Token, id)) = query
            && !self.has_all_tokens
            && *caller != Caller::Server
            && server.view().has_acl_copies()
            && server.view().acl().get(AclKind::Token, id).is_none()
        {
            return self.cluster(server).await.map(Some);
        }
        self.look_up(server, caller).await;
        Ok(None)
    }

    /// Writes here, or in the primary if that owns the row.
    pub(super) async fn write(
        &self,
        server: &Server,
        mut command: Command,
        write: Write,
        origin: Option<Origin>,
    ) -> Result<Outcome, ClusterError> {
        check_datacenter(write.datacenter.as_deref(), &server.profile.datacenter)?;
        let (view, is_own) = (server.view(), write.caller == Caller::Server);
        match &mut command {
            // Operators expect the tokens from the primary. They never bootstrap, so the first
            // anonymous caller could.
            Command::Acl(AclCommand::Bootstrap { .. }) => {
                return Ok(refused(format!(
                    "cannot bootstrap while primary_datacenter is {:?}: bootstrap that datacenter, \
                     and set acl.tokens.replication here",
                    self.primary
                )));
            }
            // The tokens of logins and of new nodes.
            Command::Acl(AclCommand::Create(row) | AclCommand::BuiltIn(row)) if is_own => {
                if let Details::Token(token) = &mut row.details {
                    token.is_local = true;
                }
            }
            _ if !view.has_acl_copies() => {}
            Command::Acl(change) if copies::is_for_primary(view.acl(), change) => {
                return self.pass_on(server, change.clone(), write, origin).await;
            }
            Command::Acl(AclCommand::Create(row))
                if row.token().is_some() && !self.has_all_tokens =>
            {
                let why = "Local tokens are disabled: set acl.enable_token_replication";
                return Ok(refused(why.to_owned()));
            }
            _ => self.look_up(server, &write.caller).await,
        }
        server.write_here(command, write, origin).await
    }

    /// Waits for the copy too, so that the caller's next request finds it.
    async fn pass_on(
        &self,
        server: &Server,
        change: AclCommand,
        write: Write,
        origin: Option<Origin>,
    ) -> Result<Outcome, ClusterError> {
        let command = Command::Acl(change.clone());
        let send = async { self.link(server).await?.pass_on(command, write, origin).await };
        let outcome = match send.await {
            Err(
                why @ (ClusterError::NoLeader
                | ClusterError::LeadershipLost
                | ClusterError::NoPathToDatacenter),
            ) => {
                return Ok(refused(format!(
                    "the primary datacenter {:?} must make this change, and has not answered: \
                     {why}",
                    self.primary
                )));
            }
            outcome => outcome?,
        };
        let is_copied = |held: &AclTables| match (&change, &outcome) {
            (AclCommand::Delete(kind, id), Outcome::Flag(true)) => held.get(*kind, id).is_none(),
            (AclCommand::Create(_), Outcome::Acl(row)) if row.token().is_some() => {
                !self.has_all_tokens || copies::holds(held, row)
            }
            (_, Outcome::Acl(row)) => copies::holds(held, row),
            _ => true,
        };
        let copied = await_copies(server, |held| is_copied(held).then_some(()));
        let _ = timeout(COPY_WAIT_MAX, copied).await;
        Ok(outcome)
    }

    pub(super) fn token(&self) -> Caller {
        self.tokens.borrow().replication.clone()
    }

    pub(super) async fn cluster(&self, server: &Server) -> Result<Arc<dyn Cluster>, ClusterError> {
        Ok(self.link(server).await?)
    }

    async fn link(&self, server: &Server) -> Result<Arc<ClientAgent>, ClusterError> {
        let federation = server.profile.calls.federation();
        federation.ok_or(ClusterError::NoPathToDatacenter)?.remote(&self.primary).await
    }
}

async fn await_copies<T>(server: &Server, find: impl Fn(&AclTables) -> Option<T>) -> T {
    loop {
        if let Some(found) = find(server.view().acl()) {
            return found;
        }
        sleep(COPY_POLL_INTERVAL).await;
    }
}

fn refused(why: String) -> Outcome {
    Outcome::Refused(Refusal::Invalid(why))
}
