"""Agents find each other with `provider=k8s`. Each pod's address is on loopback."""

import base64
import json
import os
from collections.abc import Mapping
from pathlib import Path

import pytest
from objects import Namespace

from harness import Api, Process, Sandbox, eventually, tribune_binary

LIST_PODS = {"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]}
PAGE_SIZE = 500
TARGET, JOINER = "127.0.1.1", "127.0.1.2"

# In the layout that kubectl writes. Only the current context works.
KUBECONFIG_YAML = """\
apiVersion: v1
clusters:
- cluster:
    server: https://127.0.0.1:1
  name: other
- cluster:
    certificate-authority: ca.pem  # relative to this file
    server: {server}
  name: arn:aws:eks:eu-west-1:1:cluster/main
contexts:
- context:
    cluster: other
    user: tribune
  name: other
- context:
    cluster: arn:aws:eks:eu-west-1:1:cluster/main
    user: tribune
  name: main
current-context: "main"
kind: Config
preferences: {{}}
users:
- name: tribune
  user:
    {user}
"""
EXEC_YAML = """exec:
      apiVersion: client.authentication.k8s.io/v1
      args:
      - {}
      command: ./plugin
      env:
      - name: CREDENTIALS
        value: {}
      installHint: Install the plugin by following
        the guide of your platform team
      interactiveMode: Never"""


def start_agent(
    sandbox: Sandbox, host: str, *flags: str, env: Mapping[str, str] | None = None
) -> Process:
    name = "agent-" + host.replace(".", "-")
    own = (f"-node={name}", f"-data-dir={name}", f"-bind={host}", f"-client={host}")
    command = (tribune_binary(), "agent", *own, "-retry-interval=1s", *flags)
    return sandbox.start(name, *command, env=env)


def provider(namespace: Namespace, kubeconfig: Path | None = None) -> str:
    keys = f'namespace={namespace.name} label_selector="app in (tribune, consul)"'
    return f"provider=k8s {keys}" + (f" kubeconfig={kubeconfig}" if kubeconfig else "")


def retry_join(namespace: Namespace, keys: str = "") -> str:
    return f"-retry-join={provider(namespace, namespace.kubeconfig)} {keys}"


def members(host: str, query: str = "") -> set[str]:
    return {member["Addr"] for member in Api(host).get(f"/v1/agent/members{query}")}


def wait_for_join(agent: Process) -> None:
    agent.wait_until(lambda: members(JOINER) == {TARGET, JOINER}, "the agents to meet")


@pytest.fixture
def target(scratch: Sandbox, namespace: Namespace) -> None:
    """An agent in a pod that the namespace's account may list."""
    start_agent(scratch, TARGET)
    namespace.add_pod("target", podIP=TARGET)
    namespace.grant(LIST_PODS)


def test_three_servers_and_a_client_find_each_other_across_pages(scratch, namespace):
    servers, client, stranger = ["127.0.1.1", "127.0.1.2", "127.0.1.3"], "127.0.1.4", "127.0.1.5"
    start_agent(scratch, stranger)
    namespace.grant(LIST_PODS)
    namespace.add_pod("other-label", app="other", podIP=stranger)
    namespace.add_pod("finished", podIP=stranger, phase="Succeeded")
    # Lists are sorted by name, so the first page has no server.
    for number in range(PAGE_SIZE):
        namespace.add_pod(f"pending-{number}")
    for number, host in enumerate(servers):
        namespace.add_pod(f"server-{number}", podIP=host)
        start_agent(scratch, host, "-server", "-bootstrap-expect=3", retry_join(namespace))
    start_agent(scratch, client, retry_join(namespace))

    eventually(lambda: len(Api(client).get("/v1/status/peers")) == 3, "three voters")
    eventually(lambda: Api(client).put("/v1/kv/joined", True), "a write")
    eventually(lambda: members(client) == {*servers, client}, "four members")
    assert members(stranger) == {stranger}


def test_host_network_joins_the_address_of_the_node(scratch, namespace):
    start_agent(scratch, TARGET)
    namespace.grant(LIST_PODS)
    namespace.add_pod("target", podIP="127.0.1.9", hostIP=TARGET)
    wait_for_join(start_agent(scratch, JOINER, retry_join(namespace, "host_network=true")))


@pytest.mark.parametrize("port", ["9301", "gossip"])
def test_an_annotation_gives_the_port_by_number_or_name(scratch, namespace, port):
    start_agent(scratch, TARGET, "-serf-lan-port=9301")
    namespace.grant(LIST_PODS)
    namespace.add_pod("target", port=port, podIP=TARGET)
    wait_for_join(start_agent(scratch, JOINER, retry_join(namespace)))


def test_servers_find_another_datacenter(scratch, namespace):
    start_agent(scratch, TARGET, "-server", "-bootstrap", "-datacenter=dc2")
    namespace.grant(LIST_PODS)
    namespace.add_pod("target", podIP=TARGET)
    wan = f"-retry-join-wan={provider(namespace, namespace.kubeconfig)}"
    server = start_agent(scratch, JOINER, "-server", "-bootstrap", "-retry-interval-wan=1s", wan)
    server.wait_until(lambda: TARGET in members(JOINER, "?wan=1"), "the other datacenter")


def write_credentials(sandbox: Sandbox, namespace: Namespace) -> dict[str, str]:
    """Writes files into `kube/`, and returns the YAML of a user for each way to log in."""
    pair = namespace.kubernetes.issue(namespace.user)
    certificate, key = pair.certificate.read_text(), pair.key.read_text()
    credential = {"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential"}
    identity = {"clientCertificateData": certificate, "clientKeyData": key}
    files = {
        "ca.pem": namespace.kubernetes.ca.certificate.read_text(),
        "token": namespace.token + "\n",
        "user.pem": certificate,
        "user.key": key,
        "token.json": json.dumps({**credential, "status": {"token": namespace.token}}),
        "identity.json": json.dumps({**credential, "status": identity}),
    }
    for name, content in files.items():
        sandbox.write(f"kube/{name}", content)
    script = '#!/bin/sh\ntest -n "$KUBERNETES_EXEC_INFO" && cat "$CREDENTIALS/$1"\n'
    plugin = sandbox.write("kube/plugin", script)
    plugin.chmod(0o755)
    encoded = [base64.b64encode(pem.encode()).decode() for pem in (certificate, key)]
    return {
        "token": f"token: {namespace.token}",
        "token-file": "tokenFile: token",
        "certificate": "client-certificate-data: {}\n    client-key-data: {}".format(*encoded),
        "certificate-file": "client-certificate: user.pem\n    client-key: user.key",
        "exec-token": EXEC_YAML.format("token.json", plugin.parent),
        "exec-certificate": EXEC_YAML.format("identity.json", plugin.parent),
    }


@pytest.mark.parametrize(
    "login",
    ["token", "token-file", "certificate", "certificate-file", "exec-token", "exec-certificate"],
)
def test_a_kubeconfig_in_yaml_logs_in(scratch, namespace, target, login):
    user = write_credentials(scratch, namespace)[login]
    content = KUBECONFIG_YAML.format(server=namespace.kubernetes.url, user=user)
    join = provider(namespace, scratch.write("kube/config", content))
    agent = start_agent(scratch, JOINER, f"-retry-join={join}", "-log-level=debug")
    wait_for_join(agent)
    assert namespace.token not in agent.log()


def test_the_files_in_the_kubeconfig_variable_are_merged(scratch, namespace, target):
    config = json.loads(namespace.kubeconfig.read_text())
    users = {"users": config.pop("users"), "current-context": "ignored"}
    files = [
        "missing",
        scratch.write("a", json.dumps(config)),
        scratch.write("b", json.dumps(users)),
    ]
    env = {"KUBECONFIG": os.pathsep.join(map(str, files))}
    wait_for_join(start_agent(scratch, JOINER, f"-retry-join={provider(namespace)}", env=env))


def test_an_api_server_with_an_unknown_ca_is_refused(scratch, namespace, target):
    scratch.run(tribune_binary(), "tls", "ca", "create")
    (scratch.directory / "consul-agent-ca.pem").rename(scratch.directory / "ca.pem")
    user = f"token: {namespace.token}"
    content = KUBECONFIG_YAML.format(server=namespace.kubernetes.url, user=user)
    join = provider(namespace, scratch.write("config", content))
    agent = start_agent(scratch, JOINER, f"-retry-join={join}")
    agent.wait_until(lambda: "UnknownIssuer" in agent.log(), "a warning")
    assert eventually(lambda: members(JOINER)) == {JOINER}


def test_a_missing_permission_is_named_and_can_be_granted_later(scratch, namespace):
    start_agent(scratch, TARGET)
    namespace.add_pod("target", podIP=TARGET)
    agent = start_agent(scratch, JOINER, retry_join(namespace))
    agent.wait_until(lambda: "cannot list resource" in agent.log(), "a warning")
    assert "pods" in agent.log() and namespace.user in agent.log()
    namespace.grant(LIST_PODS)
    wait_for_join(agent)
