"""`migrate plan -rehearse-with`, with Consul 1.8.7 and with scripts that stand in for it."""

import select
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import missing_call
import pytest

from harness import DEADLINE_SECONDS, Process, Sandbox, eventually, tribune_binary
from migration import OVERVIEW

PROBE_COUNT = 13
CANNOT_SET_UP = 1
MUST_CHANGE = 2


class Rehearsal:
    """Runs the command with a temporary directory of its own, and watches what it leaves there."""

    def __init__(self, sandbox: Sandbox, temp_dir: Path) -> None:
        self.sandbox = sandbox
        self.temp_dir = temp_dir
        self.env = {"TMPDIR": str(temp_dir)}
        self.listeners: set[str] = set()

    def start(self, program: str) -> Process:
        _, *arguments = OVERVIEW.block("rehearse").replace("/usr/bin/consul", program).split()
        return self.sandbox.start("rehearsal", tribune_binary(), *arguments, env=self.env)

    def finish(self, program: str, expected_status: int) -> str:
        process = self.start(program)

        def has_ended() -> bool:
            self.listeners |= set(self._current_listeners())
            return not process.is_running()

        eventually(has_ended, "the rehearsal to end", timeout=3 * DEADLINE_SECONDS)
        assert process.stop() == expected_status, process.log()
        assert not list(self.temp_dir.iterdir())
        return process.log()

    def stand_in(self, script: str) -> str:
        """Returns the relative path of a program that runs `script`, and then Consul."""
        content = f'#!/bin/sh\n{script}\nexec consul "$@"\n'
        self.sandbox.write("stand-in", content).chmod(0o755)
        return "./stand-in"

    def processes(self) -> list[str]:
        """Returns the command lines of the processes that have inherited the directory."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if bytes(self.temp_dir) in (process / "environ").read_bytes():
                    found.append((process / "cmdline").read_text().replace("\0", " "))
        return found

    def _current_listeners(self) -> list[str]:
        lines = self.sandbox.run("ss", "-Hltn").stdout.splitlines()
        return [line.split()[3] for line in lines]


@pytest.fixture
def rehearsal(sandbox: Sandbox, tmp_path: Path) -> Iterator[Rehearsal]:
    """After each test, checks that no process or file is left."""
    rehearsal = Rehearsal(sandbox, tmp_path)
    yield rehearsal
    eventually(lambda: not rehearsal.processes(), "all processes to end")
    assert not list(tmp_path.iterdir())
    assert not (sandbox.directory / "tribune-migration").exists()


def test_consul_passes_in_isolation(rehearsal: Rehearsal) -> None:
    with socket.create_server(("127.0.0.1", 0)) as users_agent:
        rehearsal.env |= {
            "CONSUL_HTTP_ADDR": f"127.0.0.1:{users_agent.getsockname()[1]}",
            "CONSUL_HTTP_SSL": "true",
            "CONSUL_HTTP_TOKEN_FILE": "missing",
        }
        output = rehearsal.finish("consul", 0)
        assert select.select([users_agent], [], [], 0)[0] == []
    hosts = {address.rpartition(":")[0] for address in rehearsal.listeners}
    assert hosts == {"127.0.0.1"}, rehearsal.listeners
    assert output.count("\n  works ") == PROBE_COUNT, output
    assert output.endswith("The rehearsal with Consul 1.8.7 has passed.\n")


def test_a_call_that_tribune_lacks_is_named(rehearsal: Rehearsal) -> None:
    caller = f"'{sys.executable}' '{missing_call.__file__}' server.json"
    program = rehearsal.stand_in(f'case "$*" in *client.json) {caller} & esac')
    output = rehearsal.finish(program, MUST_CHANGE)
    assert f"these calls of the client agent:\n  {missing_call.METHOD} (RPC)\n" in output
    assert output.endswith("The rehearsal with Consul 1.8.7 has failed.\n")


def test_a_request_that_fails_only_after_the_move_is_named(rehearsal: Rehearsal) -> None:
    program = rehearsal.stand_in('case "$*" in *frontend-after) echo no certificate; exit 1; esac')
    output = rehearsal.finish(program, MUST_CHANGE)
    assert "FAILS     a connection through two sidecars: " in output
    assert "no certificate" in output


@pytest.mark.parametrize(
    ("program", "message"),
    [
        ("echo", '"echo" is not Consul'),
        ("./missing", "Cannot run `./missing version`"),
        ("", "needs the path of Consul"),
    ],
)
def test_another_program_is_refused(rehearsal: Rehearsal, program: str, message: str) -> None:
    assert message in rehearsal.finish(program, CANNOT_SET_UP)


def test_tribune_under_the_name_consul_is_refused(rehearsal: Rehearsal) -> None:
    (rehearsal.sandbox.directory / "consul").symlink_to(tribune_binary())
    assert "not Consul" in rehearsal.finish("./consul", CANNOT_SET_UP)


def test_a_consul_that_does_not_start_is_quoted(rehearsal: Rehearsal) -> None:
    program = rehearsal.stand_in('[ "$1" = agent ] && set -- "$@" -hcl=unheard_of=1')
    output = rehearsal.finish(program, CANNOT_SET_UP)
    assert "Consul's server has exited" in output
    assert "unheard_of" in output


@pytest.mark.parametrize("running", ["client.json", "tribune agent -config-file=server.json"])
def test_a_killed_rehearsal_leaves_nothing(rehearsal: Rehearsal, running: str) -> None:
    # This wrapper stays Consul's parent, so killing only the direct children would not be enough.
    process = rehearsal.start(rehearsal.stand_in('consul "$@"; exit'))
    process.wait_until(lambda: any(running in line for line in rehearsal.processes()), running)
    assert process.stop(signal.SIGKILL) == -signal.SIGKILL
