//! The work of the mesh's certificate authority (CA) in a promotion, which makes this secondary
//! datacenter the primary.
//!
//! A secondary keeps a copy of the primary's CA settings in its ledger, a replicated record of the
//! CA. Before a promotion, `obstacles` lists the settings that would be lost. After it, `inherit`
//! takes over the old primary's settings and roots.
//!
//! The CA's settings have three forms. `RawConfig` is the JSON that the operator has set.
//! `CaSettings` is its parsed form, with defaults from the server's files (`mesh().settings`).
//! `SharedSettings` is the part that datacenters send to each other, without the private key.

use serde_json::Value;
use tribune_cluster::ClusterError;
use tribune_cluster::server_call::{MeshCall, MeshOutcome};
use tribune_mesh_ca::{CaSettings, rotation, signing};
use tribune_mesh_ca_rotation::change_ledger;
use tribune_mesh_ca_rotation::promotion::{self, Handover};
use tribune_mesh_model::settings::RawConfig;
use tribune_state::mesh_ca::{
    CaChange, ConnectCommand, LedgerChange, MeshCa, SharedSettings, Trust,
};
use tribune_state::{Caller, Command, Secret, View};

use super::{MeshError, MeshHost, ask_datacenter, ca, ledger, propose};

/// The CA settings that this datacenter would have after becoming the primary, when it inherits the
/// settings of the current primary.
struct Merged {
    /// The CA's `Config` once this datacenter is the primary, or `None` if it does not change.
    config: Option<RawConfig>,
    /// The parsed settings with which the CA will sign.
    ca_settings: CaSettings,
    /// Messages for the operator about the CA settings that would be lost if this datacenter became
    /// the primary.
    conflicts: Vec<String>,
}

/// Returns this datacenter's CA settings, in the form that datacenters share with each other.
pub(super) fn own_settings(
    server: &dyn MeshHost,
    view: &View,
) -> Result<SharedSettings, MeshError> {
    let config = ca::stored_config(view)?.unwrap_or_default();
    Ok(ca::settings(server, view).shared(&config, rotation::active_root(view)?))
}

/// Fetches the primary datacenter's CA settings. Also stores them, unless a server of this
/// datacenter is too old to support that.
pub(super) async fn fetch_and_store_settings(
    server: &dyn MeshHost,
    primary: &str,
    caller: &Caller,
) -> Result<SharedSettings, MeshError> {
    let outcome = ask_datacenter(server, primary, MeshCall::SharedSettings, caller.clone()).await?;
    let MeshOutcome::SharedSettings(shared) = outcome else {
        return Err(ClusterError::UnknownRequest.into());
    };
    let view = server.state();
    if ca::context(server, &view).has_ledger()
        && view.connect().ledger().primary_settings != *shared
    {
        let change = LedgerChange::PutPrimarySettings((*shared).clone());
        ledger::write(server, vec![change_ledger(change)]).await?;
    }
    Ok(*shared)
}

/// Lists the CA settings that would be lost if this datacenter became the primary. For example, if
/// both datacenters set different values for one setting, only one of the values can survive.
///
/// Pass true for `is_planned` if the current primary is reachable and still acts as the primary.
/// Its settings are then fetched again. Otherwise, or if the fetch fails, this datacenter's stored
/// copy of them is used.
pub(crate) async fn obstacles(
    server: &dyn MeshHost,
    caller: &Caller,
    is_planned: bool,
) -> Vec<String> {
    let snapshot = server.context();
    let federation = snapshot.context();
    if federation.is_primary() || !server.mesh().settings.is_enabled {
        return Vec::new();
    }
    let primary = federation.primary();
    let fetched = if is_planned {
        fetch_and_try_to_store_settings(server, primary, caller).await
    } else {
        None
    };
    // The code above may have fetched the primary's CA settings and stored them. Read the state
    // afterwards, so that it includes those settings.
    let view = server.state();
    let stored_copy = &view.connect().ledger().primary_settings;
    let shared_by_primary = fetched.as_ref().unwrap_or(stored_copy);
    let Merged {
        ca_settings: merged_settings,
        mut conflicts,
        ..
    } = match merge_with_primary(server, &view, shared_by_primary) {
        Ok(merged) => merged,
        Err(error) => return vec![error.to_string()],
    };
    // When this datacenter becomes the primary, it takes over the old primary's CA settings from
    // `stored_copy`. The fetch above normally updates that copy, but cannot if a server in either
    // datacenter runs an older version of Tribune. The fetched settings would then be lost.
    let is_fetched_but_not_stored = shared_by_primary != stored_copy;
    // Failing to take over the primary's CA settings does no harm if this datacenter already uses
    // the same certificate lifetimes and signing rate.
    let would_change_values = || !merged_settings.has_values_of(&ca::settings(server, &view));
    if is_fetched_but_not_stored && would_change_values() {
        conflicts.push(format!(
            "the CA of {primary} has other settings, such as LeafCertTTL, and an earlier \
             version cannot pass them on: upgrade both datacenters, or set the same values with \
             `tribune connect ca set-config`"
        ));
    }
    conflicts
}

/// Fetches the primary datacenter's CA settings, or returns `None` if that fails. Also stores them,
/// so that this datacenter can take them over if it becomes the primary. They are not stored if a
/// server in either datacenter is too old to support that.
async fn fetch_and_try_to_store_settings(
    server: &dyn MeshHost,
    primary: &str,
    caller: &Caller,
) -> Option<SharedSettings> {
    if let Ok(shared) = fetch_and_store_settings(server, primary, caller).await {
        return Some(shared);
    }
    // The primary may run an older version of Tribune, so fall back to `MeshCall::CaConfig`, which
    // every version understands. If the primary is unreachable, the fallback fails too.
    let outcome = ask_datacenter(server, primary, MeshCall::CaConfig, caller.clone()).await;
    let Ok(MeshOutcome::CaConfig(json)) = outcome else {
        return None;
    };
    let response: Value = serde_json::from_slice(json.expose().as_bytes()).ok()?;
    let config = response.get("Config")?.as_object()?;
    let settings = CaSettings::parse(config, server.mesh().settings.lifetimes).ok()?;
    let view = server.state();
    Some(SharedSettings {
        has_own_key: !settings.private_key.is_empty(),
        has_own_root: !settings.root_cert.is_empty(),
        // Derive the remaining fields from the primary's CA configuration. `shared` also takes the
        // primary's root certificate, but uses it only for the two fields that are set above. So
        // passing this datacenter's own root does no harm.
        ..settings.shared(config, view.connect().active()?)
    })
}

/// Merges the primary's CA settings into this datacenter's CA config, as a promotion would.
///
/// Fails if a setting cannot be parsed. If the merged settings can be parsed but do not fit
/// together, this datacenter keeps its own, and the result's `conflicts` reports the problem.
fn merge_with_primary(
    server: &dyn MeshHost,
    view: &View,
    shared_by_primary: &SharedSettings,
) -> Result<Merged, MeshError> {
    let local = own_settings(server, view)?;
    let handover = Handover {
        primary: shared_by_primary,
        promoted: &local,
    };
    let conflicts = handover
        .conflicts()
        .iter()
        .map(ToString::to_string)
        .collect();
    let mut merged = Merged {
        config: None,
        ca_settings: ca::settings(server, view),
        conflicts,
    };
    let inherited = handover.inherited();
    if inherited.is_empty() {
        return Ok(merged);
    }

    let mut config = ca::stored_config(view)?.unwrap_or_default();
    for (name, value) in inherited {
        let value = value
            .json
            .parse()
            .map_err(|error| format!("cannot read {name} of the primary's CA: {error}"))?;
        config.insert(name.to_owned(), value);
    }
    config.sort_keys();
    let file_lifetimes = server.mesh().settings.lifetimes;
    let ca_settings = CaSettings::parse(&config, file_lifetimes)?;
    match ca_settings.check(file_lifetimes) {
        Ok(()) => {
            merged.config = Some(config);
            merged.ca_settings = ca_settings;
        }
        Err(error) => merged.conflicts.push(format!(
            "the settings of the primary's CA do not fit those of the promoted datacenter: {error}"
        )),
    }
    Ok(merged)
}

/// Makes this datacenter's CA the root CA of the mesh, after this datacenter has become the
/// primary. `old_primary_trust` contains the roots and the chain that it received from the old
/// primary.
///
/// If a concurrent write changes the CA, this function stores nothing and still returns `Ok`,
/// because the next call of `ca::signing_view` tries again.
pub(super) async fn inherit(
    server: &dyn MeshHost,
    view: &View,
    old_primary_trust: &Trust,
) -> Result<(), MeshError> {
    let ca_context = ca::context(server, view);
    let Merged {
        config,
        ca_settings,
        conflicts,
    } = merge_with_primary(server, view, &ca_context.ledger().primary_settings)?;
    let mut mesh_ca = MeshCa {
        // Only a secondary keeps the roots and the chain that it has received from a primary.
        primary: None,
        ..view.mesh_ca().clone()
    };
    if let Some(config) = config {
        mesh_ca.config = Some(Secret::new(Value::from(config).to_string()));
    }
    // Keep the old CA roots trusted until the service certificates from before the promotion have
    // expired. Twice their lifetime leaves a safety margin.
    let leaves_end_s = ca_context
        .now_s
        .saturating_add_unsigned(2 * ca_context.service_life.as_secs());
    mesh_ca.earlier_leaves_end_s = mesh_ca.earlier_leaves_end_s.max(leaves_end_s);

    // Create the root that replaces the old primary's. `successor` gives its name, and the
    // certificates that link it to the earlier roots (`cross_signed`). There is no `successor` if
    // this datacenter can keep the root from an earlier time as the primary.
    let mut new_root = None;
    if let Some(successor) = promotion::successor(ca_context)
        && let Some(old_primary_root) = old_primary_trust.active()
    {
        let local_root = rotation::active_root(view)?;
        new_root = Some(signing::promoted_root(
            local_root,
            successor.name,
            &old_primary_root.root_cert,
            ca_settings.lifetimes.root,
        )?);
        mesh_ca.cross_signed = successor.cross_signed;
    }

    let change = CaChange {
        // The change applies only if the table of roots still has this index.
        checked_at: view.connect().index,
        ca: mesh_ca,
        root: new_root,
    };
    let command = Command::Connect(ConnectCommand::Inherit(
        change.into(),
        old_primary_trust.roots.clone(),
    ));
    // The command makes this datacenter's CA the root CA of the mesh. It has no effect if a
    // concurrent write has changed the CA. The next call of `ca::signing_view` then tries again if
    // necessary.
    let is_stored = propose(server, command).await?;
    if is_stored {
        tracing::info!("this datacenter is now the primary, so its root signs for the mesh");
        for reason in conflicts {
            tracing::warn!(
                why = reason,
                "a setting of the CA was lost when this datacenter became the primary"
            );
        }
    }
    Ok(())
}
