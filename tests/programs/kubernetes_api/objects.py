"""Writes the objects that kubelets and controllers would write in a complete cluster."""

from collections.abc import Mapping
from typing import Any

from harness import eventually
from harness.kubernetes import Kubernetes

HTTP = {"http": 8080}


class Namespace:
    """A new namespace. `token` and `kubeconfig` belong to an account without permissions."""

    def __init__(self, kubernetes: Kubernetes, name: str) -> None:
        self.kubernetes = kubernetes
        self.name = name
        self.pods = f"/api/v1/namespaces/{name}/pods"
        self.services = f"/api/v1/namespaces/{name}/services"
        self.slices = f"/apis/discovery.k8s.io/v1/namespaces/{name}/endpointslices"
        kubernetes.create("/api/v1/namespaces", {"metadata": {"name": name}})
        self.user = f"system:serviceaccount:{name}:default"
        self.token = kubernetes.create_account(name, "default")
        self.kubeconfig = kubernetes.write_kubeconfig(name, {"token": self.token})

    def grant(self, *rules: Mapping[str, Any], everywhere: bool = False) -> None:
        """Gives the account permissions, and waits until they are in effect."""
        scope = "" if everywhere else self.name
        self.kubernetes.grant(self.user, rules, scope)
        group, resource, verb = (rules[0][key][0] for key in ("apiGroups", "resources", "verbs"))
        access = {"namespace": scope, "verb": verb, "group": group, "resource": resource}
        review = {"spec": {"user": self.user, "resourceAttributes": access}}
        path = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
        eventually(lambda: self.kubernetes.create(path, review)["status"]["allowed"], "the role")

    def add_pod(self, name: str, app: str = "tribune", port: str = "", **status: Any) -> None:
        """Adds a pod, which stays pending unless it has a status such as `podIP`."""
        metadata = {
            "name": name,
            "labels": {"app": app},
            "annotations": annotations({"auto-join-port": port} if port else {}),
        }
        ports = [{"name": "gossip", "containerPort": 9301}]
        spec = {"containers": [{"name": "main", "image": "tribune", "ports": ports}]}
        self.kubernetes.create(self.pods, {"metadata": metadata, "spec": spec})
        if status:
            running = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
            self.kubernetes.patch(f"{self.pods}/{name}/status", {"status": running | status})

    def add_service(
        self,
        name: str,
        *addresses: str,
        sync: str | None = "true",
        ports: Mapping[str, int] = HTTP,
        labels: Mapping[str, str] | None = None,
    ) -> None:
        """Adds a service with the ports 80, 81 and so on, and a slice of the same name."""
        chosen = annotations({"service-sync": sync} if sync else {})
        metadata = {"name": name, "annotations": chosen, "labels": labels}
        exposed = [
            {"name": port, "port": number, "targetPort": ports[port]}
            for number, port in enumerate(ports, start=80)
        ]
        self.kubernetes.create(self.services, {"metadata": metadata, "spec": {"ports": exposed}})
        self.add_slice(name, name, *addresses, ports=ports)

    def add_slice(
        self, name: str, service: str, *addresses: str, ports: Mapping[str, int] = HTTP
    ) -> None:
        body = {
            "metadata": {"name": name, "labels": {"kubernetes.io/service-name": service}},
            "addressType": "IPv6" if ":" in addresses[0] else "IPv4",
            "endpoints": [{"addresses": [address]} for address in addresses],
            # The order of a slice's ports need not be that of its service.
            "ports": [{"name": port, "port": ports[port]} for port in reversed(list(ports))],
        }
        self.kubernetes.create(self.slices, body)

    def set_ready(self, slice_name: str, is_ready: Mapping[str, bool]) -> None:
        """Replaces the endpoints of a slice."""
        endpoints = [
            {"addresses": [address], "conditions": {"ready": ready}}
            for address, ready in is_ready.items()
        ]
        self.kubernetes.patch(f"{self.slices}/{slice_name}", {"endpoints": endpoints})

    def annotate(self, service: str, values: Mapping[str, str | None]) -> None:
        metadata = {"annotations": annotations(values)}
        self.kubernetes.patch(f"{self.services}/{service}", {"metadata": metadata})


def annotations(values: Mapping[str, str | None]) -> dict[str, str | None]:
    return {f"consul.hashicorp.com/{key}": value for key, value in values.items()}
