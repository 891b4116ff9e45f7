"""Generates single exchanges: ordinary ones, and those in which one end gives up."""

from dataclasses import replace
from random import Random
from typing import Any

from script import Body, Death, Exchange, Fields, Protocol, Reply

GRPC_HEADERS = (("Content-Type", "application/grpc"), ("TE", "trailers"))
GRPC_REPLY_HEADERS = (("Content-Type", "application/grpc"),)
DEATHS: tuple[Death, ...] = ("close", "reset", "cancel")


def body(random: Random, protocol: Protocol, *, is_upload: bool) -> Body:
    """The sizes are close to the sizes of frames, windows and the retry buffer."""
    piece_bytes = random.choice((6, 100, 100, 1460, 16384, 16385, 65536, random.randint(6, 70000)))
    result = Body(
        pieces=random.choice((0, 1, 1, 1, 2, 3, 5, 9)),
        piece_bytes=piece_bytes,
        sender=random.choice(("fast", "fast", "slow", "lockstep")),
        reader=random.choice(("fast", "fast", "slow")),
    )
    if protocol == "grpc":
        status = (("grpc-status", random.choice("0005")), ("X-Test-Sum", "7"))
        return replace(result, framing="stream", trailers=() if is_upload else status)
    if protocol == "tcp" or (protocol == "http/1.0" and is_upload) or random.random() < 0.5:
        return result
    if not is_upload and random.random() < 0.2:
        return replace(result, framing="close")
    trailers = (("X-Test-Sum", "7"),) if random.random() < 0.2 else ()
    return replace(result, framing="stream", trailers=trailers)


def ordinary(random: Random, protocol: Protocol) -> Exchange:
    """Both ends behave well, and may be slow."""
    upload = body(random, protocol, is_upload=True)
    reply = Reply(body=body(random, protocol, is_upload=False))
    if protocol == "tcp":
        starts = random.choice(("after the request", "while reading", "before the request ends"))
        return with_reply(Exchange(upload=upload, replies=(reply,)), starts=starts)
    if protocol == "grpc":
        return _call(random, upload, reply)
    method = random.choice(("GET", "GET", "GET", "HEAD", "POST", "POST", "PUT", "DELETE"))
    status = random.choice((200, 200, 200, 201, 204, 304, 404, 500))
    if status in (204, 304):
        reply = Reply()
    elif method == "HEAD":
        reply = Reply(body=Body(1, 1000))
    headers: Fields = (("Connection", "keep-alive"),) if random.random() < 0.3 else ()
    reply_headers: Fields = ()
    if upload.trailers and method in ("POST", "PUT"):
        headers += (("Trailer", "X-Test-Sum"),)
    if reply.body.trailers:
        headers += (("TE", "trailers"),)
        reply_headers = (("Trailer", "X-Test-Sum"),)
    if random.random() < 0.1:
        reply = replace(reply, closes="announced")
    return Exchange(
        method,
        random.choice(("/", "/a/b", "/a?b=c&d=%20")),
        headers=headers,
        upload=upload if method in ("POST", "PUT") else None,
        replies=(replace(reply, status=status, headers=reply_headers),),
    )


def _call(random: Random, upload: Body, reply: Reply) -> Exchange:
    reply = replace(reply, headers=GRPC_REPLY_HEADERS)
    if random.random() < 0.1:
        reply = Reply(headers=(*GRPC_REPLY_HEADERS, ("grpc-status", "5")))
    elif random.random() < 0.3:
        reply = replace(reply, starts="while reading")
    return Exchange("POST", "/app.Test/Call", headers=GRPC_HEADERS, upload=upload, replies=(reply,))


def small(protocol: Protocol, method: str = "GET", path: str = "") -> Exchange:
    """Each message fits into one packet."""
    if protocol == "grpc":
        message = Body(1, 20, "stream")
        reply = Reply(
            headers=GRPC_REPLY_HEADERS, body=replace(message, trailers=(("grpc-status", "0"),))
        )
        target = f"{path}/app.Test/Call"
        return Exchange("POST", target, headers=GRPC_HEADERS, upload=message, replies=(reply,))
    upload = Body(1, 20) if method in ("POST", "PUT") or protocol == "tcp" else None
    return Exchange(method, path or "/", upload=upload, replies=(Reply(body=Body(1, 20)),))


def with_reply(exchange: Exchange, **changes: Any) -> Exchange:
    return replace(exchange, replies=(replace(exchange.reply, **changes),))


def unfinished(random: Random, protocol: Protocol, *, is_upload: bool) -> Body:
    """A body whose sender stops at some point before its end."""
    whole = replace(body(random, protocol, is_upload=is_upload), pieces=random.randint(1, 5))
    framing = "stream" if whole.framing == "close" else whole.framing
    return replace(whole, framing=framing, stops_after=random.randrange(whole.pieces))


def client_gives_up(random: Random, protocol: Protocol, death: Death) -> Exchange:
    exchange = small(protocol, random.choice(("GET", "POST")))
    point = random.choice(("upload", "wait", "download"))
    if point == "upload":
        upload = replace(unfinished(random, protocol, is_upload=True), death=death)
        return replace(small(protocol, "POST"), upload=upload)
    if point == "wait":
        return replace(with_reply(exchange, starts="never"), leaves=death)
    download = unfinished(random, protocol, is_upload=False)
    return replace(with_reply(exchange, body=download), leaves=death)


def application_gives_up(random: Random, protocol: Protocol, death: Death) -> Exchange:
    exchange = small(protocol, random.choice(("GET", "POST", "PUT")))
    if random.random() < 0.4:
        dies = random.choice(("before the head", "within the head"))
        return with_reply(exchange, dies=dies, death=death)
    download = replace(unfinished(random, protocol, is_upload=False), death=death)
    return replace(with_reply(exchange, body=download), is_race=random.random() < 0.3)


def answered_early(random: Random, protocol: Protocol) -> Exchange:
    """The application responds to a part of the body, and the client sends no more."""
    upload = unfinished(random, protocol, is_upload=True)
    exchange = replace(small(protocol, "POST"), upload=upload)
    status = 200 if protocol == "grpc" else 413
    return with_reply(exchange, status=status, starts="before the request ends")


def expecting(random: Random, protocol: Protocol) -> Exchange:
    upload = replace(body(random, protocol, is_upload=True), pieces=2, trailers=())
    exchange = replace(small(protocol, "PUT"), headers=(("Expect", "100-continue"),), upload=upload)
    if random.random() < 0.5:
        return exchange
    exchange = replace(exchange, upload=replace(upload, stops_after=0))
    return with_reply(
        exchange, status=401, starts="before the request ends", refuses_expectation=True
    )


def upgrading(random: Random) -> Exchange:
    upgrade = (("Connection", "Upgrade"), ("Upgrade", "websocket"))
    # The key and its answer are the example in RFC 6455, section 1.3.
    headers = (*upgrade, ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="))
    accepted = (*upgrade, ("Sec-WebSocket-Accept", "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="))
    if random.random() < 0.3:
        return replace(with_reply(small("http/1.1"), status=404), headers=headers)
    upload, download = (body(random, "tcp", is_upload=is_upload) for is_upload in (True, False))
    reply = Reply(101, accepted, download, starts="while reading")
    return Exchange(headers=headers, upload=upload, replies=(reply,))


def paused(random: Random, protocol: Protocol) -> Exchange:
    """The body is larger than the buffers on its way, or has very many pieces."""
    exchange = small(protocol, "POST")
    is_tiny = protocol in ("grpc", "http/2") and random.random() < 0.5
    pieces, piece_bytes = (6000, random.randint(6, 12)) if is_tiny else (96, 65536)
    is_upload = random.random() < 0.5
    original = exchange.upload if is_upload and exchange.upload else exchange.reply.body
    large = replace(original, pieces=pieces, piece_bytes=piece_bytes, reader="paused")
    return replace(exchange, upload=large) if is_upload else with_reply(exchange, body=large)
