//! Turns Consul's files into Tribune's. What differs from the record of the last import is Consul's
//! change, and wins. All else stays as Tribune left it.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use serde::Serialize;
use tribune_agent_core::import::{Import, Merged};
use tribune_agent_core::{HEARTBEAT_FILE, Heartbeat, REGISTRATIONS_FILE};
use tribune_auth::agent_tokens::TOKENS_FILE;
use tribune_config::RuntimeConfig;
use tribune_disk::FileDisk;
use tribune_gossip_driver::{known_agents, own_cluster};
use tribune_ordering::CollectOrdered as _;
use tribune_os::clock::{since_boot, unix_time};
use tribune_server::Identity;
use uuid::Uuid;

use crate::consul_files::ConsulFiles;
use crate::record::{Digest, RECORD_FILE, Record};
use crate::staging::StagedFile;
use crate::{TakeoverError, read_file};

/// What an import has done. The log does not exist yet at that time.
#[derive(Debug)]
pub struct Report {
    /// The numbers of new or changed registrations.
    services: usize,
    checks: usize,
    pub(crate) warnings: Vec<String>,
}

impl Report {
    pub fn log(&self) {
        let Report {
            services,
            checks,
            warnings,
        } = self;
        tracing::info!(
            services,
            checks,
            "took over from Consul's agent, whose files are unchanged"
        );
        for warning in warnings {
            tracing::warn!("{warning}");
        }
    }
}

/// Makes this start count as the node's first. That is harmless if the import then fails.
pub fn adopt_identity(
    own_dir: &Path,
    identity: &mut Identity,
    node_id: Option<Uuid>,
) -> Result<(), TakeoverError> {
    identity.node_id = node_id.unwrap_or(identity.node_id);
    identity.is_complete = false;
    // The fleet may have gone back to Consul, and then moved to a new cluster.
    let cluster_file = own_dir.join(own_cluster::FILE);
    if cluster_file.exists() {
        fs::remove_file(cluster_file)?;
    }
    Ok(identity.save(&mut FileDisk::open_existing(own_dir)?)?)
}

/// The files of `own_dir` that change, including the new record. Writes nothing.
pub fn convert(
    files: ConsulFiles,
    earlier: &Record,
    own_dir: &Path,
    config: &RuntimeConfig,
) -> Result<(Vec<StagedFile>, Report), TakeoverError> {
    let ConsulFiles {
        snapshot,
        keyring,
        tokens,
        services,
        checks,
        reports,
        warnings,
        ..
    } = files;
    let token_digest =
        |(kind, secret): (&String, &String)| (kind.clone(), Digest::of(secret.as_bytes()));
    let mut record = Record {
        snapshot: snapshot.digest.clone(),
        keyring: keyring.as_deref().map(Digest::of),
        tokens: tokens.iter().map(token_digest).collect_map(),
        ..Record::default()
    };
    let mut import = Import::default();
    for (digest, mut service) in services {
        service.is_new = earlier.services.get(&service.definition.id) != Some(&digest);
        record
            .services
            .insert(service.definition.id.clone(), digest);
        import.services.push(service);
    }
    for (digest, mut check) in checks {
        check.is_new = earlier.checks.get(&check.definition.check_id) != Some(&digest);
        record
            .checks
            .insert(check.definition.check_id.clone(), digest);
        import.checks.push(check);
    }
    import.reports = reports.into_iter().map(|(_, report)| report).collect();
    import.removed_services = removed(&earlier.services, &record.services)
        .map(Into::into)
        .collect();
    import.removed_checks = removed(&earlier.checks, &record.checks)
        .map(Into::into)
        .collect();
    let mut report = Report {
        services: import
            .services
            .iter()
            .filter(|service| service.is_new)
            .count(),
        checks: import.checks.iter().filter(|check| check.is_new).count(),
        warnings,
    };
    let merged =
        import.merge(&read_file(&own_dir.join(REGISTRATIONS_FILE))?.unwrap_or_default())?;
    report.warnings.extend(warnings_of(&merged));

    let mut staged = vec![
        (REGISTRATIONS_FILE.to_owned(), merged.file),
        json(RECORD_FILE, &record)?,
    ];
    if let Some(last_write) = snapshot.modified_unix_time {
        let now = Heartbeat {
            unix_time: unix_time(),
            uptime: since_boot(),
        };
        let heartbeat = Heartbeat::assumed(last_write, now);
        staged.push((HEARTBEAT_FILE.to_owned(), heartbeat.encode().into_bytes()));
    }
    if let Some(keyring) = keyring.filter(|_| record.keyring != earlier.keyring) {
        staged.push((tribune_membership::keyring_file("lan"), keyring));
    }
    if record.tokens != earlier.tokens {
        let mut own = own_tokens(own_dir)?;
        removed(&earlier.tokens, &record.tokens).for_each(|kind| drop(own.remove(kind)));
        let is_changed = |kind: &String| earlier.tokens.get(kind) != record.tokens.get(kind);
        own.extend(tokens.into_iter().filter(|(kind, _)| is_changed(kind)));
        staged.push(json(TOKENS_FILE, &own)?);
    }
    let mut agents = snapshot.others(&config.node.name);
    let rejoins = !snapshot.has_left || config.join.rejoins_after_leave;
    agents.truncate(if rejoins { known_agents::AGENTS_MAX } else { 0 });
    staged.push(json(known_agents::LAN, &agents)?);
    Ok((staged, report))
}

/// The names that only `earlier` has.
fn removed<'a>(
    earlier: &'a BTreeMap<String, Digest>,
    current: &BTreeMap<String, Digest>,
) -> impl Iterator<Item = &'a str> {
    earlier
        .keys()
        .filter(|name| !current.contains_key(*name))
        .map(String::as_str)
}

fn warnings_of(merged: &Merged) -> impl Iterator<Item = String> {
    let services = merged
        .deregistered_services
        .iter()
        .map(|id| format!("service \"{id}\""));
    let checks = merged
        .deregistered_checks
        .iter()
        .map(|id| format!("check \"{id}\""));
    services.chain(checks).map(|item| {
        format!(
            "{item} is not taken over: it was deregistered while Tribune ran here, and has not \
             been registered with Consul's agent since. Register it again if it is needed"
        )
    })
}

fn own_tokens(own_dir: &Path) -> Result<BTreeMap<String, String>, TakeoverError> {
    let file = own_dir.join(TOKENS_FILE);
    let Some(bytes) = read_file(&file)? else {
        return Ok(BTreeMap::new());
    };
    serde_json::from_slice(&bytes).map_err(|_| TakeoverError::OwnFile(file, "set the tokens again"))
}

fn json(name: &str, content: &impl Serialize) -> io::Result<StagedFile> {
    Ok((name.to_owned(), serde_json::to_vec(content)?))
}
