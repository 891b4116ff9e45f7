"""A stand-in for the kubelets of three nodes, and for a provisioner of volumes.

It has only what the chart needs: one container in a pod, HTTP probes, and a sleep before stopping.
It never restarts an agent, so a crash fails the tests.
"""

import base64
import math
import os
import re
import signal
import ssl
import threading
import time
import traceback
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

from containers import Mount, PodNetwork, build_image, start_container

from harness import Process, eventually
from harness.kubernetes import Kubernetes, KubernetesError

NODES = ("k1", "k2", "k3")
POLL_SECONDS = 0.5
PROBES = ("startupProbe", "livenessProbe", "readinessProbe")

# Like the kubelet's, probes accept any certificate.
_prober = build_opener(ProxyHandler({}), HTTPSHandler(context=ssl._create_unverified_context()))


class Kubelet:
    def __init__(self, api: Kubernetes) -> None:
        self._api = api
        self._image = build_image(api.sandbox)
        self._pods: dict[str, Pod] = {}
        self._closed = threading.Event()
        for name in NODES:
            metadata = {"name": name, "labels": {"kubernetes.io/hostname": name}}
            status = {
                "capacity": {"cpu": "8", "memory": "16Gi", "pods": "110"},
                "addresses": [{"type": "InternalIP", "address": api.host}],
                "conditions": [{"type": "Ready", "status": "True"}],
            }
            api.create("/api/v1/nodes", {"metadata": metadata, "status": status})
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._closed.set()
        self._thread.join()
        for pod in self._pods.values():
            pod.gone.set()
        for pod in self._pods.values():
            pod.join()

    def _run(self) -> None:
        while not self._closed.wait(POLL_SECONDS):
            try:
                self._provision_volumes()
                self._follow_pods()
            except KubernetesError, OSError:
                traceback.print_exc()

    def _provision_volumes(self) -> None:
        for claim in self._api.get("/api/v1/persistentvolumeclaims")["items"]:
            reference = {key: claim["metadata"][key] for key in ("namespace", "name", "uid")}
            directory = self._api.directory / reference["uid"]
            if directory.exists():
                continue
            spec = {
                "accessModes": claim["spec"]["accessModes"],
                "capacity": claim["spec"]["resources"]["requests"],
                "claimRef": reference,
                "hostPath": {"path": str(directory)},
            }
            volume = {"metadata": {"name": directory.name}, "spec": spec}
            self._api.create("/api/v1/persistentvolumes", volume)
            (directory / "lost+found").mkdir(mode=0o700, parents=True)

    def _follow_pods(self) -> None:
        scheduled = self._api.get("/api/v1/pods?fieldSelector=spec.nodeName!=")["items"]
        manifests = {manifest["metadata"]["uid"]: manifest for manifest in scheduled}
        for uid in self._pods.keys() - manifests.keys():
            self._pods[uid].gone.set()
            self._pods.pop(uid).join()
        for uid, manifest in manifests.items():
            if uid not in self._pods:
                self._pods[uid] = Pod(self._api, self._image, manifest)
                self._pods[uid].start()
            self._pods[uid].is_deleted = "deletionTimestamp" in manifest["metadata"]


class Pod(threading.Thread):
    """Runs one pod. `is_deleted` stops it gracefully, and `gone` kills it."""

    def __init__(self, api: Kubernetes, image: Path, manifest: Any) -> None:
        super().__init__(name=manifest["metadata"]["name"], daemon=True)
        self.is_deleted = False
        self.gone = threading.Event()
        self._api = api
        self._image = image
        self._uid = manifest["metadata"]["uid"]
        self._namespace = manifest["metadata"]["namespace"]
        self._base = f"/api/v1/namespaces/{self._namespace}"
        self._spec = manifest["spec"]
        [self._container] = self._spec["containers"]
        self._network = PodNetwork(api.sandbox)
        self._reported = None

    def run(self) -> None:
        with closing(self._network):
            process = eventually(self._start_container, f"the Secrets of {self.name}")
            self._supervise(process)
            phase = "Failed" if process.stop(signal.SIGKILL) else "Succeeded"
        while not self.gone.wait(POLL_SECONDS):
            self._report(phase, is_ready=False)
            if self.is_deleted:
                options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self._uid}}
                with suppress(KubernetesError):
                    self._api.request("DELETE", f"{self._base}/pods/{self.name}", options)

    def _supervise(self, process: Process) -> None:
        probe = self._container.get("readinessProbe", {})
        period_seconds = probe.get("periodSeconds", 1)
        patience_seconds = period_seconds * probe.get("failureThreshold", 1)
        passed_at = -math.inf
        while not self.is_deleted and not self.gone.wait(POLL_SECONDS):
            if not process.is_running() and self._spec["restartPolicy"] != "Always":
                if self._spec["restartPolicy"] == "Never" or process.stop() == 0:
                    return
                process.start()
            # Each probe costs a TLS handshake, so only a failing pod is probed in every round.
            now = time.monotonic()
            if now >= passed_at + period_seconds and all(map(self._probe, PROBES)):
                passed_at = time.monotonic()
            self._report("Running", is_ready=now < passed_at + patience_seconds)
        hooks = self._container.get("lifecycle")
        if not self.gone.wait(hooks["preStop"]["sleep"]["seconds"] if hooks else 0):
            process.stop()

    def _probe(self, kind: str) -> bool:
        if not (probe := self._container.get(kind)):
            return True
        get = probe["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self._container["ports"]}
        url = f"{get['scheme']}://{self._network.address}:{ports[get['port']]}{get['path']}"
        with suppress(OSError), _prober.open(url, timeout=probe["timeoutSeconds"]):
            return True
        return False

    def _report(self, phase: str, *, is_ready: bool) -> None:
        conditions = [{"type": "Ready", "status": str(is_ready)}]
        status = {"phase": phase, "podIP": self._network.address, "conditions": conditions}
        if status != self._reported:
            with suppress(KubernetesError):
                patch = {"metadata": {"uid": self._uid}, "status": status}
                self._api.patch(f"{self._base}/pods/{self.name}/status", patch)
                self._reported = status

    def _start_container(self) -> Process:
        volumes = {volume["name"]: self._volume(volume) for volume in self._spec["volumes"]}
        env = self._environment()
        return start_container(
            self._api.sandbox,
            self.name,
            image=self._image,
            network=self._network,
            mounts=[
                Mount(volumes[mount["name"]], mount["mountPath"], mount.get("readOnly", False))
                for mount in self._container["volumeMounts"]
            ],
            user="{runAsUser}:{runAsGroup}".format_map(self._spec["securityContext"]),
            arguments=[_expand(word, env) for word in self._container["args"]],
            env=env,
        )

    def _environment(self) -> dict[str, str]:
        fields = {
            "metadata.name": self.name,
            "spec.nodeName": self._spec["nodeName"],
            "status.podIP": self._network.address,
        }
        env = {"KUBERNETES_SERVICE_HOST": "10.96.0.1", "KUBERNETES_SERVICE_PORT": "443"}
        for variable in self._container["env"]:
            match variable.get("valueFrom"):
                case {"fieldRef": {"fieldPath": path}}:
                    value = fields[path]
                case {"secretKeyRef": {"name": name, "key": key}}:
                    value = self._secret(name)[key]
                case {"configMapKeyRef": {"name": name, "key": key}}:
                    value = self._api.get(f"{self._base}/configmaps/{name}")["data"][key]
                case _:
                    value = _expand(variable["value"], env)
            env[variable["name"]] = value
        return env

    def _volume(self, volume: Any) -> Path:
        directory = self._api.directory / self._uid / volume["name"]
        if source := volume.get("persistentVolumeClaim"):
            claim = self._api.get(f"{self._base}/persistentvolumeclaims/{source['claimName']}")
            directory = self._api.directory / claim["spec"]["volumeName"]
        directory.mkdir(parents=True, exist_ok=True)
        os.chown(directory, 0, self._spec["securityContext"]["fsGroup"])
        directory.chmod(0o2775)
        for name, content in self._files(volume).items():
            (directory / name).write_text(content)
            (directory / name).chmod(0o440)
        return directory

    def _files(self, source: Any) -> dict[str, str]:
        match source:
            case {"projected": {"sources": sources}}:
                return dict(file for it in sources for file in self._files(it).items())
            case {"secret": secret}:
                data = self._secret(secret.get("name") or secret["secretName"])
                return {item["path"]: data[item["key"]] for item in secret.get("items", [])} or data
            case {"serviceAccountToken": _}:
                account = f"{self._base}/serviceaccounts/{self._spec['serviceAccountName']}"
                token = self._api.create(f"{account}/token", {"spec": {}})["status"]["token"]
                ca = self._api.ca.certificate.read_text()
                return {"token": token, "ca.crt": ca, "namespace": self._namespace}
        return {}

    def _secret(self, name: str) -> dict[str, str]:
        data = self._api.get(f"{self._base}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}


def _expand(text: str, env: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda it: env[it[1]], text)
