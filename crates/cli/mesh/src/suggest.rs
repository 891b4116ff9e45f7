//! `intention suggest`: the intentions that keep today's traffic working under default deny.
//! A pair of services is *observed* if calls between them were allowed, and *declared* if one is
//! configured to call the other, for example as an upstream.
//!
//! Invariant: it suggests only calls that are already allowed. Consul has no such command.

use std::collections::BTreeSet;

use tribune_cli_base::output::shell_word;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, failed};
use tribune_mesh_model::entry::Action;
use tribune_mesh_model::intention::{ApiIntention, Verdict};
use tribune_mesh_model::traffic::{Traffic, TrafficPair};
use tribune_sorted::SortedMap;

use super::Agent;
use super::intention::EXACT;

pub const COMMAND: Command = Command {
    name: "intention suggest",
    synopsis: "Suggests intentions from the observed traffic",
    help: "
Suggests the intentions that your traffic needs, so that you can deny all
other calls. It prints a command for each pair of services whose calls are
allowed only by the default policy or by an intention from * to *. It also
lists the upstreams that are declared but have not been called yet.

    $ {program} intention suggest
    $ {program} intention suggest -declared -write
    $ {program} intention create -deny '*' '*'
",
    flags: &[
        Flag::bool(
            "declared",
            "Include the upstreams that nobody has called yet.",
        ),
        Flag::bool(
            "write",
            "Create the intentions instead of only printing them.",
        ),
    ],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// The traffic of all datacenters.
struct Observed {
    pairs: Vec<TrafficPair>,
    /// The services for which `pairs` lacks some callers, because only a limited number of callers
    /// is tracked.
    incomplete: BTreeSet<String>,
}

/// Reads the traffic of every datacenter, because intentions apply in all of them, but each one
/// sees only the calls that arrive there.
fn read_traffic(agent: &Agent, flags: &Parsed) -> Result<Observed, Failure> {
    let datacenters: Vec<String> = match flags.text_or("datacenter", "") {
        "" => agent
            .get("/v1/catalog/datacenters", "", &[])
            .map_err(failed("Error listing the datacenters"))?,
        name => vec![name.to_owned()],
    };
    let mut pairs_by_names = SortedMap::new();
    let mut incomplete = BTreeSet::new();
    for name in &datacenters {
        let error_context =
            format!("Error reading the traffic of {name} (-datacenter asks only one)");
        let traffic: Traffic = agent
            .get("/v1/connect/traffic", "", &[("datacenter", name)])
            .map_err(failed(&error_context))?;
        incomplete.extend(traffic.incomplete);
        for pair in traffic.pairs {
            let key = (pair.destination.clone(), pair.source.clone());
            let merged = pairs_by_names.entry(key).or_insert_with(|| pair.clone());
            merged.is_observed |= pair.is_observed;
            merged.is_declared |= pair.is_declared;
        }
    }
    Ok(Observed {
        pairs: pairs_by_names.into_values().collect(),
        incomplete,
    })
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let agent = Agent::new(console, flags)?;
    let Observed { pairs, incomplete } = read_traffic(&agent, flags)?;
    let mut has_said_something = false;
    for pair in &pairs {
        let TrafficPair {
            source,
            destination,
            ..
        } = pair;
        let depends_on_request = pair.action == Verdict::ByRequest;
        if depends_on_request && pair.is_observed && has_plain_names(pair) {
            console.line(&format!(
                "# {source} => {destination}: check that its permissions allow all that it needs"
            ));
        } else if needs_intention(pair) {
            suggest(console, &agent, flags, pair)?;
        } else {
            continue;
        }
        has_said_something = true;
    }
    if !incomplete.is_empty() {
        console.error(&format!(
            "Warning: there are more callers than are counted, so these services may need further \
             intentions before you deny the rest: {}",
            incomplete.into_iter().collect::<Vec<_>>().join(", ")
        ));
    } else if pairs.is_empty() {
        console.error("No traffic was observed between the services that your token may read.");
    } else if !has_said_something {
        console.line("# All observed and declared calls have their intentions, or are denied.");
    }
    Ok(())
}

/// `pair` describes the calls from one service to another. Returns true if those calls need an
/// intention of their own in order to keep working under a default policy of "deny". That is the
/// case if the calls are made or configured, but only the default policy or the intention `* => *`
/// allows them.
fn needs_intention(pair: &TrafficPair) -> bool {
    let has_only_catch_all = pair.intention.is_empty() || pair.intention == "* => *";
    let is_in_use = pair.is_observed || pair.is_declared;
    pair.action == Verdict::Allow && has_only_catch_all && is_in_use
}

/// Returns false if `intention create` would misread one of the two names, for example as a
/// wildcard or a flag.
fn has_plain_names(pair: &TrafficPair) -> bool {
    [&pair.source, &pair.destination].iter().all(|name| {
        !name.contains(['*', '/']) && !name.starts_with('-') && !name.contains(char::is_control)
    })
}

/// Prints the `intention create` command that allows calls from `pair.source` to
/// `pair.destination`. With `-write`, creates that intention instead.
fn suggest(
    console: &mut Console,
    agent: &Agent,
    flags: &Parsed,
    pair: &TrafficPair,
) -> Result<(), Failure> {
    let TrafficPair {
        source,
        destination,
        ..
    } = pair;
    if !has_plain_names(pair) {
        console.error(&format!(
            "Skipped {source:?} => {destination:?}: write this one yourself"
        ));
    } else if !pair.is_observed && !flags.bool("declared") {
        console.line(&format!(
            "# {source} => {destination} is declared, but was not observed: see -declared"
        ));
    } else if flags.bool("write") {
        let intention = ApiIntention {
            action: Action::Allow.into(),
            description: "Written by intention suggest".to_owned(),
            ..ApiIntention::default()
        };
        let params = [("source", source.as_str()), ("destination", destination)];
        agent
            .write("PUT", (EXACT, ""), &params, &intention)
            .map_err(failed("Error creating the intention"))?;
        console.line(&format!("Created: {source} => {destination} (allow)"));
    } else {
        let program = console.program();
        console.line(&format!(
            "{program} intention create {} {}",
            shell_word(source),
            shell_word(destination)
        ));
    }
    Ok(())
}
