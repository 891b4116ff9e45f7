"""A Vault server with the configuration from the user guide."""

import json
from typing import Any

from harness import Sandbox, fetch, is_listening

_PORT = 8200


class VaultNode:
    def __init__(self, sandbox: Sandbox, host: str, config: str) -> None:
        self.host = host
        self.token = ""
        self._home = sandbox.directory
        listener = f"""
            disable_mlock = true
            api_addr = "http://{host}:{_PORT}"
            listener "tcp" {{
              address = "{host}:{_PORT}"
              tls_disable = true
            }}
        """
        file = sandbox.write(f"vault-{host}.hcl", config + listener)
        self.process = sandbox.start("vault", "vault", "server", f"-config={file}", env=self.env)
        self.process.wait_until(lambda: is_listening(_PORT, host), "Vault to listen")

    @property
    def env(self) -> dict[str, str]:
        return {
            "HOME": str(self._home),
            "VAULT_ADDR": f"http://{self.host}:{_PORT}",
            "VAULT_TOKEN": self.token,
            # Keeps Vault away from the user's session bus.
            "DBUS_SESSION_BUS_ADDRESS": f"unix:path={self._home}/no-bus",
        }

    def read(self, path: str) -> Any:
        return self._request("GET", path, None)

    def write(self, path: str, **fields: Any) -> Any:
        return self._request("PUT", path, json.dumps(fields).encode())

    def delete(self, path: str) -> None:
        self._request("DELETE", path, None)

    def _request(self, method: str, path: str, body: bytes | None) -> Any:
        headers = {"X-Vault-Token": self.token}
        response = fetch(
            _PORT, f"/v1/{path}", host=self.host, method=method, headers=headers, body=body
        )
        assert response.status in (200, 204), f"{path}: {response.status} {response.text}"
        return response.json() if response.body else None
