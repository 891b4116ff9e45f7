"""An installation of the chart, seen as a user sees it: through helm, kubectl and its Services."""

import base64
import json
import shutil
import ssl
from pathlib import Path
from typing import Any

from harness import ApiError, Sandbox, eventually, fetch

ROOT = Path(__file__).resolve().parents[3]
CHART = ROOT / "packaging/helm/tribune"
EARLIER_CHART = Path(__file__).with_name("tribune-0.4.0.tgz")
GUIDE = ROOT / "docs/user/platforms/kubernetes.md"
AGENTS = "--selector=app.kubernetes.io/component in (server, client)"
ROLLOUT_SECONDS = 300


def parent_chart(sandbox: Sandbox, *aliases: str) -> Path:
    """A chart that uses ours once for each alias, unless ALIAS.enabled is false."""
    uses = [
        {"name": "tribune", "version": "*", "alias": alias, "condition": f"{alias}.enabled"}
        for alias in aliases
    ]
    chart = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": uses}
    directory = sandbox.write("parent/Chart.yaml", json.dumps(chart)).parent
    shutil.copytree(CHART, directory / "charts/tribune", dirs_exist_ok=True)
    return directory


class Release:
    """The release `tribune`, in a new namespace that enforces the strictest pod security."""

    def __init__(self, sandbox: Sandbox, kubeconfig: Path, namespace: str) -> None:
        self._sandbox = sandbox
        self._namespace = namespace
        self._env = {"KUBECONFIG": str(kubeconfig), "HOME": str(sandbox.directory)}
        self.kubectl("create", "namespace", namespace)
        self.kubectl("label", "ns", namespace, "pod-security.kubernetes.io/enforce=restricted")

    def kubectl(self, *words: str | Path) -> str:
        return self._sandbox.run("kubectl", "-n", self._namespace, *words, env=self._env).stdout

    def helm(self, *words: str | Path) -> str:
        return self._sandbox.run("helm", "-n", self._namespace, *words, env=self._env).stdout

    def get(self, *words: str) -> Any:
        return json.loads(self.kubectl("get", "--output=json", *words))

    def secret(self, name: str, key: str) -> str:
        return base64.b64decode(self.get("secret", name)["data"][key]).decode()

    def address(self, service: str) -> str:
        return self.get("service", service)["spec"]["clusterIP"]

    def pod_addresses(self) -> set[str]:
        return {pod["status"].get("podIP") for pod in self.get("pods", AGENTS)["items"]}

    def deploy(self, *flags: str | Path, chart: Path = CHART) -> None:
        """Installs or upgrades the chart, and waits for its pods and its Job."""
        self.helm("upgrade", "--install", "tribune", chart, *flags)
        self.wait_for_rollout()
        for job in self.kubectl("get", "jobs", "--output=name").split():
            self._wait("wait", "--for=condition=Complete", job)

    def wait_for_rollout(self) -> None:
        self._wait("rollout", "status", "statefulsets,daemonsets,deployments")

    def connect(self, service: str = "tribune") -> Connection:
        ca = self.secret("tribune-server-tls", "ca.crt")
        return Connection(self.address(service), ca, self.secret("tribune-tokens", "management"))

    def _wait(self, *words: str) -> None:
        eventually(lambda: self.kubectl(*words, "--timeout=60s"), " ".join(words), ROLLOUT_SECONDS)


class Connection:
    """Calls the HTTPS API at the address of a Service, and never retries."""

    def __init__(self, address: str, ca: str, token: str) -> None:
        self._address = address
        self._token = token
        self._tls = ssl.create_default_context(cadata=ca)
        # The chart's Jobs check the name.
        self._tls.check_hostname = False

    def request(self, method: str, path: str, body: Any = None, token: str | None = None) -> Any:
        response = fetch(
            8501,
            f"/v1/{path}",
            host=self._address,
            method=method,
            headers={"X-Consul-Token": self._token if token is None else token},
            body=None if body is None else json.dumps(body).encode(),
            tls=self._tls,
        )
        if response.status != 200:
            raise ApiError(f"{method} {path}: {response.status} {response.text}")
        is_json = response.headers.get_content_type() == "application/json"
        return response.json() if is_json and response.body else response.text

    def get(self, path: str, token: str | None = None) -> Any:
        return self.request("GET", path, token=token)
