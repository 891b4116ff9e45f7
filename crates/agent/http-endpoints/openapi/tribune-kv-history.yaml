# Undo, purge, retention limits and dry runs for keys.
paths:
  /v1/kv-undo/{key}:
    put:
      tags: [Key history]
      operationId: undoKeys
      summary: Undo changes to keys
      description: |
        Writes a key, or all keys under a prefix, as they were at an earlier index. The undo is
        atomic, and appears in the history as a new change.

        An undo never changes a key that a session has locked. The undo of a prefix skips such
        keys and lists them in `Held`. The undo of a single locked key fails. The undo of a prefix
        also skips keys whose history is turned off, and keys that were locked at the index that
        you return to, so that it does not recreate the lock key of an ended session.

        An unknown query parameter is rejected with status 400, so that a typo cannot change more
        than you intended.
      parameters:
        - name: key
          in: path
          required: true
          description: >-
            The key or prefix, which may contain slashes. A path that ends with a slash
            is a prefix.
          schema:
            type: string
        - name: recurse
          in: query
          description: >-
            Treats the path as a prefix. To act on all keys, leave the path empty and set
            `recurse`. A path that ends with a slash is a prefix even without this parameter.
            With `recurse=false`, it names a single key.
          schema:
            type: boolean
        - name: index
          in: query
          description: The index to go back to. Without it, the last change is undone.
          schema:
            type: integer
            minimum: 0
        - name: cas
          in: query
          description: >-
            Fails with status 409 if one of the keys has changed after this index.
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
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The keys were written.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/KeysWritten'
        '400':
          description: >-
            A parameter is invalid, or the history cannot answer the request. The message
            gives the reason.
          content:
            text/plain:
              schema:
                type: string
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          description: >-
            The undo conflicts with the current state. For example, a key has changed after
            `cas`, the key is locked, a staged rollout overlaps the prefix, or the keys
            are replicated from another datacenter. Nothing was written.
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
  /v1/dry-run/kv-undo/{key}:
    put:
      tags: [Key history]
      operationId: dryRunUndoKeys
      summary: Preview an undo
      description: |
        Takes the same request as `PUT /v1/kv-undo/{key}`, but writes nothing. If the undo would
        fail, the response is the error that the undo would return.
      parameters:
        - name: key
          in: path
          required: true
          description: >-
            The key or prefix, which may contain slashes. A path that ends with a slash
            is a prefix.
          schema:
            type: string
        - name: recurse
          in: query
          description: >-
            Treats the path as a prefix. To act on all keys, leave the path empty and set
            `recurse`. A path that ends with a slash is a prefix even without this parameter.
            With `recurse=false`, it names a single key.
          schema:
            type: boolean
        - name: index
          in: query
          description: The index to go back to. Without it, the last change is undone.
          schema:
            type: integer
            minimum: 0
        - name: cas
          in: query
          description: >-
            Fails with status 409 if one of the keys has changed after this index.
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
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The changes that the undo would make.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/KeyChange'
        '400':
          description: >-
            A parameter is invalid, or the history cannot answer the request. The message
            gives the reason.
          content:
            text/plain:
              schema:
                type: string
        '403':
          $ref: '#/components/responses/Forbidden'
        '409':
          description: >-
            The undo conflicts with the current state. For example, a key has changed after
            `cas`, the key is locked, a staged rollout overlaps the prefix, or the keys
            are replicated from another datacenter. Nothing was written.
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
  /v1/kv-purge/{key}:
    put:
      tags: [Key history]
      operationId: purgeKeyHistory
      summary: Erase the old values of keys
      description: |
        Erases the old values of a key, or of all keys under a prefix, from the history. Use it
        after a secret has been stored by mistake. The current values stay, and so do the authors
        and times of the old versions.

        Erased values remain in existing backups, and in the servers' logs and snapshots until
        those are replaced. Datacenters that replicate the keys erase the values too. `GET
        /v1/kv-copies/{key}` lists the datacenters that have not done so yet.

        An unknown query parameter is rejected with status 400, so that a typo cannot change more
        than you intended.
      parameters:
        - name: key
          in: path
          required: true
          description: >-
            The key or prefix, which may contain slashes. A path that ends with a slash
            is a prefix.
          schema:
            type: string
        - name: recurse
          in: query
          description: >-
            Treats the path as a prefix. To act on all keys, leave the path empty and set
            `recurse`. A path that ends with a slash is a prefix even without this parameter.
            With `recurse=false`, it names a single key.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The old values were erased.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/KeysWritten'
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
        '507':
          $ref: '#/components/responses/DiskFull'
  /v1/kv-limits/{prefix}:
    get:
      tags: [Key history]
      operationId: listKeyHistoryLimits
      summary: List the limits of the history
      description: |
        Lists the limits that are set for the prefix, for the prefixes that contain it, and for
        the prefixes below it.
      parameters:
        - name: prefix
          in: path
          required: true
          description: The prefix. Leave it empty to list all limits.
          schema:
            type: string
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The limits, sorted by prefix.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/KeyHistoryLimits'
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
      tags: [Key history]
      operationId: setKeyHistoryLimits
      summary: Set the limits of the history
      description: |
        Sets how much history the servers keep for the keys under a prefix. A limit that you omit
        keeps the value that applies to the prefix now. By default, the servers keep 20 changes of
        each key for 90 days, in at most 64 MiB. Up to 64 prefixes can have limits of their own.

        An unknown query parameter is rejected with status 400, so that a typo cannot change more
        than you intended.
      parameters:
        - name: prefix
          in: path
          required: true
          description: The prefix. Leave it empty to set the limits for all keys.
          schema:
            type: string
        - name: history
          in: query
          description: >-
            How many changes to keep for each key. `0` turns the history off and erases
            it.
          schema:
            type: integer
            minimum: 0
            maximum: 1000
        - name: age
          in: query
          description: >-
            How long to keep a change, such as `48h`. It must be greater than zero.
          schema:
            type: string
        - name: bytes
          in: query
          description: The size limit of the prefix's history, in bytes.
          schema:
            type: integer
            minimum: 1
            maximum: 1099511627776
        - name: all
          in: query
          description: >-
            Confirms that you want to erase the history of all keys. It is required for
            `history=0` with an empty prefix.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The limits were set. The body is `true`.
          content:
            application/json:
              schema:
                type: boolean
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
        '507':
          $ref: '#/components/responses/DiskFull'
    delete:
      tags: [Key history]
      operationId: deleteKeyHistoryLimits
      summary: Remove the limits of a prefix
      description: |
        Removes the limits that are set for this exact prefix. Its keys then follow the limits of
        the nearest parent prefix that has limits, such as `app/` for `app/web/`.

        An unknown query parameter is rejected with status 400, so that a typo cannot change more
        than you intended.
      parameters:
        - name: prefix
          in: path
          required: true
          description: The prefix.
          schema:
            type: string
        - name: all
          in: query
          description: Accepted as for `PUT`, but has no effect.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The limits were removed. The body is `true`.
          content:
            application/json:
              schema:
                type: boolean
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
        '507':
          $ref: '#/components/responses/DiskFull'
  /v1/dry-run/kv/{key}:
    put:
      tags: [Key history]
      operationId: dryRunPutKey
      summary: Preview a write to a key
      description: |
        Takes the same request as `PUT /v1/kv/{key}`, but writes nothing. The response says what
        would change, and which nodes and clients would be notified. If the servers would refuse
        the write, the status is still 200 and `Refused` gives the reason. A dry run ignores
        lock-delays.

        Use at most one of `cas`, `acquire` and `release`.
      parameters:
        - name: key
          in: path
          required: true
          description: The key, which may contain slashes.
          schema:
            type: string
        - name: flags
          in: query
          description: A number to store with the key.
          schema:
            type: integer
            minimum: 0
        - name: cas
          in: query
          description: >-
            Writes only if the key has this modify index. With `0`, the key must not exist.
          schema:
            type: integer
            minimum: 0
        - name: acquire
          in: query
          description: The ID of a session that would lock the key.
          schema:
            type: string
        - name: release
          in: query
          description: The ID of a session that would unlock the key.
          schema:
            type: string
        - name: reason
          in: query
          description: >-
            The reason for the change, which is kept in the history of the keys. At most
            512 bytes.
          schema:
            type: string
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      requestBody:
        description: The value.
        required: false
        content:
          application/octet-stream:
            schema:
              type: string
              format: binary
      responses:
        '200':
          description: What the write would do.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/KeyDryRun'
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
    delete:
      tags: [Key history]
      operationId: dryRunDeleteKey
      summary: Preview the deletion of keys
      description: |
        Takes the same request as `DELETE /v1/kv/{key}`, but deletes nothing. The response says
        what would change, and which nodes and clients would be notified. If the servers would
        refuse the deletion, the status is still 200 and `Refused` gives the reason.
      parameters:
        - name: key
          in: path
          required: true
          description: The key, or with `recurse` the prefix.
          schema:
            type: string
        - name: recurse
          in: query
          description: >-
            Covers all keys that begin with the path. It cannot be combined with `cas`.
          schema:
            type: boolean
        - name: cas
          in: query
          description: Deletes only if the key has this modify index.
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
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: What the deletion would do.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/KeyDryRun'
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
    KeysWritten:
      type: object
      description: The result of a request that changes many keys at once.
      required: [Index, Keys]
      properties:
        Index:
          type: integer
          minimum: 0
          description: >-
            The index of the write. For a staged rollout, this is the rollout's ID.
        Keys:
          type: integer
          minimum: 0
          description: The number of keys that the request changes.
        Held:
          type: array
          items:
            type: string
          description: >-
            The keys that a push or an undo skipped because a session has locked them. Omitted
            if there are none.
    KeyState:
      type: object
      description: A key with its value, as `GET /v1/kv/{key}` returns it.
      required: [Key, Value, Flags, LockIndex, CreateIndex, ModifyIndex]
      properties:
        Key:
          type: string
          description: The name of the key.
        Value:
          type: [string, 'null']
          contentEncoding: base64
          description: The value in base64, or `null` if it is empty.
        Flags:
          type: integer
          minimum: 0
          description: The number that the writer stored with the key.
        LockIndex:
          type: integer
          minimum: 0
          description: How many times the key has been locked.
        Session:
          type: string
          description: >-
            The ID of the session that holds the lock. Omitted if the key is not locked.
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the key was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index at which the key last changed.
    KeyChange:
      type: object
      description: A key before and after a change.
      required: [Key, Before, After]
      properties:
        Key:
          type: string
          description: The name of the key.
        Before:
          anyOf:
            - $ref: '#/components/schemas/KeyState'
            - type: 'null'
          description: The key before the change, or `null` if the change creates it.
        After:
          anyOf:
            - $ref: '#/components/schemas/KeyState'
            - type: 'null'
          description: The key after the change, or `null` if the change deletes it.
    KeyHistoryLimits:
      type: object
      description: How much history is kept for the keys under a prefix.
      required: [Prefix, History, Age, Bytes, UsedBytes]
      properties:
        Prefix:
          type: string
          description: The prefix. The limits of the empty prefix apply to all keys.
        History:
          type: integer
          minimum: 0
          description: >-
            How many changes are kept for each key. `0` means that the history is off.
        Age:
          type: string
          description: How long a change is kept, such as `2160h0m0s`.
        Bytes:
          type: integer
          minimum: 0
          description: The size limit of the history, in bytes.
        UsedBytes:
          type: integer
          minimum: 0
          description: The current size of the history, in bytes.
    KeyDryRun:
      type: object
      description: What a write to the key/value store would do.
      required: [Refused, Changes, Nodes, Listeners]
      properties:
        Refused:
          type: string
          description: Why the write would be refused. Empty if it would succeed.
        Changes:
          type: array
          items:
            $ref: '#/components/schemas/KeyChange'
          description: The keys that would change.
        Nodes:
          type: array
          items:
            type: string
          description: >-
            The nodes that would apply the change with a `sync` block, `tribune sync` or
            `tribune run`.
        Listeners:
          type: array
          items:
            $ref: '#/components/schemas/KeyListener'
          description: The clients that watch the keys and would be notified.
    KeyListener:
      type: object
      description: A client that watches keys with a blocking query or the feed.
      required: [Node, Address, Key, Recurse, Feed]
      properties:
        Node:
          type: string
          description: The node whose agent the client uses.
        Address:
          type: string
          description: The client's IP address.
        Key:
          type: string
          description: The key or prefix that the client watches.
        Recurse:
          type: boolean
          description: True if `Key` is a prefix.
        Feed:
          type: boolean
          description: >-
            True if the client uses the feed, and false if it uses a blocking query.
