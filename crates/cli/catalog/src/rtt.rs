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
Estimates the round-trip time between two nodes from their coordinates.
Nothing is sent between them. The second node defaults to the agent's own.

    $ {program} rtt node1 node2
    $ {program} rtt -wan server1.dc1 server2.dc2
",
    flags: &[Flag::bool(
        "wan",
        "Between servers of all datacenters, as server.datacenter.",
    )],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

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
        let why = "Node names must be specified as <node name>.<datacenter> with -wan";
        return Err(Failure::text(why));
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
        None => own_name(client, wan)
            .await
            .map_err(|error| Failure::text(format!("Unable to look up agent info: {error}")))?,
    };
    let known = coordinates(client, wan).await;
    let known =
        known.map_err(|error| Failure::text(format!("Error getting coordinates: {error}")))?;
    let find = |name: &str| {
        let found = known
            .iter()
            .find(|(known, _)| known.eq_ignore_ascii_case(name))
            .map(|(_, coord)| coord);
        found.ok_or_else(|| Failure::text(format!("Could not find a coordinate for node {name:?}")))
    };
    let from = find(first)?;
    let to = find(&second)?;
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

/// None if the coordinates differ in their dimensions, or are too far apart for a number.
fn round_trip_ms(from: &Coordinate, to: &Coordinate) -> Option<f64> {
    round_trip_s(from, to)
        .map(|seconds| seconds * 1000.0)
        .filter(|ms| ms.is_finite())
}

async fn own_name(client: &Client, wan: bool) -> Result<String, Error> {
    let agent_config = client.agent().itself().await?.config;
    Ok(if wan {
        format!("{}.{}", agent_config.node_name, agent_config.datacenter)
    } else {
        agent_config.node_name
    })
}

/// The coordinates of nodes, or of servers as `name.datacenter`.
async fn coordinates(client: &Client, wan: bool) -> Result<Vec<(String, Coordinate)>, Error> {
    let named = |entry: CoordinateEntry, suffix: &str| {
        entry
            .coord
            .map(|coordinate| (format!("{}{suffix}", entry.node), coordinate))
    };
    if !wan {
        let nodes = client.coordinate().nodes().await?;
        return Ok(nodes
            .into_iter()
            .filter_map(|entry| named(entry, ""))
            .collect());
    }
    let mut servers = Vec::new();
    for of in client.coordinate().datacenters().await? {
        let suffix = format!(".{}", of.datacenter);
        servers.extend(
            of.coordinates
                .into_iter()
                .filter_map(|entry| named(entry, &suffix)),
        );
    }
    Ok(servers)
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
