"""`tribune sync-kubernetes` writes through a client agent, with the policy from the user guide."""

import dataclasses
import json
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest
from objects import Namespace
from relay import Relay
from syncing import NODE, Sync, resolve, wait_for_log

from harness import Cluster, Sandbox, eventually, fetch, secure_cluster
from manual import Page

RULES = [
    {"apiGroups": [group], "resources": [resource], "verbs": ["list", "watch"]}
    for group, resource in [("", "services"), ("discovery.k8s.io", "endpointslices")]
]


@pytest.fixture(scope="module")
def cluster(sandbox: Sandbox) -> Cluster:
    return secure_cluster(sandbox)


@pytest.fixture(scope="module")
def token(cluster: Cluster) -> str:
    return Page("platforms/kubernetes-sync.md").create_token("access control", cluster.client)


@pytest.fixture
def sync(scratch: Sandbox, namespace: Namespace, cluster: Cluster, token: str) -> Iterator[Sync]:
    """The namespace starts with one annotated service: `web` at 10.1.0.1."""
    namespace.grant(*RULES)
    namespace.add_service("web", "10.1.0.1")
    api = cluster.client.api
    yield Sync(scratch, namespace, api, token)
    for process in scratch.processes:
        process.kill()
    eventually(lambda: api.put("/v1/catalog/deregister", {"Node": NODE}), "the node's removal")


def test_dns_follows_the_readiness_of_endpoints(sync, namespace, kubernetes):
    sync.start()
    eventually(lambda: resolve("web") == {"10.1.0.1"})
    namespace.set_ready("web", {"10.1.0.1": False, "10.1.0.2": True})
    eventually(lambda: resolve("web") == {"10.1.0.2"})
    namespace.set_ready("web", {"10.1.0.1": True, "10.1.0.2": True})
    eventually(lambda: resolve("web") == {"10.1.0.1", "10.1.0.2"})
    assert {record.split()[2] for record in resolve("web", "SRV")} == {"8080"}
    kubernetes.delete(f"{namespace.services}/web")
    sync.wait_for()
    eventually(lambda: not resolve("web"))


def test_the_slices_of_a_service_are_merged(sync, namespace, kubernetes):
    namespace.add_slice("more", "web", "10.1.0.1", "10.1.0.2")
    namespace.add_slice("ipv6", "web", "fd00::1")
    sync.start()
    sync.wait_for("web 10.1.0.1", "web 10.1.0.2", "web fd00::1")
    eventually(lambda: resolve("web", "AAAA") == {"fd00::1"})
    kubernetes.delete(f"{namespace.slices}/more")
    sync.wait_for("web 10.1.0.1", "web fd00::1")


def test_annotations_describe_the_instances(sync, namespace):
    namespace.add_service("api", "10.1.0.2", ports={"http": 8080, "admin": 9090})
    namespace.annotate("web", {"service-sync": None})
    sync.start()
    (instance,) = sync.wait_for("api 10.1.0.2")
    assert (instance["Port"], instance["Tags"]) == (8080, ["k8s"])
    values = {"name": "shop", "port": "admin", "tags": r"v2, a\,b", "meta-team": "x", "weight": "7"}
    namespace.annotate("api", {f"service-{key}": value for key, value in values.items()})
    (instance,) = sync.wait_for("shop 10.1.0.2")
    assert (instance["Port"], instance["Tags"]) == (9090, ["k8s", "v2", "a,b"])
    assert instance["Weights"]["Passing"] == 7
    assert {"team": "x", "port-http": "8080"}.items() <= instance["Meta"].items()
    namespace.annotate("api", {"service-sync": "false"})
    sync.wait_for()


@pytest.mark.parametrize(
    ("key", "value"),
    [("sync", "maybe"), ("port", "none"), ("name", "consul"), ("weight", "x"), ("meta-a.b", "c")],
)
def test_an_invalid_annotation_is_reported_and_affects_no_other_service(sync, key, value):
    sync.namespace.add_service("broken", "10.1.0.2")
    sync.namespace.annotate("broken", {f"service-{key}": value})
    wait_for_log(sync.start(), "broken")
    eventually(lambda: resolve("web") == {"10.1.0.1"})


def test_flags_choose_and_name_the_services(sync, namespace, kubernetes):
    labels = {"export": namespace.name}
    namespace.add_service("plain", "10.1.0.2", sync=None, labels=labels)
    namespace.add_service("hidden", "10.1.0.3", sync="false", labels=labels)
    process = sync.start("-all")
    sync.wait_for("web 10.1.0.1", "plain 10.1.0.2")
    process.stop()

    other = Namespace(kubernetes, "second")
    other.add_service("plain", "10.1.0.4", sync=None, labels=labels)
    namespace.grant(*RULES, everywhere=True)
    naming = ("-service-prefix=eu-", "-add-namespace-suffix")
    sync.start(f"-selector=export={namespace.name}", *naming, everywhere=True)
    sync.wait_for(f"eu-plain-{namespace.name} 10.1.0.2", "eu-plain-second 10.1.0.4")
    kubernetes.patch(f"{namespace.services}/plain", {"metadata": {"labels": None}})
    sync.wait_for("eu-plain-second 10.1.0.4")


def test_the_addresses_of_consul_need_the_nodes_only_for_node_ports(sync, namespace, kubernetes):
    def expose(name: str, **spec: object) -> Any:
        namespace.add_service(name, "10.1.0.2")
        return kubernetes.patch(f"{namespace.services}/{name}", {"spec": spec})

    expose("fixed", externalIPs=["192.0.2.1"])
    expose("balanced", type="LoadBalancer")
    expose("alias", type="ExternalName", externalName="db.example.test")
    kubernetes.delete(f"{namespace.slices}/alias")
    node_port = expose("noded", type="NodePort")["spec"]["ports"][0]["nodePort"]
    endpoints = [{"addresses": ["10.1.0.2"], "nodeName": "worker"}]
    kubernetes.patch(f"{namespace.slices}/noded", {"endpoints": endpoints})
    status = {"addresses": [{"type": "InternalIP", "address": "10.2.0.1"}]}
    kubernetes.create("/api/v1/nodes", {"metadata": {"name": "worker"}, "status": status})

    process = sync.start("-addresses=consul")
    for warning in ("ExternalName", "until its load balancer", "cannot list resource"):
        wait_for_log(process, warning)
    status = {"loadBalancer": {"ingress": [{"hostname": "lb.example.test"}]}}
    kubernetes.patch(f"{namespace.services}/balanced/status", {"status": status})
    without_nodes = ("web 10.1.0.1", "fixed 192.0.2.1", "balanced lb.example.test")
    sync.wait_for(*without_nodes)

    namespace.grant({**RULES[0], "resources": ["nodes"]}, everywhere=True)
    instances = sync.wait_for(*without_nodes, "noded 10.2.0.1")
    ports = {instance["Service"]: instance["Port"] for instance in instances}
    assert ports == {"web": 8080, "fixed": 80, "balanced": 80, "noded": node_port}


def test_it_removes_only_what_it_has_registered(sync, namespace, kubernetes):
    process = sync.start()
    (own,) = sync.wait_for("web 10.1.0.1")
    process.stop()
    others = {
        "10.2.0.1": {},
        "10.2.0.2": own["Meta"] | {"tribune-k8s-cluster": "another"},
        "10.2.0.3": own["Meta"] | {"external-k8s-ns": "another"},
    }
    for address, meta in others.items():
        service = {"ID": address, "Service": "web", "Address": address, "Meta": meta}
        node = {"Node": NODE, "SkipNodeUpdate": True}
        sync.api.put("/v1/catalog/register", {**node, "Service": service})
    kubernetes.delete(f"{namespace.services}/web")
    wait_for_log(sync.start(), "updated the catalog")
    sync.wait_for(*(f"web {address}" for address in others))


def test_a_restart_catches_up_and_keeps_unchanged_instances(sync, namespace):
    namespace.add_service("db", "10.1.0.2")
    process = sync.start()
    _, web = sync.wait_for("db 10.1.0.2", "web 10.1.0.1")
    assert process.stop() == 0
    namespace.set_ready("db", {"10.1.0.3": True})
    wait_for_log(sync.start(), "registered=1 removed=1")
    assert web in sync.wait_for("db 10.1.0.3", "web 10.1.0.1")


def test_an_expired_resource_version_leads_to_a_new_list(sync, namespace, kubernetes):
    namespace.add_service("db", "10.1.0.2")
    relay = Relay(sync.sandbox, kubernetes)
    process = sync.start(kubeconfig=kubernetes.write_kubeconfig("relay", {}, relay.url))
    _, web = sync.wait_for("db 10.1.0.2", "web 10.1.0.1")
    relay.hold_watch()
    kubernetes.delete(f"{namespace.slices}/db")
    namespace.add_service("cache", "10.1.0.3")
    revision = kubernetes.get(namespace.slices)["metadata"]["resourceVersion"]
    body, etcd = json.dumps({"revision": revision}).encode(), urlsplit(kubernetes.etcd_url)
    assert fetch(etcd.port, "/v3/kv/compaction", method="POST", body=body).status == 200
    relay.released.set()
    assert web in sync.wait_for("cache 10.1.0.3", "web 10.1.0.1")
    assert any('"code":410' in response for response in relay.responses)
    assert "cannot follow" not in process.log()


def test_an_api_server_that_is_down_removes_nothing(sync, namespace, kubernetes):
    running = sync.start()
    (web,) = sync.wait_for("web 10.1.0.1")
    kubernetes.process.kill()
    try:
        wait_for_log(running, "cannot follow Kubernetes")
        started = sync.start()
        wait_for_log(started, "cannot follow Kubernetes")
        assert sync.instances() == [web]
    finally:
        kubernetes.process.start()
        kubernetes.wait_until_ready()
    wait_for_log(started, "following Kubernetes")
    started.stop()
    namespace.add_service("db", "10.1.0.2")
    # The instance has its old indexes, so it was never removed.
    assert web in sync.wait_for("db 10.1.0.2", "web 10.1.0.1")


def test_it_repairs_the_catalog_after_a_snapshot_restore(sync, namespace, cluster):
    sync.start()
    sync.wait_for("web 10.1.0.1")
    cluster.client.run("snapshot", "save", "before.snap")
    namespace.set_ready("web", {"10.1.0.2": True})
    sync.wait_for("web 10.1.0.2")
    cluster.client.run("snapshot", "restore", "before.snap")
    sync.wait_for("web 10.1.0.2")


@pytest.mark.parametrize("role", ["server", "client"])
def test_it_catches_up_after_an_outage_of_tribune(sync, namespace, cluster, role):
    agent, process = getattr(cluster, role), sync.start()
    sync.wait_for("web 10.1.0.1")
    agent.process.kill()
    try:
        namespace.set_ready("web", {"10.1.0.2": True})
        wait_for_log(process, "cannot sync everything")
    finally:
        agent.process.start()
    sync.wait_for("web 10.1.0.2")
    wait_for_log(process, "the catalog matches Kubernetes again")


@pytest.mark.parametrize(("granted", "missing"), [("list", "watch"), ("watch", "list")])
def test_a_missing_permission_in_kubernetes_is_named(sync, kubernetes, granted, missing):
    limited = Namespace(kubernetes, f"only-{granted}")
    limited.grant(*({**rule, "verbs": [granted]} for rule in RULES))
    process = dataclasses.replace(sync, namespace=limited).start()
    eventually(lambda: not process.is_running(), "the sync to exit")
    assert process.stop() == 1
    assert f"cannot {missing} resource" in process.log()


def test_an_unreadable_namespace_is_left_alone_while_the_others_go_on(sync, namespace, kubernetes):
    Namespace(kubernetes, "lost").add_service("db", "10.1.0.2")
    relay = Relay(sync.sandbox, kubernetes)
    kubeconfig = kubernetes.write_kubeconfig("relay", {}, relay.url)
    process = sync.start("-k8s-namespace=lost", kubeconfig=kubeconfig)
    db, web = sync.wait_for("db 10.1.0.2", "web 10.1.0.1")
    relay.refused = "/namespaces/lost/"
    wait_for_log(process, "cannot follow Kubernetes")
    # A second copy of the sync, which still reaches Kubernetes, has found another endpoint.
    newer = {"ID": "newer", "Service": "db", "Address": "10.1.0.3", "Meta": db["Meta"]}
    sync.api.put("/v1/catalog/register", {"Node": NODE, "SkipNodeUpdate": True, "Service": newer})
    sync.api.put("/v1/catalog/deregister", {"Node": NODE, "ServiceID": web["ID"]})
    sync.wait_for("db 10.1.0.2", "db 10.1.0.3", "web 10.1.0.1")
    namespace.set_ready("web", {"10.1.0.4": True})
    sync.wait_for("db 10.1.0.2", "db 10.1.0.3", "web 10.1.0.4")


def test_a_service_that_the_token_may_not_write_affects_no_other(sync, namespace):
    rules = f'node "{NODE}" {{ policy = "write" }}\nservice "web" {{ policy = "write" }}'
    limited = dataclasses.replace(sync, token=sync.api.create_token(rules=rules)["SecretID"])
    namespace.add_service("db", "10.1.0.2")
    wait_for_log(limited.start(), "service:write")
    sync.wait_for("web 10.1.0.1")


def test_a_plugin_runs_again_only_when_its_token_is_refused_or_expires(sync, namespace, kubernetes):
    def give(**status: str) -> None:
        sync.sandbox.write("new", json.dumps({"status": status})).rename(calls.with_name("output"))

    calls = sync.sandbox.write("calls", "")
    plugin = {
        "apiVersion": "client.authentication.k8s.io/v1",
        "command": "sh",
        "args": ["-c", 'cat output; echo "$KUBERNETES_EXEC_INFO" >> calls'],
        "provideClusterInfo": True,
    }
    relay = Relay(sync.sandbox, kubernetes)
    give(token="first")
    sync.start(kubeconfig=kubernetes.write_kubeconfig("plugin", {"exec": plugin}, relay.url))
    eventually(lambda: len(relay.responses) >= 4, "two lists and two watches")
    (call,) = calls.read_text().splitlines()
    assert json.loads(call)["spec"]["cluster"]["server"] == relay.url
    give(token="second", expirationTimestamp="2020-01-01T00:00:00Z")
    relay.refused = "Bearer first"
    eventually(lambda: len(calls.read_text().splitlines()) >= 5, "a call for each request")
    sync.wait_for("web 10.1.0.1")
