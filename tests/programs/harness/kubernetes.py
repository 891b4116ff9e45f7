"""A real Kubernetes API server with RBAC, on etcd. It has no controllers and no kubelet.

`etcd`, `kube-apiserver` and `openssl` must be on the PATH.
"""

import base64
import ipaddress
import json
import ssl
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .network import fetch, free_port
from .process import Sandbox

SERVICE_RANGE = "10.96.0.0/16"
ISSUER = "https://kubernetes.default.svc.cluster.local"

_RBAC = "/apis/rbac.authorization.k8s.io/v1"
_NAMES_IN_CLUSTER = (
    "IP:10.96.0.1,DNS:kubernetes,DNS:kubernetes.default,DNS:kubernetes.default.svc,"
    "DNS:kubernetes.default.svc.cluster.local"
)


class KubernetesError(Exception):
    """The API server responded with an error."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


@dataclass(frozen=True)
class KeyPair:
    certificate: Path
    key: Path


class Kubernetes:
    """A running API server, and a client with all permissions.

    `host` must be an address of this machine. `kubeconfig` is the administrator's. After
    `process.stop()` and `process.start()`, call `wait_until_ready()`.
    """

    def __init__(
        self, sandbox: Sandbox, *flags: str, host: str = "127.0.0.1", port: int = 6443
    ) -> None:
        self.sandbox = sandbox
        self.host = host
        self.port = port
        self.url = f"https://{host}:{port}"
        self.token = uuid.uuid4().hex
        tokens = sandbox.write("kubernetes/tokens.csv", f"{self.token},admin,1,system:masters\n")
        self.directory = tokens.parent
        self.ca = self._key_pair("ca", "-addext", "keyUsage=keyCertSign")
        self.service_account_key = self.directory / "service-accounts.key"
        sandbox.run("openssl", "genrsa", "-out", self.service_account_key, "2048")
        self._tls = ssl.create_default_context(cafile=self.ca.certificate)
        self.kubeconfig = self.write_kubeconfig("admin", {"token": self.token})
        self.etcd_url = self._start_etcd()
        serving = self.issue("api", f"subjectAltName=IP:{host},{_NAMES_IN_CLUSTER}")
        # Kubernetes refuses loopback addresses as endpoints, even for its own service.
        reconciler = "none" if ipaddress.ip_address(host).is_loopback else "lease"
        self.process = sandbox.start(
            "kube-apiserver",
            "kube-apiserver",
            f"--etcd-servers={self.etcd_url}",
            f"--bind-address={host}",
            f"--advertise-address={host}",
            f"--secure-port={port}",
            f"--endpoint-reconciler-type={reconciler}",
            f"--service-cluster-ip-range={SERVICE_RANGE}",
            f"--cert-dir={self.directory}",
            f"--tls-cert-file={serving.certificate}",
            f"--tls-private-key-file={serving.key}",
            f"--client-ca-file={self.ca.certificate}",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            f"--service-account-issuer={ISSUER}",
            f"--service-account-key-file={self.service_account_key}",
            f"--service-account-signing-key-file={self.service_account_key}",
            "--disable-admission-plugins=TaintNodesByCondition",
            *flags,
        )
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        self.process.wait_until(
            lambda: self.get("/readyz") and self.get("/api/v1/namespaces/default"),
            "the API server to be ready",
        )

    def request(self, method: str, path: str, body: Any = None) -> Any:
        """Sends `body` as JSON to a path such as `/api/v1/pods`, and decodes the response."""
        media = "application/merge-patch+json" if method == "PATCH" else "application/json"
        response = fetch(
            self.port,
            path,
            host=self.host,
            method=method,
            headers={"Authorization": f"Bearer {self.token}", "Content-Type": media},
            body=None if body is None else json.dumps(body).encode(),
            tls=self._tls,
        )
        if response.status >= 300:
            message = f"{method} {path}: {response.status} {response.text}"
            raise KubernetesError(response.status, message)
        is_json = response.headers.get_content_type() == "application/json"
        return response.json() if is_json else response.text

    def get(self, path: str) -> Any:
        return self.request("GET", path)

    def create(self, path: str, body: Any) -> Any:
        return self.request("POST", path, body)

    def patch(self, path: str, body: Any) -> Any:
        """Applies a JSON merge patch, in which `None` deletes a field."""
        return self.request("PATCH", path, body)

    def delete(self, path: str) -> Any:
        return self.request("DELETE", path)

    def create_account(self, namespace: str, name: str) -> str:
        """Creates a service account, and returns a token for it."""
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts"
        self.create(path, {"metadata": {"name": name}})
        return str(self.create(f"{path}/{name}/token", {"spec": {}})["status"]["token"])

    def grant(self, user: str, rules: Sequence[Mapping[str, Any]], namespace: str = "") -> None:
        """Gives permissions in one namespace, or in all.

        The user of a service account is `system:serviceaccount:NAMESPACE:NAME`.
        """
        kind = "Role" if namespace else "ClusterRole"
        path = f"{_RBAC}/namespaces/{namespace}/role" if namespace else f"{_RBAC}/clusterrole"
        metadata = {"name": uuid.uuid4().hex}
        self.create(f"{path}s", {"metadata": metadata, "rules": rules})
        subjects = [{"kind": "User", "name": user}]
        binding = {"roleRef": {"kind": kind, **metadata}, "subjects": subjects}
        self.create(f"{path}bindings", {"metadata": metadata, **binding})

    def write_kubeconfig(self, name: str, user: Mapping[str, Any], server: str = "") -> Path:
        """Writes a kubeconfig in JSON. `user` has the credentials, such as `token`."""
        ca = base64.b64encode(self.ca.certificate.read_bytes()).decode()
        cluster = {"server": server or self.url, "certificate-authority-data": ca}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": name}}],
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": name, "user": user}],
        }
        path = self.sandbox.write(f"kubernetes/{name}.kubeconfig", json.dumps(config))
        path.chmod(0o600)
        return path

    def issue(self, name: str, extension: str = "extendedKeyUsage=clientAuth") -> KeyPair:
        """Signs a certificate with the cluster's CA. By default it identifies the user `name`."""
        signer = ("-CA", self.ca.certificate, "-CAkey", self.ca.key)
        extensions = ("-addext", "basicConstraints=CA:FALSE", "-addext", extension)
        return self._key_pair(name, *signer, *extensions)

    def _key_pair(self, name: str, *flags: str | Path) -> KeyPair:
        pair = KeyPair(self.directory / f"{name}.pem", self.directory / f"{name}.key")
        key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
        files = ("-out", pair.certificate, "-keyout", pair.key)
        self.sandbox.run("openssl", "req", "-x509", "-subj", f"/CN={name}", *key, *files, *flags)
        return pair

    def _start_etcd(self) -> str:
        port = free_port()
        url = f"http://127.0.0.1:{port}"
        etcd = self.sandbox.start(
            "etcd",
            "etcd",
            f"--data-dir={self.directory / 'etcd'}",
            "--unsafe-no-fsync",
            f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}",
            f"--listen-peer-urls=http://127.0.0.1:{free_port()}",
        )
        etcd.wait_until(lambda: fetch(port, "/health").status == 200, "etcd to be ready")
        return url
