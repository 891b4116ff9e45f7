"""Runs the table of cases with each proxy as the caller, and each as the destination."""

import uuid
from dataclasses import replace
from http.client import HTTPMessage

import pytest
from apps import http_app
from cases import CASES
from cases.model import CLOSED, Call, Case
from sidecars import PROXIES, Sidecar, failed_updates, set_intention, set_protocol, subsets

from harness import Response, Sandbox, dev_agent, eventually, fetch

# Enough calls to notice an instance that should get none, and to find all that should get some.
CALLS_MIN = 6
CALLS_MAX = 200


class Mesh:
    """The services of the table behind one kind of proxy, and callers with both kinds."""

    def __init__(self, sandbox: Sandbox, destination: str) -> None:
        agent = dev_agent(sandbox)
        self.api = agent.api
        self.destination = destination
        self.api.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
        set_protocol(agent, "tcp", "db")
        set_intention(agent, "*", "api", "allow")
        query = {"Name": "newest", "Service": {"Service": "api", "Tags": ["v2"]}}
        self.api.request("POST", "/v1/query", query)
        Sidecar(agent, "down").set_health("critical")
        for service, name in [("api", "v1"), ("api", "v2"), ("admin", "admin"), ("db", "db")]:
            fields = {"ID": name, "Tags": [name], "Meta": {"version": name}}
            Sidecar(agent, service, http_app(sandbox, name), **fields).start(destination)
        self.callers = {}
        for proxy in PROXIES:
            web = Sidecar(
                agent, "web", upstreams=["api", "admin", "db", "query:newest"], ID=f"web-{proxy}"
            )
            other = Sidecar(agent, "c++.v1", upstreams=["admin", "db"], ID=f"other-{proxy}")
            self.callers[proxy] = {it.service: it.start(proxy) for it in (web, other)}
            web.wait_for("api", "v1", "v2")
            web.wait_for("query:newest", "v2")
        self._witness = Sidecar(agent, "witness", upstreams=["admin", "db"]).start("tribune")
        for service in self._witness.upstreams:
            self._witness.wait_for(service, service)
        self._is_witness_allowed = True
        self._case: Case | None = None

    def apply(self, case: Case) -> None:
        """Returns once all proxies use the case's entries, so that no call needs a second try."""
        if case is not self._case:
            self._apply_intentions(case)
            self._apply_routing(case)
            self._case = case

    def _apply_intentions(self, case: Case) -> None:
        """Each write also flips the intention of a witness, whose calls show when it applies."""
        self._replace("service-intentions", "*", Sources=case.intentions.get("*"))
        self._is_witness_allowed = not self._is_witness_allowed
        witness = {"Name": "witness", "Action": "allow" if self._is_witness_allowed else "deny"}
        for service, port in self._witness.upstreams.items():
            sources = [*case.intentions.get(service, []), witness]
            self._replace("service-intentions", service, Sources=sources)
            eventually(
                lambda port=port: (send(port, Call()).status == 200) == self._is_witness_allowed,
                f"the intentions of {service}",
            )

    def _apply_routing(self, case: Case) -> None:
        """The router is the last write, and has an extra route that shows when it applies."""
        self._replace("service-resolver", "api", Subsets=subsets("v1", "v2"), **case.resolver)
        self._replace("service-resolver", "down", **case.down_resolver)
        self._replace("service-splitter", "api", Splits=case.splits)
        path = f"/{uuid.uuid4()}"
        marker = {
            "Match": {"HTTP": {"PathExact": path}},
            "Destination": {
                "ServiceSubset": "v1",
                "PrefixRewrite": "/applied",
                "RequestTimeout": "1m",
            },
        }
        self._replace("service-router", "api", Routes=[marker, *case.routes])
        for proxy, callers in self.callers.items():
            port = callers["web"].upstreams["api"]
            eventually(
                lambda port=port: fetch(port, path).json()["path"] == "/applied",
                f"the routes of {proxy}",
            )

    def _replace(self, kind: str, name: str, **fields) -> None:
        if any(fields.values()):
            self.api.write_entry(kind, name, **fields)
        else:
            self.api.delete_entry(kind, name)


@pytest.fixture(scope="module", params=PROXIES, ids="to {}".format)
def mesh(request, tmp_path_factory):
    with Sandbox(tmp_path_factory.mktemp("cases")) as sandbox:
        yield Mesh(sandbox, request.param)


@pytest.mark.parametrize("caller", PROXIES, ids="from {}".format)
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_the_proxies_decide_alike(mesh: Mesh, case: Case, caller: str):
    mesh.apply(case)
    failures = []
    for call in case.calls:
        if call.envoy_status and mesh.destination == "envoy":
            call = replace(call, status=call.envoy_status)
        try:
            check(mesh.callers[caller][call.source].upstreams[call.upstream], call)
        except AssertionError as error:
            request = f"{call.method} {call.path} {list(call.headers)}"
            failures.append(f"{call.source} => {call.upstream}, {request}: {error}")
    if failures:
        pytest.fail("\n".join(failures))


def test_envoy_has_accepted_every_update(mesh: Mesh):
    assert mesh.api.metric("xds.server.rejections") == 0
    assert not failed_updates(mesh.callers["envoy"]["web"].envoy)


def check(port: int, call: Call) -> None:
    response = send(port, call)
    assert response.status == call.status
    if call.app_path is not None:
        assert response.json()["path"] == call.app_path
    for name, value in call.app_headers.items():
        assert response.json()["headers"].get(name) == value
    for name, value in call.response_headers.items():
        assert (",".join(response.headers.get_all(name, [])) or None) == value
    if call.reaches:
        check_instances(port, call)


def check_instances(port: int, call: Call) -> None:
    expected, reached = set(call.reaches.split()), set()
    for key in range(1, CALLS_MAX + 1):
        responses = [send(port, call, key) for _ in range(3 if call.is_sticky else 1)]
        assert {response.status for response in responses} == {200}
        instances = {response.json()["instance"] for response in responses}
        assert len(instances) == 1
        reached |= instances
        if key >= CALLS_MIN and reached >= expected:
            break
    assert reached == expected


def send(port: int, call: Call, key: int = 0) -> Response:
    lines = [*call.headers, f"x-call: {uuid.uuid4()}"]
    headers = [line.format(key=key).split(": ", 1) for line in lines]
    body = b"content" if call.method in ("POST", "PUT") else None
    try:
        return fetch(
            port, call.path.format(key=key), method=call.method, headers=headers, body=body
        )
    except ConnectionError:
        return Response(CLOSED, HTTPMessage(), b"")
