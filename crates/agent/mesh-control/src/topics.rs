//! Reads each topic that an updater subscribes to, and waits for its next change.

use tokio::sync::mpsc;
use tokio::time::sleep;
use tribune_base::task::{BoxFuture, Task, boxed};
use tribune_cluster::ClusterError;
use tribune_cluster::shared_answer::Rows;
use tribune_mesh_ca::signing::trust_domain;
use tribune_mesh_control_core::{Input, Reader, Reading, Subscription, SubscriptionId, Topic};
use tribune_mesh_model::ProxyKind;
use tribune_mesh_model::stream::Certificate;
use tribune_mesh_rules::gateway::wildcard_services;
use tribune_state::acl::TokenRules;
use tribune_state::config_entry::EntryQuery;
use tribune_state::connect::Trust;
use tribune_state::{Caller, NodeName, Query, query};

use crate::control::{NextAnswer, QUIET_TIME_MAX, RETRY_PAUSE};
use crate::{ControlError, MeshControl, instances, leaves};

/// Data that was read for a proxy, such as its intentions or the instances of a service, and a task
/// that completes when the data may have changed.
pub(crate) struct Watched {
    reading: Reading,
    change: Task<NextAnswer>,
}

impl Watched {
    /// Pairs data with a `change` task that only signals a possible change. The task does not
    /// deliver the new data, so the caller must read again when it completes.
    pub fn new(reading: Reading, change: Task) -> Watched {
        Watched {
            reading,
            change: without_answer(change),
        }
    }
}

fn without_answer(change: impl Future<Output = ()> + Send + 'static) -> Task<NextAnswer> {
    boxed(async {
        change.await;
        None
    })
}

/// Follows one piece of data that a proxy's configuration depends on, such as the instances of a
/// service. Sends the data to `inputs` at the start, and again whenever it may have changed. If the
/// receiver is slow, intermediate values are skipped.
pub(crate) async fn follow(
    control: MeshControl,
    proxy_token: Caller,
    id: SubscriptionId,
    Subscription { reader, topic }: Subscription,
    inputs: mpsc::Sender<Box<Input>>,
) {
    let mut earlier_nodes = Vec::new();
    let mut last_caller = Caller::Anonymous;
    let mut next = None;
    loop {
        let caller = match reader {
            Reader::Proxy => proxy_token.clone(),
            Reader::Agent => (control.own_token)(),
        };
        // `next` may hold the result of the previous blocking query. Discard it if the agent's
        // token has been replaced since, because it was read with the old token.
        let awaited = if caller == last_caller { next } else { None };
        let watched = read(&control, &caller, &topic, awaited, &mut earlier_nodes);
        let (result, change) = match watched.await {
            Ok(Watched { reading, change }) => (Ok(reading), change),
            Err(error) => (Err(error.into()), without_answer(sleep(RETRY_PAUSE))),
        };
        if inputs.send(Input::Read(id, result).into()).await.is_err() {
            return;
        }
        next = tokio::select! {
            next = change => next,
            () = control.own_token_change(&caller), if reader == Reader::Agent => None,
        };
        last_caller = caller;
    }
}

/// Reads the data that `topic` names, once. `awaited` is the result of the previous blocking query
/// for that data, if there is one. Using it can save a request.
///
/// The future is boxed, so that the calling task needs little memory while it waits between reads.
fn read<'a>(
    control: &'a MeshControl,
    caller: &'a Caller,
    topic: &'a Topic,
    awaited: NextAnswer,
    earlier_nodes: &'a mut Vec<NodeName>,
) -> BoxFuture<'a, Result<Watched, ControlError>> {
    Box::pin(async move {
        match topic {
            Topic::Permissions => permissions(control, caller).await,
            Topic::Entries(which) => entries(control, caller, which, awaited).await,
            Topic::Wildcard(gateway) => wildcard(control, caller, *gateway).await,
            Topic::DefaultPolicy => {
                let reading = Reading::DefaultPolicy {
                    allows: control.allows_by_default().await?,
                };
                Ok(Watched::new(reading, boxed(sleep(QUIET_TIME_MAX))))
            }
            Topic::TrustDomain => {
                let trust = control.read(&Caller::Anonymous, query::trust()).await?;
                let change = control.change(&Caller::Anonymous, Query::Trust, trust.shared());
                Ok(Watched::new(
                    Reading::TrustDomain(domain_of(&trust)),
                    change,
                ))
            }
            Topic::Certificate {
                service,
                host_names,
            } => certificate(control, caller, service, host_names).await,
            Topic::Instances(source) => {
                instances::read(control, caller, source, earlier_nodes).await
            }
        }
    })
}

async fn permissions(control: &MeshControl, caller: &Caller) -> Result<Watched, ControlError> {
    let permissions = control.permissions(caller).await?;
    // With `down_policy = "deny"`, a token that no server could check gets no permissions. Report
    // that as an outage, because it would otherwise look like a revocation.
    if permissions.accessor() == TokenRules::unchecked().accessor {
        return Err(ClusterError::NoLeader.into());
    }
    let change = control.permissions_change(caller.clone(), permissions.clone());
    Ok(Watched::new(Reading::Permissions(permissions), change))
}

async fn entries(
    control: &MeshControl,
    caller: &Caller,
    which: &EntryQuery,
    awaited: NextAnswer,
) -> Result<Watched, ControlError> {
    let typed = query::entries(which.clone());
    let rows = match awaited {
        Some(answer) => Rows::of(answer, typed.rows)?,
        None => control.read(caller, typed.clone()).await?,
    };
    let reading = Reading::Entries(rows.to_vec());
    let control = control.clone();
    let caller = caller.clone();
    let which = which.clone();
    // Proxies share one blocking query for the same entries. This task starts or joins that query
    // only when it is first polled, after `reading` has been delivered. So a proxy that is slow to
    // accept updates never delays the query's result for other proxies.
    let change = boxed(async move {
        let waits = &control.memory.entry_waits;
        let key = (caller.clone(), which);
        waits
            .next(key, rows, |known| {
                control.next_answer(&caller, typed.query, known)
            })
            .await
    });
    Ok(Watched { reading, change })
}

async fn wildcard(
    control: &MeshControl,
    caller: &Caller,
    gateway: ProxyKind,
) -> Result<Watched, ControlError> {
    let change = service_names_change(
        control,
        caller,
        control.read(caller, query::services()).await?.shared(),
    );
    let catalog = control.read(caller, query::all_instances()).await?;
    Ok(Watched::new(
        Reading::Wildcard(wildcard_services(gateway, &catalog)),
        change,
    ))
}

/// Returns a task that completes when the service names may have changed, but not before
/// `RETRY_PAUSE`, since a busy catalog changes all the time.
pub(crate) fn service_names_change(
    control: &MeshControl,
    caller: &Caller,
    known: &std::sync::Arc<tribune_cluster::shared_answer::SharedAnswer>,
) -> Task {
    let change = control.change(caller, query::services().query.into(), known);
    boxed(async { _ = tokio::join!(change, sleep(RETRY_PAUSE)) })
}

async fn certificate(
    control: &MeshControl,
    caller: &Caller,
    service: &str,
    host_names: &[String],
) -> Result<Watched, ControlError> {
    let leaves::CurrentLeaf {
        leaf,
        trust,
        change,
        ..
    } = leaves::current(control, caller, service, host_names).await?;
    let certificate = Certificate {
        service: service.to_owned(),
        chain: leaf.chain.clone(),
        key: leaf.key.clone(),
        trust_domain: domain_of(&trust),
        roots: trust.roots.iter().map(|root| &*root.root_cert).collect(),
    };
    Ok(Watched::new(
        Reading::Certificate {
            certificate,
            end_s: leaf.end_s(),
        },
        change,
    ))
}

fn domain_of(trust: &Trust) -> String {
    trust
        .active()
        .map(|root| trust_domain(&root.root_cert))
        .unwrap_or_default()
}
