"""Starts the `envoy` on the PATH, and reads its admin port."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from .agent import Agent
from .network import fetch, free_port
from .process import Process, Sandbox

_FLAGS = ("--concurrency", "1", "--log-level", "warn", "--file-flush-interval-msec", "100")


@dataclass(frozen=True)
class Envoy:
    process: Process
    admin_port: int

    def wait_until_ready(self) -> None:
        self.process.wait_until(
            lambda: fetch(self.admin_port, "/ready").status == 200,
            f"{self.process.name} to get its configuration",
        )

    def admin(self, path: str, **query: str) -> Any:
        return fetch(self.admin_port, f"{path}?{urlencode({'format': 'json', **query})}").json()

    def stats(self, pattern: str) -> dict[str, Any]:
        """Returns the statistics whose names match a regular expression, without histograms."""
        stats = self.admin("/stats", filter=pattern)["stats"]
        return {stat["name"]: stat["value"] for stat in stats if "name" in stat}

    def listeners(self) -> set[str]:
        return {status["name"] for status in self.admin("/listeners").get("listener_statuses", [])}

    def clusters(self) -> set[str]:
        return {status["name"] for status in self.admin("/clusters")["cluster_statuses"]}


def connect_envoy(agent: Agent, name: str, *flags: str) -> Envoy:
    """Starts `tribune connect envoy` with these flags. It does not wait for Envoy."""
    port = free_port()
    arguments = ("connect", "envoy", f"-admin-bind=127.0.0.1:{port}", *flags, "--", *_FLAGS)
    return Envoy(agent.spawn(name, *arguments), port)


def plain_envoy(
    sandbox: Sandbox, name: str, bootstrap: Path, admin_port: int, *flags: str
) -> Envoy:
    """Starts Envoy with a bootstrap file that sets `admin_port`. It does not wait for Envoy."""
    command = ("envoy", "-c", str(bootstrap), "--disable-hot-restart", *_FLAGS, *flags)
    return Envoy(sandbox.start(name, *command), admin_port)
