//! Runs the feed of one proxy or client: a task for the state machine, and one for each of its
//! subscriptions.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tribune_api::service::NodeService;
use tribune_base::task::{Task, boxed};
use tribune_cluster::ClusterError;
use tribune_local_services::Local;
use tribune_mesh_control_core::{Applicant, Effect, Feed, FeedStatus, Input, Subject};
use tribune_mesh_model::stream::{REVOKED_WARNING, Update};
use tribune_mesh_model::{NotAProxy, Registration};
use tribune_state::Caller;
use tribune_state::acl::Resource;

use crate::roster::{Attendance, now_s};
use crate::{ControlError, MeshControl, topics};

/// So many updates wait for a slow proxy. Then the feed waits, and its subscriptions with it.
const UPDATES_MAX: usize = 4;

pub type Updates = mpsc::Receiver<Update>;

/// A proxy that has a registration at this agent, or had one.
#[derive(Clone, Debug)]
pub struct RegisteredProxy {
    pub id: String,
    /// True if it has had an earlier stream.
    pub is_running: bool,
    /// True if it will confirm its plans to the roster.
    pub confirms_plans: bool,
}

/// The updates of a proxy. They end with the agent, or once both its token and its certificate
/// have.
///
/// # Errors
/// If there is no such proxy, or the caller may not run it.
pub fn of_registered(
    control: MeshControl,
    caller: Caller,
    RegisteredProxy { id, is_running, confirms_plans }: RegisteredProxy,
) -> Task<Result<Updates, ControlError>> {
    boxed(async move {
        control.require_enabled()?;
        let local = control.local.clone().ok_or_else(|| ControlError::UnknownProxy(id.clone()))?;
        let rights = match control.rights(&caller).await {
            Ok(rights) => Ok(rights),
            Err(ClusterError::Denied(denial)) => Err(denial),
            Err(error) => return Err(error.into()),
        };
        let registration = match registration(&local, &id).await.transpose() {
            Ok(registration) => registration,
            Err(not_a_proxy) => {
                // Only a token that may see the service learns of its kind.
                let name =
                    local.service(&id).map(|row| row.service.to_string()).unwrap_or_default();
                rights?.require(Resource::Service.write(&name))?;
                return Err(not_a_proxy.into());
            }
        };
        let known = registration.clone();
        let token = caller.digest();
        let applicant =
            Applicant { id: id.clone(), registration, rights, token, is_running, confirms_plans };
        let (admission, attendance) = Attendance::begin(&control, applicant).await?;
        let subject = Subject::Proxy(admission.registration.into());
        let (mut driver, updates) = Driver::new(control, caller, subject, admission.status);
        let watching = follow_registration(local, id, known, driver.input_sender.clone());
        driver.attendance =
            Some((attendance, AbortOnDropHandle::new(tokio::spawn(boxed(watching)))));
        driver.spawn();
        Ok(updates)
    })
}

/// The same for a proxy that only its command line describes.
///
/// # Errors
/// If the caller may not run it.
pub async fn of_described(
    control: MeshControl,
    caller: Caller,
    proxy: Registration,
) -> Result<Updates, ControlError> {
    control.require_enabled()?;
    control.rights(&caller).await?.require(Resource::Service.write(&proxy.service))?;
    let (driver, updates) =
        Driver::new(control, caller, Subject::Proxy(proxy.into()), FeedStatus::default());
    driver.spawn();
    Ok(updates)
}

/// The updates of one service, for a client without a sidecar. They end with its token or the
/// agent.
pub fn of_service(control: MeshControl, caller: Caller, name: String) -> Updates {
    let (driver, updates) =
        Driver::new(control, caller, Subject::Direct(name), FeedStatus::default());
    driver.spawn();
    updates
}

/// None if the agent has no service with this id.
async fn registration(local: &Local, id: &str) -> Option<Result<Registration, NotAProxy>> {
    let mut registration = Registration::try_from(NodeService::from(&*local.service(id)?));
    if let Ok(Registration { proxy, exposed_checks, .. }) = &mut registration
        && proxy.expose.checks
    {
        *exposed_checks =
            local.exposed_paths(&proxy.destination_service_id).await.unwrap_or_default();
    }
    Some(registration)
}

async fn follow_registration(
    local: Local,
    id: String,
    mut known: Option<Registration>,
    inputs: mpsc::Sender<Input>,
) {
    let mut changes = local.changed();
    let mut compared = None;
    loop {
        changes.mark_unchanged();
        let row = local.service(&id);
        let exposes_checks = known.as_ref().is_some_and(|known| known.proxy.expose.checks);
        let is_same_row = row
            .as_ref()
            .zip(compared.as_ref())
            .is_some_and(|(new, old)| std::sync::Arc::ptr_eq(new, old));
        compared = row;
        if exposes_checks || !is_same_row {
            let new = registration(&local, &id).await.and_then(Result::ok);
            // An agent that stops cannot say which checks there are.
            if changes.has_changed().is_err() {
                return;
            }
            if new != known {
                known.clone_from(&new);
                // Without a feed, this task is about to be dropped.
                let _ = inputs.send(Input::Registration(new.map(Box::new))).await;
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

struct Driver {
    control: MeshControl,
    caller: Caller,
    feed: Feed,
    input_sender: mpsc::Sender<Input>,
    inputs: mpsc::Receiver<Input>,
    updates: mpsc::Sender<Update>,
    /// For a registered proxy, with the task that follows its registration.
    attendance: Option<(Attendance, AbortOnDropHandle<()>)>,
}

impl Driver {
    fn new(
        control: MeshControl,
        caller: Caller,
        subject: Subject,
        status: FeedStatus,
    ) -> (Driver, Updates) {
        let (updates, receiver) = mpsc::channel(UPDATES_MAX);
        let (input_sender, inputs) = mpsc::channel(1);
        let feed = Feed::new(subject, control.settings.facts.clone(), status);
        (
            Driver { control, caller, feed, input_sender, inputs, updates, attendance: None },
            receiver,
        )
    }

    /// The task ends with the receiver, the feed or the agent.
    fn spawn(self) {
        let updates = self.updates.clone();
        let ending = self.control.ending.clone();
        tokio::spawn(boxed(async move {
            tokio::select! {
                () = self.run() => {}
                () = updates.closed() => {}
                () = ending.cancelled() => {}
            }
        }));
    }

    async fn run(mut self) {
        let mut subscriptions = BTreeMap::new();
        let mut input = Input::Wake;
        loop {
            for effect in self.step(input) {
                match effect {
                    Effect::Subscribe(id, subscription) => {
                        let inputs = self.input_sender.clone();
                        let task = topics::follow(
                            self.control.clone(),
                            self.caller.clone(),
                            (id, subscription),
                            inputs,
                        );
                        subscriptions.insert(id, AbortOnDropHandle::new(tokio::spawn(boxed(task))));
                    }
                    Effect::Unsubscribe(id) => drop(subscriptions.remove(&id)),
                    // Without a receiver, this task is about to be dropped.
                    Effect::Send(update) => _ = self.updates.send(update).await,
                    Effect::End => return,
                }
            }
            input = tokio::select! {
                Some(input) = self.inputs.recv() => input,
                () = until(self.feed.deadline_s()) => Input::Wake,
            };
        }
    }

    fn step(&mut self, input: Input) -> Vec<Effect> {
        let was_revoked = self.feed.status().is_revoked;
        let effects = self.feed.step(input, now_s());
        let Some(proxy) = self.feed.registration() else { return effects };
        if self.feed.status().is_revoked && !was_revoked {
            tracing::warn!(proxy = proxy.id, why = REVOKED_WARNING, "a proxy needs a new token");
        }
        if let Some((attendance, _)) = &self.attendance {
            attendance.update(proxy, self.feed.status());
        }
        effects
    }
}

async fn until(time_s: Option<u64>) {
    match time_s {
        Some(time_s) => sleep(Duration::from_secs(time_s.saturating_sub(now_s()))).await,
        None => pending().await,
    }
}
