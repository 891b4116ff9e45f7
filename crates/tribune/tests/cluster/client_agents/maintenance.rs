//! The commands that start and end maintenance and drains on another node.

use tribune_testkit::wait_until_equal;

use super::Clients;
use crate::commands::output;

#[test]
fn maintenance_and_drains_are_changed_from_another_node() {
    let clients = Clients::start(1);
    let server = &clients.cluster.agents[0];
    let client = &clients.agents[0];
    output(client, "services register -name=web -id=web1").expect("a registration");
    wait_until_equal("the instance", &true, || {
        Ok(server.get("/v1/catalog/service/web")?.contains("web1"))
    })
    .expect("in time");
    let run = |line: &str| output(server, line).expect(line);
    let local_checks = || client.get("/v1/agent/checks").expect("the checks");

    assert_eq!(
        run("maint -enable -node=client1 -reason=kernel"),
        "Node maintenance is now enabled on \"client1\"\n"
    );
    assert_eq!(
        run("maint -enable -node=client1 -service=web1 -reason=release"),
        "Service maintenance is now enabled for \"web1\" on \"client1\"\n"
    );
    let listed = "Node:\n  Name:   client1\n  Reason: kernel\n\n\
                  Service:\n  ID:     web1\n  Reason: release\n\n";
    assert_eq!(run("maint -node=client1"), listed);
    assert_eq!(output(client, "maint").as_deref(), Some(listed));
    run("maint -disable -node=client1");
    run("maint -disable -node=client1 -service=web1");
    assert!(!local_checks().contains("_maintenance"));

    run("services drain -node=client1 web1");
    assert!(local_checks().contains("_service_drain:web1"));
    run("services undrain -node=client1 web1");
    assert!(!local_checks().contains("_service_drain"));

    for mistake in [
        "maint -enable -node=",
        "maint -enable -node=unknown",
        "maint -node=unknown",
        "maint -enable -node=client1 -service=unknown",
        "maint -enable -node=client1 web1",
        "services drain web1",
    ] {
        assert_eq!(output(server, mistake), None, "{mistake}");
    }
    assert_eq!(run("maint"), "", "the server's own node is not affected");
}
