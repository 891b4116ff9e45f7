"""Each test has its own mock and agents. No agent may log a secret, even at the trace level."""

import os
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest
from agents import FIRST, OTHER, SECOND, Agents
from aws_account import Account
from mock_cloud import MockCloud
from moto.server import ThreadedMotoServer

from harness import Sandbox, free_port


@pytest.fixture
def cloud() -> Iterator[MockCloud]:
    cloud = MockCloud()
    with cloud.serving():
        yield cloud


@pytest.fixture
def agents(cloud: MockCloud, tmp_path: Path) -> Iterator[Agents]:
    with Sandbox(tmp_path) as sandbox:
        yield Agents(sandbox, cloud)
    for process in sandbox.processes:
        cloud.assert_no_secret_in(process.log())


@pytest.fixture(scope="session")
def account() -> Iterator[Account]:
    env = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    env |= {
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_EC2_METADATA_DISABLED": "true",
        "MOTO_EC2_LOAD_DEFAULT_AMIS": "false",
        "no_proxy": "*",
    }
    with patch.dict(os.environ, env, clear=True):
        port = free_port()
        server = ThreadedMotoServer("127.0.0.1", port, verbose=False)
        server.start()
        account = Account(port)
        account.launch(FIRST, {"role": "server", "the team": 'a=b & "ü"+'})
        account.launch(SECOND, {"role": "server"})
        account.launch(OTHER, {"role": "web", "kind": "server"})
        yield account
        server.stop()


@pytest.fixture
def aws(account: Account, cloud: MockCloud) -> Account:
    """Serves EC2 at the mock's address."""
    cloud.routes["POST /"] = account.forward
    cloud.secrets |= {account.user.secret, account.guest.secret}
    cloud.secrets |= {account.role.secret, account.role.token}
    return account
