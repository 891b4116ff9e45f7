//! Lists the certificates that an agent uses, and warns before one of them ends: in the log, and by
//! a tag in the gossip pool, from which the leader writes a note into the health of the node.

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
/// Most programs renew a certificate earlier.
const WARNING_DAYS: i64 = 30;
/// More CAs are a collection, such as that of the system, of which most are never used.
const LISTED_CAS_MAX: usize = 16;
/// The clock may be set, and the machine may be suspended.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Of a certificate that the agent renews itself.
const AUTOMATIC: &str = "auto_encrypt";
/// Of a certificate whose file a gateway reads again by itself.
pub const INGRESS_GATEWAY: &str = "ingress gateway";
/// The same for a front door.
pub const FRONT_DOOR: &str = "front door";
/// The use of the certificates for connections between agents.
pub(super) const INTERNAL_RPC: &str = "internal_rpc";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsedCertificate {
    /// The block of the configuration, such as `https`.
    pub usage: &'static str,
    /// True if the agent trusts it, false if it shows it.
    pub is_ca: bool,
    /// Empty if servers have signed it.
    pub file: String,
    pub info: CertificateInfo,
}

impl UsedCertificate {
    /// The days until its end, rounded up, if somebody should look; 0 after it.
    pub fn warning_days(&self, now_s: i64) -> Option<i64> {
        let CertificateInfo {
            not_before_s,
            not_after_s,
            ..
        } = self.info;
        let warning_s = match self.usage {
            // Only if its renewal has failed for long.
            AUTOMATIC => (not_after_s - built_in::renew_at_s(not_before_s, not_after_s)) / 2,
            _ => WARNING_DAYS * DAY_S,
        };
        let left_s = not_after_s.saturating_sub(now_s).max(0);
        (left_s <= warning_s).then_some((left_s + DAY_S - 1) / DAY_S)
    }
}

/// The certificates in the files of a configuration. Others report a file that cannot be read.
pub(super) fn of_files(config: &RuntimeConfig) -> Vec<UsedCertificate> {
    let mut all = of_block(INTERNAL_RPC, &(&config.rpc_tls.files).into());
    if !config.network.https.is_empty() {
        let of_https = of_block("https", &(&config.https).into());
        all.extend(
            of_https
                .into_iter()
                .filter(|used| !used.is_ca || config.https.verify_incoming),
        );
    }
    if !config.network.grpc_tls.is_empty() && config.grpc.tls.cert_file != config.https.cert_file {
        let of_grpc = of_block("grpc", &(&config.grpc.tls).into());
        all.extend(of_grpc.into_iter().filter(|used| !used.is_ca));
    }
    for used in config.balancers().iter().flat_map(of_balancer) {
        if !all.contains(&used) {
            all.push(used);
        }
    }
    all
}

/// The certificates that a balancer reads at its start and at a reload. A front door follows the
/// ones that it shows by itself, so only its CAs are among these.
pub fn of_balancer(config: &BalancerConfig) -> Vec<UsedCertificate> {
    let path = |file: &String| (!file.is_empty()).then(|| PathBuf::from(file));
    let mut of_instances = TlsFiles {
        ca_file: path(&config.balancer().instance_ca_file),
        ..TlsFiles::default()
    };
    let mut of_clients = TlsFiles::default();
    match config {
        BalancerConfig::Plain(balancer) => of_instances.cert_file = path(&balancer.cert_file),
        BalancerConfig::FrontDoor(door) => {
            of_clients.ca_file = door.settings.tls.client_ca_file.as_ref().and_then(path);
        }
    }
    [of_instances, of_clients]
        .iter()
        .flat_map(|files| of_block("load_balancer", files))
        .collect()
}

fn of_block(usage: &'static str, files: &TlsFiles) -> Vec<UsedCertificate> {
    let of_file = |file: &Path, is_ca| {
        // A pipe of the shell can be read only once.
        let pem = file
            .is_file()
            .then(|| read(file).ok())
            .flatten()
            .unwrap_or_default();
        let file = file.display().to_string();
        let used = move |info| UsedCertificate {
            usage,
            is_ca,
            file: file.clone(),
            info,
        };
        CertificateInfo::parse_pem(&pem).into_iter().map(used)
    };
    let own: Vec<_> = files
        .cert_file
        .iter()
        .flat_map(|file| of_file(file, false))
        .collect();
    let mut ca_files: Vec<PathBuf> = files.ca_file.iter().cloned().collect();
    if let Some(Ok(entries)) = files.ca_path.as_ref().map(fs::read_dir) {
        ca_files.extend(entries.filter_map(|entry| Some(entry.ok()?.path())));
    }
    ca_files.order();
    ca_files.dedup();
    let mut cas: Vec<_> = ca_files
        .iter()
        .flat_map(|file| of_file(file, true))
        .collect();
    if cas.len() > LISTED_CAS_MAX {
        cas.retain(|ca| own.iter().any(|own| own.info.issuer == ca.info.subject));
    }
    [own, cas].concat()
}

pub(super) fn of_auto_encrypt(own: &OwnCertificate) -> Option<UsedCertificate> {
    let info = CertificateInfo::parse(own.0.borrow().as_ref()?.cert.first()?)?;
    Some(UsedCertificate {
        usage: AUTOMATIC,
        is_ca: false,
        file: String::new(),
        info,
    })
}

/// The warnings that are in the log: the serial number, and the days before and after the end.
type Warned = HashSet<(String, i64, i64)>;

/// Warns once on each of the last days of a certificate, and on each day after them. Returns the
/// first end of those that need a warning.
fn check(certificates: &[UsedCertificate], warned: &mut Warned) -> Option<i64> {
    let now_s = now_s();
    let earlier = std::mem::take(warned);
    let ending = certificates.iter().filter_map(|used| {
        let days = used.warning_days(now_s)?;
        let end_s = used.info.not_after_s;
        let warning = (
            used.info.serial.clone(),
            days,
            (now_s - end_s).max(0) / DAY_S,
        );
        if warned.insert(warning.clone()) && !earlier.contains(&warning) {
            log(used, days);
        }
        Some(end_s)
    });
    ending.min()
}

/// The first day on which one of these expires, while that is soon.
pub fn first_warned_day(certificates: &[UsedCertificate]) -> Option<String> {
    let ending = certificates
        .iter()
        .filter(|used| used.warning_days(now_s()).is_some());
    ending.map(|used| used.info.not_after_s).min().map(day_of)
}

fn day_of(time_s: i64) -> String {
    GoTime::from_unix_secs(time_s)
        .to_string()
        .split('T')
        .next()
        .unwrap_or_default()
        .to_owned()
}

/// For a program that is not an agent. Never returns.
pub async fn warn_in_log(certificates: Vec<UsedCertificate>) {
    let mut warned = Warned::new();
    loop {
        check(&certificates, &mut warned);
        sleep(CHECK_INTERVAL).await;
    }
}

/// For files that are read again when they change. Other programs often renew these, so one with a
/// short life gets no warning before they should have. Never returns.
pub async fn warn_of_store(store: Arc<CertificateStore>, usage: &'static str) {
    let mut warned = Warned::new();
    let mut changes = store.changes();
    let ending = |FileStatus { path, info, .. }| {
        let info =
            info.filter(|info| is_near_end(&(info.not_before_s..info.not_after_s), now_s()))?;
        Some(UsedCertificate {
            usage,
            is_ca: false,
            file: path.display().to_string(),
            info,
        })
    };
    loop {
        check(
            &store
                .files()
                .into_iter()
                .filter_map(ending)
                .collect::<Vec<_>>(),
            &mut warned,
        );
        // The store owns the sender, so the channel stays open.
        let _ = timeout(CHECK_INTERVAL, changes.changed()).await;
    }
}

/// Never returns. `announce` gets the first day on which a certificate ends, while that is soon.
pub async fn warn(tls: Arc<AgentTls>, announce: impl Fn(Option<String>) -> Task) {
    let mut warned = Warned::new();
    let mut changes = tls.of_files.subscribe();
    let mut automatic = tls.automatic.0.subscribe();
    loop {
        let first_end_s = check(&tls.certificates(), &mut warned);
        announce(first_end_s.map(day_of)).await;
        tokio::select! {
            () = sleep(CHECK_INTERVAL), if !tls.certificates().is_empty() => {}
            _ = automatic.changed() => {}
            Ok(()) = changes.changed() => {}
        }
    }
}

fn log(
    UsedCertificate {
        usage, file, info, ..
    }: &UsedCertificate,
    days: i64,
) {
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
