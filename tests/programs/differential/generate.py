"""Turns a seed into a script. Each theme adds its own clients to some well-behaved ones.

A theme may only combine behaviours whose result does not depend on timing.
"""

from collections.abc import Callable
from dataclasses import replace
from random import Random

import exchanges
import heads
from exchanges import DEATHS, ordinary, small, with_reply
from script import (
    DEAD_PEER_SECONDS,
    REQUEST_TIMEOUT_SECONDS,
    Body,
    Client,
    Exchange,
    Pair,
    Protocol,
    Script,
    Service,
)

_HTTP: tuple[Protocol, ...] = ("http/1.0", "http/1.1", "http/1.1", "http/2", "http/2")
_REQUESTS: tuple[Protocol, ...] = (*_HTTP, "grpc", "grpc")
_ALL: tuple[Protocol, ...] = (*_REQUESTS, "tcp")


def themes(pair: Pair) -> set[str]:
    return set(map(_name, _weights(pair)))


def generate(pair: Pair, seed: int) -> Script:
    random = Random(f"{pair} {seed}")
    weights = _weights(pair)
    (theme,) = random.choices(list(weights), list(weights.values()))
    return replace(theme(_Author(random, pair)), theme=_name(theme))


def _weights(pair: Pair) -> dict[_Theme, int]:
    return _THEMES | (_MESH_THEMES if pair == "mesh" else {})


def _name(theme: _Theme) -> str:
    return theme.__name__.strip("_").replace("_", " ")


class _Author:
    """The choices that all themes make."""

    def __init__(self, random: Random, pair: Pair) -> None:
        self.random = random
        self.pair = pair

    def service(self, protocol: Protocol) -> Service:
        if protocol == "grpc" or protocol == "tcp":
            return protocol
        return self.random.choice(("http", "http", "http2")) if self.pair == "mesh" else "http"

    def client(
        self, protocol: Protocol, *special: Exchange, service: Service | None = None
    ) -> Client:
        """The special exchanges come between ordinary ones, on the same connection."""
        before, after = (self.ordinary(protocol, self.random.randint(0, 2)) for _ in range(2))
        sequence = (*before, *special, *after) or self.ordinary(protocol, 1)
        is_multiplexed = protocol in ("http/2", "grpc") and self.random.random() < 0.6
        service = service or self.service(protocol)
        return Client(protocol, service, sequence, is_concurrent=is_multiplexed)

    def sequential(
        self, protocol: Protocol, *special: Exchange, service: Service | None = None
    ) -> Client:
        return replace(self.client(protocol, *special, service=service), is_concurrent=False)

    def ordinary(self, protocol: Protocol, count: int) -> tuple[Exchange, ...]:
        return tuple(ordinary(self.random, protocol) for _ in range(count))

    def protocols(self, choices: tuple[Protocol, ...], count_max: int = 3) -> list[Protocol]:
        return self.random.choices(choices, k=self.random.randint(1, count_max))

    def among_others(self, *clients: Client) -> Script:
        """Adds a well-behaved client for the first one's service, and some for any service."""
        first = clients[0]
        neighbour = self.client(first.protocol, service=first.service)
        others = (self.client(protocol) for protocol in self.protocols(_ALL, 2))
        return Script("", (*clients, neighbour, *others))


def _ordinary_traffic(author: _Author) -> Script:
    script = author.among_others(*map(author.client, author.protocols(_ALL, 5)))
    return replace(script, application_greets=author.random.random() < 0.5)


def _pipelining(author: _Author) -> Script:
    requests = author.ordinary("http/1.1", author.random.randint(2, 8))
    # A proxy may pass on the application's close, and so drop the requests that follow.
    kept = tuple(
        with_reply(request, closes=None)
        for request in requests
        if request.reply.body.framing != "close"
    )
    sequence = (*kept, small("http/1.1"))
    return author.among_others(
        Client("http/1.1", author.service("http/1.1"), sequence, is_concurrent=True)
    )


def _odd_heads(author: _Author) -> Script:
    clients = []
    for protocol in author.protocols(_HTTP):
        service = author.service(protocol)
        odd = (
            heads.odd_head(author.random, author.pair, protocol, service == "http")
            for _ in range(4)
        )
        clients.append(author.sequential(protocol, *odd, service=service))
    return author.among_others(*clients)


def _odd_paths(author: _Author) -> Script:
    services: tuple[Service, ...] = ("http", "routed" if author.pair == "lb" else "http2")
    clients = []
    for service in services:
        protocol = author.random.choice(_HTTP)
        paths = tuple(heads.odd_path(author.random, protocol) for _ in range(6))
        clients.append(Client(protocol, service, paths))
    return Script("", tuple(clients))


def _expectations(author: _Author) -> Script:
    protocols = author.protocols(("http/1.1", "http/1.1", "http/2"))
    return author.among_others(
        *(author.client(each, exchanges.expecting(author.random, each)) for each in protocols)
    )


def _upgrade(author: _Author) -> Script:
    upgrade = exchanges.upgrading(author.random)
    return author.among_others(author.client("http/1.1", upgrade, service="http"))


def _half_close(author: _Author) -> Script:
    clients = []
    for protocol in author.protocols(("http/1.0", "http/1.1")):
        exchange = replace(ordinary(author.random, protocol), half_closes=True)
        # Tribune passes on the half close after a second.
        delay_seconds = author.random.choice((0, 0, 0, 0, 0.05, 0.05, 1.2))
        clients.append(author.client(protocol, with_reply(exchange, delay_seconds=delay_seconds)))
    return author.among_others(*clients)


def _early_response(author: _Author) -> Script:
    protocols = author.protocols(_REQUESTS)
    return author.among_others(
        *(author.client(each, exchanges.answered_early(author.random, each)) for each in protocols)
    )


def _client_dies(author: _Author) -> Script:
    clients = []
    for protocol in author.protocols(_ALL):
        death = author.random.choice(DEATHS)
        exchange = exchanges.client_gives_up(author.random, protocol, death)
        make = author.client if death == "cancel" else author.sequential
        clients.append(make(protocol, exchange))
    return author.among_others(*clients)


def _application_dies(author: _Author) -> Script:
    """Which streams share a connection is up to the proxy, so only streams die in HTTP/2."""
    clients = []
    for protocol in author.protocols(_ALL):
        service = author.service(protocol)
        death = "cancel" if service in ("http2", "grpc") else author.random.choice(DEATHS[:2])
        exchange = exchanges.application_gives_up(author.random, protocol, death)
        clients.append(author.client(protocol, exchange, service=service))
    return author.among_others(*clients)


def _grpc_connection_dies(author: _Author) -> Script:
    death = author.random.choice(DEATHS[:2])
    exchange = exchanges.application_gives_up(author.random, "grpc", death)
    calls = (*author.ordinary("grpc", 2), exchange, *author.ordinary("grpc", 1))
    return Script("", (Client("grpc", "grpc", calls), *map(author.client, author.protocols(_HTTP))))


def _application_is_down(author: _Author) -> Script:
    clients = (
        Client(each, author.service(each), (small(each, author.random.choice(("GET", "POST"))),))
        for each in author.protocols(_ALL, 4)
    )
    return Script("", tuple(clients), is_application_down=True)


def _idle_connections_close(author: _Author) -> Script:
    """There is one client, since another one could get the connection while it closes."""
    protocol = author.random.choice(_HTTP)
    sequence: list[Exchange] = []
    for _ in range(2):
        first, second = small(protocol), small(protocol, author.random.choice(("GET", "POST")))
        if author.random.random() < 0.4:
            sequence += (with_reply(first, closes="idle"), second)
        else:
            death = author.random.choice(DEATHS[:2])
            sequence += (first, with_reply(first, dies="if reused", death=death))
    return Script("", (Client(protocol, "http", (*sequence, *author.ordinary(protocol, 4))),))


def _login(author: _Author) -> Script:
    owner = Client("http/1.1", "http", heads.login(author.random, "http/1.1"))
    strangers = (
        Client(each, "http", (small(each),), copies=3, follows=author.random.choice((0, 0, None)))
        for each in author.protocols(_HTTP)
    )
    return Script("", (owner, *strangers))


def _pause(author: _Author) -> Script:
    random = author.random
    protocol = random.choice((*_ALL, "grpc", "grpc"))
    pauses = [exchanges.paused(random, protocol)] * random.choice((1, 1, 2, 3))
    if protocol in ("http/2", "grpc"):
        client = replace(author.client(protocol, *pauses), is_concurrent=True)
    else:
        client = Client(protocol, author.service(protocol), (pauses[0],))
    seconds = DEAD_PEER_SECONDS * 2 + 1 if random.random() < 0.05 else 0
    return replace(author.among_others(client), pause_seconds_min=seconds)


def _many_streams(author: _Author) -> Script:
    random = author.random
    call = with_reply(small("grpc"), starts="when all have arrived")
    limit = random.choice((None, None, 4, 10, 100))
    count = limit * 3 if limit else random.choice((120, 300, 1000))
    channels = random.choice((1, 2))
    client = Client("grpc", "grpc", (call,), count // channels, is_concurrent=True, follows=0)
    first = Client("grpc", "grpc", (small("grpc"),))
    return Script("", (first, *[client] * channels), application_streams_max=limit)


def _bad_instance(author: _Author) -> Script:
    """One of two instances is down behind a balancer, and responds with 503 in the mesh."""
    clients = (
        Client(each, "mixed", (small(each, path="/retry"),), copies=3)
        for each in author.protocols(_HTTP)
    )
    return Script("", tuple(clients))


def _retries(author: _Author) -> Script:
    """Envoy allows three retries at a time."""
    clients = []
    for protocol in author.protocols(_HTTP):
        exchange = small(protocol, author.random.choice(("GET", "POST")), "/retry")
        if exchange.upload:
            exchange = replace(exchange, upload=Body(author.random.choice((1, 20, 50)), 1000))
        failures = (replace(exchange.reply, status=503),) * author.random.randint(1, 4)
        clients.append(
            author.client(protocol, replace(exchange, replies=(*failures, exchange.reply)))
        )
    return author.among_others(*clients)


def _request_timeout(author: _Author) -> Script:
    """A busy machine only makes these later, and all but the slow upload must time out."""
    random, timeout = author.random, REQUEST_TIMEOUT_SECONDS
    clients = []
    for protocol in author.protocols(_REQUESTS):
        plain = small(protocol, "POST", "/timeout")
        failure = replace(plain.reply, status=503, delay_seconds=timeout * 0.6)
        stalled = exchanges.unfinished(random, protocol, is_upload=False)
        late = replace(plain.upload or Body(), delay_seconds=timeout * 1.2)
        choices = {
            "no response in time": with_reply(plain, starts="never"),
            "no end in time": replace(with_reply(plain, body=stalled), is_race=True),
            "retries exceed the time": replace(
                small(protocol, path="/timeout/retry"), replies=(*[failure] * 3, plain.reply)
            ),
            "slow upload": replace(plain, upload=late),
        }
        oddity = random.choice(list(choices))
        clients.append(author.client(protocol, replace(choices[oddity], oddity=oddity)))
    return author.among_others(*clients)


_Theme = Callable[[_Author], Script]

_THEMES: dict[_Theme, int] = {
    _ordinary_traffic: 4,
    _pipelining: 2,
    _odd_heads: 8,
    _odd_paths: 3,
    _expectations: 2,
    _upgrade: 2,
    _half_close: 2,
    _early_response: 2,
    _client_dies: 4,
    _application_dies: 5,
    _grpc_connection_dies: 1,
    _application_is_down: 1,
    _idle_connections_close: 2,
    _login: 1,
    _pause: 4,
    _many_streams: 1,
    _bad_instance: 1,
}
_MESH_THEMES: dict[_Theme, int] = {_retries: 2, _request_timeout: 2}
