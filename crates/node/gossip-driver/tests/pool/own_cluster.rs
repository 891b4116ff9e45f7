//! The file in which an agent remembers its cluster.

use std::fs;

use tribune_gossip_driver::own_cluster::{self, RememberedCluster};
use tribune_replica::cluster_identity::ClusterId;

#[test]
fn an_agent_remembers_the_cluster_to_which_it_returns() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path();
    let file = data_dir.join(own_cluster::FILE);
    let [one, other] = [1, 2].map(uuid::Uuid::from_u128);
    let id: ClusterId = format!("{one} 3").parse().unwrap();
    for earlier in [None, other.to_string().parse().ok()] {
        let cluster = RememberedCluster {
            id,
            earlier,
            size: 2,
        };
        own_cluster::write(data_dir, &cluster).unwrap();
        assert_eq!(own_cluster::read(data_dir).unwrap(), Some(cluster));
        assert_eq!(
            fs::read_to_string(&file).unwrap().parse(),
            Ok(id),
            "for an earlier version"
        );
    }
    fs::write(&file, "none").unwrap();
    assert_eq!(own_cluster::read(data_dir).unwrap(), None);
}
