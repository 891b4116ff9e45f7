//! Decodes `acme.json`, the file in which Traefik 2 and 3 keep their certificates.
//!
//! Only certificates from the configured CA are taken. A file often has a second resolver for a
//! staging CA, whose certificates no client trusts. Traefik's account is not taken.
//!
//! Invariant: no error or warning quotes the contents of the file, apart from names.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use tribune_cert_store::dns_names;

use crate::dns::wildcards::is_certificate_name;
use crate::records::{CertificateSecret, url_host};
use crate::store::{Certificate, Certificates, HeldCertificate};

/// The usable contents of an `acme.json`.
#[derive(Default)]
pub(crate) struct TraefikFile {
    /// The certificates that have not expired. A certificate appears under each of its names.
    pub certificates: Certificates,
    /// Says for each part of the file that is left out why that is so.
    pub warnings: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("is not an acme.json of Traefik 2 or 3 (line {line})")]
pub(crate) struct FormatError {
    line: usize,
}

impl TraefikFile {
    /// Decodes the file's text. `directory` is the URL of the configured CA.
    pub fn parse(text: &str, directory: &str, now_s: i64) -> Result<TraefikFile, FormatError> {
        let mut file = TraefikFile::default();
        // Traefik creates an empty file before it has ordered anything.
        if text.trim().is_empty() {
            return Ok(file);
        }
        // The decoder's own message is dropped, because it could quote a private key.
        let resolvers: BTreeMap<String, Option<Resolver>> =
            serde_json::from_str(text).map_err(|error| FormatError { line: error.line() })?;
        for (name, resolver) in resolvers {
            file.add_resolver(&name, resolver.unwrap_or_default(), directory, now_s);
        }
        Ok(file)
    }

    fn add_resolver(&mut self, name: &str, resolver: Resolver, directory: &str, now_s: i64) {
        if let Some(ca_host) = resolver.ca_host()
            && !ca_host.eq_ignore_ascii_case(url_host(directory))
        {
            self.warnings.push(format!(
                "the resolver {name:?} uses the CA at {ca_host}, which is not that of \
                 acme.directory"
            ));
            return;
        }
        for stored in resolver.certificates.unwrap_or_default() {
            match stored.decode(directory) {
                Some(held) if held.info().not_after_s < now_s => {}
                Some(held) => self.add_certificate(&held),
                None => self.warnings.push(format!(
                    "the certificate for {:?} is damaged, or its key is not supported",
                    stored.domain.main
                )),
            }
        }
    }

    /// Lists a certificate under each of its names, unless another one for that name lasts longer.
    fn add_certificate(&mut self, held: &Arc<HeldCertificate>) {
        let leaf = held.certificate.key.cert.first();
        let mut names = leaf.map(|leaf| dns_names(leaf)).unwrap_or_default();
        names.retain(|name| is_certificate_name(name));
        for name in names {
            let rival = self.certificates.get(&name);
            if rival.is_none_or(|rival| rival.info().not_after_s < held.info().not_after_s) {
                self.certificates.insert(name, held.clone());
            }
        }
    }
}

// The following types contain private keys, so they do not implement `Debug`.

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Resolver {
    account: Option<Account>,
    /// Traefik always writes this key, so it is required to tell this file from others.
    #[serde(deserialize_with = "Option::deserialize")]
    certificates: Option<Vec<StoredCertificate>>,
}

impl Resolver {
    /// Returns the host of the CA, which the file records only in the URL of the account.
    fn ca_host(&self) -> Option<&str> {
        let registration = self.account.as_ref()?.registration.as_ref()?;
        Some(url_host(&registration.uri)).filter(|host| !host.is_empty())
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Account {
    registration: Option<Registration>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Registration {
    uri: String,
}

/// A certificate whose chain and key are in PEM format, and then encoded in Base64.
#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredCertificate {
    #[serde(alias = "Domain")]
    domain: Domain,
    #[serde(alias = "Certificate")]
    certificate: Option<String>,
    #[serde(alias = "Key")]
    key: Option<String>,
}

impl StoredCertificate {
    fn decode(&self, directory: &str) -> Option<Arc<HeldCertificate>> {
        let decode_pem =
            |encoded: &str| String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok();
        let secret = CertificateSecret {
            chain: decode_pem(self.certificate.as_ref()?)?,
            key: decode_pem(self.key.as_ref()?)?,
        };
        Some(Arc::new(HeldCertificate {
            certificate: Certificate::parse(&secret)?,
            secret,
            directory: directory.to_owned(),
        }))
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Domain {
    #[serde(alias = "Main")]
    main: String,
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};
    use serde_json::{Value, json};

    use super::*;

    const DIRECTORY: &str = "https://ca.test/directory";
    /// The start of the year 2030.
    const NOW_S: i64 = 1_893_456_000;

    fn certificate(names: &[&str], last_year: i32) -> Value {
        let owned_names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(owned_names).unwrap();
        params.not_after = date_time_ymd(last_year, 6, 1);
        let key = KeyPair::generate().unwrap();
        json!({
            "domain": { "main": names[0] },
            "certificate": BASE64_STANDARD.encode(params.self_signed(&key).unwrap().pem()),
            "key": BASE64_STANDARD.encode(key.serialize_pem()),
            "Store": "default",
        })
    }

    fn resolver(host: &str, certificates: &[Value]) -> Value {
        let registration = json!({ "body": {}, "uri": format!("https://{host}/acct/1") });
        json!({ "Account": { "Registration": registration }, "Certificates": certificates })
    }

    #[test]
    fn each_name_gets_its_longest_lasting_certificate_from_the_configured_ca() {
        let mut mismatched = certificate(&["bad.test"], 2031);
        mismatched["key"] = certificate(&["bad.test"], 2031)["key"].clone();
        let by_dns = [
            certificate(&["a.test", "*.a.test", "B.test"], 2031),
            mismatched,
        ];
        let by_http = [
            certificate(&["a.test"], 2030),
            certificate(&["b.test"], 2032),
            certificate(&["expired.test"], 2029),
        ];
        let text = json!({
            "dns": resolver("ca.test", &by_dns),
            "http": resolver("ca.test", &by_http),
            "staging": resolver("staging.ca.test", &[certificate(&["c.test"], 2031)]),
            "unused": { "Account": null, "Certificates": null },
        });
        let file = TraefikFile::parse(&text.to_string(), DIRECTORY, NOW_S).unwrap();

        let years_left = |held: &HeldCertificate| (held.info().not_after_s - NOW_S) / (365 * 86400);
        let found: BTreeMap<_, _> = file
            .certificates
            .iter()
            .map(|(name, held)| (name.as_str(), years_left(held)))
            .collect();
        assert_eq!(
            found,
            [("*.a.test", 1), ("a.test", 1), ("b.test", 2)].into()
        );
        let [damaged, staging] = file.warnings.try_into().unwrap();
        assert!(damaged.contains("\"bad.test\" is damaged"), "{damaged}");
        assert!(staging.contains("\"staging\" uses the CA at staging.ca.test"));
    }

    #[test]
    fn an_empty_file_is_valid_and_an_error_quotes_nothing() {
        let parse = |text| TraefikFile::parse(text, DIRECTORY, NOW_S).map(drop);
        assert_eq!(parse("\r\n"), Ok(()));
        let version_1 = r#"{"Email": "hush", "PrivateKey": "hush", "Certificates": []}"#;
        let other_file = r#"{"log": {"level": "hush"}}"#;
        for text in [
            version_1,
            other_file,
            r#"{"le": {"Certificates": "hush"}}"#,
            "hush",
        ] {
            assert_eq!(parse(text), Err(FormatError { line: 1 }));
        }
    }
}
