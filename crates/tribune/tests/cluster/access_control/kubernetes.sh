#!/usr/bin/env bash
# Logs in with the tokens of a real API server, and prints the service or the error of each login.
# It runs as process 1 of its own network and process namespaces.
set -euo pipefail
trap 'tail ./*.log >&2' EXIT
ip link set lo up
api=https://127.0.0.1:6443
openssl genrsa -out accounts.key 2048
echo admin,admin,admin,system:masters >users.csv
etcd --unsafe-no-fsync >etcd.log 2>&1 &
kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=127.0.0.1 --cert-dir=. \
    --endpoint-reconciler-type=none --token-auth-file=users.csv --authorization-mode=RBAC \
    --service-account-issuer=$api --service-account-{,signing-}key-file=accounts.key >api.log 2>&1 &
"$TRIBUNE" agent -dev -hcl='acl { enabled = true tokens { initial_management = "root" } }' >agent.log &

kube() { # path, body
    curl -sSf -m 60 --cacert apiserver.crt --oauth2-bearer admin ${2:+--json "$2"} "$api/$1"
}

token() { # account, audience
    kube "api/v1/namespaces/shop/serviceaccounts/$1/token" \
        "{\"spec\": {\"audiences\": [\"${2:-$api}\"]}}" | jq -r .status.token
}

bind() { # cluster role, group
    kube apis/rbac.authorization.k8s.io/v1/clusterrolebindings '{"metadata": {"name": "test-'"$1"'"},
        "roleRef": {"kind": "ClusterRole", "name": "'"$1"'"}, "subjects": [{"kind": "Group", "name": "'"$2"'"}]}'
}

login() { # method, token
    curl -sS 127.0.0.1:8500/v1/acl/login -d "{\"AuthMethod\": \"$1\", \"BearerToken\": \"$2\"}" >answer
    jq -r '.ServiceIdentities[0].ServiceName' answer || awk 1 answer
}

export CONSUL_HTTP_TOKEN=root
{
    until kube readyz && "$TRIBUNE" acl token read -self; do
        [ $SECONDS -lt 300 ]
        sleep 1
    done
    kube apis/rbac.authorization.k8s.io/v1/clusterroles '{"metadata": {"name": "accounts"},
        "rules": [{"apiGroups": [""], "resources": ["serviceaccounts"], "verbs": ["get"]}]}'
    bind accounts system:serviceaccounts:shop
    bind system:auth-delegator system:serviceaccounts:shop
    bind system:service-account-issuer-discovery system:unauthenticated
    kube api/v1/namespaces '{"metadata": {"name": "shop"}}'
    for account in '"reviewer"' '"web"' '"renamed", "annotations": {"consul.hashicorp.com/service-name": "billing"}'; do
        kube api/v1/namespaces/shop/serviceaccounts "{\"metadata\": {\"name\": $account}}"
    done
    "$TRIBUNE" acl auth-method create -name=pods -type=kubernetes -kubernetes-host=$api \
        -kubernetes-ca-cert=@apiserver.crt -kubernetes-service-account-jwt="$(token reviewer)"
    "$TRIBUNE" acl binding-rule create -method=pods -bind-type=service -bind-name="\${serviceaccount.name}"
    jq -n --rawfile ca apiserver.crt --arg api $api '{OIDCDiscoveryURL: $api, OIDCDiscoveryCACert: $ca,
        BoundAudiences: ["tribune"], ClaimMappings: {"/kubernetes.io/namespace": "namespace"}}' >method.json
    "$TRIBUNE" acl auth-method create -name=keys -type=jwt -config=@method.json
    "$TRIBUNE" acl binding-rule create -method=keys -bind-type=service -bind-name="\${value.namespace}"
} >setup.log 2>&1

login pods "$(token web)"
login pods "$(token renamed)"
login pods "$(token web other)"
login pods admin
login keys "$(token web tribune)"
