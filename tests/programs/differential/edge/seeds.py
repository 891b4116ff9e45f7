"""Turns a seed into a route with steps in any order, and into requests for it."""

import base64
import hashlib
from collections.abc import Callable
from dataclasses import replace
from random import Random

from script import FORGED, Fields

from edge.plans import (
    AUTH_PORT,
    BODY_BYTES_MAX,
    HTTPS_PORT,
    INSIDER,
    INSTANCE_ADDRESS,
    OUTSIDER,
    PASSTHROUGH_HOST,
    TCP_PROXY,
    TRUSTED_PROXY,
    Plan,
    Request,
    Step,
)

_REQUESTS = 12
# A share then misses its percentage by 20 points less than once in a million runs.
_SPLIT_REQUESTS = 150
_PASSWORDS = {"ann": "secret", "bob": "with:colon"}
_TRACE = "0af7651916cd43dd8448eb211c80319c"
_PARENT = "b7ad6b7169203331"


def generate(seed: int) -> Plan:
    """The themes take turns. Each of the first ones is about one kind of step."""
    random, theme, host = Random(seed), THEMES[seed % len(THEMES)], f"r{seed}.door.test"
    kinds = [theme] if theme in _STEPS else []
    if theme in _STEPS or theme in ("proxy protocol in", "sticky"):
        others = [kind for kind in _STEPS if kind != theme]
        kinds += random.sample(others, random.choice((0, 1, 2, 3)))
    random.shuffle(kinds)
    steps = tuple(_STEPS[kind](random) for kind in kinds)
    requests = tuple(_request(random, host, kinds) for _ in range(_REQUESTS))
    plan = Plan(theme, host, requests, steps)
    if theme == "split":
        percent = random.choice((0, 25, 75, 100))
        requests = (Request(host),) * (_SPLIT_REQUESTS if percent % 100 else _REQUESTS)
        return replace(plan, requests=requests, percents=(percent, 100 - percent))
    if theme == "redirect":
        return replace(plan, steps=(_redirect(random),))
    if theme == "sticky":
        return replace(plan, percents=(50, 50), is_sticky=True)
    if theme in _VARIATIONS:
        requests = tuple(_VARIATIONS[theme](random, request) for request in requests)
    return replace(plan, requests=requests, peer="envoy" if theme == "request id" else "traefik")


def _allow(random: Random) -> Step:
    choices = ["127.0.1.0/24", INSIDER, "127.0.0.0/23", "198.51.100.0/25", "2001:db8::/64"]
    networks = random.sample(choices, 3)
    return Step("allow", {"allow": networks}, {"ipAllowList": {"sourceRange": networks}})


def _redirect_to_https(_: Random) -> Step:
    theirs = {"scheme": "https", "port": str(HTTPS_PORT), "permanent": True}
    return Step("redirect to https", {"redirect_to_https": True}, {"redirectScheme": theirs})


def _redirect(random: Random) -> Step:
    """Tribune takes this as the action of a route, so it is not combined with other steps."""
    regex = r"^https?://([^/:]+)[^/]*/(?:old/)?(.*)"
    to = random.choice(("https://${1}/new/${2}", "http://other.test/${2}"))
    ours = {"redirect": {"regex": regex, "to": to}}
    theirs = {"redirectRegex": {"regex": regex, "replacement": to}}
    return Step("redirect", ours, theirs)


def _strip_prefix(random: Random) -> Step:
    prefixes = random.sample(["/api", "/api/v1", "/old/", "/v2"], random.choice((1, 2)))
    return Step("strip prefix", {"strip_prefix": prefixes}, {"stripPrefix": {"prefixes": prefixes}})


def _add_prefix(random: Random) -> Step:
    prefix = random.choice(("/v2", "/api/v1"))
    return Step("add prefix", {"add_prefix": prefix}, {"addPrefix": {"prefix": prefix}})


def _rewrite(random: Random) -> Step:
    if random.random() < 0.25:
        return Step("rewrite", {"replace_path": "/api"}, {"replacePath": {"path": "/api"}})
    regex, replacement = random.choice((("^/api/(.*)", "/v2/$1"), ("^/old(/|$)", "/new$1")))
    both = {"regex": regex, "replacement": replacement}
    return Step("rewrite", {"rewrite": both}, {"replacePathRegex": both})


def _headers(random: Random) -> Step:
    kept, removed = random.sample(["X-Test-A", "X-Test-B", "X-Test-C"], 2)
    edits, theirs = {"set": {kept: "set"}, "remove": [removed]}, {kept: "set", removed: ""}
    return Step(
        "headers",
        {"request_headers": edits, "response_headers": edits},
        {"headers": {"customRequestHeaders": theirs, "customResponseHeaders": theirs}},
    )


def _body_limit(_: Random) -> Step:
    theirs = {"buffering": {"maxRequestBodyBytes": BODY_BYTES_MAX}}
    return Step("body limit", {"max_body_bytes": BODY_BYTES_MAX}, theirs)


def _basic_auth(random: Random) -> Step:
    users = [
        f"{user}:{{SHA}}{base64.b64encode(hashlib.sha1(password.encode()).digest()).decode()}"
        for user, password in _PASSWORDS.items()
    ]
    both, removes = {"users": users, "realm": "staff"}, random.random() < 0.5
    return Step(
        "basic auth",
        {"basic_auth": {**both, "remove_header": removes, "user_header": "X-Test-User"}},
        {"basicAuth": {**both, "removeHeader": removes, "headerField": "X-Test-User"}},
    )


def _forward_auth(random: Random) -> Step:
    url, copied = f"http://{INSTANCE_ADDRESS}:{AUTH_PORT}/check?a=1", ["X-Test-Role", "X-Test-Team"]
    sent = random.choice(([], ["X-Test-Id", "X-Test-Verdict"]))
    return Step(
        "forward auth",
        {"forward_auth": {"url": url, "response_headers": copied, "request_headers": sent}},
        {
            "forwardAuth": {
                "address": url,
                "authResponseHeaders": copied,
                **({"authRequestHeaders": sent} if sent else {}),
            }
        },
    )


def _request(random: Random, host: str, kinds: list[str]) -> Request:
    """Most requests pass each step, so that the later steps see some."""
    start = random.choice(("", "/api", "/api/v1", "/old", "/v2", "/apis"))
    end = random.choice(("", "/", "/a", "/a/b.txt", "/a%20b", "/caf%C3%A9", "/api"))
    query = random.choice(("", "", "?a=1&b=%2F", "?next=/old/x"))
    has_tls = random.random() < (0.6 if "redirect to https" in kinds else 0.3)
    request = Request(
        f"{host}:{HTTPS_PORT}" if has_tls else host,
        (start + end or "/") + query,
        headers=_client_headers(random, kinds),
        is_http2=has_tls and random.random() < 0.5,
        server_name=host if has_tls else None,
        source=random.choice((INSIDER, INSIDER, INSIDER, OUTSIDER)),
    )
    if random.random() < (0.8 if "body limit" in kinds else 0.3):
        size = random.choice((0, 1, BODY_BYTES_MAX, BODY_BYTES_MAX + 1, 5 * BODY_BYTES_MAX))
        request = replace(request, method="POST", body_bytes=size, is_chunked=random.random() < 0.5)
    if request.is_chunked and (names := _guarded_headers(kinds)):
        headers = (*request.headers, ("Trailer", ", ".join(names)))
        request = replace(request, headers=headers, trailers=tuple((n, FORGED) for n in names))
    return request


def _guarded_headers(kinds: list[str]) -> list[str]:
    by_kind = {"basic auth": "X-Test-User", "forward auth": "X-Test-Role"}
    return ["X-Client-Subject", *(by_kind[kind] for kind in kinds if kind in by_kind)]


def _client_headers(random: Random, kinds: list[str]) -> Fields:
    headers = [(f"X-Test-{name}", "sent") for name in "ABC" if random.random() < 0.6]
    claims = ["X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Prefix", "X-Real-Ip"]
    if "basic auth" in kinds:
        claims.append("X-Test-User")
        logins = [f"{user}:{password}" for user, password in _PASSWORDS.items()]
        login = random.choice((*logins * 4, "ann:wrong", "eve:secret", "ann"))
        value = f"{random.choice(('Basic', 'basic'))} {base64.b64encode(login.encode()).decode()}"
        headers.append(("Authorization", random.choice((*[value] * 9, "Bearer x"))))
    if "forward auth" in kinds:
        claims += ["X-Test-Role", "X-Test-Team", "X-Forwarded-Uri"]
        headers.append(
            ("X-Test-Verdict", random.choice((*["200"] * 6, "204", "302", "401", "500")))
        )
    headers += [(name, FORGED) for name in claims if random.random() < 0.25]
    if random.random() < 0.15:
        headers.append(("X-Forwarded-Proto", "https"))
    return tuple(headers)


def _with_preamble(random: Random, request: Request) -> Request:
    client = random.choice(("198.51.100.7", "198.51.100.200", "2001:db8::7", ""))
    return replace(request, source=TCP_PROXY, preamble=(random.choice((1, 2)), client))


def _through_tcp(random: Random, request: Request) -> Request:
    request = Request(request.host, request.target, tcp_route=random.choice((1, 2)))
    return _with_preamble(random, request) if random.random() < 0.5 else request


def _with_trace(random: Random, request: Request) -> Request:
    parents = (
        *[f"00-{_TRACE}-{_PARENT}-01"] * 3,
        f"00-{_TRACE}-{_PARENT}-00",
        f"01-{_TRACE}-{_PARENT}-01-later",
        f"ff-{_TRACE}-{_PARENT}-01",
        f"00-{'0' * 32}-{_PARENT}-01",
        f"00-{_TRACE}-{'0' * 16}-01",
        f"00-{_TRACE.upper()}-{_PARENT}-01",
        f"00-{_TRACE}-{_PARENT}",
    )
    headers = [("traceparent", random.choice(parents)), ("tracestate", "a=1,b=2")]
    source = random.choice((INSIDER, TRUSTED_PROXY))
    return replace(request, source=source, headers=tuple(headers[: random.choice((0, 1, 2, 2))]))


def _with_request_id(random: Random, request: Request) -> Request:
    headers = random.choice(((), (("X-Request-Id", "first-hop"),)))
    return Request(request.host, headers=headers, source=random.choice((INSIDER, TRUSTED_PROXY)))


def _with_server_name(random: Random, request: Request) -> Request:
    names = ("", "shop.test", "SHOP.door.test", "a.door.test", "a.shop.door.test", "door.test")
    name = random.choice((*names, "a.b.door.test", "a.shop.test", PASSTHROUGH_HOST))
    return Request(request.host, server_name=name)


def _from_trusted_proxy(random: Random, request: Request) -> Request:
    claims = (
        ("X-Forwarded-For", random.choice(("198.51.100.7", "198.51.100.7, 10.0.0.1"))),
        ("X-Forwarded-Proto", "https"),
        ("X-Forwarded-Host", "public.test"),
    )
    headers = tuple(claim for claim in claims if random.random() < 0.7)
    return replace(request, source=TRUSTED_PROXY, headers=headers, trailers=())


_STEPS: dict[str, Callable[[Random], Step]] = {
    "allow": _allow,
    "redirect to https": _redirect_to_https,
    "strip prefix": _strip_prefix,
    "add prefix": _add_prefix,
    "rewrite": _rewrite,
    "headers": _headers,
    "body limit": _body_limit,
    "basic auth": _basic_auth,
    "forward auth": _forward_auth,
}
_VARIATIONS: dict[str, Callable[[Random, Request], Request]] = {
    "proxy protocol in": _with_preamble,
    "proxy protocol out": _through_tcp,
    "trace context": _with_trace,
    "request id": _with_request_id,
    "certificates": _with_server_name,
    "trusted proxy": _from_trusted_proxy,
}
THEMES = (*_STEPS, *_VARIATIONS, "redirect", "split", "sticky")
