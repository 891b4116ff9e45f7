"""One machine of a fleet, with an agent of Consul or of Tribune."""

import json
import subprocess
from collections.abc import Mapping
from enum import Enum
from pathlib import Path
from typing import Any

from harness import Api, Process, Sandbox, is_listening, tribune_binary


class Program(Enum):
    CONSUL = "consul"
    TRIBUNE = "tribune"

    @property
    def path(self) -> str:
        return tribune_binary() if self is Program.TRIBUNE else "consul"


class Node:
    """An agent with the default ports at `host`. `api` and `env` carry `token`.

    The agent reads all files in `config_dir`, and starts when `start` is called.
    """

    process: Process

    def __init__(
        self, sandbox: Sandbox, program: Program, name: str, host: str, token: str
    ) -> None:
        self.sandbox = sandbox
        self.program = program
        self.name = name
        self.host = host
        self.api = Api(host, token=token)
        self.env = {"CONSUL_HTTP_ADDR": f"{host}:8500", "CONSUL_HTTP_TOKEN": token}
        self.config_dir = sandbox.directory / host / "config"
        self.data_dir = sandbox.directory / host / "data"
        self.user: int | None = None

    def __repr__(self) -> str:
        return f"{self.name} ({self.program.value} at {self.host})"

    def configure(self, file: str, settings: Mapping[str, Any]) -> Path:
        """Writes a JSON file into the configuration directory."""
        return self.sandbox.write(f"{self.host}/config/{file}", json.dumps(settings, indent=2))

    def start(self, *flags: str) -> None:
        """Starts the agent, or starts it again, and does not wait for it."""
        name = f"{self.name}-{self.program.value}"
        self.process = self.sandbox.start(name, *self.command(self.program), *flags)

    def command(self, program: Program) -> list[str]:
        """Returns the command line that runs the agent of `program` on this machine."""
        if self.user is None:
            return [program.path, "agent", f"-config-dir={self.config_dir}"]
        # The user may not be able to reach the build directory, so the sandbox has copies.
        copy = self.sandbox.directory / program.value
        setpriv = ["setpriv", f"--reuid={self.user}", f"--regid={self.user}", "--clear-groups"]
        return [*setpriv, str(copy), "agent", f"-config-dir={self.config_dir}"]

    def wait_for_http(self) -> None:
        self.process.wait_until(lambda: is_listening(8500, self.host), f"{self} to listen")

    def kill(self) -> None:
        self.process.kill()

    def is_running(self) -> bool:
        return self.process.is_running()

    def run(self, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a command of the agent's own program against it."""
        return self.sandbox.run(self.program.path, *arguments, env=self.env, check=check)

    def spawn(self, name: str, *arguments: str) -> Process:
        """Starts a command of the agent's own program against it, in the background."""
        return self.sandbox.start(name, self.program.path, *arguments, env=self.env)

    def live_members(self) -> dict[str, dict[str, str]]:
        """Returns the tags of each member that this agent considers alive, by name."""
        members = self.api.get("/v1/agent/members")
        return {member["Name"]: member["Tags"] for member in members if member["Status"] == 1}

    def offered_servers(self) -> set[str]:
        """Returns the names of the servers that a Consul agent would choose from."""
        return {name for name, tags in self.live_members().items() if tags["role"] == "consul"}
