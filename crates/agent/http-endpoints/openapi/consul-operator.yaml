# Consul's endpoints for the servers, their keys and snapshots.
paths:
  /v1/status/leader:
    get:
      tags: [Status]
      operationId: readLeader
      summary: Find the leader
      description: Returns the Raft address of the leader.
      parameters:
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: The address and port, or an empty string if there is no leader.
          content:
            application/json: {schema: {type: string}}
  /v1/status/peers:
    get:
      tags: [Status]
      operationId: listPeers
      summary: List the servers
      description: Returns the Raft addresses of the servers.
      parameters:
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: The addresses and ports.
          content:
            application/json: {schema: {type: array, items: {type: string}}}
  /v1/operator/raft/configuration:
    get:
      tags: [Operator]
      operationId: readRaftConfiguration
      summary: List the Raft members
      description: >-
        Returns the servers that take part in Raft. Add `stale` to get an answer while there is no
        leader.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/stale'
      responses:
        '200':
          description: The members.
          content:
            application/json:
              schema:
                type: object
                required: [Servers, Index]
                properties:
                  Servers:
                    type: array
                    items:
                      type: object
                      required: [ID, Node, Address, Leader, Voter]
                      properties:
                        ID: {type: string, description: The id of the server's node.}
                        Node: {type: string, description: The name of the node.}
                        Address: {type: string, description: The Raft address.}
                        Leader: {type: boolean, description: Whether the server is the leader.}
                        Voter: {type: boolean, description: Whether the server votes.}
                        LastIndex:
                          type: integer
                          minimum: 0
                          description: The last index in the server's log.
                    description: The servers.
                  Index: {type: integer, minimum: 0, description: The index of this configuration.}
  /v1/operator/raft/peer:
    delete:
      tags: [Operator]
      operationId: removeRaftPeer
      summary: Remove a server from Raft
      description: Removes a server that has failed for good. Give either its `id` or its `address`.
      parameters:
        - name: id
          in: query
          description: The id of the server's node.
          schema: {type: string}
        - name: address
          in: query
          description: The Raft address of the server, with its port.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200': {description: The request succeeded. The body is empty.}
  /v1/operator/raft/transfer-leader:
    post:
      tags: [Operator]
      operationId: transferLeadership
      summary: Transfer the leadership
      description: >-
        Makes the leader hand its role to another server, for example before you restart it.
      parameters:
        - name: id
          in: query
          description: The node id of the server that should lead. By default, the leader chooses.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: The outcome.
          content:
            application/json:
              schema:
                type: object
                required: [Success]
                properties:
                  Success: {type: boolean, description: Whether another server is now the leader.}
    put:
      tags: [Operator]
      operationId: transferLeadershipWithPut
      summary: Transfer the leadership
      description: Does the same as `POST /v1/operator/raft/transfer-leader`.
      parameters:
        - name: id
          in: query
          description: The node id of the server that should lead. By default, the leader chooses.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: The outcome.
          content:
            application/json:
              schema:
                type: object
                required: [Success]
                properties:
                  Success: {type: boolean, description: Whether another server is now the leader.}
  /v1/operator/autopilot/configuration:
    get:
      tags: [Operator]
      operationId: readAutopilotConfiguration
      summary: Read autopilot's settings
      description: Returns the settings of autopilot.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The settings.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AutopilotConfiguration'}}
    put:
      tags: [Operator]
      operationId: setAutopilotConfiguration
      summary: Change autopilot's settings
      description: Replaces the settings of autopilot.
      parameters:
        - name: cas
          in: query
          description: Writes only if the `ModifyIndex` of the settings is this value.
          schema: {type: integer, minimum: 0}
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/AutopilotConfiguration'}
            example: {CleanupDeadServers: true, MinQuorum: 3}
      responses:
        '200':
          description: '`true`, or `false` if the condition did not hold.'
          content:
            application/json: {schema: {type: boolean}}
  /v1/operator/autopilot/health:
    get:
      tags: [Operator]
      operationId: readAutopilotHealth
      summary: Read the servers' health
      description: >-
        Reports whether each server is healthy. The HTTP status gives the overall result, so a
        monitor does not need to parse the body.
      parameters:
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: All servers are healthy.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AutopilotHealth'}}
        '429':
          description: A server is not healthy.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AutopilotHealth'}}
            text/plain: {schema: {type: string}}
  /v1/operator/autopilot/state:
    get:
      tags: [Operator]
      operationId: readAutopilotState
      summary: Read autopilot's state
      description: Returns the health and the role of each server.
      parameters:
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: The state.
          content:
            application/json:
              schema:
                type: object
                required: [Healthy, FailureTolerance, Leader, Voters, Servers]
                properties:
                  Healthy: {type: boolean, description: Whether all servers are healthy.}
                  FailureTolerance:
                    type: integer
                    minimum: 0
                    description: How many more servers can fail without an outage.
                  Leader: {type: string, description: The node id of the leader.}
                  Voters:
                    type: array
                    items: {type: string}
                    description: The node ids of the servers that vote.
                  Servers:
                    type: object
                    additionalProperties: {$ref: '#/components/schemas/AutopilotServer'}
                    description: The servers by node id.
  /v1/operator/keyring:
    get:
      tags: [Operator]
      operationId: listGossipKeys
      summary: List the gossip keys
      description: >-
        Asks all agents which gossip encryption keys they have. The request fails if gossip is not
        encrypted.
      parameters:
        - name: relay-factor
          in: query
          description: Through how many other agents each reply is also sent, from 0 to 5.
          schema: {type: integer, minimum: 0}
        - name: local-only
          in: query
          description: Asks only the agents of this datacenter.
          schema: {type: boolean}
      responses:
        '200':
          description: One element for each gossip pool.
          content:
            application/json:
              schema:
                type: array
                items:
                  type: object
                  required: [WAN, Datacenter, Keys, PrimaryKeys, NumNodes]
                  properties:
                    WAN:
                      type: boolean
                      description: Whether this is the pool of the servers of all datacenters.
                    Datacenter: {type: string, description: The datacenter of the pool.}
                    Keys:
                      type: object
                      additionalProperties: {type: integer, minimum: 0}
                      description: For each key, how many agents have it.
                    PrimaryKeys:
                      type: object
                      additionalProperties: {type: integer, minimum: 0}
                      description: For each key, how many agents encrypt with it.
                    NumNodes:
                      type: integer
                      minimum: 0
                      description: The number of agents in the pool.
    post:
      tags: [Operator]
      operationId: installGossipKey
      summary: Install a gossip key
      description: >-
        Adds a key to all agents, which then accept messages that are encrypted with it. This is the
        first step of a rotation.
      parameters:
        - name: relay-factor
          in: query
          description: Through how many other agents each reply is also sent, from 0 to 5.
          schema: {type: integer, minimum: 0}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [Key]
              properties:
                Key:
                  type: string
                  description: The key in Base64, as `tribune keygen` prints it.
      responses:
        '200': {description: The request succeeded. The body is empty.}
    put:
      tags: [Operator]
      operationId: useGossipKey
      summary: Switch to a gossip key
      description: Makes all agents encrypt with a key that is already installed.
      parameters:
        - name: relay-factor
          in: query
          description: Through how many other agents each reply is also sent, from 0 to 5.
          schema: {type: integer, minimum: 0}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [Key]
              properties:
                Key:
                  type: string
                  description: The key in Base64, as `tribune keygen` prints it.
      responses:
        '200': {description: The request succeeded. The body is empty.}
    delete:
      tags: [Operator]
      operationId: removeGossipKey
      summary: Remove a gossip key
      description: Removes a key from all agents. The key that they encrypt with cannot be removed.
      parameters:
        - name: relay-factor
          in: query
          description: Through how many other agents each reply is also sent, from 0 to 5.
          schema: {type: integer, minimum: 0}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [Key]
              properties:
                Key:
                  type: string
                  description: The key in Base64, as `tribune keygen` prints it.
      responses:
        '200': {description: The request succeeded. The body is empty.}
  /v1/operator/usage:
    get:
      tags: [Operator]
      operationId: readCatalogUsage
      summary: Count services and nodes
      description: Counts the services, instances and nodes in the catalog.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The counts.
          content:
            application/json:
              schema:
                type: object
                required: [Usage]
                properties:
                  Usage:
                    type: object
                    additionalProperties:
                      type: object
                      required: [Services, ServiceInstances, ConnectServiceInstances, Nodes]
                      properties:
                        Services:
                          type: integer
                          minimum: 0
                          description: The number of service names.
                        ServiceInstances:
                          type: integer
                          minimum: 0
                          description: The number of instances.
                        ConnectServiceInstances:
                          type: object
                          additionalProperties: {type: integer, minimum: 0}
                          description: The number of mesh instances of each kind.
                        Nodes: {type: integer, minimum: 0, description: The number of nodes.}
                    description: The counts by datacenter.
  /v1/operator/features:
    get:
      tags: [Operator]
      operationId: listFeatureGates
      summary: List feature gates
      description: Returns Consul's feature gates. They have no effect in Tribune.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The gates.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/FeatureGate'}}
        '503': {$ref: '#/components/responses/Unavailable'}
  /v1/operator/feature/{name}:
    get:
      tags: [Operator]
      operationId: readFeatureGate
      summary: Read a feature gate
      description: Returns one feature gate.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the gate.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The gate.
          content:
            application/json: {schema: {$ref: '#/components/schemas/FeatureGate'}}
        '503': {$ref: '#/components/responses/Unavailable'}
    put:
      tags: [Operator]
      operationId: setFeatureGate
      summary: Set a feature gate
      description: Stores the setting of a feature gate. It has no effect in Tribune.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the gate.
          schema: {type: string}
        - name: cas
          in: query
          description: Writes only if `PolicyIndex` is this value.
          schema: {type: integer, minimum: 0}
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                Enabled: {type: boolean, description: Whether the gate is on.}
            example: {Enabled: true}
      responses:
        '200':
          description: The outcome.
          content:
            application/json:
              schema:
                type: object
                required: [Applied, Feature]
                properties:
                  Applied: {type: boolean, description: False if the condition did not hold.}
                  Feature: {$ref: '#/components/schemas/FeatureGate', description: The gate.}
        '503': {$ref: '#/components/responses/Unavailable'}
  /v1/snapshot:
    get:
      tags: [Snapshots]
      operationId: saveSnapshot
      summary: Save a snapshot
      description: >-
        Returns an archive of the cluster's data. With access control, the archive contains the
        secrets of all tokens, so store it safely.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/stale'
      responses:
        '200':
          description: The archive.
          content:
            application/x-gzip: {}
    put:
      tags: [Snapshots]
      operationId: restoreSnapshot
      summary: Restore a snapshot
      description: >-
        Replaces the cluster's data with an archive from Tribune or Consul. The parameters other
        than `dc` exist only in Tribune, and unknown parameters are refused.
      parameters:
        - name: report
          in: query
          description: Responds with a report of what was restored.
          schema: {type: boolean}
        - name: save
          in: query
          description: '`false` skips the backup of the current data that is otherwise saved first.'
          schema: {type: boolean}
        - name: standby
          in: query
          description: >-
            For a migration from Consul: restores only into a cluster that is in standby.
          schema: {type: boolean}
        - name: above
          in: query
          description: >-
            Gives all writes after the restore an index above this one, so that indexes do not go
            backwards in a migration. By setting it, you declare that the snapshot lacks no write
            that its original cluster made up to this index.
          schema: {type: integer, minimum: 0}
        - $ref: '#/components/parameters/dc'
      requestBody:
        description: The archive.
        content:
          application/octet-stream: {schema: {type: string, format: binary}}
      responses:
        '200':
          description: The data was restored. The body is empty unless you ask for a `report`.
          content:
            application/json: {schema: {$ref: '#/components/schemas/RestoreReport'}}
        '409': {$ref: '#/components/responses/Conflict'}
        '422':
          description: With `standby`, the archive was refused, and sending it again cannot help.
          content:
            text/plain: {schema: {type: string}}
components:
  schemas:
    AutopilotConfiguration:
      description: The settings with which the leader judges and removes servers.
      type: object
      properties:
        CleanupDeadServers:
          type: boolean
          description: Whether failed servers are removed automatically.
        LastContactThreshold:
          type: string
          description: How long a healthy server may go without contact with the leader.
        MaxTrailingLogs:
          type: integer
          minimum: 0
          description: How many log entries a healthy server may be behind.
        MinQuorum:
          type: integer
          minimum: 0
          description: The number of servers below which none is removed automatically.
        ServerStabilizationTime:
          type: string
          description: How long a new server must be healthy before it votes.
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    AutopilotServer:
      description: The health of a server.
      type: object
      required: [ID, Name, Address, Healthy]
      properties:
        ID: {type: string, description: The id of the server's node.}
        Name: {type: string, description: The name of the node.}
        Address: {type: string, description: The Raft address.}
        Healthy: {type: boolean, description: Whether the server is healthy.}
        Reason: {type: string, description: Why the server is not healthy. Tribune only.}
        LastContact:
          type: string
          description: The time since the leader last heard from the server.
        LastIndex: {type: integer, minimum: 0, description: The last index in the server's log.}
        StableSince: {type: string, description: When the server became healthy.}
    AutopilotHealth:
      description: The health of all servers.
      type: object
      required: [Healthy, FailureTolerance, Servers]
      properties:
        Healthy: {type: boolean, description: Whether all servers are healthy.}
        FailureTolerance:
          type: integer
          minimum: 0
          description: How many more servers can fail without an outage.
        Servers:
          type: array
          items: {$ref: '#/components/schemas/AutopilotServer'}
          description: The servers.
    FeatureGate:
      description: One of Consul's feature gates. Tribune stores its setting, which has no effect.
      type: object
      required: [Name, DesiredEnabled, EffectiveEnabled]
      properties:
        Name: {type: string, description: The name of the gate.}
        Description: {type: string, description: What the gate controls in Consul.}
        DesiredEnabled: {type: boolean, description: Whether the gate is set to on.}
        EffectiveEnabled: {type: boolean, description: The same as `DesiredEnabled`.}
        Source:
          type: string
          description: 'Who set it: `registry-default`, `bootstrap` or `operator`.'
        PolicyIndex:
          type: integer
          minimum: 0
          description: The index at which any gate was last changed.
