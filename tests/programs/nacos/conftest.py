"""Fixtures for the modules of this suite."""

import pytest
from servers import Servers

from harness import Sandbox

pytest.register_assert_rewrite("scenario")


@pytest.fixture(scope="module")
def servers(sandbox: Sandbox) -> Servers:
    return Servers(sandbox)
