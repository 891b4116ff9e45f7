# shellcheck shell=bash
# Starts what the other files use: the server e1 and the client agent c1 in the datacenter east, the
# server w1 in west, and a web server. Requests between datacenters and DNS questions have short
# time limits, so every assertion about them is repeated.

at_west() { CONSUL_HTTP_ADDR=127.0.0.2:8500 "$@"; }
lookup() { dig -r @127.0.0.1 -p 8600 +short +tries=1 "$@" | sort; }

# Unlike `stop`, it does not wait for the program to finish its work.
crash() {
  kill -KILL "${PIDS[$1]}"
  wait "${PIDS[$1]}" 2> /dev/null
  unset "PIDS[$1]"
}

spawn mock python3 -I "$HERE/mock.py"
matches 'export CONSUL_HTTP_TOKEN=' tribune setup -datacenter=east -servers=127.0.0.1 -out=east
eval "$(grep CONSUL_HTTP_TOKEN out)"
matches 'tribune acl token create .*-secret=' \
  tribune setup -primary=east -datacenter=west -servers=127.0.0.2 -out=west
create_replication_token=$(grep -o 'tribune acl token create .*' out)
SERVER_DIR=east/server-127-0-0-1

cat > common.hcl << END
# An agent that gets no CPU for a while must not count as failed.
gossip_lan { suspicion_mult = 200 }
gossip_wan { suspicion_mult = 200 }
performance { rpc_hold_timeout = "60s" }
retry_interval = "1s"
retry_interval_wan = "1s"
kv_replication = { "app/" = "east" }
dns_config { prefer_zone = true }
locality { region = "eu", zone = "a" }
telemetry { prometheus_retention_time = "1h" }
END
cat > east.hcl << END
ports { grpc = 8502 }
default_intention_policy = "allow"
backup { interval = "1h", directory = "backups" }
END
cat > west.hcl << END
sync { prefix = "app/", folder = "west-app", interval = "50ms", token = "$CONSUL_HTTP_TOKEN" }
END
cat > client.hcl << END
connect { run_sidecars = true }
load_balancer { service = "far", datacenter = "west", listen = "127.0.0.9:8080" }
END
start e1 agent -config-dir="$SERVER_DIR" -config-file={common,east}.hcl -node=e1

eventually prints hello fetch 127.0.0.1:8081

# The command itself waits for the cluster.
READER=00000000-0000-4000-8000-000000000002
echo "$READER" > reader.secret
cat > acl.json << 'END'
{
  "Policies": [{"Name": "reader", "Rules": "service_prefix \"\" { policy = \"read\" } node_prefix \"\" { policy = \"read\" }"}],
  "Roles": [{"Name": "readers", "Policies": [{"Name": "reader"}]}],
  "Tokens": [{"AccessorID": "00000000-0000-4000-8000-000000000001", "SecretID": "@reader.secret",
    "Local": true, "Roles": [{"Name": "readers"}]}],
  "AuthMethods": [{"Name": "ci", "Type": "jwt", "Config": {"JWKSURL": "http://127.0.0.1:8081/keys"},
    "BindingRules": [{"BindType": "role", "BindName": "readers"}]}]
}
END
ok tribune acl apply -wait=100s -config=@acl.json || exit
ok tribune acl apply -config="$(< acl.json)"
json '{Roles: [{Name: "readers"}]}' with_token "$READER" http GET acl/token/self
json '[{BindName: "readers"}]' http GET 'acl/binding-rules?authmethod=ci'

ok eval "$create_replication_token"
start w1 agent -config-dir=west/server-127-0-0-2 -config-file={common,west}.hcl -node=w1
start c1 agent -config-dir=east/clients -config-file={common,client}.hcl -node=c1 \
  -bind=127.0.0.9 -client=127.0.0.9
eventually with_token '' status 200 GET status/ready
