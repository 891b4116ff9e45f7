"""The state backend, with the policy from the user guide."""

import secrets

import pytest
from tofu import Tofu

from harness import Agent, Sandbox, eventually, secure_cluster
from manual import Page

PAGE = Page("platforms/terraform.md")

# Each new payload runs the provisioner, which waits while the file `hold` exists.
CONFIG = """
resource "terraform_data" "payload" {
  triggers_replace = sensitive(file("payload"))
  provisioner "local-exec" {
    command = "while [ -e hold ]; do touch holding; sleep 0.2; done"
  }
}
"""


@pytest.fixture(scope="module")
def agent(sandbox: Sandbox) -> Agent:
    return secure_cluster(sandbox).client


@pytest.fixture(scope="module")
def tofu(sandbox: Sandbox, agent: Agent) -> Tofu:
    files = {"backend.tf": PAGE.block("backend.tf"), "main.tf": CONFIG, "payload": "small"}
    return Tofu(sandbox, "backend", files, PAGE.create_token("state-token", agent))


def test_a_run_locks_the_state_until_it_finishes(tofu: Tofu) -> None:
    hold = tofu.directory / "hold"
    hold.touch()
    first = tofu.spawn("apply", "-auto-approve")
    first.wait_until((tofu.directory / "holding").exists, "the first run to start")
    assert "Error acquiring the state lock" in tofu.run("plan", check=False).stderr
    hold.unlink()
    eventually(lambda: not first.is_running(), "the first run to finish")
    tofu.run("plan", "-detailed-exitcode")


def test_a_large_state_is_split_into_several_keys(agent: Agent, tofu: Tofu) -> None:
    (tofu.directory / "payload").write_text(secrets.token_hex(300_000))
    tofu.converge()
    assert len(state_keys(agent)) > 2
    tofu.run("destroy", "-auto-approve")
    assert state_keys(agent) == ["terraform/shop"]


def test_a_workspace_has_its_own_key(agent: Agent, tofu: Tofu) -> None:
    tofu.run("workspace", "new", "staging")
    assert "terraform/shop-env:staging" in state_keys(agent)
    tofu.run("workspace", "select", "default")
    tofu.run("workspace", "delete", "staging")
    assert "terraform/shop-env:staging" not in state_keys(agent)


def state_keys(agent: Agent) -> list[str]:
    return agent.api.get("/v1/kv/terraform/?keys")
