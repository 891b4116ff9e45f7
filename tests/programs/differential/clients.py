"""The clients in front of a proxy."""

import asyncio
import time
from contextlib import suppress

from bodies import read_body, send_body
from protocols.http1 import Http1Channel
from protocols.http2 import Http2Channel, Http2Connection
from protocols.tcp import GREETING, TcpChannel
from protocols.wire import Channel, Cut, Head, Malformed, Wire, connect
from record import Message, Record


class Caller:
    """Plays the exchanges of one client. Its connection stays open until `hang_up`."""

    def __init__(self, port: int, records: list[Record]) -> None:
        self._port = port
        self._records = records
        self._client = records[0].client
        self._wires: list[Wire] = []
        self._http1: Http1Channel | None = None
        self._http2: Http2Connection | None = None
        self._readers: list[asyncio.Task[None]] = []

    async def play(self, leader: Record | None) -> None:
        if leader:
            await leader.signal.until(lambda: leader.is_done)
        if not self._client.is_concurrent:
            for record in self._records:
                await _wait_for_turn(record)
                await self._play_one(await self._open(record), record)
        elif self._client.protocol == "http/1.1":
            await self._pipeline()
        else:
            channels = [await self._open(record) for record in self._records]
            await asyncio.gather(*map(self._play_one, channels, self._records, strict=True))

    def hang_up(self) -> None:
        for wire in self._wires:
            wire.close()
        for reader in self._readers:
            reader.cancel()

    async def _connect(self) -> Wire:
        self._wires.append(wire := await connect(self._port))
        return wire

    async def _open(self, record: Record) -> Channel:
        protocol = self._client.protocol
        if protocol == "tcp":
            return TcpChannel(await self._connect())
        if protocol in ("http/1.0", "http/1.1"):
            last = self._http1
            wire = last.wire if last and last.is_reusable else await self._connect()
            self._http1 = Http1Channel(wire, protocol.upper())
            return self._http1
        if self._client.isolates_pauses and record.exchange.is_paused:
            return Http2Channel(await self._connect_http2())
        if not self._http2 or not self._http2.is_usable:
            self._http2 = await self._connect_http2()
        return Http2Channel(self._http2)

    async def _connect_http2(self) -> Http2Connection:
        window_bytes = self._client.stream_window_bytes
        connection = Http2Connection(await self._connect(), own_window_bytes=window_bytes)
        self._readers.append(asyncio.create_task(connection.run()))
        return connection

    async def _play_one(self, channel: Channel, record: Record) -> None:
        await _wait_for_turn(record)
        exchange = record.exchange
        with suppress(Cut):
            if isinstance(channel, TcpChannel) and record.run.script.application_greets:
                await channel.wire.read_exactly(len(GREETING))
        sending = asyncio.create_task(_send(channel, record))
        try:
            await _receive(channel, record)
            is_tcp = isinstance(channel, TcpChannel)
            if is_tcp and exchange.reply.starts == "before the request ends":
                await sending
        finally:
            sending.cancel()
        head = record.response.head
        is_normal = record.response.end == "whole" and head and head.value("x-origin")
        if not is_normal or not record.sent_at or exchange.half_closes:
            channel.die("cancel")
            # A proxy may close the connection after refusing a head.
            if exchange.oddity and self._http2 and not self._client.is_concurrent:
                self._http2 = None
        _finish(record)
        await record.signal.until(lambda: record.is_done)

    async def _pipeline(self) -> None:
        await _wait_for_turn(self._records[0])
        wire = await self._connect()
        channels = [Http1Channel(wire) for _ in self._records]

        async def send_all() -> None:
            for channel, record in zip(channels, self._records, strict=True):
                await _send(channel, record)

        sending = asyncio.create_task(send_all())
        try:
            for channel, record in zip(channels, self._records, strict=True):
                await _receive(channel, record)
                _finish(record)
        finally:
            sending.cancel()


async def _wait_for_turn(record: Record) -> None:
    if not record.exchange.is_paused:
        await record.run.pressure_built.wait()


def _finish(record: Record) -> None:
    record.finished_at = time.monotonic()
    record.notify()


async def _send(channel: Channel, record: Record) -> None:
    exchange, upload = record.exchange, record.exchange.upload
    fields = (("X-Exchange", f"{record.run.number} {record.name}"), *exchange.headers)
    head = Head(fields, exchange.method, exchange.target, exchange.host)

    def arrived() -> Message | None:
        return record.attempts[-1].request if record.attempts else None

    try:
        await channel.send_head(head, upload)
        if upload:
            await record.signal.until(lambda: _may_upload(head, record))
            if not await send_body(channel, upload, record, arrived):
                return
            channel.send_end(upload.trailers)
    except Cut:
        if isinstance(channel, Http2Channel) and not channel.id:
            channel.mark_reset()
        return
    record.sent_at = time.monotonic()
    if exchange.half_closes and isinstance(channel, Http1Channel):
        channel.wire.half_close()


def _may_upload(head: Head, record: Record) -> bool:
    response, starts = record.response, record.exchange.reply.starts
    if head.value("expect"):
        return 100 in response.interim
    if starts == "while reading":
        return response.head is not None
    if starts == "before the request ends" and record.client.protocol == "tcp":
        return response.end != "open"
    return True


async def _receive(channel: Channel, record: Record) -> None:
    exchange, response = record.exchange, record.response
    if exchange.leaves and exchange.reply.starts == "never":
        await record.signal.until(
            lambda: record.attempts and record.attempts[0].request.end != "open"
        )
    else:
        await _receive_head(channel, record)
        if response.head:
            body = exchange.reply.body
            pieces = body.stops_after if exchange.leaves else None
            await read_body(channel, body, record, response, pieces)
    if exchange.leaves and response.end == "open":
        channel.die(exchange.leaves)
        response.end = "left"


async def _receive_head(channel: Channel, record: Record) -> None:
    response = record.response
    try:
        while (head := await channel.read_head()).status in (100, 102, 103):
            response.interim.append(head.status)
            record.notify()
        response.head = head
    except Cut:
        response.end = "cut"
    except Malformed as error:
        response.end = f"malformed: {error}"
    record.notify()
