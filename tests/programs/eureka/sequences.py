"""Sequences of requests for the comparison with Eureka's own server."""

import random
from collections.abc import Iterator
from dataclasses import dataclass
from urllib.parse import quote, urlencode

from protocol import DATA_CENTER, JSON, XML, Document

STATUSES = ("UP", "DOWN", "STARTING", "OUT_OF_SERVICE", "UNKNOWN")
# UNKNOWN is left out because of the difference `unknown-override`.
OVERRIDES = ("UP", "DOWN", "STARTING", "OUT_OF_SERVICE", "OUT_OF_SERVICE", "nonsense")
VIPS = ("orders", "billing", "Billing", "shared")
METADATA_KEYS = ("zone", "management.port", "git_commit", "Mixed-Case", "consul-version")
METADATA_VALUES = ("", "a", "8081", "x y+z", '<é & "ü">', "中文", "long" * 200)


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    instance: Document | None = None
    media_type: str = JSON


@dataclass(frozen=True)
class Slot:
    """An instance that may be registered. Without `has_id`, its host name serves as its id."""

    app: str
    id: str
    has_id: bool = True

    @property
    def path(self) -> str:
        return f"apps/{self.app}/{quote(self.id, safe=':')}"


SLOTS = (
    Slot("ORDERS", "host-1:orders:8080"),
    Slot("ORDERS", "orders-a"),
    Slot("ORDERS", "Orders-A"),
    Slot("BILLING", "billing.example.test", has_id=False),
    Slot("BILLING", "billing 2@[::1]"),
    Slot("STOCK_V2.EU", "10.0.0.7:stock_v2.eu:80"),
)


class Generator:
    """Makes requests for a few instances, so that they often meet each other's effects."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._clock = 1000

    def step(self) -> Iterator[Request]:
        """Yields a write, a read that shows its effect, and some other read."""
        slot = self._random.choice(SLOTS)
        weights = {
            self._register: 8,
            self._register_invalid: 1,
            self._heartbeat: 4,
            self._override: 3,
            self._remove_override: 3,
            self._update_metadata: 2,
            self._cancel: 2,
        }
        (write,) = self._random.choices(list(weights), list(weights.values()))
        yield write(slot)
        yield Request("GET", slot.path)
        yield self._read()

    def _register(self, slot: Slot) -> Request:
        app = self._random.choice([slot.app, slot.app.lower()])
        instance = {**self._instance(slot), "app": app}
        return Request("POST", f"apps/{app}", instance, self._media_type())

    def _register_invalid(self, slot: Slot) -> Request:
        instance = self._instance(slot)
        if self._chance(0.2):
            instance["app"] = "ANOTHER"
        else:
            del instance[self._random.choice(["hostName", "ipAddr", "app", "dataCenterInfo"])]
        return Request("POST", f"apps/{slot.app}", instance, self._media_type())

    def _heartbeat(self, slot: Slot) -> Request:
        query = self._some(status=self._status(), lastDirtyTimestamp=self._timestamp())
        return Request("PUT", _with_query(slot.path, query))

    def _override(self, slot: Slot) -> Request:
        query = self._some(lastDirtyTimestamp=self._timestamp())
        query["value"] = self._random.choice(OVERRIDES)
        return Request("PUT", _with_query(f"{slot.path}/status", query))

    def _remove_override(self, slot: Slot) -> Request:
        query = self._some(value=self._status(), lastDirtyTimestamp=self._timestamp())
        return Request("DELETE", _with_query(f"{slot.path}/status", query))

    def _update_metadata(self, slot: Slot) -> Request:
        return Request("PUT", _with_query(f"{slot.path}/metadata", self._metadata()))

    def _cancel(self, slot: Slot) -> Request:
        return Request("DELETE", slot.path)

    def _read(self) -> Request:
        slot = self._random.choice(SLOTS)
        vip = self._random.choice(VIPS)
        paths = [
            "apps",
            "apps/",
            "v2/apps/",
            f"apps/{slot.app}",
            f"apps/{slot.app.lower()}",
            slot.path,
            f"instances/{quote(slot.id)}",
            f"vips/{vip}",
            f"svips/{vip}",
        ]
        return Request("GET", self._random.choice(paths), media_type=self._media_type())

    def _instance(self, slot: Slot) -> Document:
        number = self._random.randint(1, 3)
        host = f"host-{number}.example.test" if slot.has_id else slot.id
        instance = {
            "hostName": host,
            "app": slot.app,
            "ipAddr": f"10.0.0.{number}",
            "dataCenterInfo": DATA_CENTER,
        }
        instance |= self._some(
            status=self._status(),
            port=self._port(),
            securePort=self._port(),
            vipAddress=self._vips(),
            secureVipAddress=self._vips(),
            metadata=self._metadata(),
            leaseInfo={"renewalIntervalInSecs": number, "durationInSecs": 600 * number},
            homePageUrl=f"http://{host}/",
            statusPageUrl=f"http://{host}/info?a=1&b=2",
            healthCheckUrl=f"http://{host}/health",
            secureHealthCheckUrl=f"https://{host}/health",
            appGroupName="Group",
            asgName="scaling-group",
            countryId=number,
            sid=self._random.choice(["na", "sid"]),
        )
        if slot.has_id:
            instance["instanceId"] = slot.id
        # Without a timestamp the server takes its own, and then ignores the made-up ones as old.
        if self._chance(0.97):
            instance["lastDirtyTimestamp"] = self._random.choice([str, int])(self._timestamp())
        if self._chance(0.1):
            instance["overriddenStatus"] = self._random.choice(STATUSES)
        return instance

    def _status(self) -> str:
        return "UP" if self._chance(0.5) else self._random.choice(STATUSES)

    def _timestamp(self) -> int:
        """Returns a time that is usually the newest so far."""
        self._clock += self._random.randint(0, 1)
        return self._clock - (0 if self._chance(0.7) else self._random.randint(1, 20))

    def _port(self) -> Document:
        return {
            "$": self._random.choice([80, 8443, "8080"]),
            "@enabled": self._random.choice(["true", "false", True, False]),
        }

    def _vips(self) -> str:
        return ",".join(self._random.sample(VIPS, self._random.randint(1, 2)))

    def _metadata(self) -> Document:
        keys = self._random.sample(METADATA_KEYS, self._random.randint(0, 3))
        return {key: self._random.choice(METADATA_VALUES) for key in keys}

    def _media_type(self) -> str:
        return self._random.choice([JSON, XML])

    def _some(self, **fields: object) -> Document:
        return {name: value for name, value in fields.items() if self._chance(0.7)}

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability


def _with_query(path: str, query: Document) -> str:
    return f"{path}?{urlencode(query)}" if query else path
