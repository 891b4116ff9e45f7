"""Both programs share a gossip pool: servers that arrive or return, events, and new keys."""

import json
import re
import uuid

import pytest
from fleet import Fleet, leader, new_gossip_key, running_fleet
from node import Node, Program

from harness import ApiError, Sandbox, eventually
from migration import Migration


@pytest.mark.parametrize("serves_consul_agents", [False, True])
def test_servers_that_join_consul_do_no_harm(sandbox: Sandbox, serves_consul_agents: bool) -> None:
    with running_fleet(sandbox, Program.CONSUL, servers=1, clients=1, is_secure=False) as fleet:
        (consul,), (client,) = fleet.servers, fleet.clients
        settings = {
            "serve_consul_agents": serves_consul_agents,
            "gossip_label": "",
            "retry_join": [consul.host],
        }
        newcomers = fleet.new_servers(Program.TRIBUNE, "newcomer", 3, settings)
        for server in newcomers:
            server.start()
        eventually(lambda: len(client.live_members()) == 5, "the servers to join")

        for server in newcomers:
            server.wait_for_http()
            wait_for_status_to_name(server, consul)
            with pytest.raises(ApiError, match="No cluster leader"):
                server.api.put("/v1/kv/split", b"")
        assert client.api.put("/v1/kv/whole", b"")
        assert client.offered_servers() == {consul.name}
        assert [row["Node"] for row in client.api.get("/v1/catalog/service/consul")] == [
            consul.name
        ]
        assert len(consul.api.get("/v1/operator/raft/configuration")["Servers"]) == 1
        # The agent logs each server that it learns of, so this covers every moment.
        additions = re.findall(r"(?:adding|updating) server: .*", client.process.log())
        assert additions
        assert all(consul.name in line for line in additions), additions


@pytest.fixture(scope="module")
def client_count() -> int:
    return 2


@pytest.fixture(scope="module")
def old_voters(migration: Migration) -> list[Node]:
    """Moves the fleet, and returns Consul's last two voters. It has removed the spare one."""
    output = migration.move()
    return [node for node in migration.consul_servers if f"spare server {node.name}" not in output]


@pytest.fixture(scope="module")
def fleet(migration: Migration, old_voters: list[Node]) -> Fleet:
    """The fleet after its move."""
    return migration.fleet


@pytest.mark.parametrize("program", Program)
def test_an_event_reaches_all_agents(fleet: Fleet, program: Program) -> None:
    nodes, name = [*fleet.servers, *fleet.clients], str(uuid.uuid4())
    sender = next(node for node in nodes if node.program is program)
    sender.run("event", f"-name={name}", "payload")
    for node in nodes:
        wait_for_event(node, name)


def test_the_gossip_key_changes_on_all_agents(fleet: Fleet) -> None:
    # Consul 1.8.7's client agents refuse these commands, so both programs ask a server.
    server, other_key = fleet.servers[0], new_gossip_key()
    server.process.wait_for(len(fleet.servers), lambda: live_wan_count(server), "the WAN pool")
    for program, old_key, key in [
        (Program.CONSUL, fleet.gossip_key, other_key),
        (Program.TRIBUNE, other_key, fleet.gossip_key),
    ]:
        for flag in (f"-install={key}", f"-use={key}", f"-remove={old_key}"):
            fleet.sandbox.run(program.path, "keyring", flag, env=server.env)
        (lan,) = [ring for ring in server.api.get("/v1/operator/keyring") if not ring["WAN"]]
        assert lan["Keys"] == {key: len(fleet.servers) + len(fleet.clients)}
        for client in fleet.clients:
            assert json.loads((client.data_dir / "serf/local.keyring").read_text()) == [key]


def test_one_old_server_that_returns_is_named(fleet: Fleet, old_voters: list[Node]) -> None:
    tribune = leader(fleet.servers)
    start_without_fence(old_voters[0])
    wait_for_status_to_name(tribune, old_voters[0])
    assert tribune.api.put("/v1/kv/one-returned", b"")
    for client in fleet.clients:
        wait_for_key(client, "one-returned")


def test_two_old_servers_that_return_stop_all_writes(fleet: Fleet, old_voters: list[Node]) -> None:
    tribune = leader(fleet.servers)
    start_without_fence(old_voters[1])
    leader(old_voters)
    for server in fleet.servers:
        wait_for_status_to_name(server, old_voters[1])
        with pytest.raises(ApiError, match="No cluster leader"):
            server.api.put("/v1/kv/two-returned", b"")
        with pytest.raises(ApiError, match="may have newer data"):
            server.api.get("/v1/kv/one-returned")
        assert server.api.get("/v1/kv/one-returned?stale")

    for server in old_voters:
        server.process.stop()
    eventually(lambda: tribune.api.put("/v1/kv/both-stopped", b""), "Tribune to serve again")
    for client in fleet.clients:
        wait_for_key(client, "both-stopped")


def start_without_fence(server: Node) -> None:
    """Plays an operator who deletes the fence, against its advice."""
    (server.data_dir / "raft/peers.json").unlink()
    server.start()


def live_wan_count(server: Node) -> int:
    return sum(member["Status"] == 1 for member in server.api.get("/v1/agent/members?wan=1"))


def wait_for_event(node: Node, name: str) -> None:
    events = eventually(lambda: node.api.get(f"/v1/event/list?name={name}"), f"an event at {node}")
    assert [event["Payload"] for event in events] == ["cGF5bG9hZA=="]


def wait_for_key(node: Node, key: str) -> None:
    eventually(lambda: node.api.get(f"/v1/kv/{key}"), f"{node} to read {key}")


def wait_for_status_to_name(tribune: Node, consul_server: Node) -> None:
    def names_it() -> bool:
        output = tribune.run("status", check=False).stdout
        assert consul_server.name in output, output
        return True

    eventually(names_it, f"`tribune status` to name {consul_server}")
