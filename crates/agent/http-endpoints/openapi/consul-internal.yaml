# Consul's endpoints for its own UI and tools, and those of features that Tribune lacks.
paths:
  /v1/internal/ui/nodes:
    get:
      tags: [Internal endpoints]
      operationId: listUiNodes
      summary: Summarize all nodes
      description: Returns every node with its instances and checks.
      parameters:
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
            application/json: {schema: {type: array, items: {$ref: '#/components/schemas/UiNode'}}}
  /v1/internal/ui/node/{node}:
    get:
      tags: [Internal endpoints]
      operationId: readUiNode
      summary: Summarize a node
      description: Returns one node with its instances and checks.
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
          description: The node. A blocking query returns `null` if the node does not exist.
          content:
            application/json:
              schema: {anyOf: [{$ref: '#/components/schemas/UiNode'}, {type: 'null'}]}
        '404': {description: The node does not exist. The body is empty.}
  /v1/internal/ui/services:
    get:
      tags: [Internal endpoints]
      operationId: listUiServices
      summary: Summarize all services
      description: Returns every service with the number of its instances and checks.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The services.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/UiService'}}
  /v1/internal/ui/catalog-overview:
    get:
      tags: [Internal endpoints]
      operationId: readCatalogOverview
      summary: Summarize the catalog
      description: >-
        Counts nodes, instances and checks by their health. The counts are cached, and are `null`
        until they are first computed.
      parameters:
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: The counts.
          content:
            application/json:
              schema:
                type: object
                required: [Nodes, Services, Checks]
                properties:
                  Nodes:
                    type: [array, 'null']
                    items: {type: object}
                    description: The counts of nodes.
                  Services:
                    type: [array, 'null']
                    items: {type: object}
                    description: The counts of instances, for each service.
                  Checks:
                    type: [array, 'null']
                    items: {type: object}
                    description: The counts of checks, for each name.
  /v1/internal/ui/service-topology/{service}:
    get:
      tags: [Internal endpoints]
      operationId: readServiceTopology
      summary: List a service's neighbours
      description: >-
        Returns the services that a service calls through the mesh, and those that call it.
      parameters:
        - name: service
          in: path
          required: true
          description: The name of the service.
          schema: {type: string}
        - name: kind
          in: query
          required: true
          description: Empty for an application, or `ingress-gateway`.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The neighbours.
          content:
            application/json:
              schema:
                type: object
                required: [Protocol, Upstreams, Downstreams]
                properties:
                  Protocol: {type: string, description: The protocol of the service.}
                  Upstreams:
                    type: array
                    items: {$ref: '#/components/schemas/UiService'}
                    description: The services that it calls.
                  Downstreams:
                    type: array
                    items: {$ref: '#/components/schemas/UiService'}
                    description: The services that call it.
                  FilteredByACLs:
                    type: boolean
                    description: Whether services were left out because you may not read them.
  /v1/internal/ui/gateway-services-nodes/{gateway}:
    get:
      tags: [Internal endpoints]
      operationId: listUiGatewayServices
      summary: Summarize a gateway's services
      description: Returns a summary of each service behind a gateway.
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
          description: The services.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/UiService'}}
  /v1/internal/ui/gateway-intentions/{gateway}:
    get:
      tags: [Internal endpoints]
      operationId: listGatewayIntentions
      summary: List a gateway's intentions
      description: Returns the intentions for the services behind a terminating gateway.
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
          description: The intentions.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/Intention'}}
  /v1/internal/acl/authorize:
    post:
      tags: [Internal endpoints]
      operationId: testPermissions
      summary: Test your permissions
      description: Reports which of several permissions the request's token has.
      parameters:
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema: {type: array, items: {$ref: '#/components/schemas/AclAuthorization'}}
            example: [{Resource: key, Segment: app/mode, Access: write}]
      responses:
        '200':
          description: The same permissions, with `Allow` set.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/AclAuthorization'}}
  /ui/{file}:
    get:
      tags: [Internal endpoints]
      operationId: readUiFile
      summary: Load the web UI
      description: Serves the web UI, if it is enabled. `ui_config.content_path` changes this path.
      parameters:
        - name: file
          in: path
          required: true
          description: The path of a page or a file.
          schema: {type: string}
      responses:
        '200':
          description: A page or a file of the UI.
          content:
            '*/*': {}
        '404': {$ref: '#/components/responses/NotFound'}
  /robots.txt:
    get:
      tags: [Internal endpoints]
      operationId: readRobots
      summary: Read the rules for crawlers
      description: Returns the rules for web crawlers.
      responses:
        '200':
          description: The rules.
          content:
            text/plain: {schema: {type: string}}
  /v1/peering/token:
    post:
      tags: [Unsupported features]
      operationId: createPeeringToken
      summary: Create a peering token
      description: Tribune has no cluster peering, so this endpoint responds with 501.
      responses:
        '501': {$ref: '#/components/responses/NotImplemented'}
  /v1/peering/establish:
    post:
      tags: [Unsupported features]
      operationId: establishPeering
      summary: Establish a peering
      description: Tribune has no cluster peering, so this endpoint responds with 501.
      responses:
        '501': {$ref: '#/components/responses/NotImplemented'}
  /v1/peering/{name}:
    get:
      tags: [Unsupported features]
      operationId: readPeering
      summary: Read a peering
      description: Tribune has no cluster peering, so this endpoint responds with 501.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the peer.
          schema: {type: string}
      responses:
        '501': {$ref: '#/components/responses/NotImplemented'}
    delete:
      tags: [Unsupported features]
      operationId: deletePeering
      summary: Delete a peering
      description: Tribune has no cluster peering, so this endpoint responds with 501.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the peer.
          schema: {type: string}
      responses:
        '501': {$ref: '#/components/responses/NotImplemented'}
  /v1/peerings:
    get:
      tags: [Unsupported features]
      operationId: listPeerings
      summary: List peerings
      description: Tribune has no cluster peering, so this endpoint responds with 501.
      responses:
        '501': {$ref: '#/components/responses/NotImplemented'}
  /v1/exported-services:
    get:
      tags: [Unsupported features]
      operationId: listExportedServices
      summary: List exported services
      description: >-
        Returns the services that the `exported-services` configuration entry names. Tribune has no
        cluster peering, so nothing is really exported.
      parameters:
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: One element for each service.
          content:
            application/json: {schema: {type: array, items: {type: object}}}
  /v1/imported-services:
    get:
      tags: [Unsupported features]
      operationId: listImportedServices
      summary: List imported services
      description: Tribune has no cluster peering, so the list is always empty.
      responses:
        '200':
          description: An empty array.
          content:
            application/json: {schema: {type: array, items: {type: object}}}
  /v1/internal/ui/exported-services:
    get:
      tags: [Unsupported features]
      operationId: listUiExportedServices
      summary: List a peer's services
      description: Tribune has no cluster peering, so the list is always empty.
      parameters:
        - name: peer
          in: query
          required: true
          description: The name of the peer.
          schema: {type: string}
      responses:
        '200':
          description: An empty array.
          content:
            application/json: {schema: {type: array, items: {type: object}}}
  /api/multicluster/v2/exportedservices/{name}:
    get:
      tags: [Unsupported features]
      operationId: readExportResource
      summary: Read an export resource
      description: Returns a list of exported services in the format of Consul's resource API.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the resource.
          schema: {type: string}
      responses:
        '200':
          description: The resource.
          content:
            application/json: {schema: {$ref: '#/components/schemas/ExportedServicesResource'}}
        '404': {$ref: '#/components/responses/NotFound'}
    put:
      tags: [Unsupported features]
      operationId: writeExportResource
      summary: Write an export resource
      description: >-
        Stores a list of exported services. Tribune has no cluster peering, so the list has no
        effect.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the resource.
          schema: {type: string}
        - name: version
          in: query
          description: Applies the change only if the resource still has this version.
          schema: {type: string}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [data]
              properties:
                data: {type: object, description: The `services` and their `consumers`.}
            example: {data: {services: [billing], consumers: [{peer: other}]}}
      responses:
        '200':
          description: The resource.
          content:
            application/json: {schema: {$ref: '#/components/schemas/ExportedServicesResource'}}
        '409': {$ref: '#/components/responses/Conflict'}
    delete:
      tags: [Unsupported features]
      operationId: deleteExportResource
      summary: Delete an export resource
      description: Deletes a list of exported services.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the resource.
          schema: {type: string}
        - name: version
          in: query
          description: Applies the change only if the resource still has this version.
          schema: {type: string}
      responses:
        '200':
          description: An empty object.
          content:
            application/json: {schema: {type: object}}
        '409': {$ref: '#/components/responses/Conflict'}
  /v1/internal/federation-states:
    get:
      tags: [Unsupported features]
      operationId: listFederationStates
      summary: List federation states
      description: Tribune has no mesh gateways, so this endpoint responds with 501.
      responses:
        '501': {$ref: '#/components/responses/NotImplemented'}
  /v1/internal/federation-states/mesh-gateways:
    get:
      tags: [Unsupported features]
      operationId: listMeshGateways
      summary: List mesh gateways
      description: Tribune has no mesh gateways, so this endpoint responds with 501.
      responses:
        '501': {$ref: '#/components/responses/NotImplemented'}
  /v1/internal/federation-state/{datacenter}:
    get:
      tags: [Unsupported features]
      operationId: readFederationState
      summary: Read a federation state
      description: Tribune has no mesh gateways, so this endpoint responds with 501.
      parameters:
        - name: datacenter
          in: path
          required: true
          description: The name of the datacenter.
          schema: {type: string}
      responses:
        '501': {$ref: '#/components/responses/NotImplemented'}
  /v1/internal/service-virtual-ip:
    put:
      tags: [Unsupported features]
      operationId: assignVirtualIps
      summary: Assign virtual IP addresses
      description: >-
        Stores virtual IP addresses for a service. Tribune has no transparent proxy, so they have no
        effect.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                Service: {type: string, description: The name of the service.}
                ManualVIPs: {type: array, items: {type: string}, description: The IP addresses.}
            example: {Service: billing, ManualVIPs: [240.0.0.9]}
      responses:
        '200':
          description: The outcome.
          content:
            application/json:
              schema:
                type: object
                required: [Found, UnassignedFrom]
                properties:
                  Found:
                    type: boolean
                    description: Whether the service can have virtual addresses.
                  UnassignedFrom:
                    type: [array, 'null']
                    items: {type: object}
                    description: The services that had these addresses before.
  /v1/internal/ui/metrics-proxy/{path}:
    get:
      tags: [Unsupported features]
      operationId: proxyMetrics
      summary: Query a metrics server
      description: Tribune has no metrics proxy, so this endpoint responds with 404.
      parameters:
        - name: path
          in: path
          required: true
          description: The path on the metrics server.
          schema: {type: string}
      responses:
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/operator/utilization:
    get:
      tags: [Unsupported features]
      operationId: readUtilization
      summary: Read a licence report
      description: This is a feature of Consul Enterprise, so the endpoint responds with 404.
      responses:
        '404': {$ref: '#/components/responses/NotFound'}
components:
  schemas:
    UiNode:
      description: A node with its instances and checks.
      type: object
      required: [ID, Node, Address]
      properties:
        ID: {type: string, description: The UUID of the node.}
        Node: {type: string, description: The name of the node.}
        Address: {type: string, description: The address of the node.}
        Meta:
          type: [object, 'null']
          additionalProperties: {type: string}
          description: The metadata of the node.
        Services:
          type: [array, 'null']
          items: {$ref: '#/components/schemas/NodeService'}
          description: The instances on the node.
        Checks:
          type: [array, 'null']
          items: {$ref: '#/components/schemas/HealthCheck'}
          description: The checks of the node and its instances.
    UiService:
      description: A summary of a service.
      type: object
      required: [Name]
      properties:
        Name: {type: string, description: The name of the service.}
        Datacenter: {type: string, description: The datacenter of the service.}
        Tags:
          type: [array, 'null']
          items: {type: string}
          description: The tags of its instances.
        Nodes:
          type: [array, 'null']
          items: {type: string}
          description: The nodes of its instances.
        InstanceCount: {type: integer, minimum: 0, description: The number of instances.}
        ChecksPassing: {type: integer, minimum: 0, description: The number of passing checks.}
        ChecksWarning:
          type: integer
          minimum: 0
          description: The number of checks with a warning.
        ChecksCritical: {type: integer, minimum: 0, description: The number of critical checks.}
    AclAuthorization:
      description: A permission to test.
      type: object
      required: [Resource, Access]
      properties:
        Resource: {type: string, description: 'The kind of resource, such as `key` or `service`.'}
        Segment: {type: string, description: The name of the resource.}
        Access:
          type: string
          description: '`read`, `list` or `write`. `write-any` ignores `Segment`, and tests whether the token may write at least one name.'
        Allow:
          type: boolean
          description: In the response, whether the token has the permission.
    ExportedServicesResource:
      description: A list of exported services in Consul's resource API.
      type: object
      required: [id, version, data]
      properties:
        id: {type: object, description: The name and the type of the resource.}
        version: {type: string, description: 'The version, which changes with each write.'}
        data: {type: [object, 'null'], description: The `services` and their `consumers`.}
