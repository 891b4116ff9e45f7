"""Reduces a trip to the facts that must not depend on the proxy."""

import re
from collections import Counter
from collections.abc import Mapping, Sequence

from observe import Observation
from protocols.wire import Head
from script import FORGED

from edge.ends import Arrival, Trip
from edge.plans import INSTANCE_PORTS, Plan, Request

_SHARE_TOLERANCE_PERCENT = 20
_RESPONSE_HEADERS = re.compile("x-test-.*|x-origin|location|www-authenticate")
# These belong to one hop, or have facts of their own.
_SKIPPED_REQUEST_HEADERS = re.compile(
    "x-test-id|content-length|transfer-encoding|trailer|cookie|traceparent|x-request-id"
)
_UUID = re.compile("[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}")


def of_trip(
    plan: Plan, request: Request, trip: Trip, certificates: Mapping[bytes, str]
) -> Observation:
    """Keys that start with `client`, `auth` and `app` say who saw it."""
    response = trip.response or Head()
    seen: Observation = {"client status": response.status}
    if plan.theme == "request id":
        return seen | _request_id(response, trip.arrivals)
    if trip.certificate:
        seen["client certificate"] = certificates.get(trip.certificate, "unknown")
    for name, _ in response.fields:
        if _RESPONSE_HEADERS.fullmatch(name):
            seen[f"client header {name}"] = response.value(name)
    for arrival in trip.arrivals:
        side = "auth" if arrival.server == "auth" else "app"
        seen[f"{side} attempts"] = seen.get(f"{side} attempts", 0) + 1
        seen |= {f"{side} {key}": value for key, value in _arrival(request, arrival).items()}
    if plan.percents:
        # `of_plan` compares the choice of the instance.
        seen = {key: "any" if value in INSTANCE_PORTS else value for key, value in seen.items()}
    return seen


def of_plan(plan: Plan, trips: Sequence[Trip]) -> Observation:
    """What shows only in many requests."""
    servers = [arrival.server for trip in trips for arrival in trip.arrivals]
    counts = Counter(server for server in servers if server != "auth")
    if plan.is_sticky:
        return {"instances": len(counts)}
    seen = {}
    for server, percent in zip(INSTANCE_PORTS, plan.percents or (), strict=False):
        share = 100 * counts[server] / len(trips)
        tolerance = _SHARE_TOLERANCE_PERCENT if percent % 100 else 0
        seen[f"share of {server}"] = percent if abs(share - percent) <= tolerance else share
    return seen


def _arrival(request: Request, arrival: Arrival) -> Observation:
    head = arrival.head
    seen: Observation = {
        "line": f"{head.method} {head.target}",
        "body": arrival.body_bytes,
        "preamble": arrival.preamble,
        "trace": _trace(Head(request.headers).value("traceparent"), head.value("traceparent")),
        "sampled": head.value("traceparent").endswith("1"),
    }
    if forged := [name for name, value in arrival.trailers if value == FORGED]:
        seen["forged trailers"] = tuple(forged)
    for name, _ in head.fields:
        if not _SKIPPED_REQUEST_HEADERS.fullmatch(name):
            seen[f"header {name}"] = head.value(name)
    return seen


def _trace(sent: str, received: str) -> str:
    """Source: W3C Trace Context, section 3.2."""
    if not (match := re.fullmatch("00-([0-9a-f]{32})-([0-9a-f]{16})-0[0-3]", received)):
        return received
    trace, parent = ("same" if part in sent.lower() else "new" for part in match.groups())
    return f"{trace} trace, {parent} parent"


def _request_id(response: Head, arrivals: Sequence[Arrival]) -> Observation:
    shown = response.value("x-request-id")
    return {
        "client request id": "random" if _UUID.fullmatch(shown) else shown,
        "app has the same": [arrival.head.value("x-request-id") == shown for arrival in arrivals],
    }
