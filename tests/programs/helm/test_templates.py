"""What the chart renders and refuses without a cluster."""

import json
import shutil
import tomllib

import pytest
import yaml
from release import CHART, EARLIER_CHART, ROOT, parent_chart

EXISTING_SECRETS = (
    "--set=acl.existingSecret=a,gossip.existingSecret=b,"
    "tls.existingServerSecret=c,tls.existingClientSecret=d"
)
ALL_PARTS = (
    "--set=client.enabled=true,sync.enabled=true,sync.namespaces={shop},"
    "metrics.enabled=true,metrics.podMonitor.enabled=true,metrics.podMonitor.labels.team=ops"
)


def render(sandbox, values, *flags, chart=CHART):
    file = sandbox.write("values.json", json.dumps(values))
    text = sandbox.run("helm", "template", "blue", chart, f"--values={file}", *flags).stdout
    return [item for item in yaml.safe_load_all(text) if item]


def pods(objects):
    return [item["spec"]["template"] for item in objects if "template" in item.get("spec", {})]


def test_the_chart_passes_lint(sandbox):
    sandbox.run("helm", "lint", "--strict", CHART, ALL_PARTS)


def test_the_chart_installs_this_version():
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert f"version: {version}\nappVersion: {version}\n" in (CHART / "Chart.yaml").read_text()


def test_with_existing_secrets_every_rendering_is_the_same(sandbox):
    template = ("helm", "template", CHART, ALL_PARTS, EXISTING_SECRETS)
    assert sandbox.run(*template).stdout == sandbox.run(*template).stdout


def test_two_servers_allow_no_disruption(sandbox):
    rendered = sandbox.run("helm", "template", CHART, "--set=server.replicas=2").stdout
    assert "maxUnavailable: 0" in rendered


@pytest.mark.parametrize(("name", "suffix"), [("", ""), ("tribune", ""), ("east", "/east")])
def test_each_cluster_has_its_own_prometheus_job(sandbox, name, suffix):
    flags = ("-n", "shop", ALL_PARTS, f"--set=nameOverride={name}")
    rendered = sandbox.run("helm", "template", "blue", CHART, *flags).stdout
    assert rendered.count(f"replacement: tribune/shop/blue{suffix}\n") == 2


def test_the_sync_may_read_nodes_only_for_the_addresses_of_consul(sandbox):
    def of_cluster(objects):
        own = [item for item in objects if "-sync" in item["metadata"]["name"]]
        return [item for item in own if item["kind"].startswith("ClusterRole")]

    assert not of_cluster(render(sandbox, {"sync": {"addresses": "pods"}}, ALL_PARTS))
    values = {"sync": {"addresses": "consul", "nodeAddress": "InternalOnly"}}
    objects = render(sandbox, values, ALL_PARTS)
    role, binding = of_cluster(objects)
    assert [rule["resources"] for rule in role["rules"]] == [["nodes"]]
    assert binding["roleRef"]["name"] == role["metadata"]["name"]
    assert "namespace" not in role["metadata"]
    arguments = [pod["spec"]["containers"][0].get("args", [])[-2:] for pod in pods(objects)]
    assert ["-addresses=consul", "-node-address=InternalOnly"] in arguments


def test_a_registry_may_have_a_port(sandbox):
    sandbox.run("helm", "template", CHART, "--set=image.repository=localhost:5000/tribune")


def test_a_parent_changes_nothing_by_its_alias_globals_or_templates(sandbox):
    parent = parent_chart(sandbox, "discovery")
    helpers = '{{ define "tribune.name" }}x{{ end }}{{ define "tribune.labels" }}x{{ end }}'
    sandbox.write("parent/templates/_helpers.tpl", helpers)
    values = {"acl": {"enabled": False}, "tls": {"enabled": False}, "gossip": {"encrypt": False}}
    outer = {"discovery": values, "global": {"domain": "example.com", "datacenter": "x"}}
    assert render(sandbox, outer, chart=parent) == render(sandbox, values)


def test_a_parent_may_include_the_templates_of_the_earlier_chart(sandbox):
    arguments = dict.fromkeys(("name", "url", "apiPort", "dnsPorts", "caller"), "$chart")
    arguments |= dict.fromkeys(
        ("labels", "selector", "metadata", "container"), '(list $chart "jobs")'
    )
    arguments |= {"secret": '(list $chart "tokens")', "callerVolume": '(list $chart "dns")'}
    template = "{{ $chart := .Subcharts.tribune }}\nkind: Includes\n" + "".join(
        f'{name}: {{{{ include "tribune.{name}" {argument} | nindent 2 }}}}\n'
        for name, argument in arguments.items()
    )
    template += 'more: {{ include "tribune.metadata" (list $chart "x") | nindent 2 }}\n    a: label'
    chart = json.dumps({"apiVersion": "v2", "name": "user", "version": "1.0.0"})
    results = []
    for copy, source in ((shutil.copy, EARLIER_CHART), (shutil.copytree, CHART)):
        parent = sandbox.write(f"uses-{source.stem}/Chart.yaml", chart).parent
        sandbox.write(f"{parent.name}/templates/own.yaml", template)
        (parent / "charts").mkdir()
        copy(source, parent / "charts" / source.name)
        values = {"tribune": {"image": {"tag": "same"}}}
        results += render(sandbox, values, "--show-only=templates/own.yaml", chart=parent)
    before, after = results
    assert after == before
    assert after["name"] == "blue-tribune"


def test_two_clusters_of_one_release_need_their_own_names(sandbox):
    parent = parent_chart(sandbox, "a", "b")
    with pytest.raises(AssertionError, match="its own nameOverride"):
        render(sandbox, {"b": {"fullnameOverride": "b"}}, chart=parent)
    objects = render(sandbox, {"b": {"nameOverride": "east"}}, chart=parent)
    assert {
        item["metadata"]["name"]: item["spec"]["selector"]["matchLabels"]["app.kubernetes.io/name"]
        for item in objects
        if item["kind"] == "StatefulSet"
    } == {"blue-tribune-server": "tribune", "blue-east-server": "east"}


def test_every_pod_takes_the_usual_values(sandbox):
    fields = {
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"operator": "Exists"}],
        "topologySpreadConstraints": [{"maxSkew": 1}],
        "priorityClassName": "high",
        "schedulerName": "own",
        "runtimeClassName": "own",
        "dnsConfig": {"searches": ["example.com"]},
    }
    extras = {
        "affinity": {"nodeAffinity": {"a": "b"}},
        "extraEnv": [{"name": "A", "value": "1"}],
        "extraEnvFrom": [{"secretRef": {"name": "more"}}],
        "extraVolumes": [{"name": "more", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "more", "mountPath": "/consul/config"}],
        "extraInitContainers": [{"name": "first"}],
    }
    values = {part: fields | extras for part in ("server", "client", "sync", "jobs")}
    for part in ("server", "client", "sync"):
        values[part]["extraContainers"] = [{"name": "second"}]
    values["containerSecurityContext"] = {"readOnlyRootFilesystem": False}
    specs = [pod["spec"] for pod in pods(render(sandbox, values, ALL_PARTS))]
    assert len(specs) == 5
    for spec in specs:
        container, *others = spec["containers"]
        assert {key: spec[key] for key in fields} == fields
        assert spec["affinity"]["nodeAffinity"] == {"a": "b"}
        assert extras["extraEnv"][0] in container["env"]
        assert container["envFrom"] == extras["extraEnvFrom"]
        assert extras["extraVolumes"][0] in spec["volumes"]
        assert extras["extraVolumeMounts"][0] in container["volumeMounts"]
        assert spec["initContainers"] == extras["extraInitContainers"]
        assert others == ([] if "restartPolicy" in spec else [{"name": "second"}])
        assert container["securityContext"]["readOnlyRootFilesystem"] is False
        assert container["securityContext"]["allowPrivilegeEscalation"] is False
    [server] = [spec for spec in specs if "podAntiAffinity" in spec["affinity"]]
    assert {"name": "CONSUL_DATA_DIR", "value": "/consul/data"} in server["containers"][0]["env"]


def test_common_labels_reach_everything_but_selectors(sandbox):
    labels = {"owner": "ops", "app.kubernetes.io/name": "other"}
    values = {"commonLabels": labels, "commonAnnotations": {"note": "all"}}
    objects = render(sandbox, values, ALL_PARTS, "--set=server.labels.tier=one")
    for item in objects + pods(objects):
        assert item["metadata"]["labels"]["owner"] == "ops"
        assert item["metadata"]["labels"]["app.kubernetes.io/name"] == "tribune"
        assert item["metadata"]["annotations"]["note"] == "all"
        assert "owner" not in str(item.get("spec", {}).get("selector"))
    with_tier = [item["kind"] for item in objects if "tier" in item["metadata"]["labels"]]
    assert with_tier == ["StatefulSet"]


@pytest.mark.parametrize("kind", ["ClusterIP", "LoadBalancer"])
def test_a_service_gets_the_fields_of_its_type(sandbox, kind):
    fields = {"loadBalancerSourceRanges": ["fd00::/8"], "externalTrafficPolicy": "Local"}
    service = fields | {"type": kind, "nodePort": 30053}
    values = {"service": service, "dns": service, "ipFamilyPolicy": "PreferDualStack"}
    objects = render(sandbox, values, ALL_PARTS)
    specs = {it["metadata"]["name"]: it["spec"] for it in objects if it["kind"] == "Service"}
    assert len(specs) == 5
    for name, spec in specs.items():
        is_exposed = kind == "LoadBalancer" and name in ("blue-tribune", "blue-tribune-dns")
        assert {key: spec[key] for key in fields if key in spec} == (fields if is_exposed else {})
        assert {port.get("nodePort") for port in spec["ports"]} == {30053 if is_exposed else None}
        assert ("ipFamilyPolicy" in spec) == (name != "blue-tribune-server")


def test_extra_objects_may_contain_templates(sandbox):
    extra = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "{{ .Release.Name }}"}}
    assert extra | {"metadata": {"name": "blue"}} in render(sandbox, {"extraObjects": [extra]})


def test_extra_objects_keep_long_templates_and_other_values_intact(sandbox):
    words = "word " * 14
    plain = {"kind": "Own", "spec": [10485760, 0.5, True, None, "", "1", "a\n'b'\n", {}, []]}
    template = words + """{{ printf "%s isn't far from the end of a line" .Release.Name }}"""
    extra = plain | {"data": {"{{ .Release.Name }}": [template]}}
    expected = plain | {"data": {"blue": [words + "blue isn't far from the end of a line"]}}
    assert expected in render(sandbox, {"extraObjects": [extra]})


@pytest.mark.parametrize(
    ("values", "complaint"),
    [
        ("server.replica=5", "'replica' not allowed"),
        ("server.replicas=0", "/server/replicas"),
        ("server.replicas=null", "/server"),
        ("acl.enabled=null", "/acl"),
        ("gossip.encrypt=null", "/gossip"),
        ("global.datacenter=east", "top-level value datacenter"),
        ("server.config.domain=east", "top-level value domain"),
        ("image.repository=tribune:1", "move it to image.tag"),
        ("acl.policies.helm-dns=x", "reserved"),
        ("server.extraEnv[0].name=CONSUL_DATA_DIR", "the chart controls CONSUL_DATA_DIR"),
        ("server.extraVolumes[0].name=data", "its own volume named data"),
        (
            "server.extraVolumeMounts[0].name=a,server.extraVolumeMounts[0].mountPath=/consul/data/",
            "would hide the agent's data",
        ),
        ("service.loadBalancerSourceRanges={10.0.0.1}", "/service/loadBalancerSourceRanges"),
        ("sync.enabled=true,sync.nodeAddress=InternalOnly", "needs sync.addresses=consul"),
        ("backup.interval=daily", "/backup/interval"),
        ("client.enabled=true,tls.existingServerSecret=own", "all agents need the same CA"),
        ("metrics.podMonitor.enabled=true", "needs metrics.enabled"),
    ],
)
def test_a_mistake_in_the_values_is_refused(sandbox, values, complaint):
    result = sandbox.run("helm", "template", CHART, f"--set={values}", check=False)
    assert result.returncode != 0
    assert complaint in result.stderr
