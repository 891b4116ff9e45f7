"""Gives each test module an agent with data, and the document that this agent serves."""

import json
from pathlib import Path

import pytest
from sample_data import SampleIds, populate, start_agent

from harness import Agent, Api, Sandbox


@pytest.fixture(scope="module")
def agent(sandbox: Sandbox) -> Agent:
    return start_agent(sandbox)


@pytest.fixture(scope="module")
def ids(agent: Agent) -> SampleIds:
    return populate(agent.api)


@pytest.fixture(scope="module")
def document(sandbox: Sandbox, agent: Agent) -> Path:
    anonymous = Api(agent.api.host)
    return sandbox.write("openapi.json", json.dumps(anonymous.get("/v1/openapi.json")))
