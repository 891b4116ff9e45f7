//! Snapshot files of the test's servers, in memory.

use tribune_replica::{RestoredState, *};
use tribune_state::codec::DataFormat;

/// A snapshot file.
#[derive(Clone)]
pub struct Snapshot {
    pub index: u64,
    pub term: u64,
    pub members: Members,
    pub records: Vec<u8>,
}

impl Snapshot {
    pub fn of(replica: &Replica, term: u64) -> Snapshot {
        let view = replica.view();
        let members = replica.members().clone();
        let index = view.at().0;
        Snapshot {
            index,
            term,
            members,
            records: records(view),
        }
    }

    pub fn load(&self) -> RestoredState {
        let mut restore = tribune_state::Restore::default();
        restore.load(&self.records).expect("a snapshot");
        let term = self.term;
        let members = self.members.clone();
        let store = restore.finish().expect("a complete snapshot");
        let snapshot_bytes = self.records.len() as u64;
        let format = DataFormat::Two;
        RestoredState {
            store,
            term,
            members,
            snapshot_bytes,
            format,
        }
    }
}

pub fn records(view: &tribune_state::View) -> Vec<u8> {
    let mut records = Vec::new();
    view.records().for_each(|record| record.put(&mut records));
    records
}
