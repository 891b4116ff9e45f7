"""A Kubernetes cluster in which everything but the kubelet is the real program."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from containers import GATEWAY, POD_RANGE
from kubelet import NODES, Kubelet

from harness import Sandbox, eventually, is_listening
from harness.kubernetes import SERVICE_RANGE, Kubernetes

CONTROLLERS = (
    "daemonset,deployment,disruption,endpointslice,garbagecollector,job,persistentvolume-binder,"
    "pvc-protection,replicaset,serviceaccount,serviceaccount-token,statefulset"
)


@pytest.fixture(scope="module")
def kubeconfig(sandbox: Sandbox) -> Iterator[Path]:
    sandbox.run("ip", "address", "replace", GATEWAY, "dev", "lo")
    sandbox.run("ip", "route", "replace", SERVICE_RANGE, "dev", "lo", "src", GATEWAY)
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    api = Kubernetes(sandbox, host=GATEWAY)
    kubelet = Kubelet(api)
    flags = (f"--kubeconfig={api.kubeconfig}", "--leader-elect=false", "--secure-port=0")
    sandbox.start("scheduler", "kube-scheduler", *flags)
    sandbox.start(
        "controllers",
        "kube-controller-manager",
        *flags,
        f"--controllers={CONTROLLERS}",
        f"--service-account-private-key-file={api.service_account_key}",
        f"--root-ca-file={api.ca.certificate}",
        "--pvclaimbinder-sync-period=1s",
    )
    sandbox.start(
        "kube-proxy",
        "kube-proxy",
        f"--kubeconfig={api.kubeconfig}",
        f"--hostname-override={NODES[0]}",
        f"--cluster-cidr={POD_RANGE}",
        "--proxy-mode=nftables",
        # These two leave the settings of the machine alone.
        "--conntrack-max-per-core=0",
        "--oom-score-adj=0",
    )
    zone = f"kubernetes cluster.local {{\n kubeconfig {api.kubeconfig} test\n}}"
    corefile = sandbox.write("Corefile", f". {{\n bind {GATEWAY}\n {zone}\n}}\n")
    sandbox.start("coredns", "coredns", "-conf", corefile)
    eventually(lambda: is_listening(443, "10.96.0.1"), "the addresses of Services")
    eventually(lambda: api.get("/api/v1/serviceaccounts")["items"], "the controllers")
    yield api.kubeconfig
    kubelet.close()


@pytest.fixture(scope="module")
def log_directory(sandbox: Sandbox) -> Path:
    """The log of each pod is in a file whose name contains the pod's."""
    return sandbox.directory
