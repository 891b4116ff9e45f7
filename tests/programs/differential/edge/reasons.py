"""The differences that are not faults of Tribune, each with its reason."""

from collections.abc import Callable
from dataclasses import dataclass

from observe import Observation
from protocols.wire import Head

from edge.plans import BODY_BYTES_MAX, TRUSTED_PROXY, Plan, Request


@dataclass(frozen=True)
class Case:
    """One request, as seen through Tribune and through the other proxy."""

    plan: Plan
    request: Request
    ours: Observation
    theirs: Observation


@dataclass(frozen=True)
class Difference:
    """The observations may differ in each key that matches `keys`, and for which `applies`."""

    name: str
    reason: str
    keys: str
    applies: Callable[[Case, str], object]


def _is_only_ours(case: Case, key: str) -> bool:
    return key not in case.theirs


def _is_only_theirs(case: Case, key: str) -> bool:
    return key not in case.ours


def _is_long_stream(case: Case, _: str) -> bool:
    is_long = case.request.is_chunked and (case.request.body_bytes or 0) > BODY_BYTES_MAX
    is_refused = case.theirs["client status"] == 413 and "app attempts" not in case.ours
    return is_long and is_refused and case.ours["client status"] >= 300


def _has_stripped_all(case: Case, key: str) -> bool:
    ours, theirs = (str(seen.get(key)).partition("?") for seen in (case.ours, case.theirs))
    return case.plan.has("strip prefix") and ours == (f"{theirs[0]}/", *theirs[1:])


def _asks_for_no_sample(case: Case, key: str) -> bool:
    is_asked = Head(case.request.headers).value("traceparent").endswith("-00")
    return is_asked and case.request.source != TRUSTED_PROXY and case.ours.get(key) is True


ACCEPTED = (
    Difference(
        "standard headers",
        "Tribune names itself in Via and the client in Forwarded, as RFC 9110 and 7239 describe.",
        "(app|auth) header (via|forwarded)",
        _is_only_ours,
    ),
    Difference(
        "headers of Go",
        "Go's HTTP client adds these to a request that has none.",
        "(app|auth) header accept-encoding|auth header user-agent",
        _is_only_theirs,
    ),
    Difference(
        "headers of Traefik",
        "Tribune sends X-Real-Ip and X-Forwarded-Port only for routes from tags, whose services "
        "expect them. It never reveals the name of its machine.",
        "(app|auth) header x-forwarded-(port|server)|app header x-real-ip",
        _is_only_theirs,
    ),
    Difference(
        "the client for an authentication server",
        "Tribune always tells the server the client's address. Traefik leaves out X-Real-Ip unless "
        "the list of headers has it.",
        "auth header x-real-ip",
        _is_only_ours,
    ),
    Difference(
        "a long body without a length",
        "Traefik reads the whole body before the next step. Tribune streams it, so the later steps "
        "run first and may refuse it. No instance gets the whole request from either.",
        "(client|auth) .*",
        _is_long_stream,
    ),
    Difference(
        "an empty path",
        "If nothing is left after a prefix, Tribune goes on with `/`, which a later step sees. "
        "Traefik adds that slash only at the end.",
        "app line|(app|auth) header x-(replaced-path|forwarded-uri)|client header location",
        _has_stripped_all,
    ),
    Difference(
        "state of a new trace",
        "W3C Trace Context, section 4.3, deletes tracestate if traceparent is not valid.",
        "app header tracestate",
        lambda case, key: _is_only_theirs(case, key) and case.ours["app trace"].startswith("new"),
    ),
    Difference(
        "a client's decision to sample",
        "At Tribune, only a trusted proxy can override `sample`.",
        "app sampled",
        _asks_for_no_sample,
    ),
)
