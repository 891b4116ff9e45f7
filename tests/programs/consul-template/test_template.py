"""consul-template renders the user guide's template, and renders it again after every change.

Neither Debian nor conda-forge has the program, so the test uses the copy inside Vault Agent.
"""

from harness import Instance, Process, Sandbox, fetch, secure_cluster
from manual import OTHER_PROGRAMS, program_token

VAULT_AGENT_CONFIG = """
auto_auth {
  method "token_file" {
    config = { token_file_path = "vault.token" }
  }
}
template {
  source      = "web.tpl"
  destination = "web.conf"
}
"""


def test_the_file_follows_services_and_keys(sandbox: Sandbox):
    agent = secure_cluster(sandbox).client
    a, b = Instance(agent, "a"), Instance(agent, "b")
    a.register("web", "blue")
    agent.api.put("/v1/kv/web/title", b"first")
    agent.api.put("/v1/kv/web/flags/x", b"1")
    agent.api.put("/v1/kv/web/flags/deep/y", b"2")
    sandbox.write("web.tpl", OTHER_PROGRAMS.block("web.tpl"))
    process = start_renderer(sandbox, program_token("consul-template", agent))

    def expect(what: str, *parts: str) -> None:
        output = sandbox.directory / "web.conf"
        process.wait_for(" ".join(parts), lambda: " ".join(output.read_text().split()), what)

    server_a, server_b = f"server {a.address} blue", f"server {b.address}"
    flags = "ls x=1 tree deep/y=2 tree x=1"
    expect("the first file", "services web title first", server_a, flags)
    b.register("web")
    expect("a new instance", "services web title first", server_a, server_b, flags)
    a.is_healthy = False
    expect("a failed instance to leave", "services web title first", server_b, flags)
    agent.api.put("/v1/kv/web/title", b"second")
    expect("a changed key", "services web title second", server_b, flags)
    agent.api.put("/v1/kv/web/flags/z", b"3")
    agent.api.delete("/v1/kv/web/flags/deep/y")
    flags = "ls x=1 ls z=3 tree x=1 tree z=3"
    expect("a new key and a deleted one", "services web title second", server_b, flags)
    a.deregister()
    b.deregister()
    expect("the service to leave", "services title second", flags)


def start_renderer(sandbox: Sandbox, token: str) -> Process:
    """Vault Agent renders nothing until it has logged in to a Vault server."""
    env = {
        "HOME": str(sandbox.directory),
        "VAULT_ADDR": "http://127.0.0.1:8200",
        # Keeps Vault away from the user's session bus.
        "DBUS_SESSION_BUS_ADDRESS": f"unix:path={sandbox.directory}/no-bus",
    }
    server = sandbox.start("vault", "vault", "server", "-dev", "-dev-root-token-id=root", env=env)
    headers = {"X-Vault-Token": "root"}
    server.wait_for(
        200, lambda: fetch(8200, "/v1/auth/token/lookup-self", headers=headers).status, "Vault"
    )
    sandbox.write("vault.token", "root")
    config = sandbox.write("vault-agent.hcl", VAULT_AGENT_CONFIG)
    env |= {"CONSUL_HTTP_ADDR": "127.0.0.1:8500", "CONSUL_TOKEN": token}
    return sandbox.start("consul-template", "vault", "agent", f"-config={config}", env=env)
