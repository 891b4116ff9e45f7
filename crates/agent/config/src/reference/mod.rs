//! Generates `docs/reference/configuration.md`.
//!
//! `entries` collects the keys that have an effect, from the rows of `keys_and_defaults` and from
//! `blocks`. `topics` orders them, and `page` writes the Markdown. `parsers` makes sure that
//! `blocks` agrees with the code that reads those blocks.

mod blocks;
mod entries;
mod page;
mod parsers;
mod topics;

use tribune_testkit::reference::{assert_anchors_are_unique, assert_up_to_date};

use crate::environment::testing::Sandbox;
use crate::keys_and_defaults::{find, is_block, rows};
use crate::{GossipPool, parse_agent_args, validate};

#[test]
fn the_page_is_up_to_date() {
    assert_up_to_date("configuration.md", &page::generate());
}

#[test]
fn every_key_is_described_in_one_to_three_sentences() {
    let of_rows = rows().map(|row| (row.key, row.doc));
    let block_keys = blocks::groups().iter().chain(blocks::inner_keys());
    for (key, doc) in of_rows.chain(block_keys.map(|entry| (entry.key, entry.doc))) {
        assert!(doc.ends_with('.'), "{key} needs a full sentence");
        assert!(doc.split(". ").count() <= 3, "{key} has too many sentences");
    }
}

#[test]
fn every_group_contains_keys() {
    for group in blocks::groups() {
        assert!(is_block(group.key), "{}", group.key);
    }
}

#[test]
fn every_heading_has_its_own_anchor() {
    assert_anchors_are_unique(&page::generate());
}

#[test]
fn the_default_port_of_each_gossip_pool_is_that_of_its_key() {
    for (pool, key) in [
        (GossipPool::Lan, "ports.serf_lan"),
        (GossipPool::Wan, "ports.serf_wan"),
    ] {
        let row = find(key).unwrap();
        assert_eq!(pool.default_port().to_string(), row.default, "{key}");
    }
}

#[test]
fn the_example_is_valid() {
    let (_, rest) = page::INTRODUCTION.split_once("```hcl\n").unwrap();
    let (example, _) = rest.split_once("```").unwrap();
    let args = parse_agent_args(&["-config-file=agent.hcl".to_owned()]).unwrap();
    let loaded = validate(&args, &Sandbox::new(&[("agent.hcl", example)])).unwrap();
    assert_eq!(loaded.warnings, Vec::<String>::new());
}
