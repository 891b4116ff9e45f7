//! Runs the updater that keeps the configuration of one mesh proxy or xDS client up to date.
//!
//! `ProxyUpdater` is a state machine without I/O, and a `Driver` runs it in a task. Further tasks
//! follow the proxy's registration and each piece of cluster data that the updater subscribes to.
//! They send what they read to the driver's `inputs` channel. The driver sends the resulting
//! updates through a second channel, whose receiving end is `Updates`.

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
    ConnectingProxy, Effect, Input, ProxyUpdater, Subject, Subscription, SubscriptionId,
    UPDATER_BYTES_MIN, UpdaterStatus,
};
use tribune_mesh_model::stream::{REVOKED_WARNING, Update};
use tribune_mesh_model::{NotAProxy, Registration};
use tribune_state::acl::Resource;
use tribune_state::{Caller, Permissions};

use crate::control::{REFUSAL_PAUSE, RETRY_PAUSE};
use crate::memory::{self, Holder, OverBudget, Reservation};
use crate::roster::{ConnectionGuard, now_s};
use crate::{ControlError, MeshControl, topics};

/// How many updates may be queued for a slow proxy. When the queue is full, the tasks that read
/// data and compute updates for that proxy wait.
const UPDATES_MAX: usize = 4;
/// The first character of the id that the agent makes up for a proxy that is configured by its
/// command line instead of a service registration. It keeps these ids apart from those of
/// registered proxies.
const DESCRIBED_ID_START: char = '\0';

/// The stream of configuration updates for one mesh proxy or xDS client. A background task computes
/// the updates. The memory reserved for them is released only when both this value and that task
/// are gone.
pub struct Updates {
    /// The updates are boxed because a channel allocates space for 32 items from the start.
    receiver: mpsc::Receiver<Box<Update>>,
    memory: Arc<UpdaterMemory>,
}

/// The memory that is reserved for keeping one proxy or xDS client up to date. It comes out of a
/// budget that all of the agent's proxies and xDS clients share.
struct UpdaterMemory {
    reservation: Mutex<Reservation>,
    /// Set if the stream of configuration updates has ended because the agent's memory budget for
    /// the mesh ran out.
    refusal: OnceLock<OverBudget>,
}

impl Updates {
    /// Waits for the next update. Returns `None` once the updater has ended.
    pub async fn recv(&mut self) -> Option<Update> {
        self.receiver.recv().await.map(|update| *update)
    }

    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Update>> {
        self.receiver
            .poll_recv(context)
            .map(|update| update.map(|update| *update))
    }

    /// Returns the error if this stream of updates has ended because the mesh's memory budget ran
    /// out.
    pub fn refusal(&self) -> Option<OverBudget> {
        self.memory.refusal.get().copied()
    }
}

/// A function that returns the current value of an ACL token. The token can be replaced while the
/// agent runs, so call the function each time instead of keeping its result.
pub type CurrentToken = Arc<dyn Fn() -> Caller + Send + Sync>;

/// The ACL token and the options with which a mesh proxy subscribes to its configuration updates.
#[derive(Clone)]
pub struct ProxyRequest {
    pub caller: Caller,
    /// A function that returns the ACL token that the proxy would use if it reconnected now. For a
    /// proxy that connected with the agent's default token, that is the current default token. For
    /// a sidecar that runs inside the agent, it is the token of its registration. It is `None` if
    /// the proxy has sent a token of its own.
    ///
    /// The agent calls it periodically to notice when the token is replaced. If the new token has
    /// `service:write` for the proxy's service, the agent closes the stream, so that the proxy
    /// reconnects with that token. Otherwise, the agent treats the proxy's token as revoked.
    pub next_caller: Option<CurrentToken>,
    /// True if the proxy is already running with a configuration from an earlier connection to the
    /// agent. Such a proxy may be handling traffic, so the agent tries to keep its intentions up to
    /// date even if memory is short.
    pub is_running: bool,
    /// True if the proxy will acknowledge each configuration that it has applied.
    pub confirms_plans: bool,
}

/// Starts the stream of configuration updates for a proxy that is or was registered at this agent.
/// The stream ends when the agent stops.
///
/// Revoking the proxy's token ends the stream only if the proxy has never received a certificate. A
/// proxy with a certificate may have open connections, so it keeps receiving the intentions that
/// apply to them.
///
/// # Errors
/// Fails if there is no such proxy, or the caller lacks `service:write` for its service.
pub fn of_registered(
    control: MeshControl,
    id: String,
    request: ProxyRequest,
) -> Task<Result<Updates, ControlError>> {
    boxed(async move {
        control.require_enabled()?;
        if id.starts_with(DESCRIBED_ID_START) {
            return Err(ControlError::UnknownProxy(id));
        }
        let Some(local) = control.local.clone() else {
            return Err(ControlError::UnknownProxy(id));
        };
        let registration = match read_registration(&local, &id).await.transpose() {
            Ok(registration) => registration,
            Err(not_a_proxy) => {
                // Check the token first, so that an unauthorized caller cannot learn the kind of
                // the service from the error.
                let name = local
                    .service(&id)
                    .map(|row| row.service.to_string())
                    .unwrap_or_default();
                control
                    .permissions(&request.caller)
                    .await?
                    .require(Resource::Service.write(&name))?;
                return Err(not_a_proxy.into());
            }
        };
        let (mut driver, updates) =
            admit(control, id.clone(), registration.clone(), request).await?;
        let watching = follow_registration(local, id, registration, driver.input_sender.clone());
        driver.registration_task = Some(AbortOnDropHandle::new(tokio::spawn(boxed(watching))));
        driver.spawn();
        Ok(updates)
    })
}

/// Starts the stream of configuration updates for a proxy that has no service registration, and is
/// described only by its command line.
///
/// # Errors
/// Fails if the caller may not run the proxy.
pub async fn of_described(
    control: MeshControl,
    proxy: Registration,
    request: ProxyRequest,
) -> Result<Updates, ControlError> {
    control.require_enabled()?;
    // A proxy that is not registered as a service has connected to the agent, and has sent its own
    // settings in `proxy`. The agent keeps a list of proxies, and reserves the port of each entry.
    // If we stored `proxy` there unchecked, a malicious proxy could use up the agent's memory or
    // ports. So store only the short `summary` below, and set its port to 0 so that no port is
    // reserved.
    let id = format!("{DESCRIBED_ID_START}{} {}", proxy.port, proxy.service);
    let summary = Registration {
        id: id.clone(),
        kind: proxy.kind,
        service: proxy.service.clone(),
        address: String::new(),
        port: 0,
        proxy: ConnectProxy::default(),
        exposed_checks: Vec::new(),
    };
    let (mut driver, updates) = admit(control, id, Some(summary.clone()), request).await?;
    // The call to `admit` above has added the proxy to the agent's list of proxies. We gave it only
    // a summary of the proxy's settings, because entries in that list must stay small. But `admit`
    // has also built `driver.updater` from that summary. The updater computes the proxy's
    // configuration and needs all settings, so rebuild it from `proxy`.
    let status = driver.updater.status().clone();
    driver.updater = ProxyUpdater::new(
        Subject::Proxy(proxy.into()),
        driver.control.settings.facts.clone(),
        status,
    );
    driver.described = Some(summary);
    driver.spawn();
    Ok(updates)
}

/// Checks that a proxy may connect, adds it to the agent's list of proxies, and builds its driver.
async fn admit(
    control: MeshControl,
    id: String,
    registration: Option<Registration>,
    request: ProxyRequest,
) -> Result<(Driver, Updates), ControlError> {
    let ProxyRequest {
        caller,
        next_caller,
        is_running,
        confirms_plans,
    } = request;
    let may_run = |permissions: &Permissions| {
        let service = registration.as_ref().map(|proxy| proxy.service.as_str());
        service.is_none_or(|service| permissions.allows(Resource::Service.write(service)))
    };
    // Do not fail here if the token is denied or the proxy is not registered. Leave that decision
    // to `ConnectionGuard::admit` below. It makes an exception for a proxy that was connected
    // before and is only reconnecting.
    let permissions = match control.permissions_renewed_unless(&caller, may_run).await {
        Ok(permissions) => Ok(permissions),
        Err(ClusterError::Denied(denial)) => Err(denial),
        Err(error) => return Err(error.into()),
    };
    let token = caller.digest();
    let applicant = ConnectingProxy {
        id,
        registration,
        permissions,
        token,
        is_running,
        confirms_plans,
    };
    let (admission, connection) = ConnectionGuard::admit(&control, applicant).await?;
    let subject = Subject::Proxy(admission.registration.into());
    let (driver, updates) = Driver::new(control, caller, subject, admission.status)?;
    Ok((
        Driver {
            connection: Some(connection),
            next_caller,
            is_running,
            ..driver
        },
        updates,
    ))
}

/// Starts the stream of updates about the service `name` for an xDS client that calls it directly,
/// without a sidecar proxy (a gRPC application, for example). The stream ends when the client's
/// token becomes invalid or the agent stops.
///
/// # Errors
/// Fails if the agent's memory budget has no room for another stream.
pub fn of_service(
    control: MeshControl,
    caller: Caller,
    name: String,
) -> Result<Updates, OverBudget> {
    let (driver, updates) = Driver::new(
        control,
        caller,
        Subject::Direct(name),
        UpdaterStatus::default(),
    )?;
    driver.spawn();
    Ok(updates)
}

/// Reads the registration of a proxy. Returns `None` if the agent has no service with this id.
async fn read_registration(local: &Local, id: &str) -> Option<Result<Registration, NotAProxy>> {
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

/// Watches the service registration of the proxy `id`, and sends each change to `inputs`, so that
/// the proxy's configuration is recomputed. Runs until the agent stops.
async fn follow_registration(
    local: Local,
    id: String,
    mut last_sent: Option<Registration>,
    inputs: mpsc::Sender<Box<Input>>,
) {
    let mut changes = local.changed();
    loop {
        changes.mark_unchanged();
        let row = local.service(&id);
        let current = read_registration(&local, &id).await.and_then(Result::ok);
        // If the `changes` channel is closed, the agent is stopping. Return without passing on
        // `current`, the proxy's registration that we have just read, because it may be incomplete.
        // With `expose.checks`, a registration includes health checks. A stopping agent does not
        // answer queries for those, and `read_registration` then silently uses an empty list.
        if changes.has_changed().is_err() {
            return;
        }
        if current != last_sent {
            last_sent.clone_from(&current);
            // Sending fails only if the updater has ended, and this task is then about to be
            // dropped.
            let _ = inputs
                .send(Input::Registration(current.map(Box::new)).into())
                .await;
        }
        let exposes_checks = last_sent
            .as_ref()
            .is_some_and(|registration| registration.proxy.expose.checks);
        // With `expose.checks`, the proxy's configuration includes the health checks of the service
        // behind it. In that case wait for a change of any local service or check, not only of the
        // proxy's own registration.
        if !exposes_checks && let Some(row) = row {
            local.outdated(&row).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

/// What to do with a proxy that connected with the agent's default ACL token. The agent checks this
/// periodically, because the default token can be replaced while the proxy is connected.
enum TokenCheck {
    /// The proxy carries on with the ACL token that it has. Neither the default token nor the
    /// proxy's service has changed. A deregistered proxy is checked like any other, because its
    /// updater keeps the last registration.
    Unneeded,
    /// The agent should close the connection, so that the proxy reconnects and is authorized afresh
    /// with the current ACL token, such as the agent's new default token.
    ///
    /// This is needed after the token is replaced, or after the proxy is re-registered for a
    /// different service. The agent has checked that the current token has `service:write` for the
    /// proxy's service, so the new connection should be accepted.
    Reconnect,
    /// The ACL token with which the proxy would reconnect, such as the agent's default token, lacks
    /// `service:write` for the proxy's service or cannot be checked. Either the token was replaced,
    /// or the proxy was re-registered for a different service.
    ///
    /// The agent normally keeps the connection open, because it would have to refuse a new one. The
    /// proxy receives only changes of intentions, which it still needs for the traffic that it is
    /// carrying.
    Unusable,
}

/// Drives one `ProxyUpdater`: passes inputs to it, and carries out its effects.
struct Driver {
    control: MeshControl,
    caller: Caller,
    updater: ProxyUpdater,
    input_sender: mpsc::Sender<Box<Input>>,
    inputs: mpsc::Receiver<Box<Input>>,
    updates: mpsc::Sender<Box<Update>>,
    memory: Arc<UpdaterMemory>,
    /// A function that returns the ACL token that the proxy would use if it reconnected now, such
    /// as the agent's current default token. It is `None` if the proxy has sent a token of its own.
    /// The driver calls it periodically, so that the proxy can switch to the next token when an
    /// operator replaces the current one.
    next_caller: Option<CurrentToken>,
    /// True once the proxy or xDS client has received a configuration, on this connection or an
    /// earlier one.
    is_running: bool,
    /// True if a proxy that has not sent an ACL token of its own has been re-registered for a
    /// different service while it was connected. The token that it uses, such as the agent's
    /// default token, is then treated as revoked, because it may lack `service:write` for the new
    /// service.
    ///
    /// This flag is never reset. If the token turns out to have that permission, the proxy is made
    /// to reconnect, and gets a new `Driver`.
    has_other_service: bool,
    /// `Some` if the proxy is configured by its command line and is not registered as a service.
    /// This made-up, minimal `Registration` then represents the proxy in the agent's list of
    /// proxies.
    described: Option<Registration>,
    /// Marks the proxy as connected in the agent's list of proxies. It is `None` for an xDS client
    /// without a sidecar.
    connection: Option<ConnectionGuard>,
    /// The task that follows the proxy's registration. It stops when the driver is dropped.
    registration_task: Option<AbortOnDropHandle<()>>,
}

impl Driver {
    fn new(
        control: MeshControl,
        caller: Caller,
        subject: Subject,
        status: UpdaterStatus,
    ) -> Result<(Driver, Updates), OverBudget> {
        let holder = match subject {
            Subject::Proxy(_) => Holder::Proxy,
            Subject::Direct(_) => Holder::Client,
        };
        let reservation = memory::reserve(holder, UPDATER_BYTES_MIN)?.into();
        let memory = Arc::new(UpdaterMemory {
            reservation,
            refusal: OnceLock::new(),
        });
        let (updates, receiver) = mpsc::channel(UPDATES_MAX);
        let (input_sender, inputs) = mpsc::channel(1);
        let updater = ProxyUpdater::new(subject, control.settings.facts.clone(), status);
        let driver = Driver {
            control,
            caller,
            updater,
            input_sender,
            inputs,
            updates,
            memory: memory.clone(),
            next_caller: None,
            is_running: false,
            has_other_service: false,
            described: None,
            connection: None,
            registration_task: None,
        };
        Ok((driver, Updates { receiver, memory }))
    }

    /// Spawns the task that computes and sends the updates for this proxy or xDS client. The task
    /// runs until the updates end, their receiver is dropped, or the agent stops.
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

    /// Returns the agent's current default ACL token if the proxy's permissions must be checked
    /// again, and otherwise `None`. This concerns only a proxy that connected with the default
    /// token. The check is needed after that token is replaced, or after the proxy is re-registered
    /// for a different service.
    fn replacement_token(&self) -> Option<Caller> {
        let read_default_token = self.next_caller.as_ref()?;
        let default_token = read_default_token();
        let needs_check = self.has_other_service || default_token != self.caller;
        needs_check.then_some(default_token)
    }

    /// Checks a proxy whose ACL token the agent has chosen, for example its default token. If that
    /// token has been replaced since the proxy connected, or the proxy has been re-registered for a
    /// different service, the proxy must be authorized afresh.
    ///
    /// If the current token has `service:write` for the proxy's service, the result tells the
    /// caller to make the proxy reconnect. Otherwise it tells the caller to treat the proxy's token
    /// as revoked.
    async fn check_token(&self) -> TokenCheck {
        let (Some(new_token), Some(proxy)) =
            (self.replacement_token(), self.updater.registration())
        else {
            return TokenCheck::Unneeded;
        };
        let may_run =
            |permissions: &Permissions| permissions.allows(Resource::Service.write(&proxy.service));
        let permissions = self
            .control
            .permissions_renewed_unless(&new_token, may_run)
            .await;
        let is_usable = permissions.as_ref().is_ok_and(may_run);
        if is_usable {
            TokenCheck::Reconnect
        } else {
            TokenCheck::Unusable
        }
    }

    /// Spawns a task that reads the data of a subscription and sends each result to the updater,
    /// until the returned handle is dropped.
    fn spawn_subscription(
        &self,
        id: SubscriptionId,
        subscription: Subscription,
    ) -> AbortOnDropHandle<()> {
        let inputs = self.input_sender.clone();
        let task = topics::follow(
            self.control.clone(),
            self.caller.clone(),
            id,
            subscription,
            inputs,
        );
        AbortOnDropHandle::new(tokio::spawn(boxed(task)))
    }

    /// Spawns a task that regularly refreshes the cached permissions of the proxy's ACL token,
    /// until the returned handle is dropped.
    fn spawn_permissions_renewal(&self) -> AbortOnDropHandle<()> {
        let control = self.control.clone();
        let caller = self.caller.clone();
        AbortOnDropHandle::new(tokio::spawn(boxed(async move {
            loop {
                sleep(REFUSAL_PAUSE).await;
                control.renew_permissions(&caller).await;
            }
        })))
    }

    /// Runs `self.updater`, the state machine that computes one proxy's configuration. Each
    /// iteration passes it one input, such as changed service instances, performs the I/O that it
    /// asks for, and waits for the next input.
    async fn run(mut self) {
        let mut token_checks = interval(RETRY_PAUSE);
        token_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut subscriptions = HashMap::new();
        let mut permissions_renewal = None;
        let mut input = Input::Wake;
        loop {
            let effects = match self.step(input) {
                Ok(effects) => effects,
                Err(error) => {
                    self.memory.refusal.get_or_init(|| error);
                    // The mesh's memory budget is exceeded, so this task must end and free its
                    // memory at once. Use `try_send`, which does not wait for a slow client.
                    let problem = Update::Problem(error.to_string());
                    let _ = self.updates.try_send(problem.into());
                    return;
                }
            };
            for effect in effects {
                match effect {
                    Effect::Subscribe(id, subscription) => {
                        subscriptions.insert(id, self.spawn_subscription(id, subscription));
                    }
                    Effect::Unsubscribe(id) => drop(subscriptions.remove(&id)),
                    // Sending fails only if the receiver is gone, and this task is then dropped.
                    Effect::Send(update) => _ = self.updates.send(update.into()).await,
                    Effect::End => return,
                }
            }

            if !self.updater.lacks_permission() {
                permissions_renewal = None;
            } else if permissions_renewal.is_none() {
                permissions_renewal = Some(self.spawn_permissions_renewal());
            }
            let uses_default_token = self.next_caller.is_some();
            input = tokio::select! {
                Some(input) = self.inputs.recv() => *input,
                () = sleep_until_s(self.updater.deadline_s()) => Input::Wake,
                _ = token_checks.tick(), if uses_default_token => {
                    match self.check_token().await {
                        TokenCheck::Unneeded => Input::TokenWithdrawn(false),
                        TokenCheck::Unusable => Input::TokenWithdrawn(true),
                        TokenCheck::Reconnect => return,
                    }
                }
            };
        }
    }

    /// Passes one input to the updater, and returns its effects. Also resizes the updater's memory
    /// reservation, and updates the proxy's entry in the agent's list of proxies.
    fn step(&mut self, input: Input) -> Result<Vec<Effect>, OverBudget> {
        let was_revoked = self.updater.status().is_revoked;
        let mut effects = Vec::new();
        // This proxy may have connected with the agent's default ACL token, which the agent checks
        // only periodically, in `check_token`. If the proxy is re-registered for a different
        // service, treat that token as revoked until the next check. Otherwise a token that is
        // valid only for the old service could briefly get the configuration of the new one.
        let uses_default_token = self.next_caller.is_some();
        if uses_default_token && self.changes_service(&input) {
            self.has_other_service = true;
            effects = self.updater.step(Input::TokenWithdrawn(true), now_s());
        }
        effects.append(&mut self.updater.step(input, now_s()));

        let mut memory = self
            .memory
            .reservation
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        self.updater
            .fit(&mut effects, &mut memory, self.is_running, now_s())?;
        let sends_configuration = effects
            .iter()
            .any(|effect| matches!(effect, Effect::Send(Update::Plan(_))));
        self.is_running |= sends_configuration;
        let Some(proxy) = self.updater.registration() else {
            return Ok(effects);
        };
        if self.updater.status().is_revoked && !was_revoked {
            tracing::warn!(
                proxy = proxy.id,
                why = REVOKED_WARNING,
                "a proxy needs a new token"
            );
        }
        if let Some(connection) = &self.connection {
            connection.update(
                self.described.as_ref().unwrap_or(proxy),
                self.updater.status(),
            );
        }
        Ok(effects)
    }

    /// True if `input` is a new registration of this proxy, and names a different service than the
    /// previous registration did.
    fn changes_service(&self, input: &Input) -> bool {
        match (input, self.updater.registration()) {
            (Input::Registration(Some(new)), Some(old)) => new.service != old.service,
            _ => false,
        }
    }
}

/// Sleeps until `now_s` reaches `time_s`, or forever if that is `None`.
async fn sleep_until_s(time_s: Option<u64>) {
    match time_s {
        Some(time_s) => sleep(Duration::from_secs(time_s.saturating_sub(now_s()))).await,
        None => pending().await,
    }
}
