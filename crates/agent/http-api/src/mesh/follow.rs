//! Keeps one proxy up to date: its plan, its certificates, and the instances that it calls. Each
//! part has its own task, so a silent datacenter delays no intention.

use std::ops::ControlFlow;
use std::sync::Arc;

use futures_util::future::select_all;
use hyper::StatusCode;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tribune_api::messages;
use tribune_base::task::{Task, boxed};
use tribune_mesh::plan::{self, Certificate, DirectName, Inputs, Plan, Source, SourceKind, Update};
use tribune_mesh::{EntryTables, Fields, WILDCARD, kind};
use tribune_mesh_ca::signing::trust_domain;
use tribune_state::acl::{Access, Resource};
use tribune_state::config_entry::EntryQuery;
use tribune_state::{Caller, Rights, query};

use super::{RETRY_PAUSE, allows_by_default, change, instances, leaves, require_enabled, wildcard};
use crate::{Api, HttpError, access, convert, lookup};

/// So many updates wait for a slow proxy. Then their tasks wait, and skip what is outdated.
const UPDATES_MAX: usize = 4;

#[derive(Clone, Debug)]
pub enum Proxy {
    /// The id of one of this agent's services.
    Registered(String),
    /// One that only its command line describes, in the form of a service.
    Described(Value),
}

#[derive(Clone)]
pub(super) struct Follower {
    pub api: Arc<Api>,
    pub caller: Caller,
    updates: mpsc::Sender<Update>,
}

/// What the receiver has been sent, and the tasks that send the rest.
#[derive(Default)]
struct Progress {
    plan: Option<Plan>,
    parts: Vec<(Part, AbortOnDropHandle<()>)>,
    last_error: String,
}

#[derive(Clone, PartialEq)]
enum Part {
    Certificate(String, Vec<String>),
    Instances(Source),
}

/// The updates of a proxy. They end with its registration, its permission or the agent.
///
/// # Errors
/// If there is no such proxy, or the caller may not run it.
pub fn start(
    api: Arc<Api>,
    caller: Caller,
    proxy: Proxy,
) -> Task<Result<mpsc::Receiver<Update>, HttpError>> {
    boxed(async move {
        require_enabled(&api)?;
        let (updates, receiver) = mpsc::channel(UPDATES_MAX);
        let follower = Follower { api, caller, updates };
        let (service, _) = registration(&follower.api, &proxy).await?;
        follower.authorize(&service).await?;
        if !["connect-proxy", kind::INGRESS, kind::TERMINATING].contains(&service.text("Kind")) {
            let id = service.text("ID");
            return Err(HttpError::bad(format!(
                "{id:?} is not a sidecar, an ingress gateway or a terminating gateway"
            )));
        }
        follower.clone().spawn(boxed(async move { follower.follow_plan(&proxy).await }));
        Ok(receiver)
    })
}

/// The updates of one service, for a client without a sidecar. They end with its token or the
/// agent.
pub fn start_direct(api: Arc<Api>, caller: Caller, name: String) -> mpsc::Receiver<Update> {
    let (updates, receiver) = mpsc::channel(UPDATES_MAX);
    let follower = Follower { api, caller, updates };
    follower.clone().spawn(boxed(async move {
        let mut progress = Progress::default();
        loop {
            let mut changes = Vec::new();
            let plan = Box::pin(follower.direct_plan(&name, &mut changes)).await;
            if follower.publish(plan, changes, &mut progress).await.is_break() {
                return;
            }
        }
    }));
    receiver
}

/// The proxy as a service, and the paths of the checks that it exposes.
async fn registration(api: &Api, proxy: &Proxy) -> Result<(Value, Value), HttpError> {
    let id = match proxy {
        Proxy::Registered(id) => id,
        Proxy::Described(service) => return Ok((service.clone(), Value::Null)),
    };
    let missing = || HttpError::new(StatusCode::NOT_FOUND, messages::unknown_local_service(id));
    let local = api.local.as_ref().ok_or_else(missing)?;
    let service = json!(convert::service(&*local.service(id).ok_or_else(missing)?));
    if !service.has("Proxy.Expose.Checks") {
        return Ok((service, Value::Null));
    }
    let checks = local
        .exposed_paths(service.text("Proxy.DestinationServiceID"))
        .await
        .ok_or_else(missing)?;
    Ok((service, json!(checks)))
}

impl Follower {
    /// The work ends with the receiver or the agent.
    fn spawn(self, work: Task) {
        tokio::spawn(boxed(async move {
            tokio::select! {
                () = work => {}
                () = self.updates.closed() => {}
                () = self.api.lifecycle.ending.cancelled() => {}
            }
        }));
    }

    pub async fn send(&self, update: Update) {
        // Without a receiver, this task is about to be dropped.
        let _ = self.updates.send(update).await;
    }

    /// Tells the proxy of a new error, and pauses.
    pub async fn report(&self, what: &str, error: &HttpError, last: &mut String) {
        if *last != error.text {
            *last = error.text.to_string();
            self.send(Update::Problem(format!("cannot get {what}: {last}"))).await;
        }
        sleep(RETRY_PAUSE).await;
    }

    async fn authorize(&self, service: &Value) -> Result<Rights, HttpError> {
        let rights = access::rights(&self.api, &self.caller).await?;
        let name = if service.text("Kind") == "connect-proxy" {
            "Proxy.DestinationServiceName"
        } else {
            "Service"
        };
        rights.require(Resource::Service.write(service.text(name)))?;
        Ok(rights)
    }

    async fn follow_plan(&self, proxy: &Proxy) {
        let mut progress = Progress::default();
        let Ok(mut registered) = registration(&self.api, proxy).await else { return };
        loop {
            // A proxy that was deregistered still listens, so it must learn of a new deny.
            registered = registration(&self.api, proxy).await.unwrap_or(registered);
            let mut changes = vec![self.local_change(proxy.clone(), registered.clone())];
            let plan = Box::pin(self.plan(&registered, &mut changes)).await;
            if self.publish(plan, changes, &mut progress).await.is_break() {
                return;
            }
        }
    }

    /// Sends a plan if it is new, and waits until it may differ. A denial ends the updates.
    async fn publish(
        &self,
        plan: Result<Plan, HttpError>,
        changes: Vec<Task>,
        progress: &mut Progress,
    ) -> ControlFlow<()> {
        match plan {
            Ok(plan) if progress.plan.as_ref() == Some(&plan) => drop(plan),
            Ok(plan) => {
                self.send(Update::Plan(plan.clone().into())).await;
                self.follow_parts(progress.plan.insert(plan), &mut progress.parts);
            }
            Err(error) if error.denial.is_some() => return ControlFlow::Break(()),
            Err(error) => {
                self.report("the configuration", &error, &mut progress.last_error).await;
                return ControlFlow::Continue(());
            }
        }
        progress.last_error.clear();
        drop(select_all(changes).await);
        ControlFlow::Continue(())
    }

    async fn direct_plan(&self, name: &str, changes: &mut Vec<Task>) -> Result<Plan, HttpError> {
        let (api, rights) = (&self.api, access::rights(&self.api, &self.caller).await?);
        let names = [DirectName::parse(name).service.to_owned()].into_iter();
        let (chains, forbidden): (Vec<_>, Vec<_>) =
            names.partition(|it| rights.allows(Resource::Service.read(it)));
        changes.push(boxed(access::rights_change(api.clone(), self.caller.clone(), rights)));
        let rows =
            self.entries(EntryQuery::Related { chains, destinations: Vec::new() }, changes).await?;
        let inputs = Inputs {
            service: &Value::Null,
            entries: &EntryTables::of(&rows),
            datacenter: &api.config.node.datacenter,
            domain: "",
            allows_by_default: false,
            checks: &[],
            wildcard: &[],
            forbidden: &forbidden,
        };
        Ok(plan::direct(name, &inputs))
    }

    fn local_change(&self, proxy: Proxy, known: (Value, Value)) -> Task {
        let api = self.api.clone();
        boxed(async move {
            let (Some(local), Proxy::Registered(id)) = (&api.local, &proxy) else {
                return std::future::pending().await;
            };
            let (mut changes, mut compared) = (local.changed(), None);
            loop {
                changes.mark_unchanged();
                let row = local.service(id);
                let is_same = known.1.is_null()
                    && row
                        .as_ref()
                        .zip(compared.as_ref())
                        .is_some_and(|(new, old)| Arc::ptr_eq(new, old));
                if !is_same && registration(&api, &proxy).await.is_ok_and(|new| new != known) {
                    return;
                }
                compared = row;
                if changes.changed().await.is_err() {
                    return sleep(RETRY_PAUSE).await;
                }
            }
        })
    }

    /// Adds to `changes` what ends when the plan may differ.
    async fn plan(
        &self,
        (service, checks): &(Value, Value),
        changes: &mut Vec<Task>,
    ) -> Result<Plan, HttpError> {
        let (api, rights, kind) = (&self.api, self.authorize(service).await?, service.text("Kind"));
        changes.push(boxed(access::rights_change(
            api.clone(),
            self.caller.clone(),
            rights.clone(),
        )));
        let (mut names, mut rows, mut all) =
            (plan::related_services(service.at("Proxy")), Vec::new(), Vec::new());
        if kind::GATEWAYS.contains(&kind) {
            let name = service.text("Service").to_owned();
            rows = self
                .entries(EntryQuery::Get { kind: kind.to_owned(), name: name.clone() }, changes)
                .await?;
            names = rows.iter().flat_map(|row| row.links.clone()).chain([name]).collect();
            if rows.iter().any(|row| row.links_to(WILDCARD)) {
                let listed = lookup::ask(api, &self.caller, query::services()).await?;
                let next =
                    change(api, &self.caller, query::services().query.into(), listed.shared());
                changes.push(boxed(async { _ = tokio::join!(next, sleep(RETRY_PAUSE)) }));
                all =
                    wildcard(kind, &lookup::ask(api, &self.caller, query::all_instances()).await?);
                names.retain(|name| name != WILDCARD);
                names.extend_from_slice(&all);
            }
        }
        let access = if kind == kind::TERMINATING { Access::Write } else { Access::Read };
        let (chains, forbidden): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| rights.allows(Resource::Service.need(access, name)));
        let destinations = match kind {
            kind::TERMINATING => chains.clone(),
            kind::INGRESS => Vec::new(),
            _ => vec![service.text("Proxy.DestinationServiceName").to_owned()],
        };
        rows.append(
            &mut self.entries(EntryQuery::Related { chains, destinations }, changes).await?,
        );
        let allows_by_default = allows_by_default(api).await?;
        let (datacenter, domain) = (&api.config.node.datacenter, &api.config.dns.domain);
        let entries = &EntryTables::of(&rows);
        let mut plan = plan::build(&Inputs {
            service,
            entries,
            datacenter,
            domain,
            allows_by_default,
            checks: checks.list(""),
            wildcard: &all,
            forbidden: &forbidden,
        })
        .map_err(HttpError::internal)?;
        if !api.config.security.has_central_service_config {
            plan.warnings.push("the proxy ignores enable_central_service_config".to_owned());
        }
        Ok(plan)
    }

    async fn entries(
        &self,
        which: EntryQuery,
        changes: &mut Vec<Task>,
    ) -> Result<Vec<Arc<tribune_mesh::EntryRow>>, HttpError> {
        let typed = query::entries(which);
        let rows = lookup::ask(&self.api, &self.caller, typed.clone()).await?;
        changes.push(change(&self.api, &self.caller, typed.query, rows.shared()));
        Ok(rows.to_vec())
    }

    fn follow_parts(&self, plan: &Plan, running: &mut Vec<(Part, AbortOnDropHandle<()>)>) {
        let certificates =
            plan.identities.iter().map(|it| Part::Certificate(it.clone(), plan.host_names.clone()));
        let sources = plan
            .targets
            .iter()
            .map(|it| it.source.clone())
            .filter(|it| it.kind != SourceKind::Address);
        let wanted = Vec::from_iter(certificates.chain(sources.map(Part::Instances)));
        running.retain(|(part, _)| wanted.contains(part));
        for part in wanted {
            if running.iter().all(|(other, _)| *other != part) {
                let task = match part.clone() {
                    Part::Certificate(service, hosts) => {
                        boxed(self.clone().follow_certificate(service, hosts))
                    }
                    Part::Instances(source) => boxed(instances::follow(self.clone(), source)),
                };
                running.push((part, AbortOnDropHandle::new(tokio::spawn(task))));
            }
        }
    }

    async fn follow_certificate(self, service: String, host_names: Vec<String>) {
        let (mut sent, mut last_error) = (None, String::new());
        loop {
            let current = match leaves::current(&self.api, &self.caller, &service, &host_names)
                .await
            {
                Ok(current) => current,
                Err(error) => {
                    self.report(&format!("a certificate for {service:?}"), &error, &mut last_error)
                        .await;
                    continue;
                }
            };
            let certificate = Certificate {
                service: service.clone(),
                chain: current.leaf.chain.clone(),
                key: current.leaf.key.clone(),
                trust_domain: current
                    .trust
                    .active()
                    .map(|root| trust_domain(&root.root_cert))
                    .unwrap_or_default(),
                roots: current.trust.roots.iter().map(|root| &*root.root_cert).collect(),
            };
            if sent.replace(certificate.clone()) != sent {
                self.send(Update::Certificate(certificate)).await;
            }
            last_error.clear();
            current.change.await;
        }
    }
}
