//! Writes the configuration entries of a server's files.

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
use tribune_server::{Server, copies};
use tribune_state::Caller;

/// How often a server looks whether it has become the one to write them.
const LEADER_PAUSE: Duration = Duration::from_millis(100);
/// An entry that cannot be written is tried again after this time.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
const DENIAL_WARNING: &str = "unless the service already has intentions, all its callers are \
    denied: fix its entry in config_entries.bootstrap, and apply it with `config write`";

/// A leader writes the missing entries of `config_entries.bootstrap`: once, and after a reload.
pub async fn run(server: Server, handle: Arc<ApiHandle>) {
    let mut config = handle.config();
    loop {
        let mut entries = Vec::new();
        for (number, sent) in config
            .borrow_and_update()
            .bootstrap_entries
            .expose()
            .iter()
            .enumerate()
        {
            match Entry::decode(sent) {
                Ok(entry) => entries.push(entry),
                Err(why) => {
                    tracing::error!(
                        number, %why,
                        "an entry of config_entries.bootstrap is invalid"
                    );
                    if let Some(denial) = denial_for(sent) {
                        tracing::error!(service = denial.name(), "{DENIAL_WARNING}");
                        entries.push(denial);
                    }
                }
            }
        }
        for entry in &entries {
            for why in warnings::for_writer(entry) {
                tracing::warn!(
                    kind = entry.kind(),
                    name = entry.name(),
                    "config_entries.bootstrap: {why}"
                );
            }
        }
        let api = handle.api();
        let is_needed = !entries.is_empty();
        let is_primary = api.config.node.primary_datacenter == api.config.node.datacenter;
        if is_needed && !is_primary {
            tracing::warn!("config_entries.bootstrap has an effect only in the primary datacenter");
        }
        let write = async {
            write_missing(&server, &api, entries).await;
            std::future::pending().await
        };
        tokio::select! {
            () = write, if is_needed && is_primary => {}
            changed = config.changed() => if changed.is_err() { return },
        }
    }
}

/// The entries that a new cluster of this server gets without a user.
pub fn automatic(config: &RuntimeConfig) -> AutomaticEntries {
    let mut bootstrap = EntryTables::default();
    // Of two with the same name, only the first is written.
    for sent in config.bootstrap_entries.expose().iter().rev() {
        if let Some(entry) = Entry::decode(sent).ok().or_else(|| denial_for(sent)) {
            bootstrap.put(entry.to_row());
        }
    }
    let are_copies = config.node.primary_datacenter != config.node.datacenter;
    AutomaticEntries {
        bootstrap,
        are_copies,
    }
}

/// What the agent would log about the entries. None of it stops its start.
pub fn warnings(config: &RuntimeConfig) -> Vec<String> {
    let mut all = Vec::new();
    for (number, sent) in config.bootstrap_entries.expose().iter().enumerate() {
        let found = match Entry::decode(sent) {
            Err(why) if denial_for(sent).is_some() => {
                vec![not_written(&why), DENIAL_WARNING.to_owned()]
            }
            Err(why) => vec![not_written(&why)],
            Ok(entry) => match validate(&entry, &entry.to_row()) {
                Err(why) => vec![not_written(&why)],
                Ok(()) => warnings::for_writer(&entry),
            },
        };
        all.extend(
            found
                .iter()
                .map(|why| format!("config_entries.bootstrap[{number}]: {why}")),
        );
    }
    all
}

/// The warning about an invalid entry. A warning has one line, so a list of errors is joined.
fn not_written(why: &dyn Display) -> String {
    let why = why.to_string();
    let lines: Vec<&str> = why
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    match lines.split_first() {
        Some((heading, items)) if !items.is_empty() => {
            format!("it would not be written: {heading} {}", items.join("; "))
        }
        _ => format!("it would not be written: {why}"),
    }
}

/// What stands in for invalid intentions, which may have been meant to deny.
fn denial_for(sent: &Value) -> Option<Entry> {
    let text = |key| {
        let mut members = sent.as_object()?.iter();
        members
            .find(|(name, _)| name.eq_ignore_ascii_case(key))?
            .1
            .as_str()
    };
    let service = text("Name").filter(|_| text("Kind") == Some(kind::INTENTIONS))?;
    let all = IntentionSource {
        name: WILDCARD.to_owned(),
        action: Action::Deny.into(),
        description: "Its entry in config_entries.bootstrap is invalid".to_owned(),
        ..IntentionSource::default()
    };
    Some(Entry::from(ServiceIntentions::new(service, vec![all])).with_defaults())
}

/// An entry may depend on a later one, so the rounds go on while any succeeds.
async fn write_missing(server: &Server, api: &Api, mut entries: Vec<Entry>) {
    while !entries.is_empty() {
        // After a promotion, the files may still name this datacenter as the primary.
        while !api.cluster.status().is_leader || !copies::is_primary(server) {
            sleep(LEADER_PAUSE).await;
        }
        let count = entries.len();
        let mut errors = Vec::new();
        for entry in std::mem::take(&mut entries) {
            let write = MeshCall::Write(EntryWrite::Put {
                json: entry.to_row().json,
                cas: Some(0),
            });
            if let Err(error) = api.mesh().call(&Caller::Server, write).await {
                errors.push(format!("{}/{}: {error}", entry.kind(), entry.name()));
                entries.push(entry);
            }
        }
        if entries.len() == count {
            tracing::error!(
                why = errors.join("; "),
                "cannot write config_entries.bootstrap: the leader will retry"
            );
            sleep(RETRY_PAUSE).await;
        }
    }
}
