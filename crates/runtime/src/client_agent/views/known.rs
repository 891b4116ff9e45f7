//! The services that a client agent has views of, for an operator who looks during an outage.

use std::cmp::Reverse;
use std::sync::Arc;

use tribune_state::acl::RowFilter;
use tribune_state::listing::{KnownService, known_service};
use tribune_state::{Caller, Rights};

use super::super::Shared;
use super::{last_confirmation, may_answer, step};
use crate::clock::{wall_ms, whole_ms};

/// Sorted by name. Of several views of a service, the one that shows most counts.
pub(in super::super) fn known_services(shared: &Arc<Shared>, caller: &Caller) -> Vec<KnownService> {
    // An agent that allows by default cannot tell what the servers would hide. Its callers get only
    // their own views, which a server has filtered.
    let now = shared.clock.now();
    let rights = shared.rights.last(caller, now).filter(|_| shared.rights.denies_by_default());
    let reader = rights.is_none().then(|| caller.digest());
    let views = step(shared, |views, now| views.services(now, wall_ms(), reader.as_ref()));
    let (rights, silence) = (rights.unwrap_or(Rights::All), last_confirmation(shared).age(now));
    let mut found = Vec::from_iter(views.into_iter().filter_map(|(rows, age)| {
        let age = Some(age.unwrap_or(silence)).filter(|age| may_answer(shared, *age))?;
        known_service(rows, &RowFilter::new(&rights), whole_ms(age))
    }));
    found.sort_by_cached_key(|KnownService { name, instances: it, age_ms, .. }| {
        (name.clone(), Reverse(it.passing + it.warning + it.critical), *age_ms)
    });
    found.dedup_by(|later, first| later.name == first.name);
    found
}
