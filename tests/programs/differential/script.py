"""What the clients and the application do in one run. A script is plain data."""

import dataclasses
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Literal

Fields = tuple[tuple[str, str], ...]
Pair = Literal["lb", "mesh"]
Protocol = Literal["http/1.0", "http/1.1", "http/2", "grpc", "tcp"]

# `http`, `http2`, `grpc` and `tcp` have one instance. `mixed` has a second one that always fails,
# and `routed` has a second one for paths below /admin.
Service = Literal["http", "http2", "grpc", "tcp", "mixed", "routed"]

# `close` and `reset` end the connection. `cancel` resets only the stream, if there is one.
Death = Literal["close", "reset", "cancel"]

# The RequestTimeout of the mesh's routes below /timeout.
REQUEST_TIMEOUT_SECONDS = 1.0

# Tribune's limit for a silent peer. Some pauses last longer.
DEAD_PEER_SECONDS = 4

# The initial window in HTTP/2.
WINDOW_BYTES = 65535

# The value of each identity header that a client makes up.
FORGED = "203.0.113.66"


@dataclass(frozen=True)
class Body:
    """A body, and how its sender and its reader behave. With gRPC, a piece is a message."""

    pieces: int = 0
    piece_bytes: int = 0
    # A `stream` is chunked in HTTP/1.1. `close` ends with the connection in HTTP/1.
    framing: Literal["length", "stream", "close"] = "length"
    trailers: Fields = ()
    # In `lockstep`, each piece waits until the one before it has arrived.
    sender: Literal["fast", "slow", "lockstep"] = "fast"
    # A `paused` reader waits until all clients without a pause have finished.
    reader: Literal["fast", "slow", "paused"] = "fast"
    delay_seconds: float = 0
    # Its end is sent only when all pieces have arrived.
    ends_late: bool = False
    # The sender stops after this many pieces. It then dies, or waits for the other end.
    stops_after: int | None = None
    death: Death | None = None


@dataclass(frozen=True)
class Reply:
    """What the application does with one attempt."""

    status: int = 200
    headers: Fields = ()
    body: Body = Body()
    interim: tuple[int, ...] = ()
    starts: Literal[
        "after the request",
        "before the request ends",
        "while reading",
        "when all have arrived",
        "never",
    ] = "after the request"
    delay_seconds: float = 0
    # `if reused` is an idle connection that the application closes just as the request arrives.
    dies: Literal["before the head", "within the head", "if reused"] | None = None
    death: Death = "close"
    # Afterwards the application closes the connection, with or without having announced it.
    closes: Literal["announced", "idle"] | None = None
    refuses_expectation: bool = False


@dataclass(frozen=True)
class Exchange:
    """One request, or one TCP connection. The last reply also serves all later attempts."""

    method: str = "GET"
    target: str = "/"
    host: str = "app.test"
    headers: Fields = ()
    upload: Body | None = None
    replies: tuple[Reply, ...] = (Reply(),)
    half_closes: bool = False
    # The client dies as soon as it has all that the application is going to send.
    leaves: Death | None = None
    # A death or a timeout does not wait for the data before it, so only the failure is certain.
    is_race: bool = False
    # The name of what is unusual in its head, if anything.
    oddity: str = ""

    @property
    def reply(self) -> Reply:
        return self.replies[-1]

    @property
    def is_paused(self) -> bool:
        return any(body and body.reader == "paused" for body in (self.upload, self.reply.body))


@dataclass(frozen=True)
class Client:
    """One connection. It is opened again if an exchange has used it up."""

    protocol: Protocol
    service: Service
    exchanges: tuple[Exchange, ...]
    copies: int = 1
    # Pipelining in HTTP/1.1, and concurrent streams in HTTP/2.
    is_concurrent: bool = False
    # It starts when the client with this index has finished.
    follows: int | None = None
    # Each paused stream has a connection of its own.
    isolates_pauses: bool = False
    # Both ends put many tiny pieces into one frame.
    joins_pieces: bool = False
    stream_window_bytes: int = WINDOW_BYTES


@dataclass(frozen=True)
class Script:
    theme: str
    clients: tuple[Client, ...]
    is_application_down: bool = False
    application_streams_max: int | None = None
    application_greets: bool = False
    pause_seconds_min: float = 0

    def exchanges(self) -> Iterator[tuple[str, Client, Exchange]]:
        """Names each exchange `CLIENT.EXCHANGE`, by their indexes."""
        for client_index, client in enumerate(self.clients):
            for index, exchange in enumerate(client.exchanges * client.copies):
                yield f"{client_index}.{index}", client, exchange

    def __str__(self) -> str:
        lines = [_brief(self, without="clients")]
        for client_index, client in enumerate(self.clients):
            lines.append(f"  {client_index}: {_brief(client, without='exchanges')}")
            for index, exchange in enumerate(client.exchanges):
                lines.append(f"    {client_index}.{index}: {_brief(exchange)}")
        return "\n".join(lines)


def _brief(value: Any, without: str = "") -> str:
    """Like `repr`, but leaves out defaults and shortens long strings."""
    if dataclasses.is_dataclass(value):
        parts = [
            f"{field.name}={_brief(getattr(value, field.name))}"
            for field in dataclasses.fields(value)
            if field.name != without and getattr(value, field.name) != field.default
        ]
        return f"{type(value).__name__}({', '.join(parts)})"
    if isinstance(value, tuple):
        return f"({', '.join(map(_brief, value))})"
    if isinstance(value, str) and len(value) > 60:
        return f"{value[:20]!r}... of {len(value)}"
    return repr(value)
