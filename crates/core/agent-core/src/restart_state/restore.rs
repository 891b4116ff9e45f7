//! Restores the registrations when the agent starts. An agent that began empty would remove its own
//! rows from the catalog. So it first combines the services and checks that it saved in its
//! journal on disk (*saved*) with those in its configuration files (*declared*). If both have
//! the same id, the configuration file wins.
//!
//! Invariant: everything is registered before the first read of the catalog, so that the agent
//! never removes a row that is still defined.

use tribune_sorted::SortedSet;
use tribune_state::ids::{CheckId, ServiceId};

use crate::check::plan::CheckScope;
use crate::check::{PersistedCheck, inherit};
use crate::effect::{Effect, Note};
use crate::input::Declarations;
use crate::register::{self, Origin, ReadyCheck};
use crate::restart_state::{Line, RestoreError, SavedRegistrations};
use crate::service::{PersistedService, Service};
use crate::state::State;
use crate::{declare, maintenance};

/// Registers `saved` and `declared`. If both have the same id, the configuration file wins.
///
/// # Errors
/// If a declaration is refused.
pub(crate) fn restore(
    state: &mut State,
    saved: SavedRegistrations,
    declared: Declarations,
) -> Result<(), RestoreError> {
    let checks_with_saved_state: SortedSet<CheckId> = saved.states.keys().cloned().collect();
    state.journal.restored = saved.states;
    let saved_services: SortedSet<ServiceId> = saved.services.keys().cloned().collect();
    for service in saved.services.into_values() {
        restore_service(state, service);
    }
    declare::declare(state, declared).map_err(RestoreError::Declared)?;
    keep_catalog_tags_of_unsaved(state, &saved_services);
    for (id, check) in saved.checks {
        // `restore_check` silently drops a check whose service is gone, which is normal after a
        // restart. After an import from Consul it is not, so tell the operator.
        if is_orphan(state, &check) && saved.inherits_statuses {
            let why = format!("its service \"{}\" is not registered", check.service);
            state.effects.push(Effect::Note(Note::NotRestored {
                check: id.clone(),
                why,
            }));
        }
        restore_check(state, id, check);
    }
    if saved.inherits_statuses {
        // This agent replaces a Consul agent, so it takes over the statuses of that agent's checks.
        inherit::begin(state, &checks_with_saved_state);
    }
    Ok(())
}

/// Keeps the tags in the catalog for each declared service that is not among `saved_services`.
///
/// With `enable_tag_override`, others may have changed a service's tags in the catalog. The agent
/// should overwrite those only if the tags in its configuration have changed since its last run.
/// Without a saved service there is nothing to compare with, so no change is assumed.
fn keep_catalog_tags_of_unsaved(state: &mut State, saved_services: &SortedSet<ServiceId>) {
    for (id, service) in &mut state.services {
        if !saved_services.contains(id) {
            service.has_new_tags = false;
        }
    }
}

/// Returns true if `check` belongs to a service that is not registered. A check of the node has an
/// empty service id, and is no orphan.
fn is_orphan(state: &State, check: &PersistedCheck) -> bool {
    !check.service.is_empty() && !state.services.contains_key(&check.service)
}

fn restore_service(state: &mut State, saved_service: PersistedService) {
    let mut service = Service::new(saved_service, &state.settings);
    // `Service::new` sets `has_new_tags`, because a new registration must overwrite the service's
    // tags in the catalog, even with `enable_tag_override`. This service is only being loaded from
    // disk after a restart, which must leave the tags in the catalog alone.
    service.has_new_tags = false;
    register::put_service(state, service, Origin::Disk);
}

/// Registers a check that the agent saved to disk before it restarted. The check is dropped if its
/// service is gone, or if the agent's settings refuse it, for example because script checks have
/// been disabled.
fn restore_check(state: &mut State, id: CheckId, persisted: PersistedCheck) {
    if state.checks.get(&id).is_some_and(|check| check.is_declared) {
        // The check that was saved on disk has the same id as a check in a configuration file. The
        // configuration file wins, so delete the saved check. Deleting it also deletes the status
        // saved under that id, so save the status again for the check that remains.
        state.journal.put(&Line::CheckGone(id.clone()));
        state.journal.put_state(&id);
        return;
    }
    if is_orphan(state, &persisted) {
        // Do not restore this check, because its service is gone. For example, the service was
        // removed from the configuration files, or a power cut interrupted the service's
        // deregistration. Also drop the check's saved status, or a later check with the same id
        // would start with that status.
        state.journal.restored.remove(&id);
        return;
    }
    let service = state.services.get(&persisted.service);
    let target = service.and_then(|service| service.target(&state.settings));
    let scope = CheckScope {
        target: target.as_deref(),
        within_service: persisted.within_service,
    };
    let plan = if persisted.maintenance {
        Ok(maintenance::plan(&persisted.definition))
    } else {
        register::plan_in(state, &persisted.definition, scope, Origin::Disk)
    };
    match plan {
        Ok(plan) => {
            register::put_check(
                state,
                ReadyCheck {
                    id,
                    persisted,
                    plan,
                },
                Origin::Disk,
            );
        }
        Err(error) => {
            let note = Note::NotRestored {
                check: id,
                why: error.to_string(),
            };
            state.effects.push(Effect::Note(note));
        }
    }
}
