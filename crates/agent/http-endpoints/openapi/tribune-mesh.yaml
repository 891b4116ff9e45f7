# Traffic in the mesh, the state of proxies, and dry runs of configuration entries.
paths:
  /v1/connect/traffic:
    get:
      tags: [Mesh traffic and proxies]
      operationId: listMeshTraffic
      summary: List who calls whom
      description: |
        Lists the pairs of services that call each other or are configured to, with the calls of
        the last minute and the intention that applies. The response has only the destinations
        whose intentions the token may read. For TCP, each connection counts as a call.

        These calls count as errors:

        - a response with a 5xx status, or with gRPC status 2, 4, 13, 14 or 15
        - a response whose body breaks off
        - a call that fails in the caller's proxy
        - a complete request that the client cancels after waiting at least half a second for a
          response, such as a long poll
        - a TCP connection that breaks before the destination's first byte

        A denied call is not an error. Nor is a timeout that happens because the client reads
        slowly. However, if the destination's `local_request_timeout_ms` expires, its proxy cuts
        the response short, and the caller's proxy may count that as an error.

        A pair is a calling service and its destination. It is failing if, within ten seconds, at
        least three of its calls fail and they make up at least 5 percent of its calls. It is also
        failing after three failures in a row that are at most a minute apart. If calls are rare,
        the pair stays failing for twice the pause between them, up to a minute. A successful call
        ends that early.

        Envoy does not report calls. Neither does a built-in proxy that has lost contact with its
        agent or lacks a valid token. An agent has room in gossip to name 12 proxies that do not
        report. If it has more, all its proxies count as not reporting. Calls to a service that
        does not report, or to another datacenter, appear here only around the time of an
        error, when Tribune's built-in proxy on the calling side sends its own counts.

        The leader holds the statistics in memory, so an election clears them.
      parameters:
        - name: service
          in: query
          description: >-
            Lists only the pairs of caller and destination that include this service, and adds
            their calls of the last hour. The token must be able to read the service. A sidecar
            that is registered with `Connect.Native` is not treated as this service's proxy,
            because the service's calls do not go to it.
          schema:
            type: string
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The pairs and their services.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/MeshTraffic'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          description: The mesh is disabled, or there is no leader.
          content:
            text/plain:
              schema:
                type: string
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/dry-run/config:
    put:
      tags: [Mesh traffic and proxies]
      operationId: dryRunConfigEntry
      summary: Preview a write of a configuration entry
      description: |
        Takes the same request as `PUT /v1/config`, but writes nothing. The servers validate the
        entry together with the entries that it depends on. If the entry is malformed or would be
        rejected, the status is still 200 and `Refused` gives the reason.
      parameters:
        - name: cas
          in: query
          description: >-
            Checks that the stored entry has this modify index. With `0`, the entry must
            not exist.
          schema:
            type: integer
            minimum: 0
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      requestBody:
        description: The configuration entry, as for `PUT /v1/config`.
        required: true
        content:
          application/json:
            schema:
              type: object
      responses:
        '200':
          description: What the write would do.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/ConfigEntryDryRun'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '408':
          description: The body arrived too slowly.
          content:
            text/plain:
              schema:
                type: string
        '413':
          $ref: '#/components/responses/TooLarge'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '501':
          description: A server runs an older version that does not support this request.
          content:
            text/plain:
              schema:
                type: string
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/agent/xds:
    get:
      tags: [Mesh traffic and proxies]
      operationId: listXdsClients
      summary: List this agent's xDS clients
      description: |
        Lists the Envoy proxies and gRPC clients that get their configuration from this agent. Use
        it to find a client that has rejected its configuration or is still waiting for it.
        `tribune why xds` prints the same list.
      parameters:
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The connected clients.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/XdsClientStatus'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/agent/connect/updates:
    get:
      tags: [Mesh traffic and proxies]
      operationId: streamProxyUpdates
      summary: Stream the configuration of a built-in proxy
      description: |
        `tribune connect proxy` uses this endpoint to get its configuration, its certificates and
        the instances of its upstreams. Other programs have no need to call it.

        The response is a stream with one JSON value on each line. While nothing changes, the
        agent sends an empty line every five seconds. The stream contains private keys, so the
        request is denied if `block_endpoints` covers `/v1/agent/connect/ca/leaf/`.
      parameters:
        - name: id
          in: query
          description: >-
            The ID of a proxy that is registered with this agent. Give either `id` or `service`.
          schema:
            type: string
        - name: service
          in: query
          description: The JSON definition of a sidecar that is not registered.
          schema:
            type: string
        - name: format
          in: query
          description: >-
            The newest version of the stream's format that the proxy understands. The current
            version is 4. From version 3, the proxy confirms each configuration with a report, and
            from version 4, it answers questions.
          schema:
            type: integer
            minimum: 0
            default: 1
        - name: running
          in: query
          description: >-
            Says that the proxy is already running and is reconnecting. Only the presence
            of the parameter counts.
          schema:
            type: boolean
      responses:
        '200':
          description: >-
            The stream. The schema describes one line. The string `Unregistered` tells a
            proxy that it is no longer registered, and should drain its listeners.
          content:
            application/x-ndjson:
              schema:
                anyOf:
                  - $ref: '#/components/schemas/ProxyUpdate'
                  - type: string
                    enum: [Unregistered]
        '400':
          description: The instance is not a proxy, or `service` is not a sidecar in JSON.
          content:
            text/plain:
              schema:
                type: string
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          description: This agent has no proxy with that ID.
          content:
            text/plain:
              schema:
                type: string
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          description: The mesh is disabled, or there is no leader.
          content:
            text/plain:
              schema:
                type: string
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/agent/connect/report:
    put:
      tags: [Mesh traffic and proxies]
      operationId: reportProxyState
      summary: Report the state of a built-in proxy
      description: |
        `tribune connect proxy` uses this endpoint to send its state and its counts of calls. The
        agent passes the counts to the leader, where `GET /v1/connect/traffic` reads them. Other
        programs have no need to call it.
      requestBody:
        description: One report.
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/ProxyReport'
      responses:
        '200':
          description: The agent has accepted the report.
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '408':
          description: The body arrived too slowly.
          content:
            text/plain:
              schema:
                type: string
        '413':
          $ref: '#/components/responses/TooLarge'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/node/connection/{node}:
    get:
      tags: [Mesh traffic and proxies]
      operationId: inspectProxyConnection
      summary: Read how a proxy reaches a service
      description: |
        Asks a running proxy which listeners and instances it has for a service, and how its calls
        of the last minute have ended. `tribune why connection` uses this endpoint.

        You can send the request to any agent in the node's datacenter. The token needs read access
        to the node, to the proxy and to the destination. The response is empty unless the token
        may also read all nodes, the calling service and the destination's intentions. It leaves
        out targets whose service or intentions the token may not read.
      parameters:
        - name: node
          in: path
          required: true
          description: The name of the proxy's node.
          schema:
            type: string
        - name: name
          in: query
          description: >-
            The name of the node, if the path has none. Use it for a name that cannot be
            part of a path.
          schema:
            type: string
        - name: service-id
          in: query
          required: true
          description: The ID of the sidecar or ingress gateway.
          schema:
            type: string
        - name: destination
          in: query
          required: true
          description: The service that the proxy calls.
          schema:
            type: string
      responses:
        '200':
          description: What the proxy and its agent know.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/ProxyInspection'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          description: The catalog has no such node or proxy.
          content:
            text/plain:
              schema:
                type: string
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '502':
          description: The node's agent has failed. Start it first.
          content:
            text/plain:
              schema:
                type: string
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          description: The node's agent did not answer within 10 seconds.
          content:
            text/plain:
              schema:
                type: string
    post:
      tags: [Mesh traffic and proxies]
      operationId: probeProxyConnection
      summary: Send a probe from a proxy to a service
      description: |
        Works like `GET`, and also has the proxy send a probe along the path of a real call. The
        probe opens and closes a connection to the destination's application, and sends it no data.

        The token needs write access to the proxy, and read access to the node and the destination.
      parameters:
        - name: node
          in: path
          required: true
          description: The name of the proxy's node.
          schema:
            type: string
        - name: name
          in: query
          description: >-
            The name of the node, if the path has none. Use it for a name that cannot be
            part of a path.
          schema:
            type: string
        - name: service-id
          in: query
          required: true
          description: The ID of the sidecar or ingress gateway.
          schema:
            type: string
        - name: destination
          in: query
          required: true
          description: The service that the proxy calls.
          schema:
            type: string
      responses:
        '200':
          description: What the proxy and its agent know.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/ProxyInspection'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          description: The catalog has no such node or proxy.
          content:
            text/plain:
              schema:
                type: string
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '502':
          description: The node's agent has failed. Start it first.
          content:
            text/plain:
              schema:
                type: string
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          description: The node's agent did not answer within 10 seconds.
          content:
            text/plain:
              schema:
                type: string
components:
  schemas:
    ProxyInspection:
      type: object
      description: What an agent knows about one proxy's calls to one service.
      properties:
        Contact:
          type: string
          enum: [answered, silent, not-connected, unsupported]
          description: Whether the proxy has answered. Envoy and older versions are `unsupported`.
        Failure:
          $ref: '#/components/schemas/ProxyFailure'
          description: What is wrong with the proxy, which need not affect these calls.
        Hidden:
          type: array
          items:
            $ref: '#/components/schemas/ProxyHiddenInstances'
          description: The destination's instances that the proxy's token may not read.
        Upstreams:
          type: array
          items:
            $ref: '#/components/schemas/ProxyUpstreamState'
          description: The proxy's listeners that lead to the service.
    ProxyFailure:
      type: object
      description: A failure, as a proxy or its agent has observed it.
      properties:
        Cause:
          type: object
          description: >-
            The cause. Its field `Code` names it, and is `unknown` if it was not observed.
        Error:
          type: string
          description: The error, for people to read.
    ProxyHiddenInstances:
      type: object
      description: Instances that a proxy's token may not read.
      properties:
        Service:
          type: string
          description: The service of the instances.
        Datacenter:
          type: string
          description: The datacenter of the instances.
        Failure:
          $ref: '#/components/schemas/ProxyFailure'
          description: Why the token cannot read them.
    ProxyUpstreamState:
      type: object
      description: One listener through which a proxy calls the service.
      properties:
        Port:
          type: integer
          minimum: 0
          description: The port of the listener.
        ListenerFailure:
          $ref: '#/components/schemas/ProxyFailure'
          description: Why clients cannot connect to the listener.
        Targets:
          type: array
          items:
            $ref: '#/components/schemas/ProxyTargetState'
          description: The groups of instances to which the listener sends calls.
    ProxyTargetState:
      type: object
      description: A group of instances to which a listener sends calls.
      properties:
        Service:
          type: string
          description: The service of the instances.
        Datacenter:
          type: string
          description: The datacenter of the instances.
        ServerName:
          type: string
          description: The start of the TLS server name, which tells subsets apart.
        InUse:
          type: boolean
          description: False if the target gets calls only after a failover.
        Instances:
          type: integer
          minimum: 0
          description: The number of healthy instances that the proxy knows.
        LookupFailure:
          $ref: '#/components/schemas/ProxyFailure'
          description: Why the agent could not read the instances.
        Calls:
          $ref: '#/components/schemas/ProxyRecentCalls'
          description: How the real calls have ended.
        Probe:
          type: array
          items:
            $ref: '#/components/schemas/ProbeStep'
          description: The steps of the probe, up to the first one that failed.
    ProxyRecentCalls:
      type: object
      description: The real calls to one target.
      properties:
        Minute:
          type: object
          description: The `Attempts` and `Failures` of the last minute.
        LastFailure:
          type: object
          description: The last `Failure` of the last minute, and its age in `AgeMs`.
        FailuresInARow:
          type: integer
          minimum: 0
          description: How many calls have failed since the last one that succeeded.
        Failing:
          type: boolean
          description: True if the failures have lasted long enough to be a problem.
    MeshTraffic:
      type: object
      description: The calls between the services of the mesh.
      required: [DefaultAction, Pairs, Services]
      properties:
        DefaultAction:
          type: string
          enum: [allow, deny]
          description: What happens to a call if no intention applies.
        Pairs:
          type: array
          items:
            $ref: '#/components/schemas/MeshTrafficPair'
          description: One entry for each caller and destination.
        Incomplete:
          type: array
          items:
            type: string
          description: >-
            The services that have more callers than are counted. `*` means that any service
            may be affected.
        Services:
          type: object
          additionalProperties:
            $ref: '#/components/schemas/MeshTrafficService'
          description: The registered services that appear in `Pairs`, by name.
        Via:
          type: array
          items:
            $ref: '#/components/schemas/MeshRoutedCaller'
          description: >-
            The callers whose calls for the service are routed to other services. Only with
            `service`.
        Now:
          type: integer
          minimum: 0
          description: The current time on the leader, in seconds since 1970.
        Since:
          type: integer
          minimum: 0
          description: >-
            The start of the period that the statistics cover, in seconds since 1970.
        Step:
          type: integer
          minimum: 0
          description: The length of the interval of each point, in seconds.
    MeshTrafficPair:
      type: object
      description: >-
        The calls from one service to another. The counts cover the last minute, or the
        time from `Since` if that is shorter.
      required:
        - Source
        - Destination
        - Declared
        - Observed
        - Requests
        - Errors
        - Denied
        - Action
        - Intention
      properties:
        Source:
          type: string
          description: The calling service.
        Destination:
          type: string
          description: The called service.
        Datacenter:
          type: string
          description: The destination's datacenter, if it is another one.
        Declared:
          type: boolean
          description: True if a proxy of the source is configured to call the destination.
        Observed:
          type: boolean
          description: >-
            True if a proxy of the destination has allowed a call from the source.
        Requests:
          type: integer
          minimum: 0
          description: The number of calls, including failed calls but not denied ones.
        Errors:
          type: integer
          minimum: 0
          description: The number of failed calls.
        Denied:
          type: integer
          minimum: 0
          description: The number of calls that intentions denied.
        P50Ms:
          type: number
          description: >-
            The median time until the headers of a response, in milliseconds. It is measured
            at the destination's proxy, to within 13 percent. Omitted for TCP.
        P99Ms:
          type: number
          description: >-
            The 99th percentile of the time until the headers of a response, in milliseconds.
        Action:
          type: string
          enum: [allow, deny, http]
          description: >-
            Whether the calls are allowed. `http` means that the intention decides on each
            request separately.
        Intention:
          type: string
          description: >-
            The name of the intention that applies. Empty if the default applies.
        FailingSince:
          type: string
          format: date-time
          description: >-
            When the calls began to fail. Present only while the pair is failing.
        Cause:
          type: string
          description: >-
            How the calls fail, such as `no healthy instance`. Present only while the pair
            is failing.
        CauseCode:
          type: string
          enum:
            - no-instance
            - at-limit
            - unreachable
            - timeout
            - broken
            - application-down
            - error-responses
          description: The same as `Cause`, for programs.
        Hour:
          $ref: '#/components/schemas/MeshCallTotals'
          description: The calls from `Since` until `Now`. Only with `service`.
        Points:
          type: array
          items:
            $ref: '#/components/schemas/MeshCallPoint'
          description: >-
            The calls from `Since` until `Now`, in intervals of length `Step`. Intervals without
            calls are left out. Only with `service`.
    MeshCallTotals:
      type: object
      description: The calls of the last hour.
      required: [Requests, Errors, Denied]
      properties:
        Requests:
          type: integer
          minimum: 0
          description: The number of calls, including failed calls but not denied ones.
        Errors:
          type: integer
          minimum: 0
          description: The number of failed calls.
        Denied:
          type: integer
          minimum: 0
          description: The number of calls that intentions denied.
        P50Ms:
          type: number
          description: >-
            The median time until the headers of a response, in milliseconds. It is measured
            at the destination's proxy, to within 13 percent. Omitted for TCP.
        P99Ms:
          type: number
          description: >-
            The 99th percentile of the time until the headers of a response, in milliseconds.
    MeshCallPoint:
      type: object
      description: The calls of one interval.
      required: [Time, Requests, Errors, Denied]
      properties:
        Time:
          type: integer
          minimum: 0
          description: The start of the interval, in seconds since 1970.
        Requests:
          type: integer
          minimum: 0
          description: The number of calls, including failed calls but not denied ones.
        Errors:
          type: integer
          minimum: 0
          description: The number of failed calls.
        Denied:
          type: integer
          minimum: 0
          description: The number of calls that intentions denied.
        P50Ms:
          type: number
          description: >-
            The median time until the headers of a response, in milliseconds. It is measured
            at the destination's proxy, to within 13 percent. Omitted for TCP.
        P99Ms:
          type: number
          description: >-
            The 99th percentile of the time until the headers of a response, in milliseconds.
    MeshTrafficService:
      type: object
      description: A service that makes or receives calls.
      required: [Status, Kind, IsCounted]
      properties:
        Status:
          type: string
          enum: [passing, warning, critical]
          description: The health of the service, including its sidecars.
        Kind:
          type: string
          description: The kind of a gateway or proxy. Empty for an ordinary service.
        IsCounted:
          type: boolean
          description: >-
            True if all of the service's proxies report calls, or if one has reported a
            call and still reports. Otherwise the service may have callers that are not
            listed.
        Reporting:
          type: string
          enum: [all, some, none]
          description: >-
            Whether all, some or none of the service's running proxies report calls. A token that
            cannot read all instances gets `some` instead of `all`. With `service`, the token
            needs to read only the instances of that service and of those that it is paired with.
            Omitted if you ask another datacenter, or if none of the service's proxies has an
            agent.
    MeshRoutedCaller:
      type: object
      description: >-
        A caller whose calls are routed to other services, and counted there.
      required: [Source, Targets]
      properties:
        Source:
          type: string
          description: The calling service.
        Targets:
          type: array
          items:
            type: string
          description: The services in this datacenter that receive the calls.
        RemoteTargets:
          type: array
          items:
            $ref: '#/components/schemas/MeshRemoteTarget'
          description: The services in other datacenters that receive the calls.
    MeshRemoteTarget:
      type: object
      description: A service in another datacenter.
      required: [Service, Datacenter]
      properties:
        Service:
          type: string
          description: The name of the service.
        Datacenter:
          type: string
          description: The name of the datacenter.
    ConfigEntryDryRun:
      type: object
      description: What writing a configuration entry would do.
      required: [Refused, Entry, Warnings]
      properties:
        Refused:
          type: string
          description: Why the write would be refused. Empty if it would succeed.
        Entry:
          type: [object, 'null']
          description: >-
            The entry as the servers would store it, with its defaults. It is `null` if
            the write would be refused.
        Warnings:
          type: array
          items:
            type: string
          description: >-
            The warnings that the write would return, for example about settings that have
            no effect.
    XdsClientStatus:
      type: object
      description: >-
        One xDS connection, or a problem that the agent has found with a proxy.
      required:
        - ID
        - Address
        - Program
        - Proxy
        - Updates
        - WaitsFor
        - Warnings
        - Rejections
      properties:
        ID:
          type: string
          description: The ID of the proxy or client.
        Address:
          type: string
          description: >-
            The client's network address. Empty in an entry that only has a `State`.
        Program:
          type: string
          description: The program that the client says it is.
        Proxy:
          type: boolean
          description: True for a proxy, and false for a gRPC client.
        Updates:
          type: integer
          minimum: 0
          description: The number of responses that the agent has sent to the client.
        WaitsFor:
          type: string
          description: >-
            What the agent needs before it can send a complete configuration. Empty if the
            configuration is complete.
        Warnings:
          type: array
          items:
            type: string
          description: >-
            Why calls may fail although the client has its configuration, such as an upstream
            without a healthy instance.
        Rejections:
          type: object
          additionalProperties:
            type: string
          description: >-
            The errors with which the client rejected resources, by resource type.
        State:
          $ref: '#/components/schemas/ProxyFault'
          description: >-
            What is wrong with the proxy. Only from `GET /v1/node/load-balancers/{node}`.
    ProxyFault:
      type: object
      description: What is wrong with a proxy.
      properties:
        Outdated:
          type: string
          description: >-
            The proxy's problem, as text. Usually, its intentions and routes may be out of date.
            The field also reports a proxy that hangs or cannot open a port.
        Revoked:
          type: boolean
          description: >-
            True if the proxy's token has expired, was deleted or has lost its permission.
        Forbidden:
          type: array
          items:
            type: string
          description: >-
            The services that the proxy should call or serve, but for which its token has no
            permission.
    ProxyUpdate:
      type: object
      description: One update for a built-in proxy. It has exactly one of these fields.
      properties:
        Plan:
          type: object
          description: >-
            The proxy's listeners, routes and intentions, in an internal structure. Its version
            depends on the request's query parameter `format`.
        Certificate:
          $ref: '#/components/schemas/ProxyCertificateUpdate'
          description: A new certificate.
        Instances:
          $ref: '#/components/schemas/ProxyInstancesUpdate'
          description: The current instances of an upstream.
        Problem:
          type: string
          description: >-
            Why a part of the configuration is missing or outdated. The proxy keeps what
            it has.
        Unavailable:
          $ref: '#/components/schemas/ProxyInstanceSource'
          description: A group of instances that the agent cannot fetch at the moment.
        Unreadable:
          type: object
          description: >-
            Takes the place of `Unavailable` from version 4 of the format. It has the `source` of
            the instances, and the `failure` that keeps the agent from reading them.
        Question:
          type: object
          description: >-
            Asks how the proxy reaches a service. The proxy replies with the report `Answer`.
        Revoked:
          $ref: '#/components/schemas/ProxyRevocation'
          description: >-
            Says that the proxy's token is no longer valid. The proxy still gets new intentions,
            but no new routes, instances or certificates.
    ProxyCertificateUpdate:
      type: object
      description: The certificate of a service.
      required: [service, chain, key, trust_domain, roots]
      properties:
        service:
          type: string
          description: The name of the service.
        chain:
          type: string
          description: The certificate chain in PEM format.
        key:
          type: string
          description: The private key in PEM format.
        trust_domain:
          type: string
          description: The trust domain of the mesh.
        roots:
          type: string
          description: The trusted root certificates in PEM format.
    ProxyInstancesUpdate:
      type: object
      description: The instances of an upstream.
      required: [source, service, rows, left]
      properties:
        source:
          $ref: '#/components/schemas/ProxyInstanceSource'
          description: The group of instances that this update is for.
        service:
          type: string
          description: The service name in the certificates of the instances.
        rows:
          type: string
          description: >-
            The instances, as the JSON text that `/v1/health/service/` would return.
        left:
          type: array
          items:
            type: string
          description: The nodes that ran an instance and have since left the cluster.
    ProxyInstanceSource:
      type: object
      description: How a group of instances is looked up.
      required: [kind, name, datacenter, filter, only_passing]
      properties:
        kind:
          type: string
          enum: [Address, Mesh, PreparedQuery, Catalog]
          description: >-
            Where the instances come from: a fixed address, the proxies and native instances that
            accept a service's mesh calls, a prepared query, or the service's own instances in the
            catalog.
        name:
          type: string
          description: The service, the prepared query, or `host:port`.
        datacenter:
          type: string
          description: The datacenter of the instances.
        filter:
          type: string
          description: An expression that selects the instances.
        only_passing:
          type: boolean
          description: True if instances with a warning are left out.
    ProxyRevocation:
      type: object
      description: Says that a proxy's token is no longer valid.
      required: [trust_domain]
      properties:
        trust_domain:
          type: string
          description: The trust domain of the mesh.
    ProxyReport:
      type: object
      description: >-
        One report from a built-in proxy. It has exactly one of these fields.
      properties:
        Listening:
          type: string
          description: >-
            The ID of a proxy that has opened a port. The agent runs the proxy's checks
            at once.
        Applied:
          type: integer
          minimum: 0
          description: The version of the configuration that the proxy has applied.
        AppliedInPart:
          type: array
          prefixItems:
            - type: integer
              minimum: 0
            - type: string
          minItems: 2
          maxItems: 2
          description: >-
            Sent instead of `Applied` if a part of the proxy's configuration does not work. The
            two elements are the configuration's version number and the reason.
        Alive:
          type: integer
          minimum: 0
          description: >-
            A heartbeat, with the version of the current configuration. After the first
            heartbeat, the agent expects one every three seconds.
        Outcomes:
          type: object
          description: >-
            The proxy's own fault, and how its latest calls have ended, in an internal structure.
            The version of its configuration identifies the proxy, so it needs no valid token.
        Answer:
          type: object
          description: The reply to the update `Question`, in an internal structure.
        Traffic:
          $ref: '#/components/schemas/ProxyTrafficReport'
          description: The calls since the last report.
        Calls:
          type: array
          prefixItems:
            - type: string
            - type: array
              items:
                type: array
                prefixItems:
                  - type: string
                  - $ref: '#/components/schemas/ProxyCallCounts'
                minItems: 2
                maxItems: 2
          minItems: 2
          maxItems: 2
          description: >-
            Call counts in the form `[service, [[caller, counts], ...]]`. A proxy sends this
            instead of `Traffic` if it has no latencies, errors or outgoing calls to report, or if
            the agent rejects `Traffic`.
      minProperties: 1
      maxProperties: 1
      additionalProperties: false
    ProxyTrafficReport:
      type: object
      description: What a proxy has counted for one service since its last report.
      required: [service, received, sent]
      properties:
        service:
          type: string
          description: The name of the service.
        received:
          type: array
          items:
            $ref: '#/components/schemas/ProxyReceivedCalls'
          description: The calls that the service received, for each caller.
        sent:
          type: array
          items:
            $ref: '#/components/schemas/ProxySentCalls'
          description: The calls that the service made, for each destination.
    ProxyCallCounts:
      type: object
      description: The calls from one service to another.
      required: [requests, errors, denied, was_allowed]
      properties:
        requests:
          type: integer
          minimum: 0
          description: The number of calls.
        errors:
          type: integer
          minimum: 0
          description: The number of failed calls.
        denied:
          type: integer
          minimum: 0
          description: The number of denied calls.
        was_allowed:
          type: boolean
          description: True if the proxy has ever allowed a call between the two services.
    ProxyReceivedCalls:
      type: object
      description: The calls from one caller, as the destination's proxy saw them.
      required: [source, calls, late_errors, latencies]
      properties:
        source:
          type: string
          description: The calling service.
        calls:
          $ref: '#/components/schemas/ProxyCallCounts'
          description: The counts.
        late_errors:
          type: integer
          minimum: 0
          description: >-
            The number of errors in `calls` that came too late for the caller, which had already
            given up or saw the response break off. The caller's proxy counts the same calls as
            `unanswered`.
        latencies:
          type: array
          items:
            type: array
            prefixItems:
              - type: integer
                minimum: 0
              - type: integer
                minimum: 0
            minItems: 2
            maxItems: 2
          description: >-
            A histogram of the response times, as pairs of a bucket number and a count. Buckets 0
            to 7 are 1 µs wide, and the width then doubles every four buckets, up to bucket 123.
            Empty for TCP.
        cause:
          type: [string, 'null']
          description: >-
            The cause of the last failure, or `null`. It is one of `NoInstance`, `AtLimit`,
            `Unreachable`, `Timeout`, `Broken`, `ApplicationDown` and `ErrorResponses`.
    ProxySentCalls:
      type: object
      description: The calls to one destination, as the caller's proxy saw them.
      required:
        - destination
        - datacenter
        - calls
        - error_responses
        - unreached
        - unanswered
      properties:
        destination:
          type: string
          description: The called service.
        datacenter:
          type: string
          description: The datacenter of the destination.
        calls:
          type: integer
          minimum: 0
          description: The number of calls, including failed ones.
        error_responses:
          type: integer
          minimum: 0
          description: The number of calls that got an error response.
        unreached:
          type: integer
          minimum: 0
          description: The number of calls that never reached the destination's proxy.
        unanswered:
          type: integer
          minimum: 0
          description: The number of calls that were sent, but got no complete response.
        cause:
          type: [string, 'null']
          description: >-
            The cause of the last failure, or `null`. It is one of `NoInstance`, `AtLimit`,
            `Unreachable`, `Timeout`, `Broken`, `ApplicationDown` and `ErrorResponses`.
