"""Sends the requests of the recorded transcripts to a Consul agent, and normalizes the responses.

The format is described in `crates/tribune/tests/compat/transcripts/README.md`.
"""

import json
import re
import string
import time
import uuid
from dataclasses import dataclass
from http.client import RemoteDisconnected
from pathlib import Path
from typing import Any
from urllib.parse import quote

from fleet import Fleet

from harness import Response, eventually, fetch
from harness.agent import MANAGEMENT_TOKEN

TRANSCRIPTS = Path(__file__).parents[4] / "crates/tribune/tests/compat/transcripts"

# The transcripts have two management tokens. Both are replaced by the fleet's.
_RECORDED_TOKEN = re.compile(r"11111111-2222-3333-4444-000000000001|(?<=[ =])root\b")
_PLACEHOLDER = re.compile(r"<(uuid-\d+)(-short)?>|<(i\d+)>")
_REPETITION = re.compile(r"\$\{rep (\d+) <(.*?)>\}")
_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_TIME = re.compile(r"(?!0001)\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:\d\d)")
_PEM = re.compile(r"-----BEGIN (CERTIFICATE|EC PRIVATE KEY)-----.*-----\n?", re.DOTALL)
_GZIP = b"\x1f\x8b"
_ROOT_ID = re.compile(r"([0-9a-f]{2}:){19}[0-9a-f]{2}")
_INDEXES = {"Index", "CreateIndex", "ModifyIndex", "LastIndex", "LastTerm"}
_GENERATED = {"Hash", "ContentHash", "SerialNumber", "SigningKeyID", "LTime"}
_ACL_KINDS = [
    ("token", "tokens", "AccessorID"),
    ("role", "roles", "ID"),
    ("policy", "policies", "ID"),
    ("auth-method", "auth-methods", "Name"),
]


@dataclass(frozen=True)
class Exchange:
    """`request` is its first line. `status`, `headers` and `text` are the recorded response."""

    place: str
    pause_seconds: float
    request: str
    request_headers: list[str]
    request_body: str | None
    status: str
    headers: list[str]
    text: str


@dataclass(frozen=True)
class Outcome:
    """`body` is decoded JSON, text, or the sorted lines of a DNS response."""

    status: str
    body: Any


def read_exchanges(path: Path) -> list[Exchange]:
    exchanges: list[Exchange] = []
    for block in _RECORDED_TOKEN.sub(MANAGEMENT_TOKEN, path.read_text()).split("\n\n"):
        lines = block.split("\n")
        sent = [line[2:] for line in lines if line.startswith(">")]
        if not sent:
            continue
        request, *request_headers = _head(sent)
        received = [line[2:] for line in lines if line.startswith("<")]
        status, *headers = _head(received)
        exchange = Exchange(
            place=f"{path.parent.name}/{path.stem} {len(exchanges) + 1}",
            pause_seconds=sum(float(line[2:]) for line in lines if line.startswith("~")),
            request=request,
            request_headers=request_headers,
            request_body=_repeatable(path, request, _body(sent), status),
            status=status,
            headers=headers,
            text=_body(received) or "",
        )
        exchanges.append(exchange)
    return exchanges


def _repeatable(path: Path, request: str, body: str | None, status: str) -> str | None:
    """Changes the requests whose effect would depend on the moment."""
    # The agent would undo a write of its own node at its next full sync.
    if body and re.search(r"/v1/(catalog|txn)", request):
        return re.sub(r"(?i)(node)1", r"\g<1>2", body)
    # A lock delay would last into the next transcripts.
    if path.parent.name == "random" and "/v1/session/create" in request and status != "400":
        session = decoded(body or "{}")
        return json.dumps({**session, "LockDelay": "0s"}) if isinstance(session, dict) else body
    return body


def _head(lines: list[str]) -> list[str]:
    return lines[: lines.index("")] if "" in lines else lines


def _body(lines: list[str]) -> str | None:
    return "\n".join(lines[lines.index("") + 1 :]) if "" in lines else None


def decoded(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError:
        return text.strip()


class Player:
    """Plays transcripts through the first client agent of a fleet with one server."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._server, self._agent = fleet.servers[0], fleet.clients[0]
        self._empty_state = self._snapshot("GET", None)
        self._first_acl_rows = self._acl_rows()
        self._node_ids = {node["ID"] for node in self._server.api.get("/v1/catalog/nodes")}
        self._values: dict[str, str] = {}
        self._literal_ids: set[str] = set()

    def begin(self, path: Path) -> None:
        """Returns the agent and the server to their first state."""
        api = self._agent.api
        for service in api.get("/v1/agent/services"):
            api.put(f"/v1/agent/service/deregister/{quote(service)}")
        for check in api.get("/v1/agent/checks"):
            api.put(f"/v1/agent/check/deregister/{quote(check)}")
        self._snapshot("PUT", self._empty_state)
        # Tribune keeps the current tokens when it restores its own snapshot.
        for path_of_row in self._acl_rows() - self._first_acl_rows:
            self._server.api.delete(path_of_row)
        eventually(lambda: api.get("/v1/catalog/nodes?consistent"), "the restored server")
        self._values = {}
        self._literal_ids = {MANAGEMENT_TOKEN, *_UUID.findall(path.read_text())}

    def _acl_rows(self) -> set[str]:
        kinds = _ACL_KINDS if self._fleet.token else []
        return {
            f"/v1/acl/{kind}/{row[key]}"
            for kind, all_rows, key in kinds
            for row in self._server.api.get(f"/v1/acl/{all_rows}")
        }

    def _snapshot(self, method: str, archive: bytes | None) -> bytes:
        headers = {"X-Consul-Token": self._fleet.token}
        host = self._server.host
        response = fetch(
            8500, "/v1/snapshot", host=host, method=method, headers=headers, body=archive
        )
        assert response.status == 200, response.text
        return response.body

    def play(self, exchange: Exchange) -> Outcome:
        time.sleep(exchange.pause_seconds)
        verb, target = self._filled(exchange.request).split(" ", 1)
        if verb == "DIG":
            return self._dig(target.split())
        try:
            response = self._send(verb, target, exchange)
        except RemoteDisconnected:
            return Outcome("no connection", "")
        is_archive = response.body.startswith(_GZIP)
        found = "<archive>" if is_archive else decoded(response.body.decode(errors="replace"))
        self._learn(decoded(exchange.text), found)
        for name, _, recorded in (line.partition(": ") for line in exchange.headers):
            self._learn(recorded, response.headers.get(name))
        return Outcome(str(response.status), self._normalized(found))

    def _send(self, method: str, target: str, exchange: Exchange) -> Response:
        body = exchange.request_body
        headers = [self._filled(line).partition(":") for line in exchange.request_headers]
        return fetch(
            8500,
            quote(target, safe=string.punctuation),
            host=self._agent.host,
            method=method,
            headers=[(name, value.strip()) for name, _, value in headers],
            body=None if body is None else self._filled(body).encode(),
        )

    def _dig(self, arguments: list[str]) -> Outcome:
        """Asks by TCP, since a response by UDP has a random choice of the records."""
        server = (f"@{self._agent.host}", "-p8600")
        command = ("dig", *server, *arguments, "+tcp", "+noall", "+comments", "+answer", "+add")
        output = self._fleet.sandbox.run(*command, check=False).stdout
        output = re.sub(r"(hostmaster\S+) \d+", r"\1 <serial>", output)
        records = [" ".join(line.split()) for line in output.splitlines() if line[:1] not in ";"]
        status = "".join(re.findall(r"status (\w+)", output.replace(":", "")))
        return Outcome(f"status {status}", self._normalized(records))

    def _filled(self, text: str) -> str:
        def value(found: re.Match[str]) -> str:
            if index := found[3]:
                return self._values.get(index, "2")
            known = self._values.get(found[1], str(uuid.UUID(int=(1 << 127) + int(found[1][5:]))))
            self._literal_ids.add(known)
            return known[:8] if found[2] else known

        text = _REPETITION.sub(lambda found: int(found[1]) * found[2], text)
        return _PLACEHOLDER.sub(value, text.replace("<port-http>", "8500"))

    def _learn(self, recorded: Any, found: Any) -> None:
        """Notes which values stand behind the placeholders of a recorded response."""
        if isinstance(recorded, dict) and isinstance(found, dict):
            for name in recorded.keys() & found.keys():
                self._learn(recorded[name], found[name])
        elif isinstance(recorded, list) and isinstance(found, list):
            if len(recorded) == len(found) == 1:
                self._learn(recorded[0], found[0])
        elif isinstance(recorded, str) and found and _PLACEHOLDER.fullmatch(recorded):
            self._values.setdefault(recorded.strip("<>"), str(found))

    def _normalized(self, value: Any, field: str = "") -> Any:
        """Replaces what is generated. Lists are sorted, since Consul's order is often random."""
        if isinstance(value, dict):
            # A check that the agent runs has its first result at a random moment.
            if "CheckID" in value and value.get("Type") not in ("", "ttl", "maintenance"):
                value = {**value, "Status": "<result>", "Output": "<result>"}
            return {name: self._normalized(item, name) for name, item in value.items()}
        if isinstance(value, list):
            items = [self._normalized(item) for item in value]
            return sorted(items, key=lambda item: json.dumps(item, sort_keys=True))
        if value and (field in _INDEXES or field in _GENERATED):
            return "<generated>"
        if not isinstance(value, str):
            return value
        for node, address in ((self._server, "127.9.9.1"), (self._agent, "127.9.9.2")):
            value = value.replace(node.host, address)
            value = value.replace(_hexadecimal(node.host), _hexadecimal(address))
        value = _UUID.sub(lambda found: self._name_of_id(found[0]), value)
        value = _PEM.sub("<pem>", _TIME.sub("<time>", _ROOT_ID.sub("<root>", value)))
        # An error that lists several causes has them in random order.
        return value if field else "\n".join(sorted(value.split("\n")))

    def _name_of_id(self, found: str) -> str:
        if found in self._node_ids:
            return "<node id>"
        names = (f"<{name}>" for name, value in self._values.items() if value == found)
        return next(names, found if found in self._literal_ids else "<uuid>")


def _hexadecimal(address: str) -> str:
    return bytes(map(int, address.split("."))).hex()
