//! `rtt`: the estimated round-trip time between two nodes.

use tribune_cli_base::console::runtime;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::api::coordinate::{Coordinate, CoordinateEntry};
use tribune_client::coordinate::round_trip_s;
use tribune_client::{Client, Error};

pub const COMMAND: Command = Command {
    name: "rtt",
    synopsis: "Estimates the round-trip time between two nodes",
    arguments: "[options] NODE1 [NODE2]",
    help: "
Estimates the round-trip time between two nodes from their network
coordinates, without sending anything between them. NODE2 defaults to the
agent's own node.

    $ {program} rtt node1 node2
    $ {program} rtt -wan server1.dc1 server2.dc2
",
    flags: &[Flag::bool(
        "wan",
        "Use the WAN coordinates of two servers, each named as SERVER.DATACENTER.",
    )],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

/// Prints the estimated round-trip time between two nodes. The arguments follow those of `consul
/// rtt`.
///
/// Source: Consul 2.1 documentation, "Commands".
fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (first, second) = match flags.words.as_slice() {
        [first] => (first.as_str(), None),
        [first, second] => (first.as_str(), Some(second.as_str())),
        _ => {
            return Err(Failure::with_usage(
                "One or two node names must be specified",
            ));
        }
    };
    if flags.bool("wan") && flags.words.iter().any(|name| !name.contains('.')) {
        let message = "Node names must be specified as <node name>.<datacenter> with -wan";
        return Err(Failure::text(message));
    }
    let client = console.client(flags)?;
    let line = runtime()?.block_on(estimate(&client, first, second, flags.bool("wan")))?;
    console.line(&line);
    Ok(())
}

async fn estimate(
    client: &Client,
    first: &str,
    second: Option<&str>,
    wan: bool,
) -> Result<String, Failure> {
    let second = match second {
        Some(name) => name.to_owned(),
        None => agent_name(client, wan)
            .await
            .map_err(|error| Failure::text(format!("Unable to look up agent info: {error}")))?,
    };
    let coordinates_by_node = coordinates(client, wan)
        .await
        .map_err(|error| Failure::text(format!("Error getting coordinates: {error}")))?;
    let from = find_coordinate(&coordinates_by_node, first)?;
    let to = find_coordinate(&coordinates_by_node, &second)?;
    let ms = round_trip_ms(from, to).ok_or_else(|| {
        Failure::text(format!(
            "the coordinates of {first:?} and {second:?} are not comparable"
        ))
    })?;
    let source = if wan { "WAN" } else { "LAN" };
    Ok(format!(
        "Estimated {first} <-> {second} rtt: {ms:.3} ms (using {source} coordinates)"
    ))
}

fn find_coordinate<'a>(
    coordinates_by_node: &'a [(String, Coordinate)],
    name: &str,
) -> Result<&'a Coordinate, Failure> {
    coordinates_by_node
        .iter()
        .find(|(node, _)| node.eq_ignore_ascii_case(name))
        .map(|(_, coordinate)| coordinate)
        .ok_or_else(|| Failure::text(format!("Could not find a coordinate for node {name:?}")))
}

/// Returns `None` if the coordinates have different dimensions, or if their distance is not finite.
fn round_trip_ms(from: &Coordinate, to: &Coordinate) -> Option<f64> {
    round_trip_s(from, to)
        .map(|seconds| seconds * 1000.0)
        .filter(|ms| ms.is_finite())
}

/// Returns the node name of the agent, followed by `.datacenter` if `wan` is set.
async fn agent_name(client: &Client, wan: bool) -> Result<String, Error> {
    let agent_config = client.agent().itself().await?.config;
    Ok(if wan {
        format!("{}.{}", agent_config.node_name, agent_config.datacenter)
    } else {
        agent_config.node_name
    })
}

/// Returns the coordinate of each node with its name. With `wan`, returns those of the servers of
/// all datacenters instead, named `name.datacenter`.
async fn coordinates(client: &Client, wan: bool) -> Result<Vec<(String, Coordinate)>, Error> {
    if !wan {
        let nodes = client.coordinate().nodes().await?;
        return Ok(named_coordinates(nodes, ""));
    }
    let mut servers = Vec::new();
    for area in client.coordinate().datacenters().await? {
        let suffix = format!(".{}", area.datacenter);
        servers.extend(named_coordinates(area.coordinates, &suffix));
    }
    Ok(servers)
}

/// Pairs each coordinate with its node's name plus `suffix`. Skips entries without a coordinate.
fn named_coordinates(entries: Vec<CoordinateEntry>, suffix: &str) -> Vec<(String, Coordinate)> {
    let mut named = Vec::new();
    for entry in entries {
        if let Some(coordinate) = entry.coord {
            named.push((format!("{}{suffix}", entry.node), coordinate));
        }
    }
    named
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_is_never_infinite() {
        let at = |height| Coordinate {
            height,
            ..Coordinate::default()
        };
        assert_eq!(round_trip_ms(&at(0.25), &at(0.25)), Some(500.0));
        assert_eq!(round_trip_ms(&at(1e307), &at(0.0)), None);
    }
}
