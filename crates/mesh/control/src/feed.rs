//! Runs the feed of one proxy or client: a task for the state machine, and one for each of its
//! subscriptions.

use std::collections::HashMap;
use std::future::pending;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::task::AbortOnDropHandle;
use tribune_api::proxy::ConnectProxy;
use tribune_api::service::NodeService;
use tribune_base::task::{Task, boxed};
use tribune_cluster::ClusterError;
use tribune_local_services::Local;
use tribune_mesh_control_core::{
    Applicant, Effect, FEED_BYTES_MIN, Feed, FeedStatus, Input, Subject,
};
use tribune_mesh_model::stream::{REVOKED_WARNING, Update};
use tribune_mesh_model::{NotAProxy, Registration};
use tribune_state::acl::Resource;
use tribune_state::{Caller, Rights};

use crate::control::{REFUSAL_PAUSE, RETRY_PAUSE};
use crate::memory::{self, Holder, OverBudget, Reservation};
use crate::roster::{Attendance, now_s};
use crate::{ControlError, MeshControl, topics};

/// The updates that wait for a slow proxy. Then the feed waits, and its subscriptions with it.
const UPDATES_MAX: usize = 4;
/// In the roster, this keeps the proxies without a registration apart from all others.
const DESCRIBED_ID_START: char = '\0';

/// What a feed sends. Its memory counts until both are gone.
pub struct Updates {
    /// A channel has room for 32 items from the start, so they are boxed.
    receiver: mpsc::Receiver<Box<Update>>,
    memory: Arc<FeedMemory>,
}

struct FeedMemory {
    reservation: Mutex<Reservation>,
    refusal: OnceLock<OverBudget>,
}

impl Updates {
    /// None once the feed has ended.
    pub async fn recv(&mut self) -> Option<Update> {
        self.receiver.recv().await.map(|update| *update)
    }

    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Update>> {
        self.receiver
            .poll_recv(context)
            .map(|update| update.map(|update| *update))
    }

    /// Why the feed has ended, if it has lacked memory.
    pub fn refusal(&self) -> Option<OverBudget> {
        self.memory.refusal.get().copied()
    }
}

/// Returns a token that may be replaced at any time.
pub type CurrentToken = Arc<dyn Fn() -> Caller + Send + Sync>;

/// How a proxy asks for its updates.
#[derive(Clone)]
pub struct ProxyRequest {
    pub caller: Caller,
    /// If the agent chooses its token: the one that its next request would have. The updates end
    /// when that is another one, which may run the proxy too. If it may not, they have only
    /// intentions.
    pub next_caller: Option<CurrentToken>,
    /// True if it has had an earlier stream.
    pub is_running: bool,
    /// True if it will confirm its plans to the roster.
    pub confirms_plans: bool,
}

/// The updates of a proxy that has a registration at this agent, or had one. They end with the
/// agent, or if its token loses its permission before the first certificate.
///
/// # Errors
/// If there is no such proxy, or the caller may not run it.
pub fn of_registered(
    control: MeshControl,
    id: String,
    request: ProxyRequest,
) -> Task<Result<Updates, ControlError>> {
    boxed(async move {
        control.require_enabled()?;
        let local = control
            .local
            .clone()
            .filter(|_| !id.starts_with(DESCRIBED_ID_START));
        let local = local.ok_or_else(|| ControlError::UnknownProxy(id.clone()))?;
        let known = match registration(&local, &id).await.transpose() {
            Ok(registration) => registration,
            Err(not_a_proxy) => {
                // Only a token that may see the service learns of its kind.
                let name = local
                    .service(&id)
                    .map(|row| row.service.to_string())
                    .unwrap_or_default();
                control
                    .rights(&request.caller)
                    .await?
                    .require(Resource::Service.write(&name))?;
                return Err(not_a_proxy.into());
            }
        };
        let (mut driver, updates) = admit(control, id.clone(), known.clone(), request).await?;
        let watching = follow_registration(local, id, known, driver.input_sender.clone());
        driver.registration_task = Some(AbortOnDropHandle::new(tokio::spawn(boxed(watching))));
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
    proxy: Registration,
    request: ProxyRequest,
) -> Result<Updates, ControlError> {
    control.require_enabled()?;
    // The caller chooses all of the description, so the roster gets little of it, and no port.
    let id = format!("{DESCRIBED_ID_START}{} {}", proxy.port, proxy.service);
    let brief = Registration {
        id: id.clone(),
        kind: proxy.kind,
        service: proxy.service.clone(),
        address: String::new(),
        port: 0,
        proxy: ConnectProxy::default(),
        exposed_checks: Vec::new(),
    };
    let (mut driver, updates) = admit(control, id, Some(brief.clone()), request).await?;
    let status = driver.feed.status().clone();
    driver.feed = Feed::new(
        Subject::Proxy(proxy.into()),
        driver.control.settings.facts.clone(),
        status,
    );
    driver.described = Some(brief);
    driver.spawn();
    Ok(updates)
}

async fn admit(
    control: MeshControl,
    id: String,
    registration: Option<Registration>,
    ProxyRequest {
        caller,
        next_caller,
        is_running,
        confirms_plans,
    }: ProxyRequest,
) -> Result<(Driver, Updates), ControlError> {
    let may_run = |rights: &Rights| {
        let service = registration.as_ref().map(|proxy| proxy.service.as_str());
        service.is_none_or(|service| rights.allows(Resource::Service.write(service)))
    };
    let rights = match control.rights_renewed_unless(&caller, may_run).await {
        Ok(rights) => Ok(rights),
        Err(ClusterError::Denied(denial)) => Err(denial),
        Err(error) => return Err(error.into()),
    };
    let token = caller.digest();
    let applicant = Applicant {
        id,
        registration,
        rights,
        token,
        is_running,
        confirms_plans,
    };
    let (admission, attendance) = Attendance::begin(&control, applicant).await?;
    let subject = Subject::Proxy(admission.registration.into());
    let (driver, updates) = Driver::new(control, caller, subject, admission.status)?;
    Ok((
        Driver {
            attendance: Some(attendance),
            next_caller,
            is_running,
            ..driver
        },
        updates,
    ))
}

/// The updates of one service, for a client without a sidecar. They end with its token or the
/// agent.
///
/// # Errors
/// If the agent has no memory for it.
pub fn of_service(
    control: MeshControl,
    caller: Caller,
    name: String,
) -> Result<Updates, OverBudget> {
    let (driver, updates) = Driver::new(
        control,
        caller,
        Subject::Direct(name),
        FeedStatus::default(),
    )?;
    driver.spawn();
    Ok(updates)
}

/// None if the agent has no service with this id.
async fn registration(local: &Local, id: &str) -> Option<Result<Registration, NotAProxy>> {
    let mut registration = Registration::try_from(NodeService::from(&*local.service(id)?));
    if let Ok(Registration {
        proxy,
        exposed_checks,
        ..
    }) = &mut registration
        && proxy.expose.checks
    {
        *exposed_checks = local
            .exposed_paths(&proxy.destination_service_id)
            .await
            .unwrap_or_default();
    }
    Some(registration)
}

async fn follow_registration(
    local: Local,
    id: String,
    mut known: Option<Registration>,
    inputs: mpsc::Sender<Box<Input>>,
) {
    let mut changes = local.changed();
    loop {
        changes.mark_unchanged();
        let row = local.service(&id);
        let new = registration(&local, &id).await.and_then(Result::ok);
        // An agent that stops cannot say which checks there are.
        if changes.has_changed().is_err() {
            return;
        }
        if new != known {
            known.clone_from(&new);
            // Without a feed, this task is about to be dropped.
            let _ = inputs
                .send(Input::Registration(new.map(Box::new)).into())
                .await;
        }
        let exposes_checks = known
            .as_ref()
            .is_some_and(|known| known.proxy.expose.checks);
        if let Some(row) = row.filter(|_| !exposes_checks) {
            local.outdated(&row).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

struct Driver {
    control: MeshControl,
    caller: Caller,
    feed: Feed,
    input_sender: mpsc::Sender<Box<Input>>,
    inputs: mpsc::Receiver<Box<Input>>,
    updates: mpsc::Sender<Box<Update>>,
    memory: Arc<FeedMemory>,
    next_caller: Option<CurrentToken>,
    /// True once the client has had a plan, from this feed or an earlier one.
    is_running: bool,
    /// True once the id of the proxy belongs to another service.
    has_other_service: bool,
    /// What the roster keeps of a proxy without a registration.
    described: Option<Registration>,
    /// None for a client without a sidecar.
    attendance: Option<Attendance>,
    registration_task: Option<AbortOnDropHandle<()>>,
}

impl Driver {
    fn new(
        control: MeshControl,
        caller: Caller,
        subject: Subject,
        status: FeedStatus,
    ) -> Result<(Driver, Updates), OverBudget> {
        let holder = match subject {
            Subject::Proxy(_) => Holder::Proxy,
            Subject::Direct(_) => Holder::Client,
        };
        let reservation = memory::reserve(holder, FEED_BYTES_MIN)?.into();
        let memory = Arc::new(FeedMemory {
            reservation,
            refusal: OnceLock::new(),
        });
        let (updates, receiver) = mpsc::channel(UPDATES_MAX);
        let (input_sender, inputs) = mpsc::channel(1);
        let feed = Feed::new(subject, control.settings.facts.clone(), status);
        let driver = Driver {
            control,
            caller,
            feed,
            input_sender,
            inputs,
            updates,
            memory: memory.clone(),
            next_caller: None,
            is_running: false,
            has_other_service: false,
            described: None,
            attendance: None,
            registration_task: None,
        };
        Ok((driver, Updates { receiver, memory }))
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

    /// The token that the agent has chosen for the proxy, if this stream no longer has it.
    fn other_token(&self) -> Option<Caller> {
        let next = self.next_caller.as_ref()?();
        (self.has_other_service || next != self.caller).then_some(next)
    }

    /// None if the proxy should connect again. With a token that would be refused, it stays, and
    /// gets only intentions.
    async fn check_token(&self) -> Option<Input> {
        let (Some(next), Some(proxy)) = (self.other_token(), self.feed.registration()) else {
            return Some(Input::TokenWithdrawn(false));
        };
        let may_run = |rights: &Rights| rights.allows(Resource::Service.write(&proxy.service));
        let rights = self.control.rights_renewed_unless(&next, may_run).await;
        let is_usable = rights.as_ref().is_ok_and(may_run);
        (!is_usable).then_some(Input::TokenWithdrawn(true))
    }

    /// Keeps the cached permissions of the feed's token current, until the task is dropped.
    fn spawn_rights_renewal(&self) -> AbortOnDropHandle<()> {
        let control = self.control.clone();
        let caller = self.caller.clone();
        AbortOnDropHandle::new(tokio::spawn(boxed(async move {
            loop {
                sleep(REFUSAL_PAUSE).await;
                control.renew_rights(&caller).await;
            }
        })))
    }

    async fn run(mut self) {
        let mut token_checks = interval(RETRY_PAUSE);
        token_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut subscriptions = HashMap::new();
        let mut rights_renewal = None;
        let mut input = Input::Wake;
        loop {
            let effects = match self.step(input) {
                Ok(effects) => effects,
                Err(why) => {
                    self.memory.refusal.get_or_init(|| why);
                    // It must not wait for a slow client with more than it has reserved.
                    return drop(
                        self.updates
                            .try_send(Update::Problem(why.to_string()).into()),
                    );
                }
            };
            for effect in effects {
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
                    Effect::Send(update) => _ = self.updates.send(update.into()).await,
                    Effect::End => return,
                }
            }
            if !self.feed.lacks_permission() {
                rights_renewal = None;
            } else if rights_renewal.is_none() {
                rights_renewal = Some(self.spawn_rights_renewal());
            }
            input = tokio::select! {
                Some(input) = self.inputs.recv() => *input,
                () = until(self.feed.deadline_s()) => Input::Wake,
                _ = token_checks.tick(), if self.next_caller.is_some() => {
                    let Some(input) = self.check_token().await else { return };
                    input
                }
            };
        }
    }

    fn step(&mut self, input: Input) -> Result<Vec<Effect>, OverBudget> {
        let was_revoked = self.feed.status().is_revoked;
        let mut effects = Vec::new();
        // The token of one service must not run the proxy of another, even for a moment.
        if let (Input::Registration(Some(new)), Some(old)) = (&input, self.feed.registration())
            && new.service != old.service
            && self.next_caller.is_some()
        {
            self.has_other_service = true;
            effects = self.feed.step(Input::TokenWithdrawn(true), now_s());
        }
        effects.append(&mut self.feed.step(input, now_s()));
        let mut memory = self
            .memory
            .reservation
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        self.feed
            .fit(&mut effects, &mut memory, self.is_running, now_s())?;
        self.is_running |= effects
            .iter()
            .any(|effect| matches!(effect, Effect::Send(Update::Plan(_))));
        let Some(proxy) = self.feed.registration() else {
            return Ok(effects);
        };
        if self.feed.status().is_revoked && !was_revoked {
            tracing::warn!(
                proxy = proxy.id,
                why = REVOKED_WARNING,
                "a proxy needs a new token"
            );
        }
        if let Some(attendance) = &self.attendance {
            attendance.update(self.described.as_ref().unwrap_or(proxy), self.feed.status());
        }
        Ok(effects)
    }
}

async fn until(time_s: Option<u64>) {
    match time_s {
        Some(time_s) => sleep(Duration::from_secs(time_s.saturating_sub(now_s()))).await,
        None => pending().await,
    }
}
