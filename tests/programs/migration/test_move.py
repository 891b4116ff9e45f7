"""A fleet under load moves to Tribune's servers and back, and then replaces its agents.

Each test continues where the last one ended, and prints how long writes paused. Set
MIGRATION_CLIENTS and MIGRATION_KEYS for a smaller fleet.
"""

import os
from collections.abc import Iterator
from dataclasses import replace

import pytest
from fleet import Fleet, leader, running_fleet
from node import Node, Program
from workload import SERVICES, Workload, store_keys

from harness import Load, Sandbox, eventually
from migration import Migration

CLIENT_COUNT = int(os.environ.get("MIGRATION_CLIENTS", "10"))
KEY_COUNT = int(os.environ.get("MIGRATION_KEYS", "100000"))


@pytest.fixture(scope="module")
def fleet(sandbox: Sandbox) -> Iterator[Fleet]:
    with running_fleet(sandbox, Program.CONSUL, servers=3, clients=CLIENT_COUNT) as fleet:
        store_keys(fleet, KEY_COUNT)
        yield fleet


@pytest.fixture(scope="module")
def running_workload(fleet: Fleet) -> Workload:
    return Workload(fleet)


@pytest.fixture
def workload(running_workload: Workload, capsys: pytest.CaptureFixture[str]) -> Iterator[Workload]:
    """Shows the measurements also if the test passes."""
    yield running_workload
    output = capsys.readouterr().out
    with capsys.disabled():
        print(output, end="")


@pytest.fixture(scope="module")
def migration(fleet: Fleet) -> Migration:
    return Migration(fleet)


def test_the_checks_pass_on_an_undisturbed_consul_fleet(fleet: Fleet, workload: Workload) -> None:
    with workload.during("the control"):
        workload.writers[0].wait_for_calls(50)
    verify_data(fleet, workload)


def test_waiting_servers_stay_out_of_use(migration: Migration, workload: Workload) -> None:
    with workload.during("the plan and the start of the new servers"):
        migration.start_tribune_servers()
    for client in migration.fleet.clients:
        assert client.offered_servers() == names(migration.consul_servers)
    assert len(leader(migration.consul_servers).api.get("/v1/status/peers")) == 3


def test_the_move_loses_nothing(migration: Migration, workload: Workload) -> None:
    with workload.during("the move"):
        migration.move()
    verify_data(migration.fleet, workload)


def test_agents_survive_the_loss_of_the_leader(fleet: Fleet, workload: Workload) -> None:
    lost = leader(fleet.servers)
    with workload.during("the loss of the leader"):
        lost.kill()
        leader(fleet.servers)
        for client in fleet.clients:
            wait_until_connected(client)
    with workload.during("its return"):
        lost.start()
        wait_until_connected(lost)


def test_the_way_back_loses_nothing(migration: Migration, workload: Workload) -> None:
    with workload.during("the start of empty Consul servers"):
        migration.start_empty_consul_servers()
    # An agent that restarts with its old `retry_join` does this.
    path = f"/v1/agent/join/{migration.consul_servers[0].host}"
    joins = Load(lambda: migration.fleet.clients[-1].api.put(path), workers=1, pause_seconds=0.2)
    with workload.during("the way back"), joins:
        migration.go_back()
    verify_data(migration.fleet, workload)


def test_the_fleet_can_move_again(migration: Migration, workload: Workload) -> None:
    with workload.during("the second move"):
        migration.move()
    verify_data(migration.fleet, workload)


def test_agents_are_replaced_one_by_one(migration: Migration, workload: Workload) -> None:
    first, *others = migration.fleet.clients
    with workload.during("the replacement of all agents but one"):
        for client in others:
            replace_agent(client)
    workload.mesh.verify_control_plane()
    assert migration.remaining_consul_agents() == {first.name}

    # `consul lock` and Vault give up their locks as soon as their own agent refuses a connection.
    replace_agent(first)
    for probe in (*workload.writers, *workload.lookups, workload.mesh):
        probe.verify()
    assert migration.remaining_consul_agents() == set()


def replace_agent(node: Node) -> None:
    """The node must keep its id, its services and a session that depends on its checks."""
    checks = ["serfHealth", *(f"service:{service}" for service in SERVICES)]
    session = node.api.put("/v1/session/create", {"Checks": checks})["ID"]
    before = identity(node)
    node.kill()
    node.program = Program.TRIBUNE
    node.start()
    node.wait_for_http()
    wait_until_connected(node)
    assert identity(node) == before

    # The catalog gets this service only after the agent has compared all others with it.
    node.api.register("replaced", 80)
    path = f"/v1/catalog/node/{node.name}"
    eventually(lambda: "replaced" in node.api.get(path)["Services"], f"{node} to synchronize")
    assert node.api.get(f"/v1/session/info/{session}?consistent"), f"{node} has lost its session"


def identity(node: Node) -> tuple[str, set[str], set[str]]:
    node_id = node.api.get("/v1/agent/self")["Config"]["NodeID"]
    return node_id, set(node.api.get("/v1/agent/services")), set(node.api.get("/v1/agent/checks"))


def verify_data(fleet: Fleet, workload: Workload) -> None:
    api = fleet.clients[0].api
    assert len(api.get("/v1/kv/bulk/?keys")) == KEY_COUNT
    assert replace(api, token="").status("/v1/kv/bulk/0") == 403
    workload.mesh.verify_control_plane()
    expected = names(fleet.servers)
    for client in fleet.clients:
        client.process.wait_for(expected, client.offered_servers, f"the servers of {client}")
        wait_until_connected(client)


def wait_until_connected(node: Node) -> None:
    eventually(lambda: node.api.put(f"/v1/kv/reached/{node.name}", b""), f"a write through {node}")


def names(nodes: list[Node]) -> set[str]:
    return {node.name for node in nodes}
