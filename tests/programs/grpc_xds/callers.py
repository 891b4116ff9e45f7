"""Programs that call `web`, and assertions about where their calls go."""

import json
import math
import sys
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from harness import Agent, Load, Process, eventually, fetch, free_port, is_listening

LIBRARIES = {
    "grpc-go": ("go-client", "call"),
    "grpcio": (sys.executable, str(Path(__file__).with_name("grpcio_client.py"))),
}

# A correct share falls outside these bounds less than once in 10 million samples.
# A share of 10% must get between 44 and 156 calls.
SAMPLE_CALLS = 1000
TOLERANCE_DEVIATIONS = 6


class CallError(Exception):
    """A call has failed."""


@dataclass
class Caller(ABC):
    failures: list[str] = field(default_factory=list, init=False)

    @abstractmethod
    def send(self, count: int) -> list[dict[str, str]]:
        """Returns the `instance` or the `error` of each call."""

    def call(self, count: int = 1) -> Counter[str]:
        """Counts the responses by instance. Raises `CallError` if any call fails."""
        outcomes = self.send(count)
        if errors := [outcome["error"] for outcome in outcomes if "error" in outcome]:
            self.failures += errors
            raise CallError(errors[0])
        return Counter(outcome["instance"] for outcome in outcomes)

    def error(self) -> str:
        """Makes one call, and returns its error if it fails."""
        return self.send(1)[0].get("error", "")

    def wait_for(self, *instances: str) -> None:
        """Waits until calls reach exactly these instances."""

        def has_settled() -> bool:
            counts = self.call(60)
            assert set(counts) == set(instances), counts
            return True

        eventually(has_settled, f"calls to reach {instances}")

    def assert_shares(self, **weights: int) -> None:
        """Takes a single sample, because retrying would let a wrong share pass by chance."""
        self.wait_for(*weights)
        counts = self.call(SAMPLE_CALLS)
        assert set(counts) == set(weights), counts
        for instance, weight in weights.items():
            share = weight / sum(weights.values())
            tolerance = TOLERANCE_DEVIATIONS * math.sqrt(SAMPLE_CALLS * share * (1 - share))
            assert abs(counts[instance] - SAMPLE_CALLS * share) <= tolerance, counts

    @contextmanager
    def losing_no_call(self) -> Iterator[Load]:
        """Keeps calls in flight during the block. None may fail, including the block's own."""
        failures_before = len(self.failures)
        with Load(lambda: self.call(8)) as load:
            load.wait_for_calls(5)
            yield load
            load.wait_for_calls(5)
        lost = load.failures or self.failures[failures_before:]
        assert not lost, lost[:5]


@dataclass
class GrpcClient(Caller):
    """One channel. Use `dataclasses.replace` to make other kinds of call on it."""

    process: Process
    port: int
    method: str = "/test.Web/Get"
    headers: dict[str, str] = field(default_factory=dict)
    response_delay: str = "0s"

    def send(self, count: int) -> list[dict[str, str]]:
        batch = {
            "count": count,
            "method": self.method,
            "headers": self.headers,
            "body": self.response_delay,
        }
        return fetch(self.port, method="POST", body=json.dumps(batch).encode()).json()


def start_client(agent: Agent, library: str, *flags: str, target: str = "xds:///web") -> GrpcClient:
    """Starts a client with the file that `tribune xds bootstrap` writes for these flags."""
    port = free_port()
    bootstrap = agent.sandbox.directory / f"bootstrap-{port}.json"
    agent.run("xds", "bootstrap", f"-out={bootstrap}", *flags)
    env = {"GRPC_XDS_BOOTSTRAP": str(bootstrap), "GRPC_GO_LOG_SEVERITY_LEVEL": "warning"}
    process = agent.sandbox.start(library, *LIBRARIES[library], target, str(port), env=env)
    process.wait_until(lambda: is_listening(port), f"{library} to start")
    return GrpcClient(process, port)
