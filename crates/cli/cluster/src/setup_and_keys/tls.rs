//! `tls ca create` and `tls cert create`: write a CA or a certificate to the working directory.
//!
//! Invariant: no file is replaced, and only the owner can read a key.
//! Source: recording cli/tls.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tribune_cli_base::output::private_file;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::io_text;
use tribune_pki::{Authority, LeafSpec, LeafUse, PemPair, RootSpec, server_name};
use uuid::Uuid;

pub const COMMAND: Command = Command {
    name: "tls",
    synopsis: "Creates a CA and certificates",
    arguments: "<subcommand> <subcommand> [options]",
    help: "
Creates a certificate authority (CA) and certificates for TLS between agents,
and for HTTPS. For a new cluster, `{program} setup` does all of this for you.

    $ {program} tls ca create
    $ {program} tls cert create -server
",
    ..Command::PARENT
};

pub const CA: Command = Command {
    name: "tls ca",
    synopsis: "Creates a CA",
    arguments: "<subcommand> [options]",
    help: "
Creates a certificate authority.

    $ {program} tls ca create
",
    ..Command::PARENT
};

pub const CERT: Command = Command {
    name: "tls cert",
    synopsis: "Creates certificates",
    arguments: "<subcommand> [options]",
    help: "
Creates certificates for servers, client agents and commands.

    $ {program} tls cert create -server
",
    ..Command::PARENT
};

pub const CA_CREATE: Command = Command {
    name: "tls ca create",
    synopsis: "Creates a CA",
    help: "
Writes the certificate and the private key of a new CA into the working
directory. All agents need the certificate. Keep the key secret, because
anyone who has it can create a server certificate.

    $ {program} tls ca create
",
    flags: &[
        Flag::uint("days", "Days for which the CA is valid; 1825 by default."),
        Flag::text(
            "domain",
            "Domain of the cluster, and prefix of the file names; consul by default.",
        ),
        Flag::bool(
            "name-constraint",
            "Let the CA sign only for the domain and localhost.",
        ),
        Flag::list(
            "additional-name-constraint",
            "Another domain that -name-constraint allows; may be repeated.",
        ),
        Flag::text(
            "common-name",
            "The common name of the CA. By default, a name with a random number is generated.",
        ),
        Flag::text(
            "cluster-id",
            "Id of the cluster, for a SPIFFE URI in the certificate.",
        ),
    ],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(create_ca),
    ..Command::LOCAL
};

pub const CERT_CREATE: Command = Command {
    name: "tls cert create",
    synopsis: "Creates a certificate",
    help: "
Writes a certificate and its private key into the working directory. The file
names are numbered, so existing certificates are not overwritten.

    $ {program} tls cert create -server -dc=dc1
    $ {program} tls cert create -client
",
    flags: &[
        Flag::bool("server", "Create the certificate of a server."),
        Flag::bool("client", "Create the certificate of a client agent."),
        Flag::bool(
            "cli",
            "Create a certificate for the command line or another API client.",
        ),
        Flag::text(
            "ca",
            "Certificate of the CA; DOMAIN-agent-ca.pem by default.",
        ),
        Flag::text("key", "Key of the CA; DOMAIN-agent-ca-key.pem by default."),
        Flag::uint(
            "days",
            "Days for which the certificate is valid; 365 by default.",
        ),
        Flag::text(
            "dc",
            "The datacenter that the certificate is for; dc1 by default.",
        ),
        Flag::text("domain", "Domain of the cluster; consul by default."),
        Flag::text(
            "node",
            "With -server: make the certificate also valid for NODE.server.DC.DOMAIN.",
        ),
        Flag::list(
            "additional-dnsname",
            "A DNS name to add to the certificate, besides localhost; may be repeated.",
        ),
        Flag::list(
            "additional-ipaddress",
            "An IP address to add to the certificate, besides 127.0.0.1; may be repeated.",
        ),
    ],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(create_certificate),
    ..Command::LOCAL
};

/// The name of every CA that Tribune creates starts with this, unless `-common-name` is given.
pub(super) const CA_NAME: &str = "Tribune Agent CA";

const CA_DAYS_DEFAULT: u64 = 1825;
const CERTIFICATE_DAYS_DEFAULT: u64 = 365;

/// The longest DNS name that a flag may give. It is below the 253 bytes that DNS allows, which
/// leaves room for the parts that are added to it, such as `server.dc1.`.
const NAME_BYTES_MAX: usize = 200;
/// DNS limits each dot-separated part of a name to this length.
const LABEL_BYTES_MAX: usize = 63;

const SERVER_WARNING: &str = "\
==> WARNING: Server Certificates grants authority to become a
    server and access all state in the cluster including root keys
    and all ACL tokens. Do not distribute them to production hosts
    that are not server nodes. Store them as securely as CA keys.
";

fn create_ca(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let domain = plain_name(flags, "domain", "consul")?;
    let stem = format!("{domain}-agent-ca");
    if let Some(file) = file_names(&stem).into_iter().find(|file| exists(file)) {
        return Err(Failure::text(format!("{file} already exists.")));
    }
    let mut domains = Vec::new();
    if flags.bool("name-constraint") {
        domains.push(domain.to_owned());
        domains.push("localhost".to_owned());
        domains.extend_from_slice(flags.list("additional-name-constraint"));
    }
    let spec = RootSpec {
        common_name: flags
            .given("common-name")
            .map_or_else(new_ca_name, str::to_owned),
        uri: flags
            .given("cluster-id")
            .map(|id| format!("spiffe://{id}.{domain}")),
        domains,
        valid_for: valid_for(flags, CA_DAYS_DEFAULT)?,
    };
    let existing_key = None;
    let pair = spec.create(existing_key).map_err(failed)?;
    save(console, &stem, &pair)
}

fn create_certificate(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let kind = certificate_kind(flags)?;
    let datacenter = plain_name(flags, "dc", "dc1")?;
    let domain = plain_name(flags, "domain", "consul")?;
    let mut spec = agent_spec(
        &format!("{kind}.{datacenter}.{domain}"),
        valid_for(flags, CERTIFICATE_DAYS_DEFAULT)?,
    );
    let node = plain_name(flags, "node", "")?;
    if !node.is_empty() {
        if kind != "server" {
            return Err(Failure::text("-node requires -server"));
        }
        let node_name = format!("{node}.{}", server_name(datacenter, domain));
        spec.dns_names.push(node_name);
    }
    if kind == "cli" {
        spec.used_by = LeafUse::Command;
        spec.addresses.clear();
    }
    add_alternative_names(&mut spec, flags)?;

    let ca_file = file_flag(flags, "ca", "#DOMAIN#-agent-ca.pem", domain);
    let key_file = file_flag(flags, "key", "#DOMAIN#-agent-ca-key.pem", domain);
    let authority = Authority::load(&read(&ca_file, "CA")?, &read(&key_file, "CA key")?);
    let pair = authority
        .and_then(|authority| authority.create(&spec))
        .map_err(failed)?;
    if kind == "server" {
        console.print(SERVER_WARNING);
    }
    console.line(&format!("==> Using {ca_file} and {key_file}"));
    let stem = first_free_stem(&format!("{datacenter}-{kind}-{domain}"));
    save(console, &stem, &pair)
}

/// Returns the file name that `flag` gives, in which `#DOMAIN#` stands for `domain`.
fn file_flag(flags: &Parsed, flag: &str, default: &str, domain: &str) -> String {
    flags.text_or(flag, default).replace("#DOMAIN#", domain)
}

/// Returns `server`, `client` or `cli`. Fails unless exactly one of these flags is set.
fn certificate_kind(flags: &Parsed) -> Result<&'static str, Failure> {
    let kinds: Vec<_> = ["server", "client", "cli"]
        .into_iter()
        .filter(|kind| flags.bool(kind))
        .collect();
    let [kind] = kinds[..] else {
        return Err(Failure::text(
            "Please provide either -server, -client, or -cli",
        ));
    };
    Ok(kind)
}

/// Adds the values of `-additional-dnsname` and `-additional-ipaddress` to `spec`.
fn add_alternative_names(spec: &mut LeafSpec, flags: &Parsed) -> Result<(), Failure> {
    for name in flags.list("additional-dnsname") {
        let name = name.trim();
        if !name.is_empty() {
            spec.dns_names.push(name.to_owned());
        }
    }
    for text in flags.list("additional-ipaddress") {
        if text.is_empty() {
            continue;
        }
        let Ok(address) = text.trim().parse() else {
            return Err(Failure::text(format!(
                "-additional-ipaddress: {text:?} is not an IP address"
            )));
        };
        spec.addresses.push(address);
    }
    Ok(())
}

/// Returns `PREFIX-N` with the lowest number for which neither a certificate nor a key exists.
fn first_free_stem(prefix: &str) -> String {
    let mut number = 0_u64;
    loop {
        let stem = format!("{prefix}-{number}");
        if !file_names(&stem).iter().any(|file| exists(file)) {
            return stem;
        }
        number += 1;
    }
}

/// Returns a name for a new CA. A random number distinguishes it from other CAs.
pub(super) fn new_ca_name() -> String {
    let (random_number, ..) = Uuid::new_v4().as_fields();
    format!("{CA_NAME} {random_number}")
}

/// Describes an agent's certificate for `name`. It is also valid for localhost and 127.0.0.1.
pub(super) fn agent_spec(name: &str, valid_for: Duration) -> LeafSpec {
    LeafSpec {
        common_name: name.to_owned(),
        dns_names: vec![name.to_owned(), "localhost".to_owned()],
        addresses: vec![IpAddr::from(Ipv4Addr::LOCALHOST)],
        valid_for,
        ..LeafSpec::default()
    }
}

/// Returns the validity period from `-days`. `default` is in days too.
pub(super) fn valid_for(flags: &Parsed, default: u64) -> Result<Duration, Failure> {
    match flags.uint("days").unwrap_or(default) {
        days @ 1..=100_000 => Ok(Duration::from_hours(24 * days)),
        _ => Err(Failure::text("-days must be between 1 and 100000")),
    }
}

/// Returns the value of a flag that becomes part of DNS names and file names. Fails unless it is
/// safe in both.
pub(super) fn plain_name<'a>(
    flags: &'a Parsed,
    flag: &str,
    default: &'a str,
) -> Result<&'a str, Failure> {
    let name = flags.text_or(flag, default).trim_end_matches('.');
    // The default is exempt from the check, because an optional flag such as `-node` defaults to an
    // empty name.
    if is_dns_name(name) || name == default {
        return Ok(name);
    }
    Err(Failure::text(format!(
        "-{flag}: {name:?} is not a valid part of a DNS name"
    )))
}

pub(super) fn is_dns_name(name: &str) -> bool {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_".contains(character);
    name.len() <= NAME_BYTES_MAX
        && name.split('.').all(|label| {
            (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.chars().all(is_plain)
        })
}

pub(super) fn failed(error: impl ToString) -> Failure {
    Failure::text(error.to_string())
}

fn read(file: &str, what: &str) -> Result<Vec<u8>, Failure> {
    let cannot_open = |why| {
        Failure::text(format!(
            "Error reading {what}: open {file}: {}",
            io_text(&why)
        ))
    };
    // This check gives a missing file the same error message as in Consul.
    fs::metadata(file).map_err(cannot_open)?;
    tribune_client::tls::read(Path::new(file))
        .map_err(|why| Failure::text(format!("Error reading {what}: {why}")))
}

/// Returns the file names of a certificate and of its key.
fn file_names(stem: &str) -> [String; 2] {
    [format!("{stem}.pem"), format!("{stem}-key.pem")]
}

fn exists(file: &str) -> bool {
    fs::symlink_metadata(file).is_ok()
}

/// Converts a P-256 key from PKCS #8 to the SEC 1 format of RFC 5915, because Consul cannot sign
/// with a key in PKCS #8. Returns `None` if the input does not have the length of an encoded P-256
/// key.
fn as_sec1(pkcs8: &str) -> Option<String> {
    // The fixed DER bytes before the private key, and between the private and the public key. The
    // latter name the curve.
    const BEFORE: &[u8] = b"\x30\x77\x02\x01\x01\x04\x20";
    const BETWEEN: &[u8] = b"\xa0\x0a\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\xa1\x44\x03\x42\x00";
    let text: String = pkcs8
        .lines()
        .filter(|line| !line.starts_with('-'))
        .collect();
    // A P-256 key in PKCS #8 has a fixed size, and its two parts are at fixed offsets.
    let pkcs8_der: [u8; 138] = STANDARD.decode(text).ok()?.try_into().ok()?;
    let private_key = &pkcs8_der[36..68];
    let public_key = &pkcs8_der[73..];
    let sec1_der = [BEFORE, private_key, BETWEEN, public_key].concat();
    // 48 bytes make one PEM line of 64 characters.
    let lines: String = sec1_der
        .chunks(48)
        .map(|line| STANDARD.encode(line) + "\n")
        .collect();
    Some(format!(
        "-----BEGIN EC PRIVATE KEY-----\n{lines}-----END EC PRIVATE KEY-----\n"
    ))
}

/// Writes the certificate to `STEM.pem` and its key to `STEM-key.pem`.
fn save(console: &mut Console, stem: &str, pair: &PemPair) -> Result<(), Failure> {
    let [certificate_file, key_file] = file_names(stem);
    write_pair(pair, certificate_file.as_ref(), key_file.as_ref()).map_err(|error| {
        Failure::text(format!(
            "Error writing {certificate_file}: {}",
            io_text(&error)
        ))
    })?;
    console.line(&format!("==> Saved {certificate_file}"));
    console.line(&format!("==> Saved {key_file}"));
    Ok(())
}

/// Writes a certificate and its key. If either cannot be written, both files are deleted.
fn write_pair(pair: &PemPair, certificate_path: &Path, key_path: &Path) -> io::Result<()> {
    // `private_file` fails if the file exists. The file that it creates is deleted again when it is
    // dropped, unless `keep` is called.
    let mut certificate = private_file(certificate_path)?;
    let mut key = private_file(key_path)?;
    certificate
        .as_file()
        .set_permissions(Permissions::from_mode(0o644))?;
    certificate.write_all(pair.certificate.as_bytes())?;
    let sec1_key = as_sec1(&pair.key);
    key.write_all(sec1_key.as_ref().unwrap_or(&pair.key).as_bytes())?;
    for file in [certificate, key] {
        let (file, _path) = file.keep()?;
        tribune_os::files::sync_all(&file)?;
    }
    Ok(())
}
