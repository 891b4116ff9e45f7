//! `setup`: the folders of a cluster with access control, TLS and encrypted gossip.
//!
//! Invariants: the key of the CA is in no folder of an agent. A later run changes only the gossip
//! key, `retry_join` and `bootstrap_expect` in a configuration. The plan is written last, so a run
//! that fails can be repeated.

use std::fs::{self, DirBuilder};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::DeserializeOwned;
use tribune_cli_base::gossip_key::new_key;
use tribune_cli_base::output::table;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::tls::{TlsFiles, identity};
use tribune_config::hcl;
use tribune_disk::private_file;
use tribune_pki::{Authority, CertificateInfo, PemPair, RootSpec, server_name};
use uuid::Uuid;

use super::setup_files::{
    CA, CERTIFICATE, CONFIG, ClusterPlan, FIRST_TOKENS, KEY, server_folder, with_lower_expectation,
};
use super::setup_primary::{self, Primary};
use super::tls::{CA_NAME, agent_spec, failed, is_dns_name, new_ca_name, plain_name, valid_for};

pub const COMMAND: Command = Command {
    name: "setup",
    synopsis: "Prepares an encrypted cluster with access control",
    arguments: "-servers=ADDRESS,... -out=DIR [options]",
    help: "
Writes a directory for each server and one for all client agents. Agents that
start with them form a cluster with access control, TLS and encrypted gossip.

    $ {program} setup -servers=10.0.0.1,10.0.0.2,10.0.0.3 -out=cluster

Run it again with the same -out to add or remove a server, or to renew the
certificates that expire within 60 days. To add a datacenter, name the
directory of the first one:

    $ {program} setup -primary=cluster -datacenter=west \\
        -servers=10.1.0.1,10.1.0.2,10.1.0.3 -out=west
",
    flags: &[
        Flag::list(
            "servers",
            "Addresses or host names of the servers, separated by commas.",
        ),
        Flag::list(
            "remove",
            "Servers to drop from the directories, separated by commas.",
        ),
        Flag::text(
            "out",
            "Directory to write into. It keeps the key of the CA.",
        ),
        Flag::text("datacenter", "Datacenter; dc1 by default."),
        Flag::text(
            "primary",
            "The -out directory of the primary datacenter, for a secondary one.",
        ),
        Flag::text("domain", "Domain of the cluster; consul by default."),
        Flag::text(
            "encrypt",
            "Gossip key to write into all directories, as after \"keyring -use\".",
        ),
        Flag::uint(
            "days",
            "Days for which the certificates of servers are valid; 365 by default.",
        ),
    ],
    run: Run::Flags(run),
    ..Command::LOCAL
};

const PLAN: &str = "ca/setup.json";
pub(super) const CA_CERTIFICATE: &str = "ca/ca.pem";
pub(super) const CA_KEY: &str = "ca/ca-key.pem";
const CLIENTS: &str = "clients";
const CA_VALID: Duration = Duration::from_hours(24 * 3650);
/// Twice the time of an agent's first warning.
const RENEWAL_TIME: Duration = Duration::from_hours(24 * 60);

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let out = flags
        .text("out")
        .filter(|out| !out.is_empty() && flags.words.is_empty());
    let out = Folder(
        out.ok_or_else(|| Failure::with_usage("setup needs -out, and takes no arguments"))?
            .into(),
    );
    let named = servers(flags, "servers")?;
    let valid_for = valid_for(flags, 365)?;
    let earlier = earlier_plan(&out, flags)?;
    let is_first = earlier.is_none();
    let mut plan = earlier.map_or_else(|| new_plan(&out, flags, &named), Ok)?;
    let management = (is_first && plan.primary.is_none()).then(Uuid::new_v4);
    let change = setup_primary::update(&out, flags, &mut plan, is_first)?;
    let known = plan.servers.clone();
    let removed = change_servers(&mut plan, named, flags)?;
    let has_new_key = change_gossip_key(&out, &mut plan, flags)? && !is_first;
    let ca = authority(&out, is_first)?;
    let first_tokens = management.map(|it| plan.first_tokens(it));
    let signer = Authority::load(ca.certificate.as_bytes(), ca.key.as_bytes()).map_err(failed)?;
    let expects_fewer = !removed.is_empty() && lower_expectations(&out, &plan)?;
    let mut changes = Vec::new();
    let mut note = |folder: &Folder, change: Option<&str>, to: &str| {
        changes.extend(change.map(|change| {
            vec![
                format!("  {}", folder.0.display()),
                change.to_owned(),
                format!("copy to {to}"),
            ]
        }));
    };
    for server in &plan.servers {
        let folder = Folder(out.0.join(server_folder(server)));
        let is_new = is_first || !known.contains(server) || folder.read(CONFIG)?.is_none();
        let is_renewed = is_new || !folder.has_ca(&ca) || folder.needs_certificate()?;
        if is_renewed {
            let mut spec = agent_spec(&server_name(&plan.datacenter, &plan.domain), valid_for);
            match server.parse() {
                Ok(ip) => spec.addresses.push(ip),
                Err(_) => spec.dns_names.push(server.clone()),
            }
            let PemPair { certificate, key } = signer.create(&spec).map_err(failed)?;
            folder.write(KEY, &key)?;
            folder.write(CERTIFICATE, &certificate)?;
        }
        first_tokens
            .iter()
            .try_for_each(|tokens| folder.write(FIRST_TOKENS, tokens))?;
        let config = is_new.then(|| plan.server_config(server, is_first));
        note(
            &folder,
            folder
                .complete(&ca, config)?
                .or(is_renewed.then_some(RENEWED)),
            server,
        );
        note(&folder, folder.update_joins(&plan, &removed)?, server);
    }
    let clients = Folder(out.0.join(CLIENTS));
    let is_new = is_first || clients.read(CONFIG)?.is_none();
    note(
        &clients,
        clients.complete(&ca, is_new.then(|| plan.client_config()))?,
        "every other machine",
    );
    note(
        &clients,
        clients.update_joins(&plan, &removed)?,
        "every other machine",
    );
    out.write(PLAN, &serde_json::to_string_pretty(&plan).map_err(failed)?)?;
    if has_new_key {
        console.line("All directories have the new gossip key.");
    }
    if !(has_new_key || change.is_some()) || !changes.is_empty() {
        console.print(&summary(console.program(), &out, &changes, management));
    }
    console.print(&setup_primary::advice(console.program(), &plan, change));
    console.print(&removal_advice(
        &removed,
        expects_fewer.then_some(plan.servers.len()),
    ));
    Ok(())
}

/// Lowers `bootstrap_expect` in the folders of the servers that remain. True if one has changed.
fn lower_expectations(out: &Folder, plan: &ClusterPlan) -> Result<bool, Failure> {
    let mut has_changed = false;
    for server in &plan.servers {
        let folder = Folder(out.0.join(server_folder(server)));
        let config = folder.read(CONFIG)?.unwrap_or_default();
        if let Some(config) = with_lower_expectation(&config, plan.servers.len()) {
            folder.write(CONFIG, &config)?;
            has_changed = true;
        }
    }
    Ok(has_changed)
}

/// `lowered_to` is the number of servers that remain, if `bootstrap_expect` was higher.
fn removal_advice(removed: &[String], lowered_to: Option<usize>) -> String {
    let mut text = String::new();
    for server in removed {
        let folder = server_folder(server);
        text +=
            &format!("Removed {server}: run `leave` there, and delete its directory {folder}.\n");
    }
    match lowered_to {
        None => text,
        Some(1) => {
            text + "\nbootstrap_expect is no longer set, so that the last server never starts a\n\
                    second cluster. After the others have left, copy its agent.hcl and restart\n\
                    it. Until then, `status` warns of too few servers.\n"
        }
        Some(servers) => format!(
            "{text}\nbootstrap_expect is now {servers}. After the removed servers have left, copy \
             agent.hcl\nto the others and restart them one at a time. Until then, `status` warns \
             of\ntoo few servers.\n"
        ),
    }
}

/// Returns the servers that it has removed.
fn change_servers(
    plan: &mut ClusterPlan,
    named: Vec<String>,
    flags: &Parsed,
) -> Result<Vec<String>, Failure> {
    let known = plan.servers.clone();
    let removed = servers(flags, "remove")?;
    if let Some(other) = removed
        .iter()
        .find(|it| !known.contains(it) || named.contains(it))
    {
        return Err(Failure::text(format!(
            "-remove: {other} is not a server, or is in -servers too"
        )));
    }
    let shares_folder = |new: &&String| {
        known
            .iter()
            .any(|old| old != *new && server_folder(old) == server_folder(new))
    };
    if let Some(new) = named.iter().find(shares_folder) {
        return Err(Failure::text(format!(
            "-servers: {new} would get the same node name as another server"
        )));
    }
    plan.servers
        .extend(named.into_iter().filter(|server| !known.contains(server)));
    plan.servers.retain(|server| !removed.contains(server));
    if !removed.is_empty() && known.iter().all(|server| removed.contains(server)) {
        return Err(Failure::text(
            "-remove would leave no server that has the data: add one with -servers, start it, \
             and remove the others in a second run",
        ));
    }
    Ok(removed)
}

/// Puts the key of `-encrypt` into the plan and the folders that exist. True if it is another one.
fn change_gossip_key(
    out: &Folder,
    plan: &mut ClusterPlan,
    flags: &Parsed,
) -> Result<bool, Failure> {
    let Some(key) = flags.text("encrypt").filter(|key| *key != plan.gossip_key) else {
        return Ok(false);
    };
    if !STANDARD
        .decode(key)
        .is_ok_and(|bytes| [16, 32].contains(&bytes.len()))
    {
        return Err(Failure::text(
            "-encrypt needs 16 or 32 bytes in base64, as keygen prints",
        ));
    }
    for name in plan
        .servers
        .iter()
        .map(|it| server_folder(it))
        .chain([CLIENTS.to_owned()])
    {
        let folder = Folder(out.0.join(name));
        if let Some(config) = folder.read(CONFIG)? {
            let old = setting::<String>(&config, "encrypt")
                .map(|(_, it)| it)
                .filter(|it| !it.is_empty());
            folder.write(
                CONFIG,
                &config.replace(old.as_ref().unwrap_or(&plan.gossip_key), key),
            )?;
        }
    }
    key.clone_into(&mut plan.gossip_key);
    Ok(true)
}

const NEW: &str = "new";
const RENEWED: &str = "renewed";
const UPDATED: &str = "updated";

fn summary(
    program: &str,
    out: &Folder,
    changes: &[Vec<String>],
    management: Option<Uuid>,
) -> String {
    if changes.is_empty() {
        return "Nothing to do: no server is new, and no certificate expires within 60 days.\n"
            .to_owned();
    }
    let has = |change: &str| changes.iter().any(|row| row[1] == change);
    let mut text = format!("Wrote these directories:\n{}\n", table(changes));
    if has(NEW) {
        text += &format!(
            "Start an agent with each new directory:\n  {program} agent -config-dir=DIR\n\n"
        );
    }
    if has(RENEWED) {
        text += &format!(
            "From each renewed directory, copy the .pem files in secrets, and run there:\n  \
             {program} reload\n\n"
        );
    }
    if has(UPDATED) {
        text += "Copy agent.hcl from each updated directory: it names the servers to join.\n\
                 If the cluster has never run, use a new -out instead.\n\n";
    }
    let ca = out.0.join("ca");
    text += &format!(
        "Keep {} here and do not copy it: it contains the CA's key.\n",
        ca.display()
    );
    if let Some(token) = management {
        text += &format!(
            "\nThe management token has all permissions. It is shown only once:\n  \
             export CONSUL_HTTP_TOKEN={token}\n"
        );
    }
    text
}

/// The servers of the flag, each once.
fn servers(flags: &Parsed, flag: &str) -> Result<Vec<String>, Failure> {
    let mut servers = Vec::new();
    let words = flags
        .list(flag)
        .iter()
        .flat_map(|list| list.split([',', ';', ' ', '\n', '\r']));
    for word in words.filter(|word| !word.is_empty()) {
        let is_name = is_dns_name(word) && word.contains(|sign: char| sign.is_ascii_alphabetic());
        let server = match word.parse::<IpAddr>() {
            Ok(ip) if !ip.is_unspecified() => ip.to_string(),
            Err(_) if is_name => word.to_lowercase(),
            _ => {
                return Err(Failure::text(format!(
                    "-{flag}: {word:?} is not the address or name of one machine, without a port"
                )));
            }
        };
        if servers
            .iter()
            .any(|other: &String| server_folder(other) == server_folder(&server))
        {
            return Err(Failure::text(format!("-{flag} names {word:?} twice")));
        }
        servers.push(server);
    }
    Ok(servers)
}

fn earlier_plan(out: &Folder, flags: &Parsed) -> Result<Option<ClusterPlan>, Failure> {
    let Some(plan) = out.plan()? else {
        // The folders of a running cluster must not get a new CA.
        let has_clients = out.0.join(CLIENTS).join(CONFIG).exists();
        let text = format!(
            "{} contains directories from an earlier run, but not {PLAN}: restore that file",
            out.0.display()
        );
        return if has_clients {
            Err(Failure::text(text))
        } else {
            Ok(None)
        };
    };
    for (flag, value) in [("datacenter", &plan.datacenter), ("domain", &plan.domain)] {
        if !plain_name(flags, flag, value)?.eq_ignore_ascii_case(value) {
            return Err(Failure::text(format!(
                "this cluster has the {flag} {value:?}: use another -out for a new one"
            )));
        }
    }
    Ok(Some(plan))
}

fn new_plan(out: &Folder, flags: &Parsed, servers: &[String]) -> Result<ClusterPlan, Failure> {
    let datacenter = plain_name(flags, "datacenter", "dc1")?.to_lowercase();
    if servers.is_empty() || datacenter.contains('.') {
        return Err(Failure::with_usage(
            "setup needs -servers, and a datacenter without a dot",
        ));
    }
    if let Some(primary) = Primary::of(flags)? {
        return primary.add(out, flags, datacenter, servers);
    }
    Ok(ClusterPlan {
        primary: None,
        datacenter,
        domain: plain_name(flags, "domain", "consul")?.to_lowercase(),
        servers: servers.to_vec(),
        gossip_key: new_key(),
        dns_token: Uuid::new_v4(),
        new_node_token: Uuid::new_v4(),
        recovery_token: Uuid::new_v4(),
    })
}

/// The CA. One of our own that expires soon gets a new certificate with the same name and key.
pub(super) fn authority(out: &Folder, is_new: bool) -> Result<PemPair, Failure> {
    let (common_name, key) = match (out.read(CA_CERTIFICATE)?, out.read(CA_KEY)?) {
        (Some(certificate), Some(key)) => {
            match CertificateInfo::parse_pem(certificate.as_bytes()).pop() {
                Some(old) if ends_soon(&certificate) && old.subject.starts_with(CA_NAME) => {
                    (old.subject, Some(key))
                }
                _ => return Ok(PemPair { certificate, key }),
            }
        }
        (_, None) if is_new => (new_ca_name(), None),
        _ => {
            return Err(Failure::text(format!(
                "{} lacks {CA_CERTIFICATE} or {CA_KEY}",
                out.0.display()
            )));
        }
    };
    let spec = RootSpec {
        common_name,
        valid_for: CA_VALID,
        ..RootSpec::default()
    };
    let ca = spec.create(key.as_deref()).map_err(failed)?;
    out.write(CA_CERTIFICATE, &ca.certificate)?;
    out.write(CA_KEY, &ca.key).map(|()| ca)
}

/// A string or a list in a configuration: its text from the line break before it, and its value.
fn setting<'a, T: DeserializeOwned>(config: &'a str, key: &str) -> Option<(&'a str, T)> {
    let lines = config.match_indices('\n').map(|(at, _)| &config[at..]);
    lines
        .filter(|rest| rest[1..].trim_start_matches([' ', '\t']).starts_with(key))
        .find_map(|rest| {
            let mut texts = rest.match_indices([']', '"']).map(|(end, _)| &rest[..=end]);
            let (text, parsed) = texts.find_map(|text| Some((text, hcl::parse(text).ok()?)))?;
            let is_only = |it: &serde_json::Value| it.as_object().is_some_and(|all| all.len() == 1);
            Some((
                text,
                T::deserialize(Some(parsed.to_json()).filter(is_only)?.get(key)?).ok()?,
            ))
        })
}

fn ends_soon(pem: &str) -> bool {
    let soon_s = (jiff::Timestamp::now() + RENEWAL_TIME).as_second();
    CertificateInfo::parse_pem(pem.as_bytes())
        .first()
        .is_none_or(|info| info.not_after_s < soon_s)
}

/// A folder of which only its owner can read anything.
pub(super) struct Folder(pub PathBuf);

impl Folder {
    pub fn read(&self, name: &str) -> Result<Option<String>, Failure> {
        let file = self.0.join(name);
        let bytes = private_file::read(&file)
            .map_err(|why| Failure::text(format!("cannot read {file:?}: {why}")))?;
        Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    pub fn plan(&self) -> Result<Option<ClusterPlan>, Failure> {
        // The error of the parser could quote a secret.
        let damaged = |_| {
            Failure::text(format!(
                "{} is damaged: restore it from a copy",
                self.0.join(PLAN).display()
            ))
        };
        let parse =
            |text: String| serde_json::from_slice(text.trim_start_matches('\u{feff}').as_bytes());
        self.read(PLAN)?.map(parse).transpose().map_err(damaged)
    }

    pub fn write(&self, name: &str, text: &str) -> Result<(), Failure> {
        let file = self.0.join(name);
        let folder = file.parent().unwrap_or(Path::new("."));
        let unmade = |why: io::Error| Failure::text(format!("cannot make {folder:?}: {why}"));
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)
            .map_err(unmade)?;
        private_file::write(&file, text.as_bytes()).map_err(failed)
    }

    /// True if the certificate of a server ends soon, or it and its key are of no use.
    fn needs_certificate(&self) -> Result<bool, Failure> {
        let [cert_file, key_file] = [CERTIFICATE, KEY].map(|name| Some(self.0.join(name)));
        let is_broken = identity(&TlsFiles {
            cert_file,
            key_file,
            ..TlsFiles::default()
        })
        .is_err();
        Ok(is_broken || self.read(CERTIFICATE)?.is_none_or(|pem| ends_soon(&pem)))
    }

    /// Adds and removes servers in `retry_join`. Addresses that somebody else wrote stay.
    fn update_joins(
        &self,
        plan: &ClusterPlan,
        removed: &[String],
    ) -> Result<Option<&'static str>, Failure> {
        let config = self.read(CONFIG)?.unwrap_or_default();
        let Some((text, old)) = setting::<Vec<String>>(&config, "retry_join") else {
            return Ok(None);
        };
        let added = plan.servers.iter().filter(|it| !old.contains(it));
        let new: Vec<_> = old
            .iter()
            .filter(|it| !removed.contains(it))
            .chain(added)
            .cloned()
            .collect();
        if new == old {
            return Ok(None);
        }
        self.write(
            CONFIG,
            &config.replacen(text, &format!("\nretry_join = {new:?}"), 1),
        )
        .map(|()| Some(UPDATED))
    }

    fn has_ca(&self, ca: &PemPair) -> bool {
        fs::read_to_string(self.0.join(CA)).is_ok_and(|pem| pem.contains(&ca.certificate))
    }

    /// Writes the CA if it has changed, and then a new configuration. Returns what has changed.
    fn complete(
        &self,
        ca: &PemPair,
        config: Option<String>,
    ) -> Result<Option<&'static str>, Failure> {
        let has_ca = self.has_ca(ca);
        if !has_ca {
            self.write(CA, &ca.certificate)?;
        }
        match config {
            Some(config) => self.write(CONFIG, &config).map(|()| Some(NEW)),
            None => Ok((!has_ca).then_some(RENEWED)),
        }
    }
}
