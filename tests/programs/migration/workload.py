"""The applications of a fleet: writers, watches, DNS, `consul lock`, Vault and two sidecars."""

import base64
import itertools
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from fleet import Fleet, leader
from node import Node
from probes import Counter, Lookup, Probe, Watch, Writer, resolve

from harness import Instance, eventually, fetch, free_port
from manual import Page
from vault.vault_node import VaultNode

APP_RULES = """
key_prefix "app/" { policy = "write" }
session_prefix "" { policy = "write" }
agent_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
"""
# Every client agent has these services. The name says how it is registered and checked.
SERVICES = ["file-http", "file-ttl", "api-http", "api-ttl"]
MARKER_KEY = "app/marker"


class Workload:
    """Runs until the fleet's sandbox ends. It needs at least two client agents.

    The first client agent has the holder of the lock and the active Vault.
    """

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        first, second, last = fleet.clients[0], fleet.clients[1], fleet.clients[-1]
        token = fleet.create_token(rules=APP_RULES)
        hosts = register_services(fleet)
        first.api.put(f"/v1/kv/{MARKER_KEY}", b"start")
        self.writers: list[Probe] = [Writer(first, token), Writer(second, token)]
        self.writers.append(Counter(last, token))
        self.lookups = [Lookup(node, SERVICES, hosts) for node in (first, second)]
        self.lock = Lock(holder=first, contender=second, token=token)
        self.vault = Vault(fleet, active=first, standby=second)
        self.mesh = Mesh(fleet, caller=second, callee=last)
        self._probes: list[Probe] = [*self.writers, *self.lookups, self.lock, self.vault, self.mesh]
        for probe in self._probes:
            fleet.sandbox.enter_context(probe)
        self._busy_watch = Watch(first, token, f"/v1/kv/{Counter.KEY}")
        self._quiet_watches = [
            Watch(first, token, f"/v1/kv/{MARKER_KEY}"),
            Watch(second, token, f"/v1/kv/{MARKER_KEY}"),
            Watch(second, token, "/v1/catalog/service/marker"),
        ]
        self.verify("the start")

    @contextmanager
    def during(self, event: str) -> Iterator[None]:
        """Checks all guarantees after the block, and prints what the applications saw in it."""
        for probe in self._probes:
            probe.take_gap_seconds()
            probe.failures.clear()
        yield
        for probe in self._probes:
            probe.wait_for_success()
        gap = max(writer.take_gap_seconds() for writer in self.writers)
        failed = {probe.name: len(probe.failures) for probe in self._probes if probe.failures}
        print(f"\n{event}: writes paused for {gap:.2f} s; failed calls: {failed or 'none'}")
        self.verify(event)

    def verify(self, event: str) -> None:
        for probe in self._probes:
            probe.verify()
        api = self._fleet.clients[0].api
        api.put(f"/v1/kv/{MARKER_KEY}", event.encode())
        service = {"Service": "marker", "Meta": {"event": event}}
        api.put("/v1/catalog/register", {"Node": "ext", "Address": "10.0.0.1", "Service": service})
        for watch in self._quiet_watches:
            watch.wait_for_current_state()
        for watch in (self._busy_watch, *self._quiet_watches):
            assert not watch.violations, f"{watch.name}: {watch.violations[:5]}"


class Lock(Probe):
    """`consul lock` holds a lock, which this probe keeps trying to take from it."""

    KEY = "app/lock/.lock"

    def __init__(self, holder: Node, contender: Node, token: str) -> None:
        super().__init__("lock contender", pause_seconds=0.2)
        env = {**holder.env, "CONSUL_HTTP_TOKEN": token}
        command = ("consul", "lock", "-shell=false", "app/lock", "sleep", "3600")
        self._holder = holder.sandbox.start("lock", *command, env=env)
        self._api = replace(contender.api, token=token)
        self._holder.wait_until(lambda: self._tenure(), "the lock to be held")
        self._first_tenure = self._tenure()
        self._session = self._api.put("/v1/session/create", {"Checks": []})["ID"]

    def step(self) -> None:
        if self._api.put(f"/v1/kv/{self.KEY}?acquire={self._session}", b""):
            self.violations.append("the contender has got the lock")

    def verify(self) -> None:
        super().verify()
        assert self._holder.is_running(), f"`consul lock` gave up: {self._holder.log_tail()}"
        assert self._tenure() == self._first_tenure

    def _tenure(self) -> tuple[str, int]:
        (entry,) = self._api.get(f"/v1/kv/{self.KEY}")
        return entry["Session"], entry["LockIndex"]


class Vault(Probe):
    """Writes secrets to the active one of two Vault nodes, which must never change."""

    def __init__(self, fleet: Fleet, active: Node, standby: Node) -> None:
        super().__init__("Vault", pause_seconds=0.25)
        page = Page("platforms/vault.md")
        token = fleet.create_token(rules=page.block("vault-policy.hcl"))
        config = page.block("vault.hcl").replace("SECRET_ID", token)
        self._active, self._standby = (
            VaultNode(node.sandbox, node.host, config.replace("127.0.0.1", node.host))
            for node in (active, standby)
        )
        secrets = self._active.write("sys/init", secret_shares=1, secret_threshold=1)
        self._active.token = self._standby.token = secrets["root_token"]
        eventually(lambda: self._active.write("sys/unseal", key=secrets["keys"][0]), "unsealing")
        eventually(lambda: not self._active.read("sys/health")["standby"], "an active Vault")
        self._standby.write("sys/unseal", key=secrets["keys"][0])
        self._active.write("sys/mounts/secret", type="kv")
        self._active_since = self._active.read("sys/leader")["active_time"]
        self._numbers = itertools.count()
        self._acknowledged: list[str] = []

    def step(self) -> None:
        name = str(next(self._numbers))
        self._active.write(f"secret/{name}", value=name)
        self._acknowledged.append(name)

    def verify(self) -> None:
        super().verify()
        status = self._active.read("sys/leader")
        assert (status["is_self"], status["active_time"]) == (True, self._active_since)
        assert not self._standby.read("sys/leader")["is_self"]
        acknowledged = set(self._acknowledged[:])
        assert acknowledged <= set(self._active.read("secret/?list=true")["data"]["keys"])


class Mesh(Probe):
    """Calls `backend` from `frontend`, through two sidecars of `consul connect proxy`."""

    def __init__(self, fleet: Fleet, caller: Node, callee: Node) -> None:
        super().__init__("sidecars", pause_seconds=0.2)
        self._api = caller.api
        self._port = free_port()
        self._intention = {"SourceName": "frontend", "DestinationName": "backend"}
        allow = {**self._intention, "Action": "allow"}
        self._intention_id = self._api.request("POST", "/v1/connect/intentions", allow)["ID"]
        self._root_id = self._api.get("/v1/connect/ca/roots")["ActiveRootID"]
        upstream = {"DestinationName": "backend", "LocalBindPort": self._port}
        _start_sidecar(fleet, callee, "backend", upstreams=[])
        _start_sidecar(fleet, caller, "frontend", upstreams=[upstream])

    def step(self) -> None:
        assert fetch(self._port).text == "backend"

    def verify_control_plane(self) -> None:
        """The CA is the same and signs, and a changed intention reaches the sidecar."""
        assert self._api.get("/v1/connect/ca/roots")["ActiveRootID"] == self._root_id
        assert self._api.get(f"/v1/agent/connect/ca/leaf/{uuid.uuid4()}")["CertPEM"]
        path = f"/v1/connect/intentions/{self._intention_id}"
        self.failures.clear()
        self._api.put(path, {**self._intention, "Action": "deny"})
        eventually(lambda: len(self.failures) >= 2, "the sidecar to deny calls")
        self._api.put(path, {**self._intention, "Action": "allow"})
        self.wait_for_success()


def _start_sidecar(
    fleet: Fleet, node: Node, service: str, upstreams: list[dict[str, object]]
) -> None:
    token = fleet.create_token(service=service)
    port = free_port()
    check = {"TCP": f"127.0.0.1:{port}", "Interval": "2s", "Status": "passing"}
    sidecar = {"Port": port, "Check": check, "Proxy": {"Upstreams": upstreams}}
    api = replace(node.api, token=token)
    api.register(service, Instance(node, service).port, Connect={"SidecarService": sidecar})
    command = ("consul", "connect", "proxy", f"-sidecar-for={service}")
    env = {**node.env, "CONSUL_HTTP_TOKEN": token}
    node.sandbox.start(f"{service}-sidecar", *command, env=env).wait_for_ports(port)


def register_services(fleet: Fleet) -> set[str]:
    """Gives each client agent all `SERVICES`, and returns their addresses once DNS has them.

    The checks have the default initial status, critical, so an agent that forgets them shows.
    """
    first = fleet.clients[0]
    rules = "".join(f'service "{name}" {{ policy = "write" }}\n' for name in SERVICES)
    token = fleet.create_token(rules=rules)
    http = {"http": f"http://{Instance(first, 'app').address}/health", "interval": "3s"}
    ttl = {"ttl": "1h"}
    for node in fleet.clients:
        from_files = [
            {"name": "file-http", "port": 80, "token": token, "check": http},
            {"name": "file-ttl", "port": 80, "token": token, "check": ttl},
        ]
        node.configure("services.json", {"services": from_files})
        node.api.put("/v1/agent/reload")
        api = replace(node.api, token=token)
        api.register("api-http", 80, Address="", Check=http)
        api.register("api-ttl", 80, Address="", Check=ttl)
        api.set_check("service:file-ttl", "passing")
        api.set_check("service:api-ttl", "passing")
    hosts = {node.host for node in fleet.clients}

    def is_complete() -> bool:
        # DNS may ask any server, so each of them must have the services.
        return all(resolve(server, name) == hosts for server in fleet.servers for name in SERVICES)

    eventually(is_complete, "all services to be in DNS")
    return hosts


def store_keys(fleet: Fleet, count: int) -> None:
    """Stores keys with values of 100 bytes below `bulk/`."""
    api = leader(fleet.servers).api
    value = base64.b64encode(b"v" * 100).decode()
    operations_max = 64
    for start in range(0, count, operations_max):
        numbers = range(start, min(start + operations_max, count))
        sets = [{"KV": {"Verb": "set", "Key": f"bulk/{n}", "Value": value}} for n in numbers]
        api.put("/v1/txn", sets)
