"""Old servers cannot come back, a move that fails cleans up, and two moves keep apart.

Each test that uses `migration` continues where the last one ended.
"""

import json
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from fleet import leader, running_fleet
from node import Node, Program
from probes import Writer

from harness import Sandbox, eventually, is_listening
from migration import PAGE, Migration

STOP = 'ssh "$ADDRESS" systemctl disable --now consul'
STUCK = "Stuck"
START = 'ssh "$ADDRESS" systemctl enable --now consul'


@contextmanager
def ready_to_move(sandbox: Sandbox) -> Iterator[Migration]:
    with running_fleet(sandbox, Program.CONSUL, servers=3, clients=1, is_secure=False) as fleet:
        migration = Migration(fleet)
        migration.start_tribune_servers()
        yield migration


@pytest.fixture(scope="module")
def migration(sandbox: Sandbox) -> Iterator[Migration]:
    with ready_to_move(sandbox) as migration:
        yield migration


def run(flags: str = "") -> str:
    return f"{PAGE.block('run').rstrip()} {flags}"


def fence(server: Node) -> Path:
    return server.data_dir / "raft" / "peers.json"


def fenced(migration: Migration) -> list[Node]:
    return [server for server in migration.consul_servers if fence(server).exists()]


def listening(migration: Migration) -> list[Node]:
    """A server that is stopped closes its Raft port at once, but takes a while to exit."""
    return [server for server in migration.consul_servers if is_listening(8300, server.host)]


def stop_all_but_leader(migration: Migration) -> str:
    """Returns a flag with which the move prints `STUCK` instead of stopping Consul's leader."""
    name = leader(migration.consul_servers).name
    return f"-stop-command='if [ $NAME = {name} ]; then echo {STUCK}; else {STOP}; fi'"


def verify_consul_serves(migration: Migration) -> None:
    assert all(server.is_running() for server in migration.consul_servers)
    assert fenced(migration) == []
    migration.wait_for_consul()


@contextmanager
def small_disk(migration: Migration, size: str) -> Iterator[Path]:
    sandbox = migration.fleet.sandbox
    path = sandbox.directory / f"disk-{size}"
    path.mkdir()
    sandbox.run("mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "none", path)
    try:
        yield path
    finally:
        sandbox.run("umount", "--lazy", path)


def test_a_server_that_cannot_be_fenced_stops_the_move(migration: Migration) -> None:
    output = migration.refusal(run("-shell-command='[ $NAME != server-2 ] && sh'"))
    assert "Cannot fence server-2" in output
    assert "-shell-command" in output
    verify_consul_serves(migration)


def test_a_move_that_cannot_place_its_last_fence_removes_the_others(migration: Migration) -> None:
    recovery = fence(migration.consul_servers[-1])
    recovery.write_text("[]")
    assert "Cannot fence server-3" in migration.refusal(run())
    assert recovery.read_text() == "[]"
    recovery.unlink()
    verify_consul_serves(migration)


def test_a_disk_without_room_for_the_snapshot_stops_the_move(migration: Migration) -> None:
    with small_disk(migration, "512k") as disk:
        assert "Make room" in migration.refusal(run(f"-dir={disk} -force"))
    verify_consul_serves(migration)


def test_an_undo_works_on_a_full_disk(migration: Migration) -> None:
    with small_disk(migration, "200m") as disk:
        stuck = run(f"-dir={disk} -timeout=5s {stop_all_but_leader(migration)}")
        output = migration.refusal(stuck)
        assert "add -undo" in output
        assert fenced(migration) == migration.consul_servers
        # Deleting the snapshot must not make room either.
        os.link(disk / "consul.snap", disk / "kept")
        with suppress(OSError), (disk / "filler").open("wb", buffering=0) as filler:
            while True:
                filler.write(bytes(1 << 20))
        assert shutil.disk_usage(disk).free == 0
        migration.finish(f"{PAGE.block('undo').rstrip()} -dir={disk}")
    verify_consul_serves(migration)


def test_a_move_that_fails_in_the_gap_is_undone(migration: Migration) -> None:
    flags = f"-timeout=15s {stop_all_but_leader(migration)} -start-command='{START}'"
    output = migration.refusal(run(flags))
    assert STUCK in output
    assert "The move has failed, and was undone" in output
    verify_consul_serves(migration)


def test_a_journal_without_fences_can_be_undone(migration: Migration) -> None:
    migration.kill_at(run(), "Waiting until")
    forget_fences(migration)
    migration.undo_move()
    verify_consul_serves(migration)


def forget_fences(migration: Migration) -> None:
    """Leaves the state of an earlier version, which fenced no server."""
    path = migration.fleet.sandbox.directory / "tribune-migration" / "run.journal"
    journal = json.loads(path.read_text())
    for field in ("Fences", "IsSnapshotFenced", "AreFencesVerified"):
        del journal[field]
    path.write_text(json.dumps(journal))
    for server in migration.consul_servers:
        fence(server).unlink()


def test_a_snapshot_is_not_trusted_once_a_fence_was_missing(migration: Migration) -> None:
    last = leader(migration.consul_servers)
    migration.kill_at(run(stop_all_but_leader(migration)), STUCK)
    last.kill()
    fence(last).unlink()
    # The first run puts the fence back, which must not convince the second.
    for _ in range(2):
        assert "-trust-snapshot" in migration.refusal(run())
    migration.undo_move()


def test_a_second_operator_is_told_of_the_first(migration: Migration) -> None:
    last = leader(migration.consul_servers)
    stuck = run(stop_all_but_leader(migration))
    for step in ("Waiting until", STUCK):
        migration.kill_at(stuck, step)
        notes = [fence(server).read_text() for server in migration.consul_servers]
        running = listening(migration)
        for flags in ("", "-force", f"-undo -start-command='{START}'"):
            output = migration.refusal(run(f"-dir=second {flags}"))
            assert "Another move has fenced" in output
            assert "start" not in output.lower()
        assert notes == [fence(server).read_text() for server in migration.consul_servers]
        assert running == listening(migration)
    last.kill()


def test_a_fenced_move_continues_without_trust(migration: Migration) -> None:
    assert "Consul's servers are fenced" in migration.move()


def test_old_servers_do_not_start_after_the_move(migration: Migration) -> None:
    with Writer(migration.fleet.clients[0], "") as writer:
        for server in migration.consul_servers:
            server.start()
        servers = migration.consul_servers
        eventually(lambda: not any(server.is_running() for server in servers), "them to exit")
        assert all("peers.json" in server.process.log_tail() for server in servers)
        writer.verify()


def supervise(server: Node) -> None:
    """Restarts the server under a loop that starts it again as soon as it exits."""
    server.kill()
    pid_file = server.data_dir.with_name("pid")
    loop = 'while :; do consul agent -config-dir="$1" & echo $! >"$2"; wait; done'
    command = ("sh", "-c", loop, "sh", server.config_dir, pid_file)
    server.process = server.sandbox.start(f"{server.name}-supervised", *command)


def test_a_supervisor_cannot_bring_the_old_servers_back(sandbox: Sandbox) -> None:
    with ready_to_move(sandbox) as migration:
        servers = migration.consul_servers
        for server in servers:
            supervise(server)
        migration.wait_for_consul()
        pid_file = f"{migration.fleet.sandbox.directory}/$ADDRESS/pid"
        with Writer(migration.fleet.clients[0], "") as writer:
            writer.wait_for_success()
            output = migration.move(f"-stop-command='kill $(cat {pid_file})'")
            assert "Discarding" not in output
            eventually(
                lambda: all(server.process.log().count("parse peers") > 3 for server in servers),
                "each server to be refused several times",
            )
            writer.verify()
        assert "The move is complete" in migration.move()


def test_a_forced_move_says_which_servers_are_not_fenced(sandbox: Sandbox) -> None:
    with ready_to_move(sandbox) as migration:
        output = migration.move("-force -shell-command='[ $NAME != server-2 ] && sh'")
        assert "not fenced: server-2." in output.splitlines()[-1]
        assert [server.name for server in fenced(migration)] == ["server-1", "server-3"]


def test_a_journal_without_fences_can_be_continued(sandbox: Sandbox) -> None:
    with ready_to_move(sandbox) as migration:
        migration.kill_at(run(), "Waiting until")
        forget_fences(migration)
        assert "not fenced: server-1, server-2, server-3." in migration.move().splitlines()[-1]
