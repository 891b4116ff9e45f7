"""Two members of Patroni, each with a real PostgreSQL: one leads, and the other takes over."""

import json
import os
import signal

from harness import Agent, Sandbox, acl_agent, eventually
from manual import program_token

# PostgreSQL does not run as root. In a user namespace the caller has another id, and can still
# read its own files.
UNPRIVILEGED = ("unshare", "--user", "--map-user=nobody")


class Member:
    """One Patroni with its PostgreSQL, on an address of its own."""

    def __init__(self, agent: Agent, number: int, token: str) -> None:
        self._agent = agent
        self._host = f"127.0.0.{number}"
        name = f"member{number}"
        file = agent.sandbox.write(f"{name}.yml", json.dumps(self._config(name)))
        env = {"PATRONI_CONSUL_TOKEN": token}
        self.process = agent.sandbox.start(name, *UNPRIVILEGED, "patroni", file, env=env)

    def wait_for_role(self, role: str) -> None:
        """Waits until this member is the only healthy instance with the role as its tag."""

        def holders() -> set[str]:
            rows = self._agent.api.get(f"/v1/health/service/db?passing&tag={role}")
            return {row["Service"]["Address"] for row in rows}

        self.process.wait_for({self._host}, holders, f"the {role} to register")

    def query(self, sql: str) -> str:
        psql = ("psql", f"--host={self._host}", "--port=5432", "--username=postgres")
        result = self._agent.sandbox.run(*psql, "--no-psqlrc", "--tuples-only", f"--command={sql}")
        return result.stdout.strip()

    def shut_down(self) -> None:
        """Signals only Patroni, which stops its PostgreSQL."""
        os.kill(self.process.pid, signal.SIGINT)
        eventually(lambda: not self.process.is_running(), "Patroni to exit")
        assert self.process.stop() == 0

    def _config(self, name: str) -> dict:
        api, postgres = f"{self._host}:8008", f"{self._host}:5432"
        data = self._agent.sandbox.directory / name
        return {
            "scope": "db",
            "name": name,
            "consul": {
                "host": "127.0.0.1:8500",
                "register_service": True,
                "service_check_interval": "1s",
            },
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {"dcs": {"loop_wait": 1}, "initdb": ["no-sync"]},
            "watchdog": {"mode": "off"},
            "postgresql": {
                "listen": postgres,
                "connect_address": postgres,
                "data_dir": str(data),
                "pgpass": f"{data}.pgpass",
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "parameters": {"unix_socket_directories": "", "fsync": "off"},
            },
        }


def test_the_replica_takes_over_when_the_leader_shuts_down(sandbox: Sandbox):
    agent = acl_agent(sandbox)
    token = program_token("patroni", agent)
    first = Member(agent, 1, token)
    first.wait_for_role("primary")
    second = Member(agent, 2, token)
    second.wait_for_role("replica")
    first.query("create table numbers as select 1 as number")
    second.process.wait_for("1", lambda: second.query("select number from numbers"), "the row")

    first.shut_down()
    second.wait_for_role("primary")
    second.query("insert into numbers values (2)")
    second.shut_down()
    for member in (first, second):
        assert "Permission denied" not in member.process.log()
