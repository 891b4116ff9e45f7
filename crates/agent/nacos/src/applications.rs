//! Tells the leader which applications have the current version of each configuration, so that the
//! UI can show that.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_api::push::ApplicationStatus;
use tribune_cluster::Signal;
use tribune_http_api::ApiHandle;

/// How often the report is compared with the one that the leader has.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often an unchanged report is repeated. The leader forgets it after 30 seconds.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The most rows in a report. Outdated applications come first.
const STATUSES_MAX: usize = 2000;
/// The most addresses in one row.
const ADDRESSES_MAX: usize = 5;
/// The most characters that are kept of the name that an application gives itself.
pub const NAME_CHARS_MAX: usize = 128;

/// The listeners that share a row of the report.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    is_current: bool,
    key: String,
    name: String,
}

/// Counts the listeners of each group, by their addresses.
type Counts = BTreeMap<Arc<Group>, BTreeMap<IpAddr, u32>>;

#[derive(Clone, Default)]
pub struct Applications(Arc<Mutex<Counts>>);

/// Keeps one listener in the report, until it is dropped.
pub struct Listing {
    applications: Applications,
    group: Arc<Group>,
    address: IpAddr,
}

impl Applications {
    pub fn add(&self, key: String, name: &str, address: IpAddr, is_current: bool) -> Listing {
        let name = name.chars().take(NAME_CHARS_MAX).collect();
        let mut counts = self.counts();
        let entry = counts.entry(Arc::new(Group {
            is_current,
            key,
            name,
        }));
        let group = entry.key().clone();
        *entry.or_default().entry(address).or_default() += 1;
        Listing {
            applications: self.clone(),
            group,
            address,
        }
    }

    fn report(&self, node: &str) -> Vec<ApplicationStatus> {
        let counts = self.counts();
        let statuses = counts.iter().map(|(group, by_address)| {
            let addresses = by_address.keys().take(ADDRESSES_MAX);
            ApplicationStatus {
                node: node.to_owned(),
                key: group.key.clone(),
                name: group.name.clone(),
                current: group.is_current,
                instances: by_address.values().sum(),
                addresses: addresses.map(IpAddr::to_string).collect(),
            }
        });
        statuses.take(STATUSES_MAX).collect()
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Listing {
    /// Moves the listener to the group with or without the current version.
    pub fn set_current(&mut self, is_current: bool) {
        let Group { key, name, .. } = &*self.group;
        *self = self
            .applications
            .add(key.clone(), name, self.address, is_current);
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        let mut counts = self.applications.counts();
        let Some(by_address) = counts.get_mut(&self.group) else {
            return;
        };
        match by_address.get_mut(&self.address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(by_address.remove(&self.address)),
        }
        if by_address.is_empty() {
            counts.remove(&self.group);
        }
    }
}

/// Sends the report whenever it changes. Never returns.
pub async fn keep_reporting(applications: &Applications, handle: &ApiHandle) {
    let mut last_sent = Vec::new();
    let mut repeat_at = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        let api = handle.api();
        let node = &api.config.node.name;
        let report = applications.report(node);
        if report == last_sent && (report.is_empty() || Instant::now() < repeat_at) {
            continue;
        }
        let signal = Signal::ReportApplications(node.as_str().into(), report.clone());
        let token = api.security.access.agent_token();
        if let Err(error) = api.cluster.signal(signal, token).await {
            tracing::debug!(%error, "cannot report the versions that applications have");
        }
        last_sent = report;
        repeat_at = Instant::now() + REPEAT_INTERVAL;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_are_counted_by_version_while_they_exist() {
        let applications = Applications::default();
        let add = || applications.add("k".to_owned(), "web", [10, 0, 0, 1].into(), true);
        let rows = || {
            let report = applications.report("n");
            let rows = report.iter().map(|row| (row.current, row.instances));
            rows.collect::<Vec<_>>()
        };
        let mut listings = vec![add(), add(), add()];
        listings[0].set_current(false);
        assert_eq!(rows(), [(false, 1), (true, 2)]);
        listings.clear();
        assert_eq!(rows(), []);
    }
}
