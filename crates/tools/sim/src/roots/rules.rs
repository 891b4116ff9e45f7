//! The rules for the CAs.

use super::World;
use super::datacenter::Datacenter;
use crate::simulated::Simulated as _;
use crate::violation::{RuleResult, hold};

/// The places of two datacenters, which may be the same.
pub struct Call {
    pub caller: usize,
    pub callee: usize,
}

/// The callee accepts every certificate of the caller's services that has not expired.
pub fn check_call(world: &mut World, call: Call) -> RuleResult {
    let now = world.now();
    world.datacenters[call.caller]
        .service_leaves
        .retain(|_, end| *end > now);
    let caller = &world.datacenters[call.caller];
    let callee = &world.datacenters[call.callee];
    let roots = callee.view.trust().roots;
    for (form, end) in &caller.service_leaves {
        let is_accepted = world.certificates.verify(&form.signer, &form.chain, &roots);
        hold(
            "every datacenter accepts a valid certificate",
            is_accepted,
            || {
                let ids: Vec<&String> = roots.iter().map(|root| &root.id).collect();
                format!(
                    "{} trusts {ids:?}, and refuses a certificate of {} that is valid until \
                     {end:?}: \
                 {form:?}",
                    callee.name, caller.name
                )
            },
        )?;
    }
    Ok(())
}

/// The servers have the root of every client agent's certificate that has not expired.
pub fn check_agents(world: &mut World, place: usize) -> RuleResult {
    let now = world.now();
    let datacenter = &mut world.datacenters[place];
    datacenter.agent_leaves.retain(|_, end| *end > now);
    for (id, end) in &datacenter.agent_leaves {
        let is_trusted = datacenter
            .view
            .connect()
            .roots()
            .iter()
            .any(|root| root.id == *id);
        hold(
            "the servers accept the valid certificate of an agent",
            is_trusted,
            || {
                format!(
                    "{} has dropped {id}, which is needed until {end:?}",
                    datacenter.name
                )
            },
        )?;
    }
    Ok(())
}

/// After a promotion that was not refused, the new primary has the settings of the previous one.
pub fn check_settings(previous: &Datacenter, promoted: &Datacenter) -> RuleResult {
    let is_kept = previous
        .configured_life()
        .is_none_or(|life| life == promoted.service_life());
    hold("a promotion keeps the CA's settings", is_kept, || {
        format!(
            "certificates of {} were valid for {:?}, but those of {} are valid for {:?}",
            previous.name,
            previous.service_life(),
            promoted.name,
            promoted.service_life()
        )
    })
}

/// Once all datacenters have been quiet for long enough, each trusts a single root.
pub fn check_settled(world: &World) -> RuleResult {
    for datacenter in &world.datacenters {
        let of_mesh = datacenter.view.trust().roots.len();
        let of_agents = datacenter.view.connect().roots().len();
        hold(
            "a root that nobody needs is retired",
            of_mesh == 1 && of_agents == 1,
            || {
                format!(
                    "{} trusts {of_mesh} roots for services and {of_agents} for agents: {:?}",
                    datacenter.name,
                    datacenter.view.connect().ledger()
                )
            },
        )?;
    }
    Ok(())
}
