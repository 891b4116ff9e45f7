//! What a server does for the mesh: it checks writes of configuration entries, signs certificates,
//! and copies the roots from the primary datacenter. See ADR 30.

pub(super) mod ca;
pub(super) mod ledger;
mod pass_on;
pub(super) mod promotion;
pub mod roots;
mod state;
pub mod upkeep;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};
use tribune_agent_core::client_agent::DIAL_LONGEST;
use tribune_base::entropy::random_u64;
use tribune_base::task::{BoxFuture, spawn_blocking};
use tribune_cluster::server_call::{CallOutcome, MeshCall, MeshOutcome, ServerCall};
use tribune_cluster::{Cluster, ClusterError, Consistency, PendingResult, Read, Write};
use tribune_federation::route::absent_deletion;
use tribune_mesh_ca::CaError;
use tribune_mesh_ca_core::chains::LaggingDatacenters;
use tribune_mesh_ca_core::datacenters::{RootReport, WanDatacenters};
use tribune_mesh_rules::gateway;
use tribune_mesh_rules::write::{self, EntryWrite, WriteError};
use tribune_state::acl::{Denial, Resource};
use tribune_state::config_entry::{EntryCommand, EntryKey};
use tribune_state::copies::RowId;
use tribune_state::{Caller, Command, Outcome, Refusal, Source, View, query};

pub use self::state::{MeshSettings, MeshState};
use super::copies::{MOVE_WAIT_MAX, SiteNow};

/// A write waits this long for other writes of entries.
const TURN_WAIT_MAX: Duration = Duration::from_secs(10);
/// A write that has not found the primary is sent again after this time.
const MOVE_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause after a write of another server came first.
const CONFLICT_PAUSE_MS_MAX: u64 = 20;
/// What follows its name when a secondary refuses a call for the primary. Servers compare it.
const NOT_PRIMARY: &str = " is not the primary datacenter";

/// What the mesh needs of its server.
pub(super) trait MeshHost: Cluster {
    fn state(&self) -> View;
    fn mesh(&self) -> &MeshState;
    /// False if a server of an earlier version is in the cluster.
    fn await_upgrade(&self) -> BoxFuture<'_, bool>;
    fn site(&self) -> SiteNow;
    /// This one, and all that it knows of.
    fn datacenter_names(&self) -> BTreeSet<String>;
    fn wan_datacenters(&self) -> WanDatacenters;
    /// True for a row that the primary never had.
    fn is_own(&self, id: &RowId) -> bool;
    /// True if other datacenters may copy its entries.
    fn is_source(&self) -> bool;
    /// Waits while it is unclear which datacenter is the primary.
    fn await_owner(&self, until: Instant) -> BoxFuture<'_, ()>;
    fn link<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<dyn Cluster>, ClusterError>>;
}

#[derive(Debug, thiserror::Error)]
pub(super) enum MeshError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Ca(#[from] CaError),
    #[error(transparent)]
    Lagging(#[from] LaggingDatacenters),
    /// With the name of the datacenter that was taken for the primary.
    #[error("{0}{NOT_PRIMARY}")]
    NotPrimary(String),
    #[error("the primary datacenter {0:?} must make this change: {1}")]
    Unreachable(String, ClusterError),
    #[error("the datacenter {0:?} does not answer in time")]
    Silent(String),
}

impl MeshError {
    pub fn into_outcome(self) -> Result<CallOutcome, ClusterError> {
        match self {
            MeshError::Cluster(error) => Err(error),
            why => Ok(CallOutcome::Failed(why.to_string())),
        }
    }
}

impl From<Denial> for MeshError {
    fn from(denial: Denial) -> MeshError {
        MeshError::Cluster(denial.into())
    }
}

impl From<String> for MeshError {
    fn from(why: String) -> MeshError {
        MeshError::Refused(why)
    }
}

impl From<&str> for MeshError {
    fn from(why: &str) -> MeshError {
        MeshError::Refused(why.to_owned())
    }
}

/// A call that a secondary has passed on is not passed on again.
pub(super) fn call(
    server: &dyn MeshHost,
    call: MeshCall,
    caller: Caller,
    is_passed_on: bool,
) -> PendingResult<'_, CallOutcome> {
    Box::pin(async move {
        let until = Instant::now() + MOVE_WAIT_MAX;
        loop {
            if is_passed_on || matches!(call, MeshCall::Write(_)) {
                server.await_owner(until).await;
            }
            if is_passed_on && !server.site().site().is_primary() {
                return MeshError::NotPrimary(server.mesh().settings.datacenter.clone())
                    .into_outcome();
            }
            match carry_out(server, call.clone(), caller.clone()).await {
                // The primary is moving.
                Err(MeshError::NotPrimary(_)) if Instant::now() < until => sleep(MOVE_PAUSE).await,
                result => {
                    return result
                        .map(CallOutcome::Mesh)
                        .or_else(MeshError::into_outcome);
                }
            }
        }
    })
}

async fn carry_out(
    server: &dyn MeshHost,
    call: MeshCall,
    caller: Caller,
) -> Result<MeshOutcome, MeshError> {
    if call == MeshCall::Status {
        let denies_by_default = server.mesh().settings.denies_by_default;
        return Ok(MeshOutcome::Status {
            denies_by_default,
            rotation_spread: ca::rotation_spread(server),
        });
    }
    if call == MeshCall::RootReport {
        let view = newest_view(server).await?;
        return Ok(MeshOutcome::RootReport(Box::new(RootReport::of(ca::site(
            server, &view,
        )))));
    }
    let is_of_entries = matches!(call, MeshCall::Write(_) | MeshCall::DryRun(_));
    if !server.mesh().settings.is_enabled && !is_of_entries {
        return Err(tribune_api::messages::CONNECT_DISABLED.into());
    }
    if !server.await_upgrade().await {
        newest_view(server).await?;
        return Err("the service mesh needs this version on all servers".into());
    }
    if let MeshCall::Write(write) = &call
        && !server.site().site().is_primary()
    {
        return pass_on::write(server, write, caller).await;
    }
    let rights = server.rights(caller, Consistency::Default).await?;
    let as_operator = || rights.require(Resource::Operator.write(""));
    let as_secondary = || {
        rights
            .require(Resource::Acl.write(""))
            .or_else(|_| as_operator())
    };
    match call {
        MeshCall::Write(write) => store_as_primary(server, &rights, write.into()).await,
        MeshCall::DryRun(write) => dry_run(server, &rights, write.into()).await,
        MeshCall::SignLeaf(request) => {
            rights.require(Resource::Service.write(&request.service))?;
            ca::sign_leaf(server, &request).await
        }
        MeshCall::SignIntermediate(request) => {
            as_secondary()?;
            ca::sign_intermediate(server, &request).await
        }
        MeshCall::SharedSettings => {
            as_secondary()?;
            let shared = promotion::own_settings(server, &newest_view(server).await?)?;
            Ok(MeshOutcome::SharedSettings(Box::new(shared)))
        }
        MeshCall::ForgetDatacenter(name) => {
            as_operator()?;
            ledger::forget_here(server, &name).await?;
            Ok(MeshOutcome::Written(Vec::new()))
        }
        MeshCall::SetCaConfig(config) => {
            as_operator()?;
            ca::configure(server, config)
                .await
                .map(|()| MeshOutcome::Written(Vec::new()))
        }
        // `Status` and `RootReport` cannot get here: they were answered above, without a token.
        MeshCall::CaConfig | MeshCall::Status | MeshCall::RootReport => {
            as_operator()?;
            Ok(ca::configuration(server, &newest_view(server).await?))
        }
    }
}

/// A write that changes nothing here may change something in a datacenter that has just taken over.
async fn store_as_primary(
    server: &dyn MeshHost,
    rights: &tribune_state::Rights,
    write: Arc<EntryWrite>,
) -> Result<MeshOutcome, MeshError> {
    match store(server, rights, write).await? {
        MeshOutcome::Written(keys) if keys.is_empty() && !server.site().site().is_primary() => Err(
            MeshError::NotPrimary(server.mesh().settings.datacenter.clone()),
        ),
        outcome => Ok(outcome),
    }
}

/// Checks a write against the newest entries, until no other write comes between.
fn store<'a>(
    server: &'a dyn MeshHost,
    rights: &'a tribune_state::Rights,
    write: Arc<EntryWrite>,
) -> BoxFuture<'a, Result<MeshOutcome, MeshError>> {
    Box::pin(async move {
        // The deadline limits only the wait for other writes. A write that has its turn is always
        // checked and proposed once, however long a busy machine needs for that.
        let until = Instant::now() + TURN_WAIT_MAX;
        let turn = timeout_at(until, server.mesh().writing.lock()).await;
        let _turn = turn.or(Err(ClusterError::Overloaded))?;
        loop {
            let Some(command) = check(server, rights, write.clone()).await? else {
                return Ok(MeshOutcome::NotNow);
            };
            let keys = changed_keys(&command);
            let command = if !keys.is_empty() {
                Some(Command::Entries(command.into()))
            } else if server.is_source() {
                absent_deletion(&write, &command)
            } else {
                None
            };
            let Some(command) = command else {
                return Ok(MeshOutcome::Written(keys));
            };
            if propose(server, command).await? {
                return Ok(MeshOutcome::Written(keys));
            }
            if Instant::now() >= until {
                return Err(ClusterError::Overloaded.into());
            }
            sleep(Duration::from_millis(random_u64() % CONFLICT_PAUSE_MS_MAX)).await;
        }
    })
}

/// It takes its turn among the writes, so that many checks cannot occupy all cores.
async fn dry_run(
    server: &dyn MeshHost,
    rights: &tribune_state::Rights,
    write: Arc<EntryWrite>,
) -> Result<MeshOutcome, MeshError> {
    let turn = timeout(TURN_WAIT_MAX, server.mesh().writing.lock()).await;
    let _turn = turn.or(Err(ClusterError::Overloaded))?;
    let command = check(server, rights, write).await?;
    Ok(command.map_or(MeshOutcome::NotNow, |command| {
        MeshOutcome::Written(changed_keys(&command))
    }))
}

/// The changes that a write makes in the newest entries; none if its `cas` does not hold.
async fn check(
    server: &dyn MeshHost,
    rights: &tribune_state::Rights,
    write: Arc<EntryWrite>,
) -> Result<Option<EntryCommand>, MeshError> {
    let entries = newest_view(server).await?.entries().clone();
    let rights = rights.clone();
    let datacenter = server.mesh().settings.datacenter.clone();
    let planned = spawn_blocking(move || write::plan(&entries, &rights, &datacenter, &write));
    let command = match planned.await.or(Err(ClusterError::Stopping))? {
        Ok(command) => command,
        Err(WriteError::Denied(why)) => return Err(why.into()),
        Err(why) => return Err(why.to_string().into()),
    };
    let domain = &server.mesh().settings.domain;
    let datacenters = server.datacenter_names();
    for row in command.iter().flat_map(|command| &command.put) {
        gateway::check_hosts(server.state().entries(), row, domain, &datacenters)
            .map_err(|why| why.to_string())?;
    }
    Ok(command)
}

fn changed_keys(command: &EntryCommand) -> Vec<EntryKey> {
    command
        .put
        .iter()
        .map(|row| row.key())
        .chain(command.delete.clone())
        .collect()
}

async fn ask_primary(
    server: &dyn MeshHost,
    primary: &str,
    call: MeshCall,
    caller: Caller,
) -> Result<MeshOutcome, MeshError> {
    match server
        .link(primary)
        .await?
        .call(ServerCall::MeshOfPrimary(call.into()), caller)
        .await?
    {
        CallOutcome::Mesh(outcome) => Ok(outcome),
        CallOutcome::Failed(why) if why.strip_suffix(NOT_PRIMARY) == Some(primary) => {
            Err(MeshError::NotPrimary(primary.to_owned()))
        }
        CallOutcome::Failed(why) => Err(why.into()),
        _ => Err(ClusterError::UnknownRequest.into()),
    }
}

/// Asks another datacenter, and gives up once its servers have had the time to accept a connection.
fn ask_datacenter<'a>(
    server: &'a dyn MeshHost,
    name: &'a str,
    call: MeshCall,
    caller: Caller,
) -> BoxFuture<'a, Result<MeshOutcome, MeshError>> {
    Box::pin(async move {
        let ask = async {
            server
                .link(name)
                .await?
                .call(ServerCall::Mesh(call.into()), caller)
                .await
        };
        let Ok(outcome) = timeout(DIAL_LONGEST, ask).await else {
            return Err(MeshError::Silent(name.to_owned()));
        };
        match outcome? {
            CallOutcome::Mesh(outcome) => Ok(outcome),
            CallOutcome::Failed(why) => Err(why.into()),
            _ => Err(ClusterError::UnknownRequest.into()),
        }
    })
}

/// A state that has every acknowledged write.
async fn newest_view(server: &dyn MeshHost) -> Result<View, ClusterError> {
    let at = server
        .ask(query::trust().query, Read::of(&Caller::Server))
        .await?
        .answer()
        .at;
    // The leader answers for a follower that is far behind.
    Some(server.state())
        .filter(|view| view.at() >= at)
        .ok_or(ClusterError::Overloaded)
}

/// False if another write has come first. The limits for the writes of clients apply.
async fn propose(server: &dyn MeshHost, command: Command) -> Result<bool, MeshError> {
    match server
        .propose(
            command,
            Write {
                source: Source::Http,
                ..Write::of_server()
            },
        )
        .await?
    {
        Outcome::Refused(Refusal::NotOwner(_)) => Err(MeshError::NotPrimary(
            server.mesh().settings.datacenter.clone(),
        )),
        Outcome::Refused(why) => Err(why.to_string().into()),
        outcome => Ok(outcome == Outcome::Flag(true)),
    }
}
