//! Data directories with missing files, or of another server: the agent does not start, reports
//! what is missing, and accepts a flag to start without it. Also a start that is interrupted.

use std::path::Path;
use std::process::Stdio;

use tempfile::TempDir;
use tribune_testkit::Agent;
use tribune_testkit::http::Answer;

use crate::support::cases::in_parallel;
use crate::{is_good, program, server, start, stop, temp_dir};

/// A directory of a server that was stopped or killed.
fn used(is_killed: bool) -> TempDir {
    let dir = temp_dir();
    let agent = start(&server(dir.path()).config("raft_snapshot_threshold = 100"));
    let mut client = agent.connect().expect("a connection");
    for n in 0..250 {
        let written = client.send("PUT", &format!("/v1/kv/k{n}"), b"v");
        assert!(is_good(&written), "{written:?}");
    }
    for n in 0..20 {
        let body = format!(r#"{{"Name":"service-{n}"}}"#);
        let registered = client.send("PUT", "/v1/agent/service/register", body.as_bytes());
        assert!(is_good(&registered), "{registered:?}");
    }
    if is_killed {
        agent.process.kill()
    } else {
        stop(agent)
    }
    dir
}

/// The error of an agent that does not start in a directory.
fn refusal(dir: &Path) -> String {
    let data = format!("-data-dir={}", dir.display());
    let words = [
        "agent",
        "-server",
        "-bootstrap-expect=1",
        "-bind=127.0.0.1",
        "-node=node1",
        &data,
    ];
    let said = program(&words)
        .stderr(Stdio::piped())
        .output()
        .expect("its end");
    assert_eq!(said.status.code(), Some(1));
    String::from_utf8_lossy(&said.stderr).into_owned()
}

fn get(agent: &Agent, path: &str) -> (u16, String) {
    let mut client = agent.connect().expect("a connection");
    let Answer { status, body, .. } = client.send("GET", path, b"").expect("an answer");
    (status, String::from_utf8_lossy(&body).into_owned())
}

#[test]
fn accept_missing_restores_the_identity_of_a_server_from_the_log() {
    in_parallel(&[false, true], |is_killed| {
        let dir = used(is_killed);
        let dir = dir.path();
        std::fs::remove_file(dir.join("identity.json")).expect("removed");
        let refused = refusal(dir);
        assert!(refused.contains("identity.json\" is missing"), "{refused}");
        let agent = start(&server(dir).arg("-accept-missing=identity.json"));
        assert_eq!(get(&agent, "/v1/kv/k1?raw"), (200, "v".to_owned()));
        let (_, services) = get(&agent, "/v1/catalog/services");
        assert!(services.contains("service-19"), "{services}");
        agent.process.kill();
        start(&server(dir));
    });
}

#[test]
fn a_server_reports_a_missing_log_or_missing_registrations() {
    in_parallel(&[false, true], |is_killed| {
        let dir = used(is_killed);
        let dir = dir.path();
        let aside = dir.with_extension("aside");
        for name in ["log", "registrations"] {
            std::fs::rename(dir.join(name), &aside).expect("moved");
            let refused = refusal(dir);
            let expected = format!("start once with -accept-missing={name}");
            assert!(refused.contains(&expected), "{refused}");
            let _ = std::fs::remove_dir(dir.join(name));
            std::fs::rename(&aside, dir.join(name)).expect("moved back");
        }
        for file in std::fs::read_dir(dir.join("log"))
            .expect("a folder")
            .flatten()
        {
            // The ballast alone is not a log.
            if file.file_name() != "ballast" {
                std::fs::remove_file(file.path()).expect("removed");
            }
        }
        let refused = refusal(dir);
        assert!(
            refused.contains("start once with -accept-missing=log"),
            "{refused}"
        );
        let agent = start(&server(dir).arg("-accept-missing=log"));
        assert_eq!(get(&agent, "/v1/kv/k1").0, 404);
        let (_, services) = get(&agent, "/v1/agent/services");
        assert!(services.contains("service-19"), "{services}");
    });
}

#[test]
fn a_truncated_file_of_registrations_is_noticed() {
    let dir = used(false);
    let dir = dir.path();
    let path = dir.join("registrations");
    let bytes = std::fs::read(&path).expect("read");
    std::fs::write(&path, &bytes[..bytes.len() / 2]).expect("written");
    let refused = refusal(dir);
    assert!(refused.contains("registrations\" is damaged"), "{refused}");
    std::fs::write(&path, bytes).expect("written");
    start(&server(dir));
}

#[test]
fn a_log_that_an_older_copy_has_overwritten_is_noticed() {
    let dir = used(false);
    let files = std::fs::read_dir(dir.path().join("log"))
        .unwrap()
        .map(|it| it.unwrap().path());
    let copy: Vec<_> = files
        .map(|path| (std::fs::read(&path).unwrap(), path))
        .collect();
    stop(start(&server(dir.path())));
    copy.into_iter()
        .for_each(|(bytes, path)| std::fs::write(path, bytes).unwrap());
    let error = server(dir.path()).start().unwrap_err().to_string();
    assert!(error.contains("older copy"), "{error}");
    let agent = start(&server(dir.path()).arg("-accept-missing=log"));
    assert_eq!(get(&agent, "/v1/kv/k249?raw").1, "v");
}
