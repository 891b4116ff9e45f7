"""Spans and access logs of the balancer and of sidecars."""

import json
import re
import socket
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from collector import Collector, serve
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status

from harness import Agent, Process, Sandbox, dev_agent, fetch, tribune_binary

TRACE_ID, PARENT_ID = "ab" * 16, "cd" * 8
SAMPLED = {"traceparent": f"00-{TRACE_ID}-{PARENT_ID}-01", "tracestate": "vendor=1"}
APPLICATION, UPSTREAM, BALANCER = 7000, 7001, 7002
COMBINED = r'(\S+) - - \[\d\d/\w{3}/\d{4}(?::\d\d){3} \+0000\] "([^"]*)" (\d+) \d+ "-" "([^"]*)" '


class Echo(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = json.dumps({name.lower(): value for name, value in self.headers.items()}).encode()
        self.send_response_only(500 if self.path == "/fail" else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def start_agent(sandbox: Sandbox) -> Agent:
    serve(sandbox, ThreadingHTTPServer(("127.0.0.1", APPLICATION), Echo))
    return dev_agent(sandbox)


def start_balancer(agent: Agent, port: int, **settings: Any) -> Process:
    agent.api.register("shop", port)
    block = {"listen": f"127.0.0.1:{BALANCER}", "service": "shop", **settings}
    file = agent.sandbox.write("lb.json", json.dumps({"load_balancer": [block]}))
    balancer = agent.spawn("lb", "lb", f"-config-file={file}")
    balancer.wait_for(200, lambda: fetch(BALANCER, "/ready").status, "the balancer to answer")
    return balancer


def start_sidecars(agent: Agent, collector: Collector) -> Process:
    """Neither starts a trace. Returns the destination's, which has only environment variables."""
    agent.api.write_entry(
        "proxy-defaults", "global", Config={"protocol": "http"}, AccessLogs={"Enabled": True}
    )
    upstreams = [{"DestinationName": "api", "LocalBindPort": UPSTREAM}]
    agent.api.register("web", 1, Connect={"SidecarService": {"Proxy": {"Upstreams": upstreams}}})
    agent.api.register("api", APPLICATION, Connect={"SidecarService": {}})
    variables = {
        "TRIBUNE_PROXY_TRACES": "true",
        "OTEL_EXPORTER_OTLP_ENDPOINT": collector.url,
        "OTEL_EXPORTER_OTLP_HEADERS": "authorization=Bearer%20mesh",
        "OTEL_TRACES_SAMPLER": "parentbased_always_off",
    }
    command = (tribune_binary(), "connect", "proxy", "-sidecar-for=api")
    api = agent.sandbox.start("api", *command, env=agent.env | variables)
    flags = (f"-otlp-endpoint={collector.url}", "-trace-sample=0")
    web = agent.spawn("web", "connect", "proxy", "-sidecar-for=web", *flags)
    web.wait_for(200, lambda: fetch(UPSTREAM, "/ready").status, "the mesh to answer")
    return api


def test_a_balancer_and_two_sidecars_add_to_one_trace(sandbox: Sandbox) -> None:
    agent, collector = start_agent(sandbox), Collector(sandbox)
    api = start_sidecars(agent, collector)
    tracing = {"otlp_endpoint": collector.url, "sample": 0}
    start_balancer(agent, UPSTREAM, tracing=tracing, trusted_proxies=["127.0.0.1"])
    began_ns = time.time_ns()
    seen = fetch(BALANCER, "/cart?token=s3cret", headers=SAMPLED).json()

    chain = collector.wait_for_trace(TRACE_ID, 3)
    assert len(collector.received) == 3, "the other requests are not sampled"
    assert [(each.resource["service.name"], each.span.kind) for each in chain] == [
        ("tribune-lb", Span.SPAN_KIND_SERVER),
        ("web", Span.SPAN_KIND_CLIENT),
        ("api", Span.SPAN_KIND_SERVER),
    ]
    ids = [PARENT_ID, *(each.span.span_id.hex() for each in chain)]
    assert [each.span.parent_span_id.hex() for each in chain] == ids[:-1]
    assert (seen["traceparent"], seen["tracestate"]) == (f"00-{TRACE_ID}-{ids[-1]}-01", "vendor=1")
    for each in chain:
        span = each.span
        assert (span.name, span.trace_state, span.status.code) == ("GET", "vendor=1", 0)
        assert began_ns < span.start_time_unix_nano < span.end_time_unix_nano < time.time_ns()
        assert each.attributes["http.response.status_code"] == 200
        assert "s3cret" not in str(span)
    balancer, outbound, inbound = (each.attributes for each in chain)
    assert (balancer["url.path"], balancer["tribune.service"]) == ("/cart", "shop")
    assert (outbound["peer.service"], inbound["tribune.source"]) == ("api", "web")
    assert chain[2].authorization == "Bearer mesh"

    agent.api.write_entry("service-intentions", "api", Sources=[{"Name": "web", "Action": "deny"}])
    api.wait_for(403, lambda: fetch(UPSTREAM).status, "the intention to apply")
    assert fetch(UPSTREAM, "/last", headers=SAMPLED).status == 403
    assert api.stop() == 0
    last = [each for each in collector.received if each.attributes.get("url.path") == "/last"]
    assert [each.attributes["http.response.status_code"] for each in last] == [403]
    lines = [json.loads(line) for line in api.log().splitlines() if line.startswith("{")]
    assert (lines[-1]["path"], lines[-1]["source"], lines[-1]["status"]) == ("/last", "web", 403)


def test_a_balancer_starts_traces_and_sends_the_last_ones_at_its_end(sandbox: Sandbox) -> None:
    agent, collector = start_agent(sandbox), Collector(sandbox, has_tls=True)
    tracing = {
        "otlp_endpoint": collector.url,
        "ca_file": str(collector.ca_file),
        "headers": {"Authorization": "Bearer edge"},
        "service_name": "edge",
    }
    settings = {"tracing": tracing, "request_id": True, "access_log": {"format": "json"}}
    balancer = start_balancer(agent, APPLICATION, **settings)
    response = fetch(BALANCER, "/fail", headers={"traceparent": "invalid", "tracestate": "a=1"})
    assert balancer.stop() == 0

    seen = response.json()
    trace_id = seen["traceparent"].split("-")[1]
    (root,) = collector.wait_for_trace(trace_id, 1)
    assert (root.span.parent_span_id, "tracestate" in seen) == (b"", False)
    assert root.span.status.code == Status.STATUS_CODE_ERROR
    assert (root.resource["service.name"], root.authorization) == ("edge", "Bearer edge")
    (line,) = [json.loads(line) for line in balancer.log().splitlines() if '"/fail"' in line]
    assert (line["trace_id"], line["status"]) == (trace_id, 500)
    assert line["request_id"] == seen["x-request-id"] == response.headers["x-request-id"]


def test_a_silent_collector_costs_no_request_and_no_line(sandbox: Sandbox) -> None:
    agent = start_agent(sandbox)
    silent = sandbox.enter_context(socket.create_server(("127.0.0.1", 0)))
    tracing = {"otlp_endpoint": f"http://127.0.0.1:{silent.getsockname()[1]}"}
    balancer = start_balancer(agent, APPLICATION, tracing=tracing, access_log={"path": "log"})
    for number in range(50):
        assert fetch(BALANCER, f"/n{number}", headers={"User-Agent": 'a"\tb'}).status == 200
    assert balancer.stop() == 0

    assert "a disk or a collector is too slow" in balancer.log()
    lines = re.findall(COMBINED, (sandbox.directory / "log").read_text())
    assert {line for line in lines if "/ready" not in line[1]} == {
        ("127.0.0.1", f"GET /n{number} HTTP/1.1", "200", r"a\x22\x09b") for number in range(50)
    }
