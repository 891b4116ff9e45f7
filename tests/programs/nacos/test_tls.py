"""Nacos' clients work with TLS on both ports."""

import pytest
from clients import LIBRARIES
from scenario import Scenario
from servers import Servers

from harness import Sandbox


@pytest.fixture(scope="module")
def servers(sandbox: Sandbox) -> Servers:
    return Servers(sandbox, "nacos { enabled = true, tls = true }")


@pytest.mark.parametrize("library", LIBRARIES, scope="class")
class TestTls(Scenario):
    uses_tls = True
