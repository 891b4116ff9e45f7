//! `setup`: writes the configuration directories for a cluster with access control, TLS and
//! encrypted gossip. The `-out` directory gets one directory for each server, one for all client
//! agents, and `ca`. That holds the certificate authority and the "plan": the cluster's settings,
//! which a later run reads in order to add or remove servers and to renew certificates.
//!
//! A run loads or creates the plan, applies the flags to it, writes the directories, saves the
//! plan, and tells the operator what to do next. Invariants:
//! - The CA's key is never written to an agent's directory.
//! - In an existing configuration, a later run changes only the gossip key, the join token,
//!   `retry_join` and `bootstrap_expect`.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use tribune_cli_base::gossip_key::new_key;
use tribune_cli_base::output::table;
use tribune_cli_base::{Command, Console, Failure, Flag, Page, Parsed, Run};
use tribune_client::tls::{TlsFiles, identity};
use tribune_config::hcl;
use tribune_disk::private_file;
use tribune_pki::{Authority, CertificateInfo, PemPair, RootSpec, server_name};
use uuid::Uuid;

use super::setup_files::{
    CA, CERTIFICATE, CONFIG, ClusterPlan, FIRST_TOKENS, KEY, server_folder,
    with_lower_bootstrap_expect,
};
use super::setup_front_door::FrontDoors;
use super::setup_primary::{self, Primary};
use super::tls::{CA_NAME, agent_spec, failed, is_dns_name, new_ca_name, plain_name, valid_for};
use super::{setup_gossip_key, setup_join_token};

pub const COMMAND: Command = Command {
    name: "setup",
    synopsis: "Prepares an encrypted cluster with access control",
    arguments: "-servers=ADDRESS,... -out=DIR [options]",
    help: "
Prepares a cluster with access control, TLS and encrypted gossip. The command
writes a configuration directory for each server, and one that all client
agents share. Copy each directory to its machine, and start an agent with it.

    $ {program} setup -servers=10.0.0.1,10.0.0.2,10.0.0.3 -out=cluster

Use three or five servers. Three survive the failure of one, and five of two.

Run the command again with the same -out to add or remove a server, or to
renew the certificates that expire within 60 days. To add a datacenter, pass
the directory of the first one as -primary:

    $ {program} setup -primary=cluster -datacenter=west \\
        -servers=10.1.0.1,10.1.0.2,10.1.0.3 -out=west
",
    flags: &[
        Flag::list(
            "servers",
            "The IP addresses or host names of the servers, separated by commas. Required on the \
             first run. On a later run, new servers are added to the existing ones.",
        ),
        Flag::list(
            "remove",
            "The servers to remove from the configuration, separated by commas.",
        ),
        Flag::text(
            "out",
            "The directory to write to. Required. Keep it safe, because it holds the CA's private \
             key.",
        ),
        Flag::text("datacenter", "The name of the datacenter. Defaults to dc1."),
        Flag::text(
            "primary",
            "The -out directory of the primary datacenter, if you are adding a secondary one. By \
             default, the new datacenter is a primary.",
        ),
        Flag::text(
            "domain",
            "The DNS domain of the cluster. Defaults to consul.",
        ),
        Flag::text(
            "encrypt",
            "The gossip key to write into all directories, for example after rotating it.",
        ),
        Flag::text(
            "join-token",
            "The SecretID of the token with which new client agents join, for example to replace \
             one that has leaked. In a running cluster, first create the token with the policy \
             tribune-new-node. By default, the first run generates one.",
        ),
        Flag::list(
            "front-door",
            "The node names of the client agents that will run a front door, separated by commas. \
             Each gets a token that can read routes and order certificates.",
        ),
        Flag::uint(
            "days",
            "The number of days for which new server certificates are valid. Defaults to 365.",
        ),
    ],
    run: Run::Flags(run),
    ..Command::LOCAL
};

// Paths within the `-out` directory.
const PLAN: &str = "ca/setup.json";
pub(super) const CA_CERTIFICATE: &str = "ca/ca.pem";
pub(super) const CA_KEY: &str = "ca/ca-key.pem";
pub(super) const CLIENTS: &str = "clients";

const SERVER_VALID_DAYS_DEFAULT: u64 = 365;
const CA_VALID: Duration = Duration::from_hours(24 * 3650);
/// `setup` renews a certificate if it expires within this time (60 days). Agents begin to warn at
/// most 30 days before a certificate expires, so running `setup` in response to that warning renews
/// the certificate.
const RENEWAL_TIME: Duration = Duration::from_hours(24 * 60);

/// What the `setup` command has changed in an agent's configuration directory.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    /// `setup` has written a new configuration file for the agent.
    New,
    /// The directory has a new server certificate or CA certificate.
    Renewed,
    /// The list of servers in `retry_join` has changed.
    Updated,
}

impl Change {
    fn name(self) -> &'static str {
        match self {
            Change::New => "new",
            Change::Renewed => "renewed",
            Change::Updated => "updated",
        }
    }
}

/// A configuration directory that `setup` has changed. The command's final summary has one line for
/// each.
struct ChangedFolder {
    path: PathBuf,
    change: Change,
    /// The machines to which the operator must copy the configuration directory at `path`.
    destination: String,
}

/// Writes one configuration directory for each server and one for all client agents, and records
/// what has changed in them.
struct FolderWriter<'a> {
    out: &'a Folder,
    plan: &'a ClusterPlan,
    ca: &'a PemPair,
    signer: &'a Authority,
    /// How long a new server certificate is valid.
    valid_for: Duration,
    is_first_run: bool,
    /// The servers that this run removes from the cluster.
    removed: &'a [String],
    /// The initial ACL tokens, as the contents of the file that `acl.initial_file` names. It is
    /// `None` unless `setup` is creating a primary datacenter for the first time.
    first_tokens: Option<String>,
    changes: Vec<ChangedFolder>,
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let out = out_folder(flags)?;
    let named_servers = parse_servers(flags, "servers")?;
    let valid_for = valid_for(flags, SERVER_VALID_DAYS_DEFAULT)?;

    let earlier = earlier_plan(&out, flags)?;
    let is_first_run = earlier.is_none();
    let mut plan = match earlier {
        Some(plan) => plan,
        None => new_plan(&out, flags, &named_servers)?,
    };
    let is_new_primary = is_first_run && plan.primary.is_none();
    let management_token = is_new_primary.then(Uuid::new_v4);
    let primary_change = setup_primary::update(&out, flags, &mut plan, is_first_run)?;
    let earlier_servers = plan.servers.clone();
    let removed = change_servers(&mut plan, named_servers, flags)?;
    let front_doors = FrontDoors::add_to_plan(&mut plan, flags)?;
    let join_token = setup_join_token::from_flag(console, flags, &plan)?;
    let key_change = setup_gossip_key::replace(&out, &mut plan, flags)?;
    let has_new_key = key_change.is_some() && !is_first_run;
    let is_join_token_changed = match join_token {
        Some(secret) => setup_join_token::replace(&out, &mut plan, secret)?,
        None => false,
    };
    let has_new_join_token = is_join_token_changed && !is_first_run;

    let ca = authority(&out, is_first_run)?;
    let signer = Authority::load(ca.certificate.as_bytes(), ca.key.as_bytes()).map_err(failed)?;
    let is_lowered = !removed.is_empty() && lower_bootstrap_expect(&out, &plan)?;
    let lowered_bootstrap_expect = is_lowered.then_some(plan.servers.len());
    let mut writer = FolderWriter {
        out: &out,
        plan: &plan,
        ca: &ca,
        signer: &signer,
        valid_for,
        is_first_run,
        removed: &removed,
        first_tokens: management_token.map(|token| plan.first_tokens(token)),
        changes: Vec::new(),
    };
    writer.write_all(&earlier_servers)?;
    let changes = writer.changes;
    for (name, text) in front_doors.files(console.program()) {
        out.write(&name, &text)?;
    }
    // The settings are saved last. If this run fails halfway, the next one still reads the old
    // settings, finds the same changes to make, and completes them.
    out.write(PLAN, &serde_json::to_string_pretty(&plan).map_err(failed)?)?;

    if has_new_key && let Some(key_change) = &key_change {
        console.print(&key_change.advice());
    }
    if has_new_join_token {
        console.print(&setup_join_token::advice(console.program(), &out));
    }
    // Without changed directories, `summary` says "Nothing to do". That would be wrong if the
    // gossip key, the join token, the primary datacenter or a front door has changed.
    let has_other_changes =
        has_new_key || has_new_join_token || primary_change.is_some() || !front_doors.is_empty();
    if !changes.is_empty() || !has_other_changes {
        console.print(&summary(
            console.program(),
            &out,
            &changes,
            management_token,
        ));
    }
    console.print(&setup_primary::advice(
        console.program(),
        &plan,
        primary_change,
    ));
    console.print(&front_doors.advice(console.program(), &out.0, is_new_primary));
    console.print(&removal_advice(
        console.program(),
        &removed,
        lowered_bootstrap_expect,
    ));
    let has_new_servers = is_first_run || plan.servers != earlier_servers;
    if has_new_servers && let Some(warning) = even_servers_warning(plan.servers.len()) {
        console.error_lines(&warning);
    }
    Ok(())
}

/// Returns a warning if the number of servers is even. A cluster needs a majority of its servers,
/// so the last of an even number adds no tolerance for failures.
fn even_servers_warning(servers: usize) -> Option<String> {
    let problem = match servers {
        2 => "with 2 servers, the cluster stops if either one fails".to_owned(),
        _ if servers.is_multiple_of(2) => format!(
            "{servers} servers survive no more failures than {} do",
            servers.saturating_sub(1)
        ),
        _ => return None,
    };
    Some(format!(
        "\nWarning: {problem}.\n\
         A majority of the servers must be running, so use an odd number, usually 3 or 5.\n\
         See {}",
        Page::PRODUCTION
    ))
}

fn out_folder(flags: &Parsed) -> Result<Folder, Failure> {
    match flags.given("out") {
        Some(path) if flags.words.is_empty() => Ok(Folder(path.into())),
        _ => Err(Failure::with_usage(
            "setup needs -out, and takes no arguments",
        )),
    }
}

impl FolderWriter<'_> {
    /// Creates or updates each agent directory. `earlier_servers` were in the cluster when `setup`
    /// last ran.
    fn write_all(&mut self, earlier_servers: &[String]) -> Result<(), Failure> {
        let plan = self.plan;
        for server in &plan.servers {
            let is_added = !earlier_servers.contains(server);
            self.write_server(server, is_added)?;
        }
        self.write_clients()
    }

    /// Creates or updates a server's configuration directory. `is_added` is true if the server was
    /// not in the cluster when `setup` last ran.
    fn write_server(&mut self, server: &str, is_added: bool) -> Result<(), Failure> {
        let folder = self.out.subfolder(&server_folder(server));
        let is_new = self.is_first_run || is_added || folder.read(CONFIG)?.is_none();
        let needs_certificate = is_new || !folder.has_ca(self.ca) || folder.needs_certificate()?;
        if needs_certificate {
            self.write_certificate(&folder, server)?;
        }
        if let Some(tokens) = &self.first_tokens {
            folder.write(FIRST_TOKENS, tokens)?;
        }
        folder.update_ca(self.ca)?;
        if is_new {
            folder.write(CONFIG, &self.plan.server_config(server, self.is_first_run))?;
            self.record(&folder, Change::New, server);
        } else if needs_certificate {
            self.record(&folder, Change::Renewed, server);
        }
        self.update_retry_join(&folder, server)
    }

    fn write_certificate(&self, folder: &Folder, server: &str) -> Result<(), Failure> {
        let name = server_name(&self.plan.datacenter, &self.plan.domain);
        let mut spec = agent_spec(&name, self.valid_for);
        match server.parse() {
            Ok(ip) => spec.addresses.push(ip),
            Err(_) => spec.dns_names.push(server.to_owned()),
        }
        let PemPair { certificate, key } = self.signer.create(&spec).map_err(failed)?;
        folder.write(KEY, &key)?;
        folder.write(CERTIFICATE, &certificate)
    }

    /// Creates or updates the directory that all client agents share.
    fn write_clients(&mut self) -> Result<(), Failure> {
        let destination = "every other machine";
        let folder = self.out.subfolder(CLIENTS);
        let is_new = self.is_first_run || folder.read(CONFIG)?.is_none();
        let is_ca_renewed = folder.update_ca(self.ca)?;
        if is_new {
            folder.write(CONFIG, &self.plan.client_config())?;
            self.record(&folder, Change::New, destination);
        } else if is_ca_renewed {
            self.record(&folder, Change::Renewed, destination);
        }
        self.update_retry_join(&folder, destination)
    }

    /// Adds the new servers to `retry_join`, and drops the removed ones. Addresses that the
    /// operator has added by hand are kept.
    fn update_retry_join(&mut self, folder: &Folder, destination: &str) -> Result<(), Failure> {
        let Some(config) = folder.read(CONFIG)? else {
            return Ok(());
        };
        let Some((old_text, old_addresses)) = find_setting::<Vec<String>>(&config, "retry_join")
        else {
            return Ok(());
        };
        let kept = old_addresses
            .iter()
            .filter(|address| !self.removed.contains(address));
        let added = self
            .plan
            .servers
            .iter()
            .filter(|server| !old_addresses.contains(server));
        let new_addresses: Vec<_> = kept.chain(added).cloned().collect();
        if new_addresses == old_addresses {
            return Ok(());
        }
        let new_text = format!("\nretry_join = {new_addresses:?}");
        folder.write(CONFIG, &config.replacen(old_text, &new_text, 1))?;
        self.record(folder, Change::Updated, destination);
        Ok(())
    }

    fn record(&mut self, folder: &Folder, change: Change, destination: &str) {
        self.changes.push(ChangedFolder {
            path: folder.0.clone(),
            change,
            destination: destination.to_owned(),
        });
    }
}

/// After servers have been removed from the cluster, lowers `bootstrap_expect` in each remaining
/// server's configuration to the new number of servers. Returns true if any configuration has
/// changed.
fn lower_bootstrap_expect(out: &Folder, plan: &ClusterPlan) -> Result<bool, Failure> {
    let mut has_changed = false;
    for server in &plan.servers {
        let folder = out.subfolder(&server_folder(server));
        let Some(config) = folder.read(CONFIG)? else {
            continue;
        };
        if let Some(config) = with_lower_bootstrap_expect(&config, plan.servers.len()) {
            folder.write(CONFIG, &config)?;
            has_changed = true;
        }
    }
    Ok(has_changed)
}

/// Tells the operator how to finish removing servers, which may or may not have left the cluster
/// already. `lowered_to` is the number of remaining servers if this run has lowered
/// `bootstrap_expect`.
fn removal_advice(program: &str, removed: &[String], lowered_to: Option<usize>) -> String {
    let mut text = String::new();
    for server in removed {
        let folder = server_folder(server);
        text += &format!(
            "Removed {server} from the configuration. Delete its directory {folder}.\n\
             If the server is still in the cluster, run `{program} leave` on it, or\n\
             `{program} force-leave {folder}` on another machine if it has failed.\n"
        );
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

/// Adds the `named` servers to `plan.servers`, and removes the servers that the `-remove` flag
/// lists. Returns the removed servers.
fn change_servers(
    plan: &mut ClusterPlan,
    named: Vec<String>,
    flags: &Parsed,
) -> Result<Vec<String>, Failure> {
    let existing = plan.servers.clone();
    let removed = parse_servers(flags, "remove")?;
    if let Some(invalid) = removed
        .iter()
        .find(|server| !existing.contains(server) || named.contains(server))
    {
        return Err(Failure::text(format!(
            "-remove: {invalid} is not a server, or is in -servers too"
        )));
    }
    let shares_folder = |new: &&String| {
        existing
            .iter()
            .any(|old| old != *new && server_folder(old) == server_folder(new))
    };
    if let Some(new) = named.iter().find(shares_folder) {
        return Err(Failure::text(format!(
            "-servers: {new} would get the same node name as another server"
        )));
    }
    plan.servers.extend(
        named
            .into_iter()
            .filter(|server| !existing.contains(server)),
    );
    plan.servers.retain(|server| !removed.contains(server));
    let removes_all_data =
        !removed.is_empty() && existing.iter().all(|server| removed.contains(server));
    if removes_all_data {
        return Err(Failure::text(
            "-remove would leave no server that has the data: add one with -servers, start it, \
             and remove the others in a second run",
        ));
    }
    Ok(removed)
}

/// Lists the changed directories, and tells the operator what to do with them.
fn summary(
    program: &str,
    out: &Folder,
    changes: &[ChangedFolder],
    management_token: Option<Uuid>,
) -> String {
    if changes.is_empty() {
        return "Nothing to do: no server is new, and no certificate expires within 60 days.\n"
            .to_owned();
    }
    let has_change = |change: Change| changes.iter().any(|folder| folder.change == change);
    let mut rows = Vec::new();
    for folder in changes {
        rows.push(vec![
            format!("  {}", folder.path.display()),
            folder.change.name().to_owned(),
            format!("copy to {}", folder.destination),
        ]);
    }
    let mut text = format!("Wrote these directories:\n{}\n", table(&rows));
    if has_change(Change::New) {
        text += &format!(
            "Start an agent with each new directory:\n  {program} agent -config-dir=DIR\n\n"
        );
        text += "The web UI is off. To turn it on, start an agent with -ui, and open \
                 /ui/ on its HTTP port.\n\n";
    }
    if has_change(Change::Renewed) {
        text += &format!(
            "From each renewed directory, copy the .pem files in secrets, and run there:\n  \
             {program} reload\n\n"
        );
    }
    if has_change(Change::Updated) {
        text += "Copy agent.hcl from each updated directory: it names the servers to join.\n\
                 If the cluster has never run, use a new -out instead.\n\n";
    }
    let ca = out.0.join("ca");
    text += &format!(
        "Keep {} here and do not copy it: it contains the CA's key.\n",
        ca.display()
    );
    if let Some(token) = management_token {
        text += &format!(
            "\nThe management token has all permissions. It is shown only once:\n  \
             export CONSUL_HTTP_TOKEN={token}\n"
        );
    }
    text
}

/// Parses the list of servers in `flag`. Fails if it names a server twice.
fn parse_servers(flags: &Parsed, flag: &str) -> Result<Vec<String>, Failure> {
    let mut servers = Vec::new();
    let words = flags
        .list(flag)
        .iter()
        .flat_map(|list| list.split([',', ';', ' ', '\n', '\r']));
    for word in words.filter(|word| !word.is_empty()) {
        let is_name =
            is_dns_name(word) && word.contains(|character: char| character.is_ascii_alphabetic());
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

/// Returns the cluster's settings that an earlier run of `setup` has saved in the directory `out`,
/// or `None` if `setup` has not run there before.
fn earlier_plan(out: &Folder, flags: &Parsed) -> Result<Option<ClusterPlan>, Failure> {
    let Some(plan) = out.plan()? else {
        // Treating a directory that has lost its saved settings as a first run would generate a new
        // CA for a cluster that is already running.
        if out.0.join(CLIENTS).join(CONFIG).exists() {
            return Err(Failure::text(format!(
                "{} contains directories from an earlier run, but not {PLAN}: restore that file",
                out.0.display()
            )));
        }
        return Ok(None);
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

/// Creates the settings of a new cluster from the flags. If the flag `-primary` points to the files
/// of an existing datacenter, the new cluster becomes a secondary datacenter of that one.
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
        join_token: Uuid::new_v4(),
        recovery_token: Uuid::new_v4(),
        front_door_tokens: BTreeMap::new(),
    })
}

/// Loads the CA from `out`, or creates it if `is_new` is true and there is no key yet. If a CA that
/// Tribune created expires soon, it gets a new certificate with the same name and key.
pub(super) fn authority(out: &Folder, is_new: bool) -> Result<PemPair, Failure> {
    let (common_name, existing_key) = match (out.read(CA_CERTIFICATE)?, out.read(CA_KEY)?) {
        (Some(certificate), Some(key)) => match name_if_renewable(&certificate) {
            Some(name) => (name, Some(key)),
            None => return Ok(PemPair { certificate, key }),
        },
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
    let ca = spec.create(existing_key.as_deref()).map_err(failed)?;
    out.write(CA_CERTIFICATE, &ca.certificate)?;
    out.write(CA_KEY, &ca.key)?;
    Ok(ca)
}

/// Returns the name of a CA if Tribune has created it and its certificate expires soon.
fn name_if_renewable(certificate: &str) -> Option<String> {
    let info = CertificateInfo::parse_pem(certificate.as_bytes()).pop()?;
    if expires_soon(certificate) && info.subject.starts_with(CA_NAME) {
        Some(info.subject)
    } else {
        None
    }
}

/// Finds the setting `key` in an HCL configuration. Its value must be a string or a list. Returns
/// the setting's source text, starting with the line break before it, and its value.
fn find_setting<'a, T: DeserializeOwned>(config: &'a str, key: &str) -> Option<(&'a str, T)> {
    config
        .match_indices('\n')
        .find_map(|(line_break, _)| leading_setting(&config[line_break..], key))
}

/// Parses the setting `key` if it directly follows the line break with which `text` starts.
fn leading_setting<'a, T: DeserializeOwned>(text: &'a str, key: &str) -> Option<(&'a str, T)> {
    let line = text.strip_prefix('\n')?.trim_start_matches([' ', '\t']);
    if !line.starts_with(key) {
        return None;
    }
    // The value is a string or a list, and may span lines. To find its end, cut the text after each
    // `]` or `"` in turn, and take the first cut that parses as HCL.
    for (end, _) in text.match_indices([']', '"']) {
        let source = &text[..=end];
        let Ok(parsed) = hcl::parse(source) else {
            continue;
        };
        let parsed = parsed.to_json();
        let settings = parsed.as_object()?;
        if settings.len() != 1 {
            return None;
        }
        let value = T::deserialize(settings.get(key)?).ok()?;
        return Some((source, value));
    }
    None
}

/// Returns true if the certificate expires within `RENEWAL_TIME`, or cannot be parsed.
fn expires_soon(pem: &str) -> bool {
    let soon_s = (jiff::Timestamp::now() + RENEWAL_TIME).as_second();
    CertificateInfo::parse_pem(pem.as_bytes())
        .first()
        .is_none_or(|info| info.not_after_s < soon_s)
}

/// A directory whose files only their owner can read.
pub(super) struct Folder(pub PathBuf);

impl Folder {
    pub fn subfolder(&self, name: &str) -> Folder {
        Folder(self.0.join(name))
    }

    /// Reads the file `name` in this directory. Returns `None` if it does not exist.
    pub fn read(&self, name: &str) -> Result<Option<String>, Failure> {
        let file = self.0.join(name);
        let bytes = private_file::read(&file)
            .map_err(|why| Failure::text(format!("cannot read {file:?}: {why}")))?;
        Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Reads the cluster's settings that `setup` has saved in this directory, if there are any.
    pub fn plan(&self) -> Result<Option<ClusterPlan>, Failure> {
        let Some(text) = self.read(PLAN)? else {
            return Ok(None);
        };
        // Some editors put a byte order mark at the start of a file.
        let json = text.trim_start_matches('\u{feff}');
        match serde_json::from_slice(json.as_bytes()) {
            Ok(plan) => Ok(Some(plan)),
            // The parser's error is not shown, because it could quote a secret.
            Err(_) => Err(Failure::text(format!(
                "{} is damaged: restore it from a copy",
                self.0.join(PLAN).display()
            ))),
        }
    }

    pub fn write(&self, name: &str, text: &str) -> Result<(), Failure> {
        let file = self.0.join(name);
        let folder = file.parent().unwrap_or(Path::new("."));
        let cannot_create =
            |why: io::Error| Failure::text(format!("cannot create {folder:?}: {why}"));
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)
            .map_err(cannot_create)?;
        private_file::write(&file, text.as_bytes()).map_err(failed)
    }

    /// Returns true if the server's certificate expires soon, or cannot be loaded with its key.
    fn needs_certificate(&self) -> Result<bool, Failure> {
        let files = TlsFiles {
            cert_file: Some(self.0.join(CERTIFICATE)),
            key_file: Some(self.0.join(KEY)),
            ..TlsFiles::default()
        };
        let is_broken = identity(&files).is_err();
        Ok(is_broken || self.read(CERTIFICATE)?.is_none_or(|pem| expires_soon(&pem)))
    }

    fn has_ca(&self, ca: &PemPair) -> bool {
        fs::read_to_string(self.0.join(CA)).is_ok_and(|pem| pem.contains(&ca.certificate))
    }

    /// Writes the CA's certificate unless the directory already has it. Returns true if it was
    /// written.
    fn update_ca(&self, ca: &PemPair) -> Result<bool, Failure> {
        if self.has_ca(ca) {
            return Ok(false);
        }
        self.write(CA, &ca.certificate)?;
        Ok(true)
    }
}
