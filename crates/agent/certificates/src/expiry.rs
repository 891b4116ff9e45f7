//! Lists the certificates that an agent uses, and warns before one of them expires. The warning
//! goes to the log and into a gossip tag, from which the leader adds a note to the node's health.
//!
//! The `of_*` functions list the certificates of one source each. Three loops check such lists:
//! `warn` for an agent, `warn_in_log` for `tribune lb`, and `warn_of_store` for files that are
//! reloaded whenever they change.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tribune_api::time::GoTime;
use tribune_base::clock::now_s;
use tribune_base::task::Task;
use tribune_cert_store::{CertificateStore, FileStatus, is_near_end};
use tribune_client::tls::{TlsFiles, read};
use tribune_config::RuntimeConfig;
use tribune_config::runtime::BalancerConfig;
use tribune_ordering::Order as _;
use tribune_pki::{CertificateInfo, OwnCertificate, built_in};

use super::AgentTls;

const DAY_S: i64 = 24 * 3600;
/// Warnings start this many days before expiry. Most renewal tools have acted by then.
const WARNING_DAYS: i64 = 30;
/// If the configuration trusts more CA certificates than this, they probably come from a bundle
/// such as the system's, most of which is never used. In that case, the agent lists and warns about
/// only the CAs that issued its own certificates.
const LISTED_CAS_MAX: usize = 16;
/// How often the agent checks whether a certificate is about to expire. A timer set to the expiry
/// date would be unreliable, because the clock may be changed or the machine suspended.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The label in `UsedCertificate::usage` for a certificate that the agent obtains and renews
/// through `auto_encrypt`.
const AUTOMATIC: &str = "auto_encrypt";
/// The label in `UsedCertificate::usage` for the certificate of an ingress gateway. The gateway
/// reloads the certificate whenever its file changes.
pub const INGRESS_GATEWAY: &str = "ingress gateway";
/// The label in `UsedCertificate::usage` for the certificate of a front door (a load balancer with
/// a routing table). The balancer reloads the certificate whenever its file changes.
pub const FRONT_DOOR: &str = "front door";
/// The label in `UsedCertificate::usage` for a certificate that secures connections between agents.
pub(super) const INTERNAL_RPC: &str = "internal_rpc";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsedCertificate {
    /// What the certificate is used for, usually the name of a configuration block such as `https`.
    /// The label also selects how early the expiry warnings start, and which advice they give.
    pub usage: &'static str,
    /// True if the agent trusts this certificate as a CA, false if it presents it to peers.
    pub is_ca: bool,
    /// The path of the certificate's file. Empty for a certificate from `auto_encrypt`.
    pub file: String,
    pub info: CertificateInfo,
}

impl UsedCertificate {
    /// Returns the days until expiry, rounded up, or 0 once the certificate has expired. Returns
    /// `None` if it is too early for a warning.
    pub fn warning_days(&self, now_s: i64) -> Option<i64> {
        let CertificateInfo {
            not_before_s,
            not_after_s,
            ..
        } = self.info;
        let warning_period_s = match self.usage {
            // The agent renews this certificate itself, so warn only if that has long been failing.
            AUTOMATIC => (not_after_s - built_in::renew_at_s(not_before_s, not_after_s)) / 2,
            _ => WARNING_DAYS * DAY_S,
        };
        let remaining_s = not_after_s.saturating_sub(now_s).max(0);
        let days_rounded_up = (remaining_s + DAY_S - 1) / DAY_S;
        (remaining_s <= warning_period_s).then_some(days_rounded_up)
    }
}

/// Lists the certificates in the files of a configuration. An unreadable file is skipped here, and
/// reported by the code that uses it.
pub(super) fn of_files(config: &RuntimeConfig) -> Vec<UsedCertificate> {
    let mut certificates = of_block(INTERNAL_RPC, &(&config.rpc_tls.files).into());
    if config.network.has_https() {
        // The HTTPS listener uses its CAs only to verify clients, so their expiry matters only with
        // `verify_incoming`.
        let https = of_block("https", &(&config.https).into());
        certificates.extend(
            https
                .into_iter()
                .filter(|used| !used.is_ca || config.https.verify_incoming),
        );
    }
    if !config.network.grpc_tls.is_empty() && config.grpc.tls.cert_file != config.https.cert_file {
        let grpc = of_block("grpc", &(&config.grpc.tls).into());
        certificates.extend(grpc.into_iter().filter(|used| !used.is_ca));
    }
    for used in config.balancers().iter().flat_map(of_balancer) {
        if !certificates.contains(&used) {
            certificates.push(used);
        }
    }
    certificates
}

/// Lists the certificates that a load balancer reads at startup and on reload. For a front door (a
/// load balancer with a routing table), this lists only CAs. Its server certificates are handled
/// separately, because they are reloaded whenever their files change.
pub fn of_balancer(config: &BalancerConfig) -> Vec<UsedCertificate> {
    let mut balancer_files = TlsFiles {
        ca_file: optional_path(&config.balancer().instance_ca_file),
        ..TlsFiles::default()
    };
    let mut client_ca_files = TlsFiles::default();
    match config {
        BalancerConfig::Plain(balancer) => {
            balancer_files.cert_file = optional_path(&balancer.cert_file)
        }
        BalancerConfig::FrontDoor(door) => {
            client_ca_files.ca_file = door
                .settings
                .tls
                .client_ca_file
                .as_deref()
                .and_then(optional_path);
        }
    }
    let mut certificates = of_block("load_balancer", &balancer_files);
    certificates.extend(of_block("load_balancer", &client_ca_files));
    certificates
}

fn optional_path(file: &str) -> Option<PathBuf> {
    if file.is_empty() {
        None
    } else {
        Some(PathBuf::from(file))
    }
}

/// Lists the certificates in one PEM file. Returns none if the file cannot be read.
fn of_file(usage: &'static str, file: &Path, is_ca: bool) -> Vec<UsedCertificate> {
    // Skip anything but a regular file: a pipe from the shell can be read only once.
    if !file.is_file() {
        return Vec::new();
    }
    let Ok(pem) = read(file) else {
        return Vec::new();
    };
    CertificateInfo::parse_pem(&pem)
        .into_iter()
        .map(|info| UsedCertificate {
            usage,
            is_ca,
            file: file.display().to_string(),
            info,
        })
        .collect()
}

/// Lists the certificates of one block of TLS settings: those that it presents, then its CAs.
fn of_block(usage: &'static str, files: &TlsFiles) -> Vec<UsedCertificate> {
    let presented_in = |file: &Path| {
        let is_ca = false;
        of_file(usage, file, is_ca)
    };
    let cas_in = |file: &Path| {
        let is_ca = true;
        of_file(usage, file, is_ca)
    };

    let presented: Vec<_> = files
        .cert_file
        .iter()
        .flat_map(|file| presented_in(file))
        .collect();
    let mut ca_files: Vec<PathBuf> = files.ca_file.iter().cloned().collect();
    if let Some(Ok(entries)) = files.ca_path.as_ref().map(fs::read_dir) {
        ca_files.extend(entries.filter_map(|entry| Some(entry.ok()?.path())));
    }
    ca_files.order();
    ca_files.dedup();
    let mut cas: Vec<_> = ca_files.iter().flat_map(|file| cas_in(file)).collect();
    if cas.len() > LISTED_CAS_MAX {
        cas.retain(|ca| {
            presented
                .iter()
                .any(|used| used.info.issuer == ca.info.subject)
        });
    }
    [presented, cas].concat()
}

pub(super) fn of_auto_encrypt(own: &OwnCertificate) -> Option<UsedCertificate> {
    let OwnCertificate(current) = own;
    let info = CertificateInfo::parse(current.borrow().as_ref()?.cert.first()?)?;
    Some(UsedCertificate {
        usage: AUTOMATIC,
        is_ca: false,
        file: String::new(),
        info,
    })
}

/// Identifies a warning about a certificate's expiry, so that it is not logged twice. Either
/// `days_left` or `days_overdue` changes every day, so the warning is repeated once a day.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Warning {
    serial: String,
    days_left: i64,
    days_overdue: i64,
}

/// The warnings about expiring certificates that have already been logged. They are remembered so
/// that the periodic check does not log them again.
type Warned = HashSet<Warning>;

/// Logs one warning per day for each certificate that expires soon or has expired. Returns the
/// earliest expiry among those certificates, in Unix seconds.
fn log_new_warnings(certificates: &[UsedCertificate], warned: &mut Warned) -> Option<i64> {
    let now_s = now_s();
    let previously_warned = std::mem::take(warned);
    let mut first_expiry_s: Option<i64> = None;
    for used in certificates {
        let Some(days_left) = used.warning_days(now_s) else {
            continue;
        };
        let expiry_s = used.info.not_after_s;
        let days_overdue = (now_s - expiry_s).max(0) / DAY_S;
        let warning = Warning {
            serial: used.info.serial.clone(),
            days_left,
            days_overdue,
        };
        let is_first_in_check = warned.insert(warning.clone());
        if is_first_in_check && !previously_warned.contains(&warning) {
            log_warning(used, days_left);
        }
        first_expiry_s = Some(first_expiry_s.map_or(expiry_s, |first_s| first_s.min(expiry_s)));
    }
    first_expiry_s
}

/// Returns the earliest expiry date among the certificates that expire soon or have expired.
pub fn first_warned_day(certificates: &[UsedCertificate]) -> Option<String> {
    let expiring = certificates
        .iter()
        .filter(|used| used.warning_days(now_s()).is_some());
    expiring.map(|used| used.info.not_after_s).min().map(day_of)
}

/// Formats a Unix time as a date, such as `2030-01-31`.
fn day_of(time_s: i64) -> String {
    GoTime::from_unix_secs(time_s)
        .to_string()
        .split('T')
        .next()
        .unwrap_or_default()
        .to_owned()
}

/// Logs a warning once a day for each of `certificates` that expires soon or has expired. This is
/// for the standalone load balancer, `tribune lb`, which runs without an agent. Never returns.
pub async fn warn_in_log(certificates: Vec<UsedCertificate>) {
    let mut warned = Warned::new();
    loop {
        log_new_warnings(&certificates, &mut warned);
        sleep(CHECK_INTERVAL).await;
    }
}

/// Logs expiry warnings for the certificates in `store`, which reloads its files when they change.
/// Never returns.
///
/// Other programs often renew the files, usually when a third of a certificate's lifetime is left.
/// Warnings therefore start only in the last quarter of the lifetime, and at most 30 days before
/// expiry.
pub async fn warn_of_store(store: Arc<CertificateStore>, usage: &'static str) {
    let mut warned = Warned::new();
    let mut changes = store.changes();
    loop {
        let mut expiring = Vec::new();
        for FileStatus { path, info, .. } in store.files() {
            if let Some(info) = info
                && is_near_end(&(info.not_before_s..info.not_after_s), now_s())
            {
                expiring.push(UsedCertificate {
                    usage,
                    is_ca: false,
                    file: path.display().to_string(),
                    info,
                });
            }
        }
        log_new_warnings(&expiring, &mut warned);
        // The store owns the sender, so the channel stays open.
        let _ = timeout(CHECK_INTERVAL, changes.changed()).await;
    }
}

/// Logs expiry warnings for an agent's certificates. After each check, `announce` is called with
/// the earliest expiry date that deserves a warning, if there is one. Never returns.
pub async fn warn(tls: Arc<AgentTls>, announce: impl Fn(Option<String>) -> Task) {
    let mut warned = Warned::new();
    let mut file_changes = tls.of_files.subscribe();
    let mut auto_encrypt_changes = tls.automatic.0.subscribe();
    loop {
        let first_expiry_s = log_new_warnings(&tls.certificates(), &mut warned);
        announce(first_expiry_s.map(day_of)).await;
        // An agent without certificates needs no timer, and only waits until it gets one.
        tokio::select! {
            () = sleep(CHECK_INTERVAL), if !tls.certificates().is_empty() => {}
            _ = auto_encrypt_changes.changed() => {}
            Ok(()) = file_changes.changed() => {}
        }
    }
}

fn log_warning(certificate: &UsedCertificate, days: i64) {
    let UsedCertificate {
        usage, file, info, ..
    } = certificate;
    let what = match days {
        0 => "has expired".to_owned(),
        1 => "expires within a day".to_owned(),
        _ => format!("expires in {days} days"),
    };
    let (file, advice) = match *usage {
        AUTOMATIC => (None, "no server renews it; earlier lines say why"),
        INGRESS_GATEWAY | FRONT_DOOR => (Some(file), "replace its file"),
        _ => (Some(file), "replace its file, then reload"),
    };
    tracing::warn!(
        of = usage,
        file,
        subject = info.subject,
        "a certificate {what}: {advice}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_begin_30_days_before_the_end_or_when_a_renewal_is_overdue() {
        let days = |usage, left_s: i64| {
            let (subject, issuer, serial, uris) = Default::default();
            let not_before_s = -3 * DAY_S - 60;
            let not_after_s = 0;
            let info = CertificateInfo {
                subject,
                issuer,
                serial,
                not_before_s,
                not_after_s,
                uris,
            };
            UsedCertificate {
                usage,
                is_ca: false,
                file: String::new(),
                info,
            }
            .warning_days(-left_s)
        };
        assert_eq!(days("https", 30 * DAY_S + 1), None);
        for left in [30, 7, 1, 0] {
            assert_eq!(days("https", left * DAY_S), Some(left));
            assert_eq!(days("https", left * DAY_S - 1), Some(left));
        }
        assert_eq!(
            [days(AUTOMATIC, DAY_S), days(AUTOMATIC, DAY_S / 2)],
            [None, Some(1)]
        );
    }
}
