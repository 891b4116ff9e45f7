"""Envoy on a client agent of a cluster with access control and TLS, also while agents fail."""

import json
import signal
import uuid
from contextlib import contextmanager

import pytest
from apps import connect, echo_app, echoes, http_app, port_echoes
from sidecars import Sidecar, set_intention, set_protocol

from harness import Envoy, Load, eventually, fetch, free_port, plain_envoy, secure_cluster


@pytest.fixture(scope="module")
def cluster(sandbox):
    # The agent notices a changed token when its cached copy expires, by default after 30 seconds.
    return secure_cluster(sandbox, '-hcl=acl { token_ttl = "1s" }')


def flags(cluster, secret: str) -> list[str]:
    return [
        "-grpc-addr=https://127.0.0.1:8503",
        f"-grpc-ca-file={cluster.ca_file}",
        f"-token={secret}",
    ]


def start(cluster, service: str, token: dict | None = None, **options) -> Sidecar:
    token = token or cluster.client.api.create_token(service=service)
    sidecar = Sidecar(cluster.client, service, **options)
    return sidecar.start("envoy", *flags(cluster, token["SecretID"]))


def warnings_of(api, service: str) -> str:
    clients = [row for row in api.get("/v1/agent/xds") if row["ID"].startswith(service)]
    return json.dumps([row["Warnings"] for row in clients])


def is_connected(envoy: Envoy) -> bool:
    return envoy.stats("connected_state")["control_plane.connected_state"] == 1


@pytest.fixture(scope="module")
def web(sandbox, cluster):
    set_protocol(cluster.client, "http", "api")
    for service, port in [("api", http_app(sandbox, "api")), ("db", echo_app(sandbox))]:
        set_intention(cluster.client, "web", service, "allow")
        start(cluster, service, app_port=port)
    web = start(cluster, "web", upstreams=["api", "db"])
    web.wait_for("api", "api")
    eventually(lambda: port_echoes(web.upstreams["db"]))
    return web


@contextmanager
def undisturbed_traffic(web: Sidecar):
    """During the block, no request may fail, and no listener may be replaced."""
    listener_changes = "listener_(modified|removed)$"
    before = web.envoy.stats(listener_changes)
    with connect(web.upstreams["db"]) as connection:
        with Load(lambda: web.call("api"), pause_seconds=0.02) as load:
            load.wait_for_calls()
            yield load
            load.wait_for_calls()
        assert not load.failures
        assert echoes(connection)
    assert web.envoy.stats(listener_changes) == before


def change_route(cluster, web: Sidecar) -> str:
    """Waits until Envoy follows a new router, and returns the path that the router sets."""
    path = f"/{uuid.uuid4()}"
    route = {"Match": {"HTTP": {"PathExact": "/"}}, "Destination": {"PrefixRewrite": path}}
    cluster.server.api.write_entry("service-router", "api", Routes=[route])
    wait_for_path(web, path)
    return path


def wait_for_path(web: Sidecar, path: str) -> None:
    eventually(lambda: fetch(web.upstreams["api"]).json()["path"] == path, "the router to apply")


def test_calls_without_an_intention_are_denied(cluster, web):
    guest = start(cluster, "guest", upstreams=["api", "db"])
    guest.wait_for_status("api", 403)
    assert not port_echoes(guest.upstreams["db"])
    guest.process.kill()


@pytest.mark.parametrize("kind", ["anonymous", "unknown", "read-only", "other-service"])
def test_a_wrong_token_gets_no_configuration(sandbox, cluster, web, kind):
    api, port = cluster.client.api, free_port()
    secret = {
        "anonymous": "",
        "unknown": str(uuid.uuid4()),
        "read-only": api.create_token(rules='service_prefix "" { policy = "read" }')["SecretID"],
        "other-service": api.create_token(service="db")["SecretID"],
    }[kind]
    # The command itself would fail with some of these tokens.
    arguments = ["-sidecar-for=web", "-bootstrap", f"-admin-bind=127.0.0.1:{port}"]
    bootstrap = cluster.client.run(
        "connect", "envoy", *arguments, *flags(cluster, api.token)
    ).stdout
    path = sandbox.write(f"{kind}.json", bootstrap.replace(api.token, secret))
    envoy = plain_envoy(sandbox, kind, path, port)

    reason = "ACL not found" if kind == "unknown" else "Permission denied"
    envoy.process.wait_until(lambda: reason in envoy.process.log(), "the refusal")
    assert envoy.clusters() == {"local_agent"}
    assert not envoy.listeners()
    envoy.process.kill()


@pytest.mark.parametrize("change", ["deleted", "restricted"])
def test_a_stream_without_its_permission_gets_only_intentions(sandbox, cluster, web, change):
    api, service = cluster.client.api, f"job-{change}"
    token = api.create_token(service=service)
    set_protocol(cluster.client, "http", service)
    set_intention(cluster.client, service, "api", "allow")
    set_intention(cluster.client, "guest", service, "allow")
    job = start(cluster, service, token, upstreams=["api"], app_port=http_app(sandbox, service))
    job.wait_for("api", "api")
    guest = start(cluster, "guest", upstreams=[service])
    guest.wait_for(service, service)

    path = f"/v1/acl/token/{token['AccessorID']}"
    if change == "deleted":
        cluster.server.api.delete(path)
    else:
        cluster.server.api.put(path, {"ServiceIdentities": [{"ServiceName": "other"}]})
    eventually(lambda: "its permission" in warnings_of(api, service), "the agent to notice")

    new_path = change_route(cluster, web)
    guest.wait_for(service, service)
    set_intention(cluster.client, "guest", service, "deny")
    guest.wait_for_status(service, 403)
    assert fetch(job.upstreams["api"]).json()["path"] != new_path
    job.process.kill()
    guest.process.kill()


def test_streams_and_traffic_continue_while_the_servers_are_down(cluster, web):
    with undisturbed_traffic(web) as load:
        cluster.server.process.kill()
        try:
            load.wait_for_calls(200)
            assert is_connected(web.envoy)
            assert port_echoes(web.upstreams["db"])
        finally:
            cluster.server.process.start()
            cluster.server.wait_until_ready()
        change_route(cluster, web)


def test_a_restart_of_the_agent_loses_no_request(cluster, web):
    with undisturbed_traffic(web) as load:
        cluster.client.process.kill()
        load.wait_for_calls()
        cluster.client.process.start()
        cluster.client.wait_until_ready()
        change_route(cluster, web)


def test_a_restart_of_the_agent_without_servers_loses_no_request(cluster, web):
    with undisturbed_traffic(web) as load:
        cluster.server.process.kill()
        cluster.client.process.kill()
        cluster.client.process.start()
        load.wait_for_calls(300)
        cluster.server.process.start()
        cluster.server.wait_until_ready()
        cluster.client.wait_until_ready()
        change_route(cluster, web)


def test_envoy_follows_a_restored_snapshot(cluster, web):
    with undisturbed_traffic(web):
        saved_path = change_route(cluster, web)
        cluster.server.run("snapshot", "save", "backup.snap")
        change_route(cluster, web)
        cluster.server.run("snapshot", "restore", "backup.snap")
        wait_for_path(web, saved_path)
        change_route(cluster, web)


def test_a_graceful_restart_of_the_agent_loses_no_request(cluster, web):
    with undisturbed_traffic(web) as load:
        cluster.client.process.stop(signal.SIGTERM)
        load.wait_for_calls()
        cluster.client.process.start()
        cluster.client.wait_until_ready()
        change_route(cluster, web)
