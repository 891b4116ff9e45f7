//! The lists that an agent keeps in its data directory.

use std::collections::BTreeMap;

use tribune_gossip_driver::known_agents::{read_list, write};

#[test]
fn a_list_that_cannot_be_encoded_leaves_the_stored_list_intact() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path();
    write(data_dir, "list.json", &["dc2"]).unwrap();

    // JSON cannot represent a map whose keys are tuples.
    let unencodable = BTreeMap::from([((1, 2), 3)]);
    assert!(write(data_dir, "list.json", &[unencodable]).is_err());
    assert_eq!(read_list::<String>(data_dir, "list.json").unwrap(), ["dc2"]);
}
