"""Mistakes show in `validate`, and secrets show nowhere."""

import json
import subprocess

import pytest
from mock_cloud import SECRET

from harness import Api, eventually, tribune_binary

AWS = f"provider=aws region=eu-west-1 access_key_id=AKIA secret_access_key={SECRET}"
TAGGED = f"{AWS} tag_key=role tag_value=server"


def validate(agents, entry: str, key: str = "retry_join") -> subprocess.CompletedProcess[str]:
    config = {"data_dir": "data", "bind_addr": "127.0.0.1", "server": True, key: [entry]}
    path = agents.sandbox.write("agent.json", json.dumps(config))
    result = agents.sandbox.run(tribune_binary(), "validate", path, check=False)
    agents.cloud.assert_no_secret_in(result.stdout + result.stderr)
    return result


@pytest.mark.parametrize(
    "entry",
    [
        TAGGED,
        'tag_key="Name"  tag_value="a b" provider=aws addr_type=private_v4 ',
        "provider=aws region= tag_key=aws:autoscaling:groupName tag_value=servers",
        'provider=gce project_name=shop tag_value=server zone_pattern="us-east2-[a-z]"',
        "provider=azure tag_name=role tag_value=server",
        "provider=azure subscription_id=sub resource_group=shop vm_scale_set=servers",
        'provider=k8s label_selector="app=a,role=b" kubeconfig="/absent" host_network=true',
        "provider=k8s label_selector=app=server namespace=default",
    ],
)
def test_common_forms_are_valid_without_credentials(agents, entry):
    result = validate(agents, entry)
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize("key", ["retry_join", "retry_join_wan"])
@pytest.mark.parametrize("provider", ["digitalocean", "mdns", "vsphere"])
def test_other_providers_are_refused_by_name(agents, key, provider):
    result = validate(agents, f"provider={provider} api_token={SECRET}", key)
    assert result.returncode == 1
    assert f"provider={provider} is not supported" in result.stderr


@pytest.mark.parametrize(
    ("entry", "word"),
    [
        (f"{AWS} tag_value=server", "tag_key"),
        (f"{TAGGED} page_size=many", "page_size"),
        (f"{TAGGED} tag_key=again", "repeats"),
        (f'{TAGGED} session_token="{SECRET}', "quote"),
        (f"{TAGGED} {SECRET}", "KEY=VALUE"),
        ("provider=gce tag_value=server label_key=env", "label_value"),
        ("provider=gce project_name=shop", "tag_value"),
        ("provider=gce tag_value=server zone_pattern=(", "zone_pattern"),
        (f"provider=azure vm_scale_set=servers secret_access_key={SECRET}", "resource_group"),
        ("provider=k8s host_network=perhaps", "host_network"),
    ],
)
def test_a_mistake_is_named(agents, entry, word):
    result = validate(agents, entry)
    assert result.returncode == 1
    assert word in result.stderr


@pytest.mark.parametrize(
    ("entry", "warning"),
    [
        (f"{AWS} tag_key=role", "has no tag_value"),
        (f"{TAGGED} addr_type=public", "uses the default addr_type"),
        (f"{TAGGED} service=eks", "uses the default service"),
    ],
)
def test_a_mistake_that_consul_accepts_is_a_warning(agents, entry, warning):
    result = validate(agents, entry)
    assert result.returncode == 0
    assert warning in result.stdout + result.stderr


def test_the_api_and_the_debug_archive_hide_secrets(agents, aws, cloud):
    flags = (f"-retry-join={TAGGED}", f"-retry-join-wan={TAGGED}", "-retry-interval=2s")
    agents.start("127.0.0.1", "-server", "-bootstrap", f"-join={TAGGED}", *flags)
    cloud.assert_no_secret_in(json.dumps(eventually(lambda: Api().get("/v1/agent/self"))))

    agents.sandbox.run(
        tribune_binary(), "debug", "-duration=10s", "-interval=5s", "-archive=false", "-output=out"
    )
    files = [path for path in (agents.sandbox.directory / "out").rglob("*") if path.is_file()]
    assert files
    for path in files:
        cloud.assert_no_secret_in(path.read_text(errors="replace"))
