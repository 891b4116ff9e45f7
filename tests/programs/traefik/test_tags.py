"""Tribune's balancer routes each set of tags as Traefik does or Fabio documents, or it warns.

Both proxies follow one agent, which has one set at a time.
"""

import itertools
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from tag_sets import AUTH_PORT, SERVICE_PORT, Request, TagSet, read_sets, send, start_instances

from harness import Agent, Process, Sandbox, dev_agent, fetch

TRAEFIK_SETS = read_sets("traefik.txt", "traefik-options.txt")
FABIO_SETS = read_sets("fabio.txt", "fabio-options.txt")
TRIBUNE = "127.0.2.1"
STATUS_PORT = 9090
# For each syntax, the addresses of the entry points `web` and `websecure`, and `http` and `https`.
TRAEFIK = {"v2": ("127.0.2.2", "127.0.2.3"), "v3": ("127.0.2.4", "127.0.2.5")}
# The same for entry points without `http.tls`.
TRAEFIK_BARE = {"v2": "127.0.2.6", "v3": "127.0.2.7"}

_markers = itertools.count()


@pytest.fixture(scope="module")
def agent(sandbox: Sandbox) -> Agent:
    agent = dev_agent(sandbox)
    agent.run("tls", "ca", "create")
    agent.run("tls", "cert", "create", "-server")
    start_instances(sandbox, *certificate_and_key(sandbox))
    return agent


@pytest.fixture(scope="module")
def traefiks(agent: Agent) -> dict[str, Process]:
    return {syntax: start_traefik(agent, syntax) for syntax in TRAEFIK}


@pytest.fixture(scope="module")
def balancer(agent: Agent) -> Process:
    certificate, key = certificate_and_key(agent.sandbox)
    settings = f"""load_balancer {{
      listen           = "{TRIBUNE}:80"
      listen_https     = "{TRIBUNE}:443"
      listeners        = [
        {{ name = "db", listen = "{TRIBUNE}:3306", protocol = "tcp" }},
        {{ name = "fabio", listen = "{TRIBUNE}:9999", protocol = "http" }},
      ]
      certificates     = [{{ cert_file = "{certificate}", key_file = "{key}" }}]
      routes_from_tags = true
      show_error_details = true
      allowed_auth_urls = ["http://127.0.1.1:{AUTH_PORT}", "http://127.0.1.2:{AUTH_PORT}"]
    }}"""
    file = agent.sandbox.write("lb.hcl", settings)
    return agent.spawn(
        "lb", "lb", f"-config-file={file}", f"-status-listen={TRIBUNE}:{STATUS_PORT}"
    )


@pytest.mark.parametrize("tag_set", TRAEFIK_SETS, ids=lambda tag_set: tag_set.name)
def test_traefik_does_what_is_recorded(agent, traefiks, tag_set):
    address = TRAEFIK[tag_set.syntax][tag_set.names_entry_point_http()]
    if not tag_set.has_entry_point_tls:
        address = TRAEFIK_BARE[tag_set.syntax]
    with registered(agent, tag_set) as marker:
        wait_for_marker(traefiks[tag_set.syntax], address, marker)
        results = [send(tag_set, request, address) for request in tag_set.requests]
    assert results == [request.expected for request in tag_set.requests]


@pytest.mark.parametrize("tag_set", TRAEFIK_SETS + FABIO_SETS, ids=lambda tag_set: tag_set.name)
def test_tribune_does_the_same_or_warns(agent, balancer, tag_set):
    def expected(request: Request) -> str:
        assert request.ours is None or tag_set.warnings, "a difference needs a warning"
        return request.ours or request.expected

    def missing_warnings() -> list[str]:
        [table] = fetch(STATUS_PORT, "/v1/agent/load-balancers/routes", host=TRIBUNE).json()
        shown = "\n".join(warning["Text"] for warning in table["Warnings"])
        return [text for text in tag_set.warnings if text not in shown]

    with registered(agent, tag_set) as marker:
        wait_for_marker(balancer, TRIBUNE, marker)
        # The balancer reads the instances of each service by itself, so the marker may be early.
        balancer.wait_for(
            [expected(request) for request in tag_set.requests],
            lambda: [send(tag_set, request, TRIBUNE) for request in tag_set.requests],
            "the routes",
        )
        balancer.wait_for([], missing_warnings, "the warnings")


@contextmanager
def registered(agent: Agent, tag_set: TagSet) -> Iterator[str]:
    """Registers the set, and after it a service with a new host. Yields that host."""
    marker = f"marker-{next(_markers)}"
    ids = [f"{marker}-{number}" for number, _ in enumerate(tag_set.services, 1)]
    for number, service in enumerate(tag_set.services, 1):
        fields = {"ID": ids[number - 1], "Address": f"127.0.1.{number}", "Tags": service.tags}
        checks = [{"TTL": "1h", "Status": service.check}] if service.check else []
        agent.api.register(service.name, SERVICE_PORT, Checks=checks, **fields)
    tags = ["traefik.enable=true", f"traefik.http.routers.{marker}.priority=1000000"]
    agent.api.register(marker, SERVICE_PORT, Address="127.0.3.1", Tags=tags)
    try:
        yield marker
    finally:
        for service_id in (*ids, marker):
            agent.api.deregister(service_id)


def wait_for_marker(proxy: Process, address: str, marker: str) -> None:
    def instance() -> str:
        return fetch(80, host=address, headers={"Host": marker}).json()["address"]

    proxy.wait_for("127.0.3.1", instance, "the last service")


def certificate_and_key(sandbox: Sandbox) -> tuple[Path, Path]:
    name = sandbox.directory / "dc1-server-consul-0"
    return Path(f"{name}.pem"), Path(f"{name}-key.pem")


def start_traefik(agent: Agent, syntax: str) -> Process:
    """Sets Traefik up like the balancer: only enabled services, and TLS for all of port 443."""
    first, second = TRAEFIK[syntax]
    # Without a default certificate, Traefik generates an RSA key at each change.
    certificate, key = certificate_and_key(agent.sandbox)
    store = f'[tls.stores.default.defaultCertificate]\ncertFile="{certificate}"\nkeyFile="{key}"'
    return agent.sandbox.start(
        f"traefik-{syntax}",
        "traefik",
        "--global.checkNewVersion=false",
        "--global.sendAnonymousUsage=false",
        f"--core.defaultRuleSyntax={syntax}",
        f"--entryPoints.web.address={first}:80",
        f"--entryPoints.websecure.address={first}:443",
        "--entryPoints.websecure.http.tls=true",
        f"--entryPoints.http.address={second}:80",
        f"--entryPoints.https.address={second}:443",
        "--entryPoints.https.http.tls=true",
        f"--entryPoints.bare.address={TRAEFIK_BARE[syntax]}:80",
        f"--entryPoints.baresecure.address={TRAEFIK_BARE[syntax]}:443",
        f"--entryPoints.db.address={first}:3306",
        f"--providers.file.filename={agent.sandbox.write(f'{syntax}.toml', store)}",
        "--providers.providersThrottleDuration=10ms",
        "--providers.consulCatalog.endpoint.address=127.0.0.1:8500",
        "--providers.consulCatalog.exposedByDefault=false",
        "--providers.consulCatalog.refreshInterval=100ms",
    )
