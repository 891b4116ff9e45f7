"""Each protocol passes between any two proxies, and its connections survive a new CA root."""

import socket
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import grpc
import pytest
from apps import connect, echo_app, echoes, http_app, port_echoes
from sidecars import PROXIES, Sidecar, set_protocol
from websockets.sync import client as websocket_client
from websockets.sync import server as websocket_server

from harness import DEADLINE_SECONDS, Load, dev_agent, eventually, fetch, free_port

PROTOCOLS = {"tcp": "tcp", "http": "http", "websocket": "http", "http2": "http2", "grpc": "grpc"}
PAIRS = [(caller, destination) for caller in PROXIES for destination in PROXIES]


def websocket_app(sandbox) -> int:
    def echo(connection):
        for message in connection:
            connection.send(message)

    port = free_port()
    server = sandbox.enter_context(
        websocket_server.serve(echo, "127.0.0.1", port, open_timeout=None)
    )
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return port


def grpc_app(sandbox) -> int:
    methods = {
        "Echo": grpc.stream_stream_rpc_method_handler(lambda messages, _: messages),
        "Fail": grpc.unary_unary_rpc_method_handler(
            lambda _, context: context.abort(grpc.StatusCode.NOT_FOUND, "no such order")
        ),
    }
    server = grpc.server(
        ThreadPoolExecutor(2), [grpc.method_handlers_generic_handler("App", methods)]
    )
    port = server.add_insecure_port(f"127.0.0.1:{free_port()}")
    server.start()
    sandbox.callback(server.stop, None)
    return port


@pytest.fixture(scope="module")
def agent(sandbox):
    return dev_agent(sandbox)


@pytest.fixture(scope="module")
def sidecars(sandbox, agent) -> dict[str, Sidecar]:
    """The destinations have names such as `tcp-envoy`, and the callers such as `web-envoy`."""
    apps = {
        "tcp": echo_app(sandbox),
        "http": http_app(sandbox, "app"),
        "websocket": websocket_app(sandbox),
        "http2": grpc_app(sandbox),
        "grpc": grpc_app(sandbox),
    }
    sidecars = {}
    for proxy in PROXIES:
        for app, port in apps.items():
            name = f"{app}-{proxy}"
            set_protocol(agent, PROTOCOLS[app], name)
            sidecars[name] = Sidecar(agent, name, port).start(proxy)
    callers = [Sidecar(agent, f"web-{proxy}", upstreams=sidecars).start(proxy) for proxy in PROXIES]
    return sidecars | {caller.service: caller for caller in callers}


@pytest.fixture(params=PAIRS, ids=" to ".join)
def pair(request):
    return request.param


@pytest.fixture
def ports(sidecars, pair) -> dict[str, int]:
    caller, destination = pair
    return {app: sidecars[f"web-{caller}"].upstreams[f"{app}-{destination}"] for app in PROTOCOLS}


def test_tcp_delivers_the_response_after_a_half_close(ports):
    data = bytes(range(256)) * 128
    with connect(ports["tcp"]) as connection, connection.makefile("rb") as reader:
        connection.sendall(data)
        connection.shutdown(socket.SHUT_WR)
        assert reader.read() == data


def test_http_carries_large_bodies(ports):
    body = "0123456789" * 200_000
    assert fetch(ports["http"], method="POST", body=body.encode()).json()["body"] == body


def test_the_application_learns_the_real_caller(ports, pair):
    response = fetch(ports["http"], headers={"x-forwarded-client-cert": "URI=made-up"})
    identity = response.json()["headers"]["x-forwarded-client-cert"]
    assert identity.endswith(f"/svc/web-{pair[0]}")
    assert "made-up" not in identity


def test_a_websocket_carries_messages(ports):
    url = f"ws://127.0.0.1:{ports['websocket']}/"
    with websocket_client.connect(url, proxy=None, open_timeout=DEADLINE_SECONDS) as connection:
        for message in ("text", b"\x00binary"):
            connection.send(message)
            assert connection.recv(DEADLINE_SECONDS) == message


@pytest.mark.parametrize("protocol", ["http2", "grpc"])
def test_grpc_carries_streams_and_statuses(ports, protocol):
    options = [("grpc.enable_http_proxy", 0)]
    with grpc.insecure_channel(f"127.0.0.1:{ports[protocol]}", options) as channel:
        messages = [b"one", b"two" * 100_000]
        echo = channel.stream_stream("/App/Echo")
        assert list(echo(iter(messages), DEADLINE_SECONDS)) == messages
        with pytest.raises(grpc.RpcError) as failure:
            channel.unary_unary("/App/Fail")(b"", DEADLINE_SECONDS)
        assert failure.value.code() == grpc.StatusCode.NOT_FOUND
        assert failure.value.details() == "no such order"


@pytest.mark.parametrize("proxy", PROXIES)
def test_a_sidecar_refuses_a_caller_without_a_certificate(sidecars, proxy):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with pytest.raises((ssl.SSLError, ConnectionError)):
        fetch(sidecars[f"http-{proxy}"].port, tls=context)


def test_a_new_root_closes_no_connection_and_fails_no_call(agent, sidecars):
    ports = [sidecars[f"web-{caller}"].upstreams[f"tcp-{to}"] for caller, to in PAIRS]
    envoys = [sidecars[name].envoy for name in ("web-envoy", "tcp-envoy")]

    def serial_numbers() -> set[str]:
        contexts = [it for envoy in envoys for it in envoy.admin("/certs")["certificates"]]
        return {leaf["serial_number"] for it in contexts for leaf in it["cert_chain"]}

    def replacements() -> list[dict]:
        return [envoy.stats("(listener|cluster)_(modified|removed)$") for envoy in envoys]

    old_serial_numbers, old_replacements = serial_numbers(), replacements()
    with ExitStack() as stack:
        connections = [stack.enter_context(connect(port)) for port in ports]
        assert all(map(echoes, connections))
        with Load(lambda: all(map(port_echoes, ports)), workers=1, pause_seconds=0.1) as load:
            agent.run("operator", "certificates", "-rotate")
            eventually(lambda: len(serial_numbers() - old_serial_numbers) >= 2, "new certificates")
            load.wait_for_calls(3)
        assert all(map(echoes, connections))
    assert not load.failures
    assert all(load.results)
    assert replacements() == old_replacements
