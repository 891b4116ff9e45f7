# The state of load balancers, and the routes of front doors.
paths:
  /v1/agent/load-balancers:
    get:
      tags: [Load balancers]
      operationId: listLoadBalancers
      summary: Read the state of this agent's load balancers
      description: |
        Lists the services of each load balancer in this agent. Each instance has its requests,
        errors and response times, and the reason if it gets no requests.
      parameters:
        - name: listeners
          in: query
          description: >-
            Lists the addresses on which the load balancers listen instead, without instances.
            This also finds a load balancer that has no service yet.
          schema:
            type: boolean
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: One entry for each service of each load balancer.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/LoadBalancedService'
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
  /v1/agent/load-balancers/routes:
    get:
      tags: [Load balancers]
      operationId: listFrontDoorRoutes
      summary: List the routes of this agent's front doors
      description: |
        Returns the routes, warnings and certificates of each front door (a load balancer that
        routes by its settings and by service tags) in this agent. The status port of `tribune lb`
        answers this request too.
      parameters:
        - name: search
          in: query
          description: >-
            Selects the routes, warnings and certificates that contain this text, ignoring
            case.
          schema:
            type: string
        - name: service
          in: query
          description: >-
            Selects the routes that this service declares or gets requests from, with its
            warnings and their certificates.
          schema:
            type: string
        - name: origin
          in: query
          description: >-
            Selects the route with exactly this `Origin`, with its instances, warnings and
            certificates.
          schema:
            type: string
        - name: offset
          in: query
          description: How many routes to skip.
          schema:
            type: integer
            minimum: 0
            default: 0
        - name: limit
          in: query
          description: >-
            The greatest length of each list of routes, warnings and certificates.
          schema:
            type: integer
            minimum: 0
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: One entry for each front door.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/FrontDoorRoutes'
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
  /v1/agent/why/url:
    get:
      tags: [Load balancers]
      operationId: explainUrl
      summary: Explain how a URL would be routed
      description: |
        Says what each front door (a load balancer that routes by its settings and by service
        tags) in this agent would do with a request, without sending it. If any listen on the
        URL's port, the response covers only those. The status port of `tribune lb` answers this
        request too.
      parameters:
        - name: url
          in: query
          required: true
          description: The URL of the request.
          schema:
            type: string
        - name: method
          in: query
          description: The method of the request.
          schema:
            type: string
            default: GET
        - name: header
          in: query
          description: >-
            A header of the request, as `NAME: VALUE`. You can repeat the parameter.
          schema:
            type: array
            items:
              type: string
        - name: client
          in: query
          description: The IP address of the client.
          schema:
            type: string
        - name: listener
          in: query
          description: The name of the listener that receives the request.
          schema:
            type: string
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: >-
            One entry for each front door (a load balancer that routes by its settings and by
            service tags). The list is empty if the agent has none.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/UrlExplanation'
        '400':
          description: A parameter is invalid, or no listener would receive the request.
          content:
            text/plain:
              schema:
                type: string
        '403':
          $ref: '#/components/responses/Forbidden'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/load-balancers/routes:
    get:
      tags: [Load balancers]
      operationId: listAllFrontDoorRoutes
      summary: List the routes of all front doors
      description: |
        Asks every front door in the datacenter for its routes and their traffic, whether it runs
        in an agent or as `tribune lb`. This can take a few seconds. The response has at most 1,000
        routes of each front door, from at most 64 nodes.

        The token needs `agent:read` on each node. To find the front doors on other nodes than the
        agent's, it also needs `operator:read`.
      parameters:
        - name: node
          in: query
          description: Asks only the front doors on this node.
          schema:
            type: string
        - name: search
          in: query
          description: >-
            Selects the routes, warnings and certificates that contain this text, ignoring
            case.
          schema:
            type: string
        - name: service
          in: query
          description: >-
            Selects the routes that this service declares or gets requests from, with its
            warnings and their certificates.
          schema:
            type: string
        - name: origin
          in: query
          description: >-
            Selects the route with exactly this `Origin`, with its instances, warnings and
            certificates.
          schema:
            type: string
        - name: offset
          in: query
          description: How many routes to skip.
          schema:
            type: integer
            minimum: 0
            default: 0
        - name: limit
          in: query
          description: >-
            The greatest length of each list of routes, warnings and certificates.
          schema:
            type: integer
            minimum: 0
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The answers of the front doors.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/FrontDoorRouteList'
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
  /v1/load-balancers/why-url:
    get:
      tags: [Load balancers]
      operationId: explainUrlForAllFrontDoors
      summary: Explain how all front doors would route a URL
      description: |
        Asks every front door in the datacenter what it would do with a request, without sending
        it. This needs the same permissions as `GET /v1/load-balancers/routes`.
      parameters:
        - name: node
          in: query
          description: Asks only the front doors on this node.
          schema:
            type: string
        - name: url
          in: query
          required: true
          description: The URL of the request.
          schema:
            type: string
        - name: method
          in: query
          description: The method of the request.
          schema:
            type: string
            default: GET
        - name: header
          in: query
          description: >-
            A header of the request, as `NAME: VALUE`. You can repeat the parameter.
          schema:
            type: array
            items:
              type: string
        - name: client
          in: query
          description: The IP address of the client.
          schema:
            type: string
        - name: listener
          in: query
          description: The name of the listener that receives the request.
          schema:
            type: string
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The answers of the front doors.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/UrlExplanationList'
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
  /v1/agent/load-balancers/report:
    put:
      tags: [Load balancers]
      operationId: reportLoadBalancer
      summary: Report the outcomes of a separate load balancer
      description: |
        `tribune lb` calls this every few seconds. The agent sets the reporter's kind and node, and
        passes the report on to the leader. At most 64 processes can report through one agent.
        With access control, the token needs `key:write` on `tribune/certificate-reports/NODE`,
        where `NODE` is the agent's node.
      requestBody:
        description: One report of at most 48 kB.
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/OutcomeReport'
      responses:
        '200':
          description: What has happened to the report.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/LoadBalancerReceipt'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '413':
          description: The body is too large.
          content:
            text/plain:
              schema:
                type: string
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/agent/load-balancers/answer/{id}:
    put:
      tags: [Load balancers]
      operationId: answerLoadBalancerInquiry
      summary: Answer a question about the routes of a separate load balancer
      description: |
        `tribune lb` calls this for each question that it has received with the response to a
        report.
      parameters:
        - name: id
          in: path
          required: true
          description: The ID of the question.
          schema:
            type: string
      requestBody:
        description: The answer, of at most 1 MB. Its format is internal to Tribune.
        required: true
        content:
          application/json:
            schema:
              type: object
      responses:
        '200':
          description: The agent has passed the answer on, or nobody waits for it any longer.
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '413':
          description: The body is too large.
          content:
            text/plain:
              schema:
                type: string
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
components:
  schemas:
    LoadBalancedService:
      type: object
      description: A service as one load balancer sees it.
      required: [Listen, Service, Filter, Instances]
      properties:
        Listen:
          type: string
          description: The address on which the load balancer listens.
        Service:
          type: string
          description: The name of the service.
        Filter:
          type: string
          description: >-
            The expression that selects the instances. Empty if all instances are used.
        Instances:
          type: array
          items:
            $ref: '#/components/schemas/LoadBalancedInstance'
          description: The instances that the load balancer knows.
    LoadBalancedInstance:
      type: object
      description: >-
        An instance as one load balancer sees it. Times are durations such as `1.5ms`.
      required: [Node, ID, Address, Out, Open, Requests, Errors, P50, P99]
      properties:
        Node:
          type: string
          description: The node of the instance.
        ID:
          type: string
          description: The ID of the instance.
        Address:
          type: string
          description: The host and port of the instance.
        Out:
          type: string
          description: Why the instance gets no requests. Empty if it gets requests.
        OutFor:
          type: string
          description: How long the instance has been failing, critical or drained.
        RetryIn:
          type: string
          description: The time until a failed instance gets a request again.
        Open:
          type: integer
          minimum: 0
          description: The number of requests or connections in progress.
        Requests:
          type: integer
          minimum: 0
          description: >-
            The number of requests since the load balancer first saw the instance.
        Errors:
          type: integer
          minimum: 0
          description: >-
            The number of requests that got no response, or status 502, 503 or 504.
        P50:
          type: string
          description: >-
            The median time until the headers of a response, over the last minute. It is
            `0s` if there were no requests.
        P99:
          type: string
          description: >-
            The 99th percentile of the time until the headers of a response, over the last
            minute.
    FrontDoorRoutes:
      type: object
      description: The routes of one front door.
      required:
        - Listeners
        - Problems
        - Routes
        - RouteCount
        - Warnings
        - WarningCount
        - Certificates
      properties:
        Node:
          type: string
          description: >-
            The node of the agent that runs the front door, or through which it reports. Empty if
            the front door was asked directly.
        Process:
          type: string
          description: >-
            The host name and first listener of a `tribune lb` process. Empty for a front door in
            an agent, or one that was asked directly.
        Machine:
          type: string
          description: >-
            The IP address of the front door's machine. Empty if the front door was asked directly.
        Listeners:
          type: array
          items:
            $ref: '#/components/schemas/FrontDoorListener'
          description: >-
            The addresses on which the load balancer listens.
        Problems:
          type: array
          items:
            type: string
          description: Why the routes may be outdated or incomplete.
        Routes:
          type: array
          items:
            $ref: '#/components/schemas/FrontDoorRoute'
          description: >-
            The routes in order of priority. The first route that matches a request gets
            it.
        RouteCount:
          type: integer
          minimum: 0
          description: The number of routes that match `search`, on all pages.
        Warnings:
          type: array
          items:
            $ref: '#/components/schemas/FrontDoorWarning'
          description: The problems with the definitions of routes.
        WarningCount:
          type: integer
          minimum: 0
          description: The number of warnings, including those beyond `limit`.
        Certificates:
          type: array
          items:
            $ref: '#/components/schemas/FrontDoorCertificate'
          description: >-
            The certificates of the load balancer.
    FrontDoorListener:
      type: object
      description: An address on which a front door listens.
      required: [Name, Address]
      properties:
        Name:
          type: string
          description: The name of the listener.
        Address:
          type: string
          description: The host and port.
        Steps:
          type: array
          items:
            type: string
          description: The steps of the listener's middlewares. Omitted if it has none.
    FrontDoorRoute:
      type: object
      description: One route of a front door.
      required:
        - Source
        - Service
        - Origin
        - Protocol
        - Listeners
        - Hosts
        - Condition
        - Steps
        - Action
        - Backends
        - Closed
        - NeedsClientCertificate
      properties:
        Source:
          type: string
          description: >-
            Where the route comes from, which is `settings`, `fabio` or `traefik`.
        Service:
          type: string
          description: >-
            The service whose tags declare the route. Empty for a route from the settings.
        Origin:
          type: string
          description: The setting, Fabio tag or Traefik router that declares the route.
        Name:
          type: string
          description: The short name of the route in access logs and in `GET /v1/status/activity`.
        Protocol:
          type: string
          description: The protocol of the route.
        Listeners:
          type: array
          items:
            type: string
          description: >-
            The listeners that the route is restricted to. Empty if it applies to all.
        Hosts:
          type: array
          items:
            type: string
          description: The hosts that the route is for.
        Condition:
          type: string
          description: Which requests match the route.
        Steps:
          type: array
          items:
            type: string
          description: The steps that a request goes through, in order.
        Action:
          type: string
          description: What the route finally does with a request.
        Backends:
          type: array
          items:
            $ref: '#/components/schemas/FrontDoorBackend'
          description: The services that get the requests.
        Closed:
          type: boolean
          description: >-
            True if the route is disabled, because its definition cannot be applied safely.
            An HTTP route then responds with status 503.
        ClosedReason:
          type: string
          description: Why the route is disabled. Absent if it is not.
        NeedsClientCertificate:
          type: boolean
          description: True if clients must present a certificate.
        Traffic:
          type: array
          items:
            $ref: '#/components/schemas/ActivityOutcomes'
          description: >-
            The requests of the last minute, for each service of the route. Absent if there were
            none.
        Instances:
          type: array
          items:
            $ref: '#/components/schemas/LoadBalancedService'
          description: The instances of each backend. Present only with the parameter `origin`.
    FrontDoorBackend:
      type: object
      description: A service that gets the requests of a route.
      required: [Service, Description]
      properties:
        Service:
          type: string
          description: The name of the service.
        Description:
          type: string
          description: >-
            Which instances are used, how they are called, and their share of the requests.
    FrontDoorWarning:
      type: object
      description: A problem with the definition of a route.
      required: [Service, Subject, Problem, Effect, Text]
      properties:
        Service:
          type: string
          description: The service that declares the route.
        Subject:
          type: string
          description: >-
            The Fabio tag, or the name of the Traefik router, middleware or service, that the
            warning is about. Empty if it is about the whole service.
        Problem:
          type: string
          description: What is wrong.
        Effect:
          type: string
          description: >-
            What this means for the route. It still works (`served`), responds with status
            503 (`closed`), or is left out (`dropped`).
        Instances:
          type: string
          description: >-
            The first few instances that get no requests because of the problem, and a count
            of the rest.
        Text:
          type: string
          description: The complete warning in one line.
    FrontDoorCertificate:
      type: object
      description: A certificate of a front door.
      required: [Names, File, Expires, Problem]
      properties:
        Names:
          type: array
          items:
            type: string
          description: The host names of the certificate.
        File:
          type: string
          description: >-
            The path of the certificate's file. Empty if the certificate comes from ACME.
        Expires:
          type: [string, 'null']
          format: date-time
          description: >-
            When the certificate expires, or `null` if there is no usable certificate.
        Problem:
          type: string
          description: What is wrong with the certificate. Empty if nothing is.
    UrlExplanation:
      type: object
      description: What one front door would do with a request.
      required:
        - Listen
        - Problems
        - Explanation
        - Obstacle
        - Certificate
        - Backends
        - IsPending
      properties:
        Node:
          type: string
          description: >-
            The node of the agent that runs the front door, or through which it reports. Empty if
            the front door was asked directly.
        Process:
          type: string
          description: >-
            The host name and first listener of a `tribune lb` process. Empty for a front door in
            an agent, or one that was asked directly.
        Machine:
          type: string
          description: >-
            The IP address of the front door's machine. Empty if the front door was asked directly.
        Listen:
          type: string
          description: The address of the listener.
        Problems:
          type: array
          items:
            type: string
          description: >-
            Why the routes may be outdated or incomplete, or why the TLS handshake may fail.
        Explanation:
          $ref: '#/components/schemas/UrlRouting'
          description: How the request would be routed.
        Obstacle:
          type: string
          description: >-
            Why the request would fail although a route accepts it. Empty if no such reason
            is known.
        Certificate:
          anyOf:
            - $ref: '#/components/schemas/FrontDoorCertificate'
            - type: 'null'
          description: >-
            The certificate for the host if the request uses TLS, and otherwise `null`.
        Backends:
          type: array
          items:
            $ref: '#/components/schemas/LoadBalancedService'
          description: >-
            The services and instances that could get the request. Empty if it would not
            be forwarded.
        IsPending:
          type: boolean
          description: >-
            True while the load balancer is still loading the instances of the service. Ask again
            in a moment.
    UrlRouting:
      type: object
      description: How a request would be routed.
      required:
        - Listener
        - Outcome
        - Summary
        - Status
        - Location
        - Path
        - Route
        - Steps
        - Rivals
        - Warnings
      properties:
        Listener:
          type: string
          description: The name of the listener.
        Outcome:
          type: string
          enum: [forward, redirect, respond, refused, closed, no_route]
          description: >-
            What would happen to the request. `closed` means that its route is disabled. Even if
            the outcome is `forward`, a real request can be refused because it fails
            authentication or exceeds a limit.
        Summary:
          type: string
          description: The outcome in words.
        Status:
          type: [integer, 'null']
          minimum: 0
          description: >-
            The HTTP status if the load balancer responds without forwarding the request, and
            otherwise `null`.
        Location:
          type: [string, 'null']
          description: The target of a redirect, or `null`.
        Path:
          type: [string, 'null']
          description: >-
            The path that the instance would get. It is `null` if the request is not forwarded,
            or if the backends get different paths.
        Route:
          anyOf:
            - $ref: '#/components/schemas/FrontDoorRoute'
            - type: 'null'
          description: The route that gets the request, or `null` if none does.
        Steps:
          type: array
          items:
            $ref: '#/components/schemas/UrlRoutingStep'
          description: >-
            The steps that the request goes through. The list ends early if a step answers
            or refuses the request.
        Rivals:
          type: array
          items:
            $ref: '#/components/schemas/UrlRivalRoute'
          description: A few other routes for the same host that do not get the request.
        Warnings:
          type: array
          items:
            $ref: '#/components/schemas/FrontDoorWarning'
          description: The first few warnings about the route or the host.
        TagPrefixes:
          type: object
          description: >-
            The prefixes with which a tag can declare a route. Present only if no route matches,
            and the load balancer takes routes from tags.
          required: [Fabio, Traefik]
          properties:
            Fabio:
              type: string
              description: The prefix of Fabio's tags.
            Traefik:
              type: string
              description: The prefix of Traefik's tags, with the dot that follows it.
    UrlRoutingStep:
      type: object
      description: One step of a route, such as authentication or a rewrite.
      required: [Step, Effect]
      properties:
        Step:
          type: string
          description: A description of the step.
        Effect:
          type: string
          description: >-
            What the step would do to this request. Empty if `Step` already says so.
    UrlRivalRoute:
      type: object
      description: A route for the same host that does not get the request.
      required: [Route, Matches, Reason]
      properties:
        Route:
          $ref: '#/components/schemas/FrontDoorRoute'
          description: The route.
        Matches:
          type: boolean
          description: True if the route matches too, but another takes precedence.
        Reason:
          type: string
          description: Why the route does not get the request.
    FrontDoorRouteList:
      type: object
      description: The routes of the front doors in a datacenter.
      required: [IsComplete, Errors, FrontDoors]
      properties:
        IsComplete:
          type: boolean
          description: >-
            False if there may be front doors that the agent could not find, because no server has
            answered or the token lacks `operator:read`.
        Errors:
          type: array
          items:
            $ref: '#/components/schemas/FrontDoorError'
          description: The front doors that have not answered.
        FrontDoors:
          type: array
          items:
            $ref: '#/components/schemas/FrontDoorRoutes'
          description: One entry for each front door that has answered.
    UrlExplanationList:
      type: object
      description: What the front doors in a datacenter would do with a request.
      required: [IsComplete, Errors, FrontDoors]
      properties:
        IsComplete:
          type: boolean
          description: >-
            False if there may be front doors that the agent could not find, because no server has
            answered or the token lacks `operator:read`.
        Errors:
          type: array
          items:
            $ref: '#/components/schemas/FrontDoorError'
          description: The front doors that have not answered.
        FrontDoors:
          type: array
          items:
            $ref: '#/components/schemas/UrlExplanation'
          description: One entry for each front door that has answered.
    FrontDoorError:
      type: object
      description: Why a front door has not answered.
      required: [Node, Error]
      properties:
        Node:
          type: string
          description: The node of the front door.
        Error:
          type: string
          description: The reason.
    LoadBalancerReceipt:
      type: object
      description: The response to the report of a separate load balancer.
      required: [IsAccepted, IsRefused, Inquiries]
      properties:
        IsAccepted:
          type: boolean
          description: True if the leader has the report.
        IsRefused:
          type: boolean
          description: >-
            True if the servers do not accept reports for now, for example because they are too
            old.
        Inquiries:
          type: array
          items:
            type: object
          description: >-
            The questions that wait for this load balancer. Their format is internal to Tribune.
