//! Reports the certificate files of a balancer or gateway that expire soon, or cannot be read.

use std::ops::Range;

use tribune_api::time::GoTime;
use tribune_base::clock::now_s;
use tribune_cert_store::{CertificateStore, FileStatus, is_near_end};
use tribune_diagnosis::balancers::CertificateTrouble;

use crate::kv_storage::Cluster;
use crate::loader::FILES_POLL_INTERVAL;
use crate::reporter::Reporter;
use crate::status::{report, report_key};

/// A background task that writes to a KV key which certificate files expire soon or cannot be read.
/// The command `tribune status` reads that key and shows the problems. The task contacts the
/// cluster only while there is something to report. Dropping this value stops the task.
pub struct FileReporter(Reporter);

impl FileReporter {
    /// Spawns the task that reports problems with certificate files. `owner` names their user, in a
    /// phrase like "the balancer at :443". `files` is called every few seconds to get their current
    /// state.
    pub fn start(
        cluster: Cluster,
        owner: String,
        files: impl Fn() -> Vec<CertificateFile> + Send + 'static,
    ) -> FileReporter {
        let reporter = Reporter::start(report_key(cluster), FILES_POLL_INTERVAL, move |key| {
            let now_s = now_s();
            let troubles = files()
                .into_iter()
                .filter_map(|file| file.trouble(&owner, now_s))
                .collect();
            report(key, troubles);
        });
        FileReporter(reporter)
    }

    /// Stops the task, and removes the problems that it has reported from `tribune status`.
    pub async fn stop(self) {
        self.0.stop().await;
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateFile {
    pub path: String,
    /// The validity period of the certificate in use, in seconds since 1970.
    pub validity: Option<Range<i64>>,
    /// Why the file could not be read.
    pub error: Option<String>,
    /// True if the balancer reads the file again only on SIGHUP, and not whenever it changes.
    pub needs_signal: bool,
}

impl CertificateFile {
    pub fn of_store(store: &CertificateStore) -> Vec<CertificateFile> {
        store
            .files()
            .into_iter()
            .map(CertificateFile::from_status)
            .collect()
    }

    fn from_status(status: FileStatus) -> CertificateFile {
        CertificateFile {
            path: status.path.display().to_string(),
            validity: status.info.map(|info| info.not_before_s..info.not_after_s),
            error: status.error,
            needs_signal: false,
        }
    }

    /// Returns the problem to report if the file cannot be read or its certificate expires soon.
    pub fn trouble(self, owner: &str, now_s: i64) -> Option<CertificateTrouble> {
        let expires_soon = self
            .validity
            .as_ref()
            .is_some_and(|validity| is_near_end(validity, now_s));
        let note = if self.needs_signal {
            ", which reads it again only on SIGHUP"
        } else {
            ""
        };
        let cause = match self.error {
            Some(error) => error,
            None if expires_soon => format!("nobody has replaced this file of {owner}{note}"),
            None => return None,
        };
        Some(CertificateTrouble {
            cause,
            name: self.path,
            expires: self
                .validity
                .map(|validity| GoTime::from_unix_secs(validity.end)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_S: i64 = 24 * 3600;

    #[test]
    fn a_file_is_reported_near_its_end_or_with_an_error() {
        let cause = |life_days: i64, left_days: i64, error: Option<&str>| {
            let validity = Some(-life_days * DAY_S..0);
            let error = error.map(str::to_owned);
            let file = CertificateFile {
                path: "a.pem".to_owned(),
                validity,
                error,
                needs_signal: false,
            };
            file.trouble("the balancer at :443", -left_days * DAY_S)
                .map(|trouble| trouble.cause)
        };
        assert_eq!([cause(365, 31, None), cause(8, 3, None)], [None, None]);
        for (life_days, left_days) in [(365, 30), (8, 2), (8, -1)] {
            assert!(
                cause(life_days, left_days, None)
                    .unwrap()
                    .ends_with("at :443")
            );
        }
        assert_eq!(cause(365, 300, Some("not PEM")).unwrap(), "not PEM");
    }
}
