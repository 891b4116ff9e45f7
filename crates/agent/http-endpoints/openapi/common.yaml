# The start of the OpenAPI document: its topics, and what many endpoints share. The test `reference`
# adds the paths and schemas of the other files, in the order of the files' names. Endpoints that
# Consul does not have belong in a file named `tribune-*.yaml`.
#
# The test also gives each operation its permission from `src/routes.rs`, and the errors that any
# request can get. An operation sets `x-permission` only if its route's permission would mislead.
openapi: 3.1.0
info:
  title: Tribune HTTP API
  version: v1
  description: >-
    Every Tribune agent serves this API. It is compatible with Consul's, and operations that Consul
    does not have are marked with `x-tribune-only`. `x-permission` says what a token needs while
    access control is on. The manual's page "HTTP API" explains blocking queries, consistency and
    errors.
security:
  - {}
  - token: []
  - bearer: []
tags:
  - name: Key/value store
    description: Read and write keys, alone or in transactions.
  - name: Key history
    description: >-
      Undo changes to keys, try a write without making it, and limit how much history is kept. To
      read the history, use `GET /v1/kv/{key}`.
  - name: Pushes and sync
    description: >-
      Write many keys at once, roll them out in stages, and follow which nodes have applied them.
  - name: Sessions
    description: Sessions hold locks on keys, and release them when their owner fails.
  - name: Events
    description: Events are short messages that reach all agents by gossip.
  - name: Feed
    description: One connection that streams the changes to services, keys and more.
  - name: Local services and checks
    description: >-
      Register services and checks with the agent on their node. The agent runs the checks, and
      reports the results to the servers.
  - name: Catalog
    description: The catalog lists the nodes and the service instances of a datacenter.
  - name: Health
    description: Find healthy instances, and read the results of checks.
  - name: Lists
    description: Search the catalog and the keys, one page at a time.
  - name: Prepared queries
    description: >-
      A prepared query is a stored search for instances, which can fail over to other datacenters.
  - name: Coordinates
    description: Network coordinates estimate the round-trip time between two nodes.
  - name: Agent
    description: Inspect and control the agent that receives the request.
  - name: Other nodes
    description: Act on the services of another node through any agent.
  - name: Diagnosis
    description: Find out what is wrong, and why.
  - name: Load balancers
    description: Inspect the built-in load balancers and the front door.
  - name: Service mesh
    description: Certificates, intentions and configuration entries.
  - name: Mesh traffic and proxies
    description: Observe the traffic in the mesh, and configure its proxies.
  - name: Access control
    description: >-
      Manage tokens, policies, roles and logins. These endpoints respond with 401 while access
      control is disabled.
  - name: Permissions and certificates
    description: Find out who may do what, and manage the certificates of agents.
  - name: Status
    description: Find the leader and the servers.
  - name: Operator
    description: Manage the servers, autopilot and gossip encryption.
  - name: Snapshots
    description: Save and restore all data of a datacenter.
  - name: Backups and migration
    description: Scheduled backups, partial restores, and the migration from Consul.
  - name: Datacenters
    description: Inspect and manage the links and the replication between datacenters.
  - name: This document
    description: The machine-readable description of the API.
  - name: Internal endpoints
    description: These endpoints serve user interfaces. Do not build applications on them.
  - name: Unsupported features
    description: >-
      Tribune answers these endpoints of Consul, but does not have the features behind them.
paths: {}
components:
  securitySchemes:
    token: {type: apiKey, in: header, name: X-Consul-Token}
    bearer: {type: http, scheme: bearer}
  parameters:
    dc:
      name: dc
      in: query
      description: The datacenter to ask. The default is the agent's own.
      schema: {type: string}
    index:
      name: index
      in: query
      description: Waits until `X-Consul-Index` is greater than this value.
      schema: {type: integer, minimum: 0}
    wait:
      name: wait
      in: query
      description: The longest time to wait for a change, such as `30s`.
      schema: {type: string}
    stale:
      name: stale
      in: query
      description: Lets any server answer, even without a leader.
      schema: {type: boolean}
    consistent:
      name: consistent
      in: query
      description: Has the leader confirm its leadership before it answers.
      schema: {type: boolean}
    cached:
      name: cached
      in: query
      description: Lets the agent answer from its cache.
      schema: {type: boolean}
    filter:
      name: filter
      in: query
      description: An expression that selects the results.
      schema: {type: string}
    pretty:
      name: pretty
      in: query
      description: Indents the JSON of the response.
      schema: {type: boolean}
  responses:
    BadRequest:
      description: A parameter or the body is invalid.
      content: {text/plain: {schema: {type: string}}}
    Unauthorized:
      description: Access control is disabled, or the request lacks a valid token.
      content: {text/plain: {schema: {type: string}}}
    Forbidden:
      description: The token is unknown, or lacks a permission.
      content: {text/plain: {schema: {type: string}}}
    NotFound:
      description: The object does not exist.
      content: {text/plain: {schema: {type: string}}}
    Conflict:
      description: The request conflicts with the current state.
      content: {text/plain: {schema: {type: string}}}
    TooLarge:
      description: The body is too large.
      content: {text/plain: {schema: {type: string}}}
    TooManyRequests:
      description: The agent or the servers are overloaded, or a rate limit is exceeded.
      content: {text/plain: {schema: {type: string}}}
    ServerError:
      description: The servers refused the request, or there is no leader.
      content: {text/plain: {schema: {type: string}}}
    NotImplemented:
      description: Tribune does not have this feature.
      content: {text/plain: {schema: {type: string}}}
    Unavailable:
      description: The request cannot be served at the moment.
      content: {text/plain: {schema: {type: string}}}
    DiskFull:
      description: The disk of the servers is full.
      content: {text/plain: {schema: {type: string}}}
