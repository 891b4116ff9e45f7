# Pushes, staged rollouts, and the keys that a node applies.
paths:
  /v1/kv-push/{prefix}:
    get:
      tags: [Pushes and sync]
      operationId: listRollouts
      summary: List staged rollouts
      description: |
        Lists the running and recently ended rollouts whose prefix overlaps this one. The servers
        remember the last 16 rollouts that have ended.
      parameters:
        - name: prefix
          in: path
          required: true
          description: The prefix. Leave it empty to list all rollouts.
          schema:
            type: string
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The rollouts, newest first.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/StagedRollout'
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
      tags: [Pushes and sync]
      operationId: pushKeys
      summary: Write many keys at once
      description: |
        Writes and deletes up to 10,000 keys under a prefix in one atomic change. Keys that the
        body does not name stay as they are. Keys that a session has locked are skipped, and
        listed in `Held`.

        With `to` or `percent`, the push becomes a staged rollout, and the response arrives as
        soon as the rollout has started. The selected nodes get the new values step by step, in
        the order of their names. A last step writes the keys for all nodes and readers. If a step
        fails, the servers revert the rollout. Follow its progress with `GET
        /v1/kv-push/{prefix}`.

        Only nodes that apply the keys with a `sync` block, `tribune sync` or `tribune run` take
        part in the steps. A node that already has a critical check waits for the last step. To
        start a rollout, the token must also be able to read all the nodes that apply the keys,
        and the prefixes that they apply.

        An unknown query parameter is rejected with status 400, so that a typo cannot change more
        than you intended.
      parameters:
        - name: prefix
          in: path
          required: true
          description: >-
            The prefix that contains all the keys. For a staged rollout, it must end with
            a slash or be empty.
          schema:
            type: string
        - name: cas
          in: query
          description: >-
            Fails with status 409 if the prefix has changed after this index. Use the `X-Consul-Index`
            from listing the prefix.
          schema:
            type: integer
            minimum: 0
        - name: reason
          in: query
          description: >-
            The reason for the change, which is kept in the history of the keys. At most
            512 bytes.
          schema:
            type: string
        - name: to
          in: query
          description: >-
            Starts a staged rollout with the nodes that match this filter, such as `Meta.zone
            == "a"`. The filter has the same fields as for `/v1/catalog/nodes`.
          schema:
            type: string
        - name: percent
          in: query
          description: >-
            Starts a staged rollout that reaches a growing share of the nodes, such as `10,50,100`.
            Give up to 20 increasing numbers from 1 to 100. With `to`, they are shares of
            the matching nodes.
          schema:
            type: string
        - name: hold
          in: query
          description: >-
            How long each step waits before it looks at the health checks. Make it longer
            than the intervals of your checks. Only for a staged rollout.
          schema:
            type: string
            default: 15s
        - name: timeout
          in: query
          description: >-
            How long each step waits for its nodes to report. Only for a staged rollout.
          schema:
            type: string
            default: 2m
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      requestBody:
        description: The keys to write or delete.
        required: true
        content:
          application/json:
            schema:
              type: array
              items:
                $ref: '#/components/schemas/PushEdit'
      responses:
        '200':
          description: The keys were written, or the rollout has started.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/KeysWritten'
        '400':
          description: >-
            A parameter or a key is invalid, or no healthy node would take part in the staged
            rollout.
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
        '409':
          description: >-
            A key does not have its `Index`, the prefix has changed after `cas`, a running
            rollout overlaps the prefix, or the keys are replicated from another datacenter.
            Nothing was written.
          content:
            text/plain:
              schema:
                type: string
        '413':
          description: >-
            The push has more than 10,000 keys or 16 MiB of values, a key is longer than
            4 KiB, or a value exceeds the size limit for one key.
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
    delete:
      tags: [Pushes and sync]
      operationId: stopRollout
      summary: Stop a staged rollout
      description: |
        Stops the running rollout and reverts it. If the rollout has already written its keys, the
        old values are restored only if nobody has changed the keys since.

        An unknown query parameter is rejected with status 400, so that a typo cannot change more
        than you intended.
      parameters:
        - name: prefix
          in: path
          required: true
          description: The prefix of the rollout.
          schema:
            type: string
        - name: id
          in: query
          description: Stops the rollout only if it has this ID.
          schema:
            type: integer
            minimum: 0
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The rollout was stopped.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/KeysWritten'
        '400':
          description: A parameter is invalid, or no such rollout is running.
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
  /v1/dry-run/kv-push/{prefix}:
    put:
      tags: [Pushes and sync]
      operationId: dryRunPushKeys
      summary: Preview a push
      description: |
        Takes the same request as `PUT /v1/kv-push/{prefix}`, but writes nothing. If the push
        would fail, the response is the error that the push would return.
      parameters:
        - name: prefix
          in: path
          required: true
          description: >-
            The prefix that contains all the keys. For a staged rollout, it must end with
            a slash or be empty.
          schema:
            type: string
        - name: cas
          in: query
          description: >-
            Fails with status 409 if the prefix has changed after this index. Use the `X-Consul-Index`
            from listing the prefix.
          schema:
            type: integer
            minimum: 0
        - name: reason
          in: query
          description: >-
            The reason for the change, which is kept in the history of the keys. At most
            512 bytes.
          schema:
            type: string
        - name: to
          in: query
          description: >-
            Starts a staged rollout with the nodes that match this filter, such as `Meta.zone
            == "a"`. The filter has the same fields as for `/v1/catalog/nodes`.
          schema:
            type: string
        - name: percent
          in: query
          description: >-
            Starts a staged rollout that reaches a growing share of the nodes, such as `10,50,100`.
            Give up to 20 increasing numbers from 1 to 100. With `to`, they are shares of
            the matching nodes.
          schema:
            type: string
        - name: hold
          in: query
          description: >-
            How long each step waits before it looks at the health checks. Make it longer
            than the intervals of your checks. Only for a staged rollout.
          schema:
            type: string
            default: 15s
        - name: timeout
          in: query
          description: >-
            How long each step waits for its nodes to report. Only for a staged rollout.
          schema:
            type: string
            default: 2m
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      requestBody:
        description: The keys to write or delete.
        required: true
        content:
          application/json:
            schema:
              type: array
              items:
                $ref: '#/components/schemas/PushEdit'
      responses:
        '200':
          description: >-
            The keys that the push would change. Locked keys and keys that already have
            the value are left out.
          content:
            application/json:
              schema:
                type: array
                items:
                  type: string
        '400':
          description: >-
            A parameter or a key is invalid, or no healthy node would take part in the staged
            rollout.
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
        '409':
          description: >-
            A key does not have its `Index`, the prefix has changed after `cas`, a running
            rollout overlaps the prefix, or the keys are replicated from another datacenter.
            Nothing was written.
          content:
            text/plain:
              schema:
                type: string
        '413':
          description: >-
            The push has more than 10,000 keys or 16 MiB of values, a key is longer than
            4 KiB, or a value exceeds the size limit for one key.
          content:
            text/plain:
              schema:
                type: string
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
  /v1/agent/kv/{prefix}:
    get:
      tags: [Pushes and sync]
      operationId: readNodeKeys
      summary: Read the keys that this node should use
      description: |
        Returns the keys under a prefix, including the new values of any staged rollout that has
        reached this node. `tribune sync` and `tribune run` use this endpoint. The agent answers
        from its own copy of the keys, so the endpoint keeps working while the servers are down.

        The token must be able to read the whole prefix. Otherwise the request is denied instead
        of filtered, because a missing key would look like a deletion.

        To wait for a change, send `Version.Index` from the last response as `index`, and
        `StepsIndex` as `steps`.
      parameters:
        - name: prefix
          in: path
          required: true
          description: The prefix.
          schema:
            type: string
        - name: index
          in: query
          description: >-
            Blocks until the stored keys have changed after this index. `steps` and `cluster` add
            other events to wait for.
          schema:
            type: integer
            minimum: 0
        - name: steps
          in: query
          description: >-
            The `StepsIndex` of the previous response. With `index`, the query then also returns
            when a staged rollout gives this node new values, or is over.
          schema:
            type: integer
            minimum: 0
        - name: cluster
          in: query
          description: >-
            The `Origin.Cluster` of the previous response. With `index`, the query then also
            returns if the agent seems to have switched to a different cluster, where your index
            means nothing.
          schema:
            type: string
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The keys.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/NodeKeySet'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          description: The agent does not have the keys yet, or is stopping.
          content:
            text/plain:
              schema:
                type: string
  /v1/agent/sync:
    get:
      tags: [Pushes and sync]
      operationId: listSyncStatuses
      summary: List what this node has applied
      description: |
        Returns the status of each `sync` block of this agent, and of each `tribune sync` or
        `tribune run` process that reports to it. An entry is shown only if the token may read its
        whole prefix.
      parameters:
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: One entry for each block or process.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/KeySyncStatus'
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
      tags: [Pushes and sync]
      operationId: reportSyncStatus
      summary: Report what a process has applied
      description: |
        Tells the agent which version of the keys a process has applied. `tribune sync` and
        `tribune run` send this report, and staged rollouts wait for it. Repeat the report before
        its `ttl` ends.

        The token must also be able to read the whole prefix. A reported failure can stop a staged
        rollout.
      parameters:
        - name: ttl
          in: query
          description: >-
            How long the agent keeps the report, at most 30 seconds. `0` removes the report.
          schema:
            type: string
            default: 30s
      requestBody:
        description: The status. It needs a `Name`, and can hold about 4 KiB.
        required: true
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/KeySyncStatus'
      responses:
        '200':
          description: The agent has recorded the report.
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
          description: >-
            64 processes already report to this agent, or the agent is overloaded.
          content:
            text/plain:
              schema:
                type: string
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
components:
  schemas:
    PushEdit:
      type: object
      description: The change to one key in a push.
      required: [Key]
      properties:
        Key:
          type: string
          description: The full name of the key, including the prefix.
        Value:
          type: [string, 'null']
          contentEncoding: base64
          description: The new value in base64. The default is an empty value.
        Flags:
          type: integer
          minimum: 0
          description: A number to store with the key.
        Delete:
          type: boolean
          description: Deletes the key instead of writing it.
        Index:
          type: [integer, 'null']
          minimum: 0
          description: >-
            The modify index that the key must have, or `0` if the key must not exist. Otherwise
            the push fails with status 409.
    StagedRollout:
      type: object
      description: A push that reaches the nodes in steps.
      required:
        - ID
        - Prefix
        - Time
        - Author
        - Reason
        - Keys
        - Steps
        - Step
        - Written
        - State
        - Error
      properties:
        ID:
          type: integer
          minimum: 0
          description: The ID of the rollout, which the push returned as `Index`.
        Prefix:
          type: string
          description: The prefix of the keys.
        Time:
          type: string
          format: date-time
          description: When the rollout started.
        Author:
          type: string
          description: >-
            Who started the rollout, as a token's accessor ID or a client's address.
        Reason:
          type: string
          description: The reason that the author gave.
        Keys:
          type: integer
          minimum: 0
          description: The number of keys that the rollout changes.
        Steps:
          type: array
          items:
            type: array
            items:
              type: string
          description: >-
            For each step, the nodes that get the new values in it. The last step, which
            writes the keys for all nodes, is not listed.
        Step:
          type: integer
          minimum: 0
          description: >-
            The current step, counting from 1. After the rollout has ended, this is the
            last step that ran.
        Written:
          type: integer
          minimum: 0
          description: >-
            The index at which the keys were written, or `0` if they have not been written.
        State:
          type: string
          enum: [running, done, undone, failed]
          description: >-
            `undone` means that the rollout was stopped and reverted. `failed` means that
            it failed after writing the keys, and was not reverted because somebody has
            changed them since.
        Error:
          type: string
          description: Why the rollout was stopped early. Empty otherwise.
    KeySetVersion:
      type: object
      description: Identifies one version of the keys under a prefix.
      properties:
        Index:
          type: integer
          minimum: 0
          description: The index of the stored keys.
        Pushes:
          type: array
          items:
            type: integer
            minimum: 0
          description: >-
            The IDs of the staged rollouts whose values this version includes, although
            they are not stored yet.
    NodeKeySet:
      type: object
      description: The keys under a prefix, as one node should use them.
      required: [Version, StepsIndex, Keys, Origin]
      properties:
        Version:
          $ref: '#/components/schemas/KeySetVersion'
          description: The version of these keys.
        StepsIndex:
          type: integer
          minimum: 0
          description: >-
            An index that grows when a staged rollout gives this node new values, or is over. To
            wait for that, send it as `steps` in the next blocking query. It is `0` if the agent
            could not read the state of the rollouts.
        Keys:
          type: array
          items:
            $ref: '#/components/schemas/KeyState'
          description: The keys.
        Origin:
          anyOf:
            - $ref: '#/components/schemas/KeySetOrigin'
            - type: 'null'
          description: >-
            The cluster that the keys come from, or `null` if the server is too old to say.
    KeySetOrigin:
      type: object
      description: >-
        Identifies a cluster and its last restore. If either field changes between two reads, the
        data was replaced. A key that is now missing may then be absent from the new data,
        although nobody deleted it.
      required: [Cluster, StartIndex]
      properties:
        Cluster:
          type: string
          description: The ID of the cluster. Empty if it is unknown.
        StartIndex:
          type: integer
          minimum: 0
          description: >-
            The index of the cluster's last full restore or recovery, or `1` if there was
            none.
    KeySyncStatus:
      type: object
      description: >-
        The status of a `sync` block, or of a `tribune sync` or `tribune run` process.
      required: [Name]
      properties:
        Name:
          type: string
          description: The directory, file or program that receives the keys.
        Prefix:
          type: string
          description: The prefix of the keys.
        Applied:
          anyOf:
            - $ref: '#/components/schemas/KeySetVersion'
            - type: 'null'
          description: The version that was last applied, or `null` if none was.
        Hash:
          type: string
          description: >-
            The SHA-256 hash of the files or environment variables that the node last produced
            from the keys. Equal hashes mean equal contents.
        Failed:
          anyOf:
            - $ref: '#/components/schemas/KeySetVersion'
            - type: 'null'
          description: >-
            The version that could not be applied, or `null` if there is no lasting failure.
            Its index is `0` if no version can succeed, for example because the token may
            not read the keys.
        Error:
          type: string
          description: Why applying the keys failed. Empty if it did not.
