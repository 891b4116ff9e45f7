"""Changes reach the Envoys that they concern, in an order that loses no request."""

import pytest
from apps import http_app
from sidecars import Sidecar, failed_updates, set_intention, set_protocol, subsets

from harness import Load, dev_agent, eventually, fetch, free_port, is_listening


@pytest.fixture(scope="module")
def agent(sandbox):
    agent = dev_agent(sandbox)
    agent.api.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
    return agent


@pytest.fixture(scope="module")
def instances(sandbox, agent):
    return {
        name: Sidecar(
            agent, service, http_app(sandbox, name), ID=name, Meta={"version": name}
        ).start()
        for service, name in [("api", "v1"), ("api", "v2"), ("admin", "admin")]
    }


@pytest.fixture
def web(agent, instances):
    web = Sidecar(agent, "web", upstreams=["api"]).start()
    web.wait_for("api", "v1", "v2")
    yield web
    failed = failed_updates(web.envoy)
    web.process.kill()
    for kind in ("router", "splitter", "resolver", "intentions"):
        agent.api.delete_entry(f"service-{kind}", "api")
    for instance in instances.values():
        instance.set_health("passing")
    assert not failed


def wait_for_only(load: Load, instance: str) -> None:
    eventually(lambda: load.results[-10:] == [instance] * 10, f"all calls to reach {instance}")


def test_changes_of_routes_and_splits_lose_no_request(agent, web):
    api = agent.api
    with Load(lambda: web.call("api"), workers=3, pause_seconds=0.001) as load:
        for _ in range(3):
            api.write_entry("service-resolver", "api", Subsets=subsets("v1", "v2"))
            for subset in ("v1", "v2"):
                splits = [{"Weight": 100, "ServiceSubset": subset}]
                api.write_entry("service-splitter", "api", Splits=splits)
                wait_for_only(load, subset)
            api.write_entry("service-router", "api", Routes=[{"Destination": {"Service": "admin"}}])
            wait_for_only(load, "admin")
            for kind in ("splitter", "router", "resolver"):
                api.delete_entry(f"service-{kind}", "api")
            load.wait_for_result("v1")
    assert not load.failures


def test_bursts_of_changes_lose_no_request(agent, web):
    """Some clusters change or become obsolete before Envoy has their endpoints."""
    with Load(lambda: web.call("api"), workers=3, pause_seconds=0.001) as load:
        for burst in range(20):
            for step in range(1 + burst % 5):
                agent.api.write_entry(
                    "service-resolver",
                    "api",
                    Subsets=subsets("v1", "v2"),
                    DefaultSubset=("v1", "v1", "v2", "")[step % 4],
                    ConnectTimeout=f"{60 + step}s",
                )
            agent.api.write_entry("service-resolver", "api", Redirect={"Service": "admin"})
            load.wait_for_calls(10)
            wait_for_only(load, "admin")
            eventually(lambda: not any(web.envoy.stats("warming_clusters").values()))
            assert not failed_updates(web.envoy)
    assert not load.failures


def test_a_failover_and_the_return_lose_no_request(agent, instances, web):
    with Load(lambda: web.call("api")) as load:
        agent.api.write_entry(
            "service-resolver",
            "api",
            Subsets=subsets("v1", "v2"),
            DefaultSubset="v1",
            Failover={"*": {"Service": "admin"}},
        )
        wait_for_only(load, "v1")
        for status, instance in [("critical", "admin"), ("passing", "v1")]:
            instances["v1"].set_health(status)
            wait_for_only(load, instance)
    assert not load.failures


def test_an_instance_that_refuses_connections_loses_no_request(agent, web):
    with Load(lambda: web.call("api")) as load:
        Sidecar(agent, "api", ID="never-started")
        eventually(lambda: any(web.envoy.stats("api.*upstream_cx_connect_fail").values()))
        load.wait_for_calls()
        agent.api.deregister("never-started")
    assert not load.failures


def test_upstreams_and_intentions_of_others_lose_no_request(agent, web):
    with Load(lambda: web.call("api")) as load:
        set_intention(agent, "batch", "api", "deny")
        port = web.upstreams["admin"] = free_port()
        web.register()
        web.wait_for("admin", "admin")
        del web.upstreams["admin"]
        web.register()
        eventually(lambda: f"admin:127.0.0.1:{port}" not in web.envoy.listeners())
        eventually(lambda: not is_listening(port), "the upstream's port to close")
        load.wait_for_calls()
    assert not load.failures


def test_a_change_of_health_updates_only_the_endpoints_of_callers(agent, instances, web):
    unrelated = Sidecar(agent, "reports", upstreams=["admin"]).start()
    unrelated.wait_for("admin", "admin")

    def updates() -> list[dict]:
        return [
            unrelated.envoy.stats(r"\.update_attempt$"),
            web.envoy.stats(r"\b[clrs]ds\..*update_attempt$"),
        ]

    before = updates()
    assert all(before)
    with Load(lambda: web.call("api")) as load:
        for _ in range(3):
            instances["v1"].set_health("critical")
            wait_for_only(load, "v2")
            instances["v1"].set_health("passing")
            load.wait_for_result("v1")
    assert not load.failures
    assert updates() == before


def test_a_running_envoy_follows_a_change_of_protocol(sandbox, agent):
    blog = Sidecar(agent, "blog", http_app(sandbox, "blog"), upstreams=["blog"]).start()

    def protocol_in_use() -> str:
        return (
            "http" if "x-request-id" in fetch(blog.upstreams["blog"]).json()["headers"] else "tcp"
        )

    for protocol in ("tcp", "http"):
        set_protocol(agent, protocol, "blog")
        eventually(lambda protocol=protocol: protocol_in_use() == protocol, protocol)
    assert not failed_updates(blog.envoy)


def test_envoy_keeps_serving_until_its_service_is_registered_again(agent, web):
    with Load(lambda: web.call("api")) as load:
        agent.api.deregister("web")
        load.wait_for_calls(50)
        web.upstreams["admin"] = free_port()
        web.register()
        web.wait_for("admin", "admin")
    assert not load.failures
