"""Lost machines and wrong settings. Each test continues where the last one ended."""

import fcntl
import json
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from fleet import leader, running_fleet
from node import Node, Program

from harness import DEADLINE_SECONDS, Sandbox, eventually
from migration import EMPTY_SERVERS, PAGE, Migration

FAILED = 4


@pytest.fixture(scope="module")
def migration(sandbox: Sandbox) -> Iterator[Migration]:
    with running_fleet(sandbox, Program.CONSUL, servers=3, clients=1, is_secure=False) as fleet:
        migration = Migration(fleet)
        migration.start_tribune_servers()
        yield migration


def test_an_unreachable_old_server_is_named_before_the_gap(migration: Migration) -> None:
    first, *others = migration.consul_servers
    leading = leader(migration.consul_servers)
    lost = next(server for server in others if server is not leading)
    autopilot = "/v1/operator/autopilot/configuration"
    first.api.put(autopilot, {**first.api.get(autopilot), "CleanupDeadServers": False})
    lost.kill()
    route = ("table", "local", "unreachable", f"{lost.host}/32")
    migration.fleet.sandbox.run("ip", "route", "add", *route)
    observers = (leading, migration.tribune_servers[0])
    eventually(
        lambda: all(lost.name not in node.live_members() for node in observers),
        "gossip to notice",
        timeout=2 * DEADLINE_SECONDS,
    )
    first.run("operator", "raft", "remove-peer", f"-address={lost.host}:8300")
    health = "/v1/operator/autopilot/health"
    eventually(lambda: len(first.api.get(health)["Servers"]) == 2, "two healthy servers")

    assert f"-stopped={lost.name}" in migration.refusal(PAGE.block("run"))
    assert first.api.put("/v1/kv/kept", b"")
    migration.move(f"-stopped={lost.name}")
    eventually(lambda: migration.fleet.clients[0].api.get("/v1/kv/kept"), "a read")
    migration.fleet.sandbox.run("ip", "route", "del", *route)


def test_a_retry_join_that_leads_outside_is_refused(migration: Migration) -> None:
    # No agent runs there at the moment.
    outside = f"{migration.fleet.new_node(Program.CONSUL, 'absent').host}:8301"
    migration.consul_servers[0].configure("join.json", {"retry_join": [outside]})
    migration.start_empty_consul_servers()
    assert f"names {outside}" in migration.refusal(EMPTY_SERVERS.block("back"))
    migration.consul_servers[0].configure("join.json", {})


def test_an_undo_stops_servers_that_were_never_adopted(migration: Migration) -> None:
    migration.undo_way_back()
    servers = migration.consul_servers
    eventually(lambda: not any(server.is_running() for server in servers), "the servers to stop")


def is_unlocked(path: Path) -> bool:
    with path.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
    return True


def test_an_interrupted_undo_ends_its_stop_commands(migration: Migration) -> None:
    migration.start_empty_consul_servers()
    lock = migration.fleet.sandbox.directory / "stop.lock"
    # The command interrupts the undo and then hangs. It holds the lock as long as its child runs.
    hanging = f"exec 9>{lock}; flock -s 9; sleep 3600 & kill -TERM $PPID; wait"
    undo = f"{EMPTY_SERVERS.block('back').rstrip()} -undo -stop-command='{hanging}'"
    assert "Interrupted" in migration.refusal(undo)
    eventually(lambda: is_unlocked(lock), "the stop commands to end")

    migration.undo_way_back()
    servers = migration.consul_servers
    eventually(lambda: not any(server.is_running() for server in servers), "the servers to stop")


def test_a_server_that_missed_the_way_back_is_not_believed(migration: Migration) -> None:
    missing, *others = migration.tribune_servers
    migration.start_empty_consul_servers()
    missing.kill()
    eventually(lambda: others[0].api.put("/v1/kv/new", b""), "a write")
    back = EMPTY_SERVERS.block("back").rstrip()
    migration.kill_at(f"{back} -tribune-addr={others[0].host}:8500", "Joining")
    for server in others:
        server.kill()
    missing.start()
    assert eventually(lambda: missing.api.get("/v1/operator/mode"), "the mode")["Mode"] == "serving"

    for flags in ("", "-undo", "-undo -force"):
        assert "knows no leader" in migration.refusal(f"{back} {flags}")


def test_a_closed_gossip_port_is_never_a_success(sandbox: Sandbox) -> None:
    with running_fleet(sandbox, Program.CONSUL, servers=3, clients=1, is_secure=False) as fleet:
        migration = Migration(fleet)
        migration.start_tribune_servers()
        migration.move()
        migration.start_empty_consul_servers()
        back, (client,) = EMPTY_SERVERS.block("back").rstrip(), fleet.clients
        with migration.firewall("ipproto", "tcp", "dport", "8311"):
            assert "Cannot connect to port 8311" in migration.refusal(back)
            assert fleet.servers[0].api.put("/v1/kv/kept", b"")
        with migration.firewall("from", client.host, "ipproto", "udp", "dport", "8311"):
            assert "1 of 7 agents do not answer them by UDP" in migration.refusal(back)
        with migration.firewall("ipproto", "tcp", "dport", "8311"):
            assert "cannot join" in migration.refusal(f"{back} -force")

        migration.go_back()
        eventually(lambda: client.api.get("/v1/kv/kept"), "a read")
        assert client.api.get("/v1/query") == []
        listed = {instance["Node"] for instance in client.api.get("/v1/catalog/service/consul")}
        assert listed == {server.name for server in migration.consul_servers}


def test_an_undo_covers_a_join_that_gossip_has_not_spread(sandbox: Sandbox) -> None:
    with running_fleet(sandbox, Program.CONSUL, servers=3, clients=1, is_secure=False) as fleet:
        migration = Migration(fleet)
        migration.start_tribune_servers()
        migration.move()
        migration.start_empty_consul_servers()
        back, (client,) = EMPTY_SERVERS.block("back").rstrip(), fleet.clients
        with migration.firewall("ipproto", "tcp", "dport", "8301"):
            migration.kill_at(back, "Joining")
        with ExitStack() as rules:
            for server in migration.tribune_servers:
                rules.enter_context(migration.firewall("to", server.host, "ipproto", "udp"))
            migration.consul_servers[0].api.put(f"/v1/agent/join/{client.host}:8301")
            for server in migration.consul_servers:
                server.kill()
            migration.finish(f"{back} -undo -force")
            assert "port 8312" in migration.finish(EMPTY_SERVERS.block("prepare"))
        eventually(lambda: client.api.put("/v1/kv/new", b""), "a write")


def replace_last_server(migration: Migration) -> None:
    """Leaves it in the pool as failed."""
    first, second, lost = migration.tribune_servers
    new = migration.fleet.new_node(Program.TRIBUNE, "t4")
    config = (lost.config_dir / "t3.json").read_text().replace(f'"{lost.host}"', f'"{new.host}"')
    own = {"node_name": new.name, "data_dir": str(new.data_dir), "client_addr": new.host}
    new.configure("t4.json", json.loads(config) | own)
    lost.kill()
    new.start()
    peers = sorted(f"{server.host}:8300" for server in (first, second, new))
    eventually(lambda: sorted(first.api.get("/v1/status/peers")) == peers, "the replacement")
    eventually(lambda: lost.name not in first.live_members(), "gossip to notice")
    statuses = {member["Name"]: member["Status"] for member in first.api.get("/v1/agent/members")}
    assert statuses[lost.name] == FAILED
    migration.tribune_servers = [first, second, new]


def wipe(servers: list[Node]) -> None:
    for server in servers:
        server.kill()
    for server in servers:
        server.data_dir.rename(server.data_dir.with_name("lost"))
        server.start()


def test_a_replaced_server_is_no_obstacle_but_wiped_ones_are(sandbox: Sandbox) -> None:
    with running_fleet(sandbox, Program.CONSUL, servers=3, clients=1, is_secure=False) as fleet:
        migration = Migration(fleet)
        migration.start_tribune_servers()
        migration.move()
        replace_last_server(migration)
        for server in migration.consul_servers:
            server.configure("id.json", {"node_id": str(uuid.uuid4())})
        migration.start_empty_consul_servers()
        back, (client,), api = (
            EMPTY_SERVERS.block("back"),
            fleet.clients,
            migration.consul_servers[0].api,
        )
        with migration.firewall("from", client.host, "ipproto", "udp", "dport", "8311"):
            assert "do not answer them by UDP" in migration.refusal(back)

        def write() -> int:
            api.put("/v1/kv/index", uuid.uuid4().bytes)
            return int(api.get("/v1/kv/index")[0]["ModifyIndex"])

        index = eventually(write, "a write")
        wipe(migration.consul_servers)
        eventually(lambda: any(write() > index for _ in range(index)), "a higher index")
        assert "not the Consul servers that got Tribune's data" in migration.refusal(back)

        tribune, serve = migration.tribune_servers[0], ("operator", "mode", "-set=serving")
        assert "from before it withdrew" in tribune.run(*serve, check=False).stderr


@contextmanager
def cut_off_from_new_servers(migration: Migration, client: Node) -> Iterator[None]:
    with ExitStack() as rules:
        for server in migration.tribune_servers:
            selector = ("from", client.host, "to", server.host, "ipproto", "tcp", "dport", "8300")
            rules.enter_context(migration.firewall(*selector))
        yield


def is_served(migration: Migration, client: Node) -> bool:
    lists = (server.api.get("/v1/operator/consul-agents") for server in migration.tribune_servers)
    return any(client.host in addresses for addresses in lists)


def test_a_move_is_no_success_while_an_agent_is_cut_off(sandbox: Sandbox) -> None:
    with running_fleet(sandbox, Program.CONSUL, servers=3, clients=2, is_secure=False) as fleet:
        migration = Migration(fleet)
        migration.start_tribune_servers()
        reachable, silent = fleet.clients
        api = reachable.api
        api.put("/v1/agent/service/register", {"Name": "Api", "Check": {"TTL": "1h"}})
        eventually(lambda: api.get("/v1/health/checks/Api"), "the check")
        # Consul takes this for the same service, and leaves the check with the other spelling.
        api.put("/v1/agent/service/register", {"Name": "api"})
        path = f"/v1/catalog/node/{reachable.name}"
        eventually(lambda: "api" in api.get(path)["Services"], "the second spelling")

        # The command cannot call this agent, so only the servers can tell whether it has arrived.
        without_api = f"-agent-addr={silent.name}=127.0.0.1:1"
        with cut_off_from_new_servers(migration, silent):
            move = f"{PAGE.block('run').rstrip()} {without_api} -timeout=15s"
            assert "These agents cannot connect to t1" in migration.refusal(move)
            assert all(server.is_running() for server in migration.consul_servers)
            output = migration.refusal(f"{move} -force")
        assert f"no request has worked through these agents: {silent.name}." in output
        assert api.put("/v1/kv/moved", b"")

        eventually(
            lambda: is_served(migration, silent),
            f"{silent} to arrive",
            timeout=2 * DEADLINE_SECONDS,
        )
        assert "every Consul agent (2 in total)" in migration.move(without_api)


def test_an_agent_that_fails_during_the_move_counts_until_it_leaves(sandbox: Sandbox) -> None:
    with running_fleet(sandbox, Program.CONSUL, servers=3, clients=1, is_secure=False) as fleet:
        migration = Migration(fleet)
        migration.start_tribune_servers()
        (client,) = fleet.clients
        move = f"{PAGE.block('run').rstrip()} -timeout=15s"
        migration.kill_at(move, "Waiting until")
        client.kill()
        server = migration.tribune_servers[0]
        eventually(lambda: client.name not in server.live_members(), "gossip to notice")
        assert f"{client.name} has failed in the gossip pool" in migration.refusal(move)
        server.run("force-leave", client.name)
        migration.move()


def test_a_fleet_moves_although_no_client_agent_can_be_called(sandbox: Sandbox) -> None:
    with running_fleet(sandbox, Program.CONSUL, servers=3, clients=1, is_secure=False) as fleet:
        migration = Migration(fleet)
        migration.start_tribune_servers()
        with migration.firewall("to", fleet.clients[0].host, "ipproto", "tcp", "dport", "8500"):
            # Without any server's list of callers, only the agent's coordinate confirms it.
            servers = migration.tribune_servers
            flags = " ".join(f"-server-addr={server.name}=127.0.0.1:1" for server in servers)
            assert "every Consul agent (1 in total)" in migration.move(flags)


def test_new_servers_with_another_ca_stop_the_move(sandbox: Sandbox) -> None:
    with running_fleet(sandbox, Program.CONSUL, servers=3, clients=1) as fleet:
        migration = Migration(fleet)
        # Consul's agents have already read the files that these commands replace.
        for file in fleet.sandbox.directory.glob("*.pem"):
            file.unlink()
        fleet.sandbox.run("consul", "tls", "ca", "create")
        fleet.sandbox.run("consul", "tls", "cert", "create", "-server")
        migration.start_tribune_servers()
        output = " ".join(migration.refusal(PAGE.block("run")).split())
        assert "TLS with t1: its certificate comes from another CA" in output
        assert all(server.is_running() for server in migration.consul_servers)
