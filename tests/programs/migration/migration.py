"""Moves a fleet with the commands of the user guide."""

import itertools
import json
import os
import re
import shutil
import signal
import socketserver
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from fleet import Fleet, wait_until_healthy, wait_until_ready_to_move
from node import Node, Program

from harness import DEADLINE_SECONDS, Process, eventually, free_port, tribune_binary
from manual import Page

OVERVIEW = Page("migration/README.md")
PAGE = Page("migration/new-machines.md")
EMPTY_SERVERS = Page("migration/empty-servers.md")


class Migration:
    """Plays the operator. `fleet.servers` are the servers that serve after the last command."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.consul_servers = fleet.servers
        self.tribune_servers = [fleet.new_node(Program.TRIBUNE, f"t{n}") for n in (1, 2, 3)]
        self._sandbox = fleet.sandbox
        self._files = fleet.sandbox.directory / "tribune-migration"
        self._attempts = itertools.count(1)
        self._install_programs()

    def start_tribune_servers(self) -> None:
        """Runs `plan`, and starts the servers with the files that it writes."""
        self.wait_for_consul()
        self._plan()
        for server in self.tribune_servers:
            server.config_dir.mkdir(parents=True)
            shutil.copy(self._files / f"{server.name}.json", server.config_dir)
            server.configure("test.json", {"data_dir": str(server.data_dir)})
            server.start()
        api = self.tribune_servers[0].api
        eventually(lambda: len(api.get("/v1/status/peers")) == 3, "Tribune's servers to vote")
        wait_until_healthy(self.tribune_servers)

    def move(self, flags: str = "") -> str:
        output = self.finish(f"{PAGE.block('run').rstrip()} {flags}")
        self.fleet.servers = self.tribune_servers
        return output

    def undo_move(self) -> None:
        self.finish(PAGE.block("undo"))
        self.wait_for_consul()

    def start_empty_consul_servers(self) -> None:
        """Runs `back -prepare`, and starts the old servers with the file that it writes."""
        self.finish(EMPTY_SERVERS.block("prepare"))
        settings = json.loads((self._files / "zz-back.json").read_text())
        attempt = next(self._attempts)
        for server in self.consul_servers:
            # These servers share one machine, so each needs a directory of its own.
            server.data_dir = server.data_dir.with_name(f"data-{attempt}")
            server.configure("zz-back.json", {**settings, "data_dir": str(server.data_dir)})
            server.start()
        api = self.consul_servers[0].api
        eventually(lambda: len(api.get("/v1/status/peers")) == 3, "Consul's servers to vote")

    def go_back(self) -> None:
        self.finish(EMPTY_SERVERS.block("back"))
        self.fleet.servers = self.consul_servers
        self.wait_for_consul()

    def go_back_to_old_servers(self) -> None:
        self.finish(PAGE.block("to-old-servers"))
        self.fleet.servers = self.consul_servers
        self.wait_for_consul()

    def undo_way_back(self) -> None:
        self.finish(
            EMPTY_SERVERS.block("back").rstrip() + f" -undo -stop-command='{_STOP_COMMAND}'"
        )

    def remaining_consul_agents(self) -> set[str]:
        status = json.loads(self.finish(OVERVIEW.block("status").rstrip() + " -format=json"))
        return {agent["Name"] for agent in status["ConsulClients"]}

    def wait_for_consul(self) -> None:
        wait_until_ready_to_move(self.consul_servers)

    def finish(self, script: str) -> str:
        """Runs commands of the guide, which must succeed, and returns their output."""
        status, output = self._run(script)
        assert status == 0, f"{script} failed:\n{output}"
        return output

    def refusal(self, script: str, expected_status: int = 1) -> str:
        """Runs a command that must fail, and returns its output."""
        status, output = self._run(script)
        assert status == expected_status, f"{script} ended with {status}:\n{output}"
        return output

    def kill_at(self, script: str, step: str, signal_number: int = signal.SIGKILL) -> str:
        """Kills a command of the guide as soon as it announces `step`, and returns its output."""
        process = self._start(script)
        deadline = time.monotonic() + 3 * DEADLINE_SECONDS
        # Some steps take only milliseconds, so `eventually` would come too late.
        while process.is_running() and process.last_value(step) is None:
            assert time.monotonic() < deadline, f"{step!r} is not in:\n{process.log()}"
            time.sleep(0.002)
        process.stop(signal_number)
        assert process.last_value(step) is not None, f"{step!r} is not in:\n{process.log()}"
        return process.log()

    @contextmanager
    def firewall(self, *selector: str) -> Iterator[None]:
        """Refuses the packets that match a selector of `ip rule`."""
        # Rules must come before the one that delivers to local addresses.
        self._sandbox.run("ip", "rule", "add", "priority", "9", "table", "local", check=False)
        self._sandbox.run("ip", "rule", "del", "priority", "0", check=False)
        rule = ("priority", "1", *selector, "prohibit")
        self._sandbox.run("ip", "rule", "add", *rule)
        try:
            yield
        finally:
            self._sandbox.run("ip", "rule", "del", *rule)

    def _plan(self) -> None:
        """A busy machine may predict too long a gap. `plan` must object to nothing else."""
        status, output = self._run(PAGE.block("plan"))
        section = output.partition("Change first:")[2].partition("\n\n")[0]
        objections = section.split("\n  - ")[1:]
        assert status == (2 if objections else 0), output
        assert all(" gap" in objection for objection in objections), output
        print(*re.findall(r"Predicted gap.*", output))

    def _run(self, script: str) -> tuple[int, str]:
        process = self._start(script)
        eventually(lambda: not process.is_running(), script, timeout=3 * DEADLINE_SECONDS)
        return process.stop(), process.log()

    def _start(self, script: str) -> Process:
        replacements = {"/etc/consul.d": str(self.consul_servers[0].config_dir)}
        for number, server in enumerate(self.tribune_servers, start=11):
            replacements[f"10.0.0.{number}"] = server.host
        replacements["10.0.0.1:"] = f"{self.consul_servers[0].host}:"
        for example, actual in replacements.items():
            script = script.replace(example, actual)
        path = f"{self._sandbox.directory}/bin:{os.environ['PATH']}"
        env = {"PATH": path, "CONSUL_HTTP_TOKEN": self.fleet.token}
        return self._sandbox.start("migrate", "sh", "-ec", script, env=env)

    def _install_programs(self) -> None:
        """Provides `tribune`, and an `ssh` that hands its arguments to this process."""
        port = free_port()
        ssh = self._sandbox.write("bin/ssh", _SSH.format(port=port))
        ssh.chmod(0o755)
        self._sandbox.write("bin/systemctl", _SYSTEMCTL).chmod(0o755)
        ssh.with_name("tribune").symlink_to(tribune_binary())
        server = self._sandbox.enter_context(_ServiceManager(port, self.consul_servers))
        threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
        self._sandbox.callback(server.shutdown)


class _ServiceManager(socketserver.TCPServer):
    """Stops and starts Consul's servers as systemd would."""

    def __init__(self, port: int, servers: list[Node]) -> None:
        super().__init__(("127.0.0.1", port), _Systemctl)
        self.nodes = {server.host: server for server in servers}


class _Systemctl(socketserver.StreamRequestHandler):
    server: _ServiceManager

    def handle(self) -> None:
        match self.rfile.readline().decode().split():
            case [host, "systemctl", "disable", "--now", "consul"]:
                self.server.nodes[host].process.stop()
            case [_, "systemctl", "show" | "reset-failed", *_, "consul"]:
                pass
            case [host, "systemctl", "enable", "--now", *_, "consul"]:
                if not self.server.nodes[host].is_running():
                    self.server.nodes[host].start()
            case _:
                return
        self.wfile.write(b"done\n")


_SSH = """#!/bin/bash
exec 3<>/dev/tcp/127.0.0.1/{port} && echo "$*" >&3 && read -r _ <&3
"""
# All servers share this machine, so `$ADDRESS` says which one a local shell stands for.
_SYSTEMCTL = """#!/bin/sh
exec ssh "$ADDRESS" systemctl "$@"
"""
_STOP_COMMAND = 'ssh "$ADDRESS" systemctl disable --now consul'
