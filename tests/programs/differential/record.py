"""The state of a run that both ends share: what each has seen, and what they wait for."""

import asyncio
import itertools
from dataclasses import dataclass, field

from protocols.wire import Head, Signal
from script import Client, Exchange, Fields, Script

_run_numbers = itertools.count()


@dataclass
class Message:
    """A request or a response, as far as it has arrived."""

    head: Head | None = None
    interim: list[int] = field(default_factory=list)
    size_bytes: int = 0
    checksum: int = 0
    trailers: Fields = ()
    # `whole`, `cut` or what was malformed. It stays `open` if the reader is still waiting.
    end: str = "open"


@dataclass
class Attempt:
    """One arrival of a request at the application."""

    request: Message
    instance: int
    # The client that had logged in on the connection before.
    login: str | None
    is_done: bool = False


@dataclass
class Record:
    """One exchange in one run."""

    run: Run
    name: str
    client: Client
    exchange: Exchange
    response: Message = field(default_factory=Message)
    attempts: list[Attempt] = field(default_factory=list)
    signal: Signal = field(default_factory=Signal)
    sent_at: float | None = None
    finished_at: float | None = None
    is_delayed: bool = False
    is_stuck: bool = False

    @property
    def client_name(self) -> str:
        return self.name.partition(".")[0]

    @property
    def is_client_done(self) -> bool:
        return self.finished_at is not None

    @property
    def is_done(self) -> bool:
        return self.is_client_done and all(attempt.is_done for attempt in self.attempts)

    def notify(self) -> None:
        self.run.progress += 1
        self.signal.notify()


class Run:
    """One script on its way through one proxy."""

    def __init__(self, script: Script) -> None:
        self.script = script
        # Tells the requests of this run from the late ones of an earlier run.
        self.number = next(_run_numbers)
        self.records = {
            name: Record(self, name, client, exchange)
            for name, client, exchange in script.exchanges()
        }
        self.progress = 0
        self.pressure_built = asyncio.Event()
        self.pauses_ended = asyncio.Event()
        self.all_arrived = asyncio.Event()
        self._awaited = {
            record.name
            for record in self.records.values()
            if record.exchange.reply.starts == "when all have arrived"
        }

    def note_arrival(self, record: Record) -> None:
        self._awaited.discard(record.name)
        if not self._awaited:
            self.all_arrived.set()
