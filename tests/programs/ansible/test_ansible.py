"""Ansible's six ACL modules bootstrap, create, change and delete. A second run changes nothing."""

import json
import uuid
from pathlib import Path

from harness import DEADLINE_SECONDS, Api, Sandbox, tribune_binary
from manual import POLICIES


def test_the_playbook_passes(sandbox: Sandbox):
    # The playbook creates the first token.
    config = '-hcl=acl { enabled = true, default_policy = "deny" }'
    agent = sandbox.start("agent", tribune_binary(), "agent", "-dev", "-node=node1", config)
    agent.wait_until(lambda: Api().get("/v1/connect/ca/roots")["Roots"], "a leader and a CA")
    sandbox.run("openssl", "ecparam", "-genkey", "-name", "prime256v1", "-out", "key.pem")
    variables = {
        "management": str(uuid.uuid4()),
        "rules": POLICIES.block("ansible.hcl"),
        "public_key": sandbox.run("openssl", "pkey", "-in", "key.pem", "-pubout").stdout,
    }
    sandbox.run(
        "ansible-playbook",
        "-v",
        Path(__file__).with_name("playbook.yml"),
        f"--extra-vars={json.dumps(variables)}",
        env={"ANSIBLE_HOME": str(sandbox.directory), "ANSIBLE_PIPELINING": "true"},
        timeout=5 * DEADLINE_SECONDS,
    )
