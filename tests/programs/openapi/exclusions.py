"""The operations that the tests leave out, and why."""

NEVER_CALLED = {
    "PUT /v1/agent/leave": "stops the agent",
    "PUT /v1/agent/join/{address}": "connects to the address",
    "GET /v1/agent/monitor": "streams forever",
    "GET /v1/agent/metrics/stream": "streams forever",
    "GET /v1/agent/connect/updates": "streams forever",
    "GET /v1/feed": "streams forever",
}

# These get a valid request that was written for them, but no generated ones.
NOT_GENERATED = {
    "PUT /v1/agent/service/register": "a check connects to its target",
    "PUT /v1/agent/check/register": "a check connects to its target",
    "PUT /v1/acl/auth-method": "the agent connects to the identity provider",
    "PUT /v1/acl/auth-method/{name}": "the agent connects to the identity provider",
    "PUT /v1/operator/mode": "the agent stops serving",
}
