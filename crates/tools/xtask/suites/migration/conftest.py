"""Small fleets for one test module. Each has access control, TLS and encrypted gossip."""

from collections.abc import Iterator

import pytest
from fleet import Fleet, running_fleet
from node import Program

from harness import Sandbox


@pytest.fixture(scope="module")
def consul_fleet(sandbox: Sandbox) -> Iterator[Fleet]:
    """A Consul server and two Consul client agents, of which the second uses `auto_encrypt`."""
    with running_fleet(sandbox, Program.CONSUL, servers=1, clients=2) as fleet:
        yield fleet


@pytest.fixture(scope="module")
def tribune_fleet(sandbox: Sandbox) -> Iterator[Fleet]:
    """The same with a Tribune server."""
    with running_fleet(sandbox, Program.TRIBUNE, servers=1, clients=2) as fleet:
        yield fleet


@pytest.fixture(scope="module")
def pair(sandbox: Sandbox) -> Iterator[Fleet]:
    """A Tribune server and one Consul client agent, with none of these protections."""
    with running_fleet(sandbox, Program.TRIBUNE, servers=1, clients=1, is_secure=False) as fleet:
        yield fleet
