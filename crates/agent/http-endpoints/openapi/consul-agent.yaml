# Consul's endpoints for the agent itself, and for its services and checks.
paths:
  /v1/agent/self:
    get:
      tags: [Agent]
      operationId: readAgent
      summary: Read the agent's configuration
      description: Returns the configuration and the state of this agent. Secrets are hidden.
      responses:
        '200':
          description: The agent.
          content:
            application/json:
              schema:
                type: object
                required: [Config, DebugConfig, Member, Stats, Meta]
                properties:
                  Config:
                    type: object
                    description: >-
                      The main settings, such as `Datacenter`, `NodeName`, `NodeID`, `Server` and
                      `Version`.
                  DebugConfig:
                    type: object
                    description: All settings. Their names may change between versions.
                  Member:
                    $ref: '#/components/schemas/Member'
                    description: The agent as a member of the gossip pool.
                  Coord:
                    $ref: '#/components/schemas/Coordinate'
                    description: The agent's network coordinate.
                  Stats:
                    type: object
                    additionalProperties: {type: object, additionalProperties: {type: string}}
                    description: The figures that `tribune info` prints.
                  Meta:
                    type: object
                    additionalProperties: {type: string}
                    description: The metadata of the node.
                  xDS:
                    type: object
                    description: The ports for xDS, and the supported versions of Envoy.
  /v1/agent/host:
    get:
      tags: [Agent]
      operationId: readHost
      summary: Read facts about the machine
      description: Returns facts about the agent's machine, for troubleshooting.
      responses:
        '200':
          description: The facts.
          content:
            application/json:
              schema:
                type: object
                required: [CollectionTime]
                properties:
                  Memory:
                    type: [object, 'null']
                    description: The total, used and available memory.
                  CPU: {type: [array, 'null'], items: {type: object}, description: The processors.}
                  Host:
                    type: [object, 'null']
                    description: The host name, the operating system and the uptime.
                  Disk: {type: [object, 'null'], description: The size and the usage of the disk.}
                  CollectionTime:
                    type: integer
                    description: When the facts were collected, in nanoseconds since 1970.
  /v1/agent/version:
    get:
      tags: [Agent]
      operationId: readVersion
      summary: Read the version
      description: Returns the version that the agent reports to clients of Consul.
      responses:
        '200':
          description: The version.
          content:
            application/json:
              schema:
                type: object
                required: [HumanVersion, SHA, BuildDate]
                properties:
                  HumanVersion: {type: string, description: The version.}
                  SHA: {type: string, description: The revision of the source code.}
                  BuildDate: {type: string, description: When the program was built.}
  /v1/agent/members:
    get:
      tags: [Agent]
      operationId: listMembers
      summary: List the gossip members
      description: >-
        Returns the agents in the gossip pool, as this agent sees them. The list can briefly differ
        between agents.
      parameters:
        - name: wan
          in: query
          description: Lists the servers of all datacenters instead.
          schema: {type: boolean}
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The members.
          content:
            application/json: {schema: {type: array, items: {$ref: '#/components/schemas/Member'}}}
  /v1/agent/join/{address}:
    put:
      tags: [Agent]
      operationId: joinCluster
      summary: Join a cluster
      description: Makes this agent contact another agent, and join its gossip pool.
      parameters:
        - name: address
          in: path
          required: true
          description: The address of the other agent, with an optional gossip port.
          schema: {type: string}
        - name: wan
          in: query
          description: Joins the pool of the servers of all datacenters instead.
          schema: {type: boolean}
      responses:
        '200': {description: The request succeeded. The body is empty.}
  /v1/agent/leave:
    put:
      tags: [Agent]
      operationId: leaveCluster
      summary: Leave the cluster and stop
      description: >-
        Makes this agent leave the cluster gracefully. The agent exits after it has sent the
        response.
      responses:
        '200': {description: The request succeeded. The body is empty.}
  /v1/agent/force-leave/{node}:
    put:
      tags: [Agent]
      operationId: forceLeave
      summary: Remove a failed node
      description: >-
        Marks a failed agent as having left, and removes it from Raft if it is a server. An agent
        that is still running stays in the cluster.
      parameters:
        - name: node
          in: path
          required: true
          description: The name of the node.
          schema: {type: string}
        - name: prune
          in: query
          description: Also removes the node from the list of members.
          schema: {type: boolean}
        - name: wan
          in: query
          description: Removes a server from the pool of all datacenters.
          schema: {type: boolean}
      responses:
        '200': {description: The request succeeded. The body is empty.}
  /v1/agent/reload:
    put:
      tags: [Agent]
      operationId: reloadAgent
      summary: Reload the configuration
      description: >-
        Makes the agent read its configuration files again. If they are invalid, the response
        contains the error, and the old configuration stays in effect. If changed keys take effect
        only after a restart, the response header `X-Tribune-Restart-Keys` lists them, separated by
        commas.
      responses:
        '200': {description: The request succeeded. The body is empty.}
  /v1/agent/metrics:
    get:
      tags: [Agent]
      operationId: readMetrics
      summary: Read metrics
      description: >-
        Returns the agent's metrics as JSON, or in the text format of Prometheus. The Prometheus
        format needs `telemetry.prometheus_retention_time`.
      parameters:
        - name: format
          in: query
          description: Selects the format of Prometheus.
          schema: {type: string, enum: [prometheus]}
      responses:
        '200':
          description: The metrics.
          content:
            application/json: {schema: {$ref: '#/components/schemas/MetricsSummary'}}
            text/plain: {schema: {type: string}}
  /v1/agent/metrics/stream:
    get:
      tags: [Agent]
      operationId: streamMetrics
      summary: Stream metrics
      description: Sends a summary of the metrics at the end of each interval, until you disconnect.
      responses:
        '200':
          description: A sequence of JSON objects.
          content:
            application/json: {schema: {$ref: '#/components/schemas/MetricsSummary'}}
  /v1/agent/monitor:
    get:
      tags: [Agent]
      operationId: streamLog
      summary: Stream the log
      description: >-
        Sends the agent's log lines as they are written, until you disconnect. If you read too
        slowly, the stream skips lines and says how many.
      parameters:
        - name: loglevel
          in: query
          description: The lowest level to send, such as `debug`. The default is `info`.
          schema: {type: string}
        - name: logjson
          in: query
          description: Sends each line as JSON.
          schema: {type: boolean}
      responses:
        '200':
          description: The log lines.
          content:
            text/plain: {schema: {type: string}}
  /v1/agent/token/{kind}:
    put:
      tags: [Agent]
      operationId: setAgentToken
      summary: Set one of the agent's tokens
      description: >-
        Replaces a token that the agent itself uses. The token survives a restart only with
        `acl.enable_token_persistence`.
      parameters:
        - name: kind
          in: path
          required: true
          description: Which token to set.
          schema:
            type: string
            enum:
              - default
              - agent
              - agent_recovery
              - replication
              - dns
              - config_file_service_registration
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                Token: {type: string, description: The secret of the token.}
      responses:
        '200': {description: The request succeeded. The body is empty.}
        '404': {$ref: '#/components/responses/NotFound'}
  /debug/pprof/{profile}:
    get:
      tags: [Agent]
      operationId: readProfile
      summary: Profile the agent
      description: >-
        Returns a profile for `go tool pprof`, or a trace for Perfetto. The endpoint exists only if
        `enable_debug` or access control is on.
      parameters:
        - name: profile
          in: path
          required: true
          description: What to measure. `profile` is processor time.
          schema: {type: string, enum: [profile, heap, goroutine, trace, cmdline]}
        - name: seconds
          in: query
          description: How long to measure, for `profile` and `trace`.
          schema: {type: integer, minimum: 0}
        - name: debug
          in: query
          description: '`1` returns a profile as text.'
          schema: {type: integer, minimum: 0}
      responses:
        '200':
          description: The profile.
          content:
            application/json: {schema: {type: object}}
            application/octet-stream: {}
            text/plain: {schema: {type: string}}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/agent/services:
    get:
      tags: [Local services and checks]
      operationId: listAgentServices
      summary: List local services
      description: Returns the service instances that are registered with this agent.
      parameters:
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The instances by id.
          content:
            application/json:
              schema:
                type: object
                additionalProperties: {$ref: '#/components/schemas/AgentService'}
  /v1/agent/service/{id}:
    get:
      tags: [Local services and checks]
      operationId: readAgentService
      summary: Read a local service
      description: >-
        Returns one instance of this agent. To wait for a change, send the `X-Consul-ContentHash`
        header of the last response as `hash`.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the instance.
          schema: {type: string}
        - name: hash
          in: query
          description: Waits until the hash of the definition differs from this value.
          schema: {type: string}
        - $ref: '#/components/parameters/wait'
      responses:
        '200':
          description: The instance.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AgentService'}}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/agent/service/register:
    put:
      tags: [Local services and checks]
      operationId: registerService
      summary: Register a service
      description: >-
        Registers a service instance with this agent, or replaces the instance with the same id. The
        agent runs its checks, and keeps the catalog up to date.
      parameters:
        - name: replace-existing-checks
          in: query
          description: Removes checks of the instance that are not in this request.
          schema: {type: boolean}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ServiceDefinition'}
            example: {Name: orders, Port: 8080, Check: {TTL: 30s}}
      responses:
        '200': {description: The request succeeded. The body is empty.}
  /v1/agent/service/deregister/{id}:
    put:
      tags: [Local services and checks]
      operationId: deregisterService
      summary: Deregister a service
      description: Removes an instance and its checks from this agent and from the catalog.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the instance.
          schema: {type: string}
      responses:
        '200': {description: The request succeeded. The body is empty.}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/agent/service/maintenance/{id}:
    put:
      tags: [Local services and checks]
      operationId: setServiceMaintenance
      summary: Put a service into maintenance
      description: >-
        Adds a critical check to an instance, so that DNS and load balancers stop using it, or
        removes that check again.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the instance.
          schema: {type: string}
        - name: enable
          in: query
          required: true
          description: '`true` starts maintenance, and `false` ends it.'
          schema: {type: boolean}
        - name: reason
          in: query
          description: A note that is shown with the maintenance check.
          schema: {type: string}
      responses:
        '200': {description: The request succeeded. The body is empty.}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/agent/maintenance:
    put:
      tags: [Local services and checks]
      operationId: setNodeMaintenance
      summary: Put the node into maintenance
      description: >-
        Adds a critical check to the agent's node, so that DNS and load balancers stop using all its
        instances, or removes that check again.
      parameters:
        - name: enable
          in: query
          required: true
          description: '`true` starts maintenance, and `false` ends it.'
          schema: {type: boolean}
        - name: reason
          in: query
          description: A note that is shown with the maintenance check.
          schema: {type: string}
      responses:
        '200': {description: The request succeeded. The body is empty.}
  /v1/agent/health/service/id/{id}:
    get:
      tags: [Local services and checks]
      operationId: readLocalHealthById
      summary: Read local health by id
      description: >-
        Reports the worst status of one local instance as an HTTP status, so that an external load
        balancer can use it as its health check.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the instance.
          schema: {type: string}
        - name: format
          in: query
          description: Returns only the status, as a word.
          schema: {type: string, enum: [text]}
      responses:
        '200':
          description: All checks pass.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AgentServiceHealth'}}
            text/plain: {schema: {type: string}}
        '404':
          description: The agent has no such instance.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AgentServiceHealth'}}
            text/plain: {schema: {type: string}}
        '429':
          description: A check has a warning.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AgentServiceHealth'}}
            text/plain: {schema: {type: string}}
        '503':
          description: A check is critical, or maintenance is on.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AgentServiceHealth'}}
            text/plain: {schema: {type: string}}
  /v1/agent/health/service/name/{service}:
    get:
      tags: [Local services and checks]
      operationId: readLocalHealthByName
      summary: Read local health by name
      description: >-
        Reports the worst status of all local instances of a service as an HTTP status, so that an
        external load balancer can use it as its health check.
      parameters:
        - name: service
          in: path
          required: true
          description: The name of the service.
          schema: {type: string}
        - name: format
          in: query
          description: Returns only the status, as a word.
          schema: {type: string, enum: [text]}
      responses:
        '200':
          description: All checks pass.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/AgentServiceHealth'}}
            text/plain: {schema: {type: string}}
        '404':
          description: The agent has no such instance.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/AgentServiceHealth'}}
            text/plain: {schema: {type: string}}
        '429':
          description: A check has a warning.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/AgentServiceHealth'}}
            text/plain: {schema: {type: string}}
        '503':
          description: A check is critical, or maintenance is on.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/AgentServiceHealth'}}
            text/plain: {schema: {type: string}}
  /v1/agent/checks:
    get:
      tags: [Local services and checks]
      operationId: listAgentChecks
      summary: List local checks
      description: Returns the checks that are registered with this agent.
      parameters:
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The checks by id.
          content:
            application/json:
              schema:
                type: object
                additionalProperties: {$ref: '#/components/schemas/HealthCheck'}
  /v1/agent/check/register:
    put:
      tags: [Local services and checks]
      operationId: registerCheck
      summary: Register a check
      description: >-
        Adds a check to the node or to one of its instances, or replaces the check with the same id.
        `Name` is required.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              allOf:
                - $ref: '#/components/schemas/CheckDefinition'
                - type: object
                  properties:
                    ID: {type: string, description: The id of the check. The default is its name.}
                    ServiceID:
                      type: string
                      description: >-
                        The instance to check. Without it, the check applies to the whole node.
            example: {Name: backup, TTL: 25h}
      responses:
        '200': {description: The request succeeded. The body is empty.}
  /v1/agent/check/deregister/{id}:
    put:
      tags: [Local services and checks]
      operationId: deregisterCheck
      summary: Deregister a check
      description: Removes a check from this agent and from the catalog.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the check.
          schema: {type: string}
      responses:
        '200': {description: The request succeeded. The body is empty.}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/agent/check/pass/{id}:
    put:
      tags: [Local services and checks]
      operationId: passCheck
      summary: Set a TTL check to passing
      description: Sets the status of a TTL check to `passing`, and restarts its TTL.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the check.
          schema: {type: string}
        - name: note
          in: query
          description: The output of the check.
          schema: {type: string}
      responses:
        '200': {description: The request succeeded. The body is empty.}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/agent/check/warn/{id}:
    put:
      tags: [Local services and checks]
      operationId: warnCheck
      summary: Set a TTL check to warning
      description: Sets the status of a TTL check to `warning`, and restarts its TTL.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the check.
          schema: {type: string}
        - name: note
          in: query
          description: The output of the check.
          schema: {type: string}
      responses:
        '200': {description: The request succeeded. The body is empty.}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/agent/check/fail/{id}:
    put:
      tags: [Local services and checks]
      operationId: failCheck
      summary: Set a TTL check to critical
      description: Sets the status of a TTL check to `critical`, and restarts its TTL.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the check.
          schema: {type: string}
        - name: note
          in: query
          description: The output of the check.
          schema: {type: string}
      responses:
        '200': {description: The request succeeded. The body is empty.}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/agent/check/update/{id}:
    put:
      tags: [Local services and checks]
      operationId: updateCheck
      summary: Update a TTL check
      description: Sets the status and the output of a TTL check, and restarts its TTL.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the check.
          schema: {type: string}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [Status]
              properties:
                Status:
                  type: string
                  enum: [passing, warning, critical]
                  description: The new status.
                Output: {type: string, description: The output of the check.}
            example: {Status: passing, Output: ready}
      responses:
        '200': {description: The request succeeded. The body is empty.}
        '404': {$ref: '#/components/responses/NotFound'}
components:
  schemas:
    Member:
      description: An agent in a gossip pool.
      type: object
      required: [Name, Addr, Port, Tags, Status]
      properties:
        Name: {type: string, description: The name of the node.}
        Addr: {type: string, description: The IP address for gossip.}
        Port: {type: integer, minimum: 0, description: The port for gossip.}
        Tags:
          type: object
          additionalProperties: {type: string}
          description: What the agent announces about itself, such as its `role` and its `dc`.
        Status:
          type: integer
          description: 1 for alive, 2 for leaving, 3 for left, and 4 for failed.
    MetricsSummary:
      description: The metrics of one interval of ten seconds.
      type: object
      required: [Timestamp, Gauges, Counters, Samples]
      properties:
        Timestamp: {type: string, description: The start of the interval.}
        Gauges:
          type: array
          items: {type: object}
          description: The gauges, each with `Name`, `Value` and `Labels`.
        Counters:
          type: array
          items: {type: object}
          description: The counters, each with `Name`, `Count`, `Sum` and `Labels`, among others.
        Samples:
          type: array
          items: {type: object}
          description: The timings and other samples, with the same fields as counters.
    CheckDefinition:
      description: What a health check does. Set one type, such as `HTTP`, `TCP` or `TTL`.
      type: object
      properties:
        Name: {type: string, description: The name of the check.}
        Notes: {type: string, description: A note for people to read.}
        Status:
          type: string
          description: The status until the first result. The default is `critical`.
        HTTP:
          type: string
          description: >-
            A URL to request. A status of 2xx passes, 429 is a warning, and any other is critical.
        Method: {type: string, description: The method of the HTTP request.}
        Header:
          type: object
          additionalProperties: {type: array, items: {type: string}}
          description: The headers of the HTTP request.
        Body: {type: string, description: The body of the HTTP request.}
        DisableRedirects: {type: boolean, description: Does not follow HTTP redirects.}
        TCP: {type: string, description: A host and port to connect to.}
        TCPUseTLS: {type: boolean, description: Makes a TLS handshake after connecting.}
        UDP: {type: string, description: A host and port to send a datagram to.}
        GRPC:
          type: string
          description: >-
            A host and port to ask with gRPC's health protocol, optionally followed by `/SERVICE`.
        GRPCUseTLS: {type: boolean, description: Uses TLS for gRPC.}
        H2PING: {type: string, description: A host and port to send an HTTP/2 ping to.}
        TLSServerName: {type: string, description: The name to expect in the certificate.}
        TLSSkipVerify: {type: boolean, description: Accepts any certificate.}
        Args:
          type: array
          items: {type: string}
          description: A command to run. It needs `enable_script_checks`.
        DockerContainerID: {type: string, description: The container in which to run the command.}
        AliasService:
          type: string
          description: The id of an instance whose health this check mirrors.
        AliasNode:
          type: string
          description: >-
            The node on which `AliasService` runs. Without `AliasService`, the node whose health
            this check mirrors.
        TTL:
          type: string
          description: The time within which the application must report its status, such as `30s`.
        Interval: {type: string, description: 'The time between runs, such as `10s`.'}
        Timeout: {type: string, description: The longest time for one run.}
        SuccessBeforePassing:
          type: integer
          description: How many successes in a row make the check pass.
        FailuresBeforeWarning:
          type: integer
          description: How many failures in a row cause a warning.
        FailuresBeforeCritical:
          type: integer
          description: How many failures in a row make the check critical.
        DeregisterCriticalServiceAfter:
          type: string
          description: Deregisters the instance once the check has been critical for this long.
    ServiceDefinition:
      description: A service instance to register with an agent.
      type: object
      required: [Name]
      properties:
        Kind:
          type: string
          description: >-
            Empty for an application, or a kind such as `connect-proxy` or `ingress-gateway`.
        ID:
          type: string
          description: The id of the instance, which is unique on its node. The default is the name.
        Name: {type: string, description: The name of the service.}
        Tags: {type: [array, 'null'], items: {type: string}, description: The tags of the instance.}
        Address:
          type: string
          description: The address of the instance. If it is empty, clients use the node's address.
        Port: {type: integer, description: The port of the instance.}
        Ports:
          type: [array, 'null']
          items: {$ref: '#/components/schemas/ServicePort'}
          description: Named ports, for an instance that has several.
        TaggedAddresses:
          type: [object, 'null']
          additionalProperties: {$ref: '#/components/schemas/ServiceAddress'}
          description: Further addresses, under names such as `wan`.
        Meta:
          type: [object, 'null']
          additionalProperties: {type: string}
          description: The metadata of the instance.
        Weights:
          anyOf: [{$ref: '#/components/schemas/ServiceWeights'}, {type: 'null'}]
          description: The weights of the instance.
        EnableTagOverride:
          type: boolean
          description: Whether the agent accepts changes to the tags that are made in the catalog.
        Locality: {$ref: '#/components/schemas/Locality', description: Where the instance runs.}
        Proxy:
          $ref: '#/components/schemas/ServiceProxy'
          description: The settings of the instance, if it is a proxy.
        Check:
          $ref: '#/components/schemas/CheckDefinition'
          description: A check of the instance. `CheckID` sets its id.
        Checks:
          type: array
          items: {$ref: '#/components/schemas/CheckDefinition'}
          description: Several checks.
        Connect:
          type: object
          description: >-
            `SidecarService` registers a sidecar proxy too, and takes the fields of this object.
    AgentService:
      description: A service instance, as its agent reports it.
      type: object
      required: [Service]
      properties:
        Kind:
          type: string
          description: >-
            Empty for an application, or a kind such as `connect-proxy` or `ingress-gateway`.
        ID: {type: string, description: 'The id of the instance, which is unique on its node.'}
        Service: {type: string, description: The name of the service.}
        Tags: {type: [array, 'null'], items: {type: string}, description: The tags of the instance.}
        Address:
          type: string
          description: The address of the instance. If it is empty, clients use the node's address.
        Port: {type: integer, description: The port of the instance.}
        Ports:
          type: [array, 'null']
          items: {$ref: '#/components/schemas/ServicePort'}
          description: Named ports, for an instance that has several.
        TaggedAddresses:
          type: [object, 'null']
          additionalProperties: {$ref: '#/components/schemas/ServiceAddress'}
          description: Further addresses, under names such as `wan`.
        Meta:
          type: [object, 'null']
          additionalProperties: {type: string}
          description: The metadata of the instance.
        Weights:
          anyOf: [{$ref: '#/components/schemas/ServiceWeights'}, {type: 'null'}]
          description: The weights of the instance.
        EnableTagOverride:
          type: boolean
          description: Whether the agent accepts changes to the tags that are made in the catalog.
        Locality: {$ref: '#/components/schemas/Locality', description: Where the instance runs.}
        Proxy:
          $ref: '#/components/schemas/ServiceProxy'
          description: The settings of the instance, if it is a proxy.
        Connect:
          type: object
          description: '`Native` is true if the application speaks the protocol of the mesh itself.'
        Datacenter: {type: string, description: The datacenter of the agent.}
        ContentHash: {type: string, description: 'A hash of the definition, for blocking queries.'}
    AgentServiceHealth:
      description: A local service instance with its health.
      type: object
      required: [AggregatedStatus, Service, Checks]
      properties:
        AggregatedStatus:
          type: string
          description: '`passing`, `warning`, `critical` or `maintenance`.'
        Service:
          anyOf: [{$ref: '#/components/schemas/AgentService'}, {type: 'null'}]
          description: The instance.
        Checks:
          type: [array, 'null']
          items: {$ref: '#/components/schemas/HealthCheck'}
          description: Its checks.
