# Consul's endpoints for keys, transactions, sessions and events.
paths:
  /v1/kv/{key}:
    get:
      tags: [Key/value store]
      operationId: readKey
      summary: Read keys
      description: >-
        Returns a key as an array with one element, or all keys under a prefix. The parameters
        `history`, `at`, `diff` and `applied` exist only in Tribune, and reads that use them do not
        block.
      parameters:
        - name: key
          in: path
          required: true
          description: The name of the key, or a prefix. It may contain slashes.
          schema: {type: string}
        - name: recurse
          in: query
          description: Returns all keys that start with the path.
          schema: {type: boolean}
        - name: keys
          in: query
          description: Returns only the names of the keys that start with the path.
          schema: {type: boolean}
        - name: separator
          in: query
          description: >-
            With `keys`, cuts each name after the next occurrence of this string, such as `/`.
          schema: {type: string}
        - name: raw
          in: query
          description: Returns the value of one key without JSON or Base64.
          schema: {type: boolean}
        - name: history
          in: query
          description: Lists the versions of the key, newest first.
          schema: {type: boolean}
        - name: limit
          in: query
          description: With `history`, the number of versions. The default is 100.
          schema: {type: integer, minimum: 0}
        - name: before
          in: query
          description: With `history`, lists only versions before this index.
          schema: {type: integer, minimum: 0}
        - name: after
          in: query
          description: With `history`, lists only versions after this index.
          schema: {type: integer, minimum: 0}
        - name: values
          in: query
          description: With `history`, `false` leaves out the values.
          schema: {type: boolean}
        - name: at
          in: query
          description: Reads the keys as they were at this index.
          schema: {type: integer, minimum: 0}
        - name: diff
          in: query
          description: Lists the changes since this index. Without a value, lists the last change.
          schema: {type: string}
        - name: to
          in: query
          description: With `diff`, the index at which the range ends.
          schema: {type: integer, minimum: 0}
        - name: applied
          in: query
          description: >-
            Instead of the keys, lists the nodes that turn them into files or environment
            variables, and whether each is up to date as of this index. A bare `?applied` compares
            with the newest version of the keys.
          schema: {type: string}
        - name: written
          in: query
          description: >-
            With `applied=INDEX`, the number of keys that you wrote at that index. If fewer keys
            still have your values, a node at a later index is reported as `failed`.
          schema: {type: integer, minimum: 0}
        - name: push
          in: query
          description: >-
            With `applied`, the ID of a staged rollout. A node then counts as up to date if it
            uses that rollout's values.
          schema: {type: integer, minimum: 0}
        - name: failed
          in: query
          description: With `applied`, lists only the nodes that report an error.
          schema: {type: boolean}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: >-
            The keys. With `keys`, only their names; with `history`, their versions; with `diff`,
            their changes; with `applied`, the progress of the nodes; and with `raw`, the value
            itself.
          content:
            application/json:
              schema:
                anyOf:
                  - type: array
                    items: {$ref: '#/components/schemas/KvPair'}
                  - type: array
                    items: {type: string}
                  - type: array
                    items: {$ref: '#/components/schemas/KvHistoryEntry'}
                  - type: array
                    items: {$ref: '#/components/schemas/KvDifference'}
                  - $ref: '#/components/schemas/KvProgress'
            text/plain: {schema: {type: string}}
        '404': {description: No key matches. The body is empty.}
    put:
      tags: [Key/value store]
      operationId: writeKey
      summary: Write a key
      description: Creates or replaces a key. Use at most one of `cas`, `acquire` and `release`.
      parameters:
        - name: key
          in: path
          required: true
          description: The name of the key. It may contain slashes.
          schema: {type: string}
        - name: flags
          in: query
          description: A number to store with the key.
          schema: {type: integer, minimum: 0}
        - name: cas
          in: query
          description: >-
            Writes only if the key's `ModifyIndex` is this value. `0` writes only if the key does
            not exist.
          schema: {type: integer, minimum: 0}
        - name: acquire
          in: query
          description: Writes only if this session can take the key's lock.
          schema: {type: string}
        - name: release
          in: query
          description: Writes only if this session holds the key's lock, and releases the lock.
          schema: {type: string}
        - name: reason
          in: query
          description: A note for the key's history, of at most 512 bytes. Tribune only.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      requestBody:
        description: The value. Its size is limited by `limits.kv_max_value_size`.
        content:
          application/octet-stream: {schema: {type: string, format: binary}}
      responses:
        '200':
          description: '`true` if the key was written, and `false` if the condition did not hold.'
          content:
            application/json: {schema: {type: boolean}}
    delete:
      tags: [Key/value store]
      operationId: deleteKey
      summary: Delete keys
      description: >-
        Deletes a key, or all keys under a prefix. Deleting a key that does not exist succeeds.
        Unlike Consul, Tribune refuses unknown parameters here, so that a typing error cannot delete
        more than you intended.
      parameters:
        - name: key
          in: path
          required: true
          description: The name of the key, or a prefix. It may contain slashes.
          schema: {type: string}
        - name: recurse
          in: query
          description: Deletes all keys that start with the path. Even `recurse=false` does this.
          schema: {type: boolean}
        - name: cas
          in: query
          description: Deletes only if the key's `ModifyIndex` is this value.
          schema: {type: integer, minimum: 0}
        - name: reason
          in: query
          description: A note for the key's history, of at most 512 bytes. Tribune only.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: '`true`, or `false` if the condition did not hold.'
          content:
            application/json: {schema: {type: boolean}}
  /v1/txn:
    put:
      tags: [Key/value store]
      operationId: runTransaction
      summary: Run a transaction
      description: >-
        Runs up to 128 operations on keys, nodes, services and checks. Either all of them take
        effect, or none does. `stale` and `consistent` apply to transactions that only read.
      x-permission: what each operation would need on its own, such as `key:write`
      parameters:
        - name: reason
          in: query
          description: A note for the key's history, of at most 512 bytes. Tribune only.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      requestBody:
        required: true
        content:
          application/json:
            schema: {type: array, items: {$ref: '#/components/schemas/TxnOperation'}}
            example:
              - KV: {Verb: set, Key: app/mode, Value: b24=}
              - KV: {Verb: get, Key: app/mode}
      responses:
        '200':
          description: The transaction succeeded.
          content:
            application/json: {schema: {$ref: '#/components/schemas/TxnOutcome'}}
        '409':
          description: An operation failed, and nothing was changed.
          content:
            application/json: {schema: {$ref: '#/components/schemas/TxnOutcome'}}
  /v1/session/create:
    put:
      tags: [Sessions]
      operationId: createSession
      summary: Create a session
      description: >-
        Creates a session. The session ends when it is destroyed, when its TTL expires, when one of
        its checks becomes critical, or when its node is deregistered.
      parameters:
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              properties:
                Name: {type: string, description: A name for people to read.}
                Node:
                  type: string
                  description: The node of the session. The default is the agent's node.
                TTL:
                  type: string
                  description: >-
                    The time within which the session must be renewed, from `session_ttl_min` up to
                    `24h`.
                LockDelay:
                  anyOf: [{type: string}, {type: integer}]
                  description: >-
                    How long its locks stay unavailable after the session ends. The default is
                    `15s`.
                Behavior:
                  type: string
                  description: >-
                    `release` (the default) unlocks its keys when the session ends, and `delete`
                    deletes them.
                NodeChecks:
                  type: array
                  items: {type: string}
                  description: >-
                    The node checks that the session depends on. The default is `serfHealth`.
                ServiceChecks:
                  type: array
                  items: {$ref: '#/components/schemas/SessionCheck'}
                  description: The service checks that the session depends on.
                Checks:
                  type: array
                  items: {type: string}
                  description: The older name of `NodeChecks`.
            example: {Name: deploy, TTL: 30s}
      responses:
        '200':
          description: The session was created.
          content:
            application/json:
              schema:
                type: object
                required: [ID]
                properties:
                  ID: {type: string, description: The id of the new session.}
  /v1/session/destroy/{id}:
    put:
      tags: [Sessions]
      operationId: destroySession
      summary: Destroy a session
      description: >-
        Ends a session, and releases or deletes the keys that it has locked. Destroying a session
        that does not exist succeeds.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the session.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: Always `true`.
          content:
            application/json: {schema: {type: boolean}}
  /v1/session/renew/{id}:
    put:
      tags: [Sessions]
      operationId: renewSession
      summary: Renew a session
      description: Restarts the session's TTL.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the session.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: An array with the session.
          content:
            application/json: {schema: {type: array, items: {$ref: '#/components/schemas/Session'}}}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/session/info/{id}:
    get:
      tags: [Sessions]
      operationId: readSession
      summary: Read a session
      description: Returns one session.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the session.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: An array with the session, or an empty array.
          content:
            application/json: {schema: {type: array, items: {$ref: '#/components/schemas/Session'}}}
  /v1/session/node/{node}:
    get:
      tags: [Sessions]
      operationId: listNodeSessions
      summary: List a node's sessions
      description: Returns the sessions that belong to a node.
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
          description: The sessions.
          content:
            application/json: {schema: {type: array, items: {$ref: '#/components/schemas/Session'}}}
  /v1/session/list:
    get:
      tags: [Sessions]
      operationId: listSessions
      summary: List sessions
      description: Returns all sessions of the datacenter.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The sessions.
          content:
            application/json: {schema: {type: array, items: {$ref: '#/components/schemas/Session'}}}
  /v1/event/fire/{name}:
    put:
      tags: [Events]
      operationId: fireEvent
      summary: Fire an event
      description: >-
        Sends an event to all agents by gossip. Events are not stored by the servers, and neither
        their delivery nor their order is guaranteed.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the event.
          schema: {type: string}
        - name: node
          in: query
          description: Only for nodes whose name matches this regular expression.
          schema: {type: string}
        - name: service
          in: query
          description: Only for nodes with a service that matches this regular expression.
          schema: {type: string}
        - name: tag
          in: query
          description: >-
            With `service`, only for services with a tag that matches this regular expression.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      requestBody:
        description: The payload, of at most 300 bytes.
        content:
          application/octet-stream: {schema: {type: string, format: binary}}
      responses:
        '200':
          description: The event.
          content:
            application/json: {schema: {$ref: '#/components/schemas/UserEvent'}}
  /v1/event/list:
    get:
      tags: [Events]
      operationId: listEvents
      summary: List recent events
      description: >-
        Returns the last 256 events that this agent has received. The index of this endpoint is
        derived from the newest event, so it can also decrease.
      parameters:
        - name: name
          in: query
          description: Returns only events with this name.
          schema: {type: string}
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
      responses:
        '200':
          description: The events, oldest first.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/UserEvent'}}
components:
  schemas:
    KvPair:
      description: A key and its value.
      type: object
      required: [Key, Value, Flags, LockIndex]
      properties:
        Key: {type: string, description: The name of the key.}
        Value:
          type: [string, 'null']
          description: The value in Base64, or `null` if it is empty.
        Flags:
          type: integer
          minimum: 0
          description: A number that applications can store with the key.
        Session:
          type: string
          description: The session that holds the key's lock. Absent if the key is not locked.
        LockIndex:
          type: integer
          minimum: 0
          description: How often the key's lock has been acquired.
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    KvHistoryEntry:
      description: One version of a key.
      type: object
      required: [Key, Index, Time, Author, Reason, Deleted, Missing, Flags, Value]
      properties:
        Key: {type: string, description: The name of the key.}
        Index: {type: integer, minimum: 0, description: The index of the write.}
        Time:
          type: [string, 'null']
          description: When the version was written, or `null` if only its value is known.
        Author:
          type: string
          description: The accessor id of a token, the address of a client, or `server`.
        Reason: {type: string, description: The reason that was sent with the write.}
        IsUndo:
          type: boolean
          description: Present and true if an undo without a reason of its own wrote the version.
        Deleted: {type: boolean, description: Whether the write deleted the key.}
        Missing: {type: boolean, description: Whether the value was purged or is no longer kept.}
        Flags: {type: integer, minimum: 0, description: The flags of this version.}
        Value: {type: [string, 'null'], description: The value in Base64.}
    KvDifference:
      description: A key before and after a change.
      type: object
      required: [Key, Before, After]
      properties:
        Key: {type: string, description: The name of the key.}
        Before:
          anyOf: [{$ref: '#/components/schemas/KvPair'}, {type: 'null'}]
          description: The earlier state, or `null` if the key did not exist.
        After:
          anyOf: [{$ref: '#/components/schemas/KvPair'}, {type: 'null'}]
          description: The later state, or `null` if the key was deleted.
    KvProgress:
      description: Which nodes have applied the keys under a prefix.
      type: object
      required: [Nodes, Listeners, Incomplete]
      properties:
        Nodes:
          type: array
          items: {type: object}
          description: >-
            The nodes that apply the keys with `tribune sync` or `tribune run`, and their state.
        Listeners:
          type: array
          items: {$ref: '#/components/schemas/KeyListener'}
          description: The clients that only watch the keys.
        Incomplete: {type: boolean, description: Whether access control hides some of the nodes.}
        Applications:
          type: array
          items: {$ref: '#/components/schemas/ApplicationStatus'}
          description: >-
            The applications that listen to the keys as Nacos configurations. Absent if there are
            none.
    ApplicationStatus:
      description: >-
        The instances of one application that listen to a key through one agent, and that either
        all have its current value, or all lack it.
      type: object
      required: [Node, Key, Name, Current, Instances, Addresses]
      properties:
        Node: {type: string, description: The node whose agent the instances use.}
        Key: {type: string, description: The name of the key.}
        Name:
          type: string
          description: The name that the application has given itself. It may be empty.
        Current: {type: boolean, description: Whether the instances have the current value.}
        Instances: {type: integer, minimum: 0, description: The number of instances.}
        Addresses:
          type: array
          items: {type: string}
          description: Up to five IP addresses of the instances.
    TxnOperation:
      description: One operation of a transaction. Set one of its fields.
      type: object
      properties:
        KV: {$ref: '#/components/schemas/TxnKvOperation', description: An operation on a key.}
        Node:
          type: object
          description: An operation on a node.
          properties:
            Verb: {type: string, description: '`get`, `set`, `cas`, `delete` or `delete-cas`.'}
            Node: {$ref: '#/components/schemas/Node', description: The node.}
        Service:
          type: object
          description: An operation on a service instance.
          properties:
            Verb: {type: string, description: '`get`, `set`, `cas`, `delete` or `delete-cas`.'}
            Node: {type: string, description: The name of the node.}
            Service: {$ref: '#/components/schemas/NodeService', description: The instance.}
        Check:
          type: object
          description: An operation on a health check.
          properties:
            Verb: {type: string, description: '`get`, `set`, `cas`, `delete` or `delete-cas`.'}
            Check: {$ref: '#/components/schemas/HealthCheck', description: The check.}
    TxnKvOperation:
      description: An operation on a key within a transaction.
      type: object
      required: [Verb]
      properties:
        Verb:
          type: string
          enum:
            - set
            - cas
            - lock
            - unlock
            - get
            - get-or-empty
            - get-tree
            - check-index
            - check-session
            - check-not-exists
            - delete
            - delete-tree
            - delete-cas
          description: What to do.
        Key:
          type: string
          description: The name of the key, or the prefix for `get-tree` and `delete-tree`.
        Value: {type: [string, 'null'], description: The value in Base64.}
        Flags: {type: integer, minimum: 0, description: A number to store with the key.}
        Index:
          type: integer
          minimum: 0
          description: >-
            The `ModifyIndex` that the key must have, for `cas`, `delete-cas` and `check-index`.
        Session:
          type: string
          description: The session for `lock`, `unlock` and `check-session`.
    TxnOutcome:
      description: The outcome of a transaction.
      type: object
      required: [Results, Errors]
      properties:
        Results:
          type: [array, 'null']
          items:
            type: object
            properties:
              KV: {$ref: '#/components/schemas/KvPair', description: A key.}
              Node: {$ref: '#/components/schemas/Node', description: A node.}
              Service: {$ref: '#/components/schemas/NodeService', description: A service instance.}
              Check: {$ref: '#/components/schemas/HealthCheck', description: A health check.}
          description: >-
            The objects that the operations read or wrote, or `null` if the transaction failed.
        Errors:
          type: [array, 'null']
          items:
            type: object
            required: [OpIndex, What]
            properties:
              OpIndex:
                type: integer
                minimum: 0
                description: The position of the operation, starting at 0.
              What: {type: string, description: The error message.}
          description: The operations that failed, or `null` if the transaction succeeded.
    Session:
      description: A session, which can hold locks on keys.
      type: object
      required: [ID, Name, Node, LockDelay, Behavior, TTL]
      properties:
        ID: {type: string, description: The id of the session.}
        Name: {type: string, description: A name for people to read.}
        Node: {type: string, description: The node that the session belongs to.}
        LockDelay:
          type: integer
          description: How long its locks stay unavailable after the session ends, in nanoseconds.
        Behavior:
          type: string
          description: >-
            What happens to its locked keys when the session ends: `release` or `delete`.
        TTL:
          type: string
          description: >-
            The time within which the session must be renewed. Empty if it does not expire.
        NodeChecks:
          type: [array, 'null']
          items: {type: string}
          description: The node checks whose failure ends the session.
        ServiceChecks:
          type: [array, 'null']
          items: {$ref: '#/components/schemas/SessionCheck'}
          description: The service checks whose failure ends the session.
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    SessionCheck:
      description: A service check that a session depends on.
      type: object
      properties:
        ID: {type: string, description: The id of the check.}
    UserEvent:
      description: An event that a user has fired.
      type: object
      required: [ID, Name, Payload]
      properties:
        ID: {type: string, description: The id of the event.}
        Name: {type: string, description: The name of the event.}
        Payload: {type: [string, 'null'], description: The payload in Base64.}
        NodeFilter: {type: string, description: The regular expression for node names.}
        ServiceFilter: {type: string, description: The regular expression for service names.}
        TagFilter: {type: string, description: The regular expression for tags.}
        Version: {type: integer, minimum: 0, description: The version of the event's encoding.}
        LTime:
          type: integer
          minimum: 0
          description: >-
            The event's logical time in the gossip pool. It is 0 in the response to firing it.
