# shellcheck shell=bash
# The Kubernetes sync, and the entries for cloud auto-join.

cat > kubeconfig << END
current-context: mock
contexts: [{name: mock, context: {cluster: mock, user: mock}}]
clusters: [{name: mock, cluster: {server: "http://127.0.0.1:8081"}}]
users: [{name: mock, user: {token: secret}}]
END
start annotated sync-kubernetes -kubeconfig=kubeconfig -k8s-namespace={shop,plain} -log-json
start all sync-kubernetes -kubeconfig=kubeconfig -k8s-namespace=plain -all -node-name=all \
  -cluster-name=prod -service-prefix=k8s- -add-namespace-suffix -log-level=warn
KUBECONFIG=kubeconfig start selected sync-kubernetes -k8s-namespace=plain -selector=app=web \
  -node-name=selected -service-prefix=selected-
eventually json '[{Node: "k8s-sync", ServiceAddress: "127.0.0.20", ServicePort: 81,
  ServiceTags: some("k8s", "blue", "v2"), ServiceWeights: {Passing: 7},
  ServiceMeta: {team: "sales", "external-k8s-ns": "shop", "external-k8s-ref-name": "web-0",
    "external-k8s-topology-zone": "a", "port-http": "80"}}]' http GET catalog/service/store
eventually json '[{Node: "all", ServicePort: 80}]' http GET catalog/service/k8s-web-plain
eventually json '[{Node: "selected"}]' http GET catalog/service/selected-web
json '{Services: [{Service: "store"}]}' http GET catalog/node-services/k8s-sync
for name in annotated all selected; do stop "$name"; done

# `validate` contacts no cloud. It warns about an unknown key by its name.
cat > join.hcl << END
retry_join = [
  "provider=aws tag_key=a tag_value=b region=eu-west-1 addr_type=public_v6 page_size=5 endpoint=http://127.0.0.1:8081",
  "provider=aws tag_key=a tag_value=b service=ecs ecs_cluster=c ecs_family=f access_key_id=i secret_access_key=s session_token=t",
  "provider=gce tag_value=a label_key=k label_value=v project_name=p zone_pattern=europe-.* credentials_file=key.json",
  "provider=azure tag_name=a tag_value=b subscription_id=s tenant_id=t client_id=c secret_access_key=s",
  "provider=azure resource_group=g vm_scale_set=s",
  "provider=k8s namespace=n label_selector=\"a=b\" field_selector=\"c=d\" host_network=true kubeconfig=kubeconfig",
]
END
validate() { tribune validate "$@" 2>&1; }
echo 'retry_join = ["provider=k8s misspelled=1"]' > misspelled.hcl
matches misspelled validate east/clients misspelled.hcl
ok validate east/clients
prints "$(< out)" validate east/clients join.hcl
