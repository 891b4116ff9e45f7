# The state of all datacenters, replication, and the choice of the primary.
paths:
  /v1/operator/datacenters:
    get:
      tags: [Datacenters]
      operationId: listDatacenterStatuses
      summary: Read the state of all datacenters
      description: |
        Returns the servers, the primary and the replication lag of each datacenter. `tribune
        operator datacenters` prints the same information. If a datacenter stops answering, those
        that replicate from it report lag after about seven seconds.

        A replicated prefix is shown only to a token that has `operator:read` or may read its
        keys. If two separate clusters use one datacenter name, `Error` names the servers of each.
      parameters:
        - name: prefix
          in: query
          description: >-
            Shows only the replicated prefixes that contain this prefix or lie within it.
          schema:
            type: string
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The agent's own datacenter, and then the others by distance.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/DatacenterState'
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
  /v1/operator/datacenter/{name}:
    get:
      tags: [Datacenters]
      operationId: testDatacenterLinks
      summary: Test the connection to a datacenter
      description: |
        Opens new connections from every server to every server of another datacenter, in both
        directions. It tests gossip, the server port, the TLS name, the gossip key,
        `primary_datacenter`, your token and replication. `tribune why datacenter` prints the
        results.

        If a server of the other datacenter is unreachable, the connection from it to this
        datacenter is not tested. To test that direction, send the request to an agent in the
        other datacenter.
      parameters:
        - name: name
          in: path
          required: true
          description: The other datacenter.
          schema:
            type: string
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: >-
            The results. A broken link does not change the status of the response.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/DatacenterLinkTest'
        '400':
          description: >-
            The name is missing, or is that of the datacenter in which the test starts.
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
    delete:
      tags: [Datacenters]
      operationId: removeDatacenter
      summary: Remove a datacenter
      description: |
        Makes the other datacenters forget one that you have shut down. First stop its servers,
        remove them from `retry_join_wan`, and wait until none counts as alive. A server that is
        down during the removal learns of it when it returns.

        Until you remove a stopped datacenter, the mesh keeps trusting all old root certificates,
        because that datacenter might still use them.

        An unknown query parameter is rejected with status 400, so that a typo cannot change more
        than you intended.
      parameters:
        - name: name
          in: path
          required: true
          description: The datacenter to remove.
          schema:
            type: string
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: The datacenter was removed.
        '400':
          description: >-
            The removal was refused, for example because the datacenter has a running server, or
            is the primary while access control is on.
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
        '507':
          $ref: '#/components/responses/DiskFull'
  /v1/kv-copies/{key}:
    get:
      tags: [Datacenters]
      operationId: listUnpurgedReplicas
      summary: List the replicas that may still have erased values
      description: |
        A purge, or turning the history off, also erases old values in the datacenters that
        replicate the keys. This endpoint lists the datacenters that have not confirmed it yet.
        They catch up by themselves.
      parameters:
        - name: key
          in: path
          required: true
          description: The key or prefix.
          schema:
            type: string
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The datacenters that may still have the old values.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/UnpurgedReplica'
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
  /v1/operator/copies:
    get:
      tags: [Datacenters]
      operationId: listReplicaDifferences
      summary: List how a replica differs from its source
      description: |
        Lists the tokens, policies, roles, keys and configuration entries that differ between this
        datacenter and the one that it replicates from. Differences can arise after a restore, a
        disk rollback or the loss of a primary. They also arise if a datacenter had data of its
        own before replication began.

        The response shows up to 1,000 differences, and only those that the token may read.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The differences.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/ReplicaDifferences'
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
    put:
      tags: [Datacenters]
      operationId: resolveReplicaDifferences
      summary: Resolve the differences of a replica
      description: |
        Makes a replica and its source equal. `Keep` says which side is right:

        - `copy` writes this datacenter's versions, including deletions, to the source, which
          passes them to the other replicas. The token must work in all datacenters. The request
          is refused while this datacenter is not currently replicating from the source, or if one
          of its configuration entries would break the source's configuration.
        - `source` replaces this datacenter's differing objects with the source's versions. **A
          token that was revoked here becomes valid again if the source still has it**, unless a
          logout or the deletion of its auth method revoked it. The request is refused if it would
          drop a policy or role that a local token still has. Each datacenter with differences
          needs its own request.

        The token also needs permission to write the objects that differ.

        An unknown query parameter is rejected with status 400, so that a typo cannot change more
        than you intended.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      requestBody:
        description: Which side to keep, and for which objects. At most 512 KiB.
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/ReplicaResolution'
      responses:
        '200':
          description: The differences that were resolved.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/ReplicaDifferences'
        '400':
          description: >-
            The body is invalid, or the request was refused. The message gives the reason.
          content:
            text/plain:
              schema:
                type: string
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
        '507':
          $ref: '#/components/responses/DiskFull'
  /v1/operator/promote/{name}:
    put:
      tags: [Datacenters]
      operationId: promoteDatacenter
      summary: Make a datacenter the primary
      description: |
        Moves the primary to another datacenter, and waits for the others to follow. No restart is
        needed, and the promotion overrides `primary_datacenter`. The token also needs
        `acl:write`.

        If the old primary answers, it hands over first, and no write is lost. Otherwise the new
        primary takes over at once, and the old one follows when it returns.

        Without `force`, the promotion is refused if the datacenter:

        - lags behind another datacenter, or has not finished its first replication
        - has data that differs from its source
        - lacks `acl.enable_token_replication`
        - has access control or the mesh turned off, although other datacenters have it turned on

        A promotion is refused while any datacenter runs a version of Tribune that is too old to
        support promotions.

        An unknown query parameter is rejected with status 400, so that a typo cannot change more
        than you intended.
      parameters:
        - name: name
          in: path
          required: true
          description: The datacenter that should become the primary.
          schema:
            type: string
        - name: force
          in: query
          description: >-
            Promotes the datacenter despite the obstacles. The other datacenters then keep the
            replicated objects that the new primary lacks, and `tribune operator copies` lists
            them.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The datacenter is the primary.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/PrimaryPromotion'
        '400':
          description: A parameter is invalid, or there is no such datacenter.
          content:
            text/plain:
              schema:
                type: string
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          description: >-
            The promotion was refused, or the datacenter has not taken over yet. The message
            says which.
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
        '507':
          $ref: '#/components/responses/DiskFull'
  /v1/dry-run/operator/promote/{name}:
    put:
      tags: [Datacenters]
      operationId: dryRunPromoteDatacenter
      summary: Preview a promotion
      description: |
        Takes the same request as `PUT /v1/operator/promote/{name}`, but changes nothing. The
        response lists what stands in the way, and the data that the new primary would lack.
      parameters:
        - name: name
          in: path
          required: true
          description: The datacenter that should become the primary.
          schema:
            type: string
        - name: force
          in: query
          description: >-
            Promotes the datacenter despite the obstacles. The other datacenters then keep the
            replicated objects that the new primary lacks, and `tribune operator copies` lists
            them.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: >-
            What the promotion would do. Without `force`, it would be refused if there are
            `Obstacles`.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/PrimaryPromotion'
        '400':
          description: A parameter is invalid, or there is no such datacenter.
          content:
            text/plain:
              schema:
                type: string
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          description: >-
            The datacenter cannot take over, for example because it runs an older version.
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
    DatacenterState:
      type: object
      description: The state of one datacenter.
      required: [Name, Servers, AliveServers, RoundTripMs, Error, Report]
      properties:
        Name:
          type: string
          description: The name of the datacenter.
        Servers:
          type: integer
          minimum: 0
          description: The number of its servers.
        AliveServers:
          type: integer
          minimum: 0
          description: The number of its servers that respond to gossip.
        RoundTripMs:
          type: [number, 'null']
          description: >-
            The round-trip time from the agent's datacenter, in milliseconds. It is `null`
            for the agent's own datacenter, and until it has been measured.
        Error:
          type: string
          description: Why there is no `Report`. Empty if there is one.
        ErrorCode:
          type: string
          enum: [no-answer, name-conflict, earlier-version, agent-cut-off]
          description: The same as `Error`, for programs. Missing if there is a `Report`.
        Report:
          anyOf:
            - $ref: '#/components/schemas/DatacenterSelfReport'
            - type: 'null'
          description: >-
            What a server of the datacenter says about it, or `null` if `Error` is set.
    DatacenterSelfReport:
      type: object
      description: What a server says about its own datacenter.
      required: [HasLeader, Primary, Replication, Incomplete]
      properties:
        HasLeader:
          type: boolean
          description: True if the datacenter has a leader.
        Primary:
          type: string
          description: >-
            The primary datacenter. Always set if access control is enabled. Otherwise it is set
            only if the mesh is enabled, and either a secondary has been promoted to primary or
            the datacenters disagree about which is the primary.
        Replication:
          type: array
          items:
            $ref: '#/components/schemas/ReplicationState'
          description: The data that the datacenter replicates from others.
        Incomplete:
          type: boolean
          description: >-
            True if `Replication` leaves out prefixes that the token may not see.
    ReplicationState:
      type: object
      description: Data that a datacenter replicates from another one.
      required: [Prefix, Source, LagMs, Error]
      properties:
        Prefix:
          type: string
          description: >-
            A prefix of keys, `mesh entries` for configuration entries, or an empty string
            for tokens and policies.
        Source:
          type: string
          description: The datacenter that the data comes from.
        LagMs:
          type: integer
          minimum: 0
          description: >-
            The time since the data was last known to match the source, in milliseconds.
            It is `0` while the data is up to date.
        Error:
          type: string
          description: Why the last attempt to replicate failed. Empty if it succeeded.
    DatacenterLinkTest:
      type: object
      description: The result of one test between two datacenters.
      required: [From, To, Link, State, Detail]
      properties:
        From:
          type: string
          description: The datacenter that connects.
        To:
          type: string
          description: The datacenter that it connects to.
        Link:
          type: string
          enum: [gossip, port, tls, key, primary, token, replication]
          description: >-
            What was tested. `key` is the gossip key, and `primary` is whether both agree
            on the primary.
        State:
          type: string
          enum: [ok, broken, untested, unused]
          description: >-
            The result. `untested` means that an earlier test failed, and `unused` that
            the configuration does not use the feature.
        Detail:
          type: string
          description: Which servers took part, and the cause if the test failed.
    UnpurgedReplica:
      type: object
      description: >-
        A datacenter that may still have old values that were erased in the source.
      required: [Datacenter, Why]
      properties:
        Datacenter:
          type: string
          description: The name of the datacenter.
        Why:
          type: string
          description: Why the values may still be there, and what happens next.
    ReplicaDifferences:
      type: object
      description: The differences between a datacenter and its sources.
      required: [Datacenter, Count, Rows]
      properties:
        Datacenter:
          type: string
          description: The datacenter that replicates the data.
        Count:
          type: integer
          minimum: 0
          description: >-
            The number of all differences, including those that `Rows` leaves out.
        Rows:
          type: array
          items:
            $ref: '#/components/schemas/ReplicaDifference'
          description: The differences.
    ReplicaDifference:
      type: object
      description: An object that differs between two datacenters.
      required: [Kind, Name, Source, State, CopyContent, SourceContent]
      properties:
        Kind:
          type: string
          description: >-
            `token`, `policy`, `role`, `key`, or the kind of a configuration entry.
        Name:
          type: string
          description: The accessor ID of a token, or the name of anything else.
        Source:
          type: string
          description: The datacenter that the object is compared with.
        State:
          type: string
          description: How the object differs, such as `only in the copy`.
        CopyContent:
          type: [string, 'null']
          description: The object in the replica, or `null` if it does not exist there.
        SourceContent:
          type: [string, 'null']
          description: The object in the source, or `null` if it does not exist there.
    ReplicaResolution:
      type: object
      description: A request to make a replica and its source equal.
      required: [Keep]
      properties:
        Keep:
          type: string
          enum: [copy, source]
          description: The side whose version is kept.
        Names:
          type: array
          items:
            type: string
          description: >-
            The objects to make equal in the replica and its source, each as `NAME` or
            `KIND/NAME`, such as `key/app/color` or `policy/web`. An empty list selects all. If
            you name a token, also name those of its policies and roles that differ between the
            two.
      additionalProperties: false
    PrimaryPromotion:
      type: object
      description: The result of a promotion, or of its dry run.
      required:
        - Datacenter
        - Previous
        - Obstacles
        - Unanswered
        - Missing
        - IsDone
        - Following
        - Pending
      properties:
        Datacenter:
          type: string
          description: The datacenter that is promoted.
        Previous:
          type: string
          description: The datacenter that was the primary until now.
        Obstacles:
          type: array
          items:
            type: string
          description: The reasons why the promotion is refused without `force`.
        Unanswered:
          type: array
          items:
            type: string
          description: >-
            The datacenters that did not answer, so that their data could not be compared.
        Missing:
          $ref: '#/components/schemas/ReplicaDifferences'
          description: >-
            The data that other datacenters have, but the promoted datacenter lacks.
        IsDone:
          type: boolean
          description: True if the datacenter is now the primary.
        Following:
          type: array
          items:
            type: string
          description: The datacenters that follow the new primary.
        Pending:
          type: array
          items:
            type: string
          description: The datacenters that have not yet confirmed that they follow it.
