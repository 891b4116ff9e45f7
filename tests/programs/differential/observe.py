"""Reduces the record of an exchange to the facts that must not depend on the proxy or on timing."""

import re
from typing import Any

from record import Message, Record
from script import FORGED, REQUEST_TIMEOUT_SECONDS, Fields

Observation = dict[str, Any]

_END_TO_END = re.compile(
    "x-test-.*|authorization|cookie|set-cookie|www-authenticate|content-type|grpc-status|upgrade"
)

# What a gRPC client makes of a response without a status of its own.
# Source: doc/http-grpc-status-mapping.md in gRPC's repository.
_GRPC_CODES = {400: 13, 401: 16, 403: 7, 404: 12, 429: 14, 502: 14, 503: 14, 504: 14}


def observe(record: Record) -> Observation:
    """Keys that start with `client` and `app` say who saw it."""
    seen = {**_client_side(record), **_application_side(record)}
    if record.is_delayed:
        seen["delayed by a pause"] = True
    if record.is_stuck:
        seen["stuck"] = True
    exchange = record.exchange
    if exchange.is_race:
        is_whole = seen.get("client origin") == "application" and seen["client end"] == "whole"
        is_tcp = record.client.protocol == "tcp"
        seen = _without(seen, "client", "app attempts")
        seen["client is misled"] = is_whole and not is_tcp
    if exchange.target.startswith("/timeout"):
        if exchange.oddity == "slow upload":
            # A timeout is right if the machine was so busy that the response took this long.
            is_good = seen.get("client origin") == "application" and seen["client end"] == "whole"
            waited = (record.finished_at or 0) - (record.sent_at or float("inf"))
            return seen if not is_good and waited < REQUEST_TIMEOUT_SECONDS * 0.9 else {}
        seen = _without(seen, "app")
    if record.client.service == "mixed":
        seen = _without(seen, "app attempts")
    return seen


def _without(seen: Observation, *prefixes: str) -> Observation:
    return {key: value for key, value in seen.items() if not key.startswith(prefixes)}


def _client_side(record: Record) -> Observation:
    response, protocol = record.response, record.client.protocol
    head = response.head
    seen: Observation = {"client interim": response.interim} if response.interim else {}
    if not head:
        if protocol == "grpc" and response.end == "cut" and not _has_died(record):
            return {"client grpc error": "reset"}
        return {**seen, "client end": "cut" if response.end == "left" else response.end}
    if not head.value("x-origin"):
        if protocol == "grpc":
            code = head.value("grpc-status") or _GRPC_CODES.get(head.status, 2)
            return {"client grpc error": int(code)}
        return {**seen, "client origin": "proxy", "client status": head.status}
    seen |= {"client origin": "application", "client status": head.status}
    seen |= _message("client", response)
    if protocol == "tcp":
        _merge_ends(seen, "client", bool(record.exchange.reply.body.death))
    trailers = dict(response.trailers)
    if (
        protocol == "grpc"
        and trailers.get("grpc-status", "0") != "0"
        and "x-test-sum" not in trailers
    ):
        # The proxy's own error in the trailers fails a call just as a reset does.
        seen = {**_without(seen, "client trailer"), "client end": "cut"}
    return seen


def _has_died(record: Record) -> bool:
    upload = record.exchange.upload
    return bool(record.exchange.leaves or (upload and upload.death))


def _application_side(record: Record) -> Observation:
    seen: Observation = {"app attempts": len(record.attempts)}
    if not record.attempts:
        return seen
    last = record.attempts[-1]
    seen |= _message("app", last.request)
    if record.client.protocol == "tcp":
        upload = record.exchange.upload
        _merge_ends(seen, "app", bool(upload and upload.death))
    elif head := last.request.head:
        seen |= {"app method": head.method, "app target": head.target, "app host": head.host}
        if "trailers" in head.value("te").lower():
            seen["app may send trailers"] = True
        fields = (*head.fields, *last.request.trailers)
        if forged := [name for name, value in fields if FORGED in value]:
            seen["app forged"] = forged
    if record.client.service == "routed":
        seen["app instance"] = last.instance
    if last.login is not None:
        seen["app login"] = "own" if last.login == record.client_name else "a stranger's"
    return seen


def _merge_ends(seen: Observation, side: str, has_sender_died: bool) -> None:
    """A TCP proxy may pass on a death as a close or as a reset."""
    if has_sender_died and seen[f"{side} end"] == "whole":
        seen[f"{side} end"] = "cut"


def _message(side: str, message: Message) -> Observation:
    return {
        f"{side} end": message.end,
        f"{side} body": f"{message.size_bytes} bytes, CRC {message.checksum:08x}",
        **_fields(f"{side} header", message.head.fields if message.head else ()),
        **_fields(f"{side} trailer", message.trailers),
    }


def _fields(prefix: str, fields: Fields) -> Observation:
    """Joins repeated fields, which RFC 9110, section 5.3, allows for all but Set-Cookie."""
    lists: dict[str, list[str]] = {}
    for name, value in fields:
        if _END_TO_END.fullmatch(name):
            lists.setdefault(name, []).append(value)
    seen = {}
    for name, values in lists.items():
        joined = "\n".join(values) if name == "set-cookie" else ", ".join(values)
        if name == "x-test-folded":
            # RFC 9112, section 5.2, replaces each fold by one or more spaces.
            joined = " ".join(joined.split())
        seen[f"{prefix} {name}"] = joined
    return seen
