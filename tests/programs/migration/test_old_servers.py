"""After a move to new machines, a fleet under load goes back to its old, fenced servers.

Each test continues where the last one ended.
"""

import pytest
from workload import Workload

from migration import PAGE, Migration

BACK = PAGE.block("to-old-servers").rstrip()


@pytest.fixture(scope="module")
def client_count() -> int:
    return 2


@pytest.fixture(scope="module")
def workload(migration: Migration) -> Workload:
    return Workload(migration.fleet)


def test_a_killed_rollback_can_be_undone(migration: Migration, workload: Workload) -> None:
    with workload.during("the move"):
        migration.move()
    with workload.during("a rollback that is undone"):
        migration.kill_at(BACK, "Copying its data")
        migration.finish(f"{BACK} -undo")
    for server in migration.consul_servers:
        assert (server.data_dir / "raft/peers.json").exists()
        assert not server.is_running()


def test_the_rollback_leaves_nothing_behind(migration: Migration, workload: Workload) -> None:
    servers = migration.consul_servers
    files = [sorted(server.config_dir.iterdir()) for server in servers]
    with workload.during("the rollback"):
        migration.go_back_to_old_servers()
    workload.mesh.verify_control_plane()

    assert [sorted(server.config_dir.iterdir()) for server in servers] == files
    names = {server.name for server in servers}
    for client in migration.fleet.clients:
        client.process.wait_for(names, client.offered_servers, f"the servers of {client}")
    api = migration.fleet.clients[0].api
    assert {row["Node"] for row in api.get("/v1/catalog/service/consul")} == names
    assert {row["Port"] for row in api.get("/v1/agent/members")} == {8301}
    assert len(api.get("/v1/status/peers")) == len(servers)
    assert "PRIVATE KEY" not in str(api.get("/v1/connect/ca/configuration"))


def test_the_fleet_can_move_again(migration: Migration, workload: Workload) -> None:
    with workload.during("the second move"):
        migration.move()
