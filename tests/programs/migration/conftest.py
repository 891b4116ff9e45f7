"""Small fleets for one test module. Each has access control, TLS and encrypted gossip."""

from collections.abc import Iterator

import pytest
from fleet import Fleet, running_fleet
from node import Program

from harness import Sandbox
from migration import Migration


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


@pytest.fixture(scope="module")
def client_count() -> int:
    """The number of client agents in `migration`. A module can override it."""
    return 1


@pytest.fixture(scope="module")
def migration(sandbox: Sandbox, client_count: int) -> Iterator[Migration]:
    """Three Consul servers, with three Tribune servers in standby next to them."""
    with running_fleet(sandbox, Program.CONSUL, servers=3, clients=client_count) as fleet:
        migration = Migration(fleet)
        migration.start_tribune_servers()
        yield migration
