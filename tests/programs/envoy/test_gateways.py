"""Envoy as an ingress gateway and as a terminating gateway, with either proxy on the other side."""

import ssl

import pytest
from apps import connect, echo_app, echoes, http_app, port_echoes
from sidecars import (
    PROXIES,
    Sidecar,
    failed_updates,
    served_by,
    set_intention,
    set_protocol,
    subsets,
)

from harness import Envoy, connect_envoy, dev_agent, eventually, fetch, free_port


@pytest.fixture(scope="module")
def agent(sandbox):
    agent = dev_agent(sandbox)
    agent.api.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
    return agent


def start_gateway(agent, kind: str, name: str) -> Envoy:
    """The gateway starts before its entry exists."""
    address = f"-address=127.0.0.1:{free_port()}"
    envoy = connect_envoy(agent, name, f"-gateway={kind}", f"-service={name}", "-register", address)
    envoy.wait_until_ready()
    return envoy


@pytest.fixture(scope="module")
def ingress(sandbox, agent):
    """The gateway's ports, by purpose."""
    envoy = start_gateway(agent, "ingress", "edge")
    set_protocol(agent, "tcp", "db")
    Sidecar(agent, "db", echo_app(sandbox)).start("envoy")
    Sidecar(agent, "api", http_app(sandbox, "api")).start("envoy")
    Sidecar(agent, "shop", http_app(sandbox, "shop")).start("tribune")
    shop = {"Name": "shop", "Hosts": ["shop.test"], "RequestHeaders": {"Set": {"x-via": "edge"}}}
    listeners = {
        "tcp": {"Protocol": "tcp", "Services": [{"Name": "db"}]},
        "tcp+tls": {"Protocol": "tcp", "Services": [{"Name": "db"}], "TLS": {"Enabled": True}},
        "http": {"Protocol": "http", "Services": [{"Name": "api"}, shop]},
        "https": {"Protocol": "http", "Services": [shop], "TLS": {"Enabled": True}},
        "wildcard": {"Protocol": "http", "Services": [{"Name": "*"}]},
    }
    ports = {name: free_port() for name in listeners}
    agent.api.write_entry(
        "ingress-gateway",
        "edge",
        Listeners=[{"Port": ports[name], **fields} for name, fields in listeners.items()],
    )
    yield ports
    assert not failed_updates(envoy)


def connect_with_tls(agent, port: int, host: str) -> ssl.SSLSocket:
    context = ssl.create_default_context(cadata=agent.roots()["Roots"][0]["RootCert"])
    return eventually(
        lambda: context.wrap_socket(connect(port), server_hostname=host),
        f"a certificate for {host}",
    )


def test_an_ingress_gateway_forwards_tcp(ingress):
    eventually(lambda: port_echoes(ingress["tcp"]))


@pytest.mark.parametrize(
    ("listener", "host", "instance"),
    [
        ("http", "api.ingress.consul", "api"),
        ("http", "shop.test", "shop"),
        ("http", "SHOP.test:8080", "shop"),
        ("wildcard", "shop.ingress.dc1.consul", "shop"),
    ],
)
def test_an_ingress_gateway_routes_by_host(ingress, listener, host, instance):
    assert eventually(lambda: served_by(ingress[listener], headers={"Host": host})) == instance
    assert fetch(ingress[listener], headers={"Host": "unknown.test"}).status == 404


def test_an_ingress_gateway_changes_headers(ingress):
    request = eventually(lambda: fetch(ingress["http"], headers={"Host": "shop.test"}).json())
    assert request["headers"]["x-via"] == "edge"


def test_an_ingress_gateway_has_a_certificate_for_its_hosts(agent, ingress):
    with connect_with_tls(agent, ingress["tcp+tls"], "db.ingress.consul") as connection:
        assert echoes(connection)
    with connect_with_tls(agent, ingress["https"], "shop.test") as connection:
        connection.sendall(b"GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n")
        assert connection.recv(1024).startswith(b"HTTP/1.1 200")


def test_intentions_apply_to_an_ingress_gateway(agent, ingress):
    def status() -> int:
        return fetch(ingress["http"], headers={"Host": "api.ingress.consul"}).status

    set_intention(agent, "edge", "api", "deny")
    eventually(lambda: status() == 403)
    set_intention(agent, "edge", "api", "allow")
    eventually(lambda: status() == 200)


@pytest.mark.parametrize("proxy", PROXIES)
def test_an_ingress_gateway_believes_only_trusted_proxies_and_keeps_paths(agent, ingress, proxy):
    name, port = f"front-{proxy}", free_port()
    hidden = {"Match": {"HTTP": {"PathPrefix": "/hidden/a"}}, "Destination": {"Service": "shop"}}
    agent.api.write_entry("service-router", "api", Routes=[hidden])
    listener = {"Port": port, "Protocol": "http", "Services": [{"Name": "api", "Hosts": ["*"]}]}
    agent.api.write_entry("ingress-gateway", name, Listeners=[listener])

    def trust(network: str) -> None:
        config = {"trusted_proxies": [network]}
        agent.api.register(name, port, Kind="ingress-gateway", Proxy={"Config": config})

    def headers() -> dict:
        sent = {"X-Forwarded-Proto": "https", "X-Forwarded-For": "203.0.113.9"}
        return fetch(port, headers=sent).json()["headers"]

    trust("127.0.0.1/8")
    if proxy == "envoy":
        connect_envoy(agent, name, f"-proxy-id={name}")
    else:
        agent.spawn(name, "connect", "proxy", f"-proxy-id={name}")
    seen = eventually(headers)
    assert seen["x-forwarded-proto"] == "https"
    assert seen["x-forwarded-for"].startswith("203.0.113.9")
    assert fetch(port, "/a//b").json()["path"] == "/a//b"
    assert fetch(port, "/hidden//a").status == 400
    trust("10.0.0.0/8")
    eventually(lambda: headers()["x-forwarded-proto"] == "http")


def register_tls_services(sandbox, agent) -> list[dict]:
    """Returns the gateway's settings for services that require mutual TLS."""
    agent.run("tls", "ca", "create")
    agent.run("tls", "cert", "create", "-server", "-additional-dnsname=bank.test")
    ca, certificate, key = (
        str(sandbox.directory / f"{name}.pem")
        for name in ("consul-agent-ca", "dc1-server-consul-0", "dc1-server-consul-0-key")
    )
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca)
    context.load_cert_chain(certificate, key)
    context.verify_mode = ssl.CERT_REQUIRED
    port = http_app(sandbox, "bank", context)
    other_ca = sandbox.write("other-ca.pem", agent.roots()["Roots"][0]["RootCert"])
    files = {"CAFile": ca, "CertFile": certificate, "KeyFile": key}
    services = [
        {"Name": "bank", **files, "SNI": "bank.test"},
        {"Name": "bank-by-address", **files},
        {"Name": "bank-by-host", **files},
        {"Name": "wrong-host", **files},
        {"Name": "wrong-name", **files, "SNI": "other.test"},
        {"Name": "wrong-ca", **files, "SNI": "bank.test", "CAFile": str(other_ca)},
    ]
    for service in services:
        agent.api.register(service["Name"], port)
    # The certificate is valid for localhost, but not for the names below it.
    agent.api.register("bank-by-host", port, Address="localhost")
    agent.api.register("wrong-host", port, Address="wrong.localhost")
    return services


@pytest.fixture(scope="module")
def outside_services(sandbox, agent):
    """The names of the services behind a terminating gateway."""
    envoy = start_gateway(agent, "terminating", "outbound")
    api = agent.api
    set_protocol(agent, "tcp", "queue")
    api.register("queue", echo_app(sandbox))
    api.register("named", http_app(sandbox, "named"), Address="localhost")
    for version in ("v1", "v2"):
        api.register("legacy", http_app(sandbox, version), ID=version, Meta={"version": version})
    api.write_entry("service-resolver", "legacy", Subsets=subsets("v1", "v2"), DefaultSubset="v1")
    route = {"Match": {"HTTP": {"PathExact": "/new"}}, "Destination": {"ServiceSubset": "v2"}}
    api.write_entry("service-router", "legacy", Routes=[route])
    services = [{"Name": name} for name in ("queue", "named", "legacy")]
    services += register_tls_services(sandbox, agent)
    api.write_entry("terminating-gateway", "outbound", Services=services)
    yield [service["Name"] for service in services]
    assert not failed_updates(envoy)


@pytest.fixture(scope="module", params=PROXIES)
def web(request, agent, outside_services):
    web = Sidecar(agent, f"web-{request.param}", upstreams=outside_services).start(request.param)
    web.wait_for("legacy", "v1")
    return web


def test_a_terminating_gateway_forwards_tcp(web):
    eventually(lambda: port_echoes(web.upstreams["queue"]))


def test_a_terminating_gateway_keeps_subsets_apart(web):
    eventually(lambda: web.call("legacy", "/new"))
    assert {web.call("legacy") for _ in range(6)} == {"v1"}
    assert {web.call("legacy", "/new") for _ in range(6)} == {"v2"}


def test_a_terminating_gateway_resolves_host_names(web):
    web.wait_for("named", "named")
    assert fetch(web.upstreams["named"]).json()["headers"]["host"].startswith("localhost")


def test_an_instance_can_move_between_an_address_and_a_host_name(sandbox, agent, web):
    for instance, address in [("numbered", "127.0.0.1"), ("named", "localhost")]:
        agent.api.register("named", http_app(sandbox, instance), Address=address)
        web.wait_for("named", instance)


def test_a_terminating_gateway_verifies_its_services(web):
    for service in ("bank", "bank-by-address", "bank-by-host"):
        web.wait_for(service, "bank")
    for service in ("wrong-name", "wrong-host", "wrong-ca"):
        port = web.upstreams[service]
        eventually(lambda port=port: "upstream connect error" in fetch(port).text, service)


def test_a_terminating_gateway_enforces_intentions_per_service(agent, web):
    for service in ("legacy", "queue"):
        set_intention(agent, web.service, service, "deny")
    web.wait_for_status("legacy", 403)
    eventually(lambda: not port_echoes(web.upstreams["queue"]))
    web.wait_for("named", "named")
    for service in ("legacy", "queue"):
        set_intention(agent, web.service, service, "allow")
    web.wait_for("legacy", "v1")
    eventually(lambda: port_echoes(web.upstreams["queue"]))
