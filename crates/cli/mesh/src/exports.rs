//! Commands that add a service to an entry: `connect expose` and `services export`.
//! Source: recording cli/services.

use serde_json::{Value, json};
use tribune_cli_base::output::{FORMAT_FLAG, indented, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_mesh::{Fields, kind};

use super::intention::EXACT;
use super::{Agent, failed};

pub const EXPOSE: Command = Command {
    name: "connect expose",
    synopsis: "Adds a service to an ingress gateway, and allows its calls",
    flags: &[
        Flag::list("host", "A host name for the service; may be repeated."),
        Flag::text("ingress-gateway", "The name of the gateway."),
        Flag::port("port", "The port of the gateway's listener."),
        Flag::text("protocol", "tcp (the default), http, http2 or grpc."),
        Flag::text("service", "The name of the service."),
    ],
    run: Run::Flags(expose),
    ..Command::FOR_SERVERS
};

pub const EXPORT: Command = Command {
    name: "services export",
    synopsis: "Records a service for export; Tribune has no peering yet",
    flags: &[
        Flag::text("consumer-peers", "The peers, separated by commas."),
        Flag::text("name", "The name of the service."),
    ],
    run: Run::Flags(export),
    ..Command::FOR_SERVERS
};

pub const LIST: Command = Command {
    name: "services exported-services",
    synopsis: "Lists the services that are recorded for export",
    flags: &[FORMAT_FLAG],
    run: Run::Flags(list),
    ..Command::FOR_SERVERS
};

fn required<'a>(flags: &'a Parsed, name: &str) -> Result<&'a str, Failure> {
    flags.given(name).ok_or_else(|| Failure::text(format!("Missing the required -{name} flag")))
}

fn expose(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (gateway, service) = (required(flags, "ingress-gateway")?, required(flags, "service")?);
    let (port, agent) =
        (required(flags, "port").map(|_| flags.uint("port"))?, Agent::new(console, flags)?);
    change(&agent, kind::INGRESS, gateway, &|entry| {
        change_item(entry, "Listeners", ("Port", port.into()), &|listener| {
            listener.set("Protocol", flags.text_or("protocol", "tcp").into());
            change_item(listener, "Services", ("Name", service.into()), &|it| {
                it.set("Hosts", flags.list("host").into())
            });
        });
    })?;
    console.line(&format!("Added {service:?} to the ingress gateway {gateway:?}"));
    let (pair, what) =
        ([("source", gateway), ("destination", service)], "Error creating the intention");
    if !agent.find(EXACT, "", &pair).map_err(failed(what))?.is_null() {
        console.line(&format!("Kept the existing intention {gateway} => {service}"));
        return Ok(());
    }
    agent.send("PUT", (EXACT, ""), &pair, &json!({ "Action": "allow" })).map_err(failed(what))?;
    console.line(&format!("Created: {gateway} => {service} (allow)"));
    Ok(())
}

fn export(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let name = required(flags, "name")?;
    let peers = flags.given("consumer-peers").ok_or_else(|| {
        Failure::text("Missing the required -consumer-peers or -consumer-partitions flag")
    })?;
    change(&Agent::new(console, flags)?, kind::EXPORTS, "default", &|entry| {
        change_item(entry, "Services", ("Name", name.into()), &|service| {
            peers
                .split(',')
                .for_each(|peer| change_item(service, "Consumers", ("Peer", peer.into()), &|_| ()));
        });
    })?;
    console.line(&format!("Successfully exported service {name:?} to cluster peers {peers:?}"));
    if !console.is_consul() {
        console.error("Warning: this has no effect: Tribune has no cluster peering");
    }
    Ok(())
}

fn list(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let found = Agent::new(console, flags)?
        .get("/v1/exported-services", "", &[])
        .map_err(failed("Error reading exported services"))?;
    let mut rows = vec![vec!["Service".to_owned(), "Consumer Peers".to_owned()]];
    rows.extend(
        found
            .list("")
            .iter()
            .map(|it| vec![it.text("Service").to_owned(), it.texts("Consumers.Peers").join(", ")]),
    );
    console.print(&if wants_json(flags)? {
        indented(&found, "    ")? + "\n"
    } else {
        table(&rows)
    });
    Ok(())
}

/// Reads an entry or begins a new one, and writes it back unless somebody else has changed it.
fn change(agent: &Agent, kind: &str, name: &str, edit: &dyn Fn(&mut Value)) -> Result<(), Failure> {
    let what = format!("Error changing config entry {kind}/{name}");
    let mut entry =
        agent.find("/v1/config/", &format!("{kind}/{name}"), &[]).map_err(failed(&what))?;
    entry.set("Kind", kind.into());
    entry.set("Name", name.into());
    edit(&mut entry);
    let done = agent.send(
        "PUT",
        ("/v1/config", ""),
        &[("cas", &entry.number("ModifyIndex").to_string())],
        &entry,
    );
    if done.map_err(failed(&what))? == true {
        Ok(())
    } else {
        Err(failed(&what)("it was changed at the same time: try again"))
    }
}

/// Edits the item of a list that has a key, or a new one.
fn change_item(
    owner: &mut Value,
    list: &str,
    (field, key): (&str, Value),
    edit: &dyn Fn(&mut Value),
) {
    let mut items = owner.list(list).to_vec();
    if items.iter().all(|item| *item.at(field) != key) {
        items.push(json!({ field: key }));
    }
    items.iter_mut().filter(|item| *item.at(field) == key).for_each(edit);
    owner.set(list, items.into());
}
