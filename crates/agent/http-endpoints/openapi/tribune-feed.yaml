# The stream of changes.
paths:
  /v1/feed:
    get:
      tags: [Feed]
      operationId: streamFeed
      summary: Stream changes
      description: |
        Sends a snapshot of the topics that you subscribe to, and then every change, as
        server-sent events. The stream contains only what the token may read.

        | Topic | Contents | Event |
        | --- | --- | --- |
        | `services`, `service:NAME` | all instances or those of one service, with their nodes and checks | `instance` |
        | `nodes` | the nodes | `node` |
        | `kv:PREFIX`, `key:NAME` | the keys under a prefix, or one key | `key` |
        | `checks`, `checks:node:NAME`, `checks:service:NAME` | all checks, or those of one node or service | `check` |
        | `config`, `config:KIND` | all configuration entries, or those of one kind | `config` |
        | `intentions` | the same as `config:service-intentions` | `config` |
        | `ca-roots` | the root certificates of the mesh, which need no token | `ca-root` |

        The data of these events is a `FeedChange`. Four more events describe the stream itself:

        - `reset` (`FeedReset`) tells you to forget everything that you have received. A snapshot
          follows.
        - `ready` (`FeedBookmark`) says that the snapshot is complete.
        - `bookmark` (`FeedBookmark`) arrives every five seconds, with a fresh event ID.
        - `error` (`FeedError`) ends the stream.

        To resume after a disconnection, send the `id` of the last event as `from` or
        `Last-Event-ID`, to any agent. With the same topics, nothing is missed or repeated. You
        get a `reset` instead if the server no longer has all the changes since then, or if the
        token's permissions have changed.
      parameters:
        - name: topic
          in: query
          required: true
          description: A topic to subscribe to. Repeat the parameter for up to 64 topics.
          schema:
            type: array
            items:
              type: string
        - name: from
          in: query
          description: >-
            Where to start, as the exact `id` of an event or an `X-Consul-Index`. `now`
            skips the snapshot and `ready`, and begins with a `bookmark`. By default, the
            stream begins with a snapshot.
          schema:
            type: string
        - name: Last-Event-ID
          in: header
          description: The same as `from`, and takes precedence over it.
          schema:
            type: string
        - name: values
          in: query
          description: >-
            What a change contains. `new` sends `After`, `both` adds `Before`, and `hash`
            sends only `Hash`.
          schema:
            type: string
            enum: [new, both, hash]
            default: new
        - name: filter
          in: query
          description: >-
            An expression that selects instances, nodes or checks, as for the endpoints
            that list them. It must be valid for each of those topics in the request. Keys,
            configuration entries and roots are not filtered. An object that stops matching
            counts as deleted.
          schema:
            type: string
        - name: stale
          in: query
          description: >-
            Starts the stream even without a leader, as long as one server is running.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: >-
            A stream of events. The schema describes the JSON in the `data` line of each
            event.
          content:
            text/event-stream:
              schema:
                anyOf:
                  - $ref: '#/components/schemas/FeedChange'
                  - $ref: '#/components/schemas/FeedReset'
                  - $ref: '#/components/schemas/FeedBookmark'
                  - $ref: '#/components/schemas/FeedError'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          description: >-
            The token is unknown, or `block_endpoints` blocks an endpoint that shows the
            same data as a topic.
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
    FeedChange:
      type: object
      description: One object of a snapshot, or one change to an object.
      required: [Index, Name]
      properties:
        Index:
          type: integer
          minimum: 0
          description: The index of the change or the snapshot.
        Node:
          type: string
          description: >-
            The node of an instance or a check, in lower case. `Node` and `Name` together
            identify the object.
        Name:
          type: string
          description: >-
            What changed: a KV key, the ID of a service instance, check or CA root, a node's name
            in lower case, or `KIND/NAME` for a configuration entry. In a key that is not UTF-8,
            an invalid byte appears in the form `%FF`, and `%` as `%25`. The topics that you
            subscribe to must be valid UTF-8.
        Service:
          type: string
          description: The service of an instance or a check.
        Deleted:
          type: boolean
          description: True if the object is gone or no longer matches the filter.
        More:
          type: boolean
          description: >-
            True if further events belong to the same write or snapshot. Wait for them if
            you need a transaction as a whole.
        Hash:
          type: string
          description: >-
            The SHA-256 hash of the object's JSON, in hexadecimal. Only with `values=hash`.
        Before:
          type: object
          description: The object before the change. Only with `values=both`.
        After:
          type: object
          description: >-
            The object, in the format of the endpoint that lists it, such as `/v1/kv/` or
            `/v1/health/service/`. Omitted for a deletion, and with `values=hash`.
    FeedReset:
      type: object
      description: The data of a `reset` event.
      required: [Reason]
      properties:
        Reason:
          type: string
          enum: [start, too-old, rights, unknown-position]
          description: >-
            `start` means that you gave no position. `too-old` means that the server no
            longer has all changes since your position, which also happens after a restore,
            a purge or new history limits. `rights` means that the token's permissions have
            changed. `unknown-position` means that the position is from another cluster,
            or ahead of the leader.
    FeedBookmark:
      type: object
      description: The data of a `ready` or `bookmark` event.
      required: [Index, KnownLeader, LastContact]
      properties:
        Index:
          type: integer
          minimum: 0
          description: You have received everything up to this index.
        KnownLeader:
          type: boolean
          description: True if the server knows a leader.
        LastContact:
          type: integer
          minimum: 0
          description: >-
            The time since the server last heard from the leader, in milliseconds. If you read
            through a client agent, the value can be too low for up to eight seconds after its
            server stops answering.
    FeedError:
      type: object
      description: The data of an `error` event.
      required: [Status, Message]
      properties:
        Status:
          type: integer
          minimum: 0
          description: The HTTP status that corresponds to the error, such as 403.
        Message:
          type: string
          description: Why the stream ends.
