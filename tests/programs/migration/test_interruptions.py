"""`migrate run` and `migrate back` are killed at each step, and then continued or undone."""

import http.client
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from node import Node
from probes import Writer

from harness import eventually
from migration import EMPTY_SERVERS, PAGE, Migration

RUN_STEPS = [
    "Checking",
    "Fencing",
    "Stopping the spare",
    "Waiting until",
    "Stopping the last",
    "Saving",
    "Restoring",
    "Stopping the leader",
    "Switching",
]
BACK_STEPS = [
    "Checking",
    "Rehearsing",
    "Pausing",
    "Saving",
    "Restoring",
    "Withdrawing",
    "Joining",
    "Cleaning",
]


class Witness:
    """Writes through a client agent all the time, and to every server after each interruption."""

    def __init__(self, migration: Migration) -> None:
        self._migration = migration
        self._client = migration.fleet.clients[0]
        self._writer = Writer(self._client, migration.fleet.token)
        self._acknowledged: set[str] = set()
        migration.fleet.sandbox.enter_context(self._writer)

    def verify_one_cluster_at_most(self) -> None:
        servers = [*self._migration.consul_servers, *self._migration.tribune_servers]
        servers = [server for server in servers if not self._is_apart(server)]
        with ThreadPoolExecutor(len(servers)) as threads:
            answers = list(threads.map(self._accepts_write, servers))
        writable = [node for node, accepts in zip(servers, answers, strict=True) if accepts]
        assert len({node.program for node in writable}) <= 1, f"{writable} accept writes"

    def verify_nothing_is_lost(self) -> None:
        self._writer.verify()
        stored = self._client.api.get("/v1/kv/?keys&consistent")
        assert self._acknowledged <= set(stored)

    def _accepts_write(self, node: Node) -> bool:
        key = f"probe/{node.name}/{uuid.uuid4()}"
        # A server without a leader holds a request for seven seconds before it refuses it.
        with closing(http.client.HTTPConnection(node.host, 8500, timeout=1.5)) as connection:
            try:
                connection.request("PUT", f"/v1/kv/{key}", b"", {"X-Consul-Token": node.api.token})
                is_accepted = connection.getresponse().status == 200
            except OSError:
                return False
        if is_accepted:
            self._acknowledged.add(key)
        return is_accepted

    def _is_apart(self, node: Node) -> bool:
        """Until they join the pool, the new servers of the way back are not part of the fleet."""
        if node.data_dir.name == "data" or not node.is_running():
            return False
        return self._client.name not in eventually(node.live_members, f"the members of {node}")


@pytest.fixture(scope="module")
def witness(migration: Migration) -> Witness:
    witness = Witness(migration)
    witness.verify_nothing_is_lost()
    return witness


@pytest.mark.parametrize("step", ["Fencing", "Waiting until", "Saving", "Stopping the leader"])
def test_a_killed_move_can_be_undone(migration: Migration, witness: Witness, step: str) -> None:
    migration.kill_at(PAGE.block("run"), step)
    witness.verify_one_cluster_at_most()
    migration.undo_move()
    witness.verify_one_cluster_at_most()
    witness.verify_nothing_is_lost()


def test_a_move_continues_after_a_kill_at_each_step(migration: Migration, witness: Witness) -> None:
    kill_at_each(migration, witness, PAGE.block("run"), RUN_STEPS)
    migration.move()
    witness.verify_nothing_is_lost()


@pytest.mark.parametrize("step", ["Saving", "Withdrawing"])
def test_a_killed_way_back_can_be_undone(migration: Migration, witness: Witness, step: str) -> None:
    migration.start_empty_consul_servers()
    # The join follows the withdrawal within milliseconds, and would rule out an undo.
    with migration.firewall("ipproto", "tcp", "dport", "8301"):
        migration.kill_at(EMPTY_SERVERS.block("back"), step)
    witness.verify_one_cluster_at_most()
    migration.undo_way_back()
    witness.verify_one_cluster_at_most()
    witness.verify_nothing_is_lost()


def test_the_way_back_continues_after_each_kill(migration: Migration, witness: Witness) -> None:
    migration.start_empty_consul_servers()
    kill_at_each(migration, witness, EMPTY_SERVERS.block("back"), BACK_STEPS)
    migration.go_back()
    witness.verify_nothing_is_lost()


def kill_at_each(migration: Migration, witness: Witness, script: str, steps: list[str]) -> None:
    output = ""
    for step in steps:
        # On a busy machine, the last kill may have come during this step or after it.
        if f"\n{step}" not in output:
            output = migration.kill_at(script, step)
            witness.verify_one_cluster_at_most()
