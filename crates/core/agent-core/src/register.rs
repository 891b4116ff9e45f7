//! Registers and deregisters services, their checks and their sidecars. One definition can contain
//! all three, and a mistake in its last check must not leave the rest registered. So there are two
//! steps. The `ready_` functions validate a definition, and may fail. The `put_` functions then
//! change the state, and cannot fail. They also record the change in the journal, which is the file
//! from which the agent restores its registrations after a restart.
//!
//! Invariant: a definition is validated completely before anything changes.
//! Source: Consul 2.1 documentation, "Agent HTTP API", "Services configuration reference",
//! "Maintenance mode"; transcripts agent/*.

use std::sync::Arc;
use std::time::Duration;

use tribune_api::agent::{CheckDefinition, CheckRegistration, ServiceDefinition};
use tribune_api::messages;
use tribune_sorted::SortedSet;
use tribune_state::Tags;
use tribune_state::catalog::{CheckRow, CheckStatus};
use tribune_state::ids::{CheckId, ServiceId};

use crate::anti_entropy::Item;
use crate::changes::changed_fields;
use crate::check::flap::Flap;
use crate::check::history::{History, RunState};
use crate::check::plan::{self, CheckLimits, CheckPlan, CheckScope, Run};
use crate::check::probe::{ProbeSpec, TcpProbe};
use crate::check::{Check, PersistedCheck, Stage, run};
use crate::effect::{Effect, Effects, Note};
use crate::error::RequestError;
use crate::restart_state::{Journal, Line, PersistedState, RegistrationLine};
use crate::service::sidecar_ports::SidecarPorts;
use crate::service::{Service, sidecar, validate};
use crate::settings::Scripts;
use crate::state::State;
use crate::timers::timer_queue::Timer;
use crate::{catalog_tokens, size_limits};

/// Where a definition comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The service or check was registered through the agent's API. It is saved to disk, so that it
    /// survives a restart.
    Request,
    /// A configuration file, which is read again at each start.
    File,
    /// The journal in the data directory, which is replayed at the start.
    Disk,
}

/// A valid check, ready to register.
pub(crate) struct ReadyCheck {
    pub id: CheckId,
    /// The definition, in the form in which it is saved to disk.
    pub persisted: PersistedCheck,
    /// What the check runs, and how often.
    pub plan: CheckPlan,
}

/// A valid service with its checks, ready to register.
pub(crate) struct ReadyService {
    pub service: Service,
    pub checks: Vec<ReadyCheck>,
}

/// Registers a service, its sidecar, and the checks of both.
pub(crate) fn service(
    state: &mut State,
    definition: ServiceDefinition,
    replace_existing_checks: bool,
) -> Result<(), RequestError> {
    let ready = ready_service(
        state,
        definition,
        Origin::Request,
        &mut SidecarPorts::default(),
    )?;
    for service in ready {
        put_ready(state, service, replace_existing_checks, Origin::Request);
    }
    Ok(())
}

/// Validates a definition and returns its service, and its sidecar if it has one. The state does
/// not change.
pub(crate) fn ready_service(
    state: &State,
    definition: ServiceDefinition,
    origin: Origin,
    ports: &mut SidecarPorts,
) -> Result<Vec<ReadyService>, RequestError> {
    validate::service(&definition)?;
    let mut ready = Vec::new();
    for (persisted, checks) in sidecar::expand(state, definition, ports)? {
        let mut service = Service::new(persisted, &state.settings);
        service.persisted.is_declared = origin == Origin::File;
        size_limits::refuse_service(&service.row, checks.len())?;
        let checks = ready_checks(state, &service, checks, origin)?;
        ready.push(ReadyService { service, checks });
    }
    Ok(ready)
}

/// Registers a valid service and its checks.
pub(crate) fn put_ready(
    state: &mut State,
    ready: ReadyService,
    replace_existing_checks: bool,
    origin: Origin,
) {
    let service_id = ready.service.row.id.clone();
    put_service(state, ready.service, origin);
    let mut defined_ids = SortedSet::new();
    for check in ready.checks {
        let is_duplicate = !defined_ids.insert(check.id.clone());
        if is_duplicate {
            note_replaced(&mut state.effects, &check.id, &service_id, &service_id);
        }
        put_check(state, check, origin);
    }
    if replace_existing_checks {
        for id in state.checks.of_service(&service_id) {
            if !defined_ids.contains(&id) {
                drop_check(state, &id);
            }
        }
    }
}

/// Validates the checks in a service's definition, and fills in their default ids and names.
fn ready_checks(
    state: &State,
    service: &Service,
    checks: Vec<CheckDefinition>,
    origin: Origin,
) -> Result<Vec<ReadyCheck>, RequestError> {
    let target = service.target(&state.settings);
    let service_id = service.row.id.as_str();
    let is_only_check = checks.len() == 1;
    let ready = checks.into_iter().enumerate().map(|(position, mut check)| {
        // A definition may give the check's id in either `check_id` or `id`.
        if check.check_id.is_empty() {
            check.check_id = match check.id.as_str() {
                "" if is_only_check => format!("service:{service_id}"),
                "" => format!("service:{service_id}:{}", position + 1),
                given => given.to_owned(),
            };
        }
        check.id.clear();
        if check.name.is_empty() {
            check.name = messages::service_check_name(service.row.service.as_str());
        }
        let scope = CheckScope {
            target: target.as_deref(),
            within_service: true,
        };
        ready_check_in_service(state, check, service_id, scope, origin)
    });
    RequestError::collect_invalid_first(ready)
}

/// Validates one check of a service's definition, once the check has its id and name.
fn ready_check_in_service(
    state: &State,
    check: CheckDefinition,
    service_id: &str,
    scope: CheckScope<'_>,
    origin: Origin,
) -> Result<ReadyCheck, RequestError> {
    let with_check_id = |error: RequestError| match origin {
        Origin::File => error.about(&format!("check {:?}", check.check_id)),
        Origin::Request | Origin::Disk => error,
    };

    // The order of errors is: an invalid definition, an invalid status, and last a kind of check
    // that this agent does not allow.
    let plan_or_refusal = match plan_in(state, &check, scope, origin) {
        Err(error @ RequestError::Invalid(_)) => return Err(with_check_id(error)),
        other => other,
    };
    if validate_status(&check, origin).is_err() {
        return Err(RequestError::Invalid(
            messages::BAD_STATUS_IN_SERVICE.to_owned(),
        ));
    }
    let plan = plan_or_refusal.map_err(with_check_id)?;
    size_limits::refuse_check(&check.check_id, &check.name, &check.notes).map_err(with_check_id)?;

    let id = check.check_id.as_str().into();
    let persisted = PersistedCheck {
        definition: check,
        service: service_id.into(),
        within_service: true,
        ..PersistedCheck::default()
    };
    Ok(ReadyCheck {
        id,
        persisted,
        plan,
    })
}

/// Validates a check's definition, and works out what the check runs and how often.
///
/// This also applies the agent's settings. A script check is refused if scripts are disabled. An
/// output size above the agent's maximum is lowered, and a deregistration delay below the agent's
/// minimum is raised.
pub(crate) fn plan_in(
    state: &State,
    check: &CheckDefinition,
    scope: CheckScope<'_>,
    origin: Origin,
) -> Result<CheckPlan, RequestError> {
    let settings = &state.settings;
    let is_file = origin == Origin::File;
    // The error for a check from the API suggests `enable_script_checks`. The error for a check
    // from a configuration file also suggests `enable_local_script_checks`.
    let scripts_refused = match (settings.scripts, is_file) {
        (Scripts::Enabled, _) | (Scripts::FilesOnly, true) => None,
        (Scripts::Disabled, true) => Some(messages::SCRIPTS_OF_FILES_DISABLED),
        (Scripts::Disabled | Scripts::FilesOnly, false) => Some(messages::SCRIPTS_DISABLED),
    };
    let limits = CheckLimits {
        scripts_refused,
        output_bytes_max: settings.check_output_bytes_max,
        remove_after_min: settings.check_delays.removal,
    };
    plan::plan(check, scope, limits).map_err(|error| match error {
        // Add the prefix `Invalid check: `, unless the check comes from a configuration file. Those
        // errors begin with the check's name instead.
        RequestError::Invalid(reason) if !is_file => {
            RequestError::Invalid(messages::invalid_check(&reason))
        }
        other => other,
    })
}

/// Returns an error if the check's initial status is not a known one. Configuration files are
/// exempt, because some software packages ship files with the status `failing`. A check with an
/// unknown status counts as critical until it has run once.
fn validate_status(check: &CheckDefinition, origin: Origin) -> Result<(), RequestError> {
    match CheckStatus::from(check.status.as_str()) {
        CheckStatus::Other(text) if !text.is_empty() && origin != Origin::File => {
            Err(RequestError::Invalid(messages::BAD_CHECK_STATUS.to_owned()))
        }
        _ => Ok(()),
    }
}

/// Adds or replaces a valid service, without registering its checks.
pub(crate) fn put_service(state: &mut State, mut service: Service, origin: Origin) {
    let id = service.row.id.clone();
    let old = state.services.get(&id);
    if let Some(old) = old {
        service.inherit_tags(old);
    }
    // Services from configuration files are saved to disk too. With `enable_tag_override`, they may
    // have adopted tags from the catalog, which a restart would otherwise lose.
    let is_already_saved = match origin {
        Origin::Request => false,
        Origin::File => old.is_some_and(|old| old.persisted == service.persisted),
        Origin::Disk => true,
    };
    if !is_already_saved {
        let line = RegistrationLine::Service(&service.persisted);
        let is_new = old.is_none();
        state.journal.put_registration(&line, is_new);
    }
    if service.prefers_catalog_tags() {
        // The service has `enable_tag_override`, so others may have changed its tags in the
        // catalog. Read them before the next write, which would otherwise undo those changes.
        state.sync.reads_first = true;
    }

    let checks = state.checks.of_service(&id);
    // The service's address is needed only to update its existing checks.
    let target = if checks.is_empty() {
        None
    } else {
        service.target(&state.settings)
    };
    state.services.insert(id.clone(), service);
    state.service_changed(&id);

    let Some(address) = target else { return };
    let spec = Arc::new(ProbeSpec::Tcp(TcpProbe { address, tls: None }));
    for check_id in checks {
        retarget_check(state, &check_id, &spec);
    }
}

/// Updates a check after its service's address has changed. `spec` holds the new address. This
/// affects only an eager check, which is one that has no target of its own, and probes its
/// service's port instead.
fn retarget_check(state: &mut State, id: &CheckId, spec: &Arc<ProbeSpec>) {
    if let Some(check) = state.checks.get_mut(id)
        && let Run::Probe(probe) = &mut check.plan.run
        && probe.eager
        && probe.spec != *spec
    {
        probe.spec = spec.clone();
        restart_check(state, id);
    }
}

/// Restarts a check whose target has changed. The result of a running probe is dropped.
pub(crate) fn restart_check(state: &mut State, id: &CheckId) {
    let generation = state.checks.next_generation();
    if let Some(check) = state.checks.get_mut(id) {
        check.generation = generation;
        check.streak = check.plan.thresholds.begin();
        check.history.run_state = RunState::Idle;
    }
    run::begin(state, id);
}

/// Adds a valid check, or replaces the check with the same id.
pub(crate) fn put_check(state: &mut State, ready: ReadyCheck, origin: Origin) {
    let id = ready.id.clone();
    let service_id = ready.persisted.service.clone();
    // The status and output that were saved for this check before the agent restarted.
    let restored = state.journal.restored.remove(&id);
    let old = state.checks.get(&id);
    let was_from_file = old.is_some_and(|old| old.is_declared);
    let is_from_file_again = was_from_file && origin == Origin::File;
    // Warn if this check replaces another service's check with the same id. If both come from
    // configuration files, the operator has just moved the check, which needs no warning.
    if let Some(old) = old
        && old.persisted.service != service_id
        && !is_from_file_again
    {
        note_replaced(&mut state.effects, &id, &old.persisted.service, &service_id);
    }

    save_definition(&mut state.journal, &ready, origin, old);

    // A check that names no target and just connects to its service's port (`is_eager`) is
    // restarted even if its definition is the same. The new registration may mean that the service
    // has restarted, so the last result may be outdated.
    let is_unchanged = old.is_some_and(|old| {
        old.plan == ready.plan && old.persisted.service == service_id && !old.is_eager()
    });
    if is_unchanged {
        // An unchanged check keeps running, so that a client that registers it every few seconds
        // does not postpone its next run forever.
        if let Some(check) = state.checks.get_mut(&id) {
            check.persisted = ready.persisted;
        }
        run::renew(state, &id);
    } else {
        if let Some(old) = old
            && old.persisted.service == service_id
        {
            note_redefined(
                &mut state.effects,
                &id,
                &old.persisted.definition,
                &ready.persisted.definition,
            );
        }
        replace_check(state, ready, restored.as_ref());
    }

    if let Some(check) = state.checks.get_mut(&id) {
        check.is_declared = origin == Origin::File;
    }
    if is_unchanged && is_from_file_again {
        // A configuration reload has declared this check again unchanged, so its status stays as it
        // is. Avoid `check_changed` here, because it would announce a change and cancel the timer
        // that delays writing the check's output to the catalog.
        state.sync.touch(Item::Check(id));
    } else {
        publish_check(state, &id, origin, restored);
    }
}

/// Records in the journal, the file that preserves registrations across restarts, that a check is
/// registered in place of `old`. Only a check from the API has its definition written. A check from
/// a configuration file is read from there at each start, and a check that was restored from the
/// journal is in it already.
fn save_definition(journal: &mut Journal, ready: &ReadyCheck, origin: Origin, old: Option<&Check>) {
    let is_new = old.is_none();
    let replaces_api_check = old.is_some_and(|old| !old.is_declared);
    match origin {
        Origin::Request => {
            let line = RegistrationLine::Check(&ready.id, &ready.persisted);
            journal.put_registration(&line, is_new);
        }
        Origin::File if replaces_api_check => journal.put(&Line::CheckGone(ready.id.clone())),
        Origin::File | Origin::Disk => {}
    }
}

/// Completes the registration of a check: gives it its service's name, saves its status to disk,
/// and announces the change. A check that was just restored from disk is not saved again.
fn publish_check(
    state: &mut State,
    id: &CheckId,
    origin: Origin,
    restored: Option<PersistedState>,
) {
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    if let Some(service) = state.services.get(&check.persisted.service) {
        check.name_service(service);
    }
    resume_ttl(state, id, restored);
    if origin != Origin::Disk {
        state.journal.put_state(id);
    }
    state.check_changed(id);
}

/// Adds a check and starts it. If it replaces a check with the same id, it takes over that check's
/// status and output. Otherwise it uses those in `restored`, which were saved before a restart.
fn replace_check(state: &mut State, ready: ReadyCheck, restored: Option<&PersistedState>) {
    let ReadyCheck {
        id,
        persisted,
        plan,
    } = ready;
    for note in plan::adjustments(&id, &persisted.definition, &plan) {
        state.effects.push(Effect::Note(note));
    }
    let replaced = state
        .checks
        .get(&id)
        .map(|old| (old.row.status.clone(), old.row.output.clone()));
    if replaced.is_some() {
        // Remove the old check from memory. There is no need to remove it from disk or from the
        // catalog, because the new check has the same id and overwrites it there.
        state.remove_check(&id);
    }
    let (status, output) = match (replaced, restored) {
        (Some(status_and_output), _) => status_and_output,
        (None, Some(saved)) => (saved.status.clone(), saved.output.clone()),
        (None, None) => (initial_status(&persisted.definition), String::new()),
    };

    let generation = state.checks.next_generation();
    let row = CheckRow {
        node: state.settings.node.node.clone(),
        id: id.clone(),
        name: plan.name.as_str().into(),
        status: status.clone(),
        notes: plan.notes.as_str().into(),
        output,
        service_id: persisted.service.clone(),
        service_tags: Some(Tags::default()),
        changes: Default::default(),
        kind: plan.kind.into(),
        interval: plan.interval.as_str().into(),
        timeout: plan.timeout.as_str().into(),
        ..CheckRow::default()
    };
    state.checks.insert(Check {
        streak: plan.thresholds.begin(),
        persisted,
        plan,
        generation,
        judged: status,
        stage: Stage::New,
        history: History::default(),
        flap: Flap::default(),
        is_last_chance: false,
        // `put_check` sets this afterwards, for a check from a configuration file.
        is_declared: false,
        listener: None,
        row: Arc::new(row),
    });
    run::begin(state, &id);
}

/// The status that a definition gives its check before the first run. The default is critical.
fn initial_status(definition: &CheckDefinition) -> CheckStatus {
    match CheckStatus::from(&*definition.status.to_lowercase()) {
        CheckStatus::Other(_) => CheckStatus::Critical,
        status => status,
    }
}

/// Called when a check is registered again. If the `new` definition differs from the `old` one,
/// emits a log message that names the changed fields.
fn note_redefined(
    effects: &mut Effects,
    id: &CheckId,
    old: &CheckDefinition,
    new: &CheckDefinition,
) {
    let changed: Vec<String> = changed_fields(old, new)
        .into_iter()
        .map(|field| field.name)
        .collect();
    if !changed.is_empty() {
        effects.push(Effect::Note(Note::CheckRedefined {
            check: id.clone(),
            changed,
        }));
    }
}

/// Notes for the log that an earlier check with this id is replaced.
fn note_replaced(effects: &mut Effects, id: &CheckId, from: &ServiceId, by: &ServiceId) {
    let check = id.clone();
    let from = from.clone();
    let by = by.clone();
    effects.push(Effect::Note(Note::CheckReplaced { check, from, by }));
}

/// A restored TTL check expires when it would have expired without the restart.
fn resume_ttl(state: &mut State, id: &CheckId, restored: Option<PersistedState>) {
    let Some(expiry_wall_ms) = restored.and_then(|saved| saved.until_wall_ms) else {
        return;
    };
    let timer = Timer::Ttl(id.clone());
    if let Some(full_ttl_expiry) = state.schedule.timers.get(&timer) {
        // Convert the wall-clock time to the agent's clock, which starts at zero.
        let saved_expiry_ms = expiry_wall_ms.saturating_sub(state.settings.wall_ms_at_zero);
        let saved_expiry = Duration::from_millis(saved_expiry_ms);
        let expiry = saved_expiry.max(state.now).min(full_ttl_expiry);
        state.schedule.timers.set(timer, expiry);
    }
}

/// Removes a check, if it exists, from memory, from the agent's disk and from the catalog. The
/// catalog is updated later, so this first remembers which ACL token to use for that update.
pub(crate) fn drop_check(state: &mut State, id: &CheckId) {
    catalog_tokens::keep_token(state, Item::Check(id.clone()));
    if state.remove_check(id) {
        state.journal.put(&Line::CheckGone(id.clone()));
        state.check_changed(id);
    }
}

/// Registers a check of a service or of the node.
pub(crate) fn check(state: &mut State, check: CheckRegistration) -> Result<(), RequestError> {
    let service = state.services.get(check.service_id.as_str());
    let ready = ready_check(state, check, service, Origin::Request)?;
    put_check(state, ready, Origin::Request);
    Ok(())
}

/// Validates a check without changing any state, and returns it in a form that `put_check` can
/// register. `registered` is the service that the check belongs to, if the agent has that service.
pub(crate) fn ready_check(
    state: &State,
    check: CheckRegistration,
    registered: Option<&Service>,
    origin: Origin,
) -> Result<ReadyCheck, RequestError> {
    // A check in a configuration file needs no name if it has an id.
    let id_is_enough = origin == Origin::File && !check.id.is_empty();
    let is_named = !check.name.is_empty() || id_is_enough;
    if !is_named {
        return Err(RequestError::Invalid(
            messages::MISSING_CHECK_NAME.to_owned(),
        ));
    }
    let service_id: ServiceId = check.service_id.as_str().into();
    let token = check.token.as_str().into();
    let mut definition = check.into_definition();
    if definition.check_id.is_empty() {
        definition.check_id.clone_from(&definition.name);
    }
    validate_status(&definition, origin)?;
    let target = registered.and_then(|service| service.target(&state.settings));
    let scope = CheckScope {
        target: target.as_deref(),
        // This check is registered on its own, not nested in a service's definition.
        within_service: false,
    };
    let is_service_unknown = !service_id.is_empty() && registered.is_none();
    let plan = match plan_in(state, &definition, scope, origin) {
        // If the check's service is unknown, report that, even if the check would also be refused
        // because scripts are disabled. Consul tests in the same order.
        //
        // Source: Consul's behaviour, as recorded in transcripts/random/agent6.txt.
        Ok(_) | Err(RequestError::Refused(_)) if is_service_unknown => {
            let text = messages::check_service_unknown(service_id.as_str());
            return Err(RequestError::NotFound(text));
        }
        plan => plan?,
    };
    size_limits::refuse_check(&definition.check_id, &definition.name, &definition.notes)?;
    let id = definition.check_id.as_str().into();
    let persisted = PersistedCheck {
        definition,
        service: service_id,
        token,
        ..PersistedCheck::default()
    };
    Ok(ReadyCheck {
        id,
        persisted,
        plan,
    })
}

/// Deregisters a service, its checks and its sidecar.
pub(crate) fn remove_service(state: &mut State, id: &ServiceId) -> Result<(), RequestError> {
    // The service and its checks are deregistered from the catalog later, so remember now which ACL
    // tokens to use for that. A check's token can depend on its service, so this must happen before
    // the service is removed. `drop_check` below does not overwrite the tokens remembered here.
    if state.services.contains_key(id) {
        catalog_tokens::keep_token(state, Item::Service(id.clone()));
        for check in state.checks.of_service(id) {
            catalog_tokens::keep_token(state, Item::Check(check));
        }
    }
    if state.services.remove(id).is_none() {
        return Err(RequestError::NotFound(messages::unknown_service_id(
            id.as_str(),
        )));
    }
    state.journal.put(&Line::ServiceGone(id.clone()));
    state.service_changed(id);
    for check in state.checks.of_service(id) {
        drop_check(state, &check);
    }
    let sidecar_id = sidecar::id_of(id);
    let is_its_sidecar = |sidecar: &Service| sidecar.persisted.sidecar_of.as_ref() == Some(id);
    if state.services.get(&sidecar_id).is_some_and(is_its_sidecar) {
        remove_service(state, &sidecar_id)?;
    }
    Ok(())
}

/// Deregisters a check because a client has asked for it. Unlike `drop_check`, this returns an
/// error if the check does not exist.
pub(crate) fn remove_check(state: &mut State, id: &CheckId) -> Result<(), RequestError> {
    if !state.checks.by_id().contains_key(id) {
        return Err(RequestError::NotFound(messages::unknown_check_id(
            id.as_str(),
        )));
    }
    drop_check(state, id);
    Ok(())
}
