"""A move in place, and its rollback, lose no write when they are killed or a step fails."""

import shutil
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
    "Stopping Consul",
    "Restoring the data",
]
ROLLBACK_STEPS = ["Rehearsing the restore", "Pausing Tribune", "Copying its", "Stopping Tribune"]
BACK = PAGE.block("back").rstrip()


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
    operator.wait_until_healthy()
    yield
    operator.expect(Program.CONSUL)
    writer.wait_for_success()
    writer.verify()
    for server in operator.fleet.servers:
        for name in ("tribune", "tribune-migrate", "raft/peers.json"):
            assert not (server.data_dir / name).exists(), f"{name} is left on {server}"


@pytest.mark.parametrize("step", MOVE_STEPS)
def test_a_killed_move_can_be_undone(operator: InPlace, step: str) -> None:
    operator.kill_at(operator.command("run"), step)
    operator.finish(PAGE.block("undo"))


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


def test_the_last_steps_can_only_be_continued(operator: InPlace) -> None:
    operator.kill_at(operator.command("run"), "Switching the agents")
    assert "may have accepted writes" in operator.finish(PAGE.block("undo"), expected_status=1)
    operator.finish(operator.command("run"))
    operator.expect(Program.TRIBUNE)

    operator.kill_at(BACK, "Starting Consul's servers")
    refusal = operator.finish("tribune migrate back -in-place -undo", expected_status=1)
    assert "may have accepted writes" in refusal
    operator.go_back()


def test_a_killed_rollback_can_be_undone(operator: InPlace, writer: Writer) -> None:
    operator.finish(PAGE.block("other-supervisor"))
    for step in ROLLBACK_STEPS[1:]:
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
