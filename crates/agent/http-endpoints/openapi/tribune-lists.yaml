# The searchable, paginated lists that the web UI uses.
paths:
  /v1/list/services:
    get:
      tags: [Lists]
      operationId: searchServices
      summary: Search services
      description: |
        Returns one page of services, each with a summary of its health.

        An exact match of the name comes first, and then the least healthy results. Whatever the
        token may not read is neither searched nor counted.

        The request is denied if `block_endpoints` covers `/v1/health/service/`.
      parameters:
        - name: search
          in: query
          description: >-
            Text to find in the name or the tags, ignoring ASCII case. At most 1,024 bytes.
          schema:
            type: string
        - name: status
          in: query
          description: >-
            Selects by health. `failing` means `warning` or `critical`. `pending` selects the
            rows that do not pass only because a check has not run yet, and leaves the other
            failing rows out of `Counts`.
          schema:
            type: string
            enum: [passing, warning, critical, failing, pending]
        - name: node
          in: query
          description: Considers only the instances on this node.
          schema:
            type: string
        - name: service
          in: query
          description: Selects the service with this name.
          schema:
            type: string
        - name: filter
          in: query
          description: An expression that selects instances, as for `/v1/health/service/`.
          schema:
            type: string
        - name: fold
          in: query
          description: >-
            Does not list sidecars as services. Instead, the response counts them in the field
            `Sidecars` of the service that they belong to. Each instance then has the worse of its
            own state and its sidecar's.
          schema:
            type: boolean
        - name: offset
          in: query
          description: How many results to skip.
          schema:
            type: integer
            minimum: 0
            maximum: 4294967295
            default: 0
        - name: limit
          in: query
          description: The most results to return. A page also ends at 512 KiB.
          schema:
            type: integer
            minimum: 0
            maximum: 1000
            default: 50
        - name: cached
          in: query
          description: >-
            Accepts a response that may be up to a second old, which is cheaper for the
            servers.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: One page of services.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/ServiceSearchPage'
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
  /v1/list/known-services:
    get:
      tags: [Lists]
      operationId: listKnownServices
      summary: List the services that this agent has cached
      description: |
        Lists the services whose instances a client agent holds in its cache. The endpoint works
        while no server is reachable, and the web UI uses it then. The list is not paginated.

        With access control, this works during an outage of the servers only for a token that has
        been used on this agent since the agent started. The agent applies the permissions that it
        last saw for the token, as far as `acl.down_policy` allows. The request is denied if
        `block_endpoints` covers `/v1/health/service/`.
      parameters:
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The cached services.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/CachedServiceSummary'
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
  /v1/list/instances:
    get:
      tags: [Lists]
      operationId: searchInstances
      summary: Search service instances
      description: |
        Returns one page of service instances, each with its health.

        An exact match of the name comes first, and then the least healthy results. Whatever the
        token may not read is neither searched nor counted.

        The request is denied if `block_endpoints` covers `/v1/health/service/`.
      parameters:
        - name: search
          in: query
          description: >-
            Text to find in the ID, service, address, port or tags, ignoring ASCII case.
            At most 1,024 bytes.
          schema:
            type: string
        - name: status
          in: query
          description: >-
            Selects by health. `failing` means `warning` or `critical`. `pending` selects the
            rows that do not pass only because a check has not run yet, and leaves the other
            failing rows out of `Counts`.
          schema:
            type: string
            enum: [passing, warning, critical, failing, pending]
        - name: node
          in: query
          description: Selects the instances on this node.
          schema:
            type: string
        - name: service
          in: query
          description: Selects the instances of this service.
          schema:
            type: string
        - name: filter
          in: query
          description: An expression that selects instances, as for `/v1/health/service/`.
          schema:
            type: string
        - name: offset
          in: query
          description: How many results to skip.
          schema:
            type: integer
            minimum: 0
            maximum: 4294967295
            default: 0
        - name: limit
          in: query
          description: The most results to return. A page also ends at 512 KiB.
          schema:
            type: integer
            minimum: 0
            maximum: 1000
            default: 50
        - name: cached
          in: query
          description: >-
            Accepts a response that may be up to a second old, which is cheaper for the
            servers.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: One page of instances.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/InstanceSearchPage'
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
  /v1/list/nodes:
    get:
      tags: [Lists]
      operationId: searchNodes
      summary: Search nodes
      description: |
        Returns one page of nodes, each with its health.

        An exact match of the name comes first, and then the least healthy results. Whatever the
        token may not read is neither searched nor counted.

        The request is denied if `block_endpoints` covers `/v1/catalog/nodes`.
      parameters:
        - name: search
          in: query
          description: >-
            Text to find in the name, ID or address, ignoring ASCII case. At most 1,024
            bytes.
          schema:
            type: string
        - name: status
          in: query
          description: >-
            Selects by health. `failing` means `warning` or `critical`. `pending` selects the
            rows that do not pass only because a check has not run yet, and leaves the other
            failing rows out of `Counts`.
          schema:
            type: string
            enum: [passing, warning, critical, failing, pending]
        - name: node
          in: query
          description: Selects the node with this name.
          schema:
            type: string
        - name: filter
          in: query
          description: An expression that selects nodes, as for `/v1/catalog/nodes`.
          schema:
            type: string
        - name: offset
          in: query
          description: How many results to skip.
          schema:
            type: integer
            minimum: 0
            maximum: 4294967295
            default: 0
        - name: limit
          in: query
          description: The most results to return. A page also ends at 512 KiB.
          schema:
            type: integer
            minimum: 0
            maximum: 1000
            default: 50
        - name: cached
          in: query
          description: >-
            Accepts a response that may be up to a second old, which is cheaper for the
            servers.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: One page of nodes.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/NodeSearchPage'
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
  /v1/list/checks:
    get:
      tags: [Lists]
      operationId: searchChecks
      summary: Search health checks
      description: |
        Returns one page of health checks.

        An exact match of the name comes first, and then the least healthy results. Whatever the
        token may not read is neither searched nor counted.

        The request is denied if `block_endpoints` covers `/v1/health/state/`.
      parameters:
        - name: search
          in: query
          description: >-
            Text to find in the ID, name or output, ignoring ASCII case. At most 1,024 bytes.
          schema:
            type: string
        - name: status
          in: query
          description: >-
            Selects by status. `failing` means `warning` or `critical`. `flapping` selects
            the checks whose status has changed four times in ten minutes. `pending`
            selects those that have not run yet.
          schema:
            type: string
            enum: [passing, warning, critical, failing, pending, flapping]
        - name: node
          in: query
          description: Selects the checks on this node.
          schema:
            type: string
        - name: service
          in: query
          description: Selects the checks of this service.
          schema:
            type: string
        - name: filter
          in: query
          description: An expression that selects checks, as for `/v1/health/state/`.
          schema:
            type: string
        - name: offset
          in: query
          description: How many results to skip.
          schema:
            type: integer
            minimum: 0
            maximum: 4294967295
            default: 0
        - name: limit
          in: query
          description: The most results to return. A page also ends at 512 KiB.
          schema:
            type: integer
            minimum: 0
            maximum: 1000
            default: 50
        - name: cached
          in: query
          description: >-
            Accepts a response that may be up to a second old, which is cheaper for the
            servers.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: One page of checks.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/CheckSearchPage'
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
  /v1/list/keys:
    get:
      tags: [Lists]
      operationId: searchKeys
      summary: Search keys
      description: |
        Returns one page of the keys whose name or value contains a text. An exact match of the
        name comes first. Keys that the token may not read are neither searched nor counted.

        The request is denied if `block_endpoints` covers `/v1/kv/`.
      parameters:
        - name: search
          in: query
          description: >-
            Text to find in the name or the value, ignoring ASCII case. At most 1,024 bytes.
          schema:
            type: string
        - name: prefix
          in: query
          description: Searches only the keys under this prefix.
          schema:
            type: string
        - name: offset
          in: query
          description: How many results to skip.
          schema:
            type: integer
            minimum: 0
            maximum: 4294967295
            default: 0
        - name: limit
          in: query
          description: The most results to return. A page also ends at 512 KiB.
          schema:
            type: integer
            minimum: 0
            maximum: 1000
            default: 50
        - name: cached
          in: query
          description: >-
            Accepts a response that may be up to a second old, which is cheaper for the
            servers.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: One page of keys.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/KeySearchPage'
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
  /v1/list/folder:
    get:
      tags: [Lists]
      operationId: listKeyFolder
      summary: List a folder of keys
      description: |
        Returns one page of the keys and folders directly below a prefix. Keys that the token may
        not read are not counted.

        The request is denied if `block_endpoints` covers `/v1/kv/`.
      parameters:
        - name: prefix
          in: query
          description: The folder, such as `app/`. The default is the top level.
          schema:
            type: string
        - name: offset
          in: query
          description: How many results to skip.
          schema:
            type: integer
            minimum: 0
            maximum: 4294967295
            default: 0
        - name: limit
          in: query
          description: The most results to return. A page also ends at 512 KiB.
          schema:
            type: integer
            minimum: 0
            maximum: 1000
            default: 50
        - name: cached
          in: query
          description: >-
            Accepts a response that may be up to a second old, which is cheaper for the
            servers.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: One page of keys and folders.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/KeySearchPage'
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
components:
  schemas:
    HealthStateCounts:
      type: object
      description: How many objects are in each health state.
      required: [Passing, Warning, Critical]
      properties:
        Passing:
          type: integer
          minimum: 0
          description: The number that are passing.
        Warning:
          type: integer
          minimum: 0
          description: The number that have a warning.
        Critical:
          type: integer
          minimum: 0
          description: The number that are critical.
    ServiceSearchPage:
      type: object
      description: One page of services.
      required: [Total, Counts, Rows]
      properties:
        Total:
          type: integer
          minimum: 0
          description: The number of results on all pages.
        Counts:
          $ref: '#/components/schemas/HealthStateCounts'
          description: >-
            The number of results in each health state, even if `status` selects only one
            state.
        Rows:
          type: array
          items:
            $ref: '#/components/schemas/ServiceSearchResult'
          description: The services on this page.
    InstanceSearchPage:
      type: object
      description: One page of service instances.
      required: [Total, Counts, Rows]
      properties:
        Total:
          type: integer
          minimum: 0
          description: The number of results on all pages.
        Counts:
          $ref: '#/components/schemas/HealthStateCounts'
          description: >-
            The number of results in each health state, even if `status` selects only one
            state.
        Rows:
          type: array
          items:
            $ref: '#/components/schemas/InstanceSearchResult'
          description: The instances on this page.
    NodeSearchPage:
      type: object
      description: One page of nodes.
      required: [Total, Counts, Rows]
      properties:
        Total:
          type: integer
          minimum: 0
          description: The number of results on all pages.
        Counts:
          $ref: '#/components/schemas/HealthStateCounts'
          description: >-
            The number of results in each health state, even if `status` selects only one
            state.
        Rows:
          type: array
          items:
            $ref: '#/components/schemas/NodeSearchResult'
          description: The nodes on this page.
    CheckSearchPage:
      type: object
      description: One page of health checks.
      required: [Total, Counts, Rows]
      properties:
        Total:
          type: integer
          minimum: 0
          description: The number of results on all pages.
        Counts:
          $ref: '#/components/schemas/HealthStateCounts'
          description: >-
            The number of results in each health state, even if `status` selects only one
            state.
        Rows:
          type: array
          items:
            $ref: '#/components/schemas/CheckSearchResult'
          description: The checks on this page.
    KeySearchPage:
      type: object
      description: One page of keys and folders.
      required: [Total, Counts, Rows]
      properties:
        Total:
          type: integer
          minimum: 0
          description: The number of results on all pages.
        Counts:
          $ref: '#/components/schemas/HealthStateCounts'
          description: Always zero, because keys have no health.
        Rows:
          type: array
          items:
            $ref: '#/components/schemas/KeySearchResult'
          description: The keys and folders on this page.
    ServiceSearchResult:
      type: object
      description: A service with a summary of its health.
      required: [Name, Status, Instances, Tags, Problem]
      properties:
        Name:
          type: string
          description: The name of the service.
        Status:
          type: string
          enum: [passing, warning, critical]
          description: >-
            `passing` if all instances pass, `critical` if all are critical, and otherwise
            `warning`.
        Instances:
          $ref: '#/components/schemas/HealthStateCounts'
          description: The number of instances in each state.
        Tags:
          type: array
          items:
            type: string
          description: The first few tags of the instances.
        Problem:
          anyOf:
            - $ref: '#/components/schemas/CheckSearchResult'
            - type: 'null'
          description: The worst check of the instances, or `null` if all checks pass.
        Sidecars:
          $ref: '#/components/schemas/HealthStateCounts'
          description: >-
            The number of sidecars in each state. Only with `fold`, and if the service has
            sidecars.
    CachedServiceSummary:
      type: object
      description: A service whose instances a client agent has cached.
      required: [Name, Status, Instances, AgeMs]
      properties:
        Name:
          type: string
          description: The name of the service.
        Status:
          type: string
          enum: [passing, warning, critical]
          description: >-
            `passing` if all instances pass, `critical` if all are critical, and otherwise
            `warning`.
        Instances:
          $ref: '#/components/schemas/HealthStateCounts'
          description: The number of instances in each state.
        AgeMs:
          type: integer
          minimum: 0
          description: >-
            The time since a server last confirmed the cached instances, in milliseconds.
    InstanceSearchResult:
      type: object
      description: A service instance with its health.
      required: [Node, ID, Service, Address, Status, Tags, Problem]
      properties:
        Node:
          type: string
          description: The node of the instance.
        ID:
          type: string
          description: The ID of the instance.
        Service:
          type: string
          description: The name of the service.
        Address:
          type: string
          description: >-
            The instance's `host:port`. The host is the node's address if the instance has
            none, and the port is left out if there is none.
        Status:
          type: string
          enum: [passing, warning, critical]
          description: The worst status among the checks of the instance and its node.
        Tags:
          type: array
          items:
            type: string
          description: The first few tags of the instance.
        Problem:
          anyOf:
            - $ref: '#/components/schemas/CheckSearchResult'
            - type: 'null'
          description: >-
            The worst check of the instance and its node, or `null` if all checks pass.
    NodeSearchResult:
      type: object
      description: A node with its health.
      required: [Name, ID, Address, Status, Instances, Meta, Problem]
      properties:
        Name:
          type: string
          description: The name of the node.
        ID:
          type: string
          description: The ID of the node.
        Address:
          type: string
          description: The address of the node.
        Status:
          type: string
          enum: [passing, warning, critical]
          description: >-
            The worst status among the node's own checks. The checks of its services do
            not count.
        Instances:
          type: integer
          minimum: 0
          description: The number of service instances on the node.
        Meta:
          type: object
          additionalProperties:
            type: string
          description: The node's metadata.
        Problem:
          anyOf:
            - $ref: '#/components/schemas/CheckSearchResult'
            - type: 'null'
          description: The worst of the node's own checks, or `null` if they all pass.
    CheckSearchResult:
      type: object
      description: A summary of a health check.
      required:
        - Node
        - CheckID
        - Name
        - ServiceID
        - ServiceName
        - Status
        - Output
        - Since
        - Flapping
      properties:
        Node:
          type: string
          description: The node of the check.
        CheckID:
          type: string
          description: The ID of the check.
        Name:
          type: string
          description: The name of the check.
        ServiceID:
          type: string
          description: The ID of the check's instance. Empty for a node check.
        ServiceName:
          type: string
          description: The name of the check's service. Empty for a node check.
        Status:
          type: string
          enum: [passing, warning, critical]
          description: The status of the check.
        Output:
          type: string
          description: >-
            The start of the check's output, or of its notes if it has no output.
        Since:
          type: integer
          minimum: 0
          description: >-
            When the check got this status, in seconds since 1970. It is `0` if the server
            does not know.
        Flapping:
          type: boolean
          description: True if the status has changed four times in ten minutes.
    KeySearchResult:
      type: object
      description: A key, or a folder that stands for all keys under a prefix.
      required: [Key, Keys, Bytes, Locked, Excerpt]
      properties:
        Key:
          type: string
          description: The full name. A folder's name ends with a slash.
        Keys:
          type: integer
          minimum: 0
          description: >-
            The number of keys in the folder, at any depth. For a key, it is `1`.
        Bytes:
          type: integer
          minimum: 0
          description: The size of the value, or of all values in the folder.
        Locked:
          type: boolean
          description: True if a session has locked the key, or any key in the folder.
        Excerpt:
          type: string
          description: >-
            The part of the value around the match, or its start if only the name matches.
            Empty in a folder listing.
