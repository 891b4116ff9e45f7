"""Fixtures for the modules of this suite."""

from collections.abc import Iterator

import pytest
from fleet import Fleet
from servers import Servers

from harness import Sandbox

pytest.register_assert_rewrite("scenario")


@pytest.fixture(scope="module")
def servers(sandbox: Sandbox) -> Servers:
    return Servers(sandbox)


@pytest.fixture
def fleet(servers: Servers) -> Iterator[Fleet]:
    fleet = Fleet(servers)
    yield fleet
    for driver in fleet.drivers.values():
        driver.process.kill()
    servers.start_stopped_agents()
