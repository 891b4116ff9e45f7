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

/// Applies the flags `-filter`, `-near` and `-node-meta` to a read of the catalog.
fn with_flags<T>(mut read: Read<T>, flags: &Parsed) -> Read<T> {
    if let Some(filter) = flags.given("filter") {
        read = read.filter(filter);
    }
    if let Some(node) = flags.given("near") {
        read = read.near(node);
    }
    for (key, value) in flags.map("node-meta") {
        read = read.node_meta(key, value);
    }
    read
}

/// `catalog datacenters`: lists the names of the known datacenters.
pub const DATACENTERS: Command = Command {
    name: "catalog datacenters",
    synopsis: "Lists the datacenters",
    help: "
Lists the known datacenters, the nearest first.

    $ {program} catalog datacenters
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

/// `catalog nodes`: lists all nodes, or the ones that run a service.
pub const NODES: Command = Command {
    name: "catalog nodes",
    synopsis: "Lists the nodes",
    help: "
Lists the nodes in the catalog. With -service, it lists one row for each
instance of that service, so a node can appear more than once.

    $ {program} catalog nodes -near=_agent
    $ {program} catalog nodes -service=web -detailed
    $ {program} catalog nodes -service=web -datacenter='*'
",
    flags: &[
        Flag::bool(
            "detailed",
            "Also show full ids, tagged addresses and metadata.",
        ),
        Flag::text(
            "filter",
            "List only the nodes that match this filter expression.",
        ),
        Flag::text(
            "near",
            "Sort by round-trip time from this node. Use _agent for the agent's node.",
        ),
        Flag::map(
            "node-meta",
            "List only the nodes that have this metadata; may be repeated.",
        ),
        Flag::text("service", "List only the nodes that run this service."),
    ],
    run: Run::Flags(nodes),
    ..Command::FOR_SERVERS
};

/// Without `-detailed`, a node id is cut to this many characters, which is enough to recognize it.
const ID_CHARS: usize = 8;

fn nodes(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    let (nodes, meta) = console.wait(find_nodes(&client, flags), "Error listing nodes")?;
    if nodes.is_empty() {
        console.error("No nodes match the given query - try expanding your search.");
    } else {
        let node_rows = rows(&nodes, flags.bool("detailed"));
        console.print(&table(&node_rows));
    }
    require_all_datacenters(&meta)
}

/// Fails with exit code 2 if a datacenter did not answer, so that a script does not mistake a
/// partial list for a complete one.
fn require_all_datacenters(meta: &Meta) -> Result<(), Failure> {
    let missing = &meta.unanswered_datacenters;
    if missing.is_empty() {
        return Ok(());
    }
    let text = format!(
        "These datacenters did not answer, or rejected the token: {}",
        missing.join(", ")
    );
    Err(Failure {
        code: 2,
        ..Failure::text(text)
    })
}

async fn find_nodes(client: &Client, flags: &Parsed) -> Result<(Vec<Node>, Meta), Error> {
    let service = flags.text_or("service", "");
    if service.is_empty() {
        let found = with_flags(client.catalog().nodes(), flags).answer().await?;
        return Ok((found.value, found.meta));
    }
    let found = with_flags(client.catalog().service(service), flags)
        .answer()
        .await?;
    // A node with two instances is listed twice, because scripts count the rows.
    let nodes = found.value.into_iter().map(node_of).collect();
    Ok((nodes, found.meta))
}

fn node_of(instance: ServiceNode) -> Node {
    Node {
        id: instance.id,
        node: instance.node,
        address: instance.address,
        datacenter: instance.datacenter,
        tagged_addresses: instance.tagged_addresses,
        meta: instance.node_meta,
        ..Node::default()
    }
}

/// Returns the cells of the table of nodes, starting with the header.
fn rows(nodes: &[Node], detailed: bool) -> Vec<Vec<String>> {
    let head: &[&str] = if detailed {
        &["Node", "ID", "Address", "DC", "TaggedAddresses", "Meta"]
    } else {
        &["Node", "ID", "Address", "DC"]
    };
    let mut rows = vec![head.iter().map(ToString::to_string).collect::<Vec<_>>()];
    for node in nodes {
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
            row.push(format_pairs(node.tagged_addresses.as_ref()));
            row.push(format_pairs(node.meta.as_ref()));
        }
        rows.push(row);
    }
    rows
}

fn format_pairs(map: Option<&BTreeMap<String, String>>) -> String {
    let pairs = map
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={value}"));
    pairs.collect::<Vec<_>>().join(", ")
}

/// `catalog services`: lists the names of all services, or of the services on one node.
pub const SERVICES: Command = Command {
    name: "catalog services",
    synopsis: "Lists the services",
    help: "
Lists the services in the catalog, or the services on one node.

    $ {program} catalog services -tags
    $ {program} catalog services -node=node1
    $ {program} catalog services -filter='ServiceMeta.version == 2'

A filter can use the fields of an instance and of its node (ServiceTags,
NodeMeta, ...). With -node, it can use only the fields of the instance, under
their short names (Tags, Meta, ...).
",
    flags: &[
        Flag::text(
            "filter",
            "List only the services with an instance that matches this filter expression.",
        ),
        Flag::text(
            "node",
            "List only the services on the node with this name or id.",
        ),
        Flag::map(
            "node-meta",
            "List only the services on nodes that have this metadata; may be repeated.",
        ),
        Flag::bool("tags", "Show each service's tags."),
    ],
    run: Run::Flags(services),
    ..Command::FOR_SERVERS
};

/// The number of spaces between the column of names and the tags, as observed with Consul 1.8.7.
const TAGS_GAP: usize = 6;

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
    // As in Consul, the last line has no trailing spaces.
    console.print(&format!("{}\n", columns(&rows, TAGS_GAP).trim_end()));
    require_all_datacenters(&meta)
}

/// Returns the name of the node whose id is `id`, if there is such a node.
async fn node_name_by_id(client: &Client, id: &str) -> Result<Option<String>, Error> {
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

/// Whether `text` has the form of a node id. Only such a string is safe to insert into a filter.
fn is_id(text: &str) -> bool {
    let group_lengths: Vec<usize> = text.split('-').map(str::len).collect();
    group_lengths == [8, 4, 4, 4, 12] && text.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
}

/// Returns the name of each selected service, with its sorted, distinct tags.
async fn find_services(
    client: &Client,
    flags: &Parsed,
) -> Result<(BTreeMap<String, Vec<String>>, Meta), Error> {
    let node = flags.text_or("node", "");
    let mut services: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut meta = Meta::default();
    if node.is_empty() {
        let found = with_flags(client.catalog().services(), flags)
            .answer()
            .await?;
        services = found.value;
        meta = found.meta;
    } else {
        let mut found = with_flags(client.catalog().node(node), flags).await?;
        // If no node has this name, the value of `-node` may be a node id.
        if found.node.is_none()
            && let Some(name) = node_name_by_id(client, node).await?
        {
            found = with_flags(client.catalog().node(&name), flags).await?;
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
