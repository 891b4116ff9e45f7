//! `connect expose` and `services export`, which add a service to a configuration entry, and
//! `services exported-services`. Source: recording cli/services.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tribune_cli_base::output::{FORMAT_FLAG, indented, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule, failed};
use tribune_mesh_model::codec::{Keyword, Lenient, Opaque};
use tribune_mesh_model::entry::{
    Action, ApiExport, Consumer, EntryKind, ExportedService, ExportedServices, IngressGateway,
    IngressListener, IngressService,
};
use tribune_mesh_model::intention::ApiIntention;

use super::Agent;
use super::intention::EXACT as INTENTION_ROUTE;

pub const EXPOSE: Command = Command {
    name: "connect expose",
    synopsis: "Adds a service to an ingress gateway, and allows its calls",
    help: "
Adds a service to a listener of an ingress gateway, and creates an intention
that lets the gateway call the service.

    $ {program} connect expose -service=web -ingress-gateway=edge -port=8080
",
    flags: &[
        Flag::list("host", "A host name for the service; may be repeated."),
        Flag::text("ingress-gateway", "The name of the gateway."),
        Flag::port("port", "The port of the gateway's listener."),
        Flag::text(
            "protocol",
            "The protocol of the listener: tcp (the default), http, http2 or grpc.",
        ),
        Flag::text("service", "The name of the service."),
    ],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(expose),
    ..Command::FOR_SERVERS
};

pub const EXPORT: Command = Command {
    name: "services export",
    synopsis: "Records a service for export; Tribune has no peering yet",
    help: "
Records that a service is exported to cluster peers. Tribune does not support
peering yet, so the record is only stored.

    $ {program} services export -name=web -consumer-peers=partner
",
    flags: &[
        Flag::text("consumer-peers", "The peers, separated by commas."),
        Flag::text("name", "The name of the service."),
    ],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(export),
    ..Command::FOR_SERVERS
};

pub const LIST: Command = Command {
    name: "services exported-services",
    synopsis: "Lists the services that are recorded for export",
    help: "
Lists the services that `{program} services export` has recorded.

    $ {program} services exported-services
",
    flags: &[FORMAT_FLAG],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(list),
    ..Command::FOR_SERVERS
};

fn required<'a>(flags: &'a Parsed, name: &str) -> Result<&'a str, Failure> {
    flags
        .given(name)
        .ok_or_else(|| Failure::text(format!("Missing the required -{name} flag")))
}

fn expose(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let gateway = required(flags, "ingress-gateway")?;
    let service = required(flags, "service")?;
    required(flags, "port")?;
    let port = flags.uint("port").unwrap_or_default().cast_signed();
    let agent = Agent::new(console, flags)?;
    update_entry(&agent, gateway, |entry: &mut IngressGateway| {
        entry.name = gateway.to_owned();
        let new_listener = IngressListener {
            port,
            ..IngressListener::default()
        };
        let listener = find_or_push(entry.listeners.to_mut(), new_listener, |listener| {
            listener.port == port
        });
        listener.protocol = Keyword::parse(flags.text_or("protocol", "tcp"));
        let new_service = IngressService {
            name: service.to_owned(),
            ..IngressService::default()
        };
        let exposed = find_or_push(listener.services.to_mut(), new_service, |listed| {
            listed.name == service
        });
        exposed.hosts = flags.list("host").to_vec().into();
    })?;
    console.line(&format!(
        "Added {service:?} to the ingress gateway {gateway:?}"
    ));
    allow_calls(console, &agent, gateway, service)
}

/// Creates an intention that lets `gateway` call `service`, unless the pair already has one.
fn allow_calls(
    console: &mut Console,
    agent: &Agent,
    gateway: &str,
    service: &str,
) -> Result<(), Failure> {
    let pair = [("source", gateway), ("destination", service)];
    let context = "Error creating the intention";
    let existing = agent
        .find::<Lenient<ApiIntention>>(INTENTION_ROUTE, "", &pair)
        .map_err(failed(context))?;
    if existing.is_some() {
        console.line(&format!(
            "Kept the existing intention {gateway} => {service}"
        ));
        return Ok(());
    }
    let intention = ApiIntention {
        action: Action::Allow.into(),
        ..ApiIntention::default()
    };
    agent
        .write("PUT", (INTENTION_ROUTE, ""), &pair, &intention)
        .map_err(failed(context))?;
    console.line(&format!("Created: {gateway} => {service} (allow)"));
    Ok(())
}

fn export(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let name = required(flags, "name")?;
    let peers = flags.given("consumer-peers").ok_or_else(|| {
        Failure::text("Missing the required -consumer-peers or -consumer-partitions flag")
    })?;
    update_entry(
        &Agent::new(console, flags)?,
        "default",
        |entry: &mut ExportedServices| {
            entry.name = "default".to_owned();
            add_export(entry, name, peers);
        },
    )?;
    console.line(&format!(
        "Successfully exported service {name:?} to cluster peers {peers:?}"
    ));
    console.notice("Warning: this has no effect: Tribune has no cluster peering");
    Ok(())
}

/// Adds the comma-separated `peers` to the consumers of the service `name`.
fn add_export(entry: &mut ExportedServices, name: &str, peers: &str) {
    let new_service = ExportedService {
        name: name.to_owned(),
        ..ExportedService::default()
    };
    let service = find_or_push(&mut entry.services, new_service, |service| {
        service.name == name
    });
    for peer in peers.split(',') {
        let new_consumer = Consumer {
            peer: peer.to_owned(),
            ..Consumer::default()
        };
        find_or_push(&mut service.consumers, new_consumer, |consumer| {
            consumer.peer == peer
        });
    }
}

fn list(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let found: Vec<Lenient<ApiExport>> = Agent::new(console, flags)?
        .get("/v1/exported-services", "", &[])
        .map_err(failed("Error reading exported services"))?;
    let exports: Vec<_> = found.into_iter().map(|Lenient(export)| export).collect();
    let mut rows = vec![vec!["Service".to_owned(), "Consumer Peers".to_owned()]];
    rows.extend(
        exports
            .iter()
            .map(|export| vec![export.service.clone(), export.consumers.peers.join(", ")]),
    );
    let text = if wants_json(flags)? {
        indented(&exports, "    ")? + "\n"
    } else {
        table(&rows)
    };
    console.print(&text);
    Ok(())
}

/// A configuration entry of any kind, with the index that a check-and-set write needs.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoredEntry {
    modify_index: u64,
    #[serde(flatten)]
    fields: Opaque,
}

/// Reads a configuration entry, or starts from an empty one, applies `edit`, and writes it back
/// with check-and-set.
///
/// Fails if the stored entry has a field that `T` does not know, for example one that a newer
/// version of Tribune has added. Writing the entry back would drop that field.
fn update_entry<T>(agent: &Agent, name: &str, edit: impl FnOnce(&mut T)) -> Result<(), Failure>
where
    T: EntryKind + Serialize + DeserializeOwned,
{
    let path = format!("{}/{name}", T::KIND);
    let context = &format!("Error changing config entry {path}");
    let stored: StoredEntry = agent
        .find("/v1/config/", &path, &[])
        .map_err(failed(context))?
        .unwrap_or_default();
    let mut entry = T::deserialize(stored.fields.0).map_err(failed(context))?;
    edit(&mut entry);
    let params = [("cas", &*stored.modify_index.to_string())];
    let is_written = agent
        .write("PUT", ("/v1/config", ""), &params, &entry)
        .map_err(failed(context))?;
    if is_written {
        Ok(())
    } else {
        Err(failed(context)(
            "it was changed at the same time: try again",
        ))
    }
}

/// Returns the first item of `list` that `is_wanted`. If there is none, it appends `new` and
/// returns that.
fn find_or_push<T>(list: &mut Vec<T>, new: T, is_wanted: impl Fn(&T) -> bool) -> &mut T {
    match list.iter().position(is_wanted) {
        Some(position) => &mut list[position],
        None => list.push_mut(new),
    }
}
