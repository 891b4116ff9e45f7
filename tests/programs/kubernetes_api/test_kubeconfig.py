"""A kubeconfig logs in as the same user as in kubectl."""

import json
import re
from typing import Any

import pytest

from harness import Sandbox, eventually, tribune_binary
from harness.kubernetes import Kubernetes

PLUGIN = {"apiVersion": "client.authentication.k8s.io/v1", "interactiveMode": "Never"}


def parts_of_users(sandbox: Sandbox, kubernetes: Kubernetes, namespace: str) -> dict[str, Any]:
    """Each credential belongs to a user of its own. Only the administrator has permissions."""
    pair = kubernetes.issue("certificate")
    names = ("token", "file", "plugin", "oidc")
    token, file, plugin, oidc = (kubernetes.create_account(namespace, name) for name in names)
    output = {**PLUGIN, "kind": "ExecCredential", "status": {"token": plugin}}
    provider = {"id-token": oidc, "client-id": "a", "idp-issuer-url": kubernetes.url}
    return {
        "token": {"token": token},
        "file": {"tokenFile": str(sandbox.write("token", file))},
        "absent-file": {"tokenFile": "absent"},
        "certificate": {"client-certificate": str(pair.certificate), "client-key": str(pair.key)},
        "lone-key": {"client-key": "absent"},
        "plugin": {"exec": {**PLUGIN, "command": "echo", "args": [json.dumps(output)]}},
        "absent-plugin": {"exec": {**PLUGIN, "command": "absent"}},
        "password": {"username": "ann", "password": "secret"},
        "oidc": {"auth-provider": {"name": "oidc", "config": provider}},
        "admin": {"token": kubernetes.token},
        "as": {"as": "ann", "as-uid": "7", "as-groups": ["a"], "as-user-extra": {"a.b/c": ["d"]}},
    }


def refused_user(text: str) -> str:
    match = re.search(r'User \\?"([^"\\]+)\\?" cannot list', text)
    assert match, text
    return match[1]


@pytest.mark.parametrize(
    "parts",
    [
        "plugin",
        "oidc",
        "token file",
        "token absent-file",
        "token plugin",
        "token absent-plugin",
        "token oidc",
        "token lone-key",
        "token certificate",
        "file absent-plugin",
        "certificate absent-plugin",
        "password plugin",
        "admin as",
    ],
)
def test_the_server_sees_the_same_user(scratch, namespace, kubernetes, parts):
    known = parts_of_users(scratch, kubernetes, namespace.name)
    user = {key: value for part in parts.split() for key, value in known[part].items()}
    flag = f"--kubeconfig={kubernetes.write_kubeconfig('mixed', user)}"
    control = scratch.run("kubectl", flag, "get", "--raw=/api/v1/services", check=False)
    sync = scratch.start("sync", tribune_binary(), "sync-kubernetes", flag)
    eventually(lambda: not sync.is_running(), "the sync to be refused")
    assert refused_user(sync.log()) == refused_user(control.stderr)
