//! Carries out the calls of operators, and signs the certificates of client agents.
//!
//! A machine that is set up from a shared folder has a token that may only add a node. Its agent
//! chooses a secret, and the first request makes that the token of its node. The accessor follows
//! from the name of the node, so that a name is given only once.

mod diagnosis;
mod mode;
mod prepared_query;
mod settings;
mod trends;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ring::digest;
use tokio::sync::oneshot;
use tribune_base::clock::wall_ms;
use tribune_base::task::BoxFuture;
use tribune_client_agent::CLUSTER_NOT_READY;
use tribune_cluster::server_call::{CallOutcome, KeyringRequest, MeshOutcome, ServerCall};
use tribune_cluster::{Cluster, ClusterError, ClusterStatus as _, Consistency, Read, Write};
use tribune_gossip::{ConsulEvent, EVENT_BYTES_MAX, KeyAction};
use tribune_gossip_driver::keys;
use tribune_mesh_ca_core::datacenters::WanDatacenters;
use tribune_metrics::Trends;
use tribune_pki::built_in::CertificateRequest;
use tribune_pki::signatures::{Note, ServerKeys};
use tribune_pki::{built_in, signatures};
use tribune_state::acl::{
    Access, AclCommand, AclKind, AclQuery, AclRow, Denial, Details, Grant, Resource, TokenDetails,
    is_uuid,
};
use tribune_state::backup::tokens::{NEW_NODE_POLICY, REPORT_EVENT, is_new_node_policy};
use tribune_state::connect::{ConnectCommand, LeafKind, ROOTS_MAX, Trust};
use tribune_state::ids::is_same_datacenter;
use tribune_state::level::LEVEL_MESH;
use tribune_state::{Caller, Command, NodeName, Outcome, Rights, query};

pub use self::diagnosis::keep_diagnosing;
pub use self::diagnosis::state::DiagnosisState;
pub use self::mode::{NEW_LEADER_EVENT, await_current};
pub use self::settings::{BackupRequest, CallSettings};
use super::copies::{self, SiteNow};
use super::datacenters::{self, Home, links};
use super::{Server, access, mesh};

/// Why a server refuses a client agent, for the logs of both.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum AgentRefusal {
    /// Usual in the first moment of a new agent.
    #[error("its node is not in the catalog yet")]
    NotRegistered,
    /// Usual in a new cluster. The agent asks again.
    #[error("{CLUSTER_NOT_READY}: {0}")]
    NotReady(&'static str),
    #[error("{0:?} is the name of a server; give the agent another node_name")]
    NameOfServer(String),
    #[error("this server already serves {0} agents. Add servers")]
    TooManyAgents(usize),
    #[error("{0} agents of other datacenters use this server. Add servers")]
    TooManyRemoteAgents(usize),
    #[error(
        "{0} agents with its address use this server. If many share one address, raise \
         limits.rpc_max_conns_per_client on the servers"
    )]
    TooManyOfAddress(usize),
    #[error("{0}")]
    Other(String),
}

impl From<String> for AgentRefusal {
    fn from(why: String) -> AgentRefusal {
        AgentRefusal::Other(why)
    }
}

/// How long a note for keepers lasts: with access control, and without.
const CHECKED_NOTE_MS: u64 = 3_600_000;
const OPEN_NOTE_MS: u64 = 7 * 24 * CHECKED_NOTE_MS;

/// Shorter than the time after which a client agent doubts its server.
const BACKUP_WAIT: Duration = Duration::from_millis(400);

pub(super) async fn call(
    server: &Server,
    call: ServerCall,
    caller: Caller,
) -> Result<CallOutcome, ClusterError> {
    let settings = &server.profile.calls;
    let home = home(server);
    let rights = server.rights(caller.clone(), Consistency::Stale);
    match call {
        ServerCall::Execute(..)
        | ServerCall::ExecuteForWatch(..)
        | ServerCall::ExecuteForProxy(_)
        | ServerCall::ExecuteForDns(..) => prepared_query::call(&home, call, &caller).await,
        ServerCall::NameConflicts => Ok(CallOutcome::NameConflicts(settings.name_conflicts())),
        ServerCall::Report(prefix) => {
            let rights = rights.await.ok();
            Ok(CallOutcome::Report(copies::status::report(
                server,
                &prefix,
                rights.as_ref(),
            )))
        }
        ServerCall::WhyDatacenter(name) => {
            rights.await?.require(Resource::Operator.read(""))?;
            Ok(CallOutcome::Links(
                Box::pin(links::test_all(&home, &name, &caller)).await,
            ))
        }
        ServerCall::TestLinks(name) => Ok(CallOutcome::Links(links::test_own(&home, &name).await)),
        ServerCall::RemoveDatacenter(name) => {
            rights.await?.require(Resource::Operator.write(""))?;
            Box::pin(remove_datacenter(server, &name, caller)).await
        }
        ServerCall::Replication => {
            let status = copies::status::of_tokens(server, rights.await.ok().as_ref());
            Ok(CallOutcome::Replication(status))
        }
        ServerCall::Copies(call) => copies::calls::call(server, *call, caller).await,
        ServerCall::Datacenters => Ok(CallOutcome::Datacenters(match &settings.wan {
            Some((pool, _)) => pool.datacenters().await,
            None => Vec::new(),
        })),
        ServerCall::SendEvent { name, payload } => {
            let of_consul = ConsulEvent::decode(&name, &payload).map(|event| event.name);
            rights
                .await?
                .require(Resource::Event.write(of_consul.unwrap_or(&name)))?;
            send_event(settings, name, payload).await
        }
        ServerCall::Diagnose(audience) => diagnosis::answer(server, audience, rights.await?)
            .await
            .map(CallOutcome::Diagnosis),
        ServerCall::Mode(change) => mode::call(server, change, caller).await,
        ServerCall::ForceMode(change) => mode::force(server, change, caller).await,
        ServerCall::SignAgent(request) => Box::pin(sign_agent(server, &request, caller)).await,
        ServerCall::Keyring(request) => change_keys(settings, &request, &rights.await?).await,
        ServerCall::SaveBackup(id) => {
            rights.await?.require(Resource::Acl.write(""))?;
            Ok(save_backup(server, id).await)
        }
        ServerCall::Mesh(call) => mesh::call(server, *call, caller, false).await,
        ServerCall::MeshOfPrimary(call) => mesh::call(server, *call, caller, true).await,
        ServerCall::ClusterTrend => {
            let name = server
                .view()
                .server(server.profile.raft_id)
                .map(|row| row.name.to_string());
            let name = name.unwrap_or_else(|| server.profile.rpc_address.clone());
            trends::cluster(trends_of(server), name, &rights.await?)
        }
        ServerCall::ServiceTrend(name) => trends::service(trends_of(server), &name, &rights.await?),
        ServerCall::RotateRoot => {
            rights.await?.require(Resource::Operator.write(""))?;
            rotate_root(server).await
        }
        ServerCall::KeeperNote(certificate) => {
            let rights = rights.await?;
            rights.require(Resource::Service.read("").and_below())?;
            rights.require(Resource::Node.read("").and_below())?;
            keeper_note(server, certificate, rights != Rights::All).ok_or(ClusterError::NoLeader)
        }
    }
}

impl mesh::MeshHost for Server {
    fn state(&self) -> tribune_state::View {
        self.view()
    }

    fn mesh(&self) -> &mesh::MeshState {
        &self.profile.calls.mesh
    }

    fn await_upgrade(&self) -> BoxFuture<'_, bool> {
        Box::pin(access::await_level(self, LEVEL_MESH))
    }

    fn datacenter_names(&self) -> BTreeSet<String> {
        let mut names = crate::copies::known_datacenters(self);
        names.insert(self.profile.datacenter.clone());
        names
    }

    fn wan_datacenters(&self) -> WanDatacenters {
        datacenters::in_wan_pool(&home(self))
    }

    fn site(&self) -> SiteNow {
        SiteNow::of(self)
    }

    fn is_own(&self, id: &tribune_state::copies::RowId) -> bool {
        copies::state(self).is_own(&self.view(), id)
    }

    fn is_source(&self) -> bool {
        copies::is_source(self)
    }

    fn await_owner(&self, until: tokio::time::Instant) -> BoxFuture<'_, ()> {
        Box::pin(copies::await_owner(self, until))
    }

    fn link<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<dyn Cluster>, ClusterError>> {
        Box::pin(async { Ok(copies::link(self, name).await? as Arc<dyn Cluster>) })
    }
}

fn home(server: &Server) -> Home<'_> {
    let settings = &server.profile.calls;
    let datacenter = server.profile.datacenter.as_str();
    Home {
        cluster: server,
        datacenter,
        primary: copies::status::primary(&SiteNow::of(server)),
        raft_id: server.profile.raft_id,
        view: server.view(),
        wan: settings.wan.as_ref(),
        federation: settings.federation(),
        state: &settings.datacenters,
    }
}

async fn remove_datacenter(
    server: &Server,
    name: &str,
    caller: Caller,
) -> Result<CallOutcome, ClusterError> {
    if let Err(why) = datacenters::remove(&home(server), name).await {
        return Ok(CallOutcome::Failed(why.to_string()));
    }
    mesh::ledger::forget(server, name, caller).await?;
    Ok(CallOutcome::Done)
}

async fn save_backup(server: &Server, id: u64) -> CallOutcome {
    let Some(backups) = &server.profile.calls.backups else {
        return CallOutcome::Done;
    };
    let (reply, outcome) = oneshot::channel();
    // While the task is busy, the request is dropped and the caller repeats it.
    let _ = backups.try_send((id, server.clone(), reply));
    let outcome = tokio::time::timeout(BACKUP_WAIT, outcome).await;
    outcome
        .ok()
        .and_then(Result::ok)
        .unwrap_or(CallOutcome::Pending)
}

async fn send_event(
    settings: &CallSettings,
    name: String,
    payload: Vec<u8>,
) -> Result<CallOutcome, ClusterError> {
    let have = name.len() + payload.len();
    let limit = EVENT_BYTES_MAX;
    if have > limit {
        return Err(ClusterError::TooLarge { have, limit });
    }
    let pool = settings.lan.as_ref().ok_or(ClusterError::UnknownRequest)?;
    pool.copy_event_for_consul(&name, &payload).await;
    pool.send_event(name, payload)
        .await
        .ok_or(ClusterError::Stopping)?;
    Ok(CallOutcome::Done)
}

/// Asks all agents to report their tokens. The restore names those that do not.
pub(crate) async fn ask_for_tokens(server: &Server) {
    if let Some(pool) = &server.profile.calls.lan {
        pool.send_event(REPORT_EVENT.to_owned(), Vec::new()).await;
    }
}

async fn change_keys(
    settings: &CallSettings,
    request: &KeyringRequest,
    rights: &Rights,
) -> Result<CallOutcome, ClusterError> {
    let access = if request.action == KeyAction::List {
        Access::Read
    } else {
        Access::Write
    };
    rights.require(Resource::Keyring.need(access, ""))?;
    let wan = settings.wan_keys.iter().filter(|_| !request.is_local_only);
    let pools = wan
        .map(|keys| (true, keys))
        .chain(settings.lan_keys.iter().map(|it| (false, it)));
    Ok(CallOutcome::Keyring(
        keys::carry_out(&Vec::from_iter(pools), request).await,
    ))
}

fn keeper_note(server: &Server, certificate: [u8; 32], is_checked: bool) -> Option<CallOutcome> {
    let life_ms = if is_checked {
        CHECKED_NOTE_MS
    } else {
        OPEN_NOTE_MS
    };
    let note = Note {
        certificate,
        until_ms: wall_ms() + life_ms,
        is_checked,
    };
    let view = server.view();
    // A server without a leader may not know that a token has lost its permissions.
    let root = view
        .connect()
        .active()
        .filter(|_| server.contact().known_leader)?;
    let signature = signatures::sign(root, &note)?;
    let keys = ServerKeys::of(view.connect().roots().iter().map(|root| &**root));
    Some(CallOutcome::KeeperNote(note, signature, keys))
}

async fn rotate_root(server: &Server) -> Result<CallOutcome, ClusterError> {
    // Read first: the state of a new cluster has no level until it has a leader.
    let roots = <dyn Cluster>::read(server, query::ca_roots(), Read::of(&Caller::Server)).await?;
    if server.view().system().level >= LEVEL_MESH {
        return mesh::ca::rotate(server)
            .await
            .map(|()| CallOutcome::Done)
            .or_else(|why| why.into_outcome());
    }
    let active = roots
        .iter()
        .find(|root| root.active)
        .ok_or(ClusterError::NoLeader)?;
    if roots.len() >= ROOTS_MAX {
        return Ok(CallOutcome::Failed(format!(
            "the CA has {ROOTS_MAX} roots: wait until one is removed"
        )));
    }
    let cluster = built_in::cluster_of(&active.root_cert).unwrap_or_default();
    let root = match built_in::new_root(cluster, server.profile.calls.lifetimes.root) {
        Ok(root) => Box::new(root),
        Err(error) => return Ok(CallOutcome::Failed(error.to_string())),
    };
    let command = Command::Connect(ConnectCommand::Rotate {
        root,
        replaces: active.id.clone(),
    });
    if let Outcome::Refused(why) = server.propose(command, Write::of_server()).await? {
        return Ok(CallOutcome::Failed(format!(
            "all servers need this version: {why}"
        )));
    }
    tracing::info!(replaced = active.id, "the built-in CA has a new root");
    Ok(CallOutcome::Done)
}

/// The certificate of a client agent.
pub(super) async fn sign(
    server: &Server,
    request: &CertificateRequest,
) -> Result<String, AgentRefusal> {
    allow_signing(server, request).await?;
    issue(server, request).await
}

async fn allow_signing(server: &Server, request: &CertificateRequest) -> Result<(), AgentRefusal> {
    let CertificateRequest {
        node,
        datacenter,
        caller,
        new_node,
        ..
    } = request;
    let own_datacenter = &server.profile.datacenter;
    if !is_same_datacenter(datacenter, own_datacenter) {
        let why =
            format!("its datacenter is {datacenter:?}, but the server's is {own_datacenter:?}");
        return Err(why.into());
    }
    let caller = caller.clone().of_client_agent();
    let rights = || server.rights(caller.clone(), Consistency::Default);
    let rights = match (rights().await, new_node) {
        (Err(ClusterError::Denied(_)), Some((token, id))) => {
            add_node(server, request, &token.clone().of_client_agent(), id).await?;
            rights().await
        }
        (rights, _) => rights,
    };
    let allowed = rights.and_then(|rights| Ok(rights.require(Resource::Node.write(node))?));
    allowed.map_err(|why| match (not_ready(server, &why), &why) {
        (Some(refusal), _) => refusal,
        (None, ClusterError::Denied(_)) => {
            format!("{why}; acl.tokens.agent needs node:write for {node:?}").into()
        }
        (None, _) => why.to_string().into(),
    })?;
    check_is_no_server(server, node)
}

async fn issue(server: &Server, request: &CertificateRequest) -> Result<String, AgentRefusal> {
    let view = server.view();
    mesh::ledger::hold_root(server, &view, LeafKind::Agent).await;
    let root = view
        .connect()
        .active()
        .ok_or(AgentRefusal::NotReady("its built-in CA has no root"))?;
    // After a rotation, the chain lets clients that know only the old root reach the agent.
    let signed = built_in::sign(root, request, server.profile.calls.lifetimes.leaf);
    Ok(
        signed.map_err(|why| why.to_string())?
            + &Trust::of_own_roots(view.connect()).chain.concat(),
    )
}

/// [`sign`] as the outcome of a call, within the CA's rate limit. The certificate has its chain.
async fn sign_agent(
    server: &Server,
    request: &CertificateRequest,
    caller: Caller,
) -> Result<CallOutcome, ClusterError> {
    if caller != Caller::Server {
        return Err(ClusterError::UnknownRequest);
    }
    let allowed = allow_signing(server, request).await;
    if allowed.is_ok() && !mesh::ca::may_sign_now(server) {
        return Ok(CallOutcome::Mesh(MeshOutcome::NotNow));
    }
    let issued = match allowed {
        Ok(()) => issue(server, request).await,
        Err(why) => Err(why),
    };
    match issued {
        Ok(pem) => {
            let view = server.view();
            Ok(CallOutcome::Mesh(MeshOutcome::Signed {
                pem,
                trust: view.trust(),
                index: view.index(),
            }))
        }
        Err(AgentRefusal::NotReady(_)) => Err(ClusterError::NoLeader),
        Err(why) => Ok(CallOutcome::Failed(why.to_string())),
    }
}

/// The refusal for an error that every new cluster has for a while.
fn not_ready(server: &Server, error: &ClusterError) -> Option<AgentRefusal> {
    Some(AgentRefusal::NotReady(match error {
        ClusterError::NoLeader => "it has no leader",
        ClusterError::Denied(Denial::NotBootstrapped) if server.view().acl().is_initialized() => {
            "access control waits for `tribune acl bootstrap`"
        }
        ClusterError::Denied(Denial::NotBootstrapped) => "access control is starting",
        _ => return None,
    }))
}

/// Where the agent records the last hour.
pub fn trends_of(server: &Server) -> &Arc<Trends> {
    &server.profile.calls.trends
}

fn check_is_no_server(server: &Server, node: &str) -> Result<(), AgentRefusal> {
    if server
        .view()
        .servers()
        .any(|row| row.name.folded() == NodeName::from(node).folded())
    {
        return Err(AgentRefusal::NameOfServer(node.to_owned()));
    }
    Ok(())
}

/// Makes the secret of a request the token of its node, if the name is new.
async fn add_node(
    server: &Server,
    CertificateRequest { node, caller, .. }: &CertificateRequest,
    token: &Caller,
    node_id: &str,
) -> Result<(), AgentRefusal> {
    let cluster: &dyn Cluster = server;
    let datacenter = server.profile.datacenter.clone();
    let own = cluster
        .read(query::acl(AclQuery::OwnToken), Read::of(token))
        .await;
    let own = own.map_err(|why| {
        not_ready(server, &why).unwrap_or_else(|| format!("auto_encrypt.token: {why}").into())
    })?;
    let may_add = own.iter().flat_map(AclRow::grants).any(|grant| {
        matches!(grant, Grant::Link { kind: AclKind::Policy, name, .. } if is_new_node_policy(name))
    });
    if !may_add || !is_uuid(caller.expose()) {
        return Err(format!("auto_encrypt.token lacks the policy {NEW_NODE_POLICY}").into());
    }
    check_is_no_server(server, node)?;
    let found = cluster
        .read(
            query::node(NodeName::from(&**node)),
            Read::of(&Caller::Server),
        )
        .await;
    // The leader registers an agent that joins the pool. Only the agent adds metadata.
    let is_new = match &*found.map_err(|why| why.to_string())? {
        None => return Err(AgentRefusal::NotRegistered),
        Some((row, services)) => row.id == node_id && row.meta.is_none() && services.is_empty(),
    };
    let own_grant = Grant::Node {
        name: node.clone(),
        datacenter: datacenter.clone(),
    };
    let mut accessor = node_accessor(node, None);
    // An earlier version has used the accessor of the primary datacenter in all of them.
    let earlier = server.view().acl().get(AclKind::Token, &accessor).cloned();
    if (server.view().has_acl_copies() || !copies::is_primary(server))
        && !earlier.is_some_and(|row| row.grants().contains(&own_grant))
    {
        accessor = node_accessor(node, Some(&datacenter));
    }
    let grants = vec![
        own_grant,
        Grant::Template {
            template: "builtin/dns".to_owned(),
            name: None,
            datacenters: Vec::new(),
        },
    ];
    let details = TokenDetails {
        secret: caller.expose().into(),
        grants,
        ..TokenDetails::default()
    };
    let description = format!("Agent token of the node {node}");
    let row = AclRow {
        description,
        ..AclRow::new(&accessor, Details::Token(details))
    };
    if is_new && is_uuid(node_id) {
        let command = Command::Acl(AclCommand::BuiltIn(Box::new(row)));
        match cluster
            .propose(command, Write::of_server())
            .await
            .map_err(|why| why.to_string())?
        {
            Outcome::Acl(_) => {
                tracing::info!(node, accessor, "created a token for a new node");
                return Ok(());
            }
            Outcome::Refused(why) => return Err(why.to_string().into()),
            _ => {}
        }
    }
    Err(format!(
        "the node name {node:?} is already taken; choose another one, or set acl.tokens.agent to a \
         token with node:write for it. If this machine replaces one that was set up in the same \
         way, run `tribune operator readmit {node}`"
    )
    .into())
}

/// The accessor of the token that a node gets when it is added. A secondary datacenter adds its
/// name, since it has copies of the primary's tokens.
pub fn node_accessor(node: &str, secondary: Option<&str>) -> String {
    let place = secondary.map(|name| format!("{name} ")).unwrap_or_default();
    let name = format!("tribune {place}node {node}").to_lowercase();
    let hash = digest::digest(&digest::SHA256, name.as_bytes());
    let bytes = hash.as_ref().first_chunk().copied().unwrap_or_default();
    uuid::Builder::from_custom_bytes(bytes)
        .into_uuid()
        .to_string()
}
