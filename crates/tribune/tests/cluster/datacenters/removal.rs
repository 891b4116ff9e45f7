//! What a server remembers of other datacenters across a restart.

use std::os::unix::fs::MetadataExt as _;

use super::plain::PlainSites;
use super::*;
use crate::stop;

#[test]
fn a_server_that_was_down_learns_that_a_datacenter_was_removed() {
    let (sites, east) = PlainSites::start();
    let west_command = sites.west("west-1");
    let north_command = sites.west("north-1").arg("-datacenter=north");
    let west = west_command.start().unwrap();
    let north = north_command.start().unwrap();
    let listed = |agent: &Agent, expected: &[&str]| {
        let names = || {
            let text = agent.get("/v1/catalog/datacenters")?;
            Ok(serde_json::from_str::<std::collections::BTreeSet<String>>(
                &text,
            )?)
        };
        let expected = expected.iter().map(ToString::to_string).collect();
        wait_until_equal("the datacenters", &expected, names).unwrap();
    };
    let known = sites.folder.path().join("north-1/known-wan-servers.json");
    let knows_west = || Ok(std::fs::read_to_string(&known).is_ok_and(|text| text.contains("west")));
    wait_until_equal("the file", &true, knows_west).unwrap();
    listed(&east, &["east", "north", "west"]);
    for agent in [north, west, east] {
        agent.process.kill();
    }

    // Alone, it lists what it knew, and has no reason to write that again.
    let inode = known.metadata().unwrap().ino();
    let north = north_command.start().unwrap();
    listed(&north, &["east", "north", "west"]);
    stop(north);
    assert_eq!(known.metadata().unwrap().ino(), inode);

    let east = sites.east_command.start().unwrap();
    sites
        .command(&east, "operator remove-datacenter", "west")
        .unwrap();
    await_text(
        east.http,
        "",
        "/v1/agent/members?wan=1",
        r#""removed":"west""#,
    );
    stop(east);
    let east = sites.east_command.start().unwrap();
    let north = north_command.start().unwrap();
    listed(&north, &["east", "north"]);

    let _west = west_command.start().unwrap();
    for agent in [&east, &north] {
        listed(agent, &["east", "north", "west"]);
    }
    let is_named = || {
        Ok(east
            .get("/v1/agent/members?wan=1")?
            .contains(r#""removed""#))
    };
    wait_until_equal("the tag", &false, is_named).unwrap();
}
