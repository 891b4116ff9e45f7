//! `catalog services`: their names, perhaps with tags, perhaps of one node.

use std::collections::BTreeMap;

use tribune_client::{Client, Error};

use super::{no_words, read};
use crate::cli::base::output::columns;
use crate::cli::base::{Command, Console, Failure, Flag, Parsed, Run};

pub(crate) const COMMAND: Command = Command {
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
        Flag::text("filter", "Only services of instances for which this expression is true."),
        Flag::text("node", "Only services of this node, by name or id."),
        Flag::map("node-meta", "Only services of nodes with this metadata; may be repeated."),
        Flag::bool("tags", "Show each service's tags."),
    ],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    no_words(flags)?;
    let client = console.client(flags)?;
    let services = console.wait(find(&client, flags), "Error listing services")?;
    if services.is_empty() {
        console.error("No services match the given query - try expanding your search.");
        return Ok(());
    }
    let rows: Vec<Vec<String>> = services
        .into_iter()
        .map(|(name, tags)| match flags.bool("tags") {
            true => vec![name, tags.join(",")],
            false => vec![name],
        })
        .collect();
    // As in Consul, the last line has no blanks at its end.
    console.print(&format!("{}\n", columns(&rows, TAGS_GAP).trim_end()));
    Ok(())
}

/// The blanks before the tags, observed with Consul 1.8.7.
const TAGS_GAP: usize = 6;

/// The name of the node with an id, if there is one.
async fn name_of(client: &Client, id: &str) -> Result<Option<String>, Error> {
    if !is_id(id) {
        return Ok(None);
    }
    let nodes = client.catalog().nodes().filter(format!("ID == \"{id}\"")).await?;
    Ok(nodes.into_iter().next().map(|found| found.node))
}

/// Whether a text can be the id of a node. Only such a string is safe in a filter.
fn is_id(text: &str) -> bool {
    let groups: Vec<usize> = text.split('-').map(str::len).collect();
    groups == [8, 4, 4, 4, 12] && text.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
}

async fn find(client: &Client, flags: &Parsed) -> Result<BTreeMap<String, Vec<String>>, Error> {
    let node = flags.text_or("node", "");
    let mut services: BTreeMap<String, Vec<String>> = BTreeMap::new();
    if node.is_empty() {
        services = read(client.catalog().services(), flags).await?;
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
        tags.sort();
        tags.dedup();
    }
    Ok(services)
}

#[cfg(test)]
mod tests {
    use super::*;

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
