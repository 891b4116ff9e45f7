//! Nacos' operations on services and their instances, for both protocols.

use serde::Serialize;
use tribune_base::clock::wall_ms;
use tribune_cluster::shared_answer::Rows;
use tribune_http_api::HttpError;
use tribune_registry::instances::{self, Change, StoredInstance};
use tribune_registry::{Client, Effect, Operation, listing, reads};
use tribune_state::catalog::{Instance, SERVER_SERVICE, ServiceRead};
use tribune_state::ids::ServiceId;
use tribune_state::query::TypedQuery;
use tribune_state::{Index, Query, query};

use crate::instance::{Host, Lifetime, Record, SentInstance, Update};
use crate::names::{Scope, ServiceKey};
use crate::watches::Subject;

/// Clients ignore a list whose `lastRefTime` is lower than that of the list before. The servers'
/// clocks differ, so Tribune sends an index instead, which is the same on all of them. This offset
/// puts it above the times that a client may have got from Nacos.
const REF_TIME_OFFSET: u64 = 1 << 42;
/// How long a client of version 1 waits before it asks for a list again.
const POLL_INTERVAL_MS: u64 = 2000;

/// All instances of a service, including the disabled ones.
#[derive(Debug)]
pub struct ServiceList {
    pub hosts: Vec<Host>,
    index: Index,
}

impl PartialEq for ServiceList {
    fn eq(&self, other: &ServiceList) -> bool {
        self.hosts == other.hosts
    }
}

/// Selects the instances that a client wants.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostFilter {
    /// The names of clusters, separated by commas, as the client has sent them. Empty means all.
    pub clusters: String,
    pub is_healthy_only: bool,
}

/// A list of instances as clients receive it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceInfo<'a> {
    pub name: String,
    group_name: &'a str,
    clusters: &'a str,
    cache_millis: u64,
    hosts: Vec<&'a Host>,
    last_ref_time: u64,
    checksum: &'static str,
    #[serde(rename = "allIPs")]
    all_ips: bool,
    reach_protection_threshold: bool,
    valid: bool,
}

impl ServiceList {
    pub fn info<'a>(&'a self, service: &'a ServiceKey, filter: &'a HostFilter) -> ServiceInfo<'a> {
        let is_in_cluster = |host: &Host| {
            let mut clusters = filter.clusters.split(',');
            filter.clusters.is_empty() || clusters.any(|name| name == host.cluster_name)
        };
        let is_wanted = |host: &&Host| {
            host.enabled && is_in_cluster(host) && (host.healthy || !filter.is_healthy_only)
        };
        ServiceInfo {
            name: service.name.clone(),
            group_name: &service.scope.group,
            clusters: &filter.clusters,
            cache_millis: POLL_INTERVAL_MS,
            hosts: self.hosts.iter().filter(is_wanted).collect(),
            last_ref_time: REF_TIME_OFFSET + self.index.0,
            checksum: "",
            all_ips: false,
            reach_protection_threshold: false,
            valid: true,
        }
    }
}

impl Subject for ServiceKey {
    type Rows = Vec<Instance>;
    type Value = ServiceList;

    fn query(&self) -> TypedQuery<Vec<Instance>, Query> {
        let TypedQuery { query, rows } = query::instances(ServiceRead {
            service: self.catalog_name(),
            ..ServiceRead::default()
        });
        let query = query.into();
        TypedQuery { query, rows }
    }

    async fn read(&self, client: &Client) -> Result<Rows<Vec<Instance>>, HttpError> {
        reads::instances(client, &self.catalog_name()).await
    }

    fn is_absent(rows: &Vec<Instance>) -> bool {
        rows.is_empty()
    }

    fn value(&self, rows: &Vec<Instance>, index: Index) -> ServiceList {
        let hosts = rows.iter().filter_map(|row| Host::of(self, row)).collect();
        ServiceList { hosts, index }
    }
}

pub fn operation(name: &'static str, effect: Effect, service: Option<&ServiceKey>) -> Operation {
    Operation {
        name,
        effect,
        subject_kind: "service",
        subject: service.map_or_else(String::new, |key| key.catalog_name().to_string()),
    }
}

pub async fn register(
    client: &Client,
    service: &ServiceKey,
    sent: &SentInstance,
    lifetime: &Lifetime,
) -> Result<(), HttpError> {
    sent.validate()?;
    let decide = |stored: Option<&StoredInstance>| {
        let record = Record {
            update: record_of(stored).and_then(|old| old.update),
            ..Record::new(sent, lifetime.clone(), wall_ms())
        };
        Ok(write(record, service, sent))
    };
    instances::update(client, &sent.id(service), &decide).await?;
    Ok(())
}

/// Registers an instance whose lease could not be renewed, unless it is registered in another way.
pub async fn register_if_absent(
    client: &Client,
    service: &ServiceKey,
    sent: &SentInstance,
    lifetime: &Lifetime,
) -> Result<(), HttpError> {
    sent.validate()?;
    let decide = |stored: Option<&StoredInstance>| {
        if stored.is_some() {
            return Ok(Change::Keep);
        }
        let record = Record::new(sent, lifetime.clone(), wall_ms());
        Ok(write(record, service, sent))
    };
    instances::update(client, &sent.id(service), &decide).await?;
    Ok(())
}

/// Changes the weight, the flag `enabled` and the metadata of an instance, where `sent` has them.
pub async fn update(
    client: &Client,
    service: &ServiceKey,
    sent: &SentInstance,
) -> Result<(), HttpError> {
    sent.validate()?;
    let decide = |stored: Option<&StoredInstance>| {
        let (Some(stored), Some(mut record)) = (stored, record_of(stored)) else {
            return Err(HttpError::bad("no such instance is registered"));
        };
        let update = record.update.get_or_insert_with(Update::default);
        update.weight = sent.weight.or(update.weight);
        update.is_enabled = sent.enabled.or(update.is_enabled);
        update.metadata.extend(sent.metadata.clone());
        record.written_ms = wall_ms();
        let current = SentInstance {
            metadata: listing::metadata(&stored.service),
            ..sent.clone()
        };
        Ok(write(record, service, &current))
    };
    instances::update(client, &sent.id(service), &decide).await?;
    Ok(())
}

/// Removes an instance if it has this lifetime. So a connection that closes does not remove an
/// instance that has registered again through another one.
pub async fn deregister(
    client: &Client,
    id: &ServiceId,
    lifetime: &Lifetime,
) -> Result<(), HttpError> {
    let decide = |stored: Option<&StoredInstance>| match record_of(stored) {
        Some(record) if record.lifetime == *lifetime => Ok(Change::Remove),
        _ => Ok(Change::Keep),
    };
    instances::update(client, id, &decide).await?;
    Ok(())
}

/// One page of the names of services.
#[derive(Clone, Copy, Debug)]
pub struct Page {
    /// The first page has the number 1.
    pub number: usize,
    pub size: usize,
}

/// Returns how many services `scope` has, and the names on one page.
pub async fn service_names(
    client: &Client,
    scope: &Scope,
    page: Page,
) -> Result<(usize, Vec<String>), HttpError> {
    let services = reads::service_names(client).await?;
    let names: Vec<String> = services
        .keys()
        .filter(|name| name.as_str() != SERVER_SERVICE)
        .filter_map(|name| ServiceKey::of_catalog_name(name.as_str()))
        .filter(|key| key.scope == *scope)
        .map(|key| key.name)
        .collect();
    let count = names.len();
    let skipped = page.number.saturating_sub(1).saturating_mul(page.size);
    let on_page = names.into_iter().skip(skipped).take(page.size);
    Ok((count, on_page.collect()))
}

fn record_of(stored: Option<&StoredInstance>) -> Option<Record> {
    Record::of(&stored?.check)
}

fn write(record: Record, service: &ServiceKey, sent: &SentInstance) -> Change {
    Change::Write(Box::new(record.into_registration(service, sent)))
}
