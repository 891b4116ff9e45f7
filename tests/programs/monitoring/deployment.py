"""Three servers and a client agent with TLS, access control, backups and a `sync` block."""

import re

from files import guide_block

from harness import Agent, Api, Process, Sandbox, eventually, tribune_binary

CLIENT = "127.0.0.1"
SERVERS = ["127.0.0.2", "127.0.0.3", "127.0.0.4"]


def config_dir(server: str) -> str:
    return "cluster/server-" + server.replace(".", "-")


class Deployment:
    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox = sandbox
        setup = sandbox.run(
            tribune_binary(), "setup", "-servers=" + ",".join(SERVERS), "-out=cluster"
        )
        (self.token,) = re.findall(r"CONSUL_HTTP_TOKEN=(\S+)", setup.stdout)
        self.configure_backups(interval="1h", command="cat > /dev/null")
        self.servers = {host: self._start_server(host) for host in SERVERS}
        sync = f"""sync {{
          prefix = "app/"
          folder = "app"
          token = "{self.token}"
          check = ["sh", "-c", "! grep -r broken $TRIBUNE_PATH"]
        }}"""
        flags = ["-config-dir=cluster/clients", "-node=client", f"-hcl={sync}"]
        self.client = Agent(sandbox, "client", self.api(CLIENT), *flags)
        self.wait_until_healthy()

    def api(self, host: str) -> Api:
        return Api(host, token=self.token)

    def wait_until_healthy(self) -> None:
        eventually(
            lambda: self.client.api.get("/v1/operator/autopilot/health")["FailureTolerance"],
            "three healthy voters",
        )

    def configure_backups(self, *, interval: str, command: str) -> None:
        block = f'backup {{ interval = "{interval}", command = ["sh", "-c", "{command}"] }}'
        for host in SERVERS:
            self.sandbox.write(f"{config_dir(host)}/backup.hcl", block)

    def reload_servers(self) -> None:
        for host in SERVERS:
            self.api(host).put("/v1/agent/reload")

    def _start_server(self, host: str) -> Process:
        """Gives the server a small disk of its own, which a test can fill."""
        directory = config_dir(host)
        self.sandbox.write(f"{directory}/telemetry.hcl", guide_block("telemetry.hcl"))
        disk = f"{directory}/data"
        self.sandbox.run("mount", "--mkdir", "-t", "tmpfs", "-osize=256m,mode=700", "none", disk)
        self.sandbox.callback(self.sandbox.run, "umount", disk)
        return self.sandbox.start(host, tribune_binary(), "agent", f"-config-dir={directory}")
