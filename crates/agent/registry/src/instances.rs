//! Registers, changes, renews and removes agentless instances.
//!
//! An instance is a service row and one check. A protocol keeps its own fields in a *record*, which
//! is JSON in the notes of that check.
//!
//! Invariant: a change of an existing instance is written only if nobody has changed that instance
//! since it was read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tribune_api::catalog::rules::is_unspecified;
use tribune_api::duration;
use tribune_cluster::{ClusterError, Read, Signal, SignalOutcome};
use tribune_http_api::HttpError;
use tribune_state::acl::Resource;
use tribune_state::catalog::agentless::{self, LEASE_CHECK, TCP_CHECK};
use tribune_state::catalog::{
    CatalogCommand, CheckRow, CheckStatus, Register, SERVER_SERVICE, ServiceRow, Weights,
};
use tribune_state::codec::{encode_ops, encoded_bytes};
use tribune_state::ids::{ServiceId, ServiceName};
use tribune_state::txn::{TxnCommand, TxnOp, TxnResult, Verb};
use tribune_state::{Command, Outcome, query};

use crate::{Client, reads};

/// The most that an instance may take in the catalog, with its metadata and its record.
const INSTANCE_BYTES_MAX: usize = 128 << 10;
/// How often a change is tried while others keep changing the same instance.
const ATTEMPTS_MAX: usize = 8;
/// A longer lease is shortened to this.
const LEASE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// An instance as a protocol wants it to be.
#[derive(Clone, Debug)]
pub struct Registration {
    pub id: ServiceId,
    pub service: ServiceName,
    pub address: String,
    pub port: u16,
    pub tags: Vec<String>,
    pub metadata: BTreeMap<String, String>,
    pub weight: u16,
    pub liveness: Liveness,
    /// The name of the check, which tells operators where the instance comes from.
    pub check_name: &'static str,
    /// Why the instance must get no requests, or `None` if it may.
    pub problem: Option<String>,
    /// The protocol's own fields, from [`encode_record`].
    pub record: String,
}

/// How the leader learns that an instance is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// The leader removes the instance if nobody renews it for this long.
    Lease(Duration),
    /// The leader connects to the instance, and sets its status.
    Probe,
    /// The instance stays as it is.
    Unchecked,
}

/// An instance as the catalog has it.
#[derive(Clone, Debug)]
pub struct StoredInstance {
    pub service: Arc<ServiceRow>,
    pub check: Arc<CheckRow>,
}

/// What [`update`] does with an instance.
pub enum Change {
    Keep,
    Write(Box<Registration>),
    Remove,
}

/// Decides on a change, given the current instance. It is called again after a conflict.
pub type Decide<'a> = dyn Fn(Option<&StoredInstance>) -> Result<Change, HttpError> + Sync + 'a;

/// Joins the parts that identify an instance into its id. Different parts give different ids.
pub fn instance_id(protocol: &str, scope: &[&str], own_id: &str) -> ServiceId {
    let mut id = format!("{protocol}:");
    for part in scope {
        id.push_str(&part.replace('%', "%25").replace(':', "%3A"));
        id.push(':');
    }
    id.push_str(own_id);
    id.into()
}

pub fn encode_record(record: &impl Serialize) -> String {
    serde_json::to_string(record).unwrap_or_default()
}

/// Returns the record in a check, or `None` if the check has none of this type.
pub fn decode_record<T: DeserializeOwned>(check: &CheckRow) -> Option<T> {
    serde_json::from_str(&check.notes).ok()
}

/// Reads an instance, lets `decide` choose a change, and writes that change. Returns the instance
/// as it was before.
///
/// # Errors
/// If `decide` fails, if the registration is invalid, or if the cluster refuses the change.
pub async fn update(
    client: &Client,
    id: &ServiceId,
    decide: &Decide<'_>,
) -> Result<Option<StoredInstance>, HttpError> {
    for _ in 0..ATTEMPTS_MAX {
        let current = find(client, id).await?;
        let is_done = match (decide(current.as_ref())?, &current) {
            (Change::Keep, _) | (Change::Remove, None) => true,
            (Change::Write(registration), None) => create(client, *registration).await?,
            (Change::Write(registration), Some(old)) => replace(client, old, *registration).await?,
            (Change::Remove, Some(old)) => remove(client, old).await?,
        };
        if is_done {
            return Ok(current);
        }
    }
    Err(HttpError::busy(
        "other requests keep changing this instance: try again",
    ))
}

/// Reads an instance, as the leader has it.
///
/// # Errors
/// If there is no leader, or if the client may not read the instance.
pub async fn find(client: &Client, id: &ServiceId) -> Result<Option<StoredInstance>, HttpError> {
    let service = ServiceRow {
        id: id.clone(),
        ..ServiceRow::default()
    };
    let check = CheckRow {
        node: agentless::NODE.into(),
        id: agentless::check_id(id),
        ..CheckRow::default()
    };
    let ops = [
        TxnOp::Service(Verb::Get, agentless::NODE.into(), Box::new(service)),
        TxnOp::Check(Verb::Get, Box::new(check)),
    ];
    let cluster = &client.api.cluster;
    let outcome = cluster
        .read(query::txn(encode_ops(&ops)), Read::of(&client.caller))
        .await?;
    if let [TxnResult::Service(service), TxnResult::Check(check)] = outcome.results.as_slice() {
        return Ok(Some(StoredInstance {
            service: service.clone(),
            check: check.clone(),
        }));
    }
    reads::require(client, Resource::Node.read(agentless::NODE)).await?;
    Ok(None)
}

/// Restarts the leases of these instances of one service. Returns the instances that have no lease,
/// and must therefore register again.
///
/// # Errors
/// If there is no leader, or if the client may not write the service.
pub async fn renew(
    client: &Client,
    service: &ServiceName,
    ids: Vec<ServiceId>,
) -> Result<Vec<ServiceId>, HttpError> {
    let signal = Signal::RenewLeases(service.clone(), ids);
    let cluster = &client.api.cluster;
    match cluster.signal(signal, client.caller.clone()).await? {
        SignalOutcome::MissingLeases(missing) => Ok(missing),
        _ => Err(ClusterError::UnknownRequest.into()),
    }
}

async fn create(client: &Client, registration: Registration) -> Result<bool, HttpError> {
    let (service, check) = rows(registration)?;
    let register = Register {
        node: agentless::node_row(&client.api.config.node.datacenter),
        skip_node_update: true,
        service: Some(service),
        checks: vec![check],
    };
    let command = Command::Catalog(CatalogCommand::Register(Box::new(register)));
    propose(client, command).await
}

async fn replace(
    client: &Client,
    old: &StoredInstance,
    registration: Registration,
) -> Result<bool, HttpError> {
    let (service, mut check) = rows(registration)?;
    check.modify_index = old.check.modify_index;
    let ops = vec![
        TxnOp::Service(Verb::Set, agentless::NODE.into(), Box::new(service)),
        TxnOp::Check(Verb::Cas, Box::new(check)),
    ];
    change_service(client, &old.service.service, ops).await
}

async fn remove(client: &Client, old: &StoredInstance) -> Result<bool, HttpError> {
    let service = ServiceRow::clone(&old.service);
    let ops = vec![
        TxnOp::Check(Verb::DeleteCas, Box::new(CheckRow::clone(&old.check))),
        TxnOp::Service(Verb::Delete, agentless::NODE.into(), Box::new(service)),
    ];
    change_service(client, &old.service.service, ops).await
}

/// Runs a transaction on an instance of `service`. Returns false after a conflict.
async fn change_service(
    client: &Client,
    service: &ServiceName,
    ops: Vec<TxnOp>,
) -> Result<bool, HttpError> {
    // A transaction reports a denial only as text, so ask first in order to get a proper error.
    reads::require(client, Resource::Service.write(service)).await?;
    propose(client, Command::Txn(TxnCommand { ops })).await
}

/// Proposes a write. Returns false if it has failed because the instance has changed.
async fn propose(client: &Client, command: Command) -> Result<bool, HttpError> {
    match client.api.cluster.propose(command, client.write()).await? {
        Outcome::Refused(refusal) => Err(refusal.into()),
        Outcome::Txn(outcome) if outcome.is_denied() => {
            Err(HttpError::new(StatusCode::FORBIDDEN, "Permission denied"))
        }
        Outcome::Txn(outcome) => Ok(outcome.errors.is_empty()),
        _ => Ok(true),
    }
}

/// Validates a registration, and converts it to its rows.
fn rows(registration: Registration) -> Result<(ServiceRow, CheckRow), HttpError> {
    if registration.service.folded().as_str() == SERVER_SERVICE {
        let message = format!("the name {SERVER_SERVICE:?} is reserved for Tribune's servers");
        return Err(HttpError::bad(message));
    }
    if registration.address.is_empty() || is_unspecified(&registration.address) {
        let address = registration.address;
        return Err(HttpError::bad(format!(
            "{address:?} is not an address at which others can reach the instance"
        )));
    }
    let (kind, timeout) = match registration.liveness {
        Liveness::Lease(time) => {
            let nanos = i64::try_from(time.min(LEASE_MAX).as_nanos()).unwrap_or(i64::MAX);
            (LEASE_CHECK, duration::format(nanos))
        }
        Liveness::Probe => (TCP_CHECK, String::new()),
        Liveness::Unchecked => ("", String::new()),
    };
    let status = match registration.problem {
        Some(_) => CheckStatus::Critical,
        None => CheckStatus::Passing,
    };
    let check = CheckRow {
        node: agentless::NODE.into(),
        id: agentless::check_id(&registration.id),
        name: registration.check_name.into(),
        status,
        notes: registration.record.into(),
        output: registration.problem.unwrap_or_default(),
        service_id: registration.id.clone(),
        kind: kind.into(),
        timeout: timeout.into(),
        ..CheckRow::default()
    };
    let service = ServiceRow {
        node: agentless::NODE.into(),
        id: registration.id,
        service: registration.service,
        tags: Some(registration.tags.into()),
        address: registration.address.into(),
        meta: Some(registration.metadata.into()),
        port: registration.port.into(),
        weights: Weights {
            passing: registration.weight.max(1).into(),
            ..Weights::default()
        },
        ..ServiceRow::default()
    };

    let bytes = encoded_bytes(&service) + encoded_bytes(&check);
    if bytes > INSTANCE_BYTES_MAX {
        return Err(HttpError::bad(format!(
            "the instance and its metadata take {bytes} bytes, but the limit is \
             {INSTANCE_BYTES_MAX}"
        )));
    }
    Ok((service, check))
}
