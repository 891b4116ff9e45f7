//! `catalog`: the registered nodes and services.

use std::collections::BTreeMap;

use tribune_cli_base::output::{columns, table};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::api::catalog::{Node, ServiceNode};
use tribune_client::{Client, Error, Meta, Read};
use tribune_ordering::Order as _;

pub const COMMAND: Command = Command {
    name: "catalog",
    synopsis: "Shows the registered nodes and services",
    help: "
Shows the datacenters, nodes and services of the catalog.

    $ {program} catalog services -tags
    $ {program} catalog nodes -service=web
",
    ..Command::PARENT
};

/// Adds the options of a command's flags.
fn read<T>(read: Read<T>, flags: &Parsed) -> Read<T> {
    let read = if let Some(filter) = flags.given("filter") {
        read.filter(filter)
    } else {
        read
    };
    let read = if let Some(node) = flags.given("near") {
        read.near(node)
    } else {
        read
    };
    flags
        .map("node-meta")
        .fold(read, |read, (key, value)| read.node_meta(key, value))
}

/// `catalog datacenters`: their names.
pub const DATACENTERS: Command = Command {
    name: "catalog datacenters",
    synopsis: "Lists the datacenters",
    help: "
Lists the known datacenters, the nearest first.
",
    run: Run::Flags(datacenters),
    ..Command::FOR_AGENT
};

fn datacenters(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    let names = console.wait(client.catalog().datacenters(), "Error listing datacenters")?;
    for name in names {
        console.line(&name);
    }
    Ok(())
}

/// `catalog nodes`: all nodes, or the ones that run a service.
pub const NODES: Command = Command {
    name: "catalog nodes",
    synopsis: "Lists the nodes",
    help: "
Lists the nodes of the catalog. With -service, there is a row for each
instance of the service.

    $ {program} catalog nodes -near=_agent
    $ {program} catalog nodes -service=web -detailed
    $ {program} catalog nodes -service=web -datacenter='*'
",
    flags: &[
        Flag::bool("detailed", "Show addresses and metadata too."),
        Flag::text(
            "filter",
            "Only nodes for which this filter expression is true.",
        ),
        Flag::text(
            "near",
            "Sort by round-trip time from this node; _agent is the agent.",
        ),
        Flag::map(
            "node-meta",
            "Only nodes with this metadata; may be repeated.",
        ),
        Flag::text("service", "The nodes of this service's instances."),
    ],
    run: Run::Flags(nodes),
    ..Command::FOR_SERVERS
};

/// Enough of an id to know it by.
const ID_CHARS: usize = 8;

fn nodes(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    let (nodes, meta) = console.wait(find_nodes(&client, flags), "Error listing nodes")?;
    if nodes.is_empty() {
        console.error("No nodes match the given query - try expanding your search.");
    } else {
        console.print(&table(&rows(&nodes, flags.bool("detailed"))));
    }
    require_all_datacenters(&meta)
}

/// A script must not take a partial list for the whole one.
fn require_all_datacenters(meta: &Meta) -> Result<(), Failure> {
    let missing = &meta.unanswered_datacenters;
    let text = format!(
        "These datacenters did not answer, or rejected the token: {}",
        missing.join(", ")
    );
    if missing.is_empty() {
        Ok(())
    } else {
        Err(Failure {
            code: 2,
            ..Failure::text(text)
        })
    }
}

async fn find_nodes(client: &Client, flags: &Parsed) -> Result<(Vec<Node>, Meta), Error> {
    let service = flags.text_or("service", "");
    if service.is_empty() {
        let found = read(client.catalog().nodes(), flags).answer().await?;
        return Ok((found.value, found.meta));
    }
    let found = read(client.catalog().service(service), flags)
        .answer()
        .await?;
    let node = |instance: ServiceNode| Node {
        id: instance.id,
        node: instance.node,
        address: instance.address,
        datacenter: instance.datacenter,
        tagged_addresses: instance.tagged_addresses,
        meta: instance.node_meta,
        ..Node::default()
    };
    // Scripts count the rows: a node with two instances has two.
    Ok((found.value.into_iter().map(node).collect(), found.meta))
}

fn rows(nodes: &[Node], detailed: bool) -> Vec<Vec<String>> {
    let head: &[&str] = if detailed {
        &["Node", "ID", "Address", "DC", "TaggedAddresses", "Meta"]
    } else {
        &["Node", "ID", "Address", "DC"]
    };
    let mut rows = vec![head.iter().map(ToString::to_string).collect::<Vec<_>>()];
    rows.extend(nodes.iter().map(|node| {
        let id: String = if detailed {
            node.id.clone()
        } else {
            node.id.chars().take(ID_CHARS).collect()
        };
        let mut row = vec![
            node.node.clone(),
            id,
            node.address.clone(),
            node.datacenter.clone(),
        ];
        if detailed {
            row.push(pairs(node.tagged_addresses.as_ref()));
            row.push(pairs(node.meta.as_ref()));
        }
        row
    }));
    rows
}

fn pairs(map: Option<&BTreeMap<String, String>>) -> String {
    let pairs = map
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={value}"));
    pairs.collect::<Vec<_>>().join(", ")
}

/// `catalog services`: their names, perhaps with tags, perhaps of one node.
pub const SERVICES: Command = Command {
    name: "catalog services",
    synopsis: "Lists the services",
    help: "
Lists the services of the catalog, or of one node.

    $ {program} catalog services -tags
    $ {program} catalog services -node=node1
    $ {program} catalog services -filter='ServiceMeta.version == 2'

A filter sees instances with their nodes (ServiceTags, NodeMeta, ...); with
-node, instances alone (Tags, Meta, ...).
",
    flags: &[
        Flag::text(
            "filter",
            "Only services of instances for which this expression is true.",
        ),
        Flag::text("node", "Only services of this node, by name or id."),
        Flag::map(
            "node-meta",
            "Only services of nodes with this metadata; may be repeated.",
        ),
        Flag::bool("tags", "Show each service's tags."),
    ],
    run: Run::Flags(services),
    ..Command::FOR_SERVERS
};

fn services(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    let (services, meta) = console.wait(find_services(&client, flags), "Error listing services")?;
    if services.is_empty() {
        console.error("No services match the given query - try expanding your search.");
        return require_all_datacenters(&meta);
    }
    let rows: Vec<Vec<String>> = services
        .into_iter()
        .map(|(name, tags)| {
            if flags.bool("tags") {
                vec![name, tags.join(",")]
            } else {
                vec![name]
            }
        })
        .collect();
    // As in Consul, the last line has no blanks at its end.
    console.print(&format!("{}\n", columns(&rows, TAGS_GAP).trim_end()));
    require_all_datacenters(&meta)
}

/// The blanks before the tags, observed with Consul 1.8.7.
const TAGS_GAP: usize = 6;

/// The name of the node with an id, if there is one.
async fn name_of(client: &Client, id: &str) -> Result<Option<String>, Error> {
    if !is_id(id) {
        return Ok(None);
    }
    let nodes = client
        .catalog()
        .nodes()
        .filter(format!("ID == \"{id}\""))
        .await?;
    Ok(nodes.into_iter().next().map(|found| found.node))
}

/// Whether a string can be the id of a node. Only such a string is safe in a filter.
fn is_id(text: &str) -> bool {
    let groups: Vec<usize> = text.split('-').map(str::len).collect();
    groups == [8, 4, 4, 4, 12] && text.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
}

async fn find_services(
    client: &Client,
    flags: &Parsed,
) -> Result<(BTreeMap<String, Vec<String>>, Meta), Error> {
    let node = flags.text_or("node", "");
    let (mut services, mut meta) = <(BTreeMap<String, Vec<String>>, Meta)>::default();
    if node.is_empty() {
        let found = read(client.catalog().services(), flags).answer().await?;
        services = found.value;
        meta = found.meta;
    } else {
        let mut found = read(client.catalog().node(node), flags).await?;
        if found.node.is_none()
            && let Some(named) = name_of(client, node).await?
        {
            found = read(client.catalog().node(&named), flags).await?;
        }
        for service in found.services.unwrap_or_default() {
            let tags = services.entry(service.service).or_default();
            tags.extend(service.tags.unwrap_or_default());
        }
    }
    for tags in services.values_mut() {
        tags.order();
        tags.dedup();
    }
    Ok((services, meta))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_short_without_detailed() {
        let node = Node {
            id: "11111111-2222".into(),
            node: "n".into(),
            address: "127.0.0.1".into(),
            datacenter: "dc1".into(),
            meta: Some([("a".into(), "b".into())].into()),
            ..Node::default()
        };
        assert_eq!(rows(std::slice::from_ref(&node), false)[1][1], "11111111");
        assert_eq!(
            rows(&[node], true)[1][1..],
            ["11111111-2222", "127.0.0.1", "dc1", "", "a=b"]
        );
    }

    #[test]
    fn only_ids_are_looked_for_as_such() {
        for (text, expected) in [
            ("7d2b0a52-4f9c-4d57-8b42-0f4d1f2c9a10", true),
            ("7D2B0A52-4F9C-4D57-8B42-0F4D1F2C9A10", true),
            ("node1", false),
            ("7d2b0a52", false),
            ("7d2b0a52-4f9c-4d57-8b42-0f4d1f2c9a1\"", false),
            ("", false),
        ] {
            assert_eq!(is_id(text), expected, "{text}");
        }
    }
}
