"""A move in place, and its rollback, lose no write when they are killed or a step fails."""

import base64
import json
import os
import re
import shutil
import signal
from collections.abc import Iterator

import pytest
from fleet import running_fleet
from in_place import PAGE, InPlace
from node import Program
from probes import Writer

from harness import Sandbox, eventually

MOVE_STEPS = [
    "Fencing Consul's servers",
    "Starting Tribune",
    "Giving each server",
    "Stopping Consul",
    "Restoring the data",
]
ROLLBACK_STEPS = [
    "Checking the",
    "Rehearsing the",
    "Pausing Tribune",
    "Copying its",
    "Stopping Tribune",
]
BACK = PAGE.block("back").rstrip()
with_three_servers = pytest.mark.parametrize("operator", [3], indirect=True)


@pytest.fixture(scope="module", params=[1, 3])
def operator(sandbox: Sandbox, request: pytest.FixtureRequest) -> Iterator[InPlace]:
    with running_fleet(sandbox, Program.CONSUL, servers=request.param, clients=1) as fleet:
        yield InPlace(fleet)


@pytest.fixture(scope="module")
def writer(operator: InPlace) -> Iterator[Writer]:
    with Writer(operator.fleet.clients[0], operator.fleet.token) as writer:
        yield writer


@pytest.fixture(autouse=True)
def no_write_is_lost(operator: InPlace, writer: Writer) -> Iterator[None]:
    """Each test begins and ends with Consul."""
    operator.wait_for_consul()
    yield
    shutil.rmtree(operator.fleet.sandbox.directory / "tribune-migration")
    operator.expect(Program.CONSUL)
    writer.wait_for_success()
    writer.verify()
    for server in operator.fleet.servers:
        for name in ("tribune", "tribune-migrate", "raft/peers.json", "raft/rollback"):
            assert not os.path.lexists(server.data_dir / name), f"{name} is left on {server}"


@pytest.mark.parametrize("step", MOVE_STEPS)
def test_a_killed_move_can_be_undone(operator: InPlace, step: str) -> None:
    operator.kill_at(operator.command("run"), step)
    operator.finish(PAGE.block("undo"))
    # Without its own entry, a server would be taken for a renamed one in the next move.
    for server in operator.fleet.servers:
        members = (server.data_dir / "serf/local.snapshot").read_text().splitlines()
        assert f"not-alive: {server.name}" not in members


@pytest.mark.parametrize(
    ("move_step", "back_step"), list(zip(MOVE_STEPS, ROLLBACK_STEPS, strict=True)), ids=MOVE_STEPS
)
def test_killed_commands_can_be_continued(
    operator: InPlace, move_step: str, back_step: str
) -> None:
    operator.kill_at(operator.command("run"), move_step)
    operator.finish(operator.command("run"))
    operator.expect(Program.TRIBUNE)
    operator.kill_at(BACK, back_step)
    operator.go_back()


def test_the_last_steps_can_be_continued(operator: InPlace) -> None:
    operator.kill_at(operator.command("run"), "Switching the agents")
    operator.finish(operator.command("run"))
    operator.expect(Program.TRIBUNE)

    operator.kill_at(BACK, "Starting Consul's servers")
    refusal = operator.finish("tribune migrate back -in-place -undo", expected_status=1)
    assert "may have accepted writes" in refusal
    operator.go_back()


def test_a_killed_rollback_can_be_undone(operator: InPlace, writer: Writer) -> None:
    operator.finish(PAGE.block("other-supervisor"))
    for step in ROLLBACK_STEPS[2:]:
        operator.kill_at(BACK, step)
        operator.finish("tribune migrate back -in-place -undo")
        operator.expect(Program.TRIBUNE)
        writer.wait_for_success()
    operator.go_back()


def test_a_wrong_unit_is_noticed_while_consul_serves(operator: InPlace) -> None:
    server = operator.fleet.servers[-1]
    consul_pid = server.process.pid
    unit = operator.unit(server, Program.TRIBUNE)
    unit.flags = ["-client=127.0.0.1"]
    output = operator.finish(operator.command("run"), expected_status=1)
    unit.flags = []
    assert "other settings than Consul: client_addr" in output
    assert server.process.pid == consul_pid


def test_a_failure_in_the_pause_brings_consul_back(operator: InPlace) -> None:
    server = operator.fleet.servers[-1]
    run = operator.start_until(operator.command("run"), "Stopping Consul")
    operator.control(server.host, ["stop", "tribune"])
    eventually(lambda: not run.is_running(), "the move to fail")
    assert run.stop() == 1
    assert f"On {server.name}: Tribune has exited" in run.log()
    assert "Consul's servers serve the datacenter again" in run.log()


def test_a_second_operator_changes_nothing(operator: InPlace) -> None:
    operator.kill_at(operator.command("run"), "Starting Tribune")
    refusal = operator.finish(operator.command("run", "-force -dir=second"), expected_status=1)
    assert "another move has begun" in refusal
    operator.finish(operator.command("run", "-undo -dir=second"))
    assert all((server.data_dir / "raft/peers.json").exists() for server in operator.fleet.servers)

    operator.finish(operator.command("run"))
    operator.kill_at(BACK, "Copying its")
    refusal = operator.finish(f"{BACK} -dir=second", expected_status=1)
    assert "another move or rollback" in refusal
    operator.go_back()


def test_an_outdated_journal_cannot_undo_a_finished_move(operator: InPlace) -> None:
    directory = operator.fleet.sandbox.directory
    operator.kill_at(operator.command("run"), "Stopping Consul")
    shutil.copytree(directory / "tribune-migration", directory / "copy")
    operator.finish(operator.command("run"))
    refusal = operator.finish(operator.command("run", "-undo -dir=copy"), expected_status=1)
    assert "may have accepted writes" in refusal
    operator.go_back()


def test_an_outdated_journal_cannot_repeat_a_finished_rollback(operator: InPlace) -> None:
    directory = operator.fleet.sandbox.directory
    operator.move()
    operator.kill_at(BACK, "Copying its")
    shutil.copytree(directory / "tribune-migration", directory / "copy-of-rollback")
    operator.go_back()
    assert "has ended" in operator.finish(f"{BACK} -dir=copy-of-rollback")


def test_tribune_can_serve_again_without_the_journal_of_a_rollback(
    operator: InPlace, writer: Writer
) -> None:
    operator.move()
    directory = operator.fleet.sandbox.directory / "tribune-migration"
    operator.kill_at(BACK, "Stopping Tribune")
    for file in directory.iterdir():
        if file.name != "commands.json":
            file.unlink()
    for server in operator.fleet.servers:
        operator.control(server.host, ["stop", "tribune"])
        handover = server.data_dir / "tribune/handover.json"
        handover.write_text(json.dumps(json.loads(handover.read_text()) | {"phase": "moved"}))
        operator.control(server.host, ["start", "tribune"])
        (server.data_dir / "raft/rollback").unlink()
    eventually(lambda: operator.fleet.servers[0].api.get("/v1/status/leader"), "a leader")
    operator.finish("tribune operator mode -set=serving")
    writer.wait_for_success()
    operator.go_back()


@with_three_servers
def test_a_shell_that_goes_silent_does_not_prolong_the_pause(operator: InPlace) -> None:
    server = operator.fleet.servers[-1]
    run = operator.start_until(operator.command("run"), "Stopping Consul")
    operator.signal_shell(server, signal.SIGSTOP)
    eventually(lambda: not run.is_running(), "the move to fail")
    assert f"On {server.name}: the machine has stopped answering" in run.log()
    assert "Consul's servers serve the datacenter again" in run.log()
    operator.signal_shell(server, signal.SIGKILL)
    operator.finish(PAGE.block("undo"))


@with_three_servers
def test_servers_rejoin_through_client_agents_after_an_undo(operator: InPlace) -> None:
    """Servers that joined only each other would delete the client's node, and so its session."""
    (client,) = operator.fleet.clients
    session = client.api.put("/v1/session/create")["ID"]
    operator.kill_at(operator.command("run"), "Restoring the data")
    operator.finish(PAGE.block("undo"))
    operator.expect(Program.CONSUL)
    for server in operator.fleet.servers:
        last_start = server.process.log().rpartition("Starting Consul agent")[2]
        tried = re.findall(r"serf.lan: serf: Attempting re-join to .* node: (\S+):", last_start)
        assert tried == [client.name]
    assert client.api.get(f"/v1/session/info/{session}")


@with_three_servers
def test_two_of_three_servers_finish_a_move(operator: InPlace, writer: Writer) -> None:
    lost = operator.fleet.servers[-1]
    run = operator.start_until(operator.command("run"), "Switching the agents")
    with operator.without_machine(lost):
        eventually(lambda: not run.is_running(), "the move to end")
        assert run.stop() == 0, run.log()
        writer.wait_for_success()
    operator.expect(Program.TRIBUNE)
    operator.go_back()


@with_three_servers
def test_two_of_three_servers_undo_a_rollback(operator: InPlace, writer: Writer) -> None:
    lost = operator.fleet.servers[-1]
    operator.move()
    operator.kill_at(BACK, "Copying its")
    with operator.without_machine(lost):
        output = operator.finish(f"{BACK} -undo", expected_status=1)
        assert "Tribune's servers serve the datacenter" in output
        writer.wait_for_success()
    operator.finish(f"{BACK} -undo")
    operator.expect(Program.TRIBUNE)
    operator.go_back()


def test_a_value_that_consul_splits_into_several_entries_moves(operator: InPlace) -> None:
    api = operator.fleet.clients[0].api
    value = os.urandom(512 * 1024)
    api.put("/v1/kv/large", value)
    operator.move()
    operator.go_back()
    assert base64.b64decode(api.get("/v1/kv/large")[0]["Value"]) == value
