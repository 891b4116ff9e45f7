# Operations on the agent of any node.
paths:
  /v1/node/maintenance/{node}:
    put:
      tags: [Other nodes]
      operationId: setAnyNodeMaintenance
      summary: Start or end maintenance on any node
      description: |
        Puts a node, or one instance on it, into maintenance, or takes it out again. Maintenance
        adds a critical check, so DNS and `passing` queries leave the instances out.

        You can send the request to any agent in the node's datacenter. It reaches the node's
        agent through the leader, usually within a second, even if that agent's HTTP port is not
        exposed. The token also needs read access to the node, and to the instance if you name
        one. Both agents apply `block_endpoints` as for the equivalent `/v1/agent/` endpoint.

        If the node has no agent, only the catalog changes. If you call another agent than the
        node's own, the request is forwarded, and the node's agent rejects it if it has
        `allow_write_http_from` set. The agent that you call writes the audit log entry. An
        unknown query parameter is rejected with status 400.
      parameters:
        - name: node
          in: path
          required: true
          description: The name of the node.
          schema:
            type: string
        - name: name
          in: query
          description: >-
            The name of the node, if the path has none. Use it for a name that cannot be
            part of a path.
          schema:
            type: string
        - name: enable
          in: query
          required: true
          description: '`true` starts maintenance, and `false` ends it.'
          schema:
            type: boolean
        - name: service-id
          in: query
          description: >-
            The ID of an instance. Without it, the request applies to the whole node.
          schema:
            type: string
        - name: reason
          in: query
          description: The reason, which appears in the notes of the check.
          schema:
            type: string
      responses:
        '200':
          description: Maintenance has started or ended.
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          description: >-
            The catalog has no such node or instance, or the token may not read the instance.
          content:
            text/plain:
              schema:
                type: string
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '501':
          description: >-
            The node runs Consul's agent, which takes no requests from other nodes.
          content:
            text/plain:
              schema:
                type: string
        '502':
          description: The node's agent has failed. Start it first.
          content:
            text/plain:
              schema:
                type: string
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          description: >-
            The node's agent did not answer within 10 seconds. It may still have carried
            out the request.
          content:
            text/plain:
              schema:
                type: string
        '507':
          $ref: '#/components/responses/DiskFull'
  /v1/node/drain/{node}:
    put:
      tags: [Other nodes]
      operationId: drainInstance
      summary: Drain an instance on any node
      description: |
        Drains an instance, or ends the drain. Tribune's load balancers and the mesh use a drained
        instance only while no other instance can take the requests.

        A drain adds a check with a warning, so `passing` queries leave the instance out, but DNS
        keeps it. Registering the instance with `replace-existing-checks` removes that check and
        ends the drain.

        You can send the request to any agent in the node's datacenter. It reaches the node's
        agent through the leader, usually within a second, even if that agent's HTTP port is not
        exposed. The token also needs read access to the node, and to the instance if you name
        one. Both agents apply `block_endpoints` as for the equivalent `/v1/agent/` endpoint.

        If the node has no agent, only the catalog changes. If you call another agent than the
        node's own, the request is forwarded, and the node's agent rejects it if it has
        `allow_write_http_from` set. The agent that you call writes the audit log entry. An
        unknown query parameter is rejected with status 400.
      parameters:
        - name: node
          in: path
          required: true
          description: The name of the node.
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
          description: The ID of the instance.
          schema:
            type: string
        - name: enable
          in: query
          required: true
          description: '`true` starts the drain, and `false` ends it.'
          schema:
            type: boolean
      responses:
        '200':
          description: The drain has started or ended.
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          description: >-
            The catalog has no such node or instance, or the token may not read the instance.
          content:
            text/plain:
              schema:
                type: string
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '501':
          description: >-
            The node runs Consul's agent, which takes no requests from other nodes.
          content:
            text/plain:
              schema:
                type: string
        '502':
          description: The node's agent has failed. Start it first.
          content:
            text/plain:
              schema:
                type: string
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          description: >-
            The node's agent did not answer within 10 seconds. It may still have carried
            out the request.
          content:
            text/plain:
              schema:
                type: string
        '507':
          $ref: '#/components/responses/DiskFull'
  /v1/node/deregister/{node}:
    put:
      tags: [Other nodes]
      operationId: deregisterNodeInstance
      summary: Deregister an instance on any node
      description: |
        Removes an instance from its agent and from the catalog. If the node's agent has failed,
        the instance is removed only from the catalog, and returns when the agent does.

        You can send the request to any agent in the node's datacenter. It reaches the node's
        agent through the leader, usually within a second, even if that agent's HTTP port is not
        exposed. The token also needs read access to the node, and to the instance if you name
        one. Both agents apply `block_endpoints` as for the equivalent `/v1/agent/` endpoint.

        If the node has no agent, only the catalog changes. If you call another agent than the
        node's own, the request is forwarded, and the node's agent rejects it if it has
        `allow_write_http_from` set. The agent that you call writes the audit log entry. An
        unknown query parameter is rejected with status 400.
      parameters:
        - name: node
          in: path
          required: true
          description: The name of the node.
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
          description: The ID of the instance.
          schema:
            type: string
      responses:
        '200':
          description: The instance was removed.
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          description: >-
            The catalog has no such node or instance, or the token may not read the instance.
          content:
            text/plain:
              schema:
                type: string
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '501':
          description: >-
            The node runs Consul's agent, which takes no requests from other nodes.
          content:
            text/plain:
              schema:
                type: string
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          description: >-
            The node's agent did not answer within 10 seconds. It may still have carried
            out the request.
          content:
            text/plain:
              schema:
                type: string
        '507':
          $ref: '#/components/responses/DiskFull'
  /v1/node/runs/{node}:
    get:
      tags: [Other nodes]
      operationId: readNodeCheckRuns
      summary: Read when a node's checks have run
      description: |
        Returns the last and the next run of each check, which only the node's own agent knows.

        You can send the request to any agent in the node's datacenter. It reaches the node's
        agent through the leader, usually within a second, even if that agent's HTTP port is not
        exposed. The token also needs read access to the node, and to the instance if you name
        one. Both agents apply `block_endpoints` as for the equivalent `/v1/agent/` endpoint.
      parameters:
        - name: node
          in: path
          required: true
          description: The name of the node.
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
          description: >-
            The ID of an instance whose checks to include. Without it, the response has
            only the node's own checks.
          schema:
            type: string
      responses:
        '200':
          description: The runs, by check ID.
          content:
            application/json:
              schema:
                type: object
                additionalProperties:
                  $ref: '#/components/schemas/CheckRunDetails'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          description: The catalog has no such node or instance, or the node has no agent.
          content:
            text/plain:
              schema:
                type: string
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '501':
          description: >-
            The node runs Consul's agent, which takes no requests from other nodes.
          content:
            text/plain:
              schema:
                type: string
        '502':
          description: The node's agent has failed. Start it first.
          content:
            text/plain:
              schema:
                type: string
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          description: >-
            The node's agent did not answer within 10 seconds. It may still have carried
            out the request.
          content:
            text/plain:
              schema:
                type: string
  /v1/node/load-balancers/{node}:
    get:
      tags: [Other nodes]
      operationId: readNodeLoadBalancers
      summary: Read the load balancers of any node
      description: |
        Returns the state of the node's load balancers, as `GET /v1/agent/load-balancers` does on
        that node.

        With `service-id`, it returns the xDS connections of that proxy instead. If the agent
        knows of a problem with the proxy, an additional entry describes it in `State`.

        You can send the request to any agent in the node's datacenter. It reaches the node's
        agent through the leader, usually within a second, even if that agent's HTTP port is not
        exposed. The token also needs read access to the node, and to the instance if you name
        one. Both agents apply `block_endpoints` as for the equivalent `/v1/agent/` endpoint.
      parameters:
        - name: node
          in: path
          required: true
          description: The name of the node.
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
          description: The ID of a proxy on the node.
          schema:
            type: string
      responses:
        '200':
          description: >-
            The services of the load balancers, or, if `service-id` names a proxy, the status of
            its xDS connections to the agent.
          content:
            application/json:
              schema:
                anyOf:
                  - type: array
                    items:
                      $ref: '#/components/schemas/LoadBalancedService'
                  - type: array
                    items:
                      $ref: '#/components/schemas/XdsClientStatus'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '404':
          description: The catalog has no such node or instance, or the node has no agent.
          content:
            text/plain:
              schema:
                type: string
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '501':
          description: >-
            The node runs Consul's agent, which takes no requests from other nodes.
          content:
            text/plain:
              schema:
                type: string
        '502':
          description: The node's agent has failed. Start it first.
          content:
            text/plain:
              schema:
                type: string
        '503':
          $ref: '#/components/responses/Unavailable'
        '504':
          description: >-
            The node's agent did not answer within 10 seconds. It may still have carried
            out the request.
          content:
            text/plain:
              schema:
                type: string
components:
  schemas: {}
