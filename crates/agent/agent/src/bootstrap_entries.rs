//! Writes the entries of the `config_entries.bootstrap` setting to the cluster, unless they exist.
//!
//! `run` does the writing. `automatic` and `warnings` only describe what it would write and log.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;
use tribune_cluster::server_call::MeshCall;
use tribune_config::RuntimeConfig;
use tribune_http_api::{Api, ApiHandle};
use tribune_mesh_model::entry::{Action, Entry, IntentionSource, ServiceIntentions};
use tribune_mesh_model::{EntryTables, WILDCARD, kind};
use tribune_mesh_rules::validation::validate;
use tribune_mesh_rules::warnings;
use tribune_mesh_rules::write::EntryWrite;
use tribune_replica::AutomaticEntries;
use tribune_server::{Server, federation_driver};
use tribune_state::Caller;

/// How often a server checks whether it has become the leader. Only the leader writes the
/// configuration entries that are listed in `config_entries.bootstrap`.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An entry that cannot be written is tried again after this time.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// The check-and-set index with which a write succeeds only if the entry does not exist yet.
const ONLY_IF_ABSENT: u64 = 0;
const DENIAL_WARNING: &str = "unless the service already has intentions, all its callers are \
    denied: fix its entry in config_entries.bootstrap, and apply it with `config write`";

/// Writes the missing entries of `config_entries.bootstrap` as soon as this server is the leader of
/// the primary datacenter: once after the start, and again after each reload.
pub async fn run(server: Server, handle: Arc<ApiHandle>) {
    let mut config = handle.config();
    loop {
        let entries = decode_entries(config.borrow_and_update().bootstrap_entries.expose());
        log_warnings(&entries);

        let api = handle.api();
        let has_entries = !entries.is_empty();
        let is_configured_as_primary =
            api.config.node.primary_datacenter == api.config.node.datacenter;
        let should_write = has_entries && is_configured_as_primary;
        if has_entries && !is_configured_as_primary {
            tracing::warn!("config_entries.bootstrap has an effect only in the primary datacenter");
        }
        // Only a reload may end the `select!`, so that the entries are written once per
        // configuration. This future therefore idles after writing. A reload also cancels
        // unfinished writing.
        let write_then_idle = async {
            write_missing(&server, &api, entries).await;
            std::future::pending().await
        };
        tokio::select! {
            () = write_then_idle, if should_write => {}
            changed = config.changed() => if changed.is_err() { return },
        }
    }
}

/// Decodes the entries of the setting `config_entries.bootstrap`, and logs the invalid ones.
///
/// An invalid `service-intentions` entry may have been meant to deny some callers, so skipping it
/// could leave its service open. If it names a service, it is replaced by an entry that denies all
/// callers.
fn decode_entries(values: &[Value]) -> Vec<Entry> {
    let mut entries = Vec::new();
    for (number, value) in values.iter().enumerate() {
        match Entry::decode(value) {
            Ok(entry) => entries.push(entry),
            Err(error) => {
                tracing::error!(
                    number, why = %error,
                    "an entry of config_entries.bootstrap is invalid"
                );
                if let Some(denial) = denial_for(value) {
                    tracing::error!(service = denial.name(), "{DENIAL_WARNING}");
                    entries.push(denial);
                }
            }
        }
    }
    entries
}

fn log_warnings(entries: &[Entry]) {
    for entry in entries {
        for warning in warnings::for_writer(entry) {
            tracing::warn!(
                kind = entry.kind(),
                name = entry.name(),
                "config_entries.bootstrap: {warning}"
            );
        }
    }
}

/// Returns the configuration entries that a new cluster gets automatically, without any user
/// writing them. Callers use the list to tell these entries apart from user data. This function
/// writes nothing to the cluster; `run` does that.
pub fn automatic(config: &RuntimeConfig) -> AutomaticEntries {
    let mut bootstrap = EntryTables::default();
    // If two entries have the same kind and name, only the first is written. Iterating in
    // reverse lets the first one overwrite the second here.
    for value in config.bootstrap_entries.expose().iter().rev() {
        if let Some(entry) = Entry::decode(value).ok().or_else(|| denial_for(value)) {
            bootstrap.put(entry.to_row());
        }
    }
    // A secondary datacenter gets its entries by replication from the primary.
    let are_copies = config.node.primary_datacenter != config.node.datacenter;
    AutomaticEntries {
        bootstrap,
        are_copies,
    }
}

/// Returns the warnings that the agent would log about `config_entries.bootstrap`. None of these
/// problems prevents the agent from starting.
pub fn warnings(config: &RuntimeConfig) -> Vec<String> {
    let mut messages = Vec::new();
    for (number, value) in config.bootstrap_entries.expose().iter().enumerate() {
        let entry_warnings = match Entry::decode(value) {
            Err(error) if denial_for(value).is_some() => {
                vec![not_written(&error), DENIAL_WARNING.to_owned()]
            }
            Err(error) => vec![not_written(&error)],
            Ok(entry) => match validate(&entry, &entry.to_row()) {
                Err(error) => vec![not_written(&error)],
                Ok(()) => warnings::for_writer(&entry),
            },
        };
        for warning in entry_warnings {
            messages.push(format!("config_entries.bootstrap[{number}]: {warning}"));
        }
    }
    messages
}

/// Formats the warning about an invalid entry. A warning must fit on one line, so a list of errors
/// is joined with semicolons.
fn not_written(error: &dyn Display) -> String {
    let message = error.to_string();
    let lines: Vec<&str> = message
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    match lines.split_first() {
        Some((heading, items)) if !items.is_empty() => {
            format!("it would not be written: {heading} {}", items.join("; "))
        }
        _ => format!("it would not be written: {message}"),
    }
}

/// Returns an entry that denies all callers of the service that an invalid `service-intentions`
/// entry names. Returns `None` for other kinds of entry, or if no service is named.
fn denial_for(invalid: &Value) -> Option<Entry> {
    if string_field(invalid, "Kind") != Some(kind::INTENTIONS) {
        return None;
    }
    let service = string_field(invalid, "Name")?;
    let deny_all = IntentionSource {
        name: WILDCARD.to_owned(),
        action: Action::Deny.into(),
        description: "Its entry in config_entries.bootstrap is invalid".to_owned(),
        ..IntentionSource::default()
    };
    Some(Entry::from(ServiceIntentions::new(service, vec![deny_all])).with_defaults())
}

/// Looks up a string field of a JSON object, ignoring the case of the key.
fn string_field<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    let mut fields = object.as_object()?.iter();
    let (_, value) = fields.find(|(name, _)| name.eq_ignore_ascii_case(key))?;
    value.as_str()
}

/// Writes each entry that does not exist yet. An entry may depend on a later one, so failed writes
/// are retried immediately after a round that made progress, and after a pause otherwise.
async fn write_missing(server: &Server, api: &Api, mut entries: Vec<Entry>) {
    while !entries.is_empty() {
        // After another datacenter has been promoted, the configuration files may still name this
        // one as the primary, so check the server's state.
        while !api.cluster.status().is_leader || !federation_driver::is_primary(server) {
            sleep(LEADER_POLL_INTERVAL).await;
        }
        let missing_before = entries.len();
        let mut errors = Vec::new();
        for entry in std::mem::take(&mut entries) {
            let write = MeshCall::Write(EntryWrite::Put {
                json: entry.to_row().json,
                cas: Some(ONLY_IF_ABSENT),
            });
            if let Err(error) = api.mesh().call(&Caller::Server, write).await {
                errors.push(format!("{}/{}: {error}", entry.kind(), entry.name()));
                entries.push(entry);
            }
        }
        let has_made_progress = entries.len() < missing_before;
        if !has_made_progress {
            tracing::error!(
                why = errors.join("; "),
                "cannot write config_entries.bootstrap: the leader will retry"
            );
            sleep(RETRY_PAUSE).await;
        }
    }
}
