//! `setup -primary`: adds a secondary datacenter, or records that the primary has moved.
//!
//! Each run of `setup` writes one datacenter's files to its `-out` directory, together with a
//! `ClusterPlan` that records its settings and secrets. `-primary` names the `-out` directory of
//! the primary datacenter.
//!
//! In a secondary datacenter's plan, the field `primary` holds the name and the servers of the
//! primary datacenter. In the primary's own plan, that field is `None`.

use std::collections::BTreeMap;

use tribune_cli_base::{Failure, Parsed};
use uuid::Uuid;

use super::setup::{CA_CERTIFICATE, CA_KEY, Folder, authority};
use super::setup_files::{ClusterPlan, PrimaryPlan};
use super::tls::plain_name;

/// The files that an earlier run of `setup` wrote for the primary datacenter, and the settings
/// saved among them. The flag `-primary` gives their directory.
pub(super) struct Primary {
    folder: Folder,
    plan: ClusterPlan,
}

/// What the operator must do after `setup` has set or changed which datacenter is the primary.
/// `advice` turns this into printed instructions.
#[derive(Clone, Copy)]
pub(super) struct PrimaryChange {
    /// True if `setup` has just generated the replication token's secret. The operator must then
    /// create that token in the primary datacenter.
    has_new_token: bool,
    /// True if an earlier run of `setup` has configured servers in this datacenter. `setup` does
    /// not update `primary_datacenter` and `retry_join_wan` in their configuration files, so the
    /// operator must do that by hand.
    has_old_servers: bool,
}

impl Primary {
    /// Reads the directory that `-primary` names. Returns `None` if the flag is not given.
    pub fn of(flags: &Parsed) -> Result<Option<Primary>, Failure> {
        let Some(path) = flags.text("primary") else {
            return Ok(None);
        };
        let folder = Folder(path.into());
        let not_a_setup = || {
            Failure::text(format!(
                "-primary: {path:?} is not the -out directory of a setup"
            ))
        };
        Ok(Some(Primary {
            plan: folder.plan()?.ok_or_else(not_a_setup)?,
            folder,
        }))
    }

    /// Copies the primary datacenter's CA to `out`, and returns the settings for a new secondary
    /// datacenter. The secondary shares the primary's gossip key and global tokens.
    pub fn add(
        self,
        out: &Folder,
        flags: &Parsed,
        datacenter: String,
        servers: &[String],
    ) -> Result<ClusterPlan, Failure> {
        let ClusterPlan {
            datacenter: primary_name,
            domain,
            ..
        } = &self.plan;
        if flags.text("datacenter").is_none() || datacenter == *primary_name {
            return Err(self.refusal(&format!(
                "is for the datacenter {primary_name:?}: give another -datacenter"
            )));
        }
        if !plain_name(flags, "domain", domain)?.eq_ignore_ascii_case(domain) {
            return Err(self.refusal(&format!(
                "uses the domain {domain:?}, which all datacenters must share"
            )));
        }
        if let Some(server) = servers
            .iter()
            .find(|server| self.plan.servers.contains(server))
        {
            return Err(self.refusal(&format!("already has the server {server}")));
        }
        let link_to_primary = self.for_secondary(Uuid::new_v4())?;
        let may_create_ca = false;
        let ca = authority(&self.folder, may_create_ca)?;
        out.write(CA_CERTIFICATE, &ca.certificate)?;
        out.write(CA_KEY, &ca.key)?;
        let servers = servers.to_vec();
        let recovery_token = Uuid::new_v4();
        Ok(ClusterPlan {
            datacenter,
            servers,
            recovery_token,
            primary: Some(link_to_primary),
            front_door_tokens: BTreeMap::new(),
            ..self.plan
        })
    }

    /// Returns what a secondary datacenter needs to know about this primary.
    fn for_secondary(&self, replication_token: Uuid) -> Result<PrimaryPlan, Failure> {
        let is_secondary = self.plan.primary.is_some();
        if is_secondary {
            return Err(self.refusal(
                "is the directory of a secondary datacenter. If that has become the primary, first \
                 run setup with it as both -out and -primary",
            ));
        }
        let datacenter = self.plan.datacenter.clone();
        let servers = self.plan.servers.clone();
        Ok(PrimaryPlan {
            datacenter,
            servers,
            replication_token,
        })
    }

    fn refusal(&self, why: &str) -> Failure {
        Failure::text(format!("-primary: {:?} {why}", self.folder.0))
    }
}

/// Brings `plan.primary` up to date from the directory that `-primary` names. If `is_first_run` is
/// true, `plan` was just created from that directory, so it is left as it is.
///
/// Returns the manual steps that remain for the operator, such as creating a replication token in
/// the primary datacenter. Returns `None` if `-primary` is not given, or if the primary and its
/// servers are the same as before.
pub(super) fn update(
    out: &Folder,
    flags: &Parsed,
    plan: &mut ClusterPlan,
    is_first_run: bool,
) -> Result<Option<PrimaryChange>, Failure> {
    let Some(primary) = Primary::of(flags)? else {
        return Ok(None);
    };
    if is_first_run {
        return Ok(Some(PrimaryChange {
            has_new_token: true,
            has_old_servers: false,
        }));
    }
    if primary.folder.read(CA_KEY)? != out.read(CA_KEY)? {
        return Err(primary.refusal("belongs to another cluster: its CA differs"));
    }
    let old_token = plan.primary.as_ref().map(|old| old.replication_token);
    // If `-primary` names this datacenter's own directory, this datacenter has become the primary.
    let new_primary = if primary.plan.datacenter == plan.datacenter {
        None
    } else {
        Some(primary.for_secondary(old_token.unwrap_or_else(Uuid::new_v4))?)
    };
    let is_changed = new_primary != plan.primary;
    plan.primary = new_primary;
    Ok(is_changed.then_some(PrimaryChange {
        has_new_token: old_token.is_none(),
        has_old_servers: true,
    }))
}

/// Tells the operator what to do after the primary datacenter has been set or changed.
pub(super) fn advice(program: &str, plan: &ClusterPlan, change: Option<PrimaryChange>) -> String {
    let mut text = String::new();
    let Some(change) = change else { return text };
    let primary_name = plan
        .primary
        .as_ref()
        .map_or(&plan.datacenter, |primary| &primary.datacenter);
    if change.has_old_servers {
        text += &format!(
            "Servers that you add use the primary datacenter {primary_name}. In the directories of \
             the existing servers, change primary_datacenter and retry_join_wan yourself.\n"
        );
    }
    if let Some(primary) = &plan.primary
        && change.has_new_token
    {
        if change.has_old_servers {
            text += &replication_advice(primary.replication_token, plan);
        }
        text += &format!(
            "\nThe servers copy all tokens from {primary_name}. Create their token there, with \
             your management token:\n  {program} acl token create \
             -templated-policy=tribune/replication -description='Replication to {}' -secret={}\n",
            plan.datacenter, primary.replication_token
        );
    }
    text
}

/// Tells the operator which tokens to add to the existing configuration files of a datacenter that
/// has become a secondary.
fn replication_advice(replication_token: Uuid, plan: &ClusterPlan) -> String {
    format!(
        "Also add this to them:\n  acl {{ enable_token_replication = true tokens {{ \
         replication = \"{replication_token}\" }} }}\n\
         New client agents now get local tokens. For DNS to reach other datacenters, add \
         this to clients/agent.hcl:\n  acl {{ tokens {{ dns = \"{}\" }} }}\n",
        plan.dns_token
    )
}
