"""The life cycle of `everything/`, with the policy from the user guide. The tests run in order.

All resources share one configuration, because each run of OpenTofu is expensive. Each output in
it is an assertion about a data source.
"""

import re
from pathlib import Path

import pytest
from tofu import Tofu

from harness import Agent, Sandbox, eventually, secure_cluster
from manual import Page

PAGE = Page("platforms/terraform.md")


@pytest.fixture(scope="module")
def agent(sandbox: Sandbox) -> Agent:
    return secure_cluster(sandbox).client


@pytest.fixture(scope="module")
def tofu(sandbox: Sandbox, agent: Agent) -> Tofu:
    files = {file.name: file.read_text() for file in Path(__file__).parent.glob("everything/*.tf")}
    files["main.tf"] = PAGE.block("main.tf")
    sandbox.run("openssl", "genrsa", "-out", "issuer.key", "2048")
    files["issuer.pem"] = sandbox.run("openssl", "pkey", "-in", "issuer.key", "-pubout").stdout
    eventually(lambda: agent.api.get("/v1/operator/autopilot/health")["Healthy"])
    return Tofu(sandbox, "everything", files, PAGE.create_token("provider-token", agent))


def test_every_type_is_tested_or_documented_as_unsupported(tofu: Tofu) -> None:
    (schema,) = tofu.read("providers", "schema", "-json")["provider_schemas"].values()
    table = "".join(line for line in PAGE.text.splitlines() if line.startswith("|"))
    unsupported = set(re.findall(r"`(consul_\w+)`", table))
    config = "".join(file.read_text() for file in tofu.directory.glob("*.tf"))
    for keyword, section in (("resource", "resource_schemas"), ("data", "data_source_schemas")):
        tested = set(re.findall(rf'^{keyword} "(\w+)"', config, re.MULTILINE))
        assert tested == set(schema[section]) - unsupported


@pytest.mark.parametrize("label", ["created", "updated"])
def test_an_apply_leaves_nothing_to_plan(agent: Agent, tofu: Tofu, label: str) -> None:
    tofu.converge(f"-var=label={label}")
    outputs = tofu.read("output", "-json")
    assert outputs
    assert [name for name, output in outputs.items() if output["value"] is not True] == []
    (instance,) = agent.api.get("/v1/query/tf-db/execute")["Nodes"]
    assert label in instance["Service"]["Tags"]


def test_objects_deleted_by_hand_are_created_again(agent: Agent, tofu: Tofu) -> None:
    (query,) = agent.api.get("/v1/query")
    agent.api.delete(f"/v1/query/{query['ID']}")
    agent.api.delete("/v1/acl/auth-method/tf-ci")
    agent.api.delete_entry("proxy-defaults", "global")
    agent.api.put("/v1/catalog/deregister", {"Node": "tf-external"})
    tofu.converge("-var=label=updated")
    assert agent.api.get("/v1/query/tf-db/execute")["Nodes"]


def test_destroy_removes_everything(agent: Agent, tofu: Tofu) -> None:
    def lists_with_our_objects() -> list[str]:
        return [path for path in LISTS if "tf-" in str(agent.api.get(f"/v1/{path}"))]

    # An empty list of keys would be a 404.
    agent.api.put("/v1/kv/unmanaged", "stays")
    assert lists_with_our_objects() == LISTS
    tofu.run("destroy", "-auto-approve", "-var=label=updated")
    eventually(lambda: lists_with_our_objects() == [])


LISTS = [
    *(f"acl/{name}" for name in ("auth-methods", "binding-rules", "policies", "roles", "tokens")),
    *(f"config/service-{name}" for name in ("defaults", "resolver", "router", "splitter")),
    "catalog/nodes",
    "catalog/services",
    "connect/intentions",
    "kv/?keys",
    "query",
]
