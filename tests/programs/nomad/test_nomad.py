"""Nomad's jobs on a client agent, with default deny, TLS and workload identity.

The Connect jobs run twice, side by side: `api-envoy` has Envoy as its proxy, and `api-tribune`
has the built-in one. All jobs start at once, since Nomad checks a sidecar only every ten seconds.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path

import guide
import pytest
from nomad_agent import HOST_ADDRESS, Nomad

from harness import Agent, Load, Response, Sandbox, eventually, fetch, secure_cluster

PROXIES = ("envoy", "tribune")
each_proxy = pytest.mark.parametrize("proxy", PROXIES)


@pytest.fixture(scope="module")
def agent(sandbox: Sandbox) -> Agent:
    config = sandbox.write("for-nomad.hcl", guide.block("for-nomad.hcl"))
    return secure_cluster(sandbox, f"-config-file={config}").client


@pytest.fixture(scope="module")
def nomad(sandbox: Sandbox, agent: Agent) -> Nomad:
    nomad = Nomad(sandbox, agent)
    nomad.run(Path(__file__).with_name("plain.nomad.hcl").read_text())
    for proxy in PROXIES:
        defaults = rename(guide.block("api-defaults.hcl"), proxy)
        agent.run("config", "write", str(sandbox.write("defaults.hcl", defaults)))
        allow(agent, "web", proxy)
        # The tests call the upstream from outside the allocation.
        open_upstream = {"upstreams {": 'upstreams {\nlocal_bind_address = "0.0.0.0"'}
        for job in (
            guide.block("api.nomad.hcl"),
            guide.edit(guide.block("web.nomad.hcl"), open_upstream),
            Path(__file__).with_name("ingress.nomad.hcl").read_text(),
        ):
            nomad.run(connect_job(job, proxy))
    return nomad


def test_nomad_registers_itself(agent: Agent, nomad: Nomad) -> None:
    eventually(lambda: healthy(agent, "nomad") and healthy(agent, "nomad-client"))


def test_a_plain_job_registers_its_service_and_check(agent: Agent, nomad: Nomad) -> None:
    nomad.wait_for_deployment("plain")
    (instance,) = eventually(lambda: healthy(agent, "plain"))
    assert instance["Node"]["Node"] == "client"
    assert instance["Service"]["Tags"] == ["from-nomad"]
    assert "page" in [check["Name"] for check in instance["Checks"]]
    assert "plain" in logged_in_services(agent)


def test_a_template_follows_keys_and_services(agent: Agent, nomad: Nomad) -> None:
    eventually(lambda: nomad.read("plain", "app/local/index.html") == "grey, 1 healthy")
    agent.run("kv", "put", "colour", "blue")
    eventually(lambda: nomad.read("plain", "app/local/index.html") == "blue, 1 healthy")


@each_proxy
def test_one_job_calls_another_through_two_sidecars(nomad: Nomad, proxy: str) -> None:
    call = upstream(nomad, proxy)
    assert (call().headers["Server"] == "envoy") == (proxy == "envoy")
    eventually(lambda: "version" in nomad.read(f"web-{proxy}", "alloc/logs/app.stdout.0"))


@each_proxy
def test_an_exposed_check_passes_and_opens_only_its_path(
    agent: Agent, nomad: Nomad, proxy: str
) -> None:
    nomad.wait_for_deployment(f"api-{proxy}")
    sidecar = eventually(lambda: healthy(agent, f"api-{proxy}-sidecar-proxy"))[0]
    (exposed,) = sidecar["Service"]["Proxy"]["Expose"]["Paths"]
    assert fetch(exposed["ListenerPort"], "/health", host=HOST_ADDRESS).status == 200
    assert fetch(exposed["ListenerPort"], "/", host=HOST_ADDRESS).status == 404


@each_proxy
def test_a_deny_stops_the_calls(agent: Agent, nomad: Nomad, proxy: str) -> None:
    call = upstream(nomad, proxy)
    agent.run("intention", "create", "-replace", "-deny", f"web-{proxy}", f"api-{proxy}")
    wait_for_status(call, 403)
    allow(agent, "web", proxy)
    wait_for_status(call, 200)


@each_proxy
def test_an_ingress_gateway_reaches_a_job_once_it_is_allowed(
    agent: Agent, nomad: Nomad, proxy: str
) -> None:
    nomad.wait_for_deployment(f"ingress-{proxy}")
    (gateway,) = eventually(lambda: healthy(agent, f"ingress-{proxy}"))
    port = gateway["Service"]["Port"]
    call = partial(fetch, port, host=HOST_ADDRESS, headers={"Host": "api.example.com"})
    wait_for_status(call, 403)
    allow(agent, "ingress", proxy)
    wait_for_status(call, 200)


def test_a_rolling_update_loses_no_request(nomad: Nomad) -> None:
    job = guide.edit(guide.block("api.nomad.hcl"), {"version 1": "version 2"})
    loads = {
        proxy: Load(partial(successful_text, upstream(nomad, proxy)), pause_seconds=0.03)
        for proxy in PROXIES
    }
    with loads["envoy"], loads["tribune"]:
        for proxy, load in loads.items():
            load.wait_for_result("version 1")
            nomad.run(connect_job(job, proxy))
        for proxy, load in loads.items():
            load.wait_for_result("version 2")
            nomad.wait_for_deployment(f"api-{proxy}")
            load.wait_for_calls()
    for proxy, load in loads.items():
        assert load.failures == [], proxy
        assert set(load.results[-10:]) == {"version 2"}, proxy


def test_envoy_rejected_no_configuration(agent: Agent, nomad: Nomad) -> None:
    upstream(nomad, "envoy")
    assert agent.api.metric("xds.server.streams") > 0
    assert agent.api.metric("xds.server.rejections") == 0


def test_stopped_jobs_leave_no_services_tokens_or_streams(agent: Agent, nomad: Nomad) -> None:
    for job in nomad.api.get("/v1/jobs"):
        nomad.api.delete(f"/v1/job/{job['ID']}?no_shutdown_delay=true")
    remaining = {"consul", "nomad", "nomad-client"}
    eventually(lambda: set(agent.api.get("/v1/catalog/services")) == remaining, "deregistration")
    eventually(lambda: not workload_tokens(agent), "all workloads to log out")
    eventually(lambda: agent.api.metric("xds.server.streams") == 0, "all streams to end")


def rename(hcl: str, proxy: str) -> str:
    for name in ("api", "web", "ingress"):
        hcl = hcl.replace(f'"{name}"', f'"{name}-{proxy}"')
    return hcl


def connect_job(hcl: str, proxy: str) -> str:
    return guide.with_proxy(rename(hcl, proxy), proxy)


def allow(agent: Agent, caller: str, proxy: str) -> None:
    agent.run("intention", "create", "-replace", f"{caller}-{proxy}", f"api-{proxy}")


def upstream(nomad: Nomad, proxy: str) -> Callable[[], Response]:
    """Waits until `web` reaches `api`, and returns a function that makes this call."""
    nomad.wait_for_deployment(f"api-{proxy}")
    nomad.wait_for_deployment(f"web-{proxy}")
    call = partial(fetch, 9191, host=nomad.bridge_address(f"web-{proxy}"))
    wait_for_status(call, 200)
    return call


def wait_for_status(call: Callable[[], Response], status: int) -> None:
    """Requires enough responses in a row to include both instances."""

    def has_status() -> bool:
        for _ in range(20):
            response = call()
            assert response.status == status, response.text
        return True

    eventually(has_status, f"status {status}")


def successful_text(call: Callable[[], Response]) -> str:
    response = call()
    assert response.status == 200, response.text
    return response.text.strip()


def healthy(agent: Agent, service: str) -> list[dict]:
    return agent.api.get(f"/v1/health/service/{service}?passing")


def workload_tokens(agent: Agent) -> list[dict]:
    return agent.api.get("/v1/acl/tokens?authmethod=nomad-workloads")


def logged_in_services(agent: Agent) -> set[str]:
    return {
        identity["ServiceName"]
        for token in workload_tokens(agent)
        for identity in token.get("ServiceIdentities") or []
    }
