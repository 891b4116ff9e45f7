//! Saves the copy of the catalog, and reads it again as a restarted front door does.

use std::os::unix::fs::PermissionsExt as _;

use serde_json::json;
use tokio::sync::watch;
use tribune_routes::settings::TagSettings;

use super::*;

const LISTENER: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 80);

/// A backend that shows the ports of its instances.
#[derive(Default)]
struct Backend(watch::Sender<Vec<i64>>);

impl InstanceSink for Backend {
    fn missing_nodes(&self, _: &[CheckServiceNode]) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn set_rows(&self, rows: Vec<CheckServiceNode>, _: &BTreeSet<String>) -> bool {
        let ports = rows.iter().map(|row| row.service.port);
        self.0.send_replace(ports.collect());
        true
    }

    fn hide(&self) -> bool {
        self.set_rows(Vec::new(), &BTreeSet::new())
    }
}

fn instance(port: i64) -> CheckServiceNode {
    let row = json!({
        "Node": { "Node": "App1", "Address": "10.0.0.1" },
        "Service": { "ID": "web1", "Service": "web", "Port": port, "Tags": ["urlprefix-/"] },
        "Checks": [{ "CheckID": "alive", "ServiceID": "web1", "Status": "critical" }],
    });
    serde_json::from_slice(row.to_string().as_bytes()).unwrap()
}

fn selection() -> TagSelection {
    TagSelection::new("", &TagSettings::default())
}

fn record_web(saved: &SavedCatalog) {
    let services = vec![("web".to_owned(), vec![SharedRow::new(instance(80))])];
    saved.replace_tagged(selection(), "dc1", Origins::default(), services);
}

/// Stops the front door that has `saved`, and returns the copy that its successor finds.
async fn restart(saved: &SavedCatalog, data_dir: &Path) -> SavedCatalog {
    saved.close();
    saved.clone().keep_writing().await;
    SavedCatalog::open(data_dir, LISTENER).await
}

#[tokio::test]
async fn tagged_instances_come_back_unchanged_but_only_for_the_same_settings() {
    let dir = tempfile::tempdir().unwrap();
    let saved = SavedCatalog::open(dir.path(), LISTENER).await;
    record_web(&saved);
    let saved = restart(&saved, dir.path()).await;

    let other_datacenter = TagSelection::new("west", &TagSettings::default());
    assert_eq!(saved.restore_tagged(&other_datacenter), None);
    assert!(!saved.is_in_use());
    let expected = vec![SharedRow::new(instance(80))];
    assert_eq!(saved.restore_tagged(&selection()), Some(expected));
    assert_eq!(saved.datacenter_name().unwrap(), "dc1");
    assert!(saved.is_in_use());
    record_web(&saved);
    assert!(!saved.is_in_use());
}

#[tokio::test]
async fn the_file_is_private_and_is_not_written_again_without_a_change() {
    use std::os::unix::fs::MetadataExt as _;

    let dir = tempfile::tempdir().unwrap();
    let path = SavedFile::path_for(dir.path(), LISTENER);
    let mut saved = SavedCatalog::open(dir.path(), LISTENER).await;
    let mut inodes = BTreeSet::new();
    for _ in 0..2 {
        record_web(&saved);
        saved = restart(&saved, dir.path()).await;
        let metadata = path.metadata().unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
        inodes.insert(metadata.ino());
    }
    assert_eq!(inodes.len(), 1);
}

#[tokio::test]
async fn a_refusal_deletes_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let saved = SavedCatalog::open(dir.path(), LISTENER).await;
    record_web(&saved);
    let saved = restart(&saved, dir.path()).await;
    saved.forget_tagged();
    restart(&saved, dir.path()).await;
    assert!(!SavedFile::path_for(dir.path(), LISTENER).exists());
}

#[tokio::test]
async fn a_damaged_file_is_ignored_and_then_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = SavedFile::path_for(dir.path(), LISTENER);
    let saved = SavedCatalog::open(dir.path(), LISTENER).await;
    record_web(&saved);
    restart(&saved, dir.path()).await;
    let json = std::fs::read_to_string(&path).unwrap();

    let newer = json.replace(r#""version":1"#, r#""version":2"#);
    for damaged in ["", json.split_at(json.len() / 2).0, &newer] {
        std::fs::write(&path, damaged).unwrap();
        let saved = SavedCatalog::open(dir.path(), LISTENER).await;
        assert_eq!(saved.restore_tagged(&selection()), None);
        record_web(&saved);
        restart(&saved, dir.path()).await;
        assert_eq!(std::fs::read_to_string(&path).unwrap(), json);
    }
}

#[tokio::test]
async fn a_query_gets_its_saved_instances_only_while_the_agent_is_silent() {
    let dir = tempfile::tempdir().unwrap();
    let source = Source::default();
    let first_run = SavedCatalog::open(dir.path(), LISTENER).await;
    let first_backend = Backend::default();
    let first_sink = first_run.recording_sink(&source, &first_backend);
    first_sink.set_rows(vec![instance(80)], &BTreeSet::new());
    restart(&first_run, dir.path()).await;

    let stays_silent: fn(&RecordingSink<'_>) = |_| {};
    let answers: fn(&RecordingSink<'_>) = |sink| {
        sink.set_rows(vec![instance(81)], &BTreeSet::new());
    };
    let refuses: fn(&RecordingSink<'_>) = |sink| _ = sink.hide();
    for (agent, expected) in [(stays_silent, &[80][..]), (answers, &[81]), (refuses, &[])] {
        let saved = SavedCatalog::open(dir.path(), LISTENER).await;
        let backend = Backend::default();
        let sink = saved.recording_sink(&source, &backend);
        agent(&sink);
        tokio::time::pause();
        sink.restore_if_unanswered().await;
        tokio::time::resume();
        assert_eq!(*backend.0.borrow(), expected);
        assert_eq!(saved.is_in_use(), expected == [80]);
    }
}

#[tokio::test]
async fn changes_after_the_signal_to_stop_are_not_saved_even_if_the_disk_is_slow() {
    let dir = tempfile::tempdir().unwrap();
    let saved = SavedCatalog::open(dir.path(), LISTENER).await;
    let backend = Backend::default();
    let sink = saved.recording_sink(&Source::default(), &backend);
    sink.set_rows(vec![instance(80)], &BTreeSet::new());
    record_web(&saved);
    saved.close();
    saved.update_tagged(vec![("web".to_owned(), Vec::new())]);
    drop(sink);

    let saved = restart(&saved, dir.path()).await;
    assert_eq!(saved.restore_tagged(&selection()).unwrap().len(), 1);
    assert_eq!(saved.state().unclaimed.len(), 1);
}
