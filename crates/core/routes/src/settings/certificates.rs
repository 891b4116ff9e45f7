//! Reads the TLS settings of a load balancer: its own certificates, which come from files or from
//! a CA that speaks ACME, and how it verifies the certificates of its clients.

use super::block::{Block, SettingsError};
use super::dns_challenge::{DnsSettings, read_wildcards};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// The pair from `cert_file` and `key_file`, followed by the pairs in the list `certificates`.
    pub certificates: Vec<CertificateFiles>,
    pub certificate_dir: Option<String>,
    /// The file with the CA certificates that client certificates are verified against.
    pub client_ca_file: Option<String>,
    /// True if every client must present a certificate. Otherwise a client needs one only for the
    /// routes that require it.
    pub requires_client_certificate: bool,
    /// True if every TLS handshake requests a client certificate, even if no route for the host
    /// needs one.
    pub asks_every_client: bool,
    pub acme: Option<AcmeSettings>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    pub cert_file: String,
    pub key_file: String,
}

/// The settings of the `acme` block. A value of this type exists only if the operator has accepted
/// the CA's terms of service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeSettings {
    pub email: Option<String>,
    /// The URL of the CA's directory.
    pub directory: String,
    /// The file with the root certificates for the connection to the CA. The default is the
    /// system's roots.
    pub ca_file: Option<String>,
    /// The type of ACME challenge for the names that no block in `dns` covers. With `None`, any
    /// type that the listeners allow is used.
    pub challenge: Option<Challenge>,
    /// The domains that are validated by DNS-01, with their providers.
    pub dns: Vec<DnsSettings>,
    /// The wildcards to order even if no route asks for them, such as `*.example.org`. A block in
    /// `dns` covers each of them.
    pub wildcards: Vec<String>,
    /// Traefik's `acme.json`, whose certificates are taken over.
    pub traefik_file: Option<String>,
    pub external_account: Option<ExternalAccount>,
    /// The KV prefix under which balancers share their ACME data. It always ends with a slash.
    pub key_prefix: String,
    /// The maximum number of new host names for which certificates are ordered from the ACME CA
    /// within one week. Renewing the certificate of a host name does not count.
    pub max_new_certificates: u32,
}

/// An account that the operator has at the CA. Source: RFC 8555, section 7.3.4.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalAccount {
    pub key_id: String,
    pub key_file: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Challenge {
    Http01,
    TlsAlpn01,
}

impl TlsSettings {
    pub fn has_files(&self) -> bool {
        !self.certificates.is_empty() || self.certificate_dir.is_some()
    }

    pub fn has_certificates(&self) -> bool {
        self.has_files() || self.acme.is_some()
    }

    pub(super) fn read(top: &mut Block<'_>) -> Result<TlsSettings, SettingsError> {
        let mut certificates = Vec::new();
        if top.has("cert_file") || top.has("key_file") {
            certificates.push(CertificateFiles::read(top)?);
        }
        for mut block in top.blocks("certificates")? {
            certificates.push(CertificateFiles::read(&mut block)?);
            block.finish()?;
        }
        // With either `optional` or `required`, the balancer asks every TLS client for a
        // certificate. `is_required` is `None` if the setting is absent.
        let is_required = top.choice(
            "client_certificates",
            &[("optional", false), ("required", true)],
        )?;
        let asks_every_client = is_required.is_some();
        let settings = TlsSettings {
            certificates,
            certificate_dir: top.text("certificate_dir")?,
            client_ca_file: top.text("client_ca_file")?,
            requires_client_certificate: is_required.unwrap_or(false),
            asks_every_client,
            acme: top.block("acme")?.map(AcmeSettings::read).transpose()?,
        };
        if asks_every_client && settings.client_ca_file.is_none() {
            return Err(top.error("client_certificates", "needs client_ca_file"));
        }
        if settings.client_ca_file.is_some() && !settings.has_certificates() {
            return Err(top.error("client_ca_file", NEEDS_CERTIFICATE));
        }
        Ok(settings)
    }
}

impl CertificateFiles {
    fn read(block: &mut Block<'_>) -> Result<CertificateFiles, SettingsError> {
        // Mark `key_file` as known first. Otherwise the error for a missing `cert_file` would
        // suggest that `key_file` is a misspelling of it.
        block.value("key_file");
        Ok(CertificateFiles {
            cert_file: block.required("cert_file")?,
            key_file: block.required("key_file")?,
        })
    }
}

impl AcmeSettings {
    /// Returns the `dns` block that is responsible for a host name or a wildcard, if there is one.
    pub fn dns_for(&self, name: &str) -> Option<&DnsSettings> {
        DnsSettings::find(&self.dns, name)
    }

    /// Returns the paths of all files that the block refers to.
    pub fn files(&self) -> impl Iterator<Item = &String> {
        let account_keys = self.external_account.iter();
        self.ca_file
            .iter()
            .chain(account_keys.map(|account| &account.key_file))
            .chain(&self.traefik_file)
            .chain(self.dns.iter().filter_map(DnsSettings::secret_file))
    }

    fn read(mut block: Block<'_>) -> Result<AcmeSettings, SettingsError> {
        if block.text("challenge")?.as_deref() == Some("dns-01") {
            let reason = "cannot be dns-01: add a dns block with the domains and their provider";
            return Err(block.error("challenge", reason));
        }
        let dns = DnsSettings::read_all(&mut block)?;
        let challenges = [
            ("http-01", Challenge::Http01),
            ("tls-alpn-01", Challenge::TlsAlpn01),
        ];
        let settings = AcmeSettings {
            email: block.text("email")?,
            directory: block
                .text("directory")?
                .unwrap_or_else(|| LETS_ENCRYPT.to_owned()),
            ca_file: block.text("ca_file")?,
            challenge: block.choice("challenge", &challenges)?,
            wildcards: read_wildcards(&mut block, &dns)?,
            dns,
            traefik_file: block.text("import_traefik_file")?,
            external_account: ExternalAccount::read(&mut block)?,
            key_prefix: read_key_prefix(&mut block)?,
            max_new_certificates: block
                .optional("max_new_certificates")?
                .unwrap_or(NEW_CERTIFICATES_DEFAULT),
        };
        if settings.max_new_certificates > NEW_CERTIFICATES_MAX {
            let reason = format!("must be at most {NEW_CERTIFICATES_MAX}");
            return Err(block.error("max_new_certificates", reason));
        }
        block.check_url("directory", &settings.directory)?;

        // If the block has an unknown key and also lacks `accept_terms = true`, the unknown key is
        // reported. `finish` checks for unknown keys but consumes the block, so the error about
        // `accept_terms` has to be built in advance.
        let terms_error = block.error(
            "accept_terms",
            "must be true, to accept the terms of the CA",
        );
        let accepts_terms = block.flag("accept_terms")?;
        block.finish()?;
        if accepts_terms {
            Ok(settings)
        } else {
            Err(terms_error)
        }
    }
}

impl ExternalAccount {
    fn read(block: &mut Block<'_>) -> Result<Option<ExternalAccount>, SettingsError> {
        match (block.text("eab_key_id")?, block.text("eab_key_file")?) {
            (Some(key_id), Some(key_file)) => Ok(Some(ExternalAccount { key_id, key_file })),
            (Some(_), None) => Err(block.error("eab_key_id", "needs eab_key_file")),
            (None, Some(_)) => Err(block.error("eab_key_file", "needs eab_key_id")),
            (None, None) => Ok(None),
        }
    }
}

fn read_key_prefix(block: &mut Block<'_>) -> Result<String, SettingsError> {
    let prefix = block
        .text("key_prefix")?
        .unwrap_or_else(|| KEY_PREFIX_DEFAULT.to_owned());
    let prefix = prefix.strip_suffix('/').unwrap_or(&prefix);
    if !prefix.split('/').all(is_plain_segment) {
        let reason = "must be a path of letters, digits and -_., such as \"tribune/acme/\"";
        return Err(block.error("key_prefix", reason));
    }
    Ok(format!("{prefix}/"))
}

fn is_plain_segment(segment: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let has_more_than_dots = !segment.trim_matches('.').is_empty();
    has_more_than_dots && segment.bytes().all(is_allowed)
}

const KEY_PREFIX_DEFAULT: &str = "tribune/acme/";
/// The default for `max_new_certificates`.
///
/// Source: Let's Encrypt's rate limits (2025), new certificates per registered domain.
const NEW_CERTIFICATES_DEFAULT: u32 = 50;
/// The highest allowed value of `max_new_certificates`, the setting that limits how many host names
/// may get their first certificate within one week. To enforce that setting, the names are stored
/// in a single KV entry, whose size is limited.
const NEW_CERTIFICATES_MAX: u32 = 1500;

pub(super) const NEEDS_CERTIFICATE: &str =
    "needs a certificate: set acme, certificates, certificate_dir or cert_file";

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
