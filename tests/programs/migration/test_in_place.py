"""One, three and five servers move in place and back, under load.

The tests of one size continue where the last one ended, and print how long writes paused. Set
MIGRATION_KEYS for another amount of data.
"""

import hashlib
import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from fleet import running_fleet
from in_place import PAGE, InPlace
from node import Node, Program
from workload import Workload, store_keys

from harness import Sandbox, eventually

KEY_COUNT = int(os.environ.get("MIGRATION_KEYS", "10000"))


@pytest.fixture(scope="module", params=[1, 3, 5])
def operator(sandbox: Sandbox, request: pytest.FixtureRequest) -> Iterator[InPlace]:
    with running_fleet(sandbox, Program.CONSUL, servers=request.param, clients=2) as fleet:
        store_keys(fleet, KEY_COUNT)
        yield InPlace(fleet)


@pytest.fixture(scope="module")
def running_workload(operator: InPlace) -> Workload:
    return Workload(operator.fleet)


@pytest.fixture
def workload(running_workload: Workload, capsys: pytest.CaptureFixture[str]) -> Iterator[Workload]:
    """Shows the measurements also if the test passes."""
    yield running_workload
    output = capsys.readouterr().out
    with capsys.disabled():
        print(output, end="")


def test_the_plan_leaves_nothing_behind(operator: InPlace, workload: Workload) -> None:
    operator.wait_for_consul()
    before = [top_level(server) for server in operator.fleet.servers]
    with workload.during("the plan"):
        output = operator.finish(operator.command("plan"))
    assert "This datacenter can move" in output
    assert [top_level(server) for server in operator.fleet.servers] == before


def test_the_move_keeps_what_is_on_the_servers(operator: InPlace, workload: Workload) -> None:
    servers = operator.fleet.servers
    sessions = [hold_lock_with_own_check(server) for server in servers]
    before = [identity(server) for server in servers]
    with workload.during(f"the move of {len(servers)} in place"):
        operator.move()
    verify_data(operator, workload)

    assert [identity(server) for server in servers] == before
    for server, session in zip(servers, sessions, strict=True):
        wait_for_sync(server, "after-move")
        assert server.api.get(f"/v1/kv/own/{server.name}")[0]["Session"] == session
        assert top_level(server) >= {"tribune", "raft"}
        assert "tribune-migrate" not in top_level(server)


def test_consul_cannot_start_even_while_tribune_is_down(
    operator: InPlace, workload: Workload
) -> None:
    server = operator.fleet.servers[-1]
    snapshots = digest(server.data_dir / "raft/snapshots")
    operator.control(server.host, ["stop", "tribune"])
    started = server.sandbox.run("consul", "agent", f"-config-dir={server.config_dir}", check=False)
    assert started.returncode == 1 and "peers.json" in started.stdout + started.stderr
    assert digest(server.data_dir / "raft/snapshots") == snapshots
    operator.control(server.host, ["start", "tribune"])
    operator.expect(Program.TRIBUNE)


def test_the_rollback_lists_its_losses_and_keeps_the_rest(
    operator: InPlace, workload: Workload
) -> None:
    servers = operator.fleet.servers
    output = operator.finish(PAGE.block("dry-run"))
    assert f"service after-move on {servers[0].name}" in output
    operator.expect(Program.TRIBUNE)

    with workload.during(f"the rollback of {len(servers)} in place"):
        operator.go_back()
    verify_data(operator, workload)
    for server in servers:
        assert not {"tribune", "tribune-migrate"} & top_level(server)
        assert not (server.data_dir / "raft/peers.json").exists()
        assert "own" in server.api.get("/v1/agent/services")
    assert "PRIVATE KEY" not in str(servers[0].api.get("/v1/connect/ca/configuration"))


def test_the_fleet_can_move_again(operator: InPlace, workload: Workload) -> None:
    with workload.during(f"the second move of {len(operator.fleet.servers)}"):
        operator.move()
    verify_data(operator, workload)


def hold_lock_with_own_check(server: Node) -> str:
    """Registers a service on a server, and takes a lock that depends on the service's check."""
    server.api.register("own", 80, Address="", Check={"TTL": "1h"})
    server.api.set_check("service:own", "passing")
    checks = {"Checks": ["serfHealth", "service:own"]}
    session = eventually(lambda: server.api.put("/v1/session/create", checks), "a session")["ID"]
    assert server.api.put(f"/v1/kv/own/{server.name}?acquire={session}", b"")
    return str(session)


def wait_for_sync(node: Node, service: str) -> None:
    """The catalog gets this service only after the agent has compared all others with it."""
    node.api.register(service, 80)
    path = f"/v1/catalog/node/{node.name}"
    eventually(lambda: service in node.api.get(path)["Services"], f"{node} to synchronize")


def identity(node: Node) -> tuple[str, set[str], set[str]]:
    node_id = node.api.get("/v1/agent/self")["Config"]["NodeID"]
    return node_id, set(node.api.get("/v1/agent/services")), set(node.api.get("/v1/agent/checks"))


def verify_data(operator: InPlace, workload: Workload) -> None:
    fleet = operator.fleet
    api = fleet.clients[0].api
    assert len(api.get("/v1/kv/bulk/?keys")) == KEY_COUNT
    assert replace(api, token="").status("/v1/kv/bulk/0") == 403
    workload.mesh.verify_control_plane()
    names = {server.name for server in fleet.servers}
    for client in fleet.clients:
        client.process.wait_for(names, client.offered_servers, f"the servers of {client}")
    passing = api.get("/v1/health/service/consul?passing")
    assert {row["Node"]["Node"] for row in passing} == names


def top_level(server: Node) -> set[str]:
    return {path.name for path in server.data_dir.iterdir()}


def digest(directory: Path) -> dict[Path, str]:
    files = [path for path in directory.rglob("*") if path.is_file()]
    return {path: hashlib.sha256(path.read_bytes()).hexdigest() for path in files}
