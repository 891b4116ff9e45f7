"""Moves a fleet in place with the commands of the user guide, under a stand-in for systemd."""

import os
import signal
import socketserver
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from fleet import Fleet, wait_for_write, wait_until_ready_to_move
from node import Node, Program

from harness import DEADLINE_SECONDS, Process, eventually, free_port, tribune_binary
from manual import Page

PAGE = Page("migration/in-place.md")


class Unit:
    """One program on one server. While it is enabled, it is restarted as soon as it exits."""

    def __init__(self, node: Node, program: Program, process: Process | None) -> None:
        self.node = node
        self.program = program
        self.process = process
        self.is_enabled = process is not None
        self.flags: list[str] = []
        self.property = ""

    def is_running(self) -> bool:
        return self.process is not None and self.process.is_running()

    def start(self) -> None:
        if self.process is None:
            command = self.node.command(self.program)
            name = f"{self.node.name}-{self.program.value}"
            self.process = self.node.sandbox.start(name, *command, *self.flags)
        elif not self.process.is_running():
            self.process.start()

    def stop(self) -> None:
        if self.process is not None:
            self.process.stop()
        self.process = None


class InPlace:
    """Plays the operator, and the supervisor of each server."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.units: dict[tuple[str, Program], Unit] = {}
        for server in fleet.servers:
            self.units[server.host, Program.CONSUL] = Unit(server, Program.CONSUL, server.process)
            self.units[server.host, Program.TRIBUNE] = Unit(server, Program.TRIBUNE, None)
        self._switched_off: set[str] = set()
        self._lock = threading.Lock()
        self._has_ended = threading.Event()
        self._install_programs()

    def unit(self, server: Node, program: Program) -> Unit:
        return self.units[server.host, program]

    def command(self, action: str, flags: str = "") -> str:
        """Returns the guide's `plan` or `run` for the size of this cluster."""
        size = "one" if len(self.fleet.servers) == 1 else "all"
        return f"{PAGE.block(f'{action}-{size}').rstrip()} {flags}"

    def move(self, flags: str = "") -> str:
        self.wait_for_consul()
        output = self.finish(self.command("run", flags))
        self.expect(Program.TRIBUNE)
        return output

    def go_back(self) -> str:
        output = self.finish(PAGE.block("back"))
        self.expect(Program.CONSUL)
        return output

    def expect(self, program: Program) -> None:
        """Checks that exactly this program is enabled on every server, and accepts writes."""
        for unit in self.units.values():
            assert unit.is_enabled == (unit.program is program), f"{unit.program} on {unit.node}"
        for server in self.fleet.servers:
            process = self.unit(server, program).process
            assert process is not None
            server.program, server.process = program, process
        for server in self.fleet.servers:
            wait_for_write(server)

    def wait_for_consul(self) -> None:
        wait_until_ready_to_move(self.fleet.servers)

    def finish(self, script: str, expected_status: int = 0) -> str:
        """Runs commands of the guide, and returns their output."""
        process = self.start(script)
        eventually(lambda: not process.is_running(), script, timeout=3 * DEADLINE_SECONDS)
        assert process.stop() == expected_status, f"{script}:\n{process.log()}"
        return process.log()

    def start(self, script: str) -> Process:
        sandbox = self.fleet.sandbox
        env = {**self.fleet.servers[0].env, "PATH": f"{sandbox.directory}/bin:{os.environ['PATH']}"}
        return sandbox.start("migrate", "sh", "-ec", script, env=env)

    def start_until(self, script: str, step: str) -> Process:
        """Starts a command, and returns as soon as it announces `step`."""
        process = self.start(script)
        deadline = time.monotonic() + 3 * DEADLINE_SECONDS
        # Some steps take only milliseconds, so `eventually` would come too late.
        while process.is_running() and process.last_value(step) is None:
            assert time.monotonic() < deadline, f"{step!r} is not in:\n{process.log()}"
            time.sleep(0.002)
        assert process.last_value(step) is not None, f"{step!r} is not in:\n{process.log()}"
        return process

    def kill_at(self, script: str, step: str) -> None:
        process = self.start_until(script, step)
        process.stop(signal.SIGKILL)
        eventually(lambda: not _has_processes(process.pid), "the command's processes to end")

    def signal_shell(self, server: Node, signal_number: int) -> None:
        """Signals the processes that the command runs on this server's machine."""
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                is_shell = b"migrate\0machine" in (process / "cmdline").read_bytes()
                variables = (process / "environ").read_bytes().split(b"\0")
                if is_shell and f"ADDRESS={server.host}".encode() in variables:
                    os.kill(int(process.name), signal_number)

    @contextmanager
    def without_machine(self, server: Node) -> Iterator[None]:
        """Switches a server's machine off. Afterwards, it starts its enabled units again."""
        marker = self.fleet.sandbox.write(f"down-{server.host}", "")
        with self._lock:
            self._switched_off.add(server.host)
            self.signal_shell(server, signal.SIGKILL)
            for program in Program:
                process = self.unit(server, program).process
                if process is not None:
                    process.kill()
        try:
            yield
        finally:
            marker.unlink()
            self._switched_off.remove(server.host)

    def control(self, host: str, words: list[str]) -> str | None:
        """Carries out a command of `systemctl` or `supervisorctl`, and returns its output."""
        with self._lock:
            match words:
                case ["show", *_, name]:
                    return f"LoadState=loaded {self.units[host, Program(name)].property}"
                case ["reset-failed", "consul" | "tribune"]:
                    pass
                case ["enable", "--now", "--no-block", name] | ["start", name]:
                    unit = self.units[host, Program(name)]
                    unit.is_enabled = True
                    unit.start()
                case ["disable", "--now", name] | ["stop", name]:
                    unit = self.units[host, Program(name)]
                    unit.is_enabled = False
                    unit.stop()
                case _:
                    return None
        return ""

    def _restart_exited(self) -> None:
        while not self._has_ended.wait(0.1):
            with self._lock:
                for unit in self.units.values():
                    if unit.is_enabled and unit.node.host not in self._switched_off:
                        unit.start()

    def _stop_supervising(self) -> None:
        with self._lock:
            self._has_ended.set()
            for unit in self.units.values():
                unit.is_enabled = False
                if unit.process is not None:
                    unit.process.kill()

    def _install_programs(self) -> None:
        sandbox = self.fleet.sandbox
        port = free_port()
        control = _CONTROL.format(port=port)
        scripts = {"systemctl": control, "supervisorctl": control, "ssh": _SSH, "sudo": _SUDO}
        for name, script in scripts.items():
            sandbox.write(f"bin/{name}", script).chmod(0o755)
        (sandbox.directory / "bin/tribune").symlink_to(tribune_binary())
        server = sandbox.enter_context(_ControlServer(port, self))
        threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
        sandbox.callback(server.shutdown)
        threading.Thread(target=self._restart_exited, daemon=True).start()
        sandbox.callback(self._stop_supervising)


def _has_processes(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    return True


class _ControlServer(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, port: int, supervisor: InPlace) -> None:
        super().__init__(("127.0.0.1", port), _ControlRequest)
        self.supervisor = supervisor


class _ControlRequest(socketserver.StreamRequestHandler):
    server: _ControlServer

    def handle(self) -> None:
        host, *words = self.rfile.readline().decode().split()
        output = self.server.supervisor.control(host, words)
        if output is not None:
            self.wfile.write(f"{output}\n".encode())


# All servers share this machine, so `$ADDRESS` tells the supervisor which one is meant.
_CONTROL = """#!/bin/bash
exec 3<>/dev/tcp/127.0.0.1/{port} && echo "$ADDRESS $*" >&3 && read -r a b <&3 &&
  echo "$a" && echo "$b"
"""
_SSH = """#!/bin/sh
echo "Welcome to $1"
# The test can make a machine unreachable.
if [ -e "down-$1" ]; then echo "no route to host" >&2 && exit 255; fi
shift
exec "$@"
"""
_SUDO = """#!/bin/sh
exec "$@"
"""
