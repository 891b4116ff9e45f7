//! `operator promote`, as a server of the chosen datacenter runs it.

use tribune_api::operator::copies::Promotion;
use tribune_federation::{Peer, promotion};
use tribune_state::replication::{Claim, CopyScope};
use tribune_state::{Outcome, Permissions};

use super::calls::{Call, Reply};
use super::datacenter::{Process, place_of};
use super::ledger::Cause;
use super::network;
use super::reconciling::{catch_up, reads_of, survey};
use super::world::World;
use crate::violation::RuleResult;

/// A promotion that is being checked.
struct Attempt {
    process: Process,
    is_forced: bool,
    peers: Vec<Peer>,
    report: Promotion,
    /// The comparisons that remain.
    reads: Vec<(String, CopyScope)>,
}

pub fn promote(world: &mut World, place: usize, is_forced: bool) -> RuleResult {
    let process = world.any_server(place);
    world.note(place, format_args!("operator promote, forced: {is_forced}"));
    let surveyed = move |world: &mut World, peers: Vec<Peer>| {
        let followers = &world.datacenters[place].servers[process.server].followers;
        let owned = followers
            .iter()
            .filter(|(scope, _)| !matches!(scope, CopyScope::Keys(_)));
        let error = owned
            .filter_map(|(_, it)| it.follower.status().error.clone())
            .next();
        let (report, peers_with_newer_rows) = world.ask(process, |context| {
            (
                promotion::check(context, &peers, error.as_ref()),
                promotion::peers_with_newer_rows(context, &peers),
            )
        });
        compare(
            world,
            Attempt {
                process,
                is_forced,
                peers,
                report,
                reads: reads_of(&peers_with_newer_rows),
            },
        )
    };
    survey(world, process, Box::new(surveyed))
}

fn compare(world: &mut World, mut attempt: Attempt) -> RuleResult {
    let Some((peer, scope)) = attempt.reads.pop() else {
        return decide(world, attempt);
    };
    let process = attempt.process;
    let call = world.ask(process, |context| {
        Call::Copies(
            promotion::query(context, &scope, &peer),
            context.token(),
            None,
        )
    });
    network::call(
        world,
        (process.datacenter, place_of(&peer)),
        call,
        move |world, reply| {
            let is_compared = match reply {
                _ if !world.runs(process) => return Ok(()),
                Ok(Reply::Changes(Some(answer), _)) => world.ask(process, |context| {
                    let report = &mut attempt.report;
                    promotion::compare(context, &Permissions::All, report, (&peer, &scope), &answer)
                        .is_ok()
                }),
                _ => false,
            };
            attempt
                .report
                .unanswered
                .extend((!is_compared).then_some(peer));
            compare(world, attempt)
        },
    )
}

fn decide(world: &mut World, attempt: Attempt) -> RuleResult {
    let Attempt {
        process,
        is_forced,
        peers,
        report,
        ..
    } = attempt;
    let (claim, is_planned, previous) = world.ask(process, |context| {
        let is_planned = promotion::is_planned(context, &peers);
        (
            promotion::claim(context, &peers),
            is_planned,
            context.primary().to_owned(),
        )
    });
    world.note(
        process.datacenter,
        format_args!("planned: {is_planned}, {:?}", report.obstacles),
    );
    let is_outdated = world.ask(process, |context| promotion::is_outdated(context, &report));
    let is_allowed = !is_outdated && (is_forced || report.obstacles.is_empty());
    let Some(claim) = claim.filter(|_| is_allowed) else {
        world.stats.count("promotions refused", 1);
        return Ok(());
    };
    world.promises.planned = (is_planned && !is_forced).then(|| claim.clone());
    if !is_planned {
        world.stats.count("promotions after a loss", 1);
        return take_over(world, process, claim);
    }
    world.stats.count(
        if is_forced {
            "forced promotions"
        } else {
            "planned promotions"
        },
        1,
    );
    let ends = (process.datacenter, place_of(&previous));
    network::call(
        world,
        ends,
        Call::HandOver(claim.clone()),
        move |world, reply| match reply {
            _ if !world.runs(process) => Ok(()),
            _ if is_forced => {
                let done = move |world: &mut World, _| take_over(world, process, claim);
                catch_up(world, process, reads_of(&[previous]), Box::new(done))
            }
            Ok(Reply::Written(Outcome::Flag(true))) => {
                let command = world.ask(process, |context| promotion::follow(context, &claim));
                world.store(
                    process,
                    (Vec::from_iter(command), Cause::Server),
                    Box::new(|_, _| Ok(())),
                );
                Ok(())
            }
            _ => Ok(()),
        },
    )
}

fn take_over(world: &mut World, process: Process, claim: Claim) -> RuleResult {
    let command = world.ask(process, |context| {
        promotion::take_over(context, Some(claim))
    });
    world.store(
        process,
        (vec![command], Cause::Server),
        Box::new(|_, _| Ok(())),
    );
    Ok(())
}
