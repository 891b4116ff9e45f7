//! Runs the updater that keeps the configuration of one mesh proxy or xDS client up to date.
//!
//! `ProxyUpdater` is a state machine without I/O, and a `Driver` runs it in a task. Further tasks
//! follow the proxy's registration and the cluster data that the updater subscribes to, and send
//! what they read to the driver's `inputs`. The resulting updates go out through `Updates`.
//!
//! A proxy that sends no ACL token uses an *assigned token*: the agent's default token, or that of
//! its registration. If that token or the proxy's service changes, `Driver::check_token` makes the
//! proxy reconnect, or else *withdraws* the old token. The updater treats a withdrawn token like a
//! *revoked* one, which has lost `service:write`.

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
use tribune_base::task::{Task, boxed, spawn};
use tribune_cluster::ClusterError;
use tribune_local_services::Local;
use tribune_mesh_control_core::{
    ConnectingProxy, DESCRIBED_ID_START, Effect, Input, ProxyUpdater, Subject, Subscription,
    SubscriptionId, UPDATER_BYTES_MIN, UpdaterStatus,
};
use tribune_mesh_model::stream::{REVOKED_WARNING, Update};
use tribune_mesh_model::{NotAProxy, ProxyKind, Registration};
use tribune_state::acl::Resource;
use tribune_state::{Caller, Permissions};

use crate::control::{REFUSAL_PAUSE, RETRY_PAUSE};
use crate::memory::{self, Holder, OverBudget, Reservation};
use crate::roster::{ConnectionGuard, now_s};
use crate::{ControlError, MeshControl, topics};

/// How many updates may be queued for a slow proxy. When the queue is full, the tasks that read
/// data and compute updates for that proxy wait.
const UPDATES_MAX: usize = 4;

/// How often the agent checks whether the ACL token that it assigns to a proxy has been replaced.
const TOKEN_CHECK_INTERVAL: Duration = RETRY_PAUSE;
/// How often the agent asks the servers whether a proxy's ACL token has been granted a permission
/// that it lacked.
const PERMISSIONS_RENEWAL_INTERVAL: Duration = REFUSAL_PAUSE;

/// The stream of configuration updates for one mesh proxy or xDS client. A background task computes
/// the updates. The memory reserved for them is released only when both this value and that task
/// are gone.
pub struct Updates {
    /// The updates are boxed because a channel allocates space for 32 items from the start.
    receiver: mpsc::Receiver<Box<Update>>,
    memory: Arc<UpdaterMemory>,
    /// The kind that the proxy had when it connected, or `None` for a client without a sidecar.
    pub proxy_kind: Option<ProxyKind>,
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
    /// Returns the ACL token that the proxy would use if it reconnected now: the agent's default
    /// token, or for a sidecar inside the agent, the token of its registration. `None` if the proxy
    /// has sent a token of its own.
    ///
    /// The agent calls this regularly to notice when that token is replaced. If the new token has
    /// `service:write`, the agent closes the proxy's stream of updates, so that the proxy
    /// reconnects with the new token.
    pub next_caller: Option<CurrentToken>,
    /// True if the proxy is already running with a configuration from an earlier connection to the
    /// agent. Such a proxy may be handling traffic, so the agent tries to keep its intentions up to
    /// date even if memory is short.
    pub is_running: bool,
    /// True if the proxy will acknowledge each configuration that it has applied.
    pub confirms_plans: bool,
    /// True if the proxy understands `Update::Question`.
    pub answers_questions: bool,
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
        let is_made_up_id = id.starts_with(DESCRIBED_ID_START);
        if is_made_up_id {
            return Err(ControlError::UnknownProxy(id));
        }
        let Some(local) = control.local.clone() else {
            return Err(ControlError::UnknownProxy(id));
        };
        let registration = match read_registration(&local, &id).await {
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
        driver.registration_task = Some(AbortOnDropHandle::new(spawn(boxed(watching))));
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
    // The proxy has sent its own settings, so they cannot be trusted. The agent's list of proxies
    // gets only a short summary of them, so that a malicious proxy cannot fill the agent's memory.
    // The summary has port 0, because the agent does not assign a listed port to new sidecars. With
    // real ports, a malicious proxy could block all the ports that are meant for sidecars.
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
    driver.describe(proxy, summary);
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
        next_caller: assigned_token,
        is_running,
        confirms_plans,
        answers_questions,
    } = request;
    // True if the token has `service:write` for the proxy's service. A running proxy may reconnect
    // after it was deregistered, and `registration` is then `None`. In that case
    // `ConnectionGuard::admit` checks the token instead, against the last registration that the
    // agent has saved.
    let may_run = |permissions: &Permissions| {
        let service = registration.as_ref().map(|proxy| proxy.service.as_str());
        service.is_none_or(|service| permissions.allows(Resource::Service.write(service)))
    };
    // Use the token's cached permissions, unless they fail `may_run`: then ask a server. A denied
    // token is not an error yet, because `ConnectionGuard::admit` below makes an exception for a
    // proxy that was connected before and is only reconnecting.
    let permissions = match control.permissions_renewed_unless(&caller, may_run).await {
        Ok(permissions) => Ok(permissions),
        Err(ClusterError::Denied(denial)) => Err(denial),
        Err(error) => return Err(error.into()),
    };
    let token = caller.digest();
    let applicant = ConnectingProxy {
        id: id.clone(),
        registration,
        permissions,
        token,
        is_running,
        confirms_plans,
    };
    let (admission, connection) = ConnectionGuard::admit(&control, applicant).await?;
    let subject = Subject::Proxy(admission.registration.into());
    let (driver, updates) = Driver::new(control, caller, subject, admission.status)?;
    if answers_questions {
        let questions = &driver.control.memory.questions;
        questions.add_proxy(&id, &driver.updates);
    }
    Ok((
        Driver {
            connection: Some(connection),
            assigned_token,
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
async fn read_registration(local: &Local, id: &str) -> Result<Option<Registration>, NotAProxy> {
    let mut registration = match local.service(id) {
        Some(row) => Registration::try_from(NodeService::from(&*row))?,
        None => return Ok(None),
    };
    if registration.proxy.expose.checks {
        let service_id = &registration.proxy.destination_service_id;
        registration.exposed_checks = local.exposed_paths(service_id).await.unwrap_or_default();
    }
    Ok(Some(registration))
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
        let current = read_registration(&local, &id).await.ok().flatten();
        // A closed channel means that the agent is stopping. `read_registration` may then have
        // failed to look up the health checks that the proxy exposes. Return, so that the proxy's
        // configuration is not recomputed from an incomplete registration.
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
        // Normally only the proxy's own registration matters, so wait until that is replaced or
        // removed. Wait for a change of any local service or check if there is no registration yet,
        // or if `expose.checks` puts another service's health checks into the configuration.
        if !exposes_checks && let Some(row) = row {
            local.outdated(&row).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

/// A proxy that sends no ACL token uses one that the agent supplies. That token or the proxy's
/// service can change while the proxy is connected, so the agent checks both periodically. This is
/// the outcome of the check.
enum TokenCheck {
    /// The ACL token that the agent uses for the proxy is the same as when the proxy connected, and
    /// so is the proxy's service. If the token was replaced and has since been changed back, the
    /// agent stops treating it as revoked.
    Unchanged,
    /// The ACL token or the proxy's service has changed, and the current token has `service:write`
    /// for the service. The open connection still uses the token and service with which it was
    /// authorized, so the agent closes it, and the proxy reconnects.
    Reconnect,
    /// The ACL token or the proxy's service has changed, and the current token lacks
    /// `service:write` or cannot be checked. The proxy loses its right to a full configuration, but
    /// may still carry traffic, to which changes of intentions must apply. The proxy could not
    /// reconnect, so the agent keeps the connection open, and sends only those intentions.
    Withdraw,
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
    /// Returns the ACL token that the proxy would use if it reconnected now. `None` if the proxy
    /// has sent a token of its own.
    assigned_token: Option<CurrentToken>,
    /// True once the proxy or xDS client has received a configuration, on this connection or an
    /// earlier one.
    is_running: bool,
    /// True if the proxy has sent no ACL token of its own, and was re-registered for a different
    /// service. `check_token` then tests whether the token that the agent uses for the proxy has
    /// `service:write` for the new service. If so, the agent closes the connection and drops this
    /// `Driver`, so the flag never needs a reset.
    has_changed_service: bool,
    /// For a proxy that is configured by its command line, a short form of its settings. The
    /// agent's list of proxies stores this instead of the full settings, which are untrusted and
    /// could fill the agent's memory. `None` for a registered proxy.
    summary: Option<Registration>,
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
        let proxy_kind = updater.registration().map(|proxy| proxy.kind);
        let driver = Driver {
            control,
            caller,
            updater,
            input_sender,
            inputs,
            updates,
            memory: memory.clone(),
            assigned_token: None,
            is_running: false,
            has_changed_service: false,
            summary: None,
            connection: None,
            registration_task: None,
        };
        Ok((
            driver,
            Updates {
                receiver,
                memory,
                proxy_kind,
            },
        ))
    }

    /// Sets up this driver for a proxy that is configured by its command line. `proxy` holds the
    /// full settings, from which the proxy's configuration is computed. `summary` is a short form
    /// of them, which the driver uses whenever it updates the agent's list of proxies.
    fn describe(&mut self, proxy: Registration, summary: Registration) {
        let status = self.updater.status().clone();
        self.updater = ProxyUpdater::new(
            Subject::Proxy(proxy.into()),
            self.control.settings.facts.clone(),
            status,
        );
        self.summary = Some(summary);
    }

    /// Spawns the task that computes and sends the updates for this proxy or xDS client. The task
    /// runs until the updates end, their receiver is dropped, or the agent stops.
    fn spawn(self) {
        let updates = self.updates.clone();
        let ending = self.control.ending.clone();
        spawn(boxed(async move {
            tokio::select! {
                () = self.run() => {}
                () = updates.closed() => {}
                () = ending.cancelled() => {}
            }
        }));
    }

    /// For a proxy that has sent no ACL token, returns the token that the agent currently supplies,
    /// if it must be checked for `service:write` again. That is necessary if the token or the
    /// proxy's service has changed since the proxy connected.
    fn token_to_recheck(&self) -> Option<Caller> {
        let read_token = self.assigned_token.as_ref()?;
        let current_token = read_token();
        let needs_check = self.has_changed_service || current_token != self.caller;
        needs_check.then_some(current_token)
    }

    /// Withdraws the proxy's assigned ACL token until the next `check_token`, if `input` registers
    /// the proxy for another service. Otherwise a token that is valid only for the old service
    /// could briefly get the configuration of the new one.
    fn withdraw_token_if_service_changes(&mut self, input: &Input) -> Vec<Effect> {
        if self.assigned_token.is_none() || !self.changes_service(input) {
            return Vec::new();
        }
        self.has_changed_service = true;
        self.updater.step(Input::TokenWithdrawn(true), now_s())
    }

    /// Checks a proxy that has sent no ACL token of its own, and so uses one that the agent
    /// supplies. If that token or the proxy's service has changed, the proxy must be authorized
    /// again, and the result says whether that would succeed. A deregistered proxy is checked
    /// against its last registration.
    async fn check_token(&self) -> TokenCheck {
        let (Some(new_token), Some(proxy)) = (self.token_to_recheck(), self.updater.registration())
        else {
            return TokenCheck::Unchanged;
        };
        let may_run =
            |permissions: &Permissions| permissions.allows(Resource::Service.write(&proxy.service));
        let permissions = self
            .control
            .permissions_renewed_unless(&new_token, may_run)
            .await;
        let may_reconnect = permissions.as_ref().is_ok_and(may_run);
        if may_reconnect {
            TokenCheck::Reconnect
        } else {
            TokenCheck::Withdraw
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
        AbortOnDropHandle::new(spawn(boxed(task)))
    }

    /// Spawns a task that regularly refreshes the cached permissions of the proxy's ACL token,
    /// until the returned handle is dropped.
    fn spawn_permissions_renewal(&self) -> AbortOnDropHandle<()> {
        let control = self.control.clone();
        let caller = self.caller.clone();
        AbortOnDropHandle::new(spawn(boxed(async move {
            loop {
                sleep(PERMISSIONS_RENEWAL_INTERVAL).await;
                control.renew_permissions(&caller).await;
            }
        })))
    }

    /// Runs `self.updater`, the state machine that computes one proxy's configuration. Each
    /// iteration passes it one input, such as changed service instances, performs the I/O that it
    /// asks for, and waits for the next input.
    async fn run(mut self) {
        let mut token_checks = interval(TOKEN_CHECK_INTERVAL);
        token_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut subscriptions = HashMap::new();
        let mut permissions_renewal = None;
        let mut input = Input::Wake;
        loop {
            let effects = match self.step(input) {
                Ok(effects) => effects,
                Err(error) => {
                    self.report_over_budget(error);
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

            // While the token is revoked or lacks a permission, watch for an operator to fix it.
            if !self.updater.lacks_permission() {
                permissions_renewal = None;
            } else if permissions_renewal.is_none() {
                permissions_renewal = Some(self.spawn_permissions_renewal());
            }
            let uses_assigned_token = self.assigned_token.is_some();
            input = tokio::select! {
                Some(input) = self.inputs.recv() => *input,
                () = sleep_until_s(self.updater.deadline_s()) => Input::Wake,
                _ = token_checks.tick(), if uses_assigned_token => {
                    match self.check_token().await {
                        TokenCheck::Unchanged => Input::TokenWithdrawn(false),
                        TokenCheck::Withdraw => Input::TokenWithdrawn(true),
                        TokenCheck::Reconnect => return,
                    }
                }
            };
        }
    }

    /// Records that the mesh's memory budget ran out, and tries to tell the client. This does not
    /// wait for a slow client, because the task must end and free its memory at once.
    fn report_over_budget(&self, error: OverBudget) {
        self.memory.refusal.get_or_init(|| error);
        let problem = Update::Problem(error.to_string());
        let _ = self.updates.try_send(problem.into());
    }

    /// Passes one input to the updater, which computes the proxy's configuration, and returns its
    /// effects. Also resizes the updater's memory reservation, and updates the proxy's entry in the
    /// agent's list of proxies.
    fn step(&mut self, input: Input) -> Result<Vec<Effect>, OverBudget> {
        let was_revoked = self.updater.status().is_revoked;
        let mut effects = self.withdraw_token_if_service_changes(&input);
        effects.append(&mut self.updater.step(input, now_s()));

        // If the memory budget is short, `fit` cuts the configuration in `effects` down to
        // intentions and certificates.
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
        self.report_status(was_revoked);
        Ok(effects)
    }

    /// Updates the proxy's entry in the agent's list of proxies, and logs a warning if its ACL
    /// token has just been revoked. Does nothing for an xDS client without a sidecar.
    fn report_status(&self, was_revoked: bool) {
        let Some(proxy) = self.updater.registration() else {
            return;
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
                self.summary.as_ref().unwrap_or(proxy),
                self.updater.status(),
            );
        }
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
