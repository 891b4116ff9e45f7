//! The leader of a secondary datacenter copies the primary's entries and roots, and has the primary
//! sign its own key.
//!
//! Invariant: entries are deleted only for the primary that they came from. That primary is known
//! by its trust domain, which rotations and backups keep and an empty primary lacks.

use std::sync::PoisonError;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_mesh::{EntryTables, write};
use tribune_state::config_entry::EntryQuery;
use tribune_state::connect::{MeshCa, Trust};
use tribune_state::level::LEVEL_MESH;
use tribune_state::{Caller, Command, Query, View, query};

use super::{MeshError, MeshHost as _, ask_primary, ca, propose};
use crate::clock::wall_ms;
use crate::cluster::{ClusterError, Read, Wait};
use crate::server::Server;
use crate::server::datacenters::SourceError;
use crate::server_call::{MeshCall, MeshOutcome};
use crate::task::{Task, boxed};
use crate::tls::{CertificateInfo, built_in, mesh};

/// The pause after an error, and how soon the task notices a change of this server.
const INTERVAL: Duration = Duration::from_millis(500);
/// Without a change, the copies are compared this often.
const QUIET_TIME_MAX: Duration = Duration::from_secs(60);
/// Datacenters that start together need a moment to find each other.
const WARN_AFTER: Duration = Duration::from_secs(15);

/// Runs until it is dropped. In the primary datacenter, it ends soon.
pub fn run(server: Server) -> Task {
    boxed(async move {
        let Some(secondary) = &server.profile.calls.secondary else {
            while server.view().mesh_ca().primary.is_some() {
                sleep(INTERVAL).await;
                if is_leader(&server)
                    && let Err(error) = ca::signing_view(&server).await
                {
                    tracing::debug!(%error, "cannot return to this datacenter's own root");
                }
            }
            return;
        };
        let (mut worked_at, mut logged) = (Instant::now(), String::new());
        loop {
            let why = match round(&server, &secondary.token(), &mut worked_at).await {
                Ok(()) => String::new(),
                Err(MeshError::Cluster(error)) => SourceError::from(error).to_string(),
                Err(MeshError::Refused(why)) => why,
            };
            server
                .profile
                .calls
                .mesh
                .copy_error
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone_from(&why);
            if why.is_empty() {
                logged.clear();
                continue;
            }
            if worked_at.elapsed() > WARN_AFTER
                && std::mem::replace(&mut logged, why.clone()) != why
            {
                tracing::warn!(
                    why,
                    "cannot copy the mesh's entries and roots from the primary datacenter: the \
                     server will retry"
                );
            }
            sleep(INTERVAL).await;
        }
    })
}

fn is_leader(server: &Server) -> bool {
    use tribune_replica::requests::ServerAccess as _;
    server.shared.role().is_leader && server.view().system().level >= LEVEL_MESH
}

/// Copies what differs, and waits for the next change in either datacenter.
async fn round(server: &Server, token: &Caller, worked_at: &mut Instant) -> Result<(), MeshError> {
    if !is_leader(server) {
        sleep(INTERVAL).await;
        *worked_at = Instant::now();
        return Ok(());
    }
    let (primary, copies, began) =
        (server.primary().await?, query::entries(EntryQuery::Copies), Instant::now());
    let rows = primary.read(copies.clone(), Read::of(token)).await?;
    let trust = primary.read(query::trust(), Read::of(token)).await?;
    let (entries, took) = (EntryTables::of(&rows), began.elapsed());
    check_origin(&server.view(), &entries, &trust)?;
    while let Some(command) = write::next_copy(server.view().entries(), &entries) {
        if !propose(server, Command::Entries(command.into())).await? {
            return Err("the entries were changed at the same time".into());
        }
    }
    // Intentions come first: proxies serve once they have certificates.
    copy_trust(server, token, &trust).await?;
    *worked_at = Instant::now();
    let indexes = |view: View| (view.entries().indexes, view.connect().index);
    let copied = indexes(server.view());
    let own_change = async {
        while indexes(server.view()) == copied {
            sleep(INTERVAL).await;
        }
    };
    // A primary that changes all the time takes half of this task's time at most.
    sleep(took.min(INTERVAL)).await;
    let after = |index| Read { wait: Some(Wait { index, max: QUIET_TIME_MAX }), ..Read::of(token) };
    tokio::select! {
        changed = primary.ask(copies.query, after(rows.shared().answer().index)) => drop(changed?),
        changed = primary.ask(Query::Trust, after(trust.shared().answer().index)) => drop(changed?),
        () = own_change => {}
    }
    Ok(())
}

fn check_origin(view: &View, entries: &EntryTables, trust: &Trust) -> Result<(), String> {
    let domain = |trust: &Trust| trust.active().map(|root| mesh::trust_domain(&root.root_cert));
    let mut own = view.entries().list("");
    own.retain(|row| entries.get(&row.kind, &row.name).is_none());
    match own.first() {
        Some(row) if domain(&view.trust()) != domain(trust) => Err(format!(
            "the primary is a new cluster, and lacks {} of this datacenter's entries, such as \
             {}/{}. Restore the primary from a backup, or write them there",
            own.len(),
            row.kind,
            row.name
        )),
        _ => Ok(()),
    }
}

async fn copy_trust(server: &Server, token: &Caller, trust: &Trust) -> Result<(), MeshError> {
    let view = server.view();
    let (own, held) = (ca::active(&view)?, view.mesh_ca().primary.as_ref());
    let is_young = |info: &CertificateInfo| {
        (wall_ms() / 1000).cast_signed() < built_in::renew_at_s(info.not_before_s, info.not_after_s)
    };
    let is_good = |pem: &&String| {
        mesh::authority(own, pem).is_ok()
            && CertificateInfo::parse_pem(pem.as_bytes()).iter().all(is_young)
    };
    let kept =
        held.filter(|held| held.active() == trust.active()).and_then(|held| held.chain.first());
    let (intermediate, mut trust) = match kept.filter(is_good) {
        Some(pem) => (pem.clone(), trust.clone()),
        None => {
            let request =
                mesh::signing_request(own).ok_or("this datacenter's root has no usable key")?;
            match ask_primary(server, MeshCall::SignIntermediate(request), token.clone()).await? {
                MeshOutcome::Signed { pem, trust, .. } => (pem, trust),
                _ => return Err(ClusterError::UnknownRequest.into()),
            }
        }
    };
    trust.chain.insert(0, intermediate);
    if held == Some(&trust) {
        return Ok(());
    }
    ca::store(server, &view, MeshCa { primary: Some(trust), ..view.mesh_ca().clone() }, None).await
}
