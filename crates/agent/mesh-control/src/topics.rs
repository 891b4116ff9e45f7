//! Reads the data that a mesh proxy's configuration depends on, and waits for its next change.
//!
//! Each piece of data, such as the instances of one service, is a *topic*. `follow` runs one loop
//! per topic: it reads the data, sends it to the task that updates the proxy, and waits. Every
//! function that reads a topic returns `Watched`: the data, and the task to wait on.

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::sleep;
use tribune_base::task::{BoxFuture, Task, boxed};
use tribune_cluster::ClusterError;
use tribune_cluster::shared_answer::{Rows, SharedAnswer};
use tribune_mesh_ca::signing::trust_domain;
use tribune_mesh_control_core::{Input, Reader, Reading, Subscription, SubscriptionId, Topic};
use tribune_mesh_model::ProxyKind;
use tribune_mesh_model::stream::Certificate;
use tribune_mesh_rules::gateway::wildcard_services;
use tribune_state::acl::TokenRules;
use tribune_state::config_entry::EntryQuery;
use tribune_state::mesh_ca::Trust;
use tribune_state::{Caller, NodeName, Query, query};

use crate::control::{NextAnswer, QUIET_TIME_MAX, RETRY_PAUSE};
use crate::{ControlError, MeshControl, instances, leaves};

/// Data that was read for a proxy, such as its intentions or the instances of a service, and a task
/// that completes when the data may have changed.
pub(crate) struct Watched {
    reading: Reading,
    /// Completes when `reading` may be out of date. It yields the new data if a blocking query has
    /// delivered it, and `None` if the data must be read again.
    change: Task<NextAnswer>,
}

impl Watched {
    /// Pairs `reading` with a task that only signals a change, without delivering the new data.
    pub fn new(reading: Reading, change: Task) -> Watched {
        Watched {
            reading,
            change: without_answer(change),
        }
    }
}

/// Wraps `change` in a task that yields `None`, which tells the caller to read the data again.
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
    // If the topic is a service's instances, these are the nodes that ran them at the previous
    // read. `instances::read` uses them to notice which nodes have left the catalog.
    let mut earlier_nodes = Vec::new();
    let mut last_caller = Caller::Anonymous;
    // The new data that the last blocking query has delivered, which saves reading it again.
    let mut delivered: NextAnswer = None;
    loop {
        let caller = match reader {
            Reader::Proxy => proxy_token.clone(),
            Reader::Agent => (control.own_token)(),
        };
        // Discard the last blocking query's result if it was read with a token that has since been
        // replaced.
        if caller != last_caller {
            delivered = None;
        }
        let watched = read(&control, &caller, &topic, delivered, &mut earlier_nodes);
        let (result, change) = match watched.await {
            Ok(Watched { reading, change }) => (Ok(reading), change),
            Err(error) => (Err(error.into()), without_answer(sleep(RETRY_PAUSE))),
        };
        if inputs.send(Input::Read(id, result).into()).await.is_err() {
            return;
        }
        // Wait until the data may have changed. If it was read with the agent's own token, stop
        // waiting when that token changes, too.
        let uses_agent_token = reader == Reader::Agent;
        delivered = tokio::select! {
            answer = change => answer,
            () = control.own_token_change(&caller), if uses_agent_token => None,
        };
        last_caller = caller;
    }
}

/// Reads the data that `topic` names, once. If a blocking query has just returned the new data, the
/// caller passes it as `delivered`, so that it need not be requested again.
///
/// The future is boxed, so that the calling task needs little memory while it waits between reads.
fn read<'a>(
    control: &'a MeshControl,
    caller: &'a Caller,
    topic: &'a Topic,
    delivered: NextAnswer,
    earlier_nodes: &'a mut Vec<NodeName>,
) -> BoxFuture<'a, Result<Watched, ControlError>> {
    Box::pin(async move {
        match topic {
            Topic::Permissions => permissions(control, caller).await,
            Topic::Entries(which) => entries(control, caller, which, delivered).await,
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
    let is_unchecked = permissions.accessor() == TokenRules::unchecked().accessor;
    if is_unchecked {
        return Err(ClusterError::NoLeader.into());
    }
    let change = control.permissions_change(caller.clone(), permissions.clone());
    Ok(Watched::new(Reading::Permissions(permissions), change))
}

/// Reads the configuration entries that `which` selects. If a blocking query has just returned
/// them, they are passed in `delivered`, and no request is made.
async fn entries(
    control: &MeshControl,
    caller: &Caller,
    which: &EntryQuery,
    delivered: NextAnswer,
) -> Result<Watched, ControlError> {
    let typed_query = query::entries(which.clone());
    let rows = match delivered {
        Some(answer) => Rows::of(answer, typed_query.rows)?,
        None => control.read(caller, typed_query.clone()).await?,
    };
    let reading = Reading::Entries(rows.to_vec());
    let control = control.clone();
    let caller = caller.clone();
    let which = which.clone();
    // Proxies that watch the same entries share one blocking query, which one of them polls for
    // all. This `async` block starts or joins the query only once `follow` awaits it. If that
    // happened earlier, the query could sit unpolled while `follow` sends to a slow proxy, and the
    // other proxies would get their updates late.
    let change = boxed(async move {
        let waits = &control.memory.entry_waits;
        let key = (caller.clone(), which);
        waits
            .next(key, rows, |last_answer| {
                control.next_answer(&caller, typed_query.query, last_answer)
            })
            .await
    });
    Ok(Watched { reading, change })
}

/// Reads the services that the wildcard `*` in a gateway's configuration stands for. Also returns a
/// task that completes when the catalog's list of service names may have changed.
///
/// That list is read before the instances from which the result is computed. In the opposite order,
/// the task would miss a service that was registered between the two reads.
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
    last_answer: &Arc<SharedAnswer>,
) -> Task {
    let change = control.change(caller, query::services().query.into(), last_answer);
    boxed(async { _ = tokio::join!(change, sleep(RETRY_PAUSE)) })
}

/// Returns the current certificate of `service`, with its key and the trusted roots.
async fn certificate(
    control: &MeshControl,
    caller: &Caller,
    service: &str,
    host_names: &[String],
) -> Result<Watched, ControlError> {
    let leaves::CurrentLeaf {
        leaf,
        trust,
        renewal_error,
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
            renewal_error: renewal_error.map(Into::into),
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
