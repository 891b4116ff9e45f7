"""The application behind a proxy. It looks up each request in the running script, and obeys."""

import asyncio
import functools
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from bodies import read_body, send_body
from protocols.http1 import Http1Channel
from protocols.http2 import PREFACE, Http2Channel, Http2Connection
from protocols.tcp import GREETING, TcpChannel
from protocols.wire import Channel, Cut, Head, Malformed, Wire
from record import Attempt, Message, Record, Run
from script import Body, Reply

from harness import free_port


@dataclass
class _Connection:
    wire: Wire
    instance: int
    http2: Http2Connection | None = None
    requests: int = 0
    login: str | None = None


class Application:
    """It has two instances for HTTP in any version, and one for TCP."""

    def __init__(self) -> None:
        self.http_ports = (free_port(), free_port())
        self.tcp_port = free_port()
        self.run: Run | None = None
        # Bytes from the proxy that were not a request of any script.
        self.complaints: list[str] = []
        self._servers: list[asyncio.Server] = []
        self._connections: list[_Connection] = []
        self._tasks: set[asyncio.Task[None]] = set()

    async def listen(self) -> None:
        if self._servers:
            return
        for instance, port in enumerate((*self.http_ports, self.tcp_port)):
            accept = functools.partial(Wire, functools.partial(self._accept, instance))
            loop = asyncio.get_running_loop()
            self._servers.append(await loop.create_server(accept, "127.0.0.1", port, backlog=4096))

    def stop_listening(self) -> None:
        while self._servers:
            self._servers.pop().close()

    async def hang_up(self, patience_seconds: float) -> None:
        """Closes all connections, so that the next script starts with an empty pool.

        A proxy need not look at an idle HTTP/1 connection before it uses it again, so only those
        with HTTP/2 wait for the proxy's close.
        """
        self.run = None
        for connection in self._connections:
            if connection.http2:
                connection.http2.go_away()
                connection.wire.half_close()
            else:
                connection.wire.close()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=patience_seconds)
        for task in self._tasks:
            task.cancel()
        while self._connections:
            self._connections.pop().wire.reset()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._reap)

    def _reap(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        error = None if task.cancelled() else task.exception()
        if error and not isinstance(error, Cut):
            self.complaints.append(repr(error))

    def _accept(self, instance: int, wire: Wire) -> None:
        if not self.run:
            wire.close()
            return
        connection = _Connection(wire, instance)
        self._connections.append(connection)
        self._spawn(self._serve(connection, self.run))

    async def _serve(self, connection: _Connection, run: Run) -> None:
        wire = connection.wire
        with suppress(Cut):
            if connection.instance == len(self.http_ports):
                if run.script.application_greets:
                    wire.write(GREETING)
                await self._answer(connection, TcpChannel(wire), run)
            elif await wire.peek(4) == PREFACE[:4]:
                await self._serve_http2(connection, run)
            else:
                while await self._answer(connection, channel := Http1Channel(wire), run):
                    if not channel.is_reusable:
                        break
        wire.half_close()
        await wire.discard_rest()
        wire.close()

    async def _serve_http2(self, connection: _Connection, run: Run) -> None:
        async def serve_stream(channel: Http2Channel) -> None:
            await self._answer(connection, channel, run)
            channel.die("cancel")

        await connection.wire.read_exactly(len(PREFACE))
        connection.http2 = Http2Connection(
            connection.wire,
            lambda channel: self._spawn(serve_stream(channel)),
            run.script.application_streams_max,
        )
        await connection.http2.run()

    async def _answer(self, connection: _Connection, channel: Channel, run: Run) -> bool:
        """Serves one request, and returns whether both of its messages were whole."""
        head = await channel.read_head()
        number, _, name = head.value("x-exchange").partition(" ")
        if not name:
            raise Malformed(f"no client has sent {head}")
        if number != str(run.number):
            return False
        record = run.records[name]
        attempt = Attempt(Message(head), connection.instance, connection.login)
        reply = _choose_reply(record, connection)
        record.attempts.append(attempt)
        record.notify()
        run.note_arrival(record)
        connection.requests += 1
        if head.value("authorization").lower().startswith(("ntlm ", "negotiate ")):
            connection.login = record.client_name
        try:
            is_whole = await _Responder(channel, record, attempt.request, head, reply).play()
            if is_whole and reply.closes == "idle":
                await record.signal.until(lambda: record.response.end != "open")
                channel.die("close")
            return is_whole
        finally:
            attempt.is_done = True
            record.notify()


def _choose_reply(record: Record, connection: _Connection) -> Reply:
    if record.client.service == "mixed" and connection.instance == 1:
        return Reply(503)
    replies = record.exchange.replies
    reply = replies[min(len(record.attempts), len(replies) - 1)]
    if reply.dies == "if reused":
        is_stale = connection.requests > 0 and not record.attempts
        return replace(reply, dies="before the head" if is_stale else None)
    return reply


@dataclass
class _Responder:
    """The application's part in one attempt."""

    channel: Channel
    record: Record
    request: Message
    head: Head
    reply: Reply

    async def play(self) -> bool:
        reply, upload = self.reply, self.record.exchange.upload or Body()
        if self.head.value("expect") and not reply.refuses_expectation:
            await self.channel.send_head(Head(status=100), None)
        if reply.starts == "while reading":
            return await self._converse(upload)
        if reply.starts == "before the request ends":
            await self._read(upload, upload.stops_after or 0)
            if await self._respond():
                self.channel.send_end(reply.body.trailers)
                await self._read(upload)
            return False
        await self._read(upload)
        if self.request.end != "whole" or (upload.death and self.record.client.protocol == "tcp"):
            return False
        if reply.starts == "when all have arrived":
            await self.record.run.all_arrived.wait()
        if is_whole := await self._respond():
            self.channel.send_end(reply.body.trailers)
        return is_whole

    async def _converse(self, upload: Body) -> bool:
        """Reads and responds at the same time, and ends the response last."""
        await self._send_head()
        # The application knows the length of what comes through a tunnel.
        pieces = upload.pieces if self.reply.status == 101 else None
        reading = asyncio.create_task(self._read(upload, pieces))
        try:
            is_whole = await self._send_body()
        finally:
            await reading
        if pieces is not None and self.request.end == "open":
            self.request.end = "whole"
        if is_whole := is_whole and self.request.end == "whole":
            self.channel.send_end(self.reply.body.trailers)
        return is_whole

    async def _read(self, upload: Body, pieces: int | None = None) -> None:
        await read_body(self.channel, upload, self.record, self.request, pieces)

    async def _respond(self) -> bool:
        """Sends all of the response but its end, and returns whether it got that far."""
        reply = self.reply
        if reply.delay_seconds:
            await asyncio.sleep(reply.delay_seconds)
        if reply.starts == "never":
            await self.channel.wait_until_abandoned()
            return False
        if reply.dies:
            if reply.dies == "within the head":
                self.channel.send_half_a_head()
            self.channel.die(reply.death)
            return False
        await self._send_head()
        return await self._send_body()

    async def _send_head(self) -> None:
        reply = self.reply
        for status in reply.interim:
            await self.channel.send_head(Head((("Link", "</a.css>"),), status=status), None)
        fields = (("X-Origin", "application"), *reply.headers)
        if reply.closes == "announced" or reply.body.framing == "close":
            fields += (("Connection", "close"),)
        head = Head(fields, status=reply.status)
        is_bare = reply.status in (204, 304) or head.value("grpc-status")
        await self.channel.send_head(head, None if is_bare else reply.body)

    async def _send_body(self) -> bool:
        body, record = self.reply.body, self.record
        if self.head.method == "HEAD":
            return True
        if await send_body(self.channel, body, record, lambda: record.response):
            return True
        if not body.death:
            await self.channel.wait_until_abandoned()
        return False
