"""Why a Consul 1.8.7 agent may respond differently with a Tribune server. The rest are defects.

Tribune behaves as the much newer Consul of the recordings, so most reasons are changes in Consul.
"""

import json
import re
from collections.abc import Iterable, Iterator
from typing import Any

from recordings.replay import Exchange, Outcome

EQUAL = "equal"
WORDING = "both refuse, and Tribune uses the words of the recording"
VALIDATION = "1.8.7 validates differently, and Tribune has the status of the recording"
CONSEQUENCE = "only one server has accepted an earlier write of the same kind of data"

# The reason, the requests, and the fields, DNS records or named rows that are not compared.
FIELDS = [
    ("a server describes itself", "/v1/agent/members", "Tags"),
    ("a server describes itself", "", "version|.*consul-version.*|grpc_tls_port|read_replica"),
    ("a proxy has a virtual address, as since 1.11", "", "consul-virtual"),
    ("a read has an index in its body, as in the recording", "/v1/txn", "Index"),
    ("a read has an index in its body, as in the recording", "/v1/query/", "Index"),
    ("the built-in policies are newer", "/v1/acl/policies", "Description|builtin/global-read-only"),
    ("the CA has the name of the recording", "/ca/roots", "Name"),
    ("the CA has the settings of the recording", "/ca/configuration", "Config"),
    ("the names in a chain include the partition", "/discovery-chain/", "CustomizationHash"),
]

# The reason, and the requests whose responses are not compared.
REQUESTS = [
    ("Tribune has no federation states", "/v1/internal/federation-state"),
    ("Consul's autopilot is unhealthy for a moment after the reset", "/autopilot/health"),
    ("1.8.7 has no such route, and takes `exact` for an id", "(PUT|DELETE) .*/intentions/exact"),
    ("1.8.7 ignores this filter", r"GET /v1/(catalog/services|config/[\w-]+)\?.*filter="),
    ("an empty list is null, as in the recording", r"GET /v1/catalog/node-services/.*filter="),
    ("the case of a state is ignored, as in the recording", "/v1/health/state/[A-Z]"),
]

# The reason, and the single exchanges.
PLACES = [
    ("both refuse, and a newer agent would do so itself", {"connect/ca 13", "event/more 5"}),
    ("a key may begin with a space only with a setting", {"kv/names 1", "kv/names 4"}),
    ("1.8.7 shows the service `consul` to every token", {"random/acl8 30"}),
    ("Tribune refuses a protocol that would break a gateway", {"random/config_entry4 45"}),
]

# A write changes the responses to these requests.
_KINDS_OF_DATA = [
    "/v1/(config|discovery-chain)",
    "/v1/(kv|txn)",
    "^DIG|/v1/(catalog|health|internal/ui|query|txn)",
    "/v1/acl",
]


def explain(
    results: Iterable[tuple[Exchange, Outcome, Outcome]],
) -> Iterator[tuple[str | None, Exchange, Outcome, Outcome]]:
    """Adds the reason, or None, to each exchange of a transcript and its outcomes."""
    diverged: set[str] = set()
    for exchange, consul, tribune in results:
        reason = _reason(exchange, consul, tribune)
        kinds = {kind for kind in _KINDS_OF_DATA if re.search(kind, exchange.request)}
        if reason is None and kinds & diverged:
            reason = CONSEQUENCE
        is_write = not exchange.request.startswith(("GET", "DIG"))
        if reason and is_write and (consul.status == "200") != (tribune.status == "200"):
            diverged |= kinds
        yield reason, exchange, consul, tribune


def _reason(exchange: Exchange, consul: Outcome, tribune: Outcome) -> str | None:
    if consul == tribune:
        return EQUAL
    reasons = [reason for reason, pattern in REQUESTS if re.search(pattern, exchange.request)]
    reasons += [reason for reason, places in PLACES if exchange.place in places]
    if reasons:
        return reasons[0]
    is_as_recorded = tribune.status == exchange.status and _has_recorded_words(tribune, exchange)
    if "invalid config entry kind" in str(consul.body) and tribune.status in ("200", "404"):
        return "Tribune knows newer kinds of entries"
    if consul.status != tribune.status:
        return VALIDATION if is_as_recorded else None
    bodies = [consul.body, tribune.body]
    for reason, pattern, fields in FIELDS:
        if pattern in exchange.request:
            bodies = [_without(fields, body) for body in bodies]
            if bodies[0] == bodies[1]:
                return reason
    return WORDING if _errors(tribune) and is_as_recorded else None


def _errors(outcome: Outcome) -> list[str]:
    if outcome.status == "409" and isinstance(outcome.body, dict):
        return [error["What"] for error in outcome.body["Errors"]]
    return [outcome.body] if outcome.status[0] in "45" and isinstance(outcome.body, str) else []


def _has_recorded_words(outcome: Outcome, exchange: Exchange) -> bool:
    """True if the recording has each word of the errors. Names in quotes and ids may differ."""

    def words(text: str) -> set[str]:
        text = re.sub(r"rpc error making call|<.*?>|'.*?'|\".*?\"", "", text)
        return set(re.findall(r"\b[a-z]+\b", text.lower()))

    recorded = set(re.findall(r"\b[a-z]+\b", exchange.text.lower()))
    return all(words(error) <= recorded for error in _errors(outcome))


def _without(fields: str, value: Any) -> Any:
    """Also removes the objects that this empties, and the partition from the names in a chain."""
    if isinstance(value, dict):
        kept = {
            _without(fields, name): _without(fields, item)
            for name, item in value.items()
            if not re.fullmatch(fields, name)
        }
        return {name: item for name, item in kept.items() if item != {} or value.get(name) == {}}
    if isinstance(value, list):
        records = (item for item in value if not re.fullmatch(fields, _label(item)))
        items = [_without(fields, item) for item in records]
        return sorted(items, key=lambda item: json.dumps(item, sort_keys=True))
    if isinstance(value, str) and fields == "CustomizationHash":
        return value.replace(".default.default", ".default")
    return value


def _label(item: Any) -> str:
    """Returns the name of a row, or a DNS record."""
    if isinstance(item, dict):
        return str(item.get("Name", ""))
    return item if isinstance(item, str) and " IN " in item else ""
