"""Nacos' Java, Go, Python and npm clients work with three servers that deny by default."""

import pytest
from clients import LIBRARIES
from scenario import Scenario


@pytest.mark.parametrize("library", LIBRARIES, scope="class")
class TestServers(Scenario):
    pass
