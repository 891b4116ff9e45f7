"""Clients that run in the background, and record what must never happen.

A failed call is no violation: clients may see errors while a cluster has no leader.
"""

import base64
import http.client
import itertools
import json
import socket
import struct
import threading
import time
from contextlib import closing
from dataclasses import replace

from node import Node

from harness import DEADLINE_SECONDS, Load, eventually


class Probe(Load):
    """Calls `step` in a loop during a `with` block."""

    def __init__(self, name: str, pause_seconds: float) -> None:
        super().__init__(self._timed_step, workers=1, pause_seconds=pause_seconds)
        self.name = name
        self.violations: list[str] = []
        self._success_times: list[float] = []

    def step(self) -> None:
        raise NotImplementedError

    def verify(self) -> None:
        """Waits until the probe works, and fails if it has ever seen a violation."""
        self.wait_for_success()
        assert not self.violations, f"{self.name}: {self.violations[:5]}"

    def wait_for_success(self) -> None:
        # The first call to end may have begun before this moment.
        goal = len(self._success_times) + 2

        def has_succeeded() -> bool:
            assert len(self._success_times) >= goal, self.failures[-1:]
            return True

        eventually(has_succeeded, f"{self.name} to succeed")

    def take_gap_seconds(self) -> float:
        """Returns the longest time between two successes since the last call."""
        times = self._success_times[:]
        del self._success_times[: len(times) - 1]
        return max((later - earlier for earlier, later in itertools.pairwise(times)), default=0)

    def _timed_step(self) -> None:
        self.step()
        self._success_times.append(time.monotonic())


class Writer(Probe):
    """Writes one new key after another. Each acknowledged one must stay."""

    def __init__(self, node: Node, token: str) -> None:
        super().__init__(f"writer on {node.name}", pause_seconds=0.05)
        self._api = replace(node.api, token=token)
        self._prefix = f"app/written/{node.name}/"
        self._numbers = itertools.count()
        self._acknowledged: list[str] = []

    def step(self) -> None:
        key = f"{self._prefix}{next(self._numbers)}"
        assert self._api.put(f"/v1/kv/{key}", b"x")
        self._acknowledged.append(key)

    def verify(self) -> None:
        super().verify()
        acknowledged = set(self._acknowledged[:])
        stored = self._api.get(f"/v1/kv/{self._prefix}?keys&consistent")
        lost = acknowledged - set(stored)
        assert not lost, f"{self.name} has lost {sorted(lost)}"


class Counter(Probe):
    """Increments a key by check-and-set. It is the key's only writer."""

    KEY = "app/counter"

    def __init__(self, node: Node, token: str) -> None:
        super().__init__(f"counter on {node.name}", pause_seconds=0.05)
        self._api = replace(node.api, token=token)
        self._acknowledged = 0
        self._api.put(f"/v1/kv/{self.KEY}", 0)

    def step(self) -> None:
        (entry,) = self._api.get(f"/v1/kv/{self.KEY}?consistent")
        value = int(base64.b64decode(entry["Value"]))
        if value < self._acknowledged:
            self.violations.append(f"read {value} after {self._acknowledged} was acknowledged")
        # A write whose answer was lost may still have been applied, so this can be refused.
        assert self._api.put(f"/v1/kv/{self.KEY}?cas={entry['ModifyIndex']}", value + 1)
        self._acknowledged = value + 1


class Lookup(Probe):
    """Resolves services by DNS. Every answer must have all of `hosts`."""

    def __init__(self, node: Node, services: list[str], hosts: set[str]) -> None:
        super().__init__(f"DNS on {node.name}", pause_seconds=0.03)
        self._node = node
        self._services = itertools.cycle(services)
        self._hosts = hosts

    def step(self) -> None:
        service = next(self._services)
        if missing := self._hosts - resolve(self._node, service):
            self.violations.append(f"{time.strftime('%T')}: {service} lacks {sorted(missing)}")


class Watch:
    """Follows a path by blocking queries that never time out, so a missed change stays missed."""

    def __init__(self, node: Node, token: str, path: str) -> None:
        self.name = f"watch of {path} on {node.name}"
        self.latest: object = None
        self.violations: list[str] = []
        self._node = node
        self._token = token
        self._path = path
        self._index = 0
        self._done = threading.Event()
        node.sandbox.callback(self._done.set)
        threading.Thread(target=self._follow, daemon=True).start()

    def wait_for_current_state(self) -> None:
        api = replace(self._node.api, token=self._token)
        eventually(lambda: self.latest == api.get(self._path), f"the {self.name} to catch up")

    def _follow(self) -> None:
        while not self._done.wait(0.1):
            try:
                self._read_next()
            except OSError, http.client.HTTPException:
                continue

    def _read_next(self) -> None:
        with closing(http.client.HTTPConnection(self._node.host, 8500)) as connection:
            url = f"{self._path}?index={self._index}&wait=10m"
            connection.request("GET", url, headers={"X-Consul-Token": self._token})
            response = connection.getresponse()
            body = response.read()
        if response.status >= 500:
            return
        if response.status != 200:
            self.violations.append(f"status {response.status}: {body!r}")
            return
        index = int(response.headers["X-Consul-Index"])
        if index < self._index:
            self.violations.append(f"the index went from {self._index} back to {index}")
        self._index, self.latest = index, json.loads(body)


def resolve(node: Node, service: str) -> set[str]:
    """Returns a service's addresses. It asks by TCP, since UDP answers have at most three."""
    labels = [label.encode() for label in (service, "service", "consul", "")]
    question = b"".join(bytes([len(label)]) + label for label in labels) + struct.pack("!2H", 1, 1)
    query = struct.pack("!6H", 1, 0, 1, 0, 0, 0) + question
    with socket.create_connection((node.host, 8600), DEADLINE_SECONDS) as connection:
        connection.sendall(struct.pack("!H", len(query)) + query)
        with connection.makefile("rb") as stream:
            reply = stream.read(struct.unpack("!H", stream.read(2))[0])
    _, flags, _, answer_count = struct.unpack_from("!4H", reply)
    assert flags & 0xF in (_NO_ERROR, _NO_SUCH_NAME), f"DNS response code {flags & 0xF}"
    addresses, offset = set(), len(query)
    for _ in range(answer_count):
        is_compressed = reply[offset] >= 0xC0
        offset = offset + 2 if is_compressed else reply.index(0, offset) + 1
        record_type, _, _, length = struct.unpack_from("!HHIH", reply, offset)
        offset += 10 + length
        if record_type == 1:
            addresses.add(socket.inet_ntoa(reply[offset - length : offset]))
    return addresses


_NO_ERROR = 0
_NO_SUCH_NAME = 3
