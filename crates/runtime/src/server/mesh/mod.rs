//! What a server does for the mesh: it checks writes of configuration entries, signs certificates,
//! and copies both from the primary datacenter. See ADR 30.

pub(super) mod ca;
pub mod copies;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tribune_mesh::write::{self, EntryWrite, WriteError};
use tribune_state::acl::Resource;
use tribune_state::config_entry::EntryKey;
use tribune_state::{Caller, Command, Outcome, Source, View, query};

use crate::cluster::{Cluster, ClusterError, Consistency, Read, Write};
use crate::entropy::random_u64;
use crate::server_call::{CallOutcome, MeshCall, MeshOutcome, ServerCall};
use crate::task::{BoxFuture, spawn_blocking};
use crate::tls::built_in::Lifetimes;

/// A write waits this long for other writes of entries.
const TURN_WAIT_MAX: Duration = Duration::from_secs(10);
/// After a write of another server came first, it pauses for up to so many milliseconds.
const CONFLICT_PAUSE_MS_MAX: u64 = 20;
/// A write in a secondary datacenter waits this long for its copy.
const COPY_WAIT_MAX: Duration = Duration::from_secs(2);
const COPY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What the mesh needs of its server.
pub(super) trait MeshHost: Cluster {
    fn state(&self) -> View;
    fn mesh(&self) -> &MeshState;
    /// False if a server of an earlier version is in the cluster.
    fn await_upgrade(&self) -> BoxFuture<'_, bool>;
    fn primary(&self) -> BoxFuture<'_, Result<Arc<dyn Cluster>, ClusterError>>;
}

#[derive(Debug, Default)]
pub struct MeshSettings {
    pub is_enabled: bool,
    pub denies_by_default: bool,
    pub datacenter: String,
    /// None in the primary datacenter.
    pub primary: Option<String>,
    pub lifetimes: Lifetimes,
}

#[derive(Debug, Default)]
pub struct MeshState {
    settings: MeshSettings,
    writing: tokio::sync::Mutex<()>,
    /// The time by which the recent signatures would be done at the configured rate.
    signing_until: Mutex<Option<Instant>>,
    /// Why this server could not copy from the primary datacenter; empty if it could.
    copy_error: Mutex<String>,
}

impl MeshState {
    pub fn new(settings: MeshSettings) -> MeshState {
        MeshState { settings, ..MeshState::default() }
    }
}

#[derive(Debug, thiserror::Error, derive_more::From)]
pub(super) enum MeshError {
    #[error(transparent)]
    #[from(ClusterError, tribune_state::acl::Denial)]
    Cluster(ClusterError),
    #[error("{0}")]
    #[from(String, &str)]
    Refused(String),
}

impl MeshError {
    pub fn into_outcome(self) -> Result<CallOutcome, ClusterError> {
        match self {
            MeshError::Cluster(error) => Err(error),
            MeshError::Refused(why) => Ok(CallOutcome::Failed(why)),
        }
    }
}

pub(super) async fn call(
    server: &dyn MeshHost,
    call: MeshCall,
    caller: Caller,
) -> Result<CallOutcome, ClusterError> {
    carry_out(server, call, caller).await.map(CallOutcome::Mesh).or_else(MeshError::into_outcome)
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
    if !server.mesh().settings.is_enabled && !matches!(call, MeshCall::Write(_)) {
        return Err(tribune_api::messages::CONNECT_DISABLED.into());
    }
    if !server.await_upgrade().await {
        newest_view(server).await?;
        return Err("the service mesh needs this version on all servers".into());
    }
    if let (MeshCall::Write(_), Some(primary)) = (&call, &server.mesh().settings.primary) {
        return pass_on(server, call, caller).await.map_err(|error| match error {
            MeshError::Cluster(why) if !matches!(why, ClusterError::Denied(_)) => {
                format!("the primary datacenter {primary:?} must make this change: {why}").into()
            }
            error => error,
        });
    }
    let rights = server.rights(caller, Consistency::Default).await?;
    let as_operator = || rights.require(Resource::Operator.write(""));
    match call {
        MeshCall::Write(write) => timeout(TURN_WAIT_MAX, store(server, &rights, write.into()))
            .await
            .or(Err(ClusterError::Overloaded))?,
        MeshCall::SignLeaf(request) => {
            rights.require(Resource::Service.write(&request.service))?;
            ca::sign_leaf(server, &request).await
        }
        MeshCall::SignIntermediate(request) => {
            rights.require(Resource::Acl.write("")).or_else(|_| as_operator())?;
            ca::sign_intermediate(server, &request).await
        }
        MeshCall::SetCaConfig(config) => {
            as_operator()?;
            ca::configure(server, config).await.map(|()| MeshOutcome::Written(Vec::new()))
        }
        MeshCall::CaConfig | MeshCall::Status => {
            as_operator()?;
            Ok(ca::configuration(server, &newest_view(server).await?))
        }
    }
}

/// Checks a write against the newest entries, until no other write comes between.
async fn store(
    server: &dyn MeshHost,
    rights: &tribune_state::Rights,
    write: Arc<EntryWrite>,
) -> Result<MeshOutcome, MeshError> {
    let _turn = server.mesh().writing.lock().await;
    loop {
        let entries = newest_view(server).await?.entries().clone();
        let (rights, write, datacenter) =
            (rights.clone(), write.clone(), server.mesh().settings.datacenter.clone());
        let planned = spawn_blocking(move || write::plan(&entries, &rights, &datacenter, &write));
        let command = match planned.await.or(Err(ClusterError::Stopping))? {
            Ok(Some(command)) => command,
            Ok(None) => return Ok(MeshOutcome::NotNow),
            Err(WriteError::Denied(why)) => return Err(why.into()),
            Err(WriteError::Invalid(why)) => return Err(why.into()),
        };
        let keys =
            Vec::from_iter(command.put.iter().map(|row| row.key()).chain(command.delete.clone()));
        if keys.is_empty() || propose(server, Command::Entries(command.into())).await? {
            return Ok(MeshOutcome::Written(keys));
        }
        sleep(Duration::from_millis(random_u64() % CONFLICT_PAUSE_MS_MAX)).await;
    }
}

/// Waits for the copy too, so that the caller's next request finds it.
async fn pass_on(
    server: &dyn MeshHost,
    call: MeshCall,
    caller: Caller,
) -> Result<MeshOutcome, MeshError> {
    let before = server.state().entries().clone();
    let outcome = ask_primary(server, call, caller).await?;
    let is_old = |EntryKey { kind, name }: &EntryKey| {
        server.state().entries().get(kind, name) == before.get(kind, name)
    };
    let until = Instant::now() + COPY_WAIT_MAX;
    while matches!(&outcome, MeshOutcome::Written(keys) if keys.iter().any(is_old))
        && Instant::now() < until
    {
        sleep(COPY_POLL_INTERVAL).await;
    }
    Ok(outcome)
}

async fn ask_primary(
    server: &dyn MeshHost,
    call: MeshCall,
    caller: Caller,
) -> Result<MeshOutcome, MeshError> {
    match server.primary().await?.call(ServerCall::MeshOfPrimary(call.into()), caller).await? {
        CallOutcome::Mesh(outcome) => Ok(outcome),
        CallOutcome::Failed(why) => Err(why.into()),
        _ => Err(ClusterError::UnknownRequest.into()),
    }
}

/// A state that has every acknowledged write.
async fn newest_view(server: &dyn MeshHost) -> Result<View, ClusterError> {
    let at = server.ask(query::trust().query, Read::of(&Caller::Server)).await?.answer().at;
    // The leader answers for a follower that is far behind.
    Some(server.state()).filter(|view| view.at() >= at).ok_or(ClusterError::Overloaded)
}

/// False if another write has come first. The limits for the writes of clients apply.
async fn propose(server: &dyn MeshHost, command: Command) -> Result<bool, MeshError> {
    match server.propose(command, Write { source: Source::Http, ..Write::of_server() }).await? {
        Outcome::Refused(why) => Err(why.to_string().into()),
        outcome => Ok(outcome == Outcome::Flag(true)),
    }
}
