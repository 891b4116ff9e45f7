//! Backups of a cluster: through a client agent, with a server away, and by several leaders.

use tribune_testkit::{AgentCommand, wait_until, wait_until_equal};

use crate::commands::output;
use crate::servers::Cluster;
use crate::{program_path, start, temp_dir};

#[test]
fn a_restore_reaches_waiting_queries_and_a_server_that_was_away() {
    let mut cluster = Cluster::start("");
    let data = cluster.data.path().join("c");
    let file = cluster.data.path().join("backup.snap");
    let client = start(&AgentCommand::client(
        program_path(),
        "c",
        &data,
        &cluster.commands,
    ));
    // Rows that are longer than a part, and more than fit into memory.
    for key in 0..8 {
        client
            .put(
                &format!("/v1/kv/long/{key}"),
                &key.to_string().repeat(400_000),
            )
            .unwrap();
    }
    let saved = client.get("/v1/kv/?recurse").unwrap();
    output(&client, &format!("snapshot save {}", file.display())).expect("it is saved");

    client.put("/v1/kv/long/3", "changed").unwrap();
    client.put("/v1/kv/new", "1").unwrap();
    client
        .put("/v1/agent/service/register", r#"{"Name": "later"}"#)
        .unwrap();
    cluster.agents.remove(2).process.kill();
    let index = client
        .connect()
        .unwrap()
        .send("GET", "/v1/kv/new", b"")
        .unwrap()
        .index();
    let mut waiting = client.connect().unwrap();
    let path = format!("/v1/kv/long/3?raw&index={index}");
    let waiting = std::thread::spawn(move || waiting.send("GET", &path, b"").unwrap());
    output(&client, &format!("snapshot restore {}", file.display())).expect("it is restored");
    let woken = waiting.join().unwrap();
    assert!(woken.index() > index && woken.body.len() == 400_000);
    let is_back = || Ok(client.get("/v1/catalog/services")?.contains("later"));
    wait_until_equal("the service of an agent that runs", &true, is_back).unwrap();

    cluster.agents.push(cluster.commands[2].spawn().unwrap());
    cluster.restart(0);
    for agent in &cluster.agents {
        let is_equal = || Ok(agent.get("/v1/kv/?recurse&stale")? == saved);
        wait_until_equal("the saved keys", &true, is_equal).unwrap();
    }
}

#[test]
fn the_next_leader_goes_on_with_backups_and_keeps_their_number() {
    let folder = temp_dir();
    let other = folder
        .path()
        .join("tribune-00000000-20200101T000000Z-1.snap");
    std::fs::write(&other, "of another cluster").unwrap();
    let config = format!(
        "backup {{ directory = {:?} interval = \"1s\" keep = 2 }}",
        folder.path()
    );
    let mut cluster = Cluster::start(&config);
    let files = || {
        let paths = std::fs::read_dir(&folder)
            .unwrap()
            .map(|entry| entry.unwrap().path());
        paths.filter(|path| *path != other).collect::<Vec<_>>()
    };
    wait_until_equal("two backups", &2, || Ok(files().len())).unwrap();
    cluster.agents.remove(cluster.leader(&[0])).process.kill();
    let first = files();
    let replaced = wait_until("two later backups", || {
        let now = files();
        anyhow::ensure!(
            now.len() == 2 && now.iter().all(|file| !first.contains(file)),
            "{now:?}"
        );
        Ok(())
    });
    replaced.unwrap();
    assert!(other.exists());
}
