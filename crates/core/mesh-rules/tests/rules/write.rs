//! The limit on the total size of the entries.

use serde_json::json;
use tribune_mesh_model::entry::Entry;
use tribune_mesh_model::{EntryRow, EntryTables, kind};
use tribune_mesh_rules::write::{ENTRIES_BYTES_MAX, EntryWrite, WriteError, plan};
use tribune_state::{Permissions, Secret};

use crate::entries::write;

#[test]
fn entries_beyond_the_total_size_can_only_shrink() {
    let defaults = |name: &str, bytes| {
        let meta = json!({ "a": "a".repeat(bytes) });
        json!({ "Kind": "service-defaults", "Name": name, "Meta": meta })
    };
    let mut entries = EntryTables::default();
    let row = Entry::decode(&defaults("large", 0)).unwrap().to_row();
    write(&mut entries, &defaults("small", 9)).unwrap();
    entries.put(EntryRow {
        json: Secret::new(" ".repeat(ENTRIES_BYTES_MAX)),
        ..row
    });
    for (name, bytes) in [("small", 10), ("new", 1)] {
        assert_eq!(
            write(&mut entries, &defaults(name, bytes)),
            Err(WriteError::TooManyBytes)
        );
    }
    write(&mut entries, &defaults("small", 8)).unwrap();
    let delete = EntryWrite::Delete {
        kind: kind::DEFAULTS.into(),
        name: "small".into(),
        cas: None,
    };
    assert!(plan(&entries, &Permissions::All, "dc1", &delete).is_ok());
    write(&mut entries, &defaults("large", 1)).unwrap();
    write(&mut entries, &defaults("new", 1)).unwrap();
}
