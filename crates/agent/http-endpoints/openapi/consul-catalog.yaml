# Consul's endpoints for the catalog, health, prepared queries and coordinates.
paths:
  /v1/catalog/register:
    put:
      tags: [Catalog]
      operationId: registerInCatalog
      summary: Register in the catalog
      description: >-
        Writes a node, and optionally a service instance and checks, directly to the catalog. Use
        this for external services whose node has no agent. Nobody runs these checks. On a node that
        has an agent, register with the agent instead, because it removes entries that it does not
        know.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [Node]
              properties:
                Node: {type: string, description: The name of the node.}
                Address:
                  type: string
                  description: The address of the node. Required unless `SkipNodeUpdate` is set.
                ID: {type: string, description: The UUID of the node.}
                Datacenter:
                  type: string
                  description: The datacenter to write to. The default is the agent's own.
                TaggedAddresses:
                  type: object
                  additionalProperties: {type: string}
                  description: Further addresses of the node.
                NodeMeta:
                  type: object
                  additionalProperties: {type: string}
                  description: The metadata of the node.
                Service:
                  $ref: '#/components/schemas/NodeService'
                  description: An instance to register on the node.
                Check: {$ref: '#/components/schemas/HealthCheck', description: A check to register.}
                Checks:
                  type: array
                  items: {$ref: '#/components/schemas/HealthCheck'}
                  description: Several checks to register.
                SkipNodeUpdate: {type: boolean, description: Leaves an existing node as it is.}
            example: {Node: db1, Address: 127.0.0.9, Service: {Service: postgres, Port: 5432}}
      responses:
        '200':
          description: Always `true`.
          content:
            application/json: {schema: {type: boolean}}
  /v1/catalog/deregister:
    put:
      tags: [Catalog]
      operationId: deregisterFromCatalog
      summary: Remove from the catalog
      description: >-
        Removes a service instance or a check. If the body names neither, removes the node with all
        its instances and checks. A running agent registers its own entries again.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [Node]
              properties:
                Node: {type: string, description: The name of the node.}
                ServiceID: {type: string, description: 'The instance to remove, with its checks.'}
                CheckID: {type: string, description: The check to remove.}
                Datacenter:
                  type: string
                  description: The datacenter to write to. The default is the agent's own.
            example: {Node: db1, ServiceID: postgres}
      responses:
        '200':
          description: Always `true`.
          content:
            application/json: {schema: {type: boolean}}
  /v1/catalog/datacenters:
    get:
      tags: [Catalog]
      operationId: listDatacenterNames
      summary: List datacenters
      description: Returns the names of the known datacenters.
      responses:
        '200':
          description: The names.
          content:
            application/json: {schema: {type: array, items: {type: string}}}
  /v1/catalog/nodes:
    get:
      tags: [Catalog]
      operationId: listCatalogNodes
      summary: List nodes
      description: >-
        Returns the nodes in the catalog. With `dc=*`, Tribune merges the results of all
        datacenters.
      parameters:
        - name: node-meta
          in: query
          description: Only nodes with this metadata, as `KEY:VALUE`. Can be repeated.
          schema: {type: array, items: {type: string}}
        - name: near
          in: query
          description: Sorts by round-trip time from this node. `_agent` means the agent's node.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The nodes.
          content:
            application/json: {schema: {type: array, items: {$ref: '#/components/schemas/Node'}}}
  /v1/catalog/services:
    get:
      tags: [Catalog]
      operationId: listCatalogServices
      summary: List services
      description: >-
        Returns the name of each service, with the tags of all its instances. With `dc=*`, Tribune
        merges the results of all datacenters.
      parameters:
        - name: node-meta
          in: query
          description: Only nodes with this metadata, as `KEY:VALUE`. Can be repeated.
          schema: {type: array, items: {type: string}}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/cached'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The tags by service name.
          content:
            application/json:
              schema: {type: object, additionalProperties: {type: array, items: {type: string}}}
  /v1/catalog/service/{service}:
    get:
      tags: [Catalog]
      operationId: listCatalogInstances
      summary: List a service's instances
      description: >-
        Returns all instances of a service, whether they are healthy or not. To find instances to
        call, use `/v1/health/service/{service}`. With `dc=*`, Tribune merges the results of all
        datacenters.
      parameters:
        - name: service
          in: path
          required: true
          description: The name of the service.
          schema: {type: string}
        - name: tag
          in: query
          description: Only instances with this tag. Can be repeated.
          schema: {type: array, items: {type: string}}
        - name: node-meta
          in: query
          description: Only nodes with this metadata, as `KEY:VALUE`. Can be repeated.
          schema: {type: array, items: {type: string}}
        - name: near
          in: query
          description: Sorts by round-trip time from this node. `_agent` means the agent's node.
          schema: {type: string}
        - name: merge-central-config
          in: query
          description: Merges `proxy-defaults` and `service-defaults` into the settings of proxies.
          schema: {type: boolean}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/cached'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The instances.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/CatalogService'}}
  /v1/catalog/connect/{service}:
    get:
      tags: [Catalog]
      operationId: listCatalogMeshInstances
      summary: List a service's mesh endpoints
      description: >-
        Returns the proxies of a service, and those of its instances that accept mesh connections
        themselves. With `dc=*`, Tribune merges the results of all datacenters.
      parameters:
        - name: service
          in: path
          required: true
          description: The name of the service.
          schema: {type: string}
        - name: tag
          in: query
          description: Only instances with this tag. Can be repeated.
          schema: {type: array, items: {type: string}}
        - name: node-meta
          in: query
          description: Only nodes with this metadata, as `KEY:VALUE`. Can be repeated.
          schema: {type: array, items: {type: string}}
        - name: near
          in: query
          description: Sorts by round-trip time from this node. `_agent` means the agent's node.
          schema: {type: string}
        - name: merge-central-config
          in: query
          description: Merges `proxy-defaults` and `service-defaults` into the settings of proxies.
          schema: {type: boolean}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/cached'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The instances.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/CatalogService'}}
  /v1/catalog/node/{node}:
    get:
      tags: [Catalog]
      operationId: readCatalogNode
      summary: Read a node and its services
      description: Returns a node, and its service instances by id.
      parameters:
        - name: node
          in: path
          required: true
          description: The name of the node.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The node, or `null` if it does not exist.
          content:
            application/json:
              schema:
                type: [object, 'null']
                required: [Node, Services]
                properties:
                  Node: {$ref: '#/components/schemas/Node', description: The node.}
                  Services:
                    type: [object, 'null']
                    additionalProperties: {$ref: '#/components/schemas/NodeService'}
                    description: The instances by id.
  /v1/catalog/node-services/{node}:
    get:
      tags: [Catalog]
      operationId: listCatalogNodeServices
      summary: List a node's services
      description: Returns a node, and its service instances as an array.
      parameters:
        - name: node
          in: path
          required: true
          description: The name of the node.
          schema: {type: string}
        - name: merge-central-config
          in: query
          description: Merges `proxy-defaults` and `service-defaults` into the settings of proxies.
          schema: {type: boolean}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The node and its instances.
          content:
            application/json:
              schema:
                type: object
                required: [Node, Services]
                properties:
                  Node:
                    anyOf: [{$ref: '#/components/schemas/Node'}, {type: 'null'}]
                    description: The node, or `null` if it does not exist.
                  Services:
                    type: [array, 'null']
                    items: {$ref: '#/components/schemas/NodeService'}
                    description: The instances.
  /v1/catalog/gateway-services/{gateway}:
    get:
      tags: [Catalog]
      operationId: listGatewayServices
      summary: List a gateway's services
      description: Returns the services that are configured for an ingress or terminating gateway.
      parameters:
        - name: gateway
          in: path
          required: true
          description: The name of the gateway.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: One element for each service.
          content:
            application/json:
              schema:
                type: [array, 'null']
                items:
                  type: object
                  required: [Gateway, Service, GatewayKind]
                  properties:
                    Gateway: {type: object, description: 'The gateway, as an object with `Name`.'}
                    Service: {type: object, description: 'The service, as an object with `Name`.'}
                    GatewayKind:
                      type: string
                      description: '`ingress-gateway` or `terminating-gateway`.'
                    Port: {type: integer, description: The port of an ingress gateway's listener.}
                    Protocol: {type: string, description: The protocol of that listener.}
                    Hosts:
                      type: array
                      items: {type: string}
                      description: The host names that lead to the service.
  /v1/health/service/{service}:
    get:
      tags: [Health]
      operationId: listServiceHealth
      summary: Find instances of a service
      description: >-
        Returns the instances of a service with their nodes and checks. This is the usual endpoint
        for service discovery: add `passing` to get only healthy instances. With `dc=*`, Tribune
        merges the results of all datacenters.
      parameters:
        - name: service
          in: path
          required: true
          description: The name of the service.
          schema: {type: string}
        - name: passing
          in: query
          description: Only instances whose checks all pass.
          schema: {type: boolean}
        - name: tag
          in: query
          description: Only instances with this tag. Can be repeated.
          schema: {type: array, items: {type: string}}
        - name: node-meta
          in: query
          description: Only nodes with this metadata, as `KEY:VALUE`. Can be repeated.
          schema: {type: array, items: {type: string}}
        - name: near
          in: query
          description: Sorts by round-trip time from this node. `_agent` means the agent's node.
          schema: {type: string}
        - name: merge-central-config
          in: query
          description: Merges `proxy-defaults` and `service-defaults` into the settings of proxies.
          schema: {type: boolean}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/cached'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The instances.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/ServiceHealth'}}
  /v1/health/connect/{service}:
    get:
      tags: [Health]
      operationId: listMeshHealth
      summary: Find mesh endpoints of a service
      description: >-
        Returns the proxies of a service, and those of its instances that accept mesh connections
        themselves, with their checks. With `dc=*`, Tribune merges the results of all datacenters.
      parameters:
        - name: service
          in: path
          required: true
          description: The name of the service.
          schema: {type: string}
        - name: passing
          in: query
          description: Only instances whose checks all pass.
          schema: {type: boolean}
        - name: tag
          in: query
          description: Only instances with this tag. Can be repeated.
          schema: {type: array, items: {type: string}}
        - name: node-meta
          in: query
          description: Only nodes with this metadata, as `KEY:VALUE`. Can be repeated.
          schema: {type: array, items: {type: string}}
        - name: near
          in: query
          description: Sorts by round-trip time from this node. `_agent` means the agent's node.
          schema: {type: string}
        - name: merge-central-config
          in: query
          description: Merges `proxy-defaults` and `service-defaults` into the settings of proxies.
          schema: {type: boolean}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/cached'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The instances.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/ServiceHealth'}}
  /v1/health/ingress/{service}:
    get:
      tags: [Health]
      operationId: listIngressHealth
      summary: Find ingress gateways of a service
      description: >-
        Returns the instances of the ingress gateways that lead to a service, with their checks.
      parameters:
        - name: service
          in: path
          required: true
          description: The name of the service.
          schema: {type: string}
        - name: passing
          in: query
          description: Only instances whose checks all pass.
          schema: {type: boolean}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The instances.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/ServiceHealth'}}
  /v1/health/node/{node}:
    get:
      tags: [Health]
      operationId: listNodeChecks
      summary: List a node's checks
      description: >-
        Returns the checks of a node and of the service instances on it. With `dc=*`, Tribune merges
        the results of all datacenters.
      parameters:
        - name: node
          in: path
          required: true
          description: The name of the node.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The checks.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/HealthCheck'}}
  /v1/health/checks/{service}:
    get:
      tags: [Health]
      operationId: listServiceChecks
      summary: List a service's checks
      description: >-
        Returns the checks of all instances of a service, without the checks of their nodes. With
        `dc=*`, Tribune merges the results of all datacenters.
      parameters:
        - name: service
          in: path
          required: true
          description: The name of the service.
          schema: {type: string}
        - name: node-meta
          in: query
          description: Only nodes with this metadata, as `KEY:VALUE`. Can be repeated.
          schema: {type: array, items: {type: string}}
        - name: near
          in: query
          description: Sorts by round-trip time from this node. `_agent` means the agent's node.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The checks.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/HealthCheck'}}
  /v1/health/state/{state}:
    get:
      tags: [Health]
      operationId: listChecksByState
      summary: List checks by status
      description: >-
        Returns all checks that have a given status. With `dc=*`, Tribune merges the results of all
        datacenters.
      parameters:
        - name: state
          in: path
          required: true
          description: The status.
          schema: {type: string, enum: [any, passing, warning, critical]}
        - name: node-meta
          in: query
          description: Only nodes with this metadata, as `KEY:VALUE`. Can be repeated.
          schema: {type: array, items: {type: string}}
        - name: near
          in: query
          description: Sorts by round-trip time from this node. `_agent` means the agent's node.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The checks.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/HealthCheck'}}
  /v1/query:
    get:
      tags: [Prepared queries]
      operationId: listQueries
      summary: List prepared queries
      description: Returns the prepared queries of the datacenter.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The queries.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/PreparedQuery'}}
    post:
      tags: [Prepared queries]
      operationId: createQuery
      summary: Create a prepared query
      description: >-
        Stores a query. You can then run it through this API, or look it up in DNS as
        `NAME.query.consul`.
      parameters:
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/PreparedQuery'}
            example: {Name: billing-nearby, Service: {Service: billing, Failover: {NearestN: 2}}}
      responses:
        '200':
          description: The query was created.
          content:
            application/json:
              schema:
                type: object
                required: [ID]
                properties:
                  ID: {type: string, description: The id of the new query.}
  /v1/query/{id}:
    get:
      tags: [Prepared queries]
      operationId: readQuery
      summary: Read a prepared query
      description: Returns the definition of a query.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the query.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: An array with the query.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/PreparedQuery'}}
        '404': {$ref: '#/components/responses/NotFound'}
    put:
      tags: [Prepared queries]
      operationId: updateQuery
      summary: Update a prepared query
      description: Replaces the definition of a query.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the query.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/PreparedQuery'}
            example: {Name: billing-healthy, Service: {Service: billing, OnlyPassing: true}}
      responses:
        '200': {description: The request succeeded. The body is empty.}
    delete:
      tags: [Prepared queries]
      operationId: deleteQuery
      summary: Delete a prepared query
      description: Deletes a query.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the query.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200': {description: The request succeeded. The body is empty.}
  /v1/query/{id}/execute:
    get:
      tags: [Prepared queries]
      operationId: executeQuery
      summary: Run a prepared query
      description: >-
        Returns the healthy instances that a query selects. If there are none, the query's failover
        targets are tried.
      x-permission: >-
        none, but results are filtered by `service:read` and `node:read`, using the query's token if
        it has one
      parameters:
        - name: id
          in: path
          required: true
          description: The id or the name of the query, or a name that a template matches.
          schema: {type: string}
        - name: near
          in: query
          description: Sorts by round-trip time from this node. `_agent` means the agent's node.
          schema: {type: string}
        - name: limit
          in: query
          description: The largest number of instances to return.
          schema: {type: integer}
        - name: connect
          in: query
          description: Returns the mesh endpoints of the service.
          schema: {type: boolean}
        - name: watch
          in: query
          description: Enables `index` and `wait`. The index is a hash of the result. Tribune only.
          schema: {type: boolean}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The result.
          content:
            application/json:
              schema:
                type: object
                required: [Service, Nodes, Datacenter, Failovers]
                properties:
                  Service: {type: string, description: The name of the service.}
                  Nodes:
                    type: array
                    items: {$ref: '#/components/schemas/ServiceHealth'}
                    description: The instances.
                  Datacenter: {type: string, description: The datacenter of the instances.}
                  Failovers:
                    type: integer
                    minimum: 0
                    description: How many other datacenters were asked.
                  DNS: {type: object, description: The query's settings for DNS answers.}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/query/{id}/explain:
    get:
      tags: [Prepared queries]
      operationId: explainQuery
      summary: Explain a prepared query
      description: Returns the query that a name resolves to, with a template's variables filled in.
      parameters:
        - name: id
          in: path
          required: true
          description: The id or the name of the query, or a name that a template matches.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The query.
          content:
            application/json:
              schema:
                type: object
                required: [Query]
                properties:
                  Query:
                    $ref: '#/components/schemas/PreparedQuery'
                    description: The query that would run.
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/coordinate/datacenters:
    get:
      tags: [Coordinates]
      operationId: listServerCoordinates
      summary: List the coordinates of servers
      description: Returns the coordinates of the servers in each datacenter.
      responses:
        '200':
          description: One element for each datacenter.
          content:
            application/json:
              schema:
                type: array
                items:
                  type: object
                  required: [Datacenter, Coordinates]
                  properties:
                    Datacenter: {type: string, description: The name of the datacenter.}
                    AreaID:
                      type: string
                      description: The gossip pool that the coordinates belong to.
                    Coordinates:
                      type: array
                      items: {$ref: '#/components/schemas/NodeCoordinate'}
                      description: The coordinates of its servers.
  /v1/coordinate/nodes:
    get:
      tags: [Coordinates]
      operationId: listNodeCoordinates
      summary: List the coordinates of nodes
      description: Returns the coordinates of all nodes in the datacenter.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The coordinates.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/NodeCoordinate'}}
  /v1/coordinate/node/{node}:
    get:
      tags: [Coordinates]
      operationId: readNodeCoordinate
      summary: Read a node's coordinate
      description: Returns the coordinate of one node.
      parameters:
        - name: node
          in: path
          required: true
          description: The name of the node.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: An array with the coordinate.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/NodeCoordinate'}}
        '404': {description: The node has no coordinate.}
  /v1/coordinate/update:
    put:
      tags: [Coordinates]
      operationId: updateCoordinate
      summary: Set a node's coordinate
      description: >-
        Stores the coordinate of a node. Agents do this for themselves, so you need it only for
        nodes without an agent. As in Consul, a request without `Coord` makes the agent close the
        connection.
      parameters:
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [Node, Coord]
              properties:
                Node: {type: string, description: The name of the node.}
                Coord: {$ref: '#/components/schemas/Coordinate', description: The coordinate.}
            example: {Node: db1, Coord: {Vec: [0, 0, 0, 0, 0, 0, 0, 0], Error: 1.5, Height: 0.001}}
      responses:
        '200': {description: The request succeeded. The body is empty.}
components:
  schemas:
    Node:
      description: A node in the catalog.
      type: object
      required: [Node]
      properties:
        ID: {type: string, description: The UUID of the node. It may be empty.}
        Node: {type: string, description: The name of the node.}
        Address: {type: string, description: The IP address or host name of the node.}
        Datacenter: {type: string, description: The datacenter of the node.}
        TaggedAddresses:
          type: [object, 'null']
          additionalProperties: {type: string}
          description: Further addresses, under names such as `lan` and `wan`.
        Meta:
          type: [object, 'null']
          additionalProperties: {type: string}
          description: The metadata of the node.
        Locality: {$ref: '#/components/schemas/Locality', description: Where the node runs.}
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    Locality:
      description: Where a node or a service instance runs.
      type: object
      properties:
        Region: {type: string, description: The region.}
        Zone: {type: string, description: The zone within the region.}
    ServiceWeights:
      description: The weight of an instance in DNS SRV records and in load balancing.
      type: object
      properties:
        Passing: {type: integer, description: The weight while all checks pass.}
        Warning: {type: integer, description: The weight while a check has a warning.}
    ServiceAddress:
      description: An additional address of a service instance.
      type: object
      properties:
        Address: {type: string, description: The IP address or host name.}
        Port: {type: integer, description: The port.}
    ServicePort:
      description: A named port of a service instance.
      type: object
      properties:
        Name: {type: string, description: The name of the port.}
        Port: {type: integer, description: The number of the port.}
        Default: {type: boolean, description: Whether clients that name no port get this one.}
    ServiceProxy:
      description: The settings of a proxy in the service mesh.
      type: object
      properties:
        DestinationServiceName: {type: string, description: The service that the proxy represents.}
        DestinationServiceID: {type: string, description: The instance that the proxy represents.}
        LocalServiceAddress:
          type: string
          description: The address at which the proxy reaches that instance.
        LocalServicePort:
          type: integer
          description: The port at which the proxy reaches that instance.
        Config: {type: [object, 'null'], description: Settings that are passed to the proxy.}
        Upstreams:
          type: [array, 'null']
          items: {$ref: '#/components/schemas/ProxyUpstream'}
          description: The services that the instance calls through the proxy.
    ProxyUpstream:
      description: A service that an application calls through its proxy.
      type: object
      properties:
        DestinationName: {type: string, description: The name of the service or the prepared query.}
        DestinationType: {type: string, description: '`service` (the default) or `prepared_query`.'}
        Datacenter: {type: string, description: The datacenter of the service.}
        LocalBindAddress:
          type: string
          description: The address on which the proxy listens for these calls.
        LocalBindPort:
          type: integer
          description: The port on which the proxy listens for these calls.
    NodeService:
      description: A service instance on a node.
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
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    CatalogService:
      description: A service instance and its node, as one flat object.
      type: object
      required: [ID, Node, Address, Datacenter, ServiceID, ServiceName, ServiceAddress, ServicePort]
      properties:
        ID: {type: string, description: The UUID of the node.}
        Node: {type: string, description: The name of the node.}
        Address: {type: string, description: The address of the node.}
        Datacenter: {type: string, description: The datacenter of the node.}
        TaggedAddresses:
          type: [object, 'null']
          additionalProperties: {type: string}
          description: Further addresses of the node.
        NodeMeta:
          type: [object, 'null']
          additionalProperties: {type: string}
          description: The metadata of the node.
        ServiceKind:
          type: string
          description: Empty for an application, or a kind such as `connect-proxy`.
        ServiceID: {type: string, description: The id of the instance.}
        ServiceName: {type: string, description: The name of the service.}
        ServiceTags:
          type: [array, 'null']
          items: {type: string}
          description: The tags of the instance.
        ServiceAddress:
          type: string
          description: The address of the instance. If it is empty, use `Address`.
        ServicePort: {type: integer, description: The port of the instance.}
        ServiceMeta:
          type: [object, 'null']
          additionalProperties: {type: string}
          description: The metadata of the instance.
        ServiceWeights:
          $ref: '#/components/schemas/ServiceWeights'
          description: The weights of the instance.
        ServiceProxy:
          $ref: '#/components/schemas/ServiceProxy'
          description: The settings of the instance, if it is a proxy.
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    HealthCheck:
      description: A health check and its latest result.
      type: object
      properties:
        Node: {type: string, description: The node of the check.}
        CheckID: {type: string, description: 'The id of the check, which is unique on its node.'}
        Name: {type: string, description: The name of the check.}
        Status: {type: string, description: '`passing`, `warning` or `critical`.'}
        Notes: {type: string, description: A note for people to read.}
        Output: {type: string, description: The output of the latest run.}
        ServiceID:
          type: string
          description: The instance that is checked. Empty for a check of the node.
        ServiceName: {type: string, description: The service of that instance.}
        ServiceTags:
          type: [array, 'null']
          items: {type: string}
          description: The tags of that instance.
        Type: {type: string, description: 'The type of the check, such as `http`, `tcp` or `ttl`.'}
        Definition:
          type: object
          description: What to check, for a check that was registered directly in the catalog.
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    ServiceHealth:
      description: A service instance with its node and their checks.
      type: object
      required: [Node, Service, Checks]
      properties:
        Node: {$ref: '#/components/schemas/Node', description: The node.}
        Service: {$ref: '#/components/schemas/NodeService', description: The instance.}
        Checks:
          type: array
          items: {$ref: '#/components/schemas/HealthCheck'}
          description: The checks of the node and of the instance.
    PreparedQuery:
      description: A stored search for the healthy instances of a service.
      type: object
      required: [Service]
      properties:
        ID: {type: string, description: 'The id of the query, which the servers assign.'}
        Name:
          type: string
          description: >-
            The name under which the query can be run. For a template, the prefix of such names.
        Session:
          type: string
          description: >-
            A session whose end deletes the query. A query needs a name, a session or a template.
        Token:
          type: string
          description: A token that the query runs with, instead of the caller's.
        Template:
          type: object
          description: Makes the query match many names.
          properties:
            Type: {type: string, description: '`name_prefix_match`, or empty for a plain query.'}
            Regexp:
              type: string
              description: A regular expression whose groups are available as `${match(N)}`.
            RemoveEmptyTags:
              type: boolean
              description: Drops tags that are empty once the variables are filled in.
        Service:
          type: object
          description: Which instances to return.
          required: [Service]
          properties:
            Service: {type: string, description: The name of the service.}
            OnlyPassing:
              type: boolean
              description: Also leaves out instances with a warning, and not only critical ones.
            Tags:
              type: [array, 'null']
              items: {type: string}
              description: >-
                Tags that an instance must have. A tag that starts with `!` must be absent.
            NodeMeta:
              type: [object, 'null']
              additionalProperties: {type: string}
              description: Metadata that the node must have.
            ServiceMeta:
              type: [object, 'null']
              additionalProperties: {type: string}
              description: Metadata that the instance must have.
            IgnoreCheckIDs:
              type: [array, 'null']
              items: {type: string}
              description: Checks that do not count for the health of an instance.
            Near:
              type: string
              description: Sorts by round-trip time from this node, from `_agent` or from `_ip`.
            Connect: {type: boolean, description: Returns the mesh endpoints of the service.}
            Failover:
              type: object
              description: Where to look if this datacenter has no healthy instance.
              properties:
                NearestN: {type: integer, description: How many of the nearest datacenters to try.}
                Datacenters:
                  type: [array, 'null']
                  items: {type: string}
                  description: The datacenters to try, in order.
                Targets:
                  type: [array, 'null']
                  items: {type: object}
                  description: >-
                    The places to try, each with a `Datacenter` and, in Tribune, optionally a
                    `Service`.
        DNS:
          type: object
          description: The settings for DNS answers.
          properties:
            TTL: {type: string, description: 'The TTL of the records, such as `10s`.'}
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    Coordinate:
      description: A position from which round-trip times between nodes can be estimated.
      type: object
      properties:
        Vec:
          type: array
          items: {type: number}
          description: The position, in eight dimensions, in seconds.
        Error: {type: number, description: How uncertain the position is.}
        Adjustment:
          type: number
          description: A correction that is added to estimates, in seconds.
        Height: {type: number, description: 'The node''s own delay to the network, in seconds.'}
    NodeCoordinate:
      description: The network coordinate of a node.
      type: object
      required: [Node, Coord]
      properties:
        Node: {type: string, description: The name of the node.}
        Segment: {type: string, description: 'The network segment, which is normally empty.'}
        Coord:
          anyOf: [{$ref: '#/components/schemas/Coordinate'}, {type: 'null'}]
          description: The coordinate.
