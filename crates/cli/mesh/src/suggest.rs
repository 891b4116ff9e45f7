//! `intention suggest`: the intentions that keep today's traffic working under default deny.
//!
//! Invariant: it allows only what is allowed now. Consul has no such command.

use serde_json::{Value, json};
use tribune_cli_base::output::shell_word;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_mesh::Fields;

use super::intention::EXACT;
use super::{Agent, failed};

pub const COMMAND: Command = Command {
    name: "intention suggest",
    synopsis: "Writes the intentions that the observed traffic needs",
    help: "
Prints a command for each pair of services whose calls only the default policy
or '*' => '*' allows. Once these intentions exist, you can deny the rest. It
also names the upstreams that nobody has called yet.

    $ {program} intention suggest
    $ {program} intention suggest -declared -write
    $ {program} intention create -deny '*' '*'
",
    flags: &[
        Flag::bool("declared", "Include the upstreams that nobody has called yet."),
        Flag::bool("write", "Create the intentions."),
    ],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// Intentions hold in all datacenters, and each sees only the calls that arrive there.
fn pairs(agent: &Agent, flags: &Parsed) -> Result<Vec<Value>, Failure> {
    let datacenters = match flags.text_or("datacenter", "") {
        "" => agent
            .get("/v1/catalog/datacenters", "", &[])
            .map_err(failed("Error listing the datacenters"))?,
        name => json!([name]),
    };
    let mut all = std::collections::BTreeMap::<_, Value>::new();
    for name in datacenters.texts("") {
        let what = format!("Error reading the traffic of {name} (-datacenter asks only one)");
        let traffic =
            agent.get("/v1/connect/traffic", "", &[("datacenter", name)]).map_err(failed(&what))?;
        for pair in traffic.list("Pairs") {
            let known = all
                .entry(["Destination", "Source"].map(|it| pair.text(it).to_owned()))
                .or_insert_with(|| pair.clone());
            for mark in ["Observed", "Declared"].into_iter().filter(|it| pair.has(it)) {
                known.set(mark, true.into());
            }
        }
    }
    Ok(all.into_values().collect())
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    flags.no_words()?;
    let (agent, mut count) = (Agent::new(console, flags)?, 0);
    let pairs = pairs(&agent, flags)?;
    for pair in &pairs {
        let (source, destination) = (pair.text("Source"), pair.text("Destination"));
        let is_plain = |name: &str| {
            !name.contains(['*', '/']) && !name.starts_with('-') && !name.contains(char::is_control)
        };
        if pair.text("Action") == "http"
            && pair.has("Observed")
            && is_plain(source)
            && is_plain(destination)
        {
            count += 1;
            console.line(&format!(
                "# {source} => {destination}: check that its permissions allow all that it needs"
            ));
        }
        if pair.text("Action") != "allow"
            || !["", "* => *"].contains(&pair.text("Intention"))
            || !pair.has("Observed") && !pair.has("Declared")
        {
            continue;
        }
        count += 1;
        if !is_plain(source) || !is_plain(destination) {
            console
                .error(&format!("Skipped {source:?} => {destination:?}: write this one yourself"));
        } else if !pair.has("Observed") && !flags.bool("declared") {
            console.line(&format!(
                "# {source} => {destination} is declared, but was not observed: see -declared"
            ));
        } else if flags.bool("write") {
            let body = json!({ "Action": "allow", "Description": "Written by intention suggest" });
            agent
                .send(
                    "PUT",
                    (EXACT, ""),
                    &[("source", source), ("destination", destination)],
                    &body,
                )
                .map_err(failed("Error creating the intention"))?;
            console.line(&format!("Created: {source} => {destination} (allow)"));
        } else {
            console.line(&format!(
                "{} intention create {} {}",
                console.program(),
                shell_word(source),
                shell_word(destination)
            ));
        }
    }
    if pairs.is_empty() {
        console.error("No traffic was observed between the services that your token may read.");
    } else if count == 0 {
        console.line("# All observed and declared calls have their intentions, or are denied.");
    }
    Ok(())
}
