"""Runs `tribune sync-kubernetes` for one test, and reads what it has registered."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import dns.message
import dns.query
from objects import Namespace

from harness import Api, Process, Sandbox, eventually, tribune_binary

NODE = "k8s-sync"


@dataclass(frozen=True)
class Sync:
    sandbox: Sandbox
    namespace: Namespace
    api: Api
    token: str

    def start(
        self, *flags: str, kubeconfig: Path | None = None, everywhere: bool = False
    ) -> Process:
        scope = [] if everywhere else [f"-k8s-namespace={self.namespace.name}"]
        return self.sandbox.start(
            "sync",
            tribune_binary(),
            "sync-kubernetes",
            f"-kubeconfig={kubeconfig or self.namespace.kubeconfig}",
            f"-token-file={self.sandbox.write('token', self.token)}",
            *scope,
            *flags,
        )

    def instances(self) -> list[Any]:
        node = self.api.get(f"/v1/catalog/node/{NODE}")
        return list(node["Services"].values()) if node else []

    def wait_for(self, *expected: str) -> list[Any]:
        """Waits until the node has exactly these instances, each written as `NAME ADDRESS`."""

        def matches() -> bool:
            found = sorted(f"{it['Service']} {it['Address']}" for it in self.instances())
            assert found == sorted(expected), found
            return True

        eventually(matches, f"the instances {expected}")
        return self.instances()


def resolve(service: str, record: str = "A") -> set[str]:
    """Asks the client agent's DNS."""
    query = dns.message.make_query(f"{service}.service.consul", record)
    response = dns.query.tcp(query, "127.0.0.1", port=8600, timeout=30)
    return {str(item) for records in response.answer for item in records}


def wait_for_log(process: Process, text: str) -> None:
    process.wait_until(lambda: text in process.log(), f"{text!r} in the log")
