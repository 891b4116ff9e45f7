"""Nacos' clients work through a client agent, over gRPC and over HTTP."""

import pytest
from scenario import Scenario
from servers import CLIENT_AGENT, Servers


@pytest.fixture(scope="module", autouse=True)
def client_agent(servers: Servers) -> None:
    servers.add_client_agent()


@pytest.mark.parametrize("library", ["java-3", "java-1"], scope="class")
class TestClientAgent(Scenario):
    hosts = (CLIENT_AGENT,)
