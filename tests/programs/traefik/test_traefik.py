"""Traefik routes to the healthy instances that its token may read, and into the mesh."""

import pytest

from harness import Agent, Instance, Process, Sandbox, acl_agent, eventually, fetch, free_port
from manual import program_token


@pytest.fixture(scope="module")
def agent(sandbox: Sandbox) -> Agent:
    return acl_agent(sandbox)


def test_the_routes_follow_the_instances_that_the_token_may_read(agent):
    a, b, port = Instance(agent, "a"), Instance(agent, "b"), free_port()
    Instance(agent, "hidden").register("hidden")
    a.register("web")
    traefik = start_traefik(agent, port, program_token("traefik", agent))

    def responders() -> set[str]:
        return {served_by(port, "/web") for _ in range(6)}

    traefik.wait_for({"a"}, responders, "the first instance")
    b.register("web")
    traefik.wait_for({"a", "b"}, responders, "a new instance")
    a.is_healthy = False
    traefik.wait_for({"b"}, responders, "a failed instance to leave")
    a.is_healthy = True
    traefik.wait_for({"a", "b"}, responders, "a recovered instance to return")
    b.deregister()
    traefik.wait_for({"a"}, responders, "a deregistered instance to leave")
    assert fetch(port, "/hidden").status == 404


def test_a_sidecar_admits_traefik_until_an_intention_denies_it(agent):
    def service_token(service: str) -> str:
        return agent.api.create_token(service=service)["SecretID"]

    intention = "/v1/connect/intentions/exact?source=traefik&destination=db"
    tags = ["traefik.enable=true", "traefik.consulcatalog.connect=true"]
    agent.api.register("db", Instance(agent, "db").port, Tags=tags, Connect={"SidecarService": {}})
    agent.api.put(intention, {"Action": "allow"})
    proxy = ("connect", "proxy", "-sidecar-for=db", f"-token={service_token('db')}")
    sidecar, port = agent.spawn("sidecar", *proxy), free_port()
    mesh = ("connectAware=true", "exposedByDefault=false")
    traefik = start_traefik(agent, port, service_token("traefik"), *mesh)
    traefik.wait_for("db", lambda: served_by(port, "/db"), "a request to pass the sidecar")

    agent.api.put(intention, {"Action": "deny"})
    sidecar.wait_for(502, lambda: fetch(port, "/db").status, "the sidecar to refuse")
    eventually(lambda: "traefik => db" in sidecar.log(), "the sidecar to log the refusal")


def start_traefik(agent: Agent, port: int, token: str, *settings: str) -> Process:
    """`settings` are for the provider `consulCatalog`."""
    common = (
        "endpoint.address=127.0.0.1:8500",
        f"endpoint.token={token}",
        "refreshInterval=1s",
        "defaultRule=Path(`/{{ .Name }}`)",
    )
    return agent.sandbox.start(
        "traefik",
        "traefik",
        "--global.checkNewVersion=false",
        f"--entryPoints.web.address=127.0.0.1:{port}",
        "--providers.providersThrottleDuration=100ms",
        *(f"--providers.consulCatalog.{setting}" for setting in common + settings),
    )


def served_by(port: int, path: str) -> str:
    response = fetch(port, path)
    assert response.status == 200, f"{response.status} {response.text}"
    return response.text
