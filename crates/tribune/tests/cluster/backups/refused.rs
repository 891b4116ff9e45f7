//! The HTTP status of a restore whose archive is at fault.

use tribune_testkit::AgentCommand;

use crate::kv::assert_has;
use crate::program_path;

#[test]
fn an_unusable_archive_is_a_bad_request_except_at_the_endpoint_of_consul() {
    let agent = AgentCommand::dev(program_path()).start().unwrap();
    let send = |method: &str, path: &str, body: &[u8]| {
        agent.connect().unwrap().send(method, path, body).unwrap()
    };
    send("PUT", "/v1/kv/a", b"1").good().unwrap();
    let archive = send("GET", "/v1/snapshot", b"").body;

    let truncated = &archive[..archive.len() / 2];
    for damaged in [b"not a snapshot", truncated] {
        for (path, status) in [
            ("/v1/snapshot/keys?prefix=a", 400),
            ("/v1/snapshot/acl", 400),
            ("/v1/dry-run/snapshot", 400),
            ("/v1/snapshot", 500),
            ("/v1/snapshot?standby", 422),
        ] {
            let answer = send("PUT", path, damaged);
            assert_eq!(answer.status, status, "{path}: {}", answer.text());
        }
    }

    for (path, reason) in [
        ("/v1/snapshot/keys", "prefix is missing"),
        ("/v1/snapshot/keys?prefix=b", "no key in the snapshot"),
        ("/v1/dry-run/snapshot?prefix=b", "no key in the snapshot"),
        ("/v1/snapshot/acl", "has no tokens"),
        ("/v1/dry-run/snapshot?only=acl", "has no tokens"),
    ] {
        let answer = send("PUT", path, &archive);
        assert_eq!(answer.status, 400, "{path}: {}", answer.text());
        assert_has(&answer.text(), reason);
    }
}
