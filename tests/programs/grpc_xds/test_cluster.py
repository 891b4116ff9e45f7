"""gRPC clients use a client agent, in a cluster with access control and TLS."""

import signal

import pytest
from callers import GrpcClient, start_client
from services import define_subsets, split, start_instance, start_instances

from harness import Cluster, Sandbox, eventually, secure_cluster


@pytest.fixture
def cluster(sandbox: Sandbox) -> Cluster:
    return secure_cluster(sandbox)


def reader_token(cluster: Cluster, service: str) -> dict[str, str]:
    rules = f'service "{service}" {{ policy = "read" }}\nnode_prefix "" {{ policy = "read" }}'
    return cluster.server.api.create_token(rules=rules)


def connect(cluster: Cluster, library: str, token: dict[str, str]) -> GrpcClient:
    return start_client(
        cluster.client,
        library,
        "-grpc-addr=https://127.0.0.1:8503",
        f"-grpc-ca-file={cluster.ca_file}",
        f"-token={token['SecretID']}",
    )


def test_a_client_gets_updates_until_its_token_is_deleted(cluster, library):
    start_instance(cluster.server, "remote")
    token = reader_token(cluster, "web")
    client = connect(cluster, library, token)
    client.wait_for("remote")
    start_instance(cluster.client, "local")
    client.wait_for("remote", "local")

    api = cluster.client.api
    eventually(lambda: api.metric("xds.server.streams") == 1, "the stream to be counted")
    cluster.server.api.delete(f"/v1/acl/token/{token['AccessorID']}")
    eventually(lambda: api.metric("xds.server.streams") == 0, "the stream to end")


def test_the_error_of_a_call_names_the_missing_permission(cluster, library):
    start_instance(cluster.server, "a")
    token = reader_token(cluster, "other")
    client = connect(cluster, library, token)

    def names_the_permission() -> bool:
        assert "lacks permission 'service:read' on \"web\"" in client.error()
        return True

    # For a moment, grpc-go may report only that it has no addresses.
    assert client.error()
    eventually(names_the_permission, "the error to name the permission")
    assert token["SecretID"] not in client.error() + cluster.client.process.log()


def test_no_call_is_lost_when_the_agent_restarts(cluster, library):
    start_instances(cluster.server, "v1", "v2", "v3")
    define_subsets(cluster.server, "v1", "v2", "v3")
    client = connect(cluster, library, reader_token(cluster, "web"))
    with client.losing_no_call() as load:
        for signal_number, canary in ((signal.SIGTERM, "v2"), (signal.SIGKILL, "v3")):
            split(cluster.server, **{"v1": 50, canary: 50})
            client.wait_for("v1", canary)
            cluster.client.process.stop(signal_number)
            load.wait_for_calls()
            # The client can only learn of this change by reconnecting. Adding a subset here would
            # fail a few calls in grpc-go: to work around its race, the agent must know the
            # client's current routes.
            split(cluster.server, **{canary: 100})
            cluster.client.process.start()
            client.wait_for(canary)


def test_no_call_is_lost_when_the_instances_share_the_restarting_agent(cluster, library):
    agent = cluster.client
    start_instances(agent, "a", "b")
    client = connect(cluster, library, reader_token(cluster, "web"))
    client.wait_for("a", "b")
    with client.losing_no_call():
        agent.process.stop()
        agent.process.start()
        agent.wait_until_ready()
        start_instance(agent, "c")
        client.wait_for("a", "b", "c")
