"""The differences that are not faults of Tribune, each with its reason."""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from urllib.parse import unquote

from exchanges import with_reply
from observe import Observation
from promises import REFUSED_ODDITIES, is_refused
from proxies import Program
from script import Client, Exchange, Reply


@dataclass(frozen=True)
class Case:
    """One exchange, as seen through Tribune and through the other proxy."""

    client: Client
    exchange: Exchange
    ours: Observation
    theirs: Observation

    def has(self, key: str, ours: object, theirs: object) -> bool:
        return (self.ours.get(key), self.theirs.get(key)) == (ours, theirs)


@dataclass(frozen=True)
class Difference:
    """If `applies`, the observations may differ in the keys that start with one of `keys`."""

    name: str
    reason: str
    programs: tuple[Program, ...]
    keys: tuple[str, ...]
    applies: Callable[[Case], object]


@dataclass(frozen=True)
class Omission:
    """The other proxy gets a client without something that it cannot handle.

    That is stricter than a `Difference`: Tribune must give the same result despite it.
    """

    name: str
    reason: str
    programs: tuple[Program, ...]
    rewrite: Callable[[Client], Client]


def _each(rewrite: Callable[[Exchange], Exchange]) -> Callable[[Client], Client]:
    return lambda client: replace(client, exchanges=tuple(map(rewrite, client.exchanges)))


def _as_http_1_1(client: Client) -> Client:
    """Also removes what an HTTP/1.0 client must not get: trailers and interim responses."""

    def rewrite(exchange: Exchange) -> Exchange:
        replies = (
            replace(reply, interim=(), body=replace(reply.body, trailers=()))
            for reply in exchange.replies
        )
        return replace(exchange, replies=tuple(replies))

    if client.protocol != "http/1.0":
        return client
    return replace(_each(rewrite)(client), protocol="http/1.1")


def _needs_http_1_1(client: Client) -> bool:
    replies = (exchange.reply for exchange in client.exchanges)
    return any(reply.body.framing == "stream" or reply.interim for reply in replies)


def _unfolded(exchange: Exchange) -> Exchange:
    if exchange.oddity != "folded response header":
        return exchange
    headers = tuple((name, " ".join(value.split())) for name, value in exchange.reply.headers)
    return with_reply(exchange, headers=headers)


def _without_stale_connection(exchange: Exchange) -> Exchange:
    return with_reply(exchange, dies=None) if exchange.reply.dies == "if reused" else exchange


def _without_pipelining_after_chunks(client: Client) -> Client:
    uploads = (exchange.upload for exchange in client.exchanges)
    has_chunks = any(upload and upload.framing == "stream" for upload in uploads)
    is_affected = client.protocol == "http/1.1" and has_chunks
    return replace(client, is_concurrent=False) if is_affected else client


def _with_late_trailers(client: Client) -> Client:
    def late(reply: Reply) -> Reply:
        ends_late = bool(reply.body.trailers and reply.body.pieces)
        return replace(reply, body=replace(reply.body, ends_late=ends_late))

    def rewrite(exchange: Exchange) -> Exchange:
        replies = exchange.replies if exchange.is_race else map(late, exchange.replies)
        return replace(exchange, replies=tuple(replies))

    return _each(rewrite)(client) if client.protocol == "grpc" else client


def _with_valid_host(exchange: Exchange) -> Exchange:
    return replace(exchange, host=Exchange.host) if exchange.oddity == "invalid host" else exchange


def _is_retried(case: Case) -> bool:
    """Two retries are the default."""
    is_safe = case.exchange.method in ("GET", "PUT") and case.exchange.reply.dies is not None
    return is_safe and case.ours["app attempts"] in (2, 3) and case.theirs["app attempts"] == 1


def _gets_error_instead_of_close(case: Case) -> bool:
    is_http = case.has("client status", 502, None) and case.has("client end", None, "cut")
    return bool(case.exchange.reply.dies) and (
        is_http or case.has("client grpc error", 14, "reset")
    )


def _hides_cut_response(case: Case) -> bool:
    is_http2 = case.client.protocol in ("http/2", "grpc")
    is_hidden = case.has("client end", "cut", "whole") or case.has("client is misled", False, True)
    return is_http2 and bool(case.exchange.reply.body.death) and is_hidden


def _hides_cut_request(case: Case) -> bool:
    upload = case.exchange.upload
    is_unfinished = upload is not None and upload.stops_after is not None
    return case.client.protocol == "grpc" and is_unfinished and case.has("app end", "cut", "whole")


def _has_http1_hop(case: Case) -> bool:
    return case.client.protocol == "http/1.1" or case.client.service == "http"


def _normalized(target: str) -> str:
    """Source: RFC 3986, section 6.2.2, for the escapes that scripts use."""
    path, mark, query = target.partition("?")
    *directories, last = re.sub("%(61|2e|2E)", lambda match: unquote(match[0]), path).split("/")
    kept: list[str] = []
    for segment in (*directories[1:], last):
        if segment == "..":
            kept = kept[:-1]
        elif segment != ".":
            kept.append(segment)
    if last in (".", ".."):
        kept.append("")
    return f"/{'/'.join(kept)}{mark}{query}"


def _is_normalized_for_routes(case: Case) -> bool:
    sent = case.exchange.target
    return case.client.service == "routed" and case.has("app target", _normalized(sent), sent)


def _is_ambiguous_for_routes(case: Case) -> bool:
    is_ambiguous = re.match("//+admin", _normalized(case.exchange.target))
    return (
        bool(is_ambiguous)
        and case.client.service == "routed"
        and is_refused(case.client, case.ours)
    )


def _is_unchanged_without_rules(case: Case) -> bool:
    """Only the service `http2` has an intention with a path."""
    sent = case.exchange.target
    return case.client.service == "http" and case.has("app target", sent, _normalized(sent))


ACCEPTED: tuple[Difference | Omission, ...] = (
    Omission(
        "half close",
        "Both take a half close for the client's departure. RFC 9112, section 9.6, says that it "
        "does not imply that the client has lost interest in the response.",
        ("haproxy", "envoy"),
        _each(lambda exchange: replace(exchange, half_closes=False)),
    ),
    Omission(
        "paused stream next to others",
        "HAProxy 2.6 stops reading a connection while one of its streams has a full buffer. "
        "RFC 9113, section 5.2, has flow control so that streams do not block each other.",
        ("haproxy",),
        lambda client: replace(client, isolates_pauses=True),
    ),
    Omission(
        "small window",
        "For the same reason, HAProxy 2.6 may never read a WINDOW_UPDATE, and hang, when data "
        "flows both ways. RFC 9113, section 5.2.2, warns of this deadlock.",
        ("haproxy",),
        lambda client: replace(client, stream_window_bytes=1 << 24),
    ),
    Omission(
        "thousands of tiny frames",
        "Envoy ends a connection that has 10,000 frames waiting to be written.",
        ("envoy",),
        lambda client: replace(client, joins_pieces=True),
    ),
    Omission(
        "HTTP/1.0",
        "Envoy responds to HTTP/1.0 with 426, unless it is configured otherwise.",
        ("envoy",),
        _as_http_1_1,
    ),
    Omission(
        "HTTP/1.0 with chunks or an interim response",
        "HAProxy passes on the client's version, so its application may use neither. Tribune "
        "sends its own version, as RFC 9110, section 2.5, requires.",
        ("haproxy",),
        lambda client: _as_http_1_1(client) if _needs_http_1_1(client) else client,
    ),
    Omission(
        "folded response header",
        "HAProxy 2.6 sometimes passes on the fold, which RFC 9112, section 5.2, forbids.",
        ("haproxy",),
        _each(_unfolded),
    ),
    Omission(
        "connection closes as the request arrives",
        "Neither sends the request again by default. RFC 9112, section 9.3.1, allows it.",
        ("haproxy", "envoy"),
        _each(_without_stale_connection),
    ),
    Omission(
        "pipelining after chunks",
        "HAProxy 2.6 sometimes gives 400 for a valid request that follows a chunked one.",
        ("haproxy",),
        _without_pipelining_after_chunks,
    ),
    Omission(
        "trailers right after the body",
        "HAProxy 2.6 ends all calls on a connection to an instance if the trailers of one arrive "
        "while about a buffer of its body is waiting.",
        ("haproxy",),
        _with_late_trailers,
    ),
    Omission(
        "invalid host on a shared connection",
        "Envoy passes it on, and the next Envoy ends their HTTP/2 connection, with the requests of "
        "other clients. RFC 9113, section 8.1.1, makes it an error of the stream.",
        ("envoy",),
        lambda client: _each(_with_valid_host)(client) if client.service == "http2" else client,
    ),
    Difference(
        "retry of an idempotent request",
        "Tribune sends it again if the instance breaks off before its head, as RFC 9110, "
        "section 9.2.2, allows.",
        ("haproxy", "envoy"),
        ("app attempts",),
        _is_retried,
    ),
    Difference(
        "refused head",
        "Tribune refuses an invalid or repeated Host, as RFC 9112, section 3.2, requires, and it "
        "opens no tunnel for CONNECT. The others pass on some of these, or use another status.",
        ("haproxy", "envoy"),
        ("client", "app"),
        lambda case: (
            case.exchange.oddity in REFUSED_ODDITIES and is_refused(case.client, case.ours)
        ),
    ),
    Difference(
        "502 on a reused connection",
        "If a reused connection to the instance fails, HAProxy drops the client's too, so that "
        "the client decides about a retry. RFC 9110, section 15.6.3, has 502 for this.",
        ("haproxy",),
        ("client status", "client origin", "client end", "client grpc error"),
        _gets_error_instead_of_close,
    ),
    Difference(
        "cut response in HTTP/2",
        "HAProxy 2.6 may end the stream normally. RFC 9113, section 8.1, has END_STREAM only for "
        "a complete message.",
        ("haproxy",),
        ("client end", "client is misled"),
        _hides_cut_response,
    ),
    Difference(
        "cut request in HTTP/2",
        "HAProxy 2.6 does the same towards the instance.",
        ("haproxy",),
        ("app end",),
        _hides_cut_request,
    ),
    Difference(
        "absolute target",
        "HAProxy passes it on. RFC 9112, section 3.2.1, requires the origin form for an origin "
        "server.",
        ("haproxy",),
        ("app target",),
        lambda case: case.has("app target", "/a?b", "http://app.test/a?b"),
    ),
    Difference(
        "header named in Connection",
        "HAProxy passes it on. RFC 9110, section 7.6.1, requires a proxy to remove it.",
        ("haproxy",),
        ("app header x-test-hop",),
        lambda case: case.has("app header x-test-hop", None, "a"),
    ),
    Difference(
        "TE as a list",
        "HAProxy drops a list that has `trailers` in it. RFC 9110, section 10.1.4, defines TE as "
        "a list.",
        ("haproxy",),
        ("app may send trailers",),
        lambda case: (
            case.exchange.oddity == "TE as a list" and case.has("app may send trailers", True, None)
        ),
    ),
    Difference(
        "path that routes have tested",
        "Tribune passes on the normalized path that it has tested, and HAProxy the original. "
        "RFC 3986, section 6.2.2, makes them equivalent.",
        ("haproxy",),
        ("app target",),
        _is_normalized_for_routes,
    ),
    Difference(
        "path with two meanings",
        "Tribune refuses a path whose route depends on whether the application merges slashes.",
        ("haproxy",),
        ("client", "app"),
        _is_ambiguous_for_routes,
    ),
    Difference(
        "path that no intention tests",
        "Envoy always normalizes it. RFC 9110, section 7.7, says that a proxy leaves it unchanged.",
        ("envoy",),
        ("app target",),
        _is_unchanged_without_rules,
    ),
    Difference(
        "half a response head",
        "A sidecar responds with 503 whenever the application closes before the end of its head. "
        "Envoy has 502 once it has read a part of it.",
        ("envoy",),
        ("client status",),
        lambda case: (
            case.exchange.reply.dies == "within the head" and case.has("client status", 503, 502)
        ),
    ),
    Difference(
        "request trailers in HTTP/1.1",
        "Envoy drops them by default. RFC 9110, section 6.5.1, allows both.",
        ("envoy",),
        ("app trailer x-test-sum",),
        lambda case: _has_http1_hop(case) and case.has("app trailer x-test-sum", "7", None),
    ),
    Difference(
        "response trailers in HTTP/1.1",
        "Envoy drops them by default. RFC 9110, section 6.5.1, allows both.",
        ("envoy",),
        ("client trailer x-test-sum",),
        lambda case: _has_http1_hop(case) and case.has("client trailer x-test-sum", "7", None),
    ),
    Difference(
        "early hints",
        "Envoy drops them by default. RFC 9110, section 15.2, requires a proxy to pass them on.",
        ("envoy",),
        ("client interim",),
        lambda case: case.exchange.reply.interim and case.has("client interim", [103], None),
    ),
    Difference(
        "100 before the instance agrees",
        "Envoy sends it at once. RFC 9110, section 10.1.1, leaves it to the origin server.",
        ("envoy",),
        ("client interim",),
        lambda case: (
            case.exchange.reply.refuses_expectation and case.has("client interim", None, [100])
        ),
    ),
)
