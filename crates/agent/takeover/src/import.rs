//! Converts the files in a Consul agent's data directory into Tribune's.
//!
//! A machine may switch between Consul and Tribune more than once, so each import saves a `Record`
//! with digests of what it has read. Whatever differs from the last record was changed by Consul,
//! and takes precedence. Everything else stays as Tribune left it.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use serde::Serialize;
use tribune_agent_core::import::{Import, ImportedCheck, ImportedService, Merged};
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

/// The result of an import. It is logged later, because logging is not set up during the import.
#[derive(Debug)]
pub struct Report {
    /// The number of new or changed services.
    services: usize,
    /// The number of new or changed checks.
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

/// Copies the node id of Consul's agent, if there is one, into `identity`, clears
/// `identity.is_complete`, and saves the identity.
///
/// Clearing the flag makes the agent behave as on its first start. Otherwise, it would treat the
/// files that have not been imported yet as lost data.
pub fn adopt_identity(
    own_dir: &Path,
    identity: &mut Identity,
    node_id: Option<Uuid>,
) -> Result<(), TakeoverError> {
    identity.node_id = node_id.unwrap_or(identity.node_id);
    identity.is_complete = false;
    // Delete the saved id of the Tribune cluster that this agent belonged to. Since it was saved,
    // the datacenter may have gone back to Consul, and then migrated to a new Tribune cluster.
    let cluster_file = own_dir.join(own_cluster::FILE);
    if cluster_file.exists() {
        fs::remove_file(cluster_file)?;
    }
    Ok(identity.save(&mut FileDisk::open_existing(own_dir)?)?)
}

/// Computes the new content of each file in `own_dir` that the import of Consul's data changes. One
/// of these files is the `Record`, which tells the next import what this one has read. Nothing is
/// written yet.
pub fn convert(
    files: ConsulFiles,
    earlier: &Record,
    own_dir: &Path,
    config: &RuntimeConfig,
) -> Result<(Vec<StagedFile>, Report), TakeoverError> {
    let ConsulFiles {
        // Consul's saved list of gossip members, not a Raft snapshot.
        snapshot,
        keyring,
        tokens,
        services,
        checks,
        reports: ttl_reports,
        warnings,
        ..
    } = files;
    let mut record = Record {
        snapshot: snapshot.digest.clone(),
        keyring: keyring.as_deref().map(Digest::of),
        tokens: tokens
            .iter()
            .map(|(kind, secret)| (kind.clone(), Digest::of(secret.as_bytes())))
            .collect_map(),
        ..Record::default()
    };

    let mut import = compare_registrations(services, checks, earlier, &mut record);
    import.reports = ttl_reports.into_iter().map(|(_, report)| report).collect();

    let mut report = Report {
        services: import
            .services
            .iter()
            .filter(|service| service.is_new)
            .count(),
        checks: import.checks.iter().filter(|check| check.is_new).count(),
        warnings,
    };
    // The file of registrations does not exist before the first import.
    let registrations = read_file(&own_dir.join(REGISTRATIONS_FILE))?.unwrap_or_default();
    let merged = import.merge(&registrations)?;
    report.warnings.extend(deregistration_warnings(&merged));

    let mut staged = vec![
        (REGISTRATIONS_FILE.to_owned(), merged.file),
        json_file(RECORD_FILE, &record)?,
    ];
    // Tribune's heartbeat file decides after a restart whether saved check results are still valid.
    // Consul has no such file, so estimate its time from when Consul last wrote its data.
    if let Some(last_write) = snapshot.modified_unix_time {
        let now = Heartbeat {
            unix_time: unix_time(),
            uptime: since_boot(),
        };
        let heartbeat = Heartbeat::assumed(last_write, now);
        staged.push((HEARTBEAT_FILE.to_owned(), heartbeat.encode().into_bytes()));
    }
    if let Some(keyring) = keyring
        && record.keyring != earlier.keyring
    {
        staged.push((tribune_membership::keyring_file("lan"), keyring));
    }
    if record.tokens != earlier.tokens {
        let saved = merge_tokens(own_dir, tokens, earlier, &record)?;
        staged.push(json_file(TOKENS_FILE, &saved)?);
    }

    // Save the addresses through which the agent rejoins its gossip pool.
    let mut agents = snapshot.others(&config.node.name);
    let rejoins = !snapshot.has_left || config.join.rejoins_after_leave;
    if rejoins {
        agents.truncate(known_agents::AGENTS_MAX);
    } else {
        agents.clear();
    }
    staged.push(json_file(known_agents::LAN, &agents)?);
    Ok((staged, report))
}

/// Finds the services and checks that Consul's agent has added, changed or removed since the
/// `earlier` import. Adds the digests of the current ones to `record`.
fn compare_registrations(
    services: Vec<(Digest, ImportedService)>,
    checks: Vec<(Digest, ImportedCheck)>,
    earlier: &Record,
    record: &mut Record,
) -> Import {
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
    import.removed_services = removed(&earlier.services, &record.services)
        .map(Into::into)
        .collect();
    import.removed_checks = removed(&earlier.checks, &record.checks)
        .map(Into::into)
        .collect();
    import
}

/// Returns the ACL tokens that Tribune has saved in `own_dir`, with the changes that Consul's agent
/// has made to its `tokens` between the `earlier` import and the `current` one.
fn merge_tokens(
    own_dir: &Path,
    tokens: BTreeMap<String, String>,
    earlier: &Record,
    current: &Record,
) -> Result<BTreeMap<String, String>, TakeoverError> {
    let mut saved = saved_tokens(own_dir)?;
    for kind in removed(&earlier.tokens, &current.tokens) {
        saved.remove(kind);
    }
    for (kind, secret) in tokens {
        if earlier.tokens.get(&kind) != current.tokens.get(&kind) {
            saved.insert(kind, secret);
        }
    }
    Ok(saved)
}

/// Returns the names that are in `earlier` but no longer in `current`.
fn removed<'a>(
    earlier: &'a BTreeMap<String, Digest>,
    current: &BTreeMap<String, Digest>,
) -> impl Iterator<Item = &'a str> {
    earlier
        .keys()
        .filter(|name| !current.contains_key(*name))
        .map(String::as_str)
}

/// Returns a warning for each service and check that is in Consul's files, but is not imported
/// because it was deregistered during an earlier run of Tribune on this node.
fn deregistration_warnings(merged: &Merged) -> impl Iterator<Item = String> {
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

fn saved_tokens(own_dir: &Path) -> Result<BTreeMap<String, String>, TakeoverError> {
    let file = own_dir.join(TOKENS_FILE);
    let Some(bytes) = read_file(&file)? else {
        return Ok(BTreeMap::new());
    };
    serde_json::from_slice(&bytes).map_err(|_| TakeoverError::OwnFile(file, "set the tokens again"))
}

fn json_file(name: &str, content: &impl Serialize) -> io::Result<StagedFile> {
    Ok((name.to_owned(), serde_json::to_vec(content)?))
}
